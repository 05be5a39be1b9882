//! Settings of the store that policies and node files can set. They are defined here because both
//! the policy loader and the store use them.

use std::time::Duration;

/// The maximum number of Raft groups on a node. Each group needs memory and threads of its own.
pub const GROUPS_MAX: u32 = 64;

/// How many proposals a group's Raft core, openraft's main task, works on at once.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Pipeline {
    /// No limit: the next proposal is appended while the previous one is being synced.
    #[default]
    Full,
    /// One at a time: the next proposal waits until the previous one is synced and committed, as in
    /// openraft 0.9.
    Serial,
}

/// The threads on which the groups' Raft cores run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Runtime {
    /// The threads of the runtime that opens the groups.
    #[default]
    Shared,
    /// A dedicated thread for each group.
    Dedicated,
}

/// The timing of a group's heartbeats and elections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    /// How often a leader sends a heartbeat.
    pub heartbeat: Duration,
    /// The minimum election timeout: how long a follower hears nothing from its leader before it
    /// starts an election.
    pub election_min: Duration,
    /// The maximum election timeout. Each follower picks a random timeout between the minimum and
    /// this.
    pub election_max: Duration,
}

impl Default for Timing {
    /// Returns a timing under which an election starts after at most two seconds of silence, as
    /// callers of a Raft store expect. A candidate waits at least `election_min` minus half of
    /// `election_max` for votes. That is half a second here, since voters must first sync their
    /// vote to disk.
    fn default() -> Self {
        Self {
            heartbeat: Duration::from_millis(100),
            election_min: Duration::from_millis(1_500),
            election_max: Duration::from_millis(2_000),
        }
    }
}
