//! Removes the values of ferry's own request headers from a server's error text. Such a header may
//! be a credential, and servers often quote the credential that they reject.

use http::HeaderMap;

/// A shorter value is no secret, and would match parts of ordinary words.
const MIN_CHARS: usize = 4;
/// A value is recognised by this many leading characters, since its quotation may be truncated.
const RECOGNISED_CHARS: usize = 12;

/// Returns `text` with each value of `headers` replaced by its header's name in brackets. A value
/// such as `Bearer TOKEN` is also recognised without its first word.
pub fn without_values(text: &str, headers: &HeaderMap) -> String {
    let mut text = text.to_owned();
    for (name, value) in headers {
        let value = String::from_utf8_lossy(value.as_bytes());
        let credential = value.split_once(' ').map(|(_, rest)| rest.trim());
        for secret in [&*value].into_iter().chain(credential) {
            if secret.chars().count() >= MIN_CHARS {
                text = replace_quotations(&text, secret, &format!("[{name}]"));
            }
        }
    }
    text
}

/// Replaces each whole or truncated occurrence of `secret` in `text`.
fn replace_quotations(mut text: &str, secret: &str, replacement: &str) -> String {
    let start = String::from_iter(secret.chars().take(RECOGNISED_CHARS));
    let mut replaced = String::new();
    while let Some(position) = text.find(&start) {
        let (before, quotation) = text.split_at(position);
        let pairs = quotation.chars().zip(secret.chars());
        let equal = pairs.take_while(|(quoted, sent)| quoted == sent);
        let length: usize = equal.map(|(quoted, _)| quoted.len_utf8()).sum();
        replaced.extend([before, replacement]);
        text = &quotation[length..];
    }
    replaced + text
}

#[cfg(test)]
mod tests {
    use http::{HeaderName, HeaderValue};

    use super::*;

    #[test]
    fn a_quoted_value_is_replaced_whole_or_in_part() {
        let headers = [
            ("authorization", "Bearer 0123456789abcdefghij"),
            ("x-api-key", "hunter2"),
            ("x-shard", "a"),
        ];
        let headers = HeaderMap::from_iter(headers.map(|(name, value)| {
            (
                HeaderName::from_static(name),
                HeaderValue::from_static(value),
            )
        }));
        for (text, redacted) in [
            ("bad: Bearer 0123456789abcdefghij!", "bad: [authorization]!"),
            ("bad '0123456789abcdefghij'", "bad '[authorization]'"),
            ("bad 0123456789abcd…", "bad [authorization]…"),
            ("hunter2 or hunter2", "[x-api-key] or [x-api-key]"),
            ("send a Bearer token", "send a Bearer token"),
        ] {
            assert_eq!(without_values(text, &headers), redacted);
        }
    }
}
