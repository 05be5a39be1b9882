//! Active health checks through `grpc.health.v1`. [`poll_health`] polls one address for the load
//! balancer, and [`check_health`] asks all addresses on behalf of a client's Check.
//!
//! A *verdict* is the serving status that an address reports for a service. A *round* is one poll
//! of each service at one address. A *use* is a call, or a client's Watch, that depends on the
//! verdicts. Without uses, an address is polled only about once a minute.
//!
//! `poller.rs` takes all decisions for one address, and `driver.rs` does its IO.
//!
//! ferry keeps no Watch stream open, since a synchronous server spends a thread on each stream. The
//! policy does not say whether the upstream has a health service. So only an explicit verdict diverts
//! calls, and no call waits for the first one.

mod ask;
mod client_checks;
mod driver;
mod health;
mod messages;
mod pauses;
mod poll;
mod poller;
mod services;
mod source;
mod staleness;

use std::{sync::Arc, time::Duration};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use tokio::time::timeout;
use tonic::Code;
use tonic_health::pb::health_check_response::ServingStatus;

use self::ask::{Method, ask};
pub(super) use self::{
    client_checks::ClientChecks,
    driver::poll_health,
    health::Health,
    services::PolledServices,
    staleness::{Staleness, until_fresh},
};
use super::connection_pool::ConnectionPool;

/// How long an address has to answer a client's Check. It is below a kubelet's timeout of one
/// second.
const CHECK_TIMEOUT: Duration = Duration::from_millis(800);

/// Sends a Check for `service` to each of the `pools` that is not down, and returns the best
/// status.
///
/// Any SERVING wins. Otherwise returns `None` if some address responds without a status, for
/// example because it has no health service, or if no address responds in time.
pub(crate) async fn check_health(
    pools: Vec<Arc<ConnectionPool>>,
    service: &str,
) -> Option<ServingStatus> {
    let reachable = pools.iter().filter(|pool| pool.down().is_none());
    let mut answers: FuturesUnordered<_> = reachable
        .map(|pool| async move {
            let mut has_queued = false;
            let answer = timeout(CHECK_TIMEOUT, check(pool, service, &mut has_queued)).await;
            match answer {
                // The time ran out in ferry's own queue, so the address may well be serving.
                Err(_) if has_queued => Ok(None),
                answer => answer,
            }
        })
        .collect();
    let (mut best, mut has_silent) = (None, false);
    while let Some(answer) = answers.next().await {
        match answer {
            Ok(Some(ServingStatus::Serving)) => return Some(ServingStatus::Serving),
            Ok(Some(ServingStatus::ServiceUnknown)) if best.is_some() => {}
            Ok(Some(status)) => best = Some(status),
            Ok(None) => has_silent = true,
            Err(_) => {}
        }
    }
    if has_silent { None } else { best }
}

/// Sends one Check to the address of `pool`. Returns `None` if the call yields no status.
/// Sets `has_queued` if it has to wait for other clients' checks.
async fn check(
    pool: &ConnectionPool,
    service: &str,
    has_queued: &mut bool,
) -> Option<ServingStatus> {
    let connection = pool.connection_for_checks().await;
    let checks = &connection.client_checks;
    *has_queued = checks.is_full();
    let own = async {
        match ask(pool, &connection, Method::Check, service).await? {
            Ok(said) => Some(said),
            Err(Code::NotFound) => Some(ServingStatus::ServiceUnknown),
            Err(Code::Unavailable) => Some(ServingStatus::NotServing),
            Err(_) => None,
        }
    };
    checks.share(service, own).await
}

#[cfg(test)]
mod tests;
