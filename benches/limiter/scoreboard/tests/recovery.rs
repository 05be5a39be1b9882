//! Tests that the default rule recovers from incidents without a restart.

use super::*;

/// Policy settings that are valid for any parallel server.
const POLICIES: [&str; 3] = ["", "linger_ms: 5,", "proxies: 1,"];
/// Batched and `limited` calls, with and without a deadline.
const CALLS: [&str; 4] = [
    "",
    "untold: true,",
    "limited: true,",
    "limited: true, untold: true,",
];

/// Asserts that under 2 % of the calls of `load` fail in the 20 s that start at the second `from`.
fn assert_recovers(keys: &str, incident: &str, load: &str, from: f64) {
    let until = from + 20.0;
    let yaml = format!(
        "{{{keys} seconds: {until}, upstream: {{incident: {{{incident}}}}}, \
         loads: [{{{load}, jitter: 0.01}}]}}"
    );
    let path = Path::Sidecars {
        limiter: &|| anchors::limiter("little"),
        max_wait: None,
    };
    for seed in 1..=3 {
        let record = fleet::run(&serde_yaml::from_str(&yaml).unwrap(), path, seed);
        let seen = Seen::of(&record.calls[0], from, until);
        assert!(seen.failed < 0.02, "{yaml}, seed {seed}: {seen}");
    }
}

#[test]
fn fresh_calls_are_sent_after_a_slow_start() {
    let loading = "from_s: 0, until_s: 6, fault: {delay: {share: 1, seconds: 4.5}}";
    for calls in CALLS {
        let load = format!("{calls} rate: 40, fixed_ms: 1500, deadline_s: 3");
        for policy in POLICIES {
            assert_recovers(policy, loading, &load, 36.0);
        }
        // For a `limited` method, that key would claim that this server is serial.
        if !calls.contains("limited") {
            assert_recovers("cheap_entries: true,", loading, &load, 36.0);
        }
    }
}

#[test]
fn batches_shrink_after_a_slow_start() {
    let loading = "from_s: 0, until_s: 6, fault: {delay: {share: 1, seconds: 6}}";
    for calls in CALLS {
        let load = format!("{calls} rate: 20, entry_ms: 300, deadline_s: 2");
        for policy in POLICIES {
            assert_recovers(policy, loading, &load, 36.0);
        }
    }
}

#[test]
fn the_ceiling_rises_after_refusals() {
    let refusals = "from_s: 6, until_s: 10, fault: refusals";
    for calls in CALLS {
        let load = format!("{calls} rate: 10, fixed_ms: 2000, deadline_s: 5");
        for policy in POLICIES.into_iter().chain(["cheap_entries: true,"]) {
            assert_recovers(policy, refusals, &load, 65.0);
        }
    }
}
