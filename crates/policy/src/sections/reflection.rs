//! `descriptors: reflection` and `upstream.reflection_headers`.

use http::{HeaderMap, HeaderName, HeaderValue};

use crate::yaml::{Found, Section, Value};

/// What a policy has to do with the upstream's server reflection.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Reflection {
    /// Whether its descriptors come from there.
    pub is_used: bool,
    /// Sent with each reflection call.
    pub headers: HeaderMap,
    /// The selectors of the methods that are forwarded until the descriptors have been read.
    pub pending: Vec<String>,
}

/// Reads the headers. One with an empty value is left out, as for a variable that is not set.
/// Errors quote neither values nor names, since a missing space makes the value a part of the name.
pub(super) fn headers(upstream: &Section<'_>, found: &mut Found) -> HeaderMap {
    let mut headers = HeaderMap::new();
    let is_valid = |value: &Value| match value {
        Value::Map(all) => all.iter().all(|(_, it)| matches!(it.value, Value::Text(_))),
        _ => false,
    };
    if upstream
        .node("reflection_headers")
        .is_some_and(|it| !is_valid(&it.value))
    {
        let what = r#"must be a map of names to text, such as {authorization: "Bearer ${TOKEN}"}"#;
        upstream.fault::<()>("reflection_headers", what, found);
        return headers;
    }
    let written = upstream.pairs("reflection_headers", found);
    for (name, value) in written.into_iter().flatten() {
        let both = HeaderName::try_from(&name.value).ok();
        match both.zip(HeaderValue::try_from(&value.value).ok()) {
            Some((_, value)) if value.is_empty() => {}
            Some((name, mut value)) => {
                value.set_sensitive(true);
                headers.append(name, value);
            }
            None => {
                let what = "must be a metadata key, with one line of text as its value";
                found.add::<()>(name.at, format!("upstream.reflection_headers: {what}"));
            }
        }
    }
    headers
}
