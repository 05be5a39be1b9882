//! Reads the sample requests of `ferry verify`.

use std::{collections::BTreeMap, fs, io, path::Path};

use anyhow::{Context as _, Result, anyhow, bail};
use bytes::Bytes;
use ferry_policy::{Descriptors, Policy};
use http::{HeaderMap, HeaderName, HeaderValue};
use prost_reflect::MethodDescriptor;
use serde::Deserialize;
use serde_json::Value;

use crate::cli::service::{self, RUN};

/// The first so many strings of a sample are spoiled, one at a time.
const SPOILED_STRINGS: usize = 8;

/// The samples of one method.
pub(super) struct Group {
    pub(super) selector: String,
    pub(super) method: MethodDescriptor,
    pub(super) samples: Vec<Sample>,
}

/// One request.
pub(super) struct Sample {
    /// Its line in the file, from 1.
    pub(super) line: usize,
    json: String,
    pub(super) metadata: HeaderMap,
}

/// A line that names its method.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Named {
    #[serde(alias = "selector")]
    method: String,
    request: Value,
    #[serde(default, alias = "headers")]
    metadata: BTreeMap<String, String>,
}

impl Sample {
    /// Its message for `method` in this `run`.
    pub(super) fn message(&self, method: &MethodDescriptor, run: &str) -> Result<Bytes> {
        Ok(service::encoded(&self.json.replace(RUN, run), &method.input())?.into())
    }

    /// Copies of it for `method`, in each of which one string is probably invalid.
    pub(super) fn spoiled(&self, method: &str) -> Vec<Self> {
        // To a delete, an empty string may mean everything.
        let deletes = ["Del", "Remove", "Drop", "Purge", "Clear"]
            .iter()
            .any(|it| method.contains(it));
        let request = serde_json::from_str(&self.json).unwrap_or_default();
        let texts = ["\u{1} invalid"]
            .into_iter()
            .chain((!deletes).then_some(""));
        let copies = texts.flat_map(|text| (0..SPOILED_STRINGS).map(move |place| (text, place)));
        copies
            .filter_map(|(text, place)| {
                let mut copy = Value::clone(&request);
                text.clone_into(strings(&mut copy).into_iter().nth(place)?);
                Some(Self {
                    line: self.line,
                    json: copy.to_string(),
                    metadata: HeaderMap::new(),
                })
            })
            .collect()
    }

    pub(super) fn differs_by_run(&self) -> bool {
        self.json.contains(RUN)
    }
}

fn strings(value: &mut Value) -> Vec<&mut String> {
    match value {
        Value::String(text) => vec![text],
        Value::Array(all) => all.iter_mut().flat_map(strings).collect(),
        Value::Object(fields) => fields.values_mut().flat_map(strings).collect(),
        _ => Vec::new(),
    }
}

/// The samples in `file`, by method in the order of first appearance. A line without a method is for
/// the `default` one, or for the policy's only one.
pub(super) fn read(
    file: &Path,
    default: Option<&str>,
    policy: &Policy,
    descriptors: &Descriptors,
) -> Result<Vec<Group>> {
    let text = match file.to_str() {
        Some("-") => io::read_to_string(io::stdin()),
        _ => fs::read_to_string(file),
    };
    let text = text.with_context(|| format!("cannot read {}", file.display()))?;
    let only = (policy.methods.len() == 1).then(|| &policy.methods[0].path[1..]);
    let mut groups: Vec<Group> = Vec::new();
    let lines = (1..).zip(text.trim_start_matches('\u{feff}').lines());
    for (line, json) in lines.filter(|(_, json)| !json.trim().is_empty()) {
        let mut add = || -> Result<()> {
            let (name, sample) = parse(line, json, default.or(only))?;
            let selector = listed(&name, policy)?;
            let method = descriptors.method(&selector).map_err(anyhow::Error::msg)?;
            sample.message(&method, &service::fresh_run())?;
            match groups.iter_mut().find(|group| group.selector == selector) {
                Some(group) => group.samples.push(sample),
                None => groups.push(Group {
                    selector,
                    method,
                    samples: vec![sample],
                }),
            }
            Ok(())
        };
        add().with_context(|| format!("{}: line {line}", file.display()))?;
    }
    if groups.is_empty() {
        bail!(
            "{}: has no samples; write one JSON request a line",
            file.display()
        );
    }
    Ok(groups)
}

fn parse(line: usize, json: &str, default: Option<&str>) -> Result<(String, Sample)> {
    let request: Value = serde_json::from_str(json).context("not JSON")?;
    let named = match (Named::deserialize(&request), default) {
        (Ok(named), _) => named,
        (Err(_), Some(method)) => Named {
            method: method.to_owned(),
            request,
            metadata: BTreeMap::new(),
        },
        (Err(error), None) => bail!(
            r#"{error}; write {{"method": "package.Service/Method", "request": {{…}}}}, or give --method"#
        ),
    };
    let header = |(name, value): (&String, &String)| {
        let both = HeaderName::try_from(name)
            .ok()
            .zip(HeaderValue::try_from(value).ok());
        both.ok_or_else(|| anyhow!("metadata {name}: must be a key with one line of text"))
    };
    let sample = Sample {
        line,
        json: named.request.to_string(),
        metadata: named.metadata.iter().map(header).collect::<Result<_>>()?,
    };
    Ok((named.method, sample))
}

/// The selector of the policy's method with this `name`, which may lack its service.
fn listed(name: &str, policy: &Policy) -> Result<String> {
    let (all, name) = (
        policy.methods.iter().map(|it| &it.path[1..]),
        ferry_policy::selector(name),
    );
    let is_it = |known: &&str| *known == name || known.rsplit('/').next() == Some(&name);
    match all.clone().filter(is_it).collect::<Vec<_>>()[..] {
        [selector] => Ok(selector.to_owned()),
        _ => bail!(
            "{name}: must be one of the policy's methods: {}",
            Vec::from_iter(all).join(", ")
        ),
    }
}
