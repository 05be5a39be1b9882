//! The consistency level of a read, which its caller chooses in the metadata. The services in
//! `meta/` apply it.
//!
//! By default a read is linearizable: it sees every write that any node acknowledged before it.
//! That costs a request to the leader, which has a majority confirm that it still leads. With
//! `ferry-read: stale`, the node answers at once from its local state.

use futures_util::future::join_all;
use tonic::{Request, Status};

use super::Group;

/// The metadata key with which a caller chooses the consistency level.
const FERRY_READ: &str = "ferry-read";

/// How up to date a read has to be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadConsistency {
    /// The read sees every write that was acknowledged before it began.
    Linearizable,
    /// The read sees what this node has applied. No other node is asked.
    Stale,
}

impl ReadConsistency {
    /// Returns the level that the metadata of `request` asks for. The default is `Linearizable`.
    ///
    /// # Errors
    /// INVALID_ARGUMENT if the value is neither `linearizable` nor `stale`.
    pub fn of_request<T>(request: &Request<T>) -> Result<Self, Status> {
        let wish = request.metadata().get(FERRY_READ);
        match wish.map(|wish| wish.as_encoded_bytes()) {
            None | Some(b"linearizable") => Ok(Self::Linearizable),
            Some(b"stale") => Ok(Self::Stale),
            Some(other) => Err(Status::invalid_argument(format!(
                "metadata {FERRY_READ}: {}: must be linearizable or stale; leave it out for \
                 linearizable",
                other.escape_ascii()
            ))),
        }
    }

    /// Waits until `groups` can be read at this consistency level.
    ///
    /// # Errors
    /// UNAVAILABLE if a group cannot guarantee a linearizable read at the moment.
    pub async fn wait_for(self, groups: &[Group]) -> Result<(), Status> {
        if self == Self::Stale {
            return Ok(());
        }
        let waits = join_all(groups.iter().map(Group::linearize)).await;
        let fresh: Result<(), _> = waits.into_iter().collect();
        fresh.map_err(|error| Status::unavailable(error.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of_request(wish: Option<&'static str>) -> Result<ReadConsistency, Status> {
        let mut request = Request::new(());
        if let Some(wish) = wish {
            request
                .metadata_mut()
                .insert(FERRY_READ, wish.parse().unwrap());
        }
        ReadConsistency::of_request(&request)
    }

    #[test]
    fn a_read_is_linearizable_unless_its_caller_asks_for_less() {
        assert_eq!(of_request(None).unwrap(), ReadConsistency::Linearizable);
        assert_eq!(
            of_request(Some("linearizable")).unwrap(),
            ReadConsistency::Linearizable
        );
        assert_eq!(of_request(Some("stale")).unwrap(), ReadConsistency::Stale);
        let status = of_request(Some("fresh")).unwrap_err();
        assert!(status.message().contains("linearizable or stale"));
    }
}
