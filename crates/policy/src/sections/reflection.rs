//! Holds a policy's settings for server reflection: `descriptors: reflection`, and
//! `upstream.reflection_headers`, which it reads for `upstream.rs`.

use http::{HeaderMap, HeaderName, HeaderValue};

use crate::yaml::{Found, Section, Value};

/// How a policy uses the upstream's server reflection.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Reflection {
    /// Whether the policy's descriptors come from reflection.
    pub is_used: bool,
    /// The headers that are sent with each reflection call.
    pub headers: HeaderMap,
    /// The selectors of the methods that are forwarded until the descriptors have been read.
    pub pending: Vec<String>,
}

/// Reads `upstream.reflection_headers`. Omits a header with an empty value, which an unset variable
/// produces.
///
/// Error messages quote neither values nor names. If the space after the colon is missing, YAML
/// reads the secret value as part of the name.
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
