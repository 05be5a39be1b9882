//! Merges the `optional` values of a sample into its request. `steps/filling.rs` finds out which of
//! them the server accepts. Pure.

use prost_reflect::MessageDescriptor;
use serde_json::{Map, Value, json};

use super::{Sample, template::Needs};

/// One optional value.
#[derive(Clone, Debug)]
pub(crate) struct Extra {
    /// The field names on the way from the request to the value.
    pub(crate) path: Vec<String>,
    /// A request that has only this value.
    request: Value,
}

impl Extra {
    /// Returns the values in `optional` that `request` does not set. The elements of lists of
    /// messages are paired by position.
    pub(crate) fn all(optional: &Value, request: &Value) -> Vec<Self> {
        let mut extras = Vec::new();
        match optional {
            Value::Object(fields) => {
                for (name, value) in fields {
                    let name = spelling_in(request, name);
                    for mut extra in Self::all(value, &request[name]) {
                        extra.path.insert(0, name.clone());
                        extra.request = json!({name: extra.request});
                        extras.push(extra);
                    }
                }
            }
            Value::Array(elements) if elements.iter().all(Value::is_object) => {
                for (place, element) in elements.iter().enumerate() {
                    for mut extra in Self::all(element, &request[place]) {
                        let mut list = vec![json!({}); place];
                        list.push(extra.request);
                        extra.request = list.into();
                        extras.push(extra);
                    }
                }
            }
            _ if request.is_null() => extras.push(Self {
                path: Vec::new(),
                request: optional.clone(),
            }),
            _ => {}
        }
        extras
    }
}

impl Sample {
    /// Returns a copy of the sample with `extras` merged into its request, and no optional values
    /// left.
    pub(crate) fn with(&self, extras: &[Extra]) -> Self {
        let mut request = self.request.clone();
        for extra in extras {
            merge(&mut request, &extra.request);
            extend_mask(&mut request, &self.method.input(), &extra.path);
        }
        Self {
            needs: Needs::of(&request),
            request,
            optional: Vec::new(),
            ..self.clone()
        }
    }
}

/// Returns `name` as `message` spells it, such as `create_time` for `createTime`.
fn spelling_in<'a>(message: &'a Value, name: &'a String) -> &'a String {
    let plain = |name: &str| name.replace('_', "").to_lowercase();
    let mut names = message.as_object().into_iter().flat_map(Map::keys);
    names.find(|own| plain(own) == plain(name)).unwrap_or(name)
}

fn merge(request: &mut Value, extra: &Value) {
    match (request, extra) {
        (Value::Object(fields), Value::Object(more)) => {
            for (name, value) in more {
                merge(fields.entry(name).or_insert(Value::Null), value);
            }
        }
        (Value::Array(elements), Value::Array(more)) => {
            elements.resize(elements.len().max(more.len()), Value::Null);
            for (element, value) in elements.iter_mut().zip(more) {
                merge(element, value);
            }
        }
        (unset @ Value::Null, _) => *unset = extra.clone(),
        _ => {}
    }
}

/// Adds the field at `path` to the request's update mask, if there is one. The server would ignore
/// a value that the mask does not name.
fn extend_mask(message: &mut Value, kind: &MessageDescriptor, path: &[String]) -> Option<()> {
    let named = |kind: &MessageDescriptor, name: &str| {
        kind.get_field_by_name(name)
            .or_else(|| kind.get_field_by_json_name(name))
    };
    let (step, rest) = path.split_first()?;
    let field = named(kind, step)?;
    let inner = field.kind().as_message().cloned();
    let is_mask = |name: &str| {
        named(kind, name).is_some_and(|own| {
            own.kind()
                .as_message()
                .is_some_and(|kind| kind.full_name() == "google.protobuf.FieldMask")
        })
    };
    if let Some((_, Value::String(mask))) = message
        .as_object_mut()?
        .iter_mut()
        .find(|(name, _)| is_mask(name))
    {
        let within = inner
            .zip(rest.first())
            .and_then(|(record, name)| named(&record, name));
        let masked = within.unwrap_or(field);
        if !mask
            .split(',')
            .any(|own| ["", "*", masked.json_name()].contains(&own))
        {
            *mask = format!("{mask},{}", masked.json_name());
        }
        return Some(());
    }
    match message.get_mut(step)? {
        Value::Array(elements) => extend_mask(elements.first_mut()?, &inner?, rest),
        value => extend_mask(value, &inner?, rest),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_request_wins_in_any_spelling() {
        let mut request = json!({"lineItems": [{"unitPrice": 7}], "tags": ["mine"]});
        let optional = json!({"line_items": [{"unit_price": 2, "note": "n"}], "tags": ["t"], "to": {"city": "c"}});
        let extras = Extra::all(&optional, &request);
        assert_eq!(
            Vec::from_iter(extras.iter().map(|extra| extra.path.join("."))),
            ["lineItems.note", "to.city"]
        );
        for extra in extras {
            merge(&mut request, &extra.request);
        }
        assert_eq!(
            request,
            json!({"lineItems": [{"unitPrice": 7, "note": "n"}], "tags": ["mine"], "to": {"city": "c"}})
        );
    }
}
