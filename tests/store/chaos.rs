//! Injects random faults into a cluster of real processes under load: nodes are killed, cut off,
//! slowed down or paused. Afterwards every node must have every acknowledged write.
//!
//! `make chaos` runs many rounds, and reports how long callers got no answer after a leader was
//! killed. `make test-all` runs each fault once. It also checks that the harness detects a *lie*: a
//! log that acknowledges writes without storing them.

use std::{env, time::Duration};

use tokio::{
    net::TcpStream,
    time::{self, Instant},
};

use crate::support::{
    WITHIN,
    faults::Rule,
    load::{Loaded, Loading},
    nodes::Nodes,
    process::Sidecar,
};
use ferry_store::crash_point;

/// The number of rounds for `make chaos`. `FERRY_CHAOS_ROUNDS` overrides it.
const ROUNDS: u32 = 30;
const NODES: [u64; 3] = [1, 2, 3];
/// Sessions that must be acknowledged while a fault lasts.
const MEANWHILE: u64 = 200;

/// A fault to inject into one node, or into all of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Deed {
    Kill,
    KillAll,
    CutOff,
    Slow,
    HoldWhatComesFrom,
    StandStill,
}

const DEEDS: [Deed; 6] = [
    Deed::Kill,
    Deed::KillAll,
    Deed::CutOff,
    Deed::Slow,
    Deed::HoldWhatComesFrom,
    Deed::StandStill,
];

/// A cluster with two groups, and a load on it through a sidecar.
struct Stage {
    nodes: Nodes,
    _sidecar: Sidecar,
    loading: Loading,
    /// The longest time without an acknowledgement, for each leader that was killed.
    silences: Vec<Duration>,
}

impl Stage {
    async fn set() -> Self {
        Self::set_with("snapshot_log_bytes: 1MiB\n", Vec::new()).await
    }

    /// Starts the nodes with these `settings`, a sidecar and a load. The nodes get the environment
    /// `variables` only on their first start.
    async fn set_with(settings: &str, variables: Vec<(String, String)>) -> Self {
        let mut nodes = Nodes::new();
        nodes.hasty = true;
        nodes.settings = format!("groups: 2\n{settings}");
        nodes.variables = variables;
        nodes.found(&NODES).await;
        nodes.variables = Vec::new();
        let sidecar = Sidecar::with_policy(&nodes.policy(NODES)).await;
        let loading = Loading::start(sidecar.address, "chaos-");
        loading.until_acknowledged(MEANWHILE).await;
        Self {
            nodes,
            _sidecar: sidecar,
            loading,
            silences: Vec::new(),
        }
    }

    /// Causes one fault at one node, and ends it again.
    async fn round(&mut self, deed: Deed, node: u64) {
        let others: Vec<u64> = NODES.into_iter().filter(|other| *other != node).collect();
        let led = match deed {
            Deed::Kill => self.nodes.leader(node).await == node,
            _ => false,
        };
        match deed {
            Deed::Kill => self.nodes.kill(node).await,
            // They are started again at once, since nothing can be acknowledged while all are dead.
            Deed::KillAll => self.kill_all_and_start_them().await,
            Deed::CutOff => self.nodes.faults().around(node, &others, Rule::Hold),
            Deed::Slow => self.nodes.faults().around(node, &others, Rule::Slow),
            Deed::HoldWhatComesFrom => others
                .iter()
                .for_each(|other| self.nodes.faults().set(node, *other, Rule::Hold)),
            Deed::StandStill => self.nodes.signal(node, "STOP").await,
        }
        let silence = longest_silence(&self.loading, MEANWHILE).await;
        self.silences.extend(led.then_some(silence));
        match deed {
            Deed::Kill => self.nodes.start(node),
            Deed::KillAll => {}
            Deed::StandStill => self.nodes.signal(node, "CONT").await,
            _ => self.nodes.faults().around(node, &others, Rule::Pass),
        }
        self.nodes.until_ready(node).await;
    }

    async fn kill_all_and_start_them(&mut self) {
        for node in NODES {
            self.nodes.kill(node).await;
        }
        NODES.into_iter().for_each(|node| self.nodes.start(node));
    }

    /// Stops the load, and lists the acknowledged sessions that each node lacks. If the nodes have
    /// not all applied the same log within `patience`, uses stale reads to see each node's own
    /// state.
    async fn roll_call(self, patience: Duration) -> RollCall {
        let loaded = self.loading.stop();
        let level = time::timeout(patience, self.nodes.until_level(&NODES));
        let level = level.await.is_ok();
        let metadata: &[_] = if level {
            &[]
        } else {
            &[("ferry-read", "stale")]
        };
        let mut missing = Vec::new();
        for node in NODES {
            // A node whose log lacks what it acknowledged may be unable to go on.
            let has_diverged = self
                .nodes
                .said(node)
                .contains("which this node has committed");
            if has_diverged || TcpStream::connect(self.nodes.address(node)).await.is_err() {
                missing.push(format!(
                    "node {node}, which said: {}",
                    self.nodes.said(node)
                ));
                continue;
            }
            let line = self.nodes.line(node).await;
            missing.extend(loaded.missing_with(metadata, &line).await);
        }
        RollCall {
            loaded,
            level,
            missing,
        }
    }
}

/// The outcome of a load.
struct RollCall {
    loaded: Loaded,
    /// Whether all nodes have applied the same log entries.
    level: bool,
    missing: Vec<String>,
}

impl RollCall {
    /// Checks that all nodes have applied the same log, as they must unless a log lies. Returns the
    /// load's result and the missing sessions.
    fn honest(self) -> (Loaded, Vec<String>) {
        assert!(self.level, "all nodes apply the same");
        (self.loaded, self.missing)
    }
}

/// Waits until `more` further sessions are acknowledged; returns the longest time without
/// an acknowledgement.
async fn longest_silence(loading: &Loading, more: u64) -> Duration {
    let (mut last, mut count) = (Instant::now(), loading.acknowledged());
    let (begin, enough, mut longest) = (last, count + more, Duration::ZERO);
    while count < enough {
        assert!(begin.elapsed() < WITHIN, "{count} of {enough} acknowledged");
        time::sleep(Duration::from_millis(1)).await;
        let now = loading.acknowledged();
        if now > count {
            longest = longest.max(last.elapsed());
            (last, count) = (Instant::now(), now);
        }
    }
    longest
}

#[tokio::test]
#[ignore = "minutes long: make chaos"]
#[allow(clippy::print_stderr)] // people run it to see the seed and the silences
async fn kills_and_cuts_at_random_cost_no_acknowledged_write() {
    let number = |name: &str| env::var(name).ok()?.parse::<u64>().ok();
    let seed = number("FERRY_CHAOS_SEED").unwrap_or_else(|| fastrand::u64(..));
    let rounds = number("FERRY_CHAOS_ROUNDS").unwrap_or(u64::from(ROUNDS));
    eprintln!("FERRY_CHAOS_SEED={seed} FERRY_CHAOS_ROUNDS={rounds}");
    let mut chance = fastrand::Rng::with_seed(seed);
    let mut stage = Stage::set().await;
    for round in 0..rounds {
        let (deed, node) = (DEEDS[chance.usize(..DEEDS.len())], chance.u64(1..=3));
        eprintln!("round {round}: {deed:?}, node {node}");
        stage.round(deed, node).await;
    }
    let mut silences = std::mem::take(&mut stage.silences);
    silences.sort_unstable();
    let (loaded, missing) = stage.roll_call(WITHIN).await.honest();
    eprintln!(
        "chaos: {} acknowledged sessions, {} missing; {} leaders killed, callers heard nothing \
         for {:?} by the median and {:?} at the longest (an election waits 1 s to 1.5 s, so two \
         are 3 s); answered otherwise: {:?}",
        loaded.acknowledged.total(),
        missing.len(),
        silences.len(),
        silences
            .get(silences.len() / 2)
            .copied()
            .unwrap_or_default(),
        silences.last().copied().unwrap_or_default(),
        loaded.errors,
    );
    assert_eq!(missing, Vec::<String>::new());
}

#[tokio::test]
#[ignore = "slow"]
async fn after_every_deed_of_the_chaos_harness_each_node_has_what_was_acknowledged() {
    let mut stage = Stage::set().await;
    for (deed, node) in DEEDS.into_iter().zip([1, 2, 3, 1, 2, 3]) {
        stage.round(deed, node).await;
    }
    let (_, missing) = stage.roll_call(WITHIN).await.honest();
    assert_eq!(missing, Vec::<String>::new());
}

#[tokio::test]
#[ignore = "slow"]
async fn the_chaos_harness_finds_a_planted_lie() {
    // From its fiftieth write on, every node's log acknowledges what it does not write. No
    // snapshot is made, because a snapshot would save those sessions after all.
    let lie = format!("{}@50", crash_point::ACKNOWLEDGE);
    let lie = vec![(crash_point::VARIABLE.to_owned(), lie)];
    let mut stage = Stage::set_with("", lie).await;
    // How many sessions share a write depends on the machine. What is acknowledged once all
    // three logs lie is in none of them; but as long as one node lives, it still knows
    // those sessions.
    for node in NODES {
        stage.nodes.until_said(node, crash_point::ACKNOWLEDGE).await;
    }
    let before = stage.loading.acknowledged();
    stage.loading.until_acknowledged(before + MEANWHILE).await;
    stage.kill_all_and_start_them().await;
    // With such gaps in their logs, the nodes may never become level again.
    let called = stage.roll_call(WITHIN / 3).await;
    let found = !called.missing.is_empty();
    assert!(found, "three logs lied, and nothing is missed");
}
