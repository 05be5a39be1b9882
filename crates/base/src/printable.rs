//! Escapes text from a server or a client, so that printing it cannot forge a line or control the
//! terminal.
//!
//! The command line passes all its output through [`printable_lines`]. That cannot tell ferry's
//! line breaks from a server's, so code that quotes foreign text must call [`printable`] on it.
//!
//! The escapes are JSON's, such as `\n` and `\u001b`, so a JSON document keeps its value.

use std::{borrow::Cow, fmt::Write as _};

/// Returns `text` as one line, with its line breaks and other control characters escaped.
pub fn printable(text: &str) -> Cow<'_, str> {
    escape(text, is_control)
}

/// Returns `text` with all control characters escaped, except line feeds and tabs.
pub fn printable_lines(text: &str) -> Cow<'_, str> {
    escape(text, |character| {
        is_control(character) && !matches!(character, '\n' | '\t')
    })
}

/// Returns whether `character` is a control character, one of Unicode's line separators, or a
/// character that changes the direction of the text after it.
fn is_control(character: char) -> bool {
    character.is_control() || matches!(character, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

fn escape(text: &str, needs_escape: impl Fn(char) -> bool) -> Cow<'_, str> {
    if !text.chars().any(&needs_escape) {
        return Cow::Borrowed(text);
    }
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        match character {
            _ if !needs_escape(character) => escaped.push(character),
            '\n' => escaped.push_str("\\n"),
            '\r' => escaped.push_str("\\r"),
            '\t' => escaped.push_str("\\t"),
            // Writing to a String does not fail.
            _ => _ = write!(escaped, "\\u{:04x}", u32::from(character)),
        }
    }
    Cow::Owned(escaped)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn foreign_text_becomes_one_line_without_controls() {
        let text = "\x1b[2Kno\r\nNext:\t\x08\x7f\u{9b}\u{85}\u{2028}\u{202e}";
        let escaped = r"\u001b[2Kno\r\nNext:\t\u0008\u007f\u009b\u0085\u2028\u202e";
        assert_eq!(printable(text), escaped);
        assert_eq!(printable(escaped), escaped);
    }

    #[test]
    fn ordinary_text_is_unchanged() {
        let text = r#"Größe "名前" isn't in C:\data 👩‍💻"#;
        assert_eq!(printable(text), text);
    }

    #[test]
    fn a_report_keeps_its_lines_and_tabs() {
        assert_eq!(printable_lines("a\tb\r\n\x1bc\n"), "a\tb\\r\n\\u001bc\n");
    }
}
