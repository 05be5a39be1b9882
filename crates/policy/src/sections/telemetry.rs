//! Declares and reads the `telemetry` section, for `policy.rs`. It says what ferry reports about
//! individual calls and batches, in addition to its metrics.

use std::{num::NonZeroU32, path::Path, time::Duration};

use super::traces::{self, CollectorSettings};
use crate::yaml::{Found, Keys, Section, Takes::*, key, show_duration};

pub(super) static TELEMETRY: Keys = Keys::new(&[
    key("explain", Flag)
        .default("true")
        .example("false")
        .help("Whether ferry answers the ferry-explain request header."),
    // The default is ten times what a healthy synced write takes on a spinning disk.
    key("slow_batch", Time("1ms", "1h"))
        .default("500ms")
        .example("100ms")
        .help("Batches that take longer than this are listed and logged."),
    key("access_log", Count(u32::MAX as u64))
        .unset("no access log")
        .example("100")
        .help("Write one in this many calls to the access log."),
    key("traces", Map(&traces::TRACES))
        .unset("no traces")
        .example(r#"{endpoint: "http://127.0.0.1:4317"}"#)
        .help("Where to send the spans of batches."),
]);

/// The checked `telemetry` section.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Telemetry {
    /// Whether the reply to a call with the header `ferry-explain` says how ferry handled the call.
    pub explain: bool,
    /// A batch is listed and logged if it takes longer than this, from the arrival of its first
    /// entry to its last answer.
    pub slow_batch: Duration,
    /// One call in this many gets a line in the access log; `None` means that there is no log.
    pub access_log: Option<NonZeroU32>,
    /// The collector for the spans of batches, or `None` if tracing is off.
    pub traces: Option<CollectorSettings>,
}

impl Default for Telemetry {
    fn default() -> Self {
        let section = Section::empty(&TELEMETRY);
        read(&section, Path::new(""), &mut Found::default())
    }
}

pub(super) fn read(section: &Section<'_>, folder: &Path, found: &mut Found) -> Telemetry {
    Telemetry {
        explain: section.flag("explain", found),
        slow_batch: section.duration("slow_batch", found),
        access_log: (section.written_count("access_log", found)).and_then(NonZeroU32::new),
        traces: traces::read(section, folder, found),
    }
}

/// Describes the section for `ferry check`.
pub(crate) fn describe(telemetry: &Telemetry) -> String {
    let explain = match telemetry.explain {
        true => "ferry-explain is answered",
        false => "ferry-explain is ignored",
    };
    let slow = show_duration(telemetry.slow_batch);
    let log = match telemetry.access_log.map(NonZeroU32::get) {
        None => "no access log".to_owned(),
        Some(1) => "every call in the access log".to_owned(),
        Some(calls) => format!("one call in {calls} in the access log"),
    };
    let traces = traces::describe(telemetry.traces.as_ref());
    format!("{explain}; a batch is slow after {slow}; {log}; {traces}")
}

#[cfg(test)]
mod tests {
    use super::{super::Policy, *};

    fn load(section: &str) -> Result<Telemetry, String> {
        let yaml = format!("version: 2\nupstream: {{embedded: {{}}}}\nmethods: []\n{section}");
        let policy = Policy::load(&yaml, Path::new("policy.yaml"));
        policy
            .map(|policy| policy.telemetry)
            .map_err(|faults| faults.to_string())
    }

    #[test]
    fn telemetry_has_its_defaults_and_what_the_policy_says_instead() {
        assert_eq!(load("").unwrap(), Telemetry::default());
        let told = load("telemetry: {explain: false, slow_batch: 20ms, access_log: 100}\n");
        let told = told.unwrap();
        assert!(!told.explain);
        assert_eq!(told.slow_batch, Duration::from_millis(20));
        assert_eq!(
            describe(&told),
            "ferry-explain is ignored; a batch is slow after 20ms; one call in 100 in the access \
             log; no traces"
        );
    }

    #[test]
    fn a_fault_in_telemetry_is_told_with_its_key_and_bound() {
        for (section, told) in [
            ("{slow_batch: 1us}", "telemetry.slow_batch"),
            ("{access_log: 0}", "telemetry.access_log: 0: must be"),
            ("{access_lag: 1}", "did you mean access_log"),
            ("{explain: maybe}", "true or false"),
        ] {
            let faults = load(&format!("telemetry: {section}\n")).unwrap_err();
            assert!(faults.contains(told), "{section}: {faults}");
        }
    }
}
