//! Checks that every session acknowledged during `ferry demo` was stored. Each session is looked up
//! in the group's state and compared byte for byte. A random sample is also read back over gRPC, as
//! a client would read it.

use std::{collections::hash_map::RandomState, hash::BuildHasher, net::SocketAddr};

use anyhow::{Context, Result, ensure};
use ferry_base::proto::mqtt::{ListSessionRequest, mqtt_service_client::MqttServiceClient};
use ferry_load::{Acknowledged, Sessions};
use serde::Serialize;

/// The number of sessions that are read back over gRPC in each leg.
const SAMPLED_PER_LEG: u64 = 100;

/// The counts of sessions that were checked, and of those that were missing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub(super) struct Verified {
    /// The number of acknowledged sessions. All are looked up in the group's state.
    pub(super) acknowledged: u64,
    /// The number of sessions that were also read back over gRPC.
    pub(super) sampled: u64,
    /// The number of times that either check found a session absent or with the wrong value.
    pub(super) missing: u64,
}

impl Verified {
    /// Returns the field-by-field sum of both results.
    pub(super) fn and(self, other: Self) -> Self {
        Self {
            acknowledged: self.acknowledged + other.acknowledged,
            sampled: self.sampled + other.sampled,
            missing: self.missing + other.missing,
        }
    }
}

/// A checklist of the acknowledged sessions, which is ticked off during one scan of the group's
/// state.
#[derive(Debug)]
pub(super) struct Roll<'a> {
    sessions: &'a Sessions,
    acknowledged: &'a Acknowledged,
    present: Acknowledged,
}

impl<'a> Roll<'a> {
    /// Creates a checklist on which no session has been found yet.
    pub(super) fn new(sessions: &'a Sessions, acknowledged: &'a Acknowledged) -> Self {
        Self {
            sessions,
            acknowledged,
            present: Acknowledged::default(),
        }
    }

    /// Records that the state holds `value` under `client_id`. The session counts as found if it
    /// was acknowledged and the value is correct.
    pub(super) fn call(&mut self, client_id: &[u8], value: &[u8]) {
        if let Some(number) = self.sessions.number(client_id)
            && self.acknowledged.contains(number)
            && self.sessions.value(number) == value
        {
            self.present.insert(number);
        }
    }

    /// Returns the number of acknowledged sessions that have not been found.
    pub(super) fn missing(&self) -> u64 {
        self.acknowledged.total() - self.present.total()
    }
}

/// Reads a random sample of the `acknowledged` sessions back from `server`, and counts those that
/// are missing or have the wrong value.
///
/// # Errors
/// Fails if connecting or a call fails, or if a reply lists more than two sessions.
pub(super) async fn read_back(
    server: SocketAddr,
    sessions: &Sessions,
    acknowledged: &Acknowledged,
) -> Result<Verified> {
    let mut client = MqttServiceClient::connect(format!("http://{server}"))
        .await
        .with_context(|| format!("{server}: no connection to read sessions back"))?;
    let dice = RandomState::new();
    let mut throws = 0_u64;
    let sample = acknowledged.sample(SAMPLED_PER_LEG, || {
        throws += 1;
        dice.hash_one(throws)
    });
    let mut verified = Verified {
        sampled: sample.len() as u64,
        ..Verified::default()
    };
    for number in sample {
        let client_id = sessions.client_id(number);
        let request = ListSessionRequest {
            client_id: client_id.clone(),
            tenant: String::new(),
        };
        let listed = client.list_session(request).await;
        let mut listed = listed
            .with_context(|| format!("{server}: ListSession {client_id}"))?
            .into_inner();
        let mut values = Vec::new();
        while let Some(reply) = listed
            .message()
            .await
            .with_context(|| format!("{server}: ListSession {client_id}"))?
        {
            ensure!(
                values.len() < 2,
                "{server}: ListSession {client_id} lists other sessions too"
            );
            values.push(reply.session);
        }
        let found = matches!(&values[..], [value] if *value == sessions.value(number));
        verified.missing += u64::from(!found);
    }
    Ok(verified)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_roll_misses_what_is_absent_or_has_other_bytes() {
        let sessions = Sessions::new("s-", 16);
        let mut acknowledged = Acknowledged::default();
        (0..10).for_each(|number| acknowledged.insert(number));
        let mut roll = Roll::new(&sessions, &acknowledged);
        assert_eq!(roll.missing(), 10);
        // 8 is absent, and 9 has the bytes of another session. 10 was never
        // acknowledged, and sessions with another prefix do not count.
        for number in (0..8).chain([10]) {
            roll.call(
                sessions.client_id(number).as_bytes(),
                &sessions.value(number),
            );
        }
        roll.call(b"s-9", &sessions.value(8));
        roll.call(b"x-9", &sessions.value(9));
        assert_eq!(roll.missing(), 2);
        roll.call(b"s-9", &sessions.value(9));
        assert_eq!(roll.missing(), 1);
    }
}
