//! Adds an explanation to a file's errors if the file contains a no-break space or a similar
//! character. Text copied from a web page often does, and YAML does not treat these characters as
//! white space.

use super::fault::{Fault, Faults, Position};

impl Faults {
    /// Looks in `yaml` for the first unusual space that may have caused these errors, and prepends
    /// an error that points to it.
    pub(crate) fn with_odd_space(mut self, yaml: &str) -> Self {
        let cause = (1..)
            .zip(yaml.lines())
            .find_map(|(line, text)| self.odd_space(line, text));
        if let Some(cause) = cause {
            self.faults.insert(0, cause);
        }
        self
    }

    /// Returns an error for the first unusual space in `text`, the content of `line`, if that space
    /// may have caused an error.
    fn odd_space(&self, line: u64, text: &str) -> Option<Fault> {
        let uncommented = text.split('#').next()?;
        let (offset, character, name) = uncommented
            .char_indices()
            .find_map(|(offset, character)| Some((offset, character, name_of(character)?)))?;
        let before = &uncommented[..offset];
        // The character is valid inside a string, so report it only if its line has an error. The
        // exception is in indentation or after `:` or `-`, where it may cause an error on another
        // line.
        let is_syntax = before.trim().is_empty() || before.trim().ends_with([':', '-']);
        let has_error = self
            .faults
            .iter()
            .any(|fault| fault.at.is_some_and(|at| at.line == line));
        (is_syntax || has_error).then(|| Fault {
            at: Some(Position {
                line,
                column: before.chars().count() as u64 + 1,
            }),
            what: format!(
                "{name} (U+{:04X}), which YAML reads as text; use only ordinary spaces",
                u32::from(character)
            ),
        })
    }
}

fn name_of(character: char) -> Option<&'static str> {
    match character {
        '\u{a0}' | '\u{2007}' | '\u{202f}' => Some("a no-break space"),
        '\u{200b}' | '\u{2060}' => Some("a zero-width space"),
        _ if character.is_whitespace() && !character.is_ascii() => Some("a Unicode space"),
        _ => None,
    }
}
