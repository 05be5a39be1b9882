//! Tests the default rule at an upstream that becomes permanently slower after 8 s.

use super::*;

/// Returns the figures of the calls that start 40 to 50 s after the slowdown.
fn after_slowdown(keys: &str, load: &str, quick_ms: u32, slow_ms: u32) -> Seen {
    seen(&format!(
        "{{{keys}, seconds: 58, loads: [{{{load}, from_s: 48, fixed_ms: {slow_ms}}}, \
         {{{load}, from_s: 8, until_s: 48, fixed_ms: {slow_ms}}}, \
         {{{load}, until_s: 8, fixed_ms: {quick_ms}}}]}}"
    ))[0]
}

#[test]
fn a_parallel_server_gets_parallel_batches_again() {
    for (keys, load) in [
        ("ferries: 1", "rate: 30"),
        ("ferries: 1", "rate: 30, jitter: 0"),
        ("ferries: 1", "rate: 30, untold: true"),
        ("ferries: 1", "rate: 30, limited: true"),
        ("ferries: 3", "rate: 90"),
        ("linger_ms: 5", "rate: 30"),
    ] {
        let seen = after_slowdown(keys, &format!("{load}, deadline_s: 1"), 50, 600);
        assert!(
            seen.failed < 0.01 && seen.p50_ms < 700.0,
            "{keys}, {load}: {seen}"
        );
    }
}

#[test]
#[ignore = "slow"]
fn a_fleet_that_crowds_a_slowed_pool_stays_at_the_floor() {
    let fleet = "ferries: 40, upstream: {workers: 4, finishes: true, jitter: 0.15}";
    let seen = after_slowdown(fleet, "rate: 300, deadline_s: 1.2", 5, 50);
    assert!(seen.failed < 0.08 && seen.p50_ms < 880.0, "{seen}");
}
