//! Adds a key to a policy's text or replaces its value, in the style of the surrounding map.
//! `PolicyFile` calls this, and checks the result.

use std::ops::Range;

use anyhow::{Result, bail};

use super::{
    Target,
    syntax::{Document, Entry, Kind, Node},
};

/// The spaces per level of indentation, if the file has no nested block map to take them from.
const DEFAULT_INDENT: usize = 2;

pub(super) struct Edited {
    pub(super) text: String,
    /// The comments that were inside the replaced value. The caller moves them above the key.
    pub(super) displaced: Vec<String>,
}

impl From<String> for Edited {
    fn from(text: String) -> Self {
        Self {
            text,
            displaced: Vec::new(),
        }
    }
}

/// How new keys are written.
#[derive(Clone, Copy)]
pub(super) enum Keys {
    Plain,
    Quoted,
}

/// Sets the target to `value`. The caller must check that no other value changed.
pub(super) fn set(document: &Document, target: &Target, value: &str, keys: Keys) -> Result<Edited> {
    let editor = Editor {
        document,
        value,
        keys,
    };
    let retry = |text: String| set(&Document::parse(&text)?, target, value, keys);
    let mut map = document.start(target)?;
    if matches!(map.kind, Kind::Scalar(_)) {
        return retry(editor.wrap(map, "selector"));
    }
    let mut steps = &target.steps[..];
    while let [step, rest @ ..] = steps {
        let Some(entry) = map.entry(step) else {
            break;
        };
        if rest.is_empty() {
            return Ok(editor.replace(map, entry, value));
        }
        match entry.value.kind {
            Kind::Map(_) => {}
            Kind::Null => return Ok(editor.fill(map, entry, rest)),
            Kind::Scalar(_) if *step == "upstream" => {
                return retry(editor.expand(map, entry, "endpoints"));
            }
            Kind::Alias => bail!("`{step}` is an alias"),
            _ => bail!("`{step}` is not a section"),
        }
        map = &entry.value;
        steps = rest;
    }
    Ok(editor.add(map, steps).into())
}

struct Editor<'a> {
    document: &'a Document<'a>,
    value: &'a str,
    keys: Keys,
}

impl Editor<'_> {
    fn replace(&self, map: &Node, entry: &Entry, value: &str) -> Edited {
        let document = self.document;
        let old = entry.value.span.clone();
        let key_line_end = document.line_end(entry.after_colon);
        if map.is_flow && old.is_empty() {
            return self.splice(entry.key.span.end..old.end, &format!(": {value}"));
        }
        if map.is_flow || (!old.is_empty() && old.start < key_line_end) {
            return self.splice(old, value);
        }
        // The old value is missing or on later lines. The key keeps the comment on its line.
        let head = entry.after_colon..key_line_end;
        let comment = match document.comments_in(head.clone()).next() {
            Some(comment) => document.text[..comment.start].trim_end().len()..comment.end,
            None => head.end..head.end,
        };
        let mut edited = self.splice(key_line_end..document.line_end(old.end), "");
        let head = head.start..comment.start;
        edited.text.replace_range(head, &format!(" {value}"));
        edited
    }

    /// Gives an empty section its first key.
    fn fill(&self, map: &Node, section: &Entry, steps: &[&str]) -> Edited {
        if map.is_flow {
            return self.replace(map, section, &format!("{{{}}}", self.flow(steps)));
        }
        let null = &section.value.span;
        let column = self.document.column(section.key.span.start);
        let at = self.behind_comments(null.end, column + 1);
        let mut text = self.insert(at, &self.block(steps, column + self.indent()));
        let in_front = self.document.text[..null.start].trim_end_matches(' ');
        text.replace_range(in_front.len()..null.end, "");
        text.into()
    }

    fn add(&self, map: &Node, steps: &[&str]) -> String {
        let selector = map.entry("selector");
        let follows_selector = steps == ["mode"] && selector.is_some();
        let previous = if follows_selector {
            selector
        } else {
            map.entries().last()
        };
        let Some(previous) = previous else {
            return self.insert(map.span.start + "{".len(), &self.flow(steps));
        };
        if map.is_flow {
            return self.add_in_flow(previous, steps);
        }
        let column = self.document.column(map.span.start);
        // In the middle of a map, a comment in the keys' column belongs to the next key.
        let min_column = column + usize::from(follows_selector);
        let at = self.behind_comments(previous.value.span.end, min_column);
        self.insert(at, &self.block(steps, column))
    }

    fn add_in_flow(&self, previous: &Entry, steps: &[&str]) -> String {
        let document = self.document;
        let new = self.flow(steps);
        let end = previous.value.span.end;
        let line_end = document.line_end(end);
        let comment = document.comments_in(end..line_end).next();
        let rest = &document.text[end..comment.map_or(line_end, |comment| comment.start)];
        let key = previous.key.span.start;
        let line = format!("{}{}{new}", document.newline(), document.indentation(key));
        match rest.trim() {
            "," if document.starts_line(key) => self.insert(line_end, &format!("{line},")),
            "" if document.starts_line(key) => {
                let mut text = self.insert(line_end, &line);
                text.insert(end, ',');
                text
            }
            _ => self.insert(end, &format!(", {new}")),
        }
    }

    /// Turns the shorthand `section: value` into a section that has the value under `key`.
    fn expand(&self, map: &Node, section: &Entry, key: &str) -> String {
        let document = self.document;
        if map.is_flow {
            return self.wrap(&section.value, key);
        }
        if document.starts_line(section.value.span.start) {
            return self.insert(section.value.span.start, &format!("{key}: "));
        }
        let indentation = " ".repeat(document.column(section.key.span.start) + self.indent());
        let line = format!("{}{indentation}{key}:", document.newline());
        self.insert(section.after_colon, &line)
    }

    /// Turns a scalar into `{key: scalar}`.
    fn wrap(&self, scalar: &Node, key: &str) -> String {
        let old = &self.document.text[scalar.span.clone()];
        let new = format!("{{{}: {old}}}", self.key(key));
        self.splice(scalar.span.clone(), &new).text
    }

    /// Returns the new entry in flow style.
    fn flow(&self, steps: &[&str]) -> String {
        let keys: Vec<_> = steps.iter().map(|step| self.key(step)).collect();
        let closing = "}".repeat(steps.len() - 1);
        format!("{}: {}{closing}", keys.join(": {"), self.value)
    }

    /// Returns the new entry in block style, with a line break in front of each line.
    fn block(&self, steps: &[&str], column: usize) -> String {
        let mut lines = String::new();
        for (depth, step) in steps.iter().enumerate() {
            let indentation = " ".repeat(column + depth * self.indent());
            lines += &format!("{}{indentation}{step}:", self.document.newline());
        }
        format!("{lines} {}", self.value)
    }

    fn key(&self, name: &str) -> String {
        match self.keys {
            Keys::Plain => name.to_owned(),
            Keys::Quoted => format!("\"{name}\""),
        }
    }

    /// Returns the file's spaces per level of indentation.
    fn indent(&self) -> usize {
        self.indent_in(&self.document.root)
            .unwrap_or(DEFAULT_INDENT)
    }

    fn indent_in(&self, node: &Node) -> Option<usize> {
        if let Kind::List(items) = &node.kind {
            return items.iter().find_map(|item| self.indent_in(item));
        }
        node.entries().iter().find_map(|Entry { value, .. }| {
            if value.is_flow || value.entries().is_empty() {
                return self.indent_in(value);
            }
            let inner = self.document.column(value.span.start);
            inner.checked_sub(self.document.column(node.span.start))
        })
    }

    /// Returns the end of the line that holds `at`. If comment lines follow directly, and are
    /// indented by at least `min_column`, returns the end of the last of them.
    fn behind_comments(&self, at: usize, min_column: usize) -> usize {
        let document = self.document;
        let mut end = document.line_end(at);
        for comment in document.comments_in(end..document.text.len()) {
            let gap = &document.text[end..comment.start];
            let is_next_line = gap.trim().is_empty() && gap.matches('\n').count() == 1;
            if !is_next_line || document.column(comment.start) < min_column {
                break;
            }
            end = comment.end;
        }
        end
    }

    fn insert(&self, at: usize, new: &str) -> String {
        self.splice(at..at, new).text
    }

    fn splice(&self, range: Range<usize>, new: &str) -> Edited {
        let old = self.document.text;
        let comments = self.document.comments_in(range.clone());
        Edited {
            text: [&old[..range.start], new, &old[range.end..]].concat(),
            displaced: comments.map(|span| old[span.clone()].to_owned()).collect(),
        }
    }
}
