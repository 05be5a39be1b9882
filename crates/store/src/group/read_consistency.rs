//! How fresh a read has to be, as its caller chooses.
//!
//! By default a read sees every write that any node acknowledged before it.
//! That costs a question to the leader, which asks a majority whether it still
//! leads. A caller that can do with less says so in its metadata. The node that
//! it asked then answers at once, from what it has itself.

use futures_util::future::join_all;
use tonic::{Request, Status};

use super::Group;

/// The metadata by which a caller says how fresh a read has to be.
const FERRY_READ: &str = "ferry-read";

/// How fresh a read has to be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadConsistency {
    /// It sees every write that was acknowledged before it.
    Linearizable,
    /// It sees what this node has applied, without asking another one.
    Stale,
}

impl ReadConsistency {
    /// Reads what the caller asks for in its metadata.
    ///
    /// # Errors
    /// INVALID_ARGUMENT if this version does not know the value.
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

    /// Waits until a read of these groups is as fresh as it has to be.
    ///
    /// # Errors
    /// UNAVAILABLE if that is not possible now; nothing was read then.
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
