//! The legs of the demonstration: which clients call through which entrance to which
//! kind of group. Pure; [`crate::cli::demo::server`] builds the servers that a leg needs.

use std::{net::SocketAddr, num::NonZeroU32, time::Duration};

use ferry_base::store_settings::Pipeline;
use ferry_load::{AfterTimeout, Deadline, Form, LoadPlan};

/// Single calls in flight.
pub(super) const CALLERS: u32 = 2_000;
/// Connections that the callers share.
const CONNECTIONS: u32 = 8;
/// The sidecars of a fleet, each with one connection of callers.
pub(super) const SIDECARS: u32 = 20;
/// Batches in flight when the clients batch by hand.
const BATCHERS: u32 = 20;
/// Sessions in each batch when the clients batch by hand.
pub(super) const HAND_BATCH: u32 = 100;
/// Bytes of a session's value: what an MQTT broker keeps of a client.
const VALUE_BYTES: usize = 256;
/// How long a patient client waits.
const PATIENCE: Duration = Duration::from_secs(60);
/// How long an impatient client waits.
pub(super) const IMPATIENCE: Duration = Duration::from_millis(250);

/// Where the clients call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Entrance {
    /// The group's own node, where each call is a proposal.
    Direct,
    /// A ferry sidecar in front of the node, with default settings.
    Ferry,
    /// [`SIDECARS`] sidecars in front of the node.
    Fleet,
    /// [`SIDECARS`] sidecars, with a gateway between them and the node.
    TwoTiers,
}

/// Who calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Clients {
    /// Old clients: one session a call, patient.
    Single,
    /// Rewritten clients: batches made by hand.
    ByHand,
    /// Old clients that give up after [`IMPATIENCE`] and try again.
    Impatient,
}

/// One leg.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Leg {
    /// Its name in the JSON.
    pub(super) key: &'static str,
    /// Its name for people.
    pub(super) label: &'static str,
    /// The kind of group that it calls.
    pub(super) core: Pipeline,
    /// Where the clients call.
    pub(super) entrance: Entrance,
    /// Who calls.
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
    /// The load of this leg on `target`: at most `count` sessions in `duration`, or in
    /// half of it for impatient clients.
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
