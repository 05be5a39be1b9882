//! Explains the errors of a file that has a no-break space or a similar character, as text copied from a web page may.

use super::fault::{Fault, Faults, Position};

impl Faults {
    /// Puts first an error for the first such character in `yaml` that may have caused the others.
    pub(crate) fn with_odd_space(mut self, yaml: &str) -> Self {
        let cause = (1..)
            .zip(yaml.lines())
            .find_map(|(line, text)| self.odd_space(line, text));
        if let Some(cause) = cause {
            self.faults.insert(0, cause);
        }
        self
    }

    fn odd_space(&self, line: u64, text: &str) -> Option<Fault> {
        let uncommented = text.split('#').next()?;
        let (offset, character, name) = uncommented
            .char_indices()
            .find_map(|(offset, character)| Some((offset, character, name_of(character)?)))?;
        let before = &uncommented[..offset];
        // Within a string it is valid. As indentation or after a key, its error may be on another line.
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
