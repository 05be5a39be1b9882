//! Edits one value of a policy file at a time, and keeps the file's comments and layout. `Draft`
//! makes its edits through this module.
//!
//! An edit splices the text at the parser's spans. The result is parsed again, and the edit is
//! rejected unless exactly that value changed. See docs/dev/decisions/0010-editing-yaml.md.
//!
//! A key's *evidence* is the `# verify:` comment above it, which says why the value was written.

mod evidence;
mod list;
mod splice;
mod syntax;
#[cfg(test)]
mod tests;

use std::{
    fs,
    io::{ErrorKind, Write},
    os::unix::fs::{MetadataExt, fchown},
    path::Path,
};

use anyhow::{Context, Result, anyhow, bail, ensure};
use serde_json::{Value, json};

use self::syntax::Document;

/// The top-level lists whose items are methods. A method that is in both is edited in the first.
const LISTS: [&str; 2] = ["methods", "limited"];

/// The text of a policy.
#[derive(Clone, Debug)]
pub(crate) struct PolicyFile {
    text: String,
}

/// A value to write into the policy, with its evidence.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Setting {
    /// Keys joined by dots, from the method's item or from the top of the file.
    pub(crate) path: &'static str,
    /// One line of flow YAML.
    pub(crate) value: String,
    /// The text of the key's `# verify:` comment, which replaces the old one. An empty text removes
    /// the comment.
    pub(crate) evidence: String,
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
    pub(crate) fn new(text: String) -> Self {
        Self { text }
    }

    pub(crate) fn text(&self) -> &str {
        &self.text
    }

    /// Returns the value at a dotted `path` in a method's rule, or from the top of the file if
    /// `selector` is empty.
    ///
    /// Aliases and merge keys are resolved, but variables are not. A key without a value counts as
    /// absent.
    pub(crate) fn get(&self, selector: &str, path: &str) -> Option<Value> {
        let mut policy = parse_policy(&self.text).ok()?;
        let target = Target::find(&policy, selector, path).ok()?;
        let value = target.slot(&mut policy).ok()?.take();
        (!value.is_null()).then_some(value)
    }

    /// Returns whether the rule for `selector` has every setting of the same rule in the policy
    /// text `preset`, apart from `mode` and `window`.
    pub(crate) fn has_rule_of(&self, preset: &str, selector: &str) -> bool {
        let rule = |text: &str| {
            let mut policy = parse_policy(text).ok()?;
            let target = Target::find(&policy, selector, "").ok()?;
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
    pub(crate) fn evidence(&self, selector: &str, path: &str) -> String {
        let search = || {
            let target = Target::find(&parse_policy(&self.text)?, selector, path)?;
            evidence::read(&Document::parse(&self.text)?, &target)
        };
        search().unwrap_or_default()
    }

    pub(crate) fn has_evidence(&self, selector: &str, path: &str) -> bool {
        !self.evidence(selector, path).is_empty()
    }

    fn is_json(&self) -> bool {
        serde_json::from_str::<Value>(self.text.trim_start_matches(BOM)).is_ok()
    }

    /// Returns the file with the key added, or with its value replaced. A JSON file stays JSON, and
    /// so gets no comment.
    pub(crate) fn with(&self, selector: &str, setting: &Setting) -> Result<Self> {
        self.edit(selector, setting).map_err(|why| {
            let Setting { path, value, .. } = setting;
            let (section, key) = path.rsplit_once('.').unwrap_or(("", path));
            let place = match (section, selector) {
                ("", "") => "at the top level".to_owned(),
                ("", _) => format!("for {selector}"),
                (_, "") => format!("under `{section}`"),
                _ => format!("under `{section}` of {selector}"),
            };
            anyhow!("cannot set {path}: {why:#}; write `{key}: {value}` {place} by hand")
        })
    }

    fn edit(&self, selector: &str, setting: &Setting) -> Result<Self> {
        let mut expected = parse_policy(&self.text)?;
        let target = Target::find(&expected, selector, setting.path)?;
        let value = parse(&setting.value)?;
        let slot = target.slot(&mut expected)?;
        let is_unchanged = *slot == value;
        *slot = value.clone();

        let is_json = self.is_json();
        let old = Document::parse(&self.text)?;
        let mut edited = if is_unchanged && old.entry(&target).is_ok() {
            splice::Edited::from(self.text.clone())
        } else if is_json {
            splice::set(&old, &target, &value.to_string(), splice::Keys::Quoted)?
        } else {
            splice::set(&old, &target, &setting.value, splice::Keys::Plain)?
        };
        let actual = parse_policy(&edited.text);
        ensure!(
            actual.is_ok_and(|actual| actual == expected),
            "the edit would change other values too, such as those shared by an anchor or a merge key"
        );
        if !is_json {
            let new = Document::parse(&edited.text)?;
            edited.text = evidence::write(&new, &target, &edited.displaced, &setting.evidence)?;
            ensure!(
                parse_policy(&edited.text)? == expected,
                "a comment above the key would change a value"
            );
        }
        Ok(Self::new(edited.text))
    }

    /// Returns a unified diff from this file to `new`. It is empty if they are equal.
    pub(crate) fn difference(&self, new: &Self, name: &str) -> String {
        let diff = similar::TextDiff::from_lines(self.text(), new.text());
        diff.unified_diff().header(name, name).to_string()
    }

    /// Checks in advance, as far as possible, that [`Self::save`] can replace the file at `path`.
    pub(crate) fn ensure_writable(path: &Path) -> Result<()> {
        replacement_for(path)
            .map(drop)
            .with_context(|| format!("cannot write {}", path.display()))
    }

    /// Atomically replaces the file at `path`, which must still hold this text, with `new`.
    pub(crate) fn save(&self, new: &Self, path: &Path) -> Result<()> {
        self.replace_file(new, path)
            .with_context(|| format!("cannot write {}", path.display()))
    }

    fn replace_file(&self, new: &Self, path: &Path) -> Result<()> {
        let path = fs::canonicalize(path)?;
        let metadata = fs::metadata(&path)?;
        let directory = path.parent().context("it has no directory")?;

        let mut temporary = replacement_for(&path)?;
        temporary.write_all(new.text.as_bytes())?;
        let file = temporary.as_file();
        // Set the group separately: only root may change the owner, but any member of a group may
        // set that group.
        let _ = fchown(file, None, Some(metadata.gid()));
        let _ = fchown(file, Some(metadata.uid()), None);
        file.set_permissions(metadata.permissions())?;
        file.sync_all()?;

        // Checked after the slow fsync, to leave little time for another writer.
        ensure!(
            fs::read(&path)? == self.text.as_bytes(),
            "it changed after ferry read it; run the command again"
        );
        temporary.persist(&path)?;
        // The file is already replaced, and some file systems cannot sync a directory.
        let _ = fs::File::open(directory).and_then(|directory| directory.sync_all());
        Ok(())
    }
}

impl<'a> Target<'a> {
    fn find(policy: &Value, selector: &'a str, path: &'a str) -> Result<Self> {
        let mut list = LISTS[0];
        let mut method = None;
        if !selector.is_empty() {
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
            steps: path.split('.').collect(),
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

/// Creates an empty temporary file that can be renamed to replace the one at `path`.
fn replacement_for(path: &Path) -> Result<tempfile::NamedTempFile> {
    let path = fs::canonicalize(path)?;
    ensure!(path.is_file(), "it is not a regular file");
    let directory = path.parent().context("it has no directory")?;
    let temporary = tempfile::NamedTempFile::new_in(directory)?;
    // Detect a mount point with a hard link, which fails across mounts just as the rename would.
    let link = tempfile::Builder::new().make_in(directory, |link| fs::hard_link(&path, link));
    ensure!(
        !link.is_err_and(|error| error.kind() == ErrorKind::CrossesDevices),
        "it is a mount point, which cannot be replaced; mount its directory instead"
    );
    Ok(temporary)
}

const BOM: char = '\u{feff}';

/// Parses the first document that is not empty, as the policy loader would.
fn parse(yaml: &str) -> Result<Value> {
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
