//! Tests the default rule with a fixed linger or an explicit `max_wait` in the policy.

use ferry_layers::internal::Profile;

use super::{fleet::Record, scenario::Verified, *};

fn record(yaml: &str, max_wait: Option<Duration>) -> Record {
    let path = Path::Sidecars {
        limiter: &|| anchors::limiter("little"),
        max_wait,
    };
    fleet::run(&serde_yaml::from_str(yaml).unwrap(), path, 1)
}

#[test]
fn a_linger_builds_no_queue_at_a_serial_server() {
    for ferries in [1, 20] {
        let [plain, lingering] = ["", "linger_ms: 5,"].map(|linger| {
            seen(&format!(
                "{{{linger} ferries: {ferries}, upstream: {{workers: 1, finishes: true}}, \
                 loads: [{{rate: 200, fixed_ms: 25}}]}}"
            ))[0]
        });
        assert_eq!(lingering.failed, 0.0, "{ferries}");
        assert!(
            lingering.p50_ms < 1.2 * plain.p50_ms + 5.0,
            "{ferries}: {lingering} against {plain}"
        );
    }
}

#[test]
fn a_linger_bounds_the_requests_whatever_entries_cost() {
    for cost in ["fixed_ms: 2", "fixed_ms: 600", "fixed_ms: 5, entry_ms: 20"] {
        let yaml = format!("{{linger_ms: 50, seconds: 10, loads: [{{rate: 300, {cost}}}]}}");
        let record = record(&yaml, None);
        assert!(record.calls[0].iter().all(|(_, took)| took.is_some()));
        let requests = record.batches.len();
        assert!(requests <= 200, "{cost}: {requests}");
    }
}

#[test]
fn a_lingers_costly_entries_are_not_taken_for_a_queue() {
    let yaml = "{linger_ms: 500, seconds: 50, \
                loads: [{rate: 10, fixed_ms: 100, entry_ms: 150, deadline_s: 20, untold: true}]}";
    let path = Path::Sidecars {
        limiter: &|| anchors::limiter("little"),
        max_wait: None,
    };
    for seed in 0..12 {
        let seen = seen_by_load(&serde_yaml::from_str(yaml).unwrap(), path, seed)[0];
        assert!(
            seen.failed == 0.0 && seen.p50_ms < 2_000.0,
            "{seed}: {seen}"
        );
    }
}

#[test]
fn a_full_batch_or_a_near_deadline_ends_the_linger() {
    for (load, most_ms) in [
        ("burst: 10, deadline_s: 60", 20.0),
        ("burst: 3, deadline_s: 1", 270.0),
    ] {
        let seen = seen(&format!(
            "{{linger_ms: 900, max_entries: 10, loads: [{{{load}, every_s: 3, fixed_ms: 5}}]}}"
        ))[0];
        assert!(
            seen.failed == 0.0 && seen.p99_ms < most_ms,
            "{load}: {seen}"
        );
    }
}

#[test]
fn no_call_outwaits_max_wait_in_a_stall() {
    for policy in ["", "linger_ms: 5,", "cheap_entries: true,"] {
        let yaml = format!(
            "{{{policy} seconds: 20, upstream: {{workers: 1, pause: [8, 9, 1000]}}, \
             loads: [{{rate: 40, fixed_ms: 50, untold: true, deadline_s: 60}}]}}"
        );
        let record = record(&yaml, Some(Duration::from_secs(1)));
        let stalled = record.calls[0]
            .iter()
            .filter(|(at, _)| (8.0..15.0).contains(at));
        let served = Vec::from_iter(stalled.filter_map(|(at, took)| Some((*at, at + (*took)?))));
        assert!(served.len() > 40, "{policy} {}", served.len());
        for (made, answered) in served {
            let batch = record
                .batches
                .iter()
                .rfind(|batch| batch.at <= answered)
                .unwrap();
            let waited = batch.at - batch.round_trip - made;
            // One max_wait for the pace, and one for a permit.
            assert!(waited < 2.1, "{policy} {waited} s from {made}");
        }
    }
}

#[test]
fn a_linger_splits_a_batch_that_would_miss_its_deadline() {
    let yaml = "{linger_ms: 5, seconds: 30, \
                loads: [{burst: 40, every_s: 3, fixed_ms: 10, entry_ms: 100, deadline_s: 3}]}";
    // The first burst stays whole, since the linger may serve a quota.
    let seen = Seen::of(&record(yaml, None).calls[0], 1.0, 30.0);
    assert!(seen.failed < 0.02, "{seen}");
}

#[test]
fn the_rest_of_a_split_batch_does_not_linger() {
    let seen =
        seen("{linger_ms: 900, max_entries: 100, loads: [{burst: 100, every_s: 3, fixed_ms: 5}]}")
            [0];
    assert!(seen.failed == 0.0 && seen.p99_ms < 50.0, "{seen}");
}

#[test]
fn a_linger_keeps_together_what_gains_nothing_by_a_split() {
    for (settings, cost) in [
        ("", "fixed_ms: 200"),
        ("", "fixed_ms: 100, entry_ms: 1"),
        ("", "entry_ms: 2"),
        ("", "fixed_ms: 550"),
        ("cheap_entries: true,", "entry_ms: 6"),
    ] {
        let yaml = format!(
            "{{{settings} linger_ms: 5, seconds: 40, \
             loads: [{{burst: 100, every_s: 1, {cost}, jitter: 0.02, deadline_s: 1}}]}}"
        );
        let batches = record(&yaml, None).batches;
        let later = batches.iter().filter(|batch| batch.at > 10.0);
        assert_eq!(later.count(), 30, "{settings} {cost}");
    }
}

#[test]
fn a_linger_splits_no_later_burst_that_a_slow_server_answers_in_time() {
    for workers in [1, 100] {
        for cost in [
            "fixed_ms: 900, entry_ms: 60",
            "fixed_ms: 700, entry_ms: 40",
            "fixed_ms: 1100",
        ] {
            // The server stalls during the fourth burst.
            let yaml = format!(
                "{{linger_ms: 100, seconds: 52, \
                 upstream: {{workers: {workers}, finishes: true, pause: [17, 2.5, 999]}}, \
                 loads: [{{burst: 12, every_s: 5, from_s: 2, {cost}, jitter: 0.02, deadline_s: 2}}, \
                         {{burst: 1, every_s: 5, {cost}, deadline_s: 2}}]}}"
            );
            for (at, took) in &record(&yaml, None).calls[0] {
                let may_fail = *at < 6.0 || (16.0..21.0).contains(at);
                assert!(may_fail || took.is_some(), "{workers}, {cost}: at {at} s");
            }
        }
    }
}

#[test]
fn a_lingers_batch_grows_with_its_bursts_at_a_slow_server() {
    let cost = "every_s: 5, fixed_ms: 400, entry_ms: 30, jitter: 0.02, deadline_s: 2";
    let yaml = format!(
        "{{linger_ms: 100, seconds: 80, upstream: {{workers: 1, finishes: true}}, \
         loads: [{{burst: 42, from_s: 20, {cost}}}, {{burst: 8, until_s: 18, {cost}}}]}}"
    );
    for (at, took) in &record(&yaml, None).calls[0] {
        assert!(*at < 34.0 || took.is_some(), "at {at} s");
    }
}

/// Runs bursts of the given `sizes`, 6 s apart, with a linger of 50 ms. `call` holds further YAML
/// keys for each burst's load.
fn bursts(sizes: &[usize], call: &str, profile: Option<Profile>) -> Record {
    let burst = |(place, size)| {
        let from_s = 6 * place;
        format!("{{burst: {size}, from_s: {from_s}, every_s: 999, {call}}}")
    };
    let loads = Vec::from_iter(sizes.iter().enumerate().map(burst)).join(", ");
    let yaml = format!("{{linger_ms: 50, loads: [{loads}]}}");
    let scenario = Scenario {
        verified: vec![Verified {
            cheap_entries: false,
            profile,
        }],
        ..serde_yaml::from_str(&yaml).unwrap()
    };
    let path = Path::Sidecars {
        limiter: &|| anchors::limiter("little"),
        max_wait: None,
    };
    fleet::run(&scenario, path, 1)
}

fn batch_sizes(record: &Record) -> Vec<usize> {
    record.batches.iter().map(|batch| batch.calls).collect()
}

/// Returns the indices of the bursts in which a call failed.
fn failed_bursts(record: &Record) -> Vec<usize> {
    let has_failed = |burst: &usize| record.calls[*burst].iter().any(|call| call.1.is_none());
    (0..record.calls.len()).filter(has_failed).collect()
}

fn profile(millis: u64, entry_cost: f64) -> Profile {
    Profile::new(64, Duration::from_millis(millis), entry_cost, 0.0)
}

#[test]
fn a_linger_keeps_quick_bursts_whole_for_a_quota() {
    for sizes in [
        &[1, 1, 1, 50, 50][..],
        &[200, 200],
        &[2, 5, 20, 100, 400],
        &[1, 2, 300, 1, 400],
    ] {
        for cost in [
            "fixed_ms: 300",
            "fixed_ms: 900",
            "fixed_ms: 200, entry_ms: 2",
        ] {
            for untold in [false, true] {
                let call = format!("{cost}, deadline_s: 5, untold: {untold}");
                assert_eq!(batch_sizes(&bursts(sizes, &call, None)), sizes, "{call}");
            }
        }
    }
}

#[test]
fn a_written_entry_cost_keeps_the_first_burst_whole() {
    for (millis, entry_cost) in [(300, 0.0), (300, 0.02), (2_600, 0.0), (2_600, 0.01)] {
        let entry_ms = entry_cost * millis as f64;
        let call = format!("fixed_ms: {millis}, entry_ms: {entry_ms}, jitter: 0, deadline_s: 5");
        let record = bursts(&[50, 50], &call, Some(profile(millis, entry_cost)));
        assert_eq!(batch_sizes(&record), [50, 50], "{call}");
    }
}

#[test]
fn a_profile_splits_a_costly_first_burst() {
    let costly = profile(110, 0.9);
    for profile in [costly, costly.without_entry_cost()] {
        for sizes in [&[40, 40][..], &[1, 2, 40]] {
            let record = bursts(sizes, "fixed_ms: 10, entry_ms: 100", Some(profile));
            assert_eq!(failed_bursts(&record), [0; 0], "{profile:?}, {sizes:?}");
        }
    }
}

#[test]
fn small_bursts_show_that_a_large_one_is_costly() {
    for sizes in [&[1, 2, 40][..], &[3, 8, 40], &[14, 40]] {
        let record = bursts(sizes, "fixed_ms: 10, entry_ms: 100, jitter: 0.02", None);
        assert_eq!(failed_bursts(&record), [0; 0], "{sizes:?}");
    }
}

#[test]
fn only_the_first_costly_burst_fails() {
    for (sizes, first) in [(&[40, 40, 40, 40][..], 0), (&[1, 40, 40, 40], 1)] {
        let record = bursts(sizes, "fixed_ms: 10, entry_ms: 100", None);
        assert_eq!(failed_bursts(&record), [first], "{sizes:?}");
    }
}

#[test]
fn an_overdue_first_burst_does_not_prolong_the_cold_start() {
    let yaml = "{linger_ms: 5, seconds: 30, \
                loads: [{burst: 40, every_s: 1, entry_ms: 300, jitter: 0.02, deadline_s: 5}]}";
    let first = &record(yaml, None).batches[0];
    assert!(first.at < 5.0, "{first:?}");
}
