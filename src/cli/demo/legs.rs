//! Defines the legs of `ferry demo`. A *leg* is one measurement: a kind of client calls a kind of
//! Raft group, directly or through ferry. This module does no IO; [`crate::cli::demo::server`]
//! starts the servers that a leg needs.

use std::{net::SocketAddr, num::NonZeroU32, time::Duration};

use ferry_base::store_settings::Pipeline;
use ferry_load::{AfterTimeout, Deadline, Form, LoadPlan};

/// The number of concurrent callers when each call carries one session.
pub(super) const CALLERS: u32 = 2_000;
/// The number of connections that the callers share, except with a fleet.
const CONNECTIONS: u32 = 8;
/// The number of sidecars in a fleet. Each gets one client connection.
pub(super) const SIDECARS: u32 = 20;
/// The number of batches in flight when the clients batch by hand.
const BATCHERS: u32 = 20;
/// The number of sessions in each batch when the clients batch by hand.
pub(super) const HAND_BATCH: u32 = 100;
/// The size of a session's value, which stands for the state that an MQTT broker keeps for a
/// client.
const VALUE_BYTES: usize = 256;
/// The call timeout of all clients except the impatient ones.
const PATIENCE: Duration = Duration::from_secs(60);
/// The call timeout of impatient clients.
pub(super) const IMPATIENCE: Duration = Duration::from_millis(250);

/// The path by which calls reach the Raft group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Entrance {
    /// Straight to the group's node, where each call is one Raft proposal.
    Direct,
    /// Through one ferry with the default policy, which embeds the group.
    Ferry,
    /// Through [`SIDECARS`] sidecars in front of the node.
    Fleet,
    /// Through [`SIDECARS`] sidecars, and then a gateway in front of the node.
    TwoTiers,
}

/// The kind of client that generates a leg's load.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Clients {
    /// Legacy clients, which send one session in each call and have a long timeout.
    Single,
    /// Clients that were rewritten to build their own batches.
    ByHand,
    /// Legacy clients that time out after [`IMPATIENCE`] and retry.
    Impatient,
}

/// The setup of one measurement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Leg {
    /// The leg's key in the JSON output.
    pub(super) key: &'static str,
    /// The leg's name in the table and the progress lines.
    pub(super) label: &'static str,
    /// Whether the Raft group handles proposals serially or pipelines them.
    pub(super) core: Pipeline,
    /// The path by which calls reach the group.
    pub(super) entrance: Entrance,
    /// The kind of client.
    pub(super) clients: Clients,
}

/// Every leg, in the order in which they run.
pub(super) const LEGS: [Leg; 9] = [
    Leg {
        key: "before",
        label: "serial store, direct",
        core: Pipeline::Serial,
        entrance: Entrance::Direct,
        clients: Clients::Single,
    },
    Leg {
        key: "ferry",
        label: "serial store, through ferry",
        core: Pipeline::Serial,
        entrance: Entrance::Ferry,
        clients: Clients::Single,
    },
    Leg {
        key: "by_hand",
        label: "serial store, batched by hand",
        core: Pipeline::Serial,
        entrance: Entrance::Direct,
        clients: Clients::ByHand,
    },
    Leg {
        key: "pipelined",
        label: "pipelined store, through ferry",
        core: Pipeline::Full,
        entrance: Entrance::Ferry,
        clients: Clients::Single,
    },
    Leg {
        key: "direct_pipelined",
        label: "pipelined store, direct",
        core: Pipeline::Full,
        entrance: Entrance::Direct,
        clients: Clients::Single,
    },
    Leg {
        key: "before_impatient",
        label: "impatient clients, direct",
        core: Pipeline::Serial,
        entrance: Entrance::Direct,
        clients: Clients::Impatient,
    },
    Leg {
        key: "ferry_impatient",
        label: "impatient clients, through ferry",
        core: Pipeline::Serial,
        entrance: Entrance::Ferry,
        clients: Clients::Impatient,
    },
    Leg {
        key: "fleet",
        label: "serial store, 20 sidecars",
        core: Pipeline::Serial,
        entrance: Entrance::Fleet,
        clients: Clients::Single,
    },
    Leg {
        key: "fleet_gateway",
        label: "the same, with a gateway",
        core: Pipeline::Serial,
        entrance: Entrance::TwoTiers,
        clients: Clients::Single,
    },
];

impl Leg {
    /// Returns the leg's load on `target`. It ends after `count` sessions or after `duration`,
    /// whichever comes first. Impatient clients run for half of `duration`.
    pub(super) fn load(
        &self,
        target: SocketAddr,
        count: Option<u64>,
        duration: Duration,
    ) -> LoadPlan {
        let (form, batch_size, concurrency) = match self.clients {
            Clients::Single | Clients::Impatient => (Form::Legacy, 1, CALLERS),
            Clients::ByHand => (Form::Batch, HAND_BATCH, BATCHERS),
        };
        let (duration, timeout, after_timeout) = match self.clients {
            Clients::Impatient => (duration / 2, IMPATIENCE, AfterTimeout::SameSession),
            Clients::Single | Clients::ByHand => (duration, PATIENCE, AfterTimeout::NextSession),
        };
        let connections = match self.entrance {
            Entrance::Direct | Entrance::Ferry => CONNECTIONS,
            Entrance::Fleet | Entrance::TwoTiers => SIDECARS,
        };
        let nonzero = |number| NonZeroU32::new(number).expect("the legs' numbers are not zero");
        LoadPlan {
            target,
            form,
            batch_size: nonzero(batch_size),
            connections: nonzero(connections),
            concurrency: nonzero(concurrency),
            rate: None,
            count,
            duration: Some(duration),
            timeout,
            after_timeout,
            deadline: Deadline::Kept,
            value_bytes: VALUE_BYTES,
            client_id_prefix: format!("{}-", self.key),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_leg_is_a_load_that_makes_sense() {
        let target = ([127, 0, 0, 1], 1).into();
        for leg in LEGS {
            for count in [None, Some(1)] {
                let plan = leg.load(target, count, Duration::from_secs(8));
                assert!(plan.checked().is_ok(), "{leg:?}");
            }
        }
    }

    #[test]
    fn legs_that_are_compared_differ_in_one_thing() {
        let leg = |key| *LEGS.iter().find(|leg| leg.key == key).unwrap();
        for (one, other) in [
            ("before", "ferry"),
            ("before", "by_hand"),
            ("ferry", "pipelined"),
            ("pipelined", "direct_pipelined"),
            ("before", "before_impatient"),
            ("before_impatient", "ferry_impatient"),
        ] {
            let (one, other) = (leg(one), leg(other));
            let differences = u8::from(one.core != other.core)
                + u8::from(one.entrance != other.entrance)
                + u8::from(one.clients != other.clients);
            assert_eq!(differences, 1, "{one:?} {other:?}");
        }
    }
}
