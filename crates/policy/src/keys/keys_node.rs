//! The keys of a node file, each with the kind of its value and its description.

use super::{
    Keys,
    Takes::{Count, Duration, Flag, Map, OneOf, Pairs, Size, Text, Version},
    key,
};

pub(crate) static TOP: Keys = Keys::with(
    &[
        key("version", Version, "The version of the file format."),
        key("cluster", Text, "The cluster's name, equal on all nodes."),
        key("node", Count, "This node's number, unique in the cluster."),
        key(
            "data_dir",
            Text,
            "The data directory, relative to the working directory.",
        ),
        key("listen", Map(&ADDRESS), "The listener for clients."),
        key(
            "admin",
            Map(&ADMIN),
            "The listener for metrics, probes and backups.",
        ),
        key(
            "peer",
            Map(&PEER),
            "The listener for other nodes and `ferry cluster`.",
        ),
        key(
            "members",
            Pairs,
            "The founding members' peer addresses by node number, including this node's. Omit it \
             on a node that joins later.",
        ),
        key(
            "election",
            Map(&ELECTION),
            "Raft heartbeats and election timeouts.",
        ),
        key(
            "groups",
            Count,
            "The number of Raft groups, equal on all nodes. It cannot change once there is data.",
        ),
        key(
            "runtime",
            OneOf(&["shared", "dedicated"]),
            "Run the groups on the threads that serve calls (shared), or on one thread each \
             (dedicated).",
        ),
        key(
            "pipeline",
            OneOf(&["full", "serial"]),
            "Allow many proposals in flight per group (full), or one (serial).",
        ),
        key(
            "snapshot_log_bytes",
            Size,
            "The log size that triggers a snapshot. The state's size applies if that is larger.",
        ),
    ],
    &["version", "cluster", "node"],
);

pub(crate) static PEER: Keys = Keys::any_of(&[
    key("address", Text, "IP:port."),
    key(
        "tls",
        Map(&TLS),
        "PEM files for mutual TLS between nodes, relative to this file.",
    ),
]);

pub(crate) static ADDRESS: Keys = Keys::any_of(&[key("address", Text, "IP:port.")]);

pub(crate) static ADMIN: Keys = Keys::with(
    &[
        key("address", Text, "IP:port."),
        key(
            "token_file",
            Text,
            "The file with the token that remote backups require.",
        ),
    ],
    &["address"],
);

pub(crate) static TLS: Keys = Keys::any_of(&[
    key("cert", Text, "This node's certificate chain."),
    key("key", Text, "Its private key."),
    key("ca", Text, "The CA that issued all nodes' certificates."),
    key(
        "verify_clients",
        Flag,
        "Whether callers must present a certificate from that CA.",
    ),
]);

pub(crate) static ELECTION: Keys = Keys::any_of(&[
    key(
        "heartbeat",
        Duration,
        "The leader's heartbeat interval. It must exceed the longest round trip between nodes.",
    ),
    key(
        "min",
        Duration,
        "The shortest election timeout; at least three heartbeats.",
    ),
    key(
        "max",
        Duration,
        "The longest election timeout; more than min.",
    ),
]);
