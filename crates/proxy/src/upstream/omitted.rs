//! Finds out by reflection what it means that a replica has left a count out of a reply.
//! `pipeline/absent_count.rs` uses it.
//!
//! proto3 does not encode a 0, so a count of 0 looks the same as a reply from a release that lacks
//! the field.

use std::{
    collections::{HashMap, HashSet},
    time::Duration,
};

use ferry_layers::internal::lock;
use ferry_policy::ReloadablePolicy;
use http::HeaderMap;
use tokio::{
    sync::Mutex,
    task::spawn_blocking,
    time::{Instant, timeout_at},
};

use super::{Origin, RemoteClient};

/// How long a result is cached for its connection.
const HOLDS_FOR: Duration = Duration::from_secs(10);

/// The meaning of an absent count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Omitted {
    Zero,
    /// The replica does not have the field, or may leave it unset.
    NotReported,
    /// The replica's descriptors could not be read.
    Unknown,
}

/// The knowledge about counts that is cached for one connection.
#[derive(Debug, Default)]
pub(crate) struct Answers {
    /// The latest result and its time, by the method's path and the field's number.
    latest: Mutex<HashMap<(String, u32), (Omitted, Instant)>>,
    /// The counts that have occurred in a reply, each as the method's path and the field's number.
    counted: std::sync::Mutex<HashSet<(String, u32)>>,
}

impl Origin {
    /// Records that a reply of the method at `path` had the count with the field `number`, so this
    /// connection reaches a replica that reports it.
    pub(crate) fn on_count(&self, path: &str, number: u32) {
        if let Some(connection) = self.connection.upgrade() {
            lock(&connection.omitted.counted).insert((path.to_owned(), number));
        }
    }
}

/// A count that is absent from a reply from `origin`.
pub(crate) struct Omission {
    pub(crate) origin: Origin,
    pub(crate) path: String,
    pub(crate) number: u32,
    /// Whether a known release may not report the count. If so, a result of `NotReported` does not
    /// expire.
    pub(crate) is_expected: bool,
    /// Whether a known release omits the count when it is 0.
    pub(crate) omits_zero: bool,
}

impl Omission {
    /// Returns the meaning of the omission, or `Unknown` if it cannot be found by `until`. Batches
    /// that ask about the same connection share one lookup.
    pub(crate) async fn meaning(
        &self,
        client: &RemoteClient,
        headers: &HeaderMap,
        until: Instant,
    ) -> Omitted {
        let Some(connection) = self.origin.connection.upgrade() else {
            return Omitted::Unknown;
        };
        let field = (self.path.clone(), self.number);
        // This connection has reached a replica that reports the count, so assume 0. Reflection
        // could not disprove that: a load balancer may pick another replica for each request.
        if self.omits_zero && lock(&connection.omitted.counted).contains(&field) {
            return Omitted::Zero;
        }
        let Ok(mut answers) = timeout_at(until, connection.omitted.latest.lock()).await else {
            return Omitted::Unknown;
        };
        if let Some(&(answer, at)) = answers.get(&field)
            && (at.elapsed() < HOLDS_FOR || self.is_expected && answer == Omitted::NotReported)
        {
            return answer;
        }
        let read = timeout_at(until, self.read(client, headers)).await;
        let answer = read.ok().flatten().unwrap_or(Omitted::Unknown);
        answers.insert(field, (answer, Instant::now()));
        answer
    }

    async fn read(&self, client: &RemoteClient, headers: &HeaderMap) -> Option<Omitted> {
        // Check the connection before and after the lookup. If it cannot take calls, the lookup
        // uses another connection, and so may reach another replica.
        self.origin.ready()?;
        let read = client.reflect_at(Some(self.origin.clone()), headers);
        let (set, _) = read.await.ok()?;
        self.origin.ready()?;
        let path = self.path.clone();
        let method = spawn_blocking(move || ReloadablePolicy::reflected_method(&set, &path));
        let field = method.await.ok()??.output().get_field(self.number);
        Some(match field {
            Some(field) if !field.supports_presence() => Omitted::Zero,
            _ => Omitted::NotReported,
        })
    }
}
