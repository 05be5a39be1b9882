//! Reads and writes the `# verify:` comment of a key, for `PolicyFile`.
//!
//! The keys of a flow map may share a line, so each line of such a key's comment names the key.

use std::ops::Range;

use anyhow::Result;

use super::{BOM, Target, syntax::Document};

const MARK: &str = "# verify: ";
/// Comments wrap at this column, like those of `ferry init`.
const MAX_COLUMNS: usize = 100;
/// The fewest columns that a comment's text gets, even after a deep indentation or a long selector.
const MIN_TEXT_COLUMNS: usize = 20;

pub(super) fn read(document: &Document, target: &Target) -> Result<String> {
    let place = Place::of(document, target)?;
    let lines = place
        .lines
        .iter()
        .rev()
        .map(|line| document.text[line.clone()].trim());
    Ok(Vec::from_iter(lines.map(|line| line.trim_start_matches(&place.prefix))).join(" "))
}

/// Returns the document's text with the `displaced` comments and `evidence` above the key, in place
/// of its earlier evidence.
pub(super) fn write(
    document: &Document,
    target: &Target,
    displaced: &[String],
    evidence: &str,
) -> Result<String> {
    let place = Place::of(document, target)?;
    let indentation = document.indentation(place.line_start);
    let used = indentation.len() + place.prefix.chars().count();
    let width = MAX_COLUMNS.saturating_sub(used).max(MIN_TEXT_COLUMNS);
    let mut comments = displaced.to_vec();
    for line in wrap(evidence, width) {
        comments.push(format!("{}{line}", place.prefix));
    }

    let mut text = document.text.to_owned();
    let mut at = place.line_start;
    for line in place.lines {
        at = line.start;
        text.replace_range(line, "");
    }
    let newline = document.newline();
    for comment in comments.iter().rev() {
        text.insert_str(at, &format!("{indentation}{comment}{newline}"));
    }
    Ok(text)
}

/// Formats one line of `text` as a comment.
pub(super) fn comment(text: &str) -> String {
    format!("# {}", text.replace(is_separator, " "))
}

/// The location of a key's evidence in the text.
struct Place {
    /// The start of the line below the comments.
    line_start: usize,
    /// The prefix of each line of the evidence.
    prefix: String,
    /// The existing lines of evidence, with their line breaks, from the bottom up.
    lines: Vec<Range<usize>>,
}

impl Place {
    fn of(document: &Document, target: &Target) -> Result<Self> {
        let (map, entry) = document.entry(target)?;
        let path = target.steps.join(".");
        let methods = document.root.entry(target.list);
        let methods_may_share_line = target.method.is_some()
            && methods.is_some_and(|list| list.value.is_flow && list.value.entries().is_empty());
        let prefix = if methods_may_share_line {
            format!("{MARK}{} {path}: ", target.selector)
        } else if map.is_flow {
            format!("{MARK}{path}: ")
        } else {
            MARK.to_owned()
        };

        // A comment cannot go inside a multi-line scalar, so move up to the line on which the
        // scalar starts.
        let mut line_start = document.line_start(entry.key.span.start);
        for scalar in document.scalars.iter().rev() {
            if scalar.start < line_start && line_start < scalar.end {
                line_start = document.line_start(scalar.start);
            }
        }

        let mut lines = Vec::new();
        let mut below = line_start;
        let above: Vec<_> = document.comments_in(0..line_start).collect();
        for comment in above.into_iter().rev() {
            let is_adjacent = matches!(&document.text[comment.end..below], "\n" | "\r\n");
            if !is_adjacent || !document.starts_line(comment.start) {
                break;
            }
            let start = document.line_start(comment.start);
            if document.text[comment.clone()].starts_with(&prefix) {
                lines.push(start..below);
            }
            below = start;
        }
        Ok(Self {
            line_start,
            prefix,
            lines,
        })
    }
}

/// Breaks `text` into printable lines of at most `width` characters.
pub fn wrap(text: &str, width: usize) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for word in text.split(is_separator) {
        let characters: Vec<char> = word.chars().collect();
        for piece in characters.chunks(width) {
            match lines.last_mut() {
                Some(line) if line.chars().count() + 1 + piece.len() <= width => {
                    line.push(' ');
                    line.extend(piece);
                }
                _ => lines.push(piece.iter().collect()),
            }
        }
    }
    lines
}

/// Returns whether `character` is treated as a space between words. That holds for white space, for
/// characters that YAML forbids in a comment, and for the bidirectional controls, which would make
/// an editor reorder the line.
fn is_separator(character: char) -> bool {
    character.is_whitespace()
        || character.is_control()
        || matches!(character, BOM | '\u{fffe}' | '\u{ffff}')
        || matches!(character, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}
