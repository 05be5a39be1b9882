//! The `version` key. Versions have the same keys and differ only in this table of defaults.

use crate::yaml::{Found, Key, Section, Takes::Version, Value, key};

/// The version that `ferry init` writes.
pub(crate) const NEWEST: u64 = 2;

pub(super) const VERSION: Key = key("version", Version(NEWEST))
    .required("write version: 2")
    .example("2")
    .help("Which defaults apply. Write 2 in a new policy.");

/// What applies where a policy does not set a key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Defaults {
    /// `queue.max_wait`: a call waits as long as its caller does.
    pub waits_for_caller: bool,
    /// `upstream.batch_timeout`: a call without a deadline gets none.
    pub invents_no_deadline: bool,
    /// `upstream.idempotent`: a lost connection is UNAVAILABLE.
    pub reports_lost_as_unavailable: bool,
    /// `lone_call`: it is `unchanged`.
    pub keeps_lone_calls: bool,
    /// `window.close`: a written `linger` makes it `fixed`.
    pub obeys_linger: bool,
    /// `upstream.connections`: busy clients get several to an address.
    pub spreads_connections: bool,
    /// `upstream.compression`: it is `callers`.
    pub keeps_compression: bool,
    /// `metadata`: more per-call headers keep no calls apart.
    pub knows_more_headers: bool,
}

impl Defaults {
    const fn of(version: u64) -> Self {
        let is_second = version >= 2;
        Self {
            waits_for_caller: is_second,
            invents_no_deadline: is_second,
            reports_lost_as_unavailable: is_second,
            keeps_lone_calls: is_second,
            obeys_linger: is_second,
            keeps_compression: is_second,
            spreads_connections: is_second,
            knows_more_headers: is_second,
        }
    }

    /// What the newest version would change, unless these are its defaults.
    pub(crate) fn outlook(self) -> Option<&'static str> {
        (self != Self::of(NEWEST)).then_some(
            "1. Where keys are not set, version 2 would shed no call that has time left, invent no \
             deadline, report a lost connection as UNAVAILABLE, send lone calls unchanged, obey \
             linger, keep compression, spread connections and batch across more tracing headers",
        )
    }
}

/// Reads the version of a file of which this ferry knows those up to `newest`.
pub(super) fn read(top: &Section<'_>, newest: u64, found: &mut Found) -> Option<Defaults> {
    let known = if newest == 1 { "1" } else { "1 or 2" };
    let what = match &top.node("version")?.value {
        Value::Whole(_) => match top.whole("version", found)? {
            version if (1..=newest).contains(&version) => return Some(Defaults::of(version)),
            other => format!("{other}: must be {known}; this ferry reads no other version"),
        },
        other => format!("{}: must be the number {known}", other.kind()),
    };
    top.fault("version", what, found)
}
