//! Makes a recorded write safe to replay, for the `Recorder`. The write gets a todo for the owner
//! to review, placeholders in its key, and a read of its record. This module does no IO.

use std::mem;

use base64::{Engine as _, prelude::BASE64_STANDARD};
use prost_reflect::{Kind, MessageDescriptor};
use serde_json::Value;

use crate::samples::{
    file::Line,
    message::field_named,
    oddity::leaves,
    sharing::dotted,
    template::{NAMED_UUID, NUMBER, Needs, RUN, is_word_char},
};

const WITH_NEW_KEYS: &str = "verify repeats this write thousands of times, with new keys. Check that this does no harm, and remove this note";
const WITH_OLD_KEYS: &str = "verify repeats this write thousands of times. Put {{run}} or {{number}} into its key if it has one, check that this does no harm, and remove this note";
/// The lengths of the hyphen-separated groups of a UUID.
const UUID_GROUPS: [usize; 5] = [8, 4, 4, 4, 12];

/// Adds a todo to the write on `line`, and placeholders that make each replay write a new record.
/// `number` is the line's unique number.
///
/// `renew` has the dotted path of the field that takes the placeholders, and whether the calls of a
/// batch share that field. If any of its values cannot take a placeholder, all stay unchanged, and
/// the todo asks the owner to add one.
pub(crate) fn make_replayable(
    line: &mut Line,
    number: usize,
    renew: Option<(String, bool)>,
    request: &MessageDescriptor,
    digits: &mut Digits,
) {
    let (pointers, is_shared) = renew
        .map(|(path, is_shared)| (pointers_to(&path, &line.request), is_shared))
        .unwrap_or_default();
    let fresh = |(place, pointer): (usize, &String)| {
        let old = line.request.pointer(pointer)?.as_str().unwrap_or_default();
        let kind = kind_at(request, pointer)?;
        if is_shared {
            return fresh_scope(old, &kind);
        }
        fresh_key(old, &kind, number, place).or_else(|| digits.next_key())
    };
    let keys: Option<Vec<_>> = pointers.iter().enumerate().map(fresh).collect();
    let keys = keys.unwrap_or_default();
    line.todo = Some(
        if keys.is_empty() {
            WITH_OLD_KEYS
        } else {
            WITH_NEW_KEYS
        }
        .into(),
    );
    for (pointer, key) in pointers.iter().zip(keys) {
        if let Some(value) = line.request.pointer_mut(pointer) {
            let recorded = mem::replace(value, key.into());
            line.replaced
                .insert(pointer[1..].replace('/', "."), recorded);
        }
    }
}

/// Puts placeholders into the idempotency keys at these dotted `paths`, unless they have one. The
/// server would otherwise refuse every replay, or answer it without a write. `number` is the line's
/// unique number.
pub(crate) fn renew_idempotency_keys(
    line: &mut Line,
    number: usize,
    paths: &[String],
    request: &MessageDescriptor,
) {
    let pointers = Vec::from_iter(
        paths
            .iter()
            .flat_map(|path| pointers_to(path, &line.request)),
    );
    // Number these after the keys, so that no two fields get the same value.
    for (place, pointer) in (line.replaced.len()..).zip(&pointers) {
        if let Some(value) = line.request.pointer_mut(pointer)
            && Needs::of(value).is_empty()
            && let Some(kind) = kind_at(request, pointer)
            && let Some(key) = fresh_key(value.as_str().unwrap_or_default(), &kind, number, place)
        {
            *value = key.into();
        }
    }
}

/// Hands out the placeholders for one method's 32-bit keys. Such a key has room for only one digit
/// after `{{number}}`, so a method gets at most ten.
#[derive(Default)]
pub(crate) struct Digits {
    used: u8,
}

impl Digits {
    fn next_key(&mut self) -> Option<String> {
        let digit = 9_u8.checked_sub(self.used)?;
        self.used += 1;
        Some(format!("{NUMBER}{digit}"))
    }
}

/// Returns the JSON pointers to the field at the dotted `path`, in every entry of `request`.
fn pointers_to(path: &str, request: &Value) -> Vec<String> {
    let mut values = Vec::new();
    all_leaves(request, "", &mut values);
    let pointers = values.into_iter().map(|(pointer, _)| pointer);
    pointers.filter(|pointer| dotted(pointer) == path).collect()
}

/// Returns a placeholder to replace the scope `old`, or `None` if the scope is not a string. Calls
/// with the same old scope get the same placeholder, so that they can still share a batch.
fn fresh_scope(old: &str, kind: &Kind) -> Option<String> {
    match kind {
        Kind::String if is_uuid(old) && old.chars().all(is_word_char) => {
            Some(format!("{NAMED_UUID}{old}}}}}"))
        }
        Kind::String => Some(format!("{old}-{RUN}")),
        _ => None,
    }
}

fn is_uuid(text: &str) -> bool {
    text.split('-').map(str::len).eq(UUID_GROUPS)
}

fn kind_at(request: &MessageDescriptor, pointer: &str) -> Option<Kind> {
    dotted(pointer)
        .split('.')
        .try_fold(Kind::Message(request.clone()), |kind, step| {
            Some(field_named(kind.as_message()?, step)?.kind())
        })
}

/// Returns a key with a placeholder, in the same form as the `old` key, for the entry with index
/// `place` on `line`. For example, `users/42` in the first entry of line 7 becomes
/// `users/{{run}}-r7-0`. Returns `None` unless the key is a string, bytes or a 64-bit integer.
fn fresh_key(old: &str, kind: &Kind, line: usize, place: usize) -> Option<String> {
    Some(match kind {
        Kind::String => {
            let (parent, name) = old.split_at(old.rfind(['/', ':']).map_or(0, |end| end + 1));
            if is_uuid(name) {
                return Some(format!("{parent}{NAMED_UUID}r{line}-{place}}}}}"));
            }
            let host = if name.contains('@') {
                "@example.invalid"
            } else {
                ""
            };
            format!("{parent}{RUN}-r{line}-{place}{host}")
        }
        Kind::Bytes => {
            let text = BASE64_STANDARD
                .decode(old)
                .ok()
                .and_then(|bytes| String::from_utf8(bytes).ok());
            let text = text
                .filter(|text| !text.contains(['{', '}']))
                .unwrap_or_default();
            [
                "{{base64:",
                &fresh_key(&text, &Kind::String, line, place)?,
                "}}",
            ]
            .concat()
        }
        Kind::Int64 | Kind::Uint64 | Kind::Sint64 | Kind::Fixed64 | Kind::Sfixed64 => {
            format!("{NUMBER}{line:03}{place:03}")
        }
        _ => return None,
    })
}

/// Returns a request that reads the record of the recorded `write`. It is modelled on `read`, which
/// reads the record of `draft`, a drafted sample of the same method.
///
/// Where `read` repeats a placeholder of `draft`, the result has the value of that field in
/// `write`. Where `read` uses the reply to `draft`, the result uses the reply to `write`, under
/// `name`.
pub(crate) fn read_like(write: &Line, name: &str, draft: &Line, read: &Line) -> Option<Value> {
    let own_reply = draft.name.as_ref().map(|own| ["{{", own, "."].concat());
    let written = leaves(&draft.request);
    let mut request = read.request.clone();
    for (pointer, value) in leaves(&read.request)
        .into_iter()
        .filter(|(_, value)| !Needs::of(value).is_empty())
    {
        // All scope fields of a draft have the same value, so prefer the field with the same name.
        let sources = written.iter().filter(|(_, own)| *own == value);
        let source =
            sources.min_by_key(|(own, _)| own.rsplit('/').next() != pointer.rsplit('/').next());
        *request.pointer_mut(&pointer)? = match source {
            Some((source, _)) => write.request.pointer(source)?.clone(),
            None => [
                "{{",
                name,
                ".",
                value.as_str()?.strip_prefix(own_reply.as_ref()?)?,
            ]
            .concat()
            .into(),
        };
    }
    (!Needs::of(&request).is_empty()).then_some(request)
}

/// Collects the strings and numbers in `value` with their JSON pointers. Skips lists of floats.
fn all_leaves<'v>(value: &'v Value, pointer: &str, found: &mut Vec<(String, &'v Value)>) {
    match value {
        Value::Array(all) if all.first().is_some_and(Value::is_f64) => {}
        Value::Array(all) => {
            for (place, element) in all.iter().enumerate() {
                all_leaves(element, &format!("{pointer}/{place}"), found);
            }
        }
        Value::Object(fields) => {
            for (name, field) in fields {
                all_leaves(field, &format!("{pointer}/{name}"), found);
            }
        }
        Value::String(_) | Value::Number(_) => found.push((pointer.to_owned(), value)),
        _ => {}
    }
}
