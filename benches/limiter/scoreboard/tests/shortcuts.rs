//! Tests the default rule with replies that skip the upstream's work: cache hits, quick errors and
//! pings.

use super::{super::fleet::Record, *};

const POLICIES: [(&str, &str); 3] = [
    ("ferries: 1", "limited: false"),
    ("ferries: 1", "limited: true"),
    ("linger_ms: 5", "limited: false"),
];

fn record(yaml: &str) -> Record {
    record_with_seed(yaml, 1)
}

fn record_with_seed(yaml: &str, seed: u64) -> Record {
    let path = Path::Sidecars {
        limiter: &|| anchors::limiter("little"),
        max_wait: None,
    };
    fleet::run(&serde_yaml::from_str(yaml).unwrap(), path, seed)
}

/// Asserts, for each policy, that no call between the seconds `from` and `to` fails, and that their
/// median latency stays below 1.25 times `work_ms`.
fn assert_unharmed(shortcuts: &str, rate: u32, work_ms: f64, from: f64, to: f64) {
    for (keys, load) in POLICIES {
        let yaml = format!(
            "{{{keys}, seconds: {to}, shortcuts: {{{shortcuts}}}, \
             loads: [{{{load}, rate: {rate}, fixed_ms: {work_ms}, deadline_s: {}}}]}}",
            5.0 * work_ms / 1e3
        );
        let seen = Seen::of(&record(&yaml).calls[0], from, to);
        assert!(
            seen.failed == 0.0 && seen.p50_ms < 1.25 * work_ms,
            "{yaml}: {seen}"
        );
    }
}

#[test]
fn cache_hits_do_not_shed_the_misses() {
    for hits in [0.03, 0.1, 0.3, 0.6, 0.9] {
        for quick_ms in [1, 40] {
            assert_unharmed(
                &format!("hits: {hits}, quick_ms: {quick_ms}"),
                15,
                400.0,
                5.0,
                60.0,
            );
        }
    }
}

#[test]
fn scouts_that_hit_the_cache_do_not_hide_costly_entries() {
    let yaml = "{seconds: 15, shortcuts: {quick_ms: 1, hits: 0.6}, \
                loads: [{rate: 15, entry_ms: 400, jitter: 0.2}]}";
    let calls = (1..=80).flat_map(|seed| record_with_seed(yaml, seed).calls.remove(0));
    let seen = Seen::of(&calls.collect::<Vec<_>>(), 0.0, 15.0);
    assert!(seen.failed < 0.15, "{seen}");
}

#[test]
fn a_burst_of_errors_leaves_the_limit_open() {
    for rate in [8, 100] {
        let errors = "quick_ms: 1, errors: {share: 1, for_s: 3, every_s: 12}";
        assert_unharmed(errors, rate, 500.0, 12.0, 20.0);
    }
}

#[test]
fn the_limit_recovers_within_ten_round_trips() {
    for (rate, work_ms) in [(5, 100.0), (300, 100.0), (3, 1e3), (100, 400.0), (10, 3e3)] {
        let ten = 10.0 * work_ms / 1e3;
        assert_unharmed(
            "quick_ms: 3.5, quick_first: true",
            rate,
            work_ms,
            ten,
            3.0 * ten,
        );
        let flush = "quick_ms: 3.5, hits: 1, flush: {at_s: 5}";
        assert_unharmed(flush, rate, work_ms, 5.0 + ten, 5.0 + 3.0 * ten);
    }
}

#[test]
fn hits_do_not_wait_for_rare_misses() {
    let record = record(
        "{seconds: 20, shortcuts: {quick_ms: 1, hits: 0.95}, loads: [{rate: 200, fixed_ms: 300}]}",
    );
    let hits = Seen::of(&record.hits, 10.0, 20.0);
    assert!(hits.p99_ms < 10.0, "{hits}");
}

#[test]
fn shortcuts_do_not_flood_a_serial_server() {
    for (ferries, rate, shortcuts) in [
        (4, 80, "hits: 0.3"),
        (6, 120, "hits: 0.5"),
        (1, 400, "hits: 0.9"),
        (1, 200, "errors: {share: 0.05, for_s: 9, every_s: 10}"),
        (4, 60, "hits: 0.95, flush: {at_s: 10}"),
    ] {
        let seen = seen(&format!(
            "{{seconds: 30, ferries: {ferries}, upstream: {{workers: 1}}, \
             shortcuts: {{quick_ms: 1, {shortcuts}}}, loads: [{{rate: {rate}, fixed_ms: 50, deadline_s: 2}}]}}"
        ))[0];
        // With one batch from each sidecar, a call waits for half a round and then takes one.
        let most_ms = 2.0 * 50.0 * f64::from(ferries);
        assert!(
            seen.failed < 0.01 && seen.p50_ms < most_ms,
            "{shortcuts}: {seen}"
        );
    }
}

#[test]
fn quick_work_beside_slow_replies_keeps_its_protection() {
    let seen = seen(
        "{seconds: 20, ferries: 5, upstream: {workers: 1, hang: {share: 0.1, for_ms: 1000}}, \
         loads: [{rate: 600, from_s: 10, fixed_ms: 10}, {rate: 50, fixed_ms: 10}]}",
    )[0];
    assert!(seen.failed < 0.01 && seen.p50_ms < 300.0, "{seen}");
}

#[test]
fn a_server_that_has_become_quicker_is_followed() {
    // The storm's queue would hide below the earlier latency.
    let seen = seen(
        "{seconds: 20, upstream: {workers: 2}, loads: [{rate: 1000, from_s: 15, fixed_ms: 10}, \
         {rate: 30, from_s: 10, fixed_ms: 10}, {rate: 2, until_s: 10, fixed_ms: 600}]}",
    )[0];
    assert!(seen.failed == 0.0 && seen.p50_ms < 25.0, "{seen}");
}

#[test]
fn a_jump_does_not_release_the_backlog() {
    let load = "rate: 150, deadline_s: 1, limited: true";
    let seen = seen(&format!(
        "{{seconds: 20, upstream: {{workers: 2, finishes: true}}, loads: [{{{load}, fixed_ms: 3, from_s: 15}}, \
         {{{load}, fixed_ms: 3, until_s: 5}}, {{{load}, fixed_ms: 200, from_s: 5, until_s: 12}}]}}"
    ))[0];
    assert_eq!(seen.failed, 0.0, "{seen}");
}

#[test]
#[ignore = "slow"]
fn a_storm_of_cheap_entries_is_no_jump() {
    let load = "fixed_ms: 10, deadline_s: 0.5, untold: true";
    let seen = seen(&format!(
        "{{seconds: 30, ferries: 50, cheap_entries: true, upstream: {{workers: 2, finishes: true, jitter: 0.4}}, \
         loads: [{{{load}, rate: 500, from_s: 8}}, {{{load}, rate: 67, until_s: 8}}]}}"
    ))[0];
    assert!(seen.failed < 0.07, "{seen}");
}
