//! The edits of `PolicyFile` that add or remove an item of a list, or remove a key. Other items
//! normally keep their layout.

use anyhow::{Result, ensure};
use serde_json::Value;

use super::{
    PolicyFile, Setting, Target, evidence, parse, parse_policy,
    syntax::{Document, Kind},
};

impl PolicyFile {
    /// Returns the file with the value of `setting` appended to the list at its path.
    pub(crate) fn with_item(&self, selector: &str, setting: &Setting) -> Result<Self> {
        let mut expected = parse_policy(&self.text)?;
        let target = Target::find(&expected, selector, setting.path)?;
        let old = items(target.slot(&mut expected)?);
        let new = [&old[..], &[parse(&setting.value)?]].concat();
        let with_value = |value: String| {
            self.with(
                selector,
                &Setting {
                    value,
                    ..setting.clone()
                },
            )
        };
        let is_list = Document::parse(&self.text)?
            .entry(&target)
            .is_ok_and(|(_, entry)| matches!(entry.value.kind, Kind::List(_)));
        if self.is_json() || !is_list && !old.is_empty() {
            return with_value(Value::from(new).to_string());
        }

        let file = with_value(Value::from(old).to_string())?;
        let document = Document::parse(&file.text)?;
        let (map, entry) = document.entry(&target)?;
        let (list, item, newline) = (&entry.value, &setting.value, document.newline());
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

    /// Returns the file without a method's `key`. Comments between the previous key and this one
    /// are removed too. For the first key of a map, the text up to the next key is removed instead.
    pub(crate) fn without(&self, selector: &str, key: &str) -> Result<Self> {
        let mut expected = parse_policy(&self.text)?;
        let target = Target::find(&expected, selector, key)?;
        *target.slot(&mut expected)? = Value::Null;
        let document = Document::parse(&self.text)?;
        let (map, entry) = document.entry(&target)?;
        let (start, end) = (entry.key.span.start, entry.value.span.end);
        let previous = map
            .entries()
            .iter()
            .rfind(|other| other.key.span.start < start);
        let range = match previous.map(|previous| previous.value.span.end) {
            Some(behind) if map.is_flow => behind..end,
            Some(behind) => document.line_end(behind)..document.line_end(end),
            None => start..map.entries().get(1).map_or(end, |next| next.key.span.start),
        };
        let mut text = self.text.clone();
        text.replace_range(range, "");
        checked(text, &expected, &target)
    }

    /// Returns the file with the value of `setting` removed from the list at its path. A block list
    /// that becomes empty is removed together with its key.
    pub(crate) fn without_item(&self, selector: &str, setting: &Setting) -> Result<Self> {
        let mut expected = parse_policy(&self.text)?;
        let target = Target::find(&expected, selector, setting.path)?;
        let mut kept = items(target.slot(&mut expected)?);
        let unwanted = parse(&setting.value)?;
        let Some(place) = kept.iter().position(|item| *item == unwanted) else {
            return Ok(self.clone());
        };
        kept.remove(place);

        let commented = evidence::write(
            &Document::parse(&self.text)?,
            &target,
            &[],
            &setting.evidence,
        )?;
        let document = Document::parse(&commented)?;
        let (_, entry) = document.entry(&target)?;
        let all = entry.value.items();
        ensure!(
            place < all.len(),
            "{} is not written as a list",
            setting.path
        );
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
fn items(value: &Value) -> Vec<Value> {
    match value {
        Value::Null => Vec::new(),
        Value::Array(all) => all.clone(),
        one => vec![one.clone()],
    }
}

/// Returns `text` as a file, or fails if it does not parse as `expected`.
fn checked(text: String, expected: &Value, target: &Target) -> Result<PolicyFile> {
    let is_expected = parse_policy(&text)
        .is_ok_and(|mut actual| target.slot(&mut actual).is_ok() && actual == *expected);
    ensure!(
        is_expected,
        "an edit of {} would change other values too",
        target.steps.join(".")
    );
    Ok(PolicyFile::new(text))
}
