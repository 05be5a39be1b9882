//! Reads the keys of a method that say how requests merge, which calls go alone, and how a
//! reply is split.

use ferry_layers::wire::{Expected, FieldState, KeyUse, rules::Missing};

use super::{
    bounds::{REPLY_BYTES, REPLY_BYTES_BOUNDS},
    on_error::codes,
    read_reply::{self, ColumnsFile, ErrorFile, MatchFile, StatusFile},
};
use crate::{
    keys::{COLUMNS, CONDITION, HELD, REPLY, REPLY_COLUMNS},
    yaml::{At, Found, Node, Position, Section, Value, units},
};

/// How requests merge and replies split, as written in the file.
#[derive(Debug, Default)]
pub(crate) struct FormFile {
    pub(crate) call: Option<At<String>>,
    /// `lone_call: unchanged`.
    pub(crate) unwraps_lone: bool,
    pub(crate) wrap: Option<At<String>>,
    pub(crate) share: Vec<(At<String>, At<String>)>,
    pub(crate) discriminators: Vec<At<String>>,
    pub(crate) alone_if: Vec<(At<String>, FieldState)>,
    pub(crate) keys: Option<At<KeyUse>>,
    pub(crate) max_field_bytes: Vec<(At<String>, usize)>,
    /// Where the file says that the method is a read.
    pub(crate) read: Option<Position>,
    pub(crate) columns: Option<ColumnsFile>,
    pub(crate) tensors: Option<Position>,
    pub(crate) reply: ReplyFile,
}

/// The `reply` key.
#[derive(Debug, Default)]
pub(crate) struct ReplyFile {
    /// Where the file says that every caller may have the whole reply.
    pub(crate) replicate: Option<Position>,
    pub(crate) subresponse: Option<At<String>>,
    pub(crate) unwrap: Option<At<String>>,
    pub(crate) wrap: Option<At<String>>,
    pub(crate) fill: Vec<(At<String>, At<String>)>,
    pub(crate) status: Option<At<String>>,
    pub(crate) status_type: StatusFile,
    pub(crate) matching: Option<At<MatchFile>>,
    pub(crate) missing: Option<At<Missing>>,
    pub(crate) errors: Vec<ErrorFile>,
    pub(crate) columns: Option<ColumnsFile>,
    pub(crate) require: Vec<HeldFile>,
    /// The most bytes that it may have; `None` for the default.
    pub(crate) max_bytes: Option<usize>,
}

/// One of `reply.require`.
#[derive(Debug)]
pub(crate) struct HeldFile {
    pub(crate) field: At<String>,
    pub(crate) is: Expected,
    pub(crate) code: Option<i32>,
}

impl FormFile {
    /// Reads these keys from one of `methods`.
    pub(super) fn read(method: &Section<'_>, found: &mut Found) -> Self {
        let keys = [("keep", KeyUse::Ignore), ("next_batch", KeyUse::Distinct)];
        let read = method.flag("read", found).filter(|read| read.value);
        let tensors = method.choice("tensors", &[("kserve", ())], found);
        Self {
            read: read.map(|read| read.at),
            columns: read_reply::columns(method, &COLUMNS, found),
            tensors: tensors.map(|tensors| tensors.at),
            call: method.text("call", found),
            unwraps_lone: unwraps_lone(method, found),
            wrap: method.text("wrap", found),
            share: method.pairs("share", found).unwrap_or_default(),
            discriminators: method
                .texts("discriminator_fields", found)
                .unwrap_or_default(),
            alone_if: conditions(method, found),
            keys: method.choice("on_duplicate_key", &keys, found),
            max_field_bytes: sizes(method, found),
            reply: reply(method, found),
        }
    }
}

fn conditions(method: &Section<'_>, found: &mut Found) -> Vec<(At<String>, FieldState)> {
    let list = method.list("unbatchable_if", found).unwrap_or_default();
    let states = [
        ("present", FieldState::Present),
        ("empty", FieldState::Empty),
    ];
    let mut conditions = Vec::with_capacity(list.len());
    for (i, node) in list.iter().enumerate() {
        let path = format!("{}[{i}]", method.path_of("unbatchable_if"));
        let Some(condition) = Section::open(node, &path, &CONDITION, found) else {
            continue;
        };
        let field = condition.require("field", "name the field, from the request down", found);
        let is = condition.require("is", "write is: present, or is: empty", found);
        let field = field.and_then(|()| condition.text("field", found));
        let is = is.and_then(|()| condition.choice("is", &states, found));
        conditions.extend(field.zip(is).map(|(field, is)| (field, is.value)));
    }
    conditions
}

fn sizes(method: &Section<'_>, found: &mut Found) -> Vec<(At<String>, usize)> {
    let key = "max_field_bytes";
    if method.node(key).is_none() {
        return Vec::new();
    }
    let mut sizes = Vec::new();
    for (field, text) in method.pairs(key, found).unwrap_or_default() {
        let size = units::size(&text.value).and_then(|size| usize::try_from(size).ok());
        match size.filter(|size| *size > 0) {
            Some(size) => sizes.push((field, size)),
            None => {
                let (path, value) = (method.path_of(key), Value::Text(text.value).kind());
                let what = "must be a size, such as 64KiB or 1MiB";
                found.add::<()>(text.at, format!("{path}.{}: {value}: {what}", field.value));
            }
        }
    }
    sizes
}

fn reply(method: &Section<'_>, found: &mut Found) -> ReplyFile {
    let Some(node) = method.node("reply") else {
        return ReplyFile::default();
    };
    let Value::Map(_) = node.value else {
        let replicate = method.choice("reply", &[("replicate", ())], found);
        return ReplyFile {
            replicate: replicate.map(|replicate| replicate.at),
            ..ReplyFile::default()
        };
    };
    let Some(reply) = Section::open(node, &method.path_of("reply"), &REPLY, found) else {
        return ReplyFile::default();
    };
    let require = reply.list("require", found).unwrap_or_default();
    let held = |(i, node)| held(node, &format!("{}[{i}]", reply.path_of("require")), found);
    let require = require.iter().enumerate().filter_map(held).collect();
    let replicate = reply.flag("replicate", found);
    let subresponse = reply.text("subresponse_field", found);
    let max_bytes = reply.size_in("max_bytes", (REPLY_BYTES, REPLY_BYTES_BOUNDS), found);
    ReplyFile {
        replicate: replicate.and_then(|replicate| replicate.value.then_some(replicate.at)),
        subresponse,
        unwrap: reply.text("unwrap", found),
        wrap: reply.text("wrap", found),
        fill: reply.pairs("fill", found).unwrap_or_default(),
        status: reply.text("status_field", found),
        status_type: read_reply::status(&reply, found),
        matching: read_reply::matching(&reply, found),
        missing: read_reply::missing(&reply, found),
        errors: read_reply::errors(&reply, found),
        columns: read_reply::columns(&reply, &REPLY_COLUMNS, found),
        require,
        max_bytes: reply.node("max_bytes").map(|_| max_bytes),
    }
}

fn held(node: &Node, path: &str, found: &mut Found) -> Option<HeldFile> {
    let held = Section::open(node, path, &HELD, found)?;
    let field = held.require("field", "name a field of the reply", found);
    let is = held.require("is", "write is: true, is: false or is: present", found);
    let code = held.choice("else", &codes(), found);
    let is = is.and_then(|()| {
        let node = held.node("is")?;
        match &node.value {
            Value::Flag(flag) => Some(Expected::Flag(*flag)),
            Value::Text(text) if text == "present" => Some(Expected::Present),
            value => {
                let what = format!("{}: must be true, false or present", value.kind());
                found.add(node.at, format!("{}: {what}", held.path_of("is")))
            }
        }
    });
    Some(HeldFile {
        field: field.and_then(|()| held.text("field", found))?,
        is: is?,
        code: code.map(|code| code.value as i32),
    })
}

fn unwraps_lone(method: &Section<'_>, found: &mut Found) -> bool {
    let choice = method.choice(
        "lone_call",
        &[("batched", false), ("unchanged", true)],
        found,
    );
    if choice.is_some() && method.node("call").is_none() {
        let what = "needs `call`: without it, batches go to the callers' own method; leave it out";
        method.fault::<()>("lone_call", what, found);
    }
    choice.is_some_and(|choice| choice.value)
}
