//! Keeps the values of `-H` out of the report and the policy, since a server may quote them.
//!
//! The answers themselves stay as they are, so that the trials compare what a caller would get.
//!
//! Code that quotes a server's text must also use `{:?}` or `printable`, so that the text cannot
//! start a line of its own.

use std::collections::BTreeSet;

use ferry_base::redact::without_values;
use ferry_draft::vocabulary::{may_hold_secret, only_routes};
use http::HeaderMap;
use serde_json::Value;

use crate::samples::template::change_texts;

/// The longest value of a header that only routes. A longer value may be a token, whatever the
/// header's name.
const MAX_ROUTE_BYTES: usize = 200;
/// A shorter value may also be a part of one of ferry's own words.
const DISTINCTIVE_BYTES: usize = 8;

/// Returns whether a header may be a credential. Only a header that is named like a route, such as
/// `x-tenant`, is taken for none. Every JWT begins with `eyJ`, and a space follows a scheme such as
/// `Bearer`.
pub(crate) fn may_be_credential(name: &str, value: &str) -> bool {
    !only_routes(name)
        || value.len() > MAX_ROUTE_BYTES
        || value.contains("eyJ")
        || value.contains(' ')
        || !value.is_ascii()
        || may_hold_secret(value)
}

/// The headers from `-H` that may be credentials.
pub struct Credentials(HeaderMap);

impl Credentials {
    /// Selects the possible credentials among `headers`.
    pub fn among(headers: &HeaderMap) -> Self {
        let secret = headers.iter().filter(|(name, value)| {
            may_be_credential(name.as_str(), &String::from_utf8_lossy(value.as_bytes()))
        });
        Self(
            secret
                .map(|(name, value)| (name.clone(), value.clone()))
                .collect(),
        )
    }

    /// Returns `text` with each credential replaced by its header's name in brackets.
    pub fn hidden_in(&self, text: &str) -> String {
        let quoted = self.0.iter().filter(|(_, value)| {
            value.len() >= DISTINCTIVE_BYTES
                || has_word(text, &String::from_utf8_lossy(value.as_bytes()))
        });
        let quoted = quoted.map(|(name, value)| (name.clone(), value.clone()));
        without_values(text, &quoted.collect())
    }

    pub(crate) fn hide_in_json(&self, json: &mut Value) {
        change_texts(json, &mut |text| *text = self.hidden_in(text));
    }

    /// Returns the policy `new` without the credentials in its comments, except in the lines that
    /// `old` has too. No setting holds a server's text.
    pub(crate) fn hidden_in_new_comments(&self, old: &str, new: &str) -> String {
        let own = BTreeSet::from_iter(old.lines());
        let hide = |line: &str| {
            if line.trim_start().starts_with('#')
                && !own.contains(line.trim_end_matches(['\r', '\n']))
            {
                self.hidden_in(line)
            } else {
                line.to_owned()
            }
        };
        new.split_inclusive('\n').map(hide).collect()
    }
}

fn has_word(text: &str, word: &str) -> bool {
    text.match_indices(word).any(|(start, _)| {
        !text[..start].ends_with(char::is_alphanumeric)
            && !text[start + word.len()..].starts_with(char::is_alphanumeric)
    })
}

#[cfg(test)]
mod tests {
    use http::{HeaderName, HeaderValue};

    use super::*;

    fn credentials() -> Credentials {
        let headers = [
            ("authorization", "Bearer made-up-token"),
            ("x-pin", "test"),
            ("x-tenant", "blue-tenant"),
        ];
        let headers = headers.map(|(name, value)| {
            (
                HeaderName::from_static(name),
                HeaderValue::from_static(value),
            )
        });
        Credentials::among(&HeaderMap::from_iter(headers))
    }

    #[test]
    fn credentials_are_hidden_and_routes_are_not() {
        for (text, hidden) in [
            (
                "made-up-token is not of blue-tenant",
                "[authorization] is not of blue-tenant",
            ),
            ("wrong pin 'test'", "wrong pin '[x-pin]'"),
            ("the latest note", "the latest note"),
        ] {
            assert_eq!(credentials().hidden_in(text), hidden);
        }
    }

    #[test]
    fn only_new_comments_change() {
        let old = "# a test\nname: test\n";
        let new = "# a test\n# verify: made-up-token expired\nname: test\nother: test\n";
        assert_eq!(
            credentials().hidden_in_new_comments(old, new),
            new.replace("made-up-token", "[authorization]")
        );
    }
}
