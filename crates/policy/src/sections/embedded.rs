//! Declares and reads the `upstream.embedded` section, for `upstream.rs`. `node.rs` reuses some of
//! its settings for a node file.

use std::num::NonZeroU32;

use ferry_base::store_settings::{GROUPS_MAX, Pipeline, Runtime};

use super::Destination;
use crate::yaml::{Found, Key, Keys, Section, Takes::*, key, names};

/// The values of `pipeline`, by their names in a policy or a node file.
pub(super) const PIPELINES: [(&str, Pipeline); 2] =
    [("full", Pipeline::Full), ("serial", Pipeline::Serial)];
/// The values of `runtime`, by their names in a policy or a node file.
pub(super) const RUNTIMES: [(&str, Runtime); 2] = [
    ("shared", Runtime::Shared),
    ("dedicated", Runtime::Dedicated),
];

pub(super) static EMBEDDED: Keys = Keys::new(&[
    key("data_dir", Text)
        .default("ferry-data")
        .example("/var/lib/ferry/data")
        .help("The data directory, relative to the directory in which ferry is started."),
    GROUPS,
    RUNTIME,
    PIPELINE,
    LOG_MAX,
]);

pub(super) const GROUPS: Key = key("groups", Count(GROUPS_MAX as u64))
    .default("1")
    .example("4")
    .help("How many Raft groups the keys are spread over; cannot change once there is data.");

pub(super) const RUNTIME: Key = key("runtime", OneOf(&names(&RUNTIMES)))
    .default("shared")
    .example("dedicated")
    .help(
        "Which threads run the groups: those that also serve calls (shared), or one for each group \
         (dedicated).",
    );

pub(super) const PIPELINE: Key = key("pipeline", OneOf(&names(&PIPELINES)))
    .default("full")
    .example("serial")
    .help(
        "How many proposals a group has under way at once: as many as fit (full), or one (serial).",
    );

/// Below the minimum of 1 MiB, ferry would spend most of its time making snapshots.
pub(super) const LOG_MAX: Key = key("log_max", Size("1MiB", "1024GiB"))
    .default("1GiB")
    .example("8MiB")
    .help(
        "Caps the log of a group and its write buffers. Only a low value has an effect: the \
         embedded store trims its log at 16MiB anyway, and a buffer holds at most 64MiB.",
    );

/// Reads the `embedded` section.
pub(super) fn read(section: &Section<'_>, found: &mut Found) -> Option<Destination> {
    let groups = self::groups(section, found);
    let log_max = section.size("log_max", found);
    let pipeline = section.chosen("pipeline", &PIPELINES, found);
    let runtime = section.chosen("runtime", &RUNTIMES, found);
    let default = EMBEDDED.key("data_dir").default_by(Some);
    let data_dir = match section.text("data_dir", found) {
        Some(text) if text.value.is_empty() => {
            let what = format!("is empty; name a directory, or leave the key out for {default}");
            return found.add(text.at, format!("upstream.embedded.data_dir: {what}"));
        }
        Some(text) => text.value.into(),
        None => default.into(),
    };
    Some(Destination::Embedded {
        data_dir,
        pipeline,
        groups,
        runtime,
        log_max: log_max as u64,
    })
}

/// Reads `groups`, the number of Raft groups over which the keys are spread.
pub(super) fn groups(section: &Section<'_>, found: &mut Found) -> NonZeroU32 {
    NonZeroU32::new(section.count("groups", found)).expect("a count is 1 to GROUPS_MAX")
}
