//! Builds the requests of `ferry bench call` from a JSON template, by filling in each call's number
//! and the other placeholders.

use anyhow::Result;
use base64::{Engine as _, prelude::BASE64_STANDARD};
use ferry_verify::{COUNTER, Placeholders};
use prost_reflect::{Kind, MessageDescriptor};
use serde_json::Value;

/// Replaces the counter `{{n}}` while the template is parsed. The counter may stand unquoted in
/// place of a number, which is not valid JSON.
const SOME_NUMBER: &str = "918273645";
/// Delimits the text of a bytes field that must be base64-encoded after the counter is filled in.
/// It is a Unicode noncharacter, so a template should not contain it.
const MARK: char = '\u{fdd0}';

/// A request template in JSON. If the value of a bytes field contains the counter, that value is
/// taken as plain text rather than base64.
pub(super) struct Template {
    json: String,
    placeholders: Placeholders,
    request: MessageDescriptor,
}

impl Template {
    pub(super) fn new(json: &str, request: MessageDescriptor) -> Self {
        let placeholders = Placeholders::fresh();
        let mut json = placeholders.fill_shared(json.trim_start_matches('\u{feff}'));
        if !json.contains(SOME_NUMBER)
            && let Ok(mut value) = serde_json::from_str(&json.replace(COUNTER, SOME_NUMBER))
        {
            mark_bytes(&mut value, &Kind::Message(request.clone()));
            json = Some(value.to_string().replace(SOME_NUMBER, COUNTER))
                .filter(|it| it.contains(MARK))
                .unwrap_or(json);
        }
        Self {
            json,
            placeholders,
            request,
        }
    }

    /// Returns the encoded request for the call with this `number`.
    pub(super) fn message(&self, number: u64) -> Result<Vec<u8>> {
        let mut json = String::new();
        for (place, text) in self
            .placeholders
            .fill(&self.json, number)?
            .split(MARK)
            .enumerate()
        {
            match place % 2 {
                0 => json += text,
                _ => BASE64_STANDARD.encode_string(
                    serde_json::from_str::<String>(&format!("\"{text}\""))?,
                    &mut json,
                ),
            }
        }
        ferry_verify::encoded(&json, &self.request)
    }
}

/// Wraps each bytes value that contains the counter in `MARK`, unless it begins with a `{{base64:`
/// placeholder. `kind` is the protobuf type of `value`.
fn mark_bytes(value: &mut Value, kind: &Kind) {
    match (value, kind) {
        (Value::String(text), Kind::Bytes)
            if text.contains(SOME_NUMBER) && !text.starts_with("{{base64:") =>
        {
            *text = format!("{MARK}{text}{MARK}")
        }
        (Value::Array(all), _) => all.iter_mut().for_each(|it| mark_bytes(it, kind)),
        (Value::Object(fields), Kind::Message(message)) => {
            for (name, value) in fields {
                let name = if message.is_map_entry() {
                    "value"
                } else {
                    name
                };
                if let Some(field) = message
                    .get_field_by_json_name(name)
                    .or_else(|| message.get_field_by_name(name))
                {
                    mark_bytes(value, &field.kind());
                }
            }
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_counter_fits_bytes_and_numbers() {
        let put = ferry_policy::Descriptors::of(&[], None)
            .unwrap()
            .method("etcdserverpb.KV/Put")
            .unwrap();
        let json = "\u{feff}{\"key\": \"k/{{n}}\", \"value\": \"dg==\", \"lease\": {{n}}}";
        assert_eq!(
            Template::new(json, put.input()).message(12).unwrap(),
            b"\x0a\x04k/12\x12\x01v\x18\x0c"
        );
    }
}
