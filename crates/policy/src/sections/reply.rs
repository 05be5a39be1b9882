//! Reads the keys of `keys_reply.rs`.

use ferry_layers::wire::rules::Missing;

use super::on_error::codes;
use crate::{
    keys::{ERROR, Keys, MATCH, STATUS, VALUES_OF},
    yaml::{At, Found, Node, Position, Section, Value},
};

/// `reply.match`.
#[derive(Debug)]
pub(crate) enum MatchFile {
    Position,
    Key(Vec<(At<String>, At<String>)>),
    Index(At<String>),
    Id(At<String>, At<String>),
}

/// How a status is read: `reply.status`, or one of `reply.errors`.
#[derive(Debug, Default)]
pub(crate) struct StatusFile {
    /// Its name in faults, and its place; `None` if it is not written.
    pub(crate) place: Option<At<String>>,
    pub(crate) code: Vec<At<String>>,
    pub(crate) message: Option<At<String>>,
    pub(crate) ok: Option<Vec<At<String>>>,
    pub(crate) codes: Vec<(At<String>, At<String>)>,
    pub(crate) otherwise: Option<At<String>>,
    pub(crate) index: Option<At<String>>,
    pub(crate) key: Option<At<String>>,
}

/// One of `reply.errors`.
#[derive(Debug)]
pub(crate) struct ErrorFile {
    pub(crate) field: At<String>,
    pub(crate) status: StatusFile,
    /// The codes to bisect on; an empty list stands for all.
    pub(crate) bisect: Option<At<Vec<At<String>>>>,
}

/// `columns`, of a request or a reply.
#[derive(Debug)]
pub(crate) struct ColumnsFile {
    /// Its name in faults.
    pub(crate) path: String,
    pub(crate) at: Position,
    pub(crate) count: Vec<At<String>>,
    pub(crate) values: Vec<ValuesFile>,
    pub(crate) valid: Vec<At<String>>,
    pub(crate) indexes: Vec<At<String>>,
}

/// One of `columns.values`.
#[derive(Debug)]
pub(crate) struct ValuesFile {
    pub(crate) field: At<String>,
    pub(crate) width: Option<At<String>>,
    pub(crate) bits: Option<u64>,
}

pub(super) fn matching(reply: &Section<'_>, found: &mut Found) -> Option<At<MatchFile>> {
    let node = reply.node("match")?;
    let at = node.at;
    let Value::Map(keys) = &node.value else {
        reply.choice("match", &[("position", ())], found)?;
        let value = MatchFile::Position;
        return Some(At { value, at });
    };
    let by = reply.section("match", &MATCH, found)?;
    let (key, id) = (by.pairs("key", found), by.pairs("id", found));
    let value = match (key, by.text("index", found), id.as_deref()) {
        (Some(key), None, None) if !key.is_empty() => MatchFile::Key(key),
        (None, Some(index), None) => MatchFile::Index(index),
        (None, None, Some([(entry, part)])) => MatchFile::Id(entry.clone(), part.clone()),
        // What is wrong with its one key has been reported.
        (None, None, None) if keys.len() == 1 => return None,
        _ => {
            let what = "must be one of {key: {FIELD: FIELD}}, {index: FIELD}, {id: {FIELD: FIELD}}";
            return found.add(at, format!("{}: {what}", by.path));
        }
    };
    Some(At { value, at })
}

pub(super) fn missing(reply: &Section<'_>, found: &mut Found) -> Option<At<Missing>> {
    let statuses = codes().into_iter();
    let statuses = statuses.map(|(name, code)| (name, Missing::Status(code as i32)));
    let words = [("empty", Missing::Empty), ("alone", Missing::Alone)];
    let table: Vec<_> = words.into_iter().chain(statuses).collect();
    reply.choice("missing", &table, found)
}

pub(super) fn status(reply: &Section<'_>, found: &mut Found) -> StatusFile {
    let Some(status) = reply.section("status", &STATUS, found) else {
        return StatusFile::default();
    };
    StatusFile {
        index: status.text("index", found),
        key: status.text("key", found),
        ..status_keys(&status, found)
    }
}

fn status_keys(status: &Section<'_>, found: &mut Found) -> StatusFile {
    StatusFile {
        place: Some(At {
            value: status.path.clone(),
            at: status.at,
        }),
        code: status.texts("code", found).unwrap_or_default(),
        message: status.text("message", found),
        ok: status.codes("ok", found),
        codes: status.pairs("codes", found).unwrap_or_default(),
        otherwise: status.text("else", found),
        ..StatusFile::default()
    }
}

pub(super) fn errors(reply: &Section<'_>, found: &mut Found) -> Vec<ErrorFile> {
    maps(reply, "errors", &ERROR, found, |error, found| {
        let field = error.require("field", "name the reply's field with the error", found);
        let bisect = error.node("bisect").and_then(|node| {
            let value = match node.value {
                Value::Flag(any) => any.then(Vec::new),
                _ => error.codes("bisect", found).filter(|list| !list.is_empty()),
            };
            value.map(|value| At { value, at: node.at })
        });
        Some(ErrorFile {
            status: status_keys(error, found),
            field: field.and_then(|()| error.text("field", found))?,
            bisect,
        })
    })
}

/// Reads `columns` of a method or of its reply, which have different `keys`.
pub(super) fn columns(
    holder: &Section<'_>,
    keys: &'static Keys,
    found: &mut Found,
) -> Option<ColumnsFile> {
    let columns = holder.section("columns", keys, found)?;
    for key in keys.needs {
        columns.require(key, "name its fields by dotted path", found);
    }
    let has = |name: &str| keys.names().any(|key| key == name);
    let values = maps(&columns, "values", &VALUES_OF, found, |values, found| {
        let field = values.require("field", "name the field by dotted path", found);
        Some(ValuesFile {
            width: values.text("width", found),
            bits: values.count_to("bits", u64::from(u16::MAX), found),
            field: field.and_then(|()| values.text("field", found))?,
        })
    });
    let valid = has("valid").then(|| columns.texts("valid", found));
    let indexes = has("indexes").then(|| columns.texts("indexes", found));
    Some(ColumnsFile {
        count: columns.texts("count", found).unwrap_or_default(),
        values,
        valid: valid.flatten().unwrap_or_default(),
        indexes: indexes.flatten().unwrap_or_default(),
        at: columns.at,
        path: columns.path,
    })
}

/// Reads each map of the list under `key`.
fn maps<T>(
    holder: &Section<'_>,
    key: &str,
    keys: &'static Keys,
    found: &mut Found,
    read: impl Fn(&Section<'_>, &mut Found) -> Option<T>,
) -> Vec<T> {
    let list = holder.list(key, found).unwrap_or_default();
    let one = |(i, node): (usize, &Node)| {
        let path = format!("{}[{i}]", holder.path_of(key));
        read(&Section::open(node, &path, keys, found)?, found)
    };
    list.iter().enumerate().filter_map(one).collect()
}
