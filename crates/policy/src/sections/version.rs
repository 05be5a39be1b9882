//! Declares and reads `version`, for policies and node files. All versions of a policy have the
//! same settings, and differ only in the [`Defaults`] that apply.

use crate::yaml::{Found, Key, Section, Takes::Version, Value, key};

/// The version that `ferry init` writes.
pub(crate) const NEWEST: u64 = 2;

pub(super) const VERSION: Key = key("version", Version(NEWEST))
    .required("write version: 2")
    .example("2")
    .help("Which defaults apply. Write 2 in a new policy.");

/// The defaults that depend on a policy's version. Each is false in version 1, and true from
/// version 2 on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Defaults {
    /// Without `queue.max_wait`, a call waits as long as its caller does.
    pub waits_for_caller: bool,
    /// Without `upstream.batch_timeout`, ferry sets no timeout for calls that have no deadline.
    pub invents_no_deadline: bool,
    /// Without `upstream.idempotent`, a lost connection gives UNAVAILABLE for all methods.
    pub reports_lost_as_unavailable: bool,
    /// `lone_call` defaults to `unchanged`.
    pub keeps_lone_calls: bool,
    /// `window.close` defaults to `fixed` if `linger` is set.
    pub obeys_linger: bool,
    /// Without `upstream.connections.min`, clients are spread over several connections to each
    /// address.
    pub spreads_connections: bool,
    /// `upstream.compression` defaults to `callers`.
    pub keeps_compression: bool,
    /// More tracing and request id headers are built in, so that calls which differ in them can
    /// merge.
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

    /// Describes version 1 and what the newest version would change. Returns `None` if these are
    /// the newest defaults.
    pub(crate) fn upgrade_note(self) -> Option<&'static str> {
        (self != Self::of(NEWEST)).then_some(
            "1. Where keys are not set, version 2 would shed no call that has time left, invent no \
             deadline, report a lost connection as UNAVAILABLE, send lone calls unchanged, obey \
             linger, keep compression, spread connections and batch across more tracing headers",
        )
    }
}

/// Reads `version`, and returns its defaults. `newest` is the highest version that ferry knows for
/// this kind of file.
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
