//! Fills in the placeholders of samples, and masks their values in answers.
//!
//! A *run* is one set of values for the placeholders. Each pass over the samples has its own run,
//! and so has each call of a trial, so that they do not meet each other's records. To *mask* an
//! answer is to replace those values with their placeholders. For example, one run expands
//! `tasks/{{run}}` to `tasks/abcdefghijkl`, and another to `tasks/mnopqrstuvwx`. Both names are
//! masked as `tasks/{{run}}`, so the two answers compare equal.

use std::{
    collections::BTreeMap,
    sync::{
        LazyLock,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
};

use anyhow::{Context as _, Result, bail};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use ring::digest::{SHA256, digest};
use serde_json::Value;

use super::template::{
    COUNTER, MAX_NESTING, NAMED_UUID, NUMBER, Needs, Part, RUN, change_texts, escape_references,
    parts, spell_out,
};

/// The mask for a key that no record has.
const OTHER: &str = "{{other}}";
/// The mask for the run's word in capitals.
const CAPITALS: &str = "{{RUN}}";

/// The next value of `{{number}}`. It counts up from a random start, since random numbers of eight
/// digits would collide in a full window.
static NUMBERS: LazyLock<AtomicU32> =
    LazyLock::new(|| AtomicU32::new(fastrand::u32(10_000_000..90_000_000)));

/// Unused values for `{{run}}` and `{{number}}`.
#[derive(Clone, Debug)]
pub(crate) struct Seed {
    pub(crate) word: String,
    pub(crate) number: String,
}

impl Seed {
    pub(crate) fn fresh() -> Self {
        Self {
            word: fresh_run(),
            number: NUMBERS.fetch_add(1, Relaxed).to_string(),
        }
    }

    /// Fills in the placeholders of `word`. The UUIDs of one name differ between seeds only in the
    /// number at their end, so masking that number makes them equal.
    fn fill(&self, word: &str) -> String {
        static SALT: LazyLock<String> = LazyLock::new(fresh_run);
        if !word.starts_with(NAMED_UUID) {
            return word.replace(RUN, &self.word).replace(NUMBER, &self.number);
        }
        let hex = sha256(&[&SALT, word].concat());
        format!(
            "{}-{}-4{}-a{}-{}f{}",
            &hex[..8],
            &hex[8..12],
            &hex[12..15],
            &hex[15..18],
            &hex[18..21],
            self.number
        )
    }
}

fn sha256(text: &str) -> String {
    let hash = digest(&SHA256, text.as_bytes());
    hash.as_ref()
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect()
}

/// The placeholder values for a load of `ferry bench call`. All its calls share the values of
/// `{{run}}` and `{{number}}`.
#[derive(Clone, Debug)]
pub struct Placeholders(Run);

impl Placeholders {
    /// Creates the placeholders of a new run.
    pub fn fresh() -> Self {
        Self(Run::fresh())
    }

    /// Replaces `{{run}}` and `{{number}}` in `json`. These are the same for all calls, and need no
    /// parsing.
    pub fn fill_shared(&self, json: &str) -> String {
        json.replace(RUN, &self.0.own.word)
            .replace(NUMBER, &self.0.own.number)
    }

    /// Returns the request `json` with its placeholders filled in for the call with this `number`.
    pub fn fill(&self, json: &str, number: u64) -> Result<String> {
        let json = json.replace(COUNTER, &number.to_string());
        if !json.contains("{{") {
            return Ok(json);
        }
        let mut request = serde_json::from_str(&json).context("not JSON")?;
        spell_out(&mut request, &number.to_string());
        change_texts(&mut request, &mut |text| *text = escape_references(text));
        Ok(self.0.clone().expand(&request)?.to_string())
    }
}

/// The values of the placeholders in one run.
#[derive(Clone, Debug)]
pub(crate) struct Run {
    pub(crate) own: Seed,
    /// The seed for keys that no record has.
    pub(crate) other: Seed,
    /// The counterparts of `own` and `other` for values that this run shares with other runs, such
    /// as the parent of their records.
    pub(crate) common: Seed,
    pub(crate) common_other: Seed,
    shared: Needs,
    replies: BTreeMap<String, Value>,
    /// The value of each `{{a.name}}` and `{{sha256:…}}` that has been expanded.
    used: BTreeMap<String, String>,
}

impl Run {
    pub(crate) fn fresh() -> Self {
        let (own, other) = (Seed::fresh(), Seed::fresh());
        Self {
            common: own.clone(),
            common_other: other.clone(),
            own,
            other,
            shared: Needs::default(),
            replies: BTreeMap::new(),
            used: BTreeMap::new(),
        }
    }

    /// Returns a new run that keeps this run's values for the `shared` words and replies.
    pub(crate) fn sharing(&self, shared: &Needs) -> Self {
        let mut replies = self.replies.clone();
        replies.retain(|name, _| shared.replies.contains(name));
        Self {
            common: self.own.clone(),
            common_other: self.other.clone(),
            shared: shared.clone(),
            replies,
            ..Self::fresh()
        }
    }

    /// Stores the `reply` to the sample named `sample`, for later samples to use.
    pub(crate) fn on_reply(&mut self, sample: &str, reply: Value) {
        self.replies.insert(sample.to_owned(), reply);
    }

    /// Returns the value of each reply field and hash that has been expanded, by its placeholder.
    pub(crate) fn used(&self) -> &BTreeMap<String, String> {
        &self.used
    }

    /// Returns `template` with its placeholders filled in. Fails if it uses a reply or a field that
    /// is missing.
    pub(crate) fn expand(&mut self, template: &Value) -> Result<Value> {
        Ok(match template {
            Value::String(text) => Value::String(self.expand_text(text)?),
            Value::Array(all) => {
                let all = all.iter().map(|element| self.expand(element));
                Value::Array(all.collect::<Result<_>>()?)
            }
            Value::Object(fields) => {
                let fields = fields.iter();
                let fields =
                    fields.map(|(name, field)| Ok((self.expand_text(name)?, self.expand(field)?)));
                Value::Object(fields.collect::<Result<_>>()?)
            }
            _ => template.clone(),
        })
    }

    fn expand_text(&mut self, text: &str) -> Result<String> {
        let mut expanded = String::new();
        for part in parts(text) {
            expanded += &match part {
                Part::Text(text) | Part::Unknown(text) => text.to_owned(),
                Part::TooDeep => bail!("placeholders must nest at most {MAX_NESTING} deep"),
                Part::Word(word) => {
                    let is_shared = self.shared.words.contains(word);
                    let seed = if is_shared { &self.common } else { &self.own };
                    seed.fill(word)
                }
                Part::Base64(inner) => BASE64_STANDARD.encode(self.expand_text(inner)?),
                Part::Sha256(inner) => {
                    let hex = sha256(&self.expand_text(inner)?);
                    self.used.insert(format!("sha256:{inner}"), hex.clone());
                    hex
                }
                Part::Reply { sample, path } => {
                    let value = self.field(sample, path)?;
                    self.used.insert(format!("{sample}.{path}"), value.clone());
                    value
                }
            };
        }
        Ok(expanded)
    }

    fn field(&self, sample: &str, path: &str) -> Result<String> {
        let reply = self.replies.get(sample);
        let reply = reply.with_context(|| format!("the sample {sample} has not succeeded"))?;
        let value = field_at(reply, path).and_then(as_text);
        value.with_context(|| format!("the reply to the sample {sample} has no value at {path}"))
    }

    /// Replaces this run's values in `value` with their placeholders, so that the answers of
    /// different runs can be compared.
    pub(crate) fn mask(&self, value: &mut Value) {
        match value {
            Value::String(text) => *text = self.masked(text),
            Value::Number(number) => {
                let digits = number.to_string();
                let masked = self.masked_text(&digits);
                if masked != digits && !number.is_f64() {
                    *value = Value::String(masked);
                }
            }
            Value::Array(all) => all.iter_mut().for_each(|element| self.mask(element)),
            Value::Object(fields) => {
                let masked = std::mem::take(fields).into_iter().map(|(name, mut field)| {
                    self.mask(&mut field);
                    (self.masked_text(&name), field)
                });
                *fields = masked.collect();
            }
            _ => {}
        }
    }

    fn masked(&self, text: &str) -> String {
        let decoded = BASE64_STANDARD.decode(text).ok();
        if let Some(decoded) = decoded.and_then(|bytes| String::from_utf8(bytes).ok()) {
            let masked = self.masked_text(&decoded);
            if masked != decoded {
                return ["{{base64:", &masked, "}}"].concat();
            }
        }
        self.masked_text(text)
    }

    fn masked_text(&self, text: &str) -> String {
        let mut text = text.to_owned();
        // A seed's number is the shortest value to mask, so a shorter text contains none.
        if text.len() < self.own.number.len() {
            return text;
        }
        let mut replace = |value: &str, placeholder: &str| {
            if text.contains(value) {
                text = text.replace(value, placeholder);
            }
        };
        for (name, hash) in self.used.iter().filter(|it| it.0.starts_with("sha256:")) {
            replace(hash, &["{{", name, "}}"].concat());
        }
        for seed in [&self.own, &self.common] {
            replace(&seed.word, RUN);
            replace(&seed.number, NUMBER);
        }
        replace(&self.own.word.to_uppercase(), CAPITALS);
        for seed in [&self.other, &self.common_other] {
            replace(&seed.word, OTHER);
            replace(&seed.number, OTHER);
        }
        text
    }
}

/// Returns the value at a `path` such as `items[0].id`. Either spelling of a name matches, so
/// `createTime` finds `create_time`.
pub(crate) fn field_at<'a>(value: &'a Value, path: &str) -> Option<&'a Value> {
    let plain = |name: &str| name.replace('_', "").to_lowercase();
    let mut steps = path.split(['.', '[', ']']).filter(|step| !step.is_empty());
    steps.try_fold(value, |value, step| match value {
        Value::Array(all) => all.get(step.parse::<usize>().ok()?),
        Value::Object(fields) => fields.get(step).or_else(|| {
            let found = fields.iter().find(|(name, _)| plain(name) == plain(step));
            found.map(|(_, field)| field)
        }),
        _ => None,
    })
}

/// Returns a string or a number as text. Returns `None` for an empty string, which as a key may
/// mean "all records".
pub(crate) fn as_text(value: &Value) -> Option<String> {
    match value {
        Value::String(text) if !text.is_empty() => Some(text.clone()),
        Value::Number(number) => Some(number.to_string()),
        _ => None,
    }
}

/// Returns a random value for [`RUN`]. It is always 12 lower-case letters, which most names allow.
fn fresh_run() -> String {
    std::iter::repeat_with(fastrand::lowercase)
        .take(12)
        .collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn masking_undoes_expansion() {
        let template = json!({
            "name": "tasks/{{run}}-a",
            "id": "{{number}}1",
            "key": "{{base64:{{run}}-a}}",
            "hash": "{{sha256:{{run}}}}",
        });
        let mut run = Run::fresh();
        let mut value = run.expand(&template).unwrap();
        assert!(!value.to_string().contains("{{"), "{value}");
        let mut foreign = value.clone();
        run.mask(&mut value);
        assert_eq!(value, template);
        Run::fresh().mask(&mut foreign);
        assert!(!foreign.to_string().contains("{{"), "{foreign}");
    }

    #[test]
    fn an_empty_field_of_a_reply_is_no_key() {
        let mut run = Run::fresh();
        run.on_reply("a", json!({"item_ids": [0], "name": ""}));
        assert_eq!(run.expand(&json!("{{a.itemIds[0]}}")).unwrap(), "0");
        assert!(run.expand(&json!("{{a.name}}")).is_err());
    }
}
