//! Turns the connection flags of `ferry init` into settings of the policy's `upstream` section. A
//! secret never becomes a setting: the policy names an environment variable in its place.

use anyhow::Result;
use ferry_draft::edit::{Edit, Key, flow};
use serde_json::{Map, Value};

use super::Init;
use crate::cli::{service, stderr::say};

/// The variable from which a policy reads the credentials of `--proxy`.
const PROXY_VARIABLE: &str = "PROXY_CREDENTIALS";

impl Init {
    /// Returns `upstream.tls`, or `None` if no TLS flag is given.
    pub(super) fn tls(&self) -> Result<Option<Edit>> {
        let mut keys = Map::new();
        for (key, file) in [("ca", &self.ca), ("cert", &self.cert), ("key", &self.key)] {
            if let Some(file) = file {
                keys.insert(key.into(), self.path_in_policy(file)?);
            }
        }
        if let Some(name) = &self.server_name {
            keys.insert("server_name".into(), literal(name));
        }
        Ok((!keys.is_empty()).then(|| Edit::set(Key::Tls, keys)))
    }

    /// Returns `upstream.proxy` with its credentials, for this command's own calls.
    pub(super) fn own_proxy(&self) -> Option<Edit> {
        Some(Edit::set(Key::Proxy, literal(self.proxy.as_ref()?)))
    }

    /// Returns the URL of `--proxy` with its credentials, if it has any, replaced by `stand_in`. The
    /// user's name is replaced too, since some proxies take a token in its place.
    pub(super) fn proxy_with(&self, stand_in: &str) -> Option<String> {
        let url = self.proxy.as_deref()?;
        Some(match url.rsplit_once('@') {
            Some((_, address)) => format!("http://{stand_in}@{address}"),
            None => url.to_owned(),
        })
    }

    /// Returns `upstream.proxy` for the policy. If the policy must read credentials from a
    /// variable, prints a note that names it.
    pub(super) fn proxy_in_policy(&self) -> Option<Edit> {
        let url = self.proxy_with(&reference(PROXY_VARIABLE))?;
        if url.contains('@') {
            say(format_args!(
                "note: set {PROXY_VARIABLE} to the proxy's USER:PASSWORD wherever the policy is used"
            ));
        }
        Some(Edit::set(Key::Proxy, url))
    }

    /// Returns `upstream.reflection_headers` for the `--header` flags, and prints a note that names
    /// the variable for each value.
    pub(super) fn reflection_headers(&self) -> Option<Edit> {
        let mut headers = Map::new();
        for name in service::headers(&self.header).keys() {
            let words = name
                .as_str()
                .replace(|it: char| !it.is_ascii_alphanumeric(), "_");
            let variable = format!("REFLECTION_{}", words.to_ascii_uppercase());
            say(format_args!(
                "note: set {variable} to the value of {name} wherever the policy is used, or run \
                 again with --save-descriptors FILE"
            ));
            headers.insert(name.to_string(), reference(&variable).into());
        }
        (!headers.is_empty()).then(|| Edit::set(Key::ReflectionHeaders, headers))
    }
}

/// Returns a reference to `variable`. It has an empty default, so that the policy loads anywhere.
fn reference(variable: &str) -> String {
    format!("${{{variable}:-}}")
}

/// Returns `text` as a value in which the loader expands no variable.
pub(super) fn literal(text: &str) -> Value {
    text.replace("${", "$${").into()
}

/// Formats `settings` as lines of the `upstream` section.
pub(super) fn lines<'a>(settings: impl IntoIterator<Item = &'a Edit>) -> String {
    let line = |edit: &Edit| Some(format!("  {}: {}\n", edit.key.name(), flow(edit.value()?)));
    settings.into_iter().filter_map(line).collect()
}
