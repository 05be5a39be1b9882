//! Tests that the modelled upstreams behave as their settings specify.

use super::*;

/// Returns the latencies of direct calls in whole seconds, in the order of their replies. A failed
/// call gives 0.
fn latencies(upstream: &str, arrivals: &str) -> Vec<u32> {
    let yaml = format!(
        "{{seconds: 30, upstream: {{{upstream}}}, \
         loads: [{{{arrivals}, fixed_ms: 2000, entries: 2, entry_ms: 500, jitter: 0, deadline_s: 60}}]}}"
    );
    let record = fleet::run(&serde_yaml::from_str(&yaml).unwrap(), Path::Direct, 1);
    let calls = record.calls[0].iter();
    calls.map(|(_, took)| took.unwrap_or(0.0) as u32).collect()
}

#[test]
fn three_requests_at_once() {
    for (upstream, expected) in [
        ("workers: 2", [3, 3, 6]),
        ("workers: 1, holds: 2", [0, 3, 6]),
        ("workers: 1, pause: [4, 2, 100]", [3, 8, 11]),
        ("apply: {fixed_ms: 3000, entry_ms: 500}", [7, 11, 15]),
        ("contention: {beyond: 2, slowdown: 1}", [3, 3, 6]),
        ("workers: 1, hang: {share: 1, for_ms: 9000}", [12, 15, 18]),
        ("log: true", [3, 7, 7]),
    ] {
        let latencies = latencies(upstream, "burst: 3, every_s: 30");
        assert_eq!(latencies, expected, "{upstream}");
    }
}

#[test]
fn a_failover_refuses_calls_and_changes_the_path() {
    let upstream = "failover: {at_s: 9, election_s: 2, net_ms: 5000}";
    assert_eq!(latencies(upstream, "burst: 1, every_s: 10"), [3, 0, 8]);
}
