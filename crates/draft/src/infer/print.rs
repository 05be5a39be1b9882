//! Prints a drafted rule as YAML, both for `ferry init` to write and for the loader to check.

use super::{
    draft::{InShort, Key},
    rule::DraftedRule,
};

/// The width at which comments wrap.
const COLUMNS: usize = 100;

/// How many comments a drafted policy has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Style {
    /// Comments explain the settings.
    Explained,
    /// The policy has only the comments that are worth keeping in version control.
    Short,
}

impl DraftedRule {
    /// Returns the rule as an item of `methods`, with its doubts and notes as comments above it.
    pub fn yaml(&self, style: Style) -> String {
        let mut text = String::new();
        if let Some(doubts) = self.doubts() {
            text += &comment(&format!("Check before you enforce it: {doubts}."), "  ");
        }
        if style == Style::Explained {
            text.extend(self.notes.iter().map(|note| comment(note, "  ")));
            if let Some(why) = &self.only_lists {
                text += &comment(&format!("Only lists merge: {why}."), "  ");
            }
        }
        text += &format!("  - selector: {}\n", self.selector);
        text += &format!("    mode: {}\n", self.mode.name());
        let mut reply = Vec::new();
        for key in &self.draft.keys {
            match key.path.strip_prefix("reply.") {
                Some(name) => reply.push((name, key)),
                None => text += &commented(key.path, key, "    ", style),
            }
        }
        if reply.is_empty() {
            return text;
        }
        match style {
            Style::Explained => {
                text += "    reply:\n";
                for (name, key) in reply {
                    text += &commented(name, key, "      ", style);
                }
            }
            Style::Short => {
                let pairs = reply
                    .iter()
                    .map(|(name, key)| format!("{name}: {}", key.value));
                text += &format!("    reply: {{{}}}\n", Vec::from_iter(pairs).join(", "));
            }
        }
        text
    }
}

/// Returns the line that sets `key` under this `name`, with its comments.
fn commented(name: &str, key: &Key, indent: &str, style: Style) -> String {
    let mut above = String::new();
    let mut beside = String::new();
    for own in &key.comments {
        match (style, own.in_short) {
            (Style::Explained, _) | (_, InShort::Kept) => above += &comment(&own.text, indent),
            (Style::Short, InShort::Beside(text)) => beside = format!("  # {text}"),
            (Style::Short, InShort::Dropped) => {}
        }
    }
    format!("{above}{indent}{name}: {}{beside}\n", key.value)
}

/// Wraps `text` into YAML comment lines.
fn comment(text: &str, indent: &str) -> String {
    let mut lines = vec![format!("{indent}#")];
    for word in text.split_whitespace() {
        match lines.last_mut() {
            Some(line) if line.len() + word.len() < COLUMNS => *line += &format!(" {word}"),
            _ => lines.push(format!("{indent}# {word}")),
        }
    }
    lines.join("\n") + "\n"
}
