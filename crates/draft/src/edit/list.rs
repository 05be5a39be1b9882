//! The edits of `PolicyFile` that add or remove an item of a list, or remove a key. Other items
//! normally keep their layout.

use anyhow::{Result, ensure};
use serde_json::Value;

use super::{
    Key, PolicyFile, Target, evidence, flow, parse_policy,
    syntax::{Document, Kind},
};

impl PolicyFile {
    /// Returns the file with `item` appended to the list under `key`.
    pub(super) fn with_item(
        &self,
        selector: &str,
        key: Key,
        item: &Value,
        evidence: &str,
    ) -> Result<Self> {
        if self
            .get(selector, Key::Reply)
            .is_some_and(|reply| reply.is_string())
            && key.section() == Some(Key::Reply.path())
        {
            return self.with_value(selector, key, &vec![item.clone()].into(), evidence);
        }
        let mut expected = parse_policy(&self.text)?;
        let target = Target::find(&expected, selector, key)?;
        let old = items(target.slot(&mut expected)?);
        let new = [&old[..], std::slice::from_ref(item)].concat();
        let with_value =
            |items: Vec<Value>| self.with_value(selector, key, &items.into(), evidence);
        let is_list = Document::parse(&self.text)?
            .entry(&target)
            .is_ok_and(|(_, entry)| matches!(entry.value.kind, Kind::List(_)));
        if self.is_json() || !is_list && !old.is_empty() {
            return with_value(new);
        }

        let file = with_value(old)?;
        let document = Document::parse(&file.text)?;
        let (map, entry) = document.entry(&target)?;
        let (list, item, newline) = (&entry.value, flow(item), document.newline());
        let mut text = file.text.clone();
        match list.items().last() {
            Some(last) if list.is_flow => text.insert_str(last.span.end, &format!(", {item}")),
            Some(last) => {
                let indentation = document.indentation(last.span.start);
                text.insert_str(
                    document.line_end(last.span.end),
                    &format!("{newline}{indentation}- {item}"),
                );
            }
            None if map.is_flow => text.replace_range(list.span.clone(), &format!("[{item}]")),
            None => {
                let indentation = " ".repeat(document.column(entry.key.span.start));
                text.insert_str(
                    document.line_end(list.span.end),
                    &format!("{newline}{indentation}  - {item}"),
                );
                text.replace_range(entry.after_colon..list.span.end, "");
            }
        }
        *target.slot(&mut expected)? = new.into();
        checked(text, &expected, &target)
    }

    /// Returns the file without `key` and its evidence. All other comments stay.
    pub(super) fn without(&self, selector: &str, key: Key) -> Result<Self> {
        let mut expected = parse_policy(&self.text)?;
        let target = Target::find(&expected, selector, key)?;
        *target.slot(&mut expected)? = Value::Null;
        let mut text = evidence::write(&Document::parse(&self.text)?, &target, &[], "")?;
        let uncommented = text.clone();
        let document = Document::parse(&uncommented)?;
        let (map, entry) = document.entry(&target)?;
        let (start, end) = (entry.key.span.start, entry.value.span.end);
        let entries = map.entries().iter();
        let previous = entries.clone().rfind(|other| other.key.span.start < start);
        let next = entries.clone().find(|other| other.key.span.start > start);
        let newline = document.newline();
        let range = if !map.is_flow && document.starts_line(start) {
            let rest = &uncommented[document.line_end(end)..];
            let rest = rest.strip_prefix(newline).unwrap_or(rest);
            document.line_start(start)..uncommented.len() - rest.len()
        } else if let Some(previous) = previous {
            previous.value.span.end..end
        } else {
            start..next.map_or(end, |next| next.key.span.start)
        };
        text.replace_range(range.clone(), "");

        // Put the comments that were beside or inside the value on lines of their own.
        let indentation = document.indentation(range.start);
        let comments = document.comments_in(range.clone());
        let lines =
            comments.map(|span| format!("{indentation}{}{newline}", &uncommented[span.clone()]));
        text.insert_str(document.line_start(range.start), &String::from_iter(lines));
        checked(text, &expected, &target)
    }

    /// Returns the file with `item` removed from the list under `key`. A block list that becomes
    /// empty is removed together with its key.
    pub(super) fn without_item(
        &self,
        selector: &str,
        key: Key,
        item: &Value,
        evidence: &str,
    ) -> Result<Self> {
        let mut expected = parse_policy(&self.text)?;
        let target = Target::find(&expected, selector, key)?;
        let mut kept = items(target.slot(&mut expected)?);
        let Some(place) = kept.iter().position(|own| own == item) else {
            return Ok(self.clone());
        };
        kept.remove(place);

        let commented = evidence::write(&Document::parse(&self.text)?, &target, &[], evidence)?;
        let document = Document::parse(&commented)?;
        let (_, entry) = document.entry(&target)?;
        let all = entry.value.items();
        ensure!(place < all.len(), "{key} is not written as a list");
        let own = all[place].span.clone();
        let mut value = Value::from(kept);
        let range = if !entry.value.is_flow {
            let mut start = own.start;
            if all.len() == 1 {
                start = entry.key.span.start;
                value = Value::Null;
            }
            document
                .line_start(start)
                .saturating_sub(document.newline().len())..document.line_end(own.end)
        } else if place > 0 {
            all[place - 1].span.end..own.end
        } else {
            own.start..all.get(1).map_or(own.end, |next| next.span.start)
        };
        let mut text = commented.clone();
        text.replace_range(range, "");
        *target.slot(&mut expected)? = value;
        checked(text, &expected, &target)
    }
}

/// Returns the items of a list. The policy may write a list of one as just that item.
pub(super) fn items(value: &Value) -> Vec<Value> {
    match value {
        Value::Null => Vec::new(),
        Value::Array(all) => all.clone(),
        one => vec![one.clone()],
    }
}

/// Returns `text` as a file, or fails if it does not parse as `expected`.
pub(super) fn checked(text: String, expected: &Value, target: &Target) -> Result<PolicyFile> {
    let is_expected = parse_policy(&text)
        .is_ok_and(|mut actual| target.slot(&mut actual).is_ok() && actual == *expected);
    ensure!(
        is_expected,
        "an edit of {} would change other values too",
        target.steps.join(".")
    );
    Ok(PolicyFile::new(text))
}
