//! [`Health`], the latest verdicts of one address. Its poller writes them, and the load balancer
//! reads them for each call.

use std::{collections::BTreeMap, sync::Arc};

use arc_swap::ArcSwap;
use tonic_health::pb::health_check_response::ServingStatus;

use super::source::Answer;
use crate::upstream::pool::Target;

/// What a verdict means for the load balancer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Status {
    Serving,
    NotServing,
    /// UNKNOWN or SERVICE_UNKNOWN, for a service that a client watches.
    Unknown,
}

impl Status {
    /// Returns the meaning of `answer`, or `None` if it has no bearing on calls.
    ///
    /// UNKNOWN and SERVICE_UNKNOWN count only if a client watches the service. Such a client would
    /// avoid the address (gRFC A17), while a probe may ask for a name that no server knows.
    const fn of(answer: Answer, is_watched: bool) -> Option<Self> {
        match answer {
            Answer::Verdict(ServingStatus::Serving) => Some(Self::Serving),
            Answer::Verdict(ServingStatus::NotServing) => Some(Self::NotServing),
            Answer::Verdict(_) if is_watched => Some(Self::Unknown),
            _ => None,
        }
    }
}

/// The status of each polled service at one address. Calls read it without a lock.
#[derive(Debug, Default)]
pub(crate) struct Health(ArcSwap<BTreeMap<Arc<str>, Status>>);

impl Health {
    /// Returns whether the address reports SERVING for exactly this `name`.
    pub(crate) fn is_serving(&self, name: &str) -> bool {
        self.0.load().get(name) == Some(&Status::Serving)
    }

    /// Returns whether the address reports NOT_SERVING for `service` or for the whole server.
    /// `service` may also be a method's path.
    pub(crate) fn is_not_serving(&self, service: &str) -> bool {
        self.reports(Status::NotServing, service, |_| true)
    }

    /// Returns whether the address does not know the health of a name that covers `service` and
    /// that `is_served_elsewhere`.
    pub(crate) fn is_unknown(
        &self,
        service: &str,
        is_served_elsewhere: impl Fn(&str) -> bool,
    ) -> bool {
        self.reports(Status::Unknown, service, is_served_elsewhere)
    }

    fn reports(&self, wanted: Status, service: &str, counts: impl Fn(&str) -> bool) -> bool {
        let all = self.0.load();
        all.iter()
            .any(|(name, status)| *status == wanted && covers(name, service) && counts(name))
    }

    /// Stores what `upstream` has answered for `service`, and logs a change that diverts calls.
    pub(super) fn store(
        &self,
        upstream: &Target,
        service: &Arc<str>,
        answer: Answer,
        is_watched: bool,
    ) {
        let all = self.0.load();
        let (old, new) = (all.get(service).copied(), Status::of(answer, is_watched));
        if old == new {
            return;
        }
        let mut changed = BTreeMap::clone(&all);
        match new {
            Some(status) => changed.insert(Arc::clone(service), status),
            None => changed.remove(service),
        };
        // The poller is the only writer, so no other change can be lost.
        self.0.store(Arc::new(changed));
        let ended = match old {
            Some(Status::NotServing) => Some("an endpoint no longer says NOT_SERVING"),
            Some(Status::Unknown) => Some("an endpoint no longer says that its health is unknown"),
            Some(Status::Serving) | None => None,
        };
        let begun = match new {
            Some(Status::NotServing) => {
                Some("an endpoint says NOT_SERVING, and gets no calls while another serves")
            }
            Some(Status::Unknown) => Some(
                "an endpoint does not know its health, and gets no calls while another says SERVING",
            ),
            Some(Status::Serving) | None => None,
        };
        for what in ended.into_iter().chain(begun) {
            tracing::info!(%upstream, ?service, "{what}");
        }
    }
}

/// Returns whether a verdict on `name` applies to `service`, which may also be a method's path.
fn covers(name: &str, service: &str) -> bool {
    let of_path = || Some(service.strip_prefix('/')?.split_once('/')?.0);
    name.is_empty() || name == of_path().unwrap_or(service)
}
