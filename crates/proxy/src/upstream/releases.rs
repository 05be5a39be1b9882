//! Chooses the connections on which the running proxy requests descriptors, and reads them. One
//! such pass is a *survey*. During a rollout, each connection may lead to a different release of
//! the upstream.
//!
//! A connection is *new* if descriptors have not been requested on it. An address is new if all of
//! its open connections are new.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
};

use ferry_layers::internal::lock;
use ferry_policy::Vantage;
use futures_util::future::join_all;
use http::HeaderMap;
use tokio::time::Instant;

use super::{ReflectionError, RemoteClient, origin::Origin, pool::PickedEndpoint};

/// The maximum number of new addresses that one survey reads.
const MAX_NEW_ADDRESSES: usize = 16;
/// A survey adds a new connection to an already known address only while it has chosen fewer than
/// this many connections. Behind a load balancer, each may lead to a different release.
const MAX_NEW_CONNECTIONS: usize = 8;

/// An open connection that a survey may read.
pub(super) struct Candidate {
    origin: Origin,
    vantage: Vantage,
    /// When descriptors were last requested on this connection.
    asked: Option<Instant>,
    /// The latest `asked` among the open connections to the same address.
    address_asked: Option<Instant>,
}

impl Candidate {
    /// Marks the connection as asked, which moves it to the end of the order, and returns its
    /// origin.
    pub(super) fn take_turn(&self) -> Origin {
        if let Some(connection) = self.origin.connection.upgrade() {
            *lock(&connection.reflected) = Some(Instant::now());
        }
        self.origin.clone()
    }
}

impl RemoteClient {
    /// Returns the open connections, least recently asked first. New connections thus come first,
    /// and among them those whose address was least recently asked.
    pub(super) fn candidates(&self) -> Vec<Candidate> {
        let mut by_address = HashMap::new();
        let mut all = Vec::new();
        for (picked, connection) in self.latest().connections() {
            let address = Some(picked.pool.target.to_string());
            let asked = *lock(&connection.reflected);
            let latest = by_address.entry(address.clone()).or_insert(asked);
            *latest = asked.max(*latest);
            all.push(Candidate {
                vantage: Vantage {
                    address,
                    connection: Some(connection.id),
                },
                origin: Origin {
                    picked,
                    connection: Arc::downgrade(&connection),
                },
                asked,
                address_asked: None,
            });
        }
        for candidate in &mut all {
            candidate.address_asked = by_address[&candidate.vantage.address];
        }
        all.sort_by_key(|candidate| (candidate.asked, candidate.address_asked));
        all
    }

    /// Returns the address and id of each open connection.
    pub fn vantages(&self) -> Vec<Vantage> {
        let all = self.candidates().into_iter();
        all.map(|candidate| candidate.vantage).collect()
    }

    /// Returns whether some address has only new connections, as after a replica's restart.
    pub fn has_new_address(&self) -> bool {
        self.candidates()
            .iter()
            .any(|candidate| candidate.address_asked.is_none())
    }

    /// Marks all connections as new, so that surveys read them again.
    pub fn forget_surveys(&self) {
        for (_, connection) in self.latest().connections() {
            *lock(&connection.reflected) = None;
        }
    }

    /// Reads the descriptors at each new address and on several new connections. If there are none,
    /// reads them on the least recently asked connection.
    ///
    /// With `is_search`, also reads them on a temporary connection, since a load balancer may have
    /// routed none of the pooled connections to some release.
    pub async fn survey(
        &self,
        headers: &HeaderMap,
        is_search: bool,
    ) -> Vec<Result<(Arc<[u8]>, Vantage), ReflectionError>> {
        let mut addresses = HashSet::new();
        let mut chosen = Vec::new();
        let candidates = self.candidates();
        let searched = candidates.first().filter(|_| is_search);
        let searched = searched.map(|candidate| candidate.origin.picked.clone());
        for candidate in candidates {
            let is_new_address = candidate.address_asked.is_none()
                && addresses.len() < MAX_NEW_ADDRESSES
                && addresses.insert(candidate.vantage.address.clone());
            let is_new = candidate.asked.is_none() && chosen.len() < MAX_NEW_CONNECTIONS;
            if is_new_address || is_new || chosen.is_empty() {
                chosen.push(self.read_at(candidate, headers));
            }
        }
        if chosen.is_empty() {
            let read = self.reflect_at(None, headers).await;
            return vec![read.map(|(set, _)| (set, Vantage::default()))];
        }
        let mut reads = join_all(chosen).await;
        if let Some(picked) = searched {
            reads.extend(self.read_apart(picked, headers).await.map(Ok));
        }
        reads
    }

    /// Reads the descriptors on a temporary connection to the address of `picked`.
    async fn read_apart(
        &self,
        picked: PickedEndpoint,
        headers: &HeaderMap,
    ) -> Option<(Arc<[u8]>, Vantage)> {
        let connection = picked.pool.connect_apart().await?;
        let vantage = Vantage {
            address: Some(picked.pool.target.to_string()),
            connection: None,
        };
        let origin = Origin {
            picked,
            connection: Arc::downgrade(&connection),
        };
        let (set, _) = self.reflect_at(Some(origin), headers).await.ok()?;
        Some((set, vantage))
    }

    async fn read_at(
        &self,
        mut candidate: Candidate,
        headers: &HeaderMap,
    ) -> Result<(Arc<[u8]>, Vantage), ReflectionError> {
        let was_ready = candidate.origin.ready().is_some();
        let (set, _) = self
            .reflect_at(Some(candidate.take_turn()), headers)
            .await?;
        if !was_ready || candidate.origin.ready().is_none() {
            // The requests may have gone over another connection, so the result cannot be
            // attributed to this one.
            candidate.vantage.connection = None;
        }
        Ok((set, candidate.vantage))
    }
}
