//! Keeps a policy with `descriptors: reflection` supplied with its upstream's descriptors.

use std::{sync::Weak, time::Duration};

use arc_swap::ArcSwap;
use ferry_policy::{Policy, ReloadablePolicy};
use ferry_proxy::{accept::request::Dispatcher, pipeline::WaitForReady};
use tokio::time::{Instant, sleep};

/// How often a failed attempt is repeated, and a change of the upstream noticed.
const RETRY_EVERY: Duration = Duration::from_secs(1);
/// How often the descriptors are read again. Until then, calls with new fields are not batched.
const REFRESH_EVERY: Duration = Duration::from_secs(60);

/// Runs for ever, and does nothing while the policy has no use for reflection.
pub(super) async fn keep_reflected(
    live: &ReloadablePolicy,
    dispatcher: &Weak<ArcSwap<Dispatcher<WaitForReady>>>,
) {
    let (mut last_read, mut last_error) = (None, None);
    loop {
        let policy = live.policy();
        let reflection = policy.reflection();
        let is_fresh = |(at, upstream): &(Instant, _)| {
            at.elapsed() < REFRESH_EVERY && policy.upstream == *upstream
        };
        let is_due = reflection.is_used && !last_read.as_ref().is_some_and(is_fresh);
        let dispatcher = dispatcher.upgrade().filter(|_| is_due);
        if let Some(client) = dispatcher.and_then(|now| now.load().forward.client()) {
            match client.reflect(&reflection.headers).await {
                Ok(set) => {
                    live.reflect(set).await;
                    last_read = Some((Instant::now(), policy.upstream.clone()));
                    last_error = None;
                }
                Err(error) => warn(&policy, error.to_string(), &mut last_error),
            }
        }
        sleep(RETRY_EVERY).await;
    }
}

fn warn(policy: &Policy, error: String, last: &mut Option<String>) {
    let meanwhile = match policy.reflection().pending.is_empty() {
        true => "the descriptors read before stay in use",
        false => "all calls are forwarded until it succeeds",
    };
    if last.as_ref() != Some(&error) {
        tracing::warn!("{error}; {meanwhile}");
    }
    *last = Some(error);
}
