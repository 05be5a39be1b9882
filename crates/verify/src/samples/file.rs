//! Reads a samples file, which has one JSON object on each line, and enforces its size limits.
//! `ferry verify` and `ferry record` both use this.

use std::{
    collections::BTreeMap,
    fs::File,
    io::{self, Read},
    ops::Not,
    path::Path,
};

use anyhow::{Context as _, Result, bail, ensure};
use serde::{Deserialize, Serialize, de::IgnoredAny};
use serde_json::{Map, Value};

/// The largest samples file. All samples are held in memory, in several copies.
pub(crate) const MAX_FILE_BYTES: u64 = 256 << 20;
/// The most samples in a file. Each is sent about ten times, mostly one call at a time.
pub(crate) const MAX_LINES: usize = 10_000;

/// One line of a samples file.
#[derive(Clone, Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Line {
    #[serde(alias = "selector")]
    pub(crate) method: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) name: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) todo: Option<String>,
    /// Whether `ferry record` wrote the line.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub(crate) recorded: bool,
    /// Whether the sample reads the record that the line above writes. If that write is skipped, so
    /// is this read.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub(crate) reads_back: bool,
    pub(crate) request: Value,
    #[serde(default, skip_serializing_if = "Map::is_empty")]
    pub(crate) optional: Map<String, Value>,
    /// The recorded values that `ferry record` replaced with new keys, by their dotted paths.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) replaced: BTreeMap<String, Value>,
    #[serde(default, alias = "headers", skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) metadata: BTreeMap<String, String>,
    /// The headers whose values `ferry record` did not store. A number stands in for each value, so
    /// that equal values can still be recognized.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) withheld: BTreeMap<String, usize>,
    /// The names of the other headers that were not stored, such as request ids. These do not
    /// affect which calls merge.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) omitted: Vec<String>,
}

/// Returns the text of the file at `path`, or of standard input for `-`, with Unix line endings and
/// without a byte order mark.
pub fn read_input(path: &Path) -> Result<String> {
    let read = || {
        let source: Box<dyn Read> = if path == "-" {
            Box::new(io::stdin())
        } else {
            Box::new(File::open(path)?)
        };
        let mut bytes = Vec::new();
        source.take(MAX_FILE_BYTES + 1).read_to_end(&mut bytes)?;
        ensure!(
            bytes.len() as u64 <= MAX_FILE_BYTES,
            "it must be at most {} MiB",
            MAX_FILE_BYTES >> 20
        );
        String::from_utf8(bytes).context("it must be saved as UTF-8")
    };
    let mut text = read().with_context(|| format!("cannot read {}", path.display()))?;
    if text.starts_with('\u{feff}') {
        text.remove(0);
    }
    if text.contains('\r') {
        text = text.replace("\r\n", "\n").replace('\r', "\n");
    }
    Ok(text)
}

/// Returns the non-blank lines of the file at `path`, each with its line number. A line that is
/// only a request belongs to the `default` method.
pub(crate) fn read_lines(path: &Path, default: Option<&str>) -> Result<Vec<(usize, Line)>> {
    let text = read_input(path)?;
    if let Some(advice) = layout_advice(&text, default.is_some()) {
        bail!("{}: {advice}", path.display());
    }
    let mut lines = Vec::new();
    for (number, json) in (1..)
        .zip(text.lines())
        .filter(|(_, json)| !json.trim().is_empty())
    {
        let at = || format!("{}: line {number}", path.display());
        ensure!(
            lines.len() < MAX_LINES,
            "{}: a file may have at most {MAX_LINES} samples; a few for each method are enough",
            at()
        );
        lines.push((number, parse(json, default).with_context(at)?));
    }
    Ok(lines)
}

const ARRAY_ADVICE: &str =
    "it is a JSON array, but must have one sample on each line; convert it with jq -c '.[]'";

/// Fails if `request` is a JSON array, unless that is the JSON form of the message `type_name`.
pub(super) fn reject_array(request: &Value, type_name: &str) -> Result<()> {
    let takes_array = matches!(
        type_name,
        "google.protobuf.ListValue" | "google.protobuf.Value"
    );
    if request.is_array() && !takes_array {
        bail!("{ARRAY_ADVICE}");
    }
    Ok(())
}

/// Returns advice if `text` is one JSON document instead of JSON Lines. If `may_be_bare` is set, a
/// line may be just a request, so an array on one line is accepted here.
fn layout_advice(text: &str, may_be_bare: bool) -> Option<&'static str> {
    let text = text.trim();
    serde_json::from_str::<IgnoredAny>(text).ok()?;
    let spans_lines = text.contains('\n');
    if text.starts_with('[') && (spans_lines || !may_be_bare) {
        return Some(ARRAY_ADVICE);
    }
    spans_lines.then_some(
        "its JSON spans several lines, but each sample must be on one; convert it with jq -c .",
    )
}

fn parse(json: &str, default: Option<&str>) -> Result<Line> {
    let request: Value = match serde_json::from_str(json) {
        Ok(request) => request,
        Err(error) if error.to_string().starts_with("recursion limit") => {
            bail!("must nest at most 127 deep")
        }
        Err(error) if json.replace(' ', "").contains("\":{{") => {
            bail!("not JSON: {error}; put each placeholder into a string, also for a number")
        }
        Err(error) => bail!("not JSON: {error}"),
    };
    match (Line::deserialize(&request), default) {
        (Ok(line), _) => Ok(line),
        (Err(_), Some(method)) => Ok(Line {
            method: method.to_owned(),
            request,
            ..Line::default()
        }),
        (Err(error), None) => bail!(
            r#"{error}; write {{"method": "package.Service/Method", "request": {{…}}}}, or give --method"#
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_json_document_is_refused_with_its_cause() {
        for (text, cause) in [
            ("[{}, {}]\n", "array"),
            ("[\n{}\n]", "array"),
            ("{\n}", "several lines"),
        ] {
            assert!(layout_advice(text, false).unwrap().contains(cause));
        }
        for text in ["{}\n", "{}\n{}\n", "[1]\n"] {
            assert_eq!(layout_advice(text, true), None);
        }
    }

    #[test]
    fn an_array_on_one_line_is_named() {
        let line = parse(r#"[{"id": "a"}, {"id": "b"}]"#, Some("Place")).unwrap();
        let error = reject_array(&line.request, "shop.Order").unwrap_err();
        assert!(error.to_string().contains("JSON array"), "{error}");
        reject_array(&line.request, "google.protobuf.ListValue").unwrap();
        reject_array(&line.request[0], "shop.Order").unwrap();
    }
}
