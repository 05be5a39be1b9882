//! The store's settings that policies and node files name.

use std::time::Duration;

/// The most groups that a node opens: each needs memory and threads of its own.
pub const GROUPS_MAX: u32 = 64;

/// How many proposals may be under way in the core.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Pipeline {
    /// As many as arrive: the next one is appended while the last one syncs.
    #[default]
    Full,
    /// One: the next is taken when the last one is synced and committed, as in
    /// openraft 0.9.
    Serial,
}

/// Which threads the groups' cores run on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Runtime {
    /// The threads of the runtime that opens the groups.
    #[default]
    Shared,
    /// One thread of its own for each group.
    Dedicated,
}

/// The timing of a group's heartbeats and elections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    /// How often a leader sends a heartbeat.
    pub heartbeat: Duration,
    /// The shortest silence after which a follower stands for election.
    pub election_min: Duration,
    /// The longest such silence; each follower draws its own between the two.
    pub election_max: Duration,
}

impl Default for Timing {
    /// A silence of two seconds at the longest, as callers of a Raft store expect. `min` leaves
    /// half a second for a vote to come back, which a disk has to sync first.
    fn default() -> Self {
        Self {
            heartbeat: Duration::from_millis(100),
            election_min: Duration::from_millis(1_500),
            election_max: Duration::from_millis(2_000),
        }
    }
}
