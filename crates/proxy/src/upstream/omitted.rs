//! Asks a replica what it means by leaving a number out of a reply.
//!
//! proto3 does not encode a 0, so the reply looks like that of a release without the field.

use std::{
    collections::{HashMap, HashSet},
    time::Duration,
};

use ferry_layers::lock::lock;
use ferry_policy::ReloadablePolicy;
use http::HeaderMap;
use tokio::{
    sync::Mutex,
    task::spawn_blocking,
    time::{Instant, timeout_at},
};

use super::{Origin, RemoteClient};

/// How long an answer holds for its connection.
const HOLDS_FOR: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Omitted {
    Zero,
    /// The replica does not have the field, or may leave it unset.
    NotReported,
    /// Its descriptors could not be read.
    Unknown,
}

/// What one connection has shown.
#[derive(Debug, Default)]
pub(crate) struct Answers {
    /// By the method's path and the field's number.
    latest: Mutex<HashMap<(String, u32), (Omitted, Instant)>>,
    /// The counts that replies have had, each by the method's path and the field's number.
    counted: std::sync::Mutex<HashSet<(String, u32)>>,
}

impl Origin {
    /// A reply of the method at `path` had the count `number`, so this connection reaches a replica that has it.
    pub(crate) fn on_count(&self, path: &str, number: u32) {
        if let Some(connection) = self.connection.upgrade() {
            lock(&connection.omitted.counted).insert((path.to_owned(), number));
        }
    }
}

/// A field that a reply from `origin` has left out.
pub(crate) struct Omission {
    pub(crate) origin: Origin,
    pub(crate) path: String,
    pub(crate) number: u32,
    /// Whether a known release does not report it. An answer that says the same then does not expire.
    pub(crate) is_expected: bool,
    /// Whether a known release encodes no 0 for it.
    pub(crate) omits_zero: bool,
}

impl Omission {
    /// Batches that wait for the same connection share one answer.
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
        // A balancer may pick a replica for each request, so no read could show that none of them counts.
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
        // Unless the connection takes calls throughout, another replica may answer.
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
