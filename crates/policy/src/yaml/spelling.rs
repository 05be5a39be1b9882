//! Normalizes a parsed file before `Section` reads it: expands environment variables, and rewrites
//! each accepted spelling of a value into the canonical one. For example, `yes` becomes `true`, and
//! a single value becomes a list of one.
//!
//! The declared [`Keys`] determine how each value is rewritten. An unrecognized key or value is
//! left unchanged, and `Section` reports it later.

use std::{cell::RefCell, env, mem, path::Path};

use super::{At, Found, Keys, Node, Position, Takes, Value, redact, units, variables};

/// Keys whose values name methods.
const SELECTORS: [&str; 5] = ["selector", "call", "barrier", "idempotent", "broadcast"];
/// When a scalar is written in place of a map, it becomes the value of the first of these keys that
/// the map may have.
const MAIN_KEYS: [&str; 4] = ["address", "selector", "endpoints", "endpoint"];
/// Keys that take a URL. Their credentials are hidden from errors even if the URL has no scheme.
const URLS: [&str; 5] = ["upstream", "endpoints", "proxy", "traces", "endpoint"];

/// Normalizes the tree `root`, whose top-level keys are declared by `keys`.
pub(crate) fn normalize(root: &mut Node, keys: &Keys, found: &mut Found) {
    if let Value::Map(entries) = &mut root.value {
        // Drop the `x-` keys. As in Docker Compose, they only hold YAML anchors.
        entries.retain(|(key, _)| !key.value.starts_with("x-"));
    }
    map(root, keys, "", found);
}

fn map(node: &mut Node, keys: &Keys, path: &str, found: &mut Found) {
    let Value::Map(entries) = &mut node.value else {
        return;
    };
    entries.retain_mut(|(key, node)| {
        let Some(known) = keys.known.iter().find(|known| known.name == key.value) else {
            return true;
        };
        let path = format!("{path}{}", known.name);
        expand(node, (known.name, &path), found);
        if matches!(node.value, Value::Null) {
            return empty(node, known.name, &known.takes);
        }
        value(node, &known.takes, (known.name, &path), found);
        !(known.name == "admin" && flag(&node.value) == Some(true))
    });
}

/// Handles a key whose value is null, by substituting an empty map or list where one is needed.
/// Returns false if the key should be removed, because a null means the same as omitting it.
fn empty(node: &mut Node, name: &str, takes: &Takes) -> bool {
    match takes {
        Takes::Map(_) => node.value = Value::Map(Vec::new()),
        Takes::Maps(_) if name == "methods" => node.value = Value::List(Vec::new()),
        Takes::Maps(_) | Takes::Texts | Takes::SomeOf(_) | Takes::Either(_) => return false,
        _ => {}
    }
    true
}

/// Expands the variables in a string, or in the items of a list, and registers the results for
/// redaction. `name` is the key, and `path` is its full path for errors.
fn expand(node: &mut Node, (name, path): (&str, &str), found: &mut Found) {
    // Skip `leader_hint`: it is a regular expression, in which `${` has a meaning of its own.
    let (Value::Text(text), false) = (&mut node.value, name == "leader_hint") else {
        if let Value::List(items) = &mut node.value {
            for (i, item) in items.iter_mut().enumerate() {
                expand(item, (name, &format!("{path}[{i}]")), found);
            }
        }
        return;
    };
    let used = RefCell::new(Vec::new());
    let expanded = variables::expand(text, &|name| {
        let value = variable(name)?;
        used.borrow_mut().push((name.to_owned(), value.clone()));
        Some(value)
    });
    let used = used.into_inner();
    let is_url = (URLS.contains(&name) || text.contains("://")) && !text.starts_with("unix:");
    let shown = match name {
        "reflection_headers" => "(not shown)".to_owned(),
        _ if is_url => redact::without_credentials(text),
        _ => text.clone(),
    };
    // `reflection_headers` needs no redaction, because the code that reads it never quotes a value.
    if let Ok(new) = &expanded
        && name != "reflection_headers"
        && (!used.is_empty() || shown != *text)
    {
        hide(node.at, new, &shown, found);
        for (name, value) in &used {
            found.redactions.variable(node.at, name, value);
        }
    }
    let why = match expanded {
        Ok(new) if name == "data_dir" && new != *text && Path::new(text).exists() => {
            "a directory has exactly this name, but variables in it are expanded; move the \
             directory to the expanded path, or write $${ to keep it"
                .to_owned()
        }
        Ok(new) => return *text = new,
        Err(why) => why,
    };
    found.add_final(node.at, format!("{path}: {shown}: {why}"));
}

fn variable(name: &str) -> Option<String> {
    #[cfg(test)]
    if name == "TEST" {
        return TEST_VARIABLE.with_borrow(Clone::clone);
    }
    env::var(name).ok()
}

/// Makes errors show `shown` in place of `text`, in every spelling in which they may quote it.
fn hide(at: Position, text: &str, shown: &str, found: &mut Found) {
    let number = text.trim().replace('_', "").parse::<i128>().ok();
    let parsed = [
        number.map(|number| number.to_string()),
        flag(&Value::Text(text.into())).map(|flag| flag.to_string()),
        units::size(text).map(units::show_size),
        units::duration(text).map(units::show_duration),
        text.strip_prefix("unix:").map(|path| socket(path).into()),
    ];
    let texts = [
        text.to_owned(),
        text.to_ascii_lowercase(),
        address(text),
        endpoint(text),
        selector(text),
    ];
    for spelling in texts.into_iter().chain(parsed.into_iter().flatten()) {
        found.redactions.value(at, &spelling, shown);
        // Also hide the quoted form, which differs because `Value::kind` truncates a long string.
        let quoted = Value::Text(spelling).kind();
        found.redactions.value(at, &quoted, &format!("\"{shown}\""));
    }
}

fn value(node: &mut Node, takes: &Takes, (name, path): (&str, &str), found: &mut Found) {
    match takes {
        Takes::Either(all) => {
            // Try the keywords and booleans first, so that `admin: off` is not read as an address.
            let is_word = |takes: &&Takes| match takes {
                Takes::OneOf(names) => word(&node.value, names).is_some(),
                Takes::Flag => flag(&node.value).is_some(),
                _ => false,
            };
            let last = all.last().filter(|_| flag(&node.value).is_none());
            if let Some(takes) = all.iter().find(is_word).or(last) {
                value(node, takes, (name, path), found);
            }
        }
        Takes::Map(keys) => {
            under_main_key(node, keys);
            map(node, keys, &format!("{path}."), found);
        }
        Takes::Maps(keys) => {
            for (i, item) in list(node).iter_mut().enumerate() {
                under_main_key(item, keys);
                map(item, keys, &format!("{path}[{i}]."), found);
            }
        }
        Takes::Texts | Takes::Codes => {
            let items = list(node).iter_mut();
            items.for_each(|item| scalar(item, &Takes::Text, name));
        }
        Takes::SomeOf(names) => {
            let items = list(node).iter_mut();
            items.for_each(|item| scalar(item, &Takes::OneOf(names), name));
        }
        Takes::Pairs | Takes::Sizes => {
            if let Value::Map(entries) = &mut node.value {
                for (key, item) in entries {
                    expand(item, (name, &format!("{path}.{}", key.value)), found);
                    scalar(item, takes, name);
                }
            }
        }
        _ => scalar(node, takes, name),
    }
}

fn scalar(node: &mut Node, takes: &Takes, name: &str) {
    let new = match (takes, &node.value) {
        (Takes::Version(_) | Takes::Count(_), Value::Text(text)) => {
            let number = text.trim().replace('_', "").parse();
            number.ok().map(Value::Whole)
        }
        (Takes::Flag, value) => flag(value).map(Value::Flag),
        (Takes::OneOf(names), value) => word(value, names).map(|word| Value::Text(word.into())),
        (Takes::Size(..) | Takes::Sizes, Value::Whole(bytes)) => {
            Some(Value::Text(bytes.to_string()))
        }
        (Takes::Text, Value::Whole(port)) if name == "address" => {
            Some(Value::Text(address(&port.to_string())))
        }
        (Takes::Text, Value::Text(text)) => match name {
            "address" => Some(Value::Text(address(text))),
            "endpoints" | "endpoint" => Some(Value::Text(endpoint(text))),
            _ => SELECTORS
                .contains(&name)
                .then(|| Value::Text(selector(text))),
        },
        _ => None,
    };
    if let Some(new) = new {
        node.value = new;
    }
}

/// Returns the items of the list `node`. Any other value is first turned into a list of one item.
fn list(node: &mut Node) -> &mut [Node] {
    if !matches!(node.value, Value::List(_)) {
        let (value, at) = (mem::replace(&mut node.value, Value::Null), node.at);
        node.value = Value::List(vec![At { value, at }]);
    }
    match &mut node.value {
        Value::List(items) => items,
        _ => &mut [],
    }
}

/// Wraps a scalar that stands in place of a map, using `MAIN_KEYS`. For example,
/// `listen: 127.0.0.1:1229` becomes `listen: {address: 127.0.0.1:1229}`.
fn under_main_key(node: &mut Node, keys: &Keys) {
    let has = |name: &str| keys.names().any(|known| known == name);
    let Some(main) = MAIN_KEYS.into_iter().find(|name| has(name)) else {
        return;
    };
    let (key, value) = match &node.value {
        // Escape `${`. The variables have been expanded already, and `map` expands the new value
        // again.
        Value::Text(text) => match text.strip_prefix("unix:").filter(|_| has("unix")) {
            Some(path) => ("unix", Value::Text(socket(path).replace("${", "$${"))),
            None => (main, Value::Text(text.replace("${", "$${"))),
        },
        Value::Whole(port) if main == "address" => (main, Value::Whole(*port)),
        _ => return,
    };
    let at = node.at;
    let key = At {
        value: key.to_owned(),
        at,
    };
    node.value = Value::Map(vec![(key, At { value, at })]);
}

/// Parses a boolean. Also accepts YAML 1.1's `yes`, `no`, `on` and `off`, in any case and in
/// quotes.
fn flag(value: &Value) -> Option<bool> {
    match value {
        Value::Flag(flag) => Some(*flag),
        Value::Text(text) => match &*text.to_ascii_lowercase() {
            "true" | "yes" | "on" => Some(true),
            "false" | "no" | "off" => Some(false),
            _ => None,
        },
        _ => None,
    }
}

/// Returns the item of `names` that `value` matches, ignoring case. Any spelling of false matches
/// `off`, because tools that follow YAML 1.1 rewrite `off` as `false`.
fn word<'a>(value: &Value, names: &[&'a str]) -> Option<&'a str> {
    let text = match value {
        _ if flag(value) == Some(false) => "off",
        Value::Text(text) => text,
        _ => return None,
    };
    let mut names = names.iter().copied();
    names.find(|name| name.eq_ignore_ascii_case(text))
}

fn socket(path: &str) -> &str {
    let absolute = path.strip_prefix("//").filter(|rest| rest.starts_with('/'));
    absolute.unwrap_or(path)
}

/// Normalizes a listen address to `IP:port`. `:port` means every interface, and a bare port means
/// the loopback interface.
pub fn address(text: &str) -> String {
    let bare = ["http://", "tcp://", "grpc://"].map(|scheme| text.strip_prefix(scheme));
    let bare = bare.into_iter().flatten().next().unwrap_or(text);
    match bare.trim_end_matches('/').rsplit_once(':') {
        Some(("" | "*", port)) => format!("0.0.0.0:{port}"),
        Some(("localhost", port)) => format!("127.0.0.1:{port}"),
        Some((host, port)) => format!("{host}:{port}"),
        None if bare.parse::<u16>().is_ok() => format!("127.0.0.1:{bare}"),
        None => text.to_owned(),
    }
}

/// Normalizes an upstream endpoint to `http://host:port`, `https://host:port` or `unix:/path`. An
/// unknown scheme is left unchanged.
pub fn endpoint(text: &str) -> String {
    if let Some(path) = text.strip_prefix("unix:") {
        return format!("unix:{}", socket(path));
    }
    let (scheme, rest, port) = match text.split_once("://") {
        Some(("http", rest)) => ("http", rest, ":80"),
        Some(("https" | "grpcs", rest)) => ("https", rest, ":443"),
        Some(("grpc" | "h2c" | "tcp", rest)) => ("http", rest, ""),
        Some(("dns", rest)) if rest.starts_with('/') => ("http", &rest[1..], ""),
        Some(_) => return text.to_owned(),
        None if text.starts_with(':') => return format!("http://127.0.0.1{text}"),
        None => ("http", text, ""),
    };
    let rest = rest.trim_end_matches('/');
    let after_host = rest.rsplit(']').next().unwrap_or(rest);
    match rest.is_empty() || after_host.contains([':', '/']) {
        true => format!("{scheme}://{rest}"),
        false => format!("{scheme}://{rest}{port}"),
    }
}

/// Normalizes a method's path or full name to `package.Service/Method`.
pub fn selector(text: &str) -> String {
    let name = text.strip_prefix(['/', '.']).unwrap_or(text);
    match name.rsplit_once('.').filter(|_| !name.contains('/')) {
        Some((service, method)) => format!("{service}/{method}"),
        None => name.to_owned(),
    }
}

#[cfg(test)]
thread_local! {
    /// The value of `${TEST}`. Tests cannot safely change the environment.
    pub(crate) static TEST_VARIABLE: RefCell<Option<String>> = const { RefCell::new(None) };
}
