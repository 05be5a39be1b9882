//! Encodes and decodes sessions and subscriptions for tests as RobustMQ stores them, with bincode.

use serde::{Deserialize, Serialize};

/// A stored session. Since RobustMQ v0.3.4, a tenant precedes these fields.
#[derive(Default, Deserialize, Serialize)]
pub(crate) struct Session {
    pub(crate) client_id: String,
    expiry: u64,
    has_will: bool,
    will_delay: Option<u64>,
    created: u64,
    persists: bool,
    /// The connection, the broker, and the times of reconnecting and disconnecting.
    connection: [Option<u64>; 4],
}

/// A stored subscription. Since RobustMQ v0.3.4, a tenant precedes these fields.
#[derive(Default, Deserialize, Serialize)]
pub(crate) struct Subscription {
    client_id: String,
    path: String,
    broker: u64,
    protocol: Choice,
    /// The path, QoS, no local, preserve retain and retain handling.
    filter: (String, Choice, bool, bool, Choice),
    packet: u16,
    properties: Option<Properties>,
    created: u64,
}

type Properties = (Option<u64>, Vec<(String, String)>);

#[derive(Default, Deserialize, Serialize)]
enum Choice {
    #[default]
    First,
    Second,
    Third,
}

/// Encodes a session in the layout before v0.3.4, which has no tenant. If `expiry` is 0, a newer
/// server may decode it into garbage instead of failing.
pub(crate) fn old_session(client_id: &str, expiry: u64) -> Vec<u8> {
    let session = Session {
        client_id: client_id.into(),
        expiry,
        connection: [Some(7), Some(1), Some(0), None],
        ..Session::default()
    };
    bincode::serialize(&session).unwrap()
}

pub(crate) fn session(client_id: &str) -> Vec<u8> {
    with_tenant(&old_session(client_id, 30))
}

pub(crate) fn old_subscription(client_id: &str) -> Vec<u8> {
    let subscription = Subscription {
        client_id: client_id.into(),
        path: "a/b".into(),
        protocol: Choice::Third,
        filter: ("a/b".into(), Choice::Second, true, false, Choice::First),
        properties: Some((Some(9), vec![("k".into(), "ü".into())])),
        ..Subscription::default()
    };
    bincode::serialize(&subscription).unwrap()
}

pub(crate) fn subscription(client_id: &str) -> Vec<u8> {
    with_tenant(&old_subscription(client_id))
}

fn with_tenant(value: &[u8]) -> Vec<u8> {
    [&bincode::serialize("default").unwrap(), value].concat()
}

/// Decodes `value` as a server since v0.3.4 does, and drops the tenant. Returns `None` if that
/// fails.
pub(crate) fn decode<T: for<'a> Deserialize<'a>>(value: &[u8]) -> Option<T> {
    let (_tenant, decoded): (String, T) = bincode::deserialize(value).ok()?;
    Some(decoded)
}
