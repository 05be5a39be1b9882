//! Compares the default rule with a good fixed limit, at rates of full batches that no drawn
//! scenario reaches.
//!
//! Each call has several entries, which keeps the runs short. A full batch has 100 entries unless a
//! test sets `max_entries`. Only the upstream has jitter, and it finishes requests whose callers
//! have left.

use std::sync::atomic::AtomicBool;

use ferry_layers::batch::QueueSettings;

use super::{fleet::Record, *};

const SEEDS: u64 = 3;
/// Keys for callers who send no deadline, and wait longer than any run lasts.
const PATIENT: &str = "untold: true, deadline_s: 60";
/// The costs of a log that carries up to 238,000 entries a second.
const SYNC: &str = "fixed_ms: 1.8, entry_ms: 0.0042";
/// The costs of workers that carry 111,000, 91,000 and 20,000 entries a second, respectively.
const QUICK: &str = "fixed_ms: 0.5, entry_ms: 0.004";
const SLOWER: &str = "fixed_ms: 0.6, entry_ms: 0.005";
const RAFT: &str = "fixed_ms: 3, entry_ms: 0.02";

fn parse(keys: &str, seconds: f64) -> Scenario {
    let mut scenario: Scenario = serde_yaml::from_str(&format!("{{{keys}}}")).unwrap();
    if !keys.contains("max_entries") {
        scenario.max_entries = 100;
    }
    scenario.upstream.finishes = true;
    for load in &mut scenario.loads {
        load.jitter = 0.0;
    }
    scenario.seconds = seconds;
    scenario
}

fn run(
    scenario: &Scenario,
    limiter: Contender<'_>,
    max_wait: Option<Duration>,
    seed: u64,
) -> Record {
    let record = fleet::run(scenario, Path::Sidecars { limiter, max_wait }, seed);
    assert_eq!(record.ghosts, 0, "calls were sent after their callers left");
    record
}

#[derive(Debug, Default)]
struct Figures {
    goodput: f64,
    /// The p99 latency of calls, including their wait in ferry, in milliseconds.
    p99: f64,
    /// The median round trip of batches, in milliseconds.
    round_trip: f64,
}

/// Returns the figures of the replies that arrive during `seconds`, averaged over the seeds.
fn measure(
    keys: &str,
    limiter: Contender<'_>,
    max_wait: Option<Duration>,
    seconds: &Range<f64>,
    seeds: u64,
) -> Figures {
    let scenario = parse(keys, seconds.end);
    let mut mean = Figures::default();
    for seed in 1..=seeds {
        let record = run(&scenario, limiter, max_wait, seed);
        let calls = record.calls.iter().flatten();
        let calls: Vec<_> = calls
            .filter_map(|&(at, took)| Some((at + took?, took)))
            .collect();
        let batches = record.batches.iter();
        let batches: Vec<_> = batches
            .map(|batch| (batch.at, Some(batch.round_trip)))
            .collect();
        let [calls, batches] =
            [calls, batches].map(|all| Seen::of(&all, seconds.start, seconds.end));
        assert!(calls.goodput > 0.0, "seed {seed}: no call succeeded");
        mean.goodput += calls.goodput / seeds as f64;
        mean.p99 += calls.p99_ms / seeds as f64;
        mean.round_trip += batches.p50_ms / seeds as f64;
    }
    mean
}

fn default_rule(keys: &str, seconds: &Range<f64>) -> Figures {
    measure(keys, &|| anchors::limiter("little"), None, seconds, SEEDS)
}

/// Returns the default rule's figures divided by those of a fixed `limit`.
fn against_fixed(keys: &str, limit: u32, seconds: Range<f64>) -> Figures {
    against_fixed_on(SEEDS, keys, limit, seconds)
}

fn against_fixed_on(seeds: u64, keys: &str, limit: u32, seconds: Range<f64>) -> Figures {
    let max_wait = Some(QueueSettings::default().max_wait);
    let own = measure(keys, &|| anchors::limiter("little"), None, &seconds, seeds);
    let fixed = measure(keys, &|| anchors::fixed(limit), max_wait, &seconds, seeds);
    Figures {
        goodput: own.goodput / fixed.goodput,
        p99: own.p99 / fixed.p99,
        round_trip: own.round_trip / fixed.round_trip,
    }
}

#[test]
#[ignore = "slow"]
fn a_serial_core_is_kept_busy() {
    let keys = format!(
        "upstream: {{workers: 1, jitter: 0.1}}, \
         loads: [{{callers: 400, entries: 10, {RAFT}, {PATIENT}}}]"
    );
    let ratio = against_fixed(&keys, 2, 5.0..20.0);
    assert!((0.95..=1.05).contains(&ratio.goodput), "{ratio:?}");
}

#[test]
#[ignore = "slow"]
fn a_server_that_thrashes_is_not_flooded() {
    let keys = format!(
        "upstream: {{workers: 1, jitter: 0.2, net_ms: 9, net_jitter: 0.15, contention: {{beyond: 20, slowdown: 0.02}}}}, \
         loads: [{{callers: 400, entries: 10, fixed_ms: 2, entry_ms: 0.01, {PATIENT}}}]"
    );
    let ratio = against_fixed(&keys, 6, 5.0..20.0);
    assert!((0.87..=1.1).contains(&ratio.goodput), "{ratio:?}");
}

#[test]
#[ignore = "slow"]
fn a_pause_is_not_congestion() {
    let keys = format!(
        "upstream: {{workers: 1, jitter: 0.2, net_ms: 3, net_jitter: 0.15, pause: [5, 0.2, 5]}}, \
         loads: [{{callers: 80, entries: 50, {QUICK}, {PATIENT}}}]"
    );
    let ratio = against_fixed(&keys, 7, 4.0..24.0);
    assert!((0.93..=1.05).contains(&ratio.goodput), "{ratio:?}");
}

/// The load is 60 % of the server's capacity.
#[test]
#[ignore = "slow"]
fn a_parallel_server_gets_all_the_batches_that_callers_need() {
    let keys = format!(
        "upstream: {{contention: {{beyond: 1, slowdown: 0.05}}, jitter: 0.2}}, \
         loads: [{{rate: 48000, entries: 5, fixed_ms: 4, entry_ms: 0.01, {PATIENT}}}]"
    );
    let ratio = against_fixed(&keys, 38, 9.0..10.0);
    assert!(ratio.p99 < 2.0, "{ratio:?}");
}

#[test]
#[ignore = "slow"]
fn a_light_load_does_not_wait_for_the_next_sync() {
    let keys = format!(
        "upstream: {{log: true, jitter: 0.37}}, \
         loads: [{{rate: 14300, entries: 5, {SYNC}, {PATIENT}}}]"
    );
    let ratio = against_fixed(&keys, 8, 4.0..8.0);
    assert!(ratio.p99 < 1.4, "{ratio:?}");
}

/// The batch must not miss the sync even if no other call waits behind it.
#[test]
#[ignore = "slow"]
fn a_full_batch_does_not_miss_a_sync() {
    let keys = format!(
        "upstream: {{log: true, jitter: 0.37}}, \
         loads: [{{callers: 160, entries: 25, {SYNC}, {PATIENT}}}]"
    );
    let ratio = against_fixed(&keys, 38, 4.0..12.0);
    assert!(ratio.goodput > 0.94, "{ratio:?}");
}

#[test]
#[ignore = "slow"]
fn a_fleet_fills_a_group_commit() {
    let keys = format!(
        "ferries: 8, upstream: {{log: true, jitter: 0.37}}, \
         loads: [{{callers: 320, entries: 50, {SYNC}, {PATIENT}}}]"
    );
    let ratio = against_fixed(&keys, 17, 8.0..12.0);
    assert!(ratio.goodput > 0.96, "{ratio:?}");
}

#[test]
#[ignore = "slow"]
fn a_long_path_is_kept_full() {
    let keys = format!(
        "max_entries: 50, upstream: {{workers: 1, jitter: 0.7, net_ms: 31, net_jitter: 0.18}}, \
         loads: [{{callers: 400, entries: 10, fixed_ms: 0.23, entry_ms: 0.045, {PATIENT}}}]"
    );
    let ratio = against_fixed(&keys, 20, 4.0..20.0);
    assert!(ratio.goodput > 0.97, "{ratio:?}");
}

#[test]
#[ignore = "slow"]
fn a_long_path_gets_only_a_short_queue() {
    let keys = format!(
        "upstream: {{workers: 1, jitter: 0.2, net_ms: 29, net_jitter: 0.07}}, \
         loads: [{{callers: 400, entries: 10, fixed_ms: 1, entry_ms: 0.005, {PATIENT}}}]"
    );
    let ratio = against_fixed(&keys, 26, 4.0..8.0);
    assert!(ratio.round_trip < 1.7, "{ratio:?}");
}

#[test]
#[ignore = "slow"]
fn a_path_that_doubles_is_soon_full_again() {
    let keys = format!(
        "upstream: {{workers: 1, jitter: 0.3, net_ms: 4, net_jitter: 0.23, failover: {{at_s: 10.2, net_ms: 10}}}}, \
         loads: [{{callers: 400, entries: 50, {QUICK}, {PATIENT}}}]"
    );
    let ratio = against_fixed(&keys, 18, 11.1..12.0);
    assert!(ratio.goodput > 0.9, "{ratio:?}");
}

#[test]
#[ignore = "slow"]
fn a_distant_new_leader_is_busy_within_two_seconds() {
    // In a closed loop, means of three seeds range from 0.90 to 0.98.
    for (calls, seeds) in [
        ("callers: 200, entries: 50", 9),
        ("rate: 2860, entries: 10", SEEDS),
    ] {
        let keys = format!(
            "max_entries: 200, \
             upstream: {{workers: 1, jitter: 0.3, net_ms: 1, net_jitter: 0.07, failover: {{at_s: 11.4, net_ms: 63}}}}, \
             loads: [{{{calls}, fixed_ms: 0.8, entry_ms: 0.01, {PATIENT}}}]"
        );
        let ratio = against_fixed_on(seeds, &keys, 26, 13.4..18.0);
        assert!(ratio.goodput > 0.92, "{calls}: {ratio:?}");
    }
}

#[test]
#[ignore = "slow"]
fn goodput_returns_after_an_election() {
    let keys = format!(
        "upstream: {{workers: 1, jitter: 0.2, net_ms: 3, net_jitter: 0.15, failover: {{at_s: 2, election_s: 1.5, net_ms: 3}}}}, \
         loads: [{{callers: 80, entries: 50, {QUICK}, {PATIENT}}}]"
    );
    let ratio = against_fixed(&keys, 7, 3.5..5.0);
    assert!(ratio.goodput > 0.9, "{ratio:?}");
}

#[test]
#[ignore = "slow"]
fn late_sidecars_keep_the_goodput() {
    let keys = format!(
        "ferries: 8, join_s: 6, upstream: {{workers: 1, jitter: 0.4}}, \
         loads: [{{callers: 320, entries: 50, {SLOWER}, {PATIENT}}}]"
    );
    let ratio = against_fixed(&keys, 1, 20.0..26.0);
    assert!(ratio.goodput > 0.95, "{ratio:?}");
}

#[test]
#[ignore = "slow"]
fn sidecars_get_their_share_beside_a_fixed_limit() {
    let keys = format!(
        "ferries: 8, upstream: {{workers: 1, jitter: 0.2, net_ms: 3, net_jitter: 0.15, apply: {{fixed_ms: 0.2, entry_ms: 0.003}}}}, \
         loads: [{{callers: 1600, entries: 20, {QUICK}, {PATIENT}}}]"
    );
    let is_first = AtomicBool::new(true);
    let limiter = || {
        if is_first.swap(false, Ordering::Relaxed) {
            anchors::fixed(2)
        } else {
            anchors::limiter("little")
        }
    };
    let mut carried = [0.0; 8];
    for batch in run(&parse(&keys, 30.0), &limiter, None, 1).batches {
        carried[batch.sidecar] += batch.calls as f64;
    }
    let least = carried[1..].iter().copied().fold(f64::INFINITY, f64::min);
    assert!(carried[0] < 1.1 * least, "{carried:?}");
}

/// The load swings between 10 % and 80 % of the capacity.
#[test]
#[ignore = "slow"]
fn callers_do_not_pile_up_in_a_crowd_whose_load_swings() {
    let keys = format!(
        "ferries: 24, upstream: {{workers: 1, jitter: 0.4}}, \
         loads: [{{rate: 1820, entries: 5, {SLOWER}, {PATIENT}}}, \
         {{rate: 12730, from_s: 4, on_s: 4, every_s: 8, entries: 5, {SLOWER}, {PATIENT}}}]"
    );
    let ratio = against_fixed(&keys, 1, 24.0..32.0);
    assert!(ratio.p99 < 2.2, "{ratio:?}");
}

/// The load is three times the capacity. Each sidecar would gain by sending more, until every reply
/// is late.
#[test]
#[ignore = "slow"]
fn an_overloaded_fleet_meets_very_short_deadlines() {
    let keys = format!(
        "ferries: 8, upstream: {{workers: 1, jitter: 0.2, net_ms: 3, net_jitter: 0.15}}, \
         loads: [{{rate: 13320, entries: 25, {QUICK}, deadline_s: 0.02}}]"
    );
    let goodput = default_rule(&keys, &(6.0..10.0)).goodput;
    let capacity = 4_440.0;
    assert!(goodput > 0.7 * capacity, "{goodput}");
}

/// The load is 1.5 times the capacity.
#[test]
#[ignore = "slow"]
fn an_overloaded_fleet_keeps_the_goodput_of_a_serial_core() {
    let keys = "ferries: 5, join_s: 5, max_entries: 500, upstream: {workers: 1, jitter: 0.35}, \
         loads: [{rate: 2760, entries: 40, fixed_ms: 2.8, entry_ms: 0.008, deadline_s: 0.25}]";
    let ratio = against_fixed(keys, 2, 20.0..30.0);
    assert!(ratio.goodput > 0.75, "{ratio:?}");
}

#[test]
#[ignore = "slow"]
fn eight_workers_are_kept_busy_with_a_short_queue() {
    let keys = format!(
        "max_entries: 32, upstream: {{workers: 8, jitter: 0.05}}, \
         loads: [{{callers: 187, entries: 8, fixed_ms: 100, {PATIENT}}}]"
    );
    let ratio = against_fixed(&keys, 8, 10.0..40.0);
    assert!(ratio.goodput > 0.97, "{ratio:?}");
    assert!(ratio.round_trip < 3.3, "{ratio:?}");
}

#[test]
#[ignore = "slow"]
fn replies_that_hang_hold_up_no_others() {
    let keys = format!(
        "upstream: {{workers: 1, jitter: 0.2, net_ms: 3, hang: {{share: 0.005, for_ms: 2000}}}}, \
         loads: [{{callers: 200, entries: 20, fixed_ms: 1.5, entry_ms: 0.01, {PATIENT}}}]"
    );
    // A fixed limit is no measure here, since it counts the batches that hang.
    let capacity = 2_000.0;
    let goodput = default_rule(&keys, &(5.0..15.0)).goodput;
    assert!(goodput > 0.9 * capacity, "{goodput}");
}

/// The server has no queue, so latency never shows its limit.
#[test]
#[ignore = "slow"]
fn refusals_leave_most_of_the_goodput() {
    let keys = format!(
        "upstream: {{workers: 16, jitter: 0.3, holds: 16}}, \
         loads: [{{callers: 160, entries: 50, fixed_ms: 10, entry_ms: 0.05, {PATIENT}}}]"
    );
    let ratio = against_fixed(&keys, 16, 5.0..15.0);
    assert!(ratio.goodput > 0.8, "{ratio:?}");
    // Refusals cost this server nothing, so goodput alone would reward flooding it.
    let record = run(&parse(&keys, 15.0), &|| anchors::limiter("little"), None, 1);
    let seen = Seen::of(&record.calls[0], 5.0, 15.0);
    assert!(seen.failed < 0.05, "{seen}");
}

/// The load is 0.6 and 3 times the capacity.
#[test]
#[ignore = "slow"]
fn calls_whose_callers_left_are_not_sent() {
    for (rate, leave_s) in [(1200, 0.005), (6000, 0.025)] {
        let keys = format!(
            "upstream: {{workers: 1, jitter: 0.1}}, loads: [\
             {{rate: {rate}, entries: 5, {RAFT}, untold: true, deadline_s: {leave_s}}}, \
             {{rate: {rate}, entries: 5, {RAFT}, deadline_s: 1}}]"
        );
        let record = run(&parse(&keys, 10.0), &|| anchors::limiter("little"), None, 1);
        let made: usize = record.calls.iter().map(Vec::len).sum();
        let sent: usize = record.batches.iter().map(|batch| batch.calls).sum();
        assert!(sent + 100 < made, "{rate}: few callers left in time");
    }
}
