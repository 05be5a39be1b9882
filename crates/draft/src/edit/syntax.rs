//! Finds the byte ranges of a YAML file's keys, values and comments, so that the sibling modules
//! can edit its text in place.

use std::ops::Range;

use anyhow::{Context, Result, bail};
use serde_yaml::granit_parser::{Event, Parser, ScalarStyle, StructureStyle};

use super::{BOM, Target};

pub(super) struct Document<'a> {
    pub(super) text: &'a str,
    pub(super) root: Node,
    /// The range of each comment, from its `#` to the end of its line.
    pub(super) comments: Vec<Range<usize>>,
    pub(super) scalars: Vec<Range<usize>>,
}

pub(super) struct Node {
    /// The node's range, without its anchor and tag, and without comments that follow it.
    pub(super) span: Range<usize>,
    /// Whether the node is a collection in brackets or braces.
    pub(super) is_flow: bool,
    pub(super) kind: Kind,
}

pub(super) enum Kind {
    /// Nothing, `~` or `null`.
    Null,
    Scalar(String),
    Alias,
    List(Vec<Node>),
    Map(Vec<Entry>),
}

pub(super) struct Entry {
    pub(super) key: Node,
    /// The offset just after the colon, or after the key if it has no colon.
    pub(super) after_colon: usize,
    pub(super) value: Node,
}

impl Node {
    pub(super) fn items(&self) -> &[Self] {
        match &self.kind {
            Kind::List(items) => items,
            _ => &[],
        }
    }

    pub(super) fn entries(&self) -> &[Entry] {
        match &self.kind {
            Kind::Map(entries) => entries,
            _ => &[],
        }
    }

    pub(super) fn entry(&self, name: &str) -> Option<&Entry> {
        let mut entries = self.entries().iter();
        entries.find(|entry| matches!(&entry.key.kind, Kind::Scalar(key) if key == name))
    }
}

impl<'a> Document<'a> {
    pub(super) fn parse(text: &'a str) -> Result<Self> {
        let mut comments = Vec::new();
        let mut scalars = Vec::new();
        let mut events = Vec::new();
        for event in Parser::new_from_str(text) {
            let (event, span) = event?;
            let span = span.byte_range().context("the parser gave no offsets")?;
            match event {
                Event::Comment { .. } => comments.push(span),
                Event::StreamStart { .. } | Event::DocumentStart { .. } => {}
                Event::Scalar { .. } => {
                    // The span of a block scalar reaches to the next token.
                    let span = span.start..span.start + text[span].trim_ascii_end().len();
                    scalars.push(span.clone());
                    events.push((event, span));
                }
                _ => events.push((event, span)),
            }
        }
        let root = read_node(text, &mut events.into_iter().peekable())?;
        Ok(Self {
            text,
            root,
            comments,
            scalars,
        })
    }

    /// Returns the node at which the target's path starts: its method's item, or the root.
    pub(super) fn start(&self, target: &Target) -> Result<&Node> {
        let Some(index) = target.method else {
            return Ok(&self.root);
        };
        let methods = self.root.entry(target.list);
        let methods = &methods
            .with_context(|| format!("`{}` comes from a merge key", target.list))?
            .value;
        let item = match &methods.kind {
            Kind::List(items) => items.get(index).context("the method is missing")?,
            _ => methods,
        };
        if matches!(item.kind, Kind::Alias) {
            bail!("the method comes from an alias");
        }
        Ok(item)
    }

    /// Returns the map that holds the target, and the target's entry. Follows neither aliases nor
    /// merge keys.
    pub(super) fn entry(&self, target: &Target) -> Result<(&Node, &Entry)> {
        let (key, sections) = target.steps.split_last().context("the path is empty")?;
        let mut map = self.start(target)?;
        for section in sections {
            map = &map.entry(section).context("the section is missing")?.value;
        }
        Ok((map, map.entry(key).context("the key is missing")?))
    }

    pub(super) fn newline(&self) -> &'static str {
        if self.text[self.line_end(0)..].starts_with("\r\n") {
            "\r\n"
        } else {
            "\n"
        }
    }

    /// Returns the start of the line that holds `at`, after any byte order mark.
    pub(super) fn line_start(&self, at: usize) -> usize {
        match self.text[..at].rfind('\n') {
            Some(newline) => newline + 1,
            None => self.text.len() - self.text.trim_start_matches(BOM).len(),
        }
    }

    /// Returns the end of the line that holds `at`, excluding its line break.
    pub(super) fn line_end(&self, at: usize) -> usize {
        let rest = &self.text[at..];
        at + rest.find(['\r', '\n']).unwrap_or(rest.len())
    }

    /// Returns the text between the start of the line and `at`.
    pub(super) fn left_of(&self, at: usize) -> &str {
        &self.text[self.line_start(at)..at]
    }

    pub(super) fn column(&self, at: usize) -> usize {
        self.left_of(at).chars().count()
    }

    pub(super) fn starts_line(&self, at: usize) -> bool {
        self.left_of(at).trim().is_empty()
    }

    /// Returns the white space at the start of the line that holds `at`.
    pub(super) fn indentation(&self, at: usize) -> &str {
        let line = &self.text[self.line_start(at)..];
        &line[..line.len() - line.trim_start_matches([' ', '\t']).len()]
    }

    pub(super) fn comments_in(&self, range: Range<usize>) -> impl Iterator<Item = &Range<usize>> {
        let comments = self.comments.iter();
        comments.filter(move |comment| range.contains(&comment.start))
    }
}

type Events<'a> = std::iter::Peekable<std::vec::IntoIter<(Event<'a>, Range<usize>)>>;

fn read_node(text: &str, events: &mut Events) -> Result<Node> {
    let (event, mut span) = events.next().context("the file is empty")?;
    let mut is_flow = false;
    let kind = match event {
        Event::Scalar { value, style, .. } => match (style, &*value) {
            (ScalarStyle::Plain { .. }, "" | "~" | "null" | "Null" | "NULL") => Kind::Null,
            _ => Kind::Scalar(value.into_owned()),
        },
        Event::Alias { .. } => Kind::Alias,
        Event::SequenceStart { style, .. } => {
            is_flow = style == StructureStyle::Flow;
            let mut items = Vec::new();
            while !is_at_end(events) {
                let item = read_node(text, events)?;
                span.end = item.span.end;
                items.push(item);
            }
            Kind::List(items)
        }
        Event::MappingStart { style, .. } => {
            is_flow = style == StructureStyle::Flow;
            let mut entries = Vec::new();
            while !is_at_end(events) {
                let entry = read_entry(text, events)?;
                span.end = entry.value.span.end;
                entries.push(entry);
            }
            Kind::Map(entries)
        }
        _ => bail!("the file is empty"),
    };
    if matches!(kind, Kind::List(_) | Kind::Map(_)) {
        let (_, closing) = events.next().context("a collection has no end")?;
        if is_flow {
            span.end = closing.end;
        }
    }
    Ok(Node {
        span,
        is_flow,
        kind,
    })
}

fn read_entry(text: &str, events: &mut Events) -> Result<Entry> {
    let key = read_node(text, events)?;
    let mut value = read_node(text, events)?;
    let after_colon = match text[key.span.end..].trim_start().strip_prefix(':') {
        Some(rest) => text.len() - rest.len(),
        None => key.span.end,
    };
    // The parser places a missing value in front of the colon, so move it after the colon.
    if value.span.is_empty() {
        value.span = after_colon..after_colon;
    }
    Ok(Entry {
        key,
        after_colon,
        value,
    })
}

fn is_at_end(events: &mut Events) -> bool {
    let next = events.peek();
    next.is_none_or(|(event, _)| {
        matches!(event, Event::SequenceEnd { .. } | Event::MappingEnd { .. })
    })
}
