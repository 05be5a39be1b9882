//! Tests the default rule under `proxies: 1`, which declares that no other proxy uses the upstream.

use super::*;

#[test]
fn a_server_that_becomes_slower_fails_no_calls() {
    for (settings, calls) in [
        ("", ""),
        ("cheap_entries: true,", ""),
        ("linger_ms: 5,", ""),
        ("", "limited: true,"),
    ] {
        let load = format!("{calls} rate: 40, deadline_s: 0.5, jitter: 0.01");
        let [unknown, alone] = ["null", "1"].map(|proxies| {
            seen(&format!(
                "{{{settings} proxies: {proxies}, seconds: 20, loads: [\
                 {{{load}, from_s: 10, fixed_ms: 300}}, \
                 {{{load}, from_s: 5, until_s: 10, fixed_ms: 300}}, \
                 {{{load}, until_s: 5, fixed_ms: 30}}]}}"
            ))[0]
        });
        assert!(
            unknown.failed > 0.1 && alone.failed < 0.01,
            "{settings}{calls} {alone} against {unknown}"
        );
    }
}

#[test]
fn a_serial_server_is_protected_after_a_bad_day() {
    let meanwhile = "from_s: 10, until_s: 70";
    let second_proxy = format!("{{direct: true, callers: 3, fixed_ms: 120, {meanwhile}}}");
    let second_method = format!("{{method: 1, rate: 20, fixed_ms: 500, {meanwhile}}}");
    let slow_replica = "slow: [0.3, 500]";
    for (upstream, early, other) in [
        ("pause: [20, 2, 1000]", "", ""),
        ("", slow_replica, ""),
        ("", "", &second_proxy),
        ("", "", &second_method),
    ] {
        for calls in ["rate: 100", "rate: 16, limited: true"] {
            let load = format!("{calls}, fixed_ms: 120, deadline_s: 2");
            let [unknown, alone] = ["null", "1"].map(|proxies| {
                seen(&format!(
                    "{{proxies: {proxies}, seconds: 120, upstream: {{workers: 1, finishes: true, {upstream}}}, \
                     loads: [{{{load}, from_s: 80}}, {{{load}, from_s: 70, until_s: 80}}, \
                     {{{load}, from_s: 10, until_s: 70, {early}}}, {{{load}, until_s: 10}}, {other}]}}"
                ))[0]
            });
            assert!(
                alone.failed < unknown.failed + 0.02 && alone.p50_ms < 1.3 * unknown.p50_ms,
                "{upstream}{early}{other}, {calls}: {alone} against {unknown}"
            );
        }
    }
}

#[test]
fn jitter_does_not_pass_for_one_worker_for_good() {
    let load = "rate: 30, deadline_s: 0.5, jitter: 0.2";
    let yaml = format!(
        "{{proxies: 1, cheap_entries: true, seconds: 30, loads: [{{{load}, from_s: 15, fixed_ms: 280}}, \
         {{{load}, from_s: 5, until_s: 15, fixed_ms: 280}}, {{{load}, until_s: 5, fixed_ms: 30}}]}}"
    );
    let path = Path::Sidecars {
        limiter: &|| anchors::limiter("little"),
        max_wait: None,
    };
    let failed = |seed| seen_by_load(&serde_yaml::from_str(&yaml).unwrap(), path, seed)[0].failed;
    let failed = Vec::from_iter((0..20).map(failed));
    assert!(failed.iter().sum::<f64>() / 20.0 < 0.04, "{failed:?}");
}

#[test]
fn one_workers_jitter_and_entries_raise_nothing() {
    for cost in ["fixed_ms: 50, entry_ms: 6", "fixed_ms: 200"] {
        let seen = seen(&format!(
            "{{proxies: 1, seconds: 60, upstream: {{workers: 1, finishes: true}}, \
             loads: [{{rate: 100, {cost}, jitter: 0.2, deadline_s: 1}}]}}"
        ))[0];
        assert!(seen.failed < 0.01 && seen.p50_ms < 350.0, "{cost}: {seen}");
    }
}
