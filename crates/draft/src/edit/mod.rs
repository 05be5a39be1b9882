//! Edits one setting of a policy file at a time, and keeps the file's comments and layout.
//! `ferry init` and `ferry verify` make their changes through this module.
//!
//! An edit splices the text at the parser's spans. The result is parsed again, and the edit is
//! rejected unless exactly that value changed. See docs/dev/decisions/0010-editing-yaml.md.
//!
//! A key's *evidence* is the `# verify:` comment above it, which says why the value was written.

mod change;
mod evidence;
mod flow;
mod key;
mod list;
mod save;
mod splice;
mod syntax;
#[cfg(test)]
mod tests;

use anyhow::{Context, Result, anyhow, bail, ensure};
use serde_json::{Value, json};

use self::syntax::Document;
pub use self::{
    change::{Change, Edit},
    evidence::wrap,
    flow::flow,
    key::Key,
};

/// The top-level lists whose items are methods. A method that is in both is edited in the first.
const LISTS: [&str; 2] = [Key::Methods.path(), Key::Limited.path()];
/// Stands in for a selector, if a path starts at the top of the file.
const TOP: &str = "";

/// The text of a policy.
#[derive(Clone, Debug)]
pub struct PolicyFile {
    text: String,
}

/// The location of a key in the policy.
struct Target<'a> {
    selector: &'a str,
    /// One of `LISTS`.
    list: &'static str,
    /// The method's index in `list`, or `None` for a path from the top of the file.
    method: Option<usize>,
    steps: Vec<&'a str>,
}

impl PolicyFile {
    /// Wraps the text of a policy, in YAML or JSON.
    pub const fn new(text: String) -> Self {
        Self { text }
    }

    /// Returns the file's text.
    pub fn text(&self) -> &str {
        &self.text
    }

    /// Returns the file's text, as a `String`.
    pub fn into_text(self) -> String {
        self.text
    }

    /// Returns the value of `key` in the rule for `selector`.
    ///
    /// Aliases and merge keys are resolved, but variables are not. A key without a value counts as
    /// absent.
    pub fn get(&self, selector: &str, key: Key) -> Option<Value> {
        let mut policy = parse_policy(&self.text).ok()?;
        let target = Target::find(&policy, selector, key).ok()?;
        let value = target.slot(&mut policy).ok()?.take();
        (!value.is_null()).then_some(value)
    }

    /// Returns the value of `key`, whose path starts at the top of the file.
    pub fn get_top(&self, key: Key) -> Option<Value> {
        self.get(TOP, key)
    }

    /// Returns the items of the list under `key` in the rule for `selector`.
    pub fn items(&self, selector: &str, key: Key) -> Vec<Value> {
        list::items(&self.get(selector, key).unwrap_or_default())
    }

    /// Returns the selectors of the rules under `methods`, as they are written.
    pub fn selectors(&self) -> Vec<String> {
        let rules = self.items(TOP, Key::Methods);
        let selector = |rule: &Value| Some(rule[Key::Selector.path()].as_str()?.to_owned());
        rules.iter().filter_map(selector).collect()
    }

    /// Returns whether the rule for `selector` has every setting of the same rule in the policy
    /// text `preset`, apart from `mode` and `window`.
    pub fn has_rule_of(&self, preset: &str, selector: &str) -> bool {
        let rule = |text: &str| {
            let mut policy = parse_policy(text).ok()?;
            let target = Target::find(&policy, selector, Key::Selector).ok()?;
            Some(policy[LISTS[0]].get_mut(target.method?)?.take())
        };
        preset.contains(selector)
            && rule(preset)
                .zip(rule(&self.text))
                .is_some_and(|(shipped, own)| {
                    let mut keys = shipped.as_object().into_iter().flatten();
                    keys.all(|(key, value)| {
                        matches!(&**key, "mode" | "window") || includes(&own[key], value)
                    })
                })
    }

    /// Returns the text of the key's `# verify:` comment as one line. It is empty if there is no
    /// such comment.
    pub fn evidence(&self, selector: &str, key: Key) -> String {
        let search = || {
            let target = Target::find(&parse_policy(&self.text)?, selector, key)?;
            evidence::read(&Document::parse(&self.text)?, &target)
        };
        search().unwrap_or_default()
    }

    /// Returns whether the key has a `# verify:` comment.
    pub fn has_evidence(&self, selector: &str, key: Key) -> bool {
        !self.evidence(selector, key).is_empty()
    }

    fn is_json(&self) -> bool {
        serde_json::from_str::<Value>(self.text.trim_start_matches(BOM)).is_ok()
    }

    /// Returns the file with `edit` applied to the rule for `selector`. A JSON file stays JSON, and
    /// so gets no comment.
    pub fn with(&self, selector: &str, edit: &Edit) -> Result<Self> {
        let (key, evidence) = (edit.key, edit.evidence.as_deref());
        let kept = || evidence.map_or_else(|| self.evidence(selector, key), str::to_owned);
        match &edit.change {
            Change::Set(value) => self.with_value(selector, key, value, evidence.unwrap_or("")),
            Change::Remove if self.get(selector, key).is_none() => Ok(self.clone()),
            Change::Remove => self.without(selector, key),
            Change::Append(item) => self.with_item(selector, key, item, &kept()),
            Change::RemoveItem(item) => self.without_item(selector, key, item, &kept()),
            Change::Comment(text) => self.with_comment(selector, key, text, &kept()),
        }
    }

    /// Returns the file with `edit` applied to a key whose path starts at the top of the file.
    pub fn with_top(&self, edit: &Edit) -> Result<Self> {
        self.with(TOP, edit)
    }

    fn with_comment(&self, selector: &str, key: Key, text: &str, evidence: &str) -> Result<Self> {
        if self.is_json() {
            return Ok(self.clone());
        }
        let mut expected = parse_policy(&self.text)?;
        let target = Target::find(&expected, selector, key)?;
        target.slot(&mut expected)?;
        let comments = Vec::from_iter(text.lines().map(evidence::comment));
        let text = evidence::write(&Document::parse(&self.text)?, &target, &comments, evidence)?;
        list::checked(text, &expected, &target)
    }

    /// Returns the file with the key added, or with its value replaced. The error says what to
    /// write by hand.
    fn with_value(&self, selector: &str, key: Key, value: &Value, evidence: &str) -> Result<Self> {
        // The shorthand `reply: replicate` must become a section before it can take settings.
        if key.path().starts_with("reply.")
            && self.get(selector, Key::Reply) == Some(Key::Replicate.name().into())
        {
            let section = json!({Key::Replicate.name(): true});
            return self
                .with_value(selector, Key::Reply, &section, "")?
                .with_value(selector, key, value, evidence);
        }
        self.set(selector, key, value, evidence).map_err(|why| {
            let place = match (key.section(), selector) {
                (None, TOP) => "at the top level".to_owned(),
                (None, _) => format!("for {selector}"),
                (Some(section), TOP) => format!("under `{section}`"),
                (Some(section), _) => format!("under `{section}` of {selector}"),
            };
            let (name, value) = (key.name(), flow(value));
            anyhow!("cannot set {key}: {why:#}; write `{name}: {value}` {place} by hand")
        })
    }

    fn set(&self, selector: &str, key: Key, value: &Value, evidence: &str) -> Result<Self> {
        let mut expected = parse_policy(&self.text)?;
        let target = Target::find(&expected, selector, key)?;
        let slot = target.slot(&mut expected)?;
        let is_unchanged = slot == value;
        *slot = value.clone();

        let is_json = self.is_json();
        let old = Document::parse(&self.text)?;
        let mut edited = if is_unchanged && old.entry(&target).is_ok() {
            splice::Edited::from(self.text.clone())
        } else if is_json {
            splice::set(&old, &target, &value.to_string(), splice::Keys::Quoted)?
        } else {
            splice::set(&old, &target, &flow(value), splice::Keys::Plain)?
        };
        let actual = parse_policy(&edited.text);
        ensure!(
            actual.is_ok_and(|actual| actual == expected),
            "the edit would change other values too, such as those shared by an anchor or a merge key"
        );
        if !is_json {
            let new = Document::parse(&edited.text)?;
            edited.text = evidence::write(&new, &target, &edited.displaced, evidence)?;
            ensure!(
                parse_policy(&edited.text)? == expected,
                "a comment above the key would change a value"
            );
        }
        Ok(Self::new(edited.text))
    }

    /// Returns a unified diff from this file to `new`. It is empty if they are equal.
    pub fn difference(&self, new: &Self, name: &str) -> String {
        let diff = similar::TextDiff::from_lines(self.text(), new.text());
        diff.unified_diff().header(name, name).to_string()
    }
}

impl<'a> Target<'a> {
    fn find(policy: &Value, selector: &'a str, key: Key) -> Result<Self> {
        let mut list = LISTS[0];
        let mut method = None;
        if selector != TOP {
            let wanted = Some(ferry_policy::selector(selector));
            let index_in = |list: &str| {
                let mut items = policy[list].as_array().into_iter().flatten();
                items.position(|item| {
                    item["selector"].as_str().map(ferry_policy::selector) == wanted
                })
            };
            let found = LISTS.into_iter().find(|list| index_in(list).is_some());
            list = found.context("no item of `methods` has this selector")?;
            method = index_in(list);
        }
        Ok(Self {
            selector,
            list,
            method,
            steps: key.path().split('.').collect(),
        })
    }

    /// Returns the key's value in `policy`. A missing key is added as null, along with its
    /// sections.
    fn slot<'p>(&self, policy: &'p mut Value) -> Result<&'p mut Value> {
        let mut value = match self.method {
            Some(index) => &mut policy[self.list][index],
            None => policy,
        };
        let mut section = "";
        for step in &self.steps {
            if !value.is_object() && !value.is_null() {
                bail!("`{section}` is {value}, not a section");
            }
            value = &mut value[*step];
            section = step;
        }
        Ok(value)
    }
}

/// Returns whether `whole` equals `part`, apart from additional keys at any depth.
fn includes(whole: &Value, part: &Value) -> bool {
    match part.as_object() {
        Some(keys) => keys.iter().all(|(key, value)| includes(&whole[key], value)),
        None => whole == part,
    }
}

const BOM: char = '\u{feff}';

/// Parses the first document that is not empty, as the policy loader would.
pub(crate) fn parse(yaml: &str) -> Result<Value> {
    let mut budget = serde_yaml::Budget::default();
    budget.enforce_alias_anchor_ratio = false;
    let options = serde_yaml::options! {
        budget: Some(budget),
        // Otherwise `mode: off` would be a boolean.
        strict_booleans: true,
        with_snippet: false,
    };
    let documents: Vec<Value> = serde_yaml::from_multiple_with_options(yaml, options)?;
    Ok(documents.into_iter().next().unwrap_or_default())
}

/// Parses a policy, and expands the shorthands of `upstream` and the lists of methods.
fn parse_policy(yaml: &str) -> Result<Value> {
    let mut policy = parse(yaml)?;
    ensure!(policy.is_object(), "the file is not a map");
    if let Some(upstream @ Value::String(_)) = policy.get_mut("upstream") {
        *upstream = json!({"endpoints": upstream});
    }
    for list in LISTS {
        let Some(methods) = policy.get_mut(list) else {
            continue;
        };
        if methods.is_object() || methods.is_string() {
            *methods = json!([methods]);
        }
        for item in methods.as_array_mut().into_iter().flatten() {
            if item.is_string() {
                *item = json!({"selector": item});
            }
        }
    }
    Ok(policy)
}
