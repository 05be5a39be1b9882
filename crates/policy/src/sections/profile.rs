//! Declares and reads the `profile` setting, for `method.rs` and `limited.rs`. It holds the latency
//! and the concurrency that `ferry verify` has measured for a method.

use ferry_layers::internal::Profile;

use crate::yaml::{Found, Key, Keys, Section, Takes::*, key};

const REMEDY: &str = "remove the profile, and run ferry verify --write";

pub(super) const PROFILE: Key = key("profile", Map(&KEYS))
    .unset("ferry finds these out from its calls")
    .example("{concurrency: 8, latency: 20ms}")
    .help(
        "What ferry verify has measured at an idle server. The algorithm little starts from these \
         estimates. None of them is a bound.",
    );

static KEYS: Keys = Keys::new(&[
    key("concurrency", Count(u16::MAX as u64))
        .required(REMEDY)
        .example("8")
        .help("How many requests all replicas together work on at once."),
    key("latency", Time("1us", "1h"))
        .required(REMEDY)
        .example("20ms")
        .help("What a single call takes."),
    key("entry_cost", Fraction)
        .unset("as 0, except that a linger splits a batch as if entries were costly")
        .example("0.1")
        .help("What each further entry adds to a batch, as a fraction of the latency."),
    key("jitter", Fraction)
        .default("0")
        .example("0.2")
        .help("The standard deviation of the latency, as a fraction of it."),
]);

/// Reads `profile` of an item of `methods` or `limited`.
pub(super) fn read(item: &Section<'_>, found: &mut Found) -> Option<Profile> {
    let profile = item.section("profile", found)?;
    let concurrency = profile.written_count("concurrency", found);
    let latency = profile.written_duration("latency", found);
    let entry_cost = profile.written_fraction("entry_cost", found);
    let jitter = profile.fraction("jitter", found);
    let read = Profile::new(concurrency?, latency?, entry_cost.unwrap_or(0.0), jitter);
    Some(match entry_cost {
        Some(_) => read,
        None => read.without_entry_cost(),
    })
}
