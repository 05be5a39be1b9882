//! The task that polls the upstream's descriptors for a policy with `descriptors: reflection`.
//! `sidecar` runs it. Each read is a *survey*, which `ferry_proxy` defines in `upstream/releases.rs`.

use std::{sync::Weak, time::Duration};

use arc_swap::ArcSwap;
use ferry_policy::{Policy, ReloadablePolicy};
use ferry_proxy::{
    accept::request::Dispatcher,
    pipeline::WaitForReady,
    upstream::{ReflectionError, RemoteClient},
};
use http::HeaderMap;
use tokio::time::{Instant, sleep};

/// The interval of the polling loop, and therefore of retries after a failed read, of searches for
/// a release, and of checks for a changed upstream.
const RETRY_EVERY: Duration = Duration::from_secs(1);
/// The normal interval between two reads. Until the next read, calls with new fields are not
/// batched.
const REFRESH_EVERY: Duration = Duration::from_secs(60);
/// The interval between two reads while a rule is stopped or a rollout is under way. It also caps
/// `Schedule::gap`.
const FAST_REFRESH_EVERY: Duration = Duration::from_secs(10);
/// How long ferry searches for the release whose reply had a field that the descriptors lack. Such
/// a reply suspends merging, and a rollback can end the suspension only if that release was found.
const SEARCH_FOR: Duration = Duration::from_secs(30);

/// Decides when the descriptors are read next. It is pure: the time is an argument.
///
/// A new connection causes an early read, with a backoff, so that a fleet whose connections churn
/// reads rarely. With constant churn, reads happen after 0, 1, 2, 4, 8, 16 and 26 seconds, and then
/// every 10.
#[derive(Debug)]
struct Schedule {
    last_read: Option<Instant>,
    /// The minimum time from `last_read` to a read that a new connection causes. It doubles with
    /// each read, and is reset after `REFRESH_EVERY` without one.
    gap: Duration,
}

impl Schedule {
    const AT_ONCE: Self = Self {
        last_read: None,
        gap: Duration::ZERO,
    };

    fn is_due(&self, now: Instant, has_new_connection: bool, expects_release: bool) -> bool {
        let interval = if has_new_connection {
            self.gap
        } else if expects_release {
            FAST_REFRESH_EVERY
        } else {
            REFRESH_EVERY
        };
        self.last_read.is_none_or(|at| now >= at + interval)
    }

    fn on_read(&mut self, now: Instant) {
        let was_quiet = self.last_read.is_none_or(|at| now >= at + REFRESH_EVERY);
        self.gap = if was_quiet {
            RETRY_EVERY / 2
        } else {
            FAST_REFRESH_EVERY.min(2 * self.gap)
        };
        self.last_read = Some(now);
    }
}

/// Keeps the descriptors of `live` up to date, and never returns. Idles while the policy does not
/// use reflection.
pub(super) async fn keep_reflected(
    live: &ReloadablePolicy,
    dispatcher: &Weak<ArcSwap<Dispatcher<WaitForReady>>>,
    has_lost_field: impl Fn() -> bool,
) {
    let mut schedule = Schedule::AT_ONCE;
    // New addresses have their own backoff, so that new connections to known addresses do not delay
    // the read from a restarted replica.
    let mut for_addresses = Schedule::AT_ONCE;
    let mut upstream = live.policy().upstream.destination.clone();
    let mut last_error = None;
    let mut lost_field_at = None;
    loop {
        let policy = live.policy();
        let reflection = &policy.reflection;
        if policy.upstream.destination != upstream {
            upstream = policy.upstream.destination.clone();
            schedule = Schedule::AT_ONCE;
        }
        if reflection.is_used
            && let Some(client) = dispatcher
                .upgrade()
                .and_then(|now| now.load().forward.client())
        {
            if live.follow_rules().await {
                client.forget_surveys();
                schedule = Schedule::AT_ONCE;
            }
            let now = Instant::now();
            lost_field_at = has_lost_field().then_some(lost_field_at.unwrap_or(now));
            let is_search = live.misses_release(now.into_std())
                || lost_field_at.is_some_and(|at| now < at + SEARCH_FOR);
            let is_address_due = client.has_new_address() && for_addresses.is_due(now, true, false);
            let has_new_connection = client.reflected_connections().contains(&false);
            if is_search
                || is_address_due
                || schedule.is_due(now, has_new_connection, live.expects_release())
            {
                if client.has_new_address() {
                    for_addresses.on_read(now);
                }
                match read(live, &client, &reflection.headers, is_search).await {
                    Ok(()) => {
                        schedule.on_read(Instant::now());
                        last_error = None;
                    }
                    Err(error) => {
                        warn(&live.policy(), error.to_string(), &mut last_error);
                        schedule = Schedule::AT_ONCE;
                    }
                }
            }
        }
        sleep(RETRY_EVERY).await;
    }
}

/// Runs one survey, and passes each descriptor set to `live`, which checks the policy against it.
/// If any read failed, returns the last error.
async fn read(
    live: &ReloadablePolicy,
    client: &RemoteClient,
    headers: &HeaderMap,
    is_search: bool,
) -> Result<(), ReflectionError> {
    let mut outcome = Ok(());
    for answer in client.survey(headers, is_search).await {
        match answer {
            Ok((set, from)) => {
                let now = Instant::now().into_std();
                live.reflect(now, set, from, client.vantages()).await;
            }
            Err(error) => outcome = Err(error),
        }
    }
    outcome
}

/// Logs `error`, unless it equals the `last` one.
fn warn(policy: &Policy, error: String, last: &mut Option<String>) {
    let meanwhile = match policy.reflection.pending.is_empty() {
        true => "the descriptors read before stay in use",
        false => "all calls are forwarded until it succeeds",
    };
    if last.as_ref() != Some(&error) {
        tracing::warn!("{error}; {meanwhile}");
    }
    *last = Some(error);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reads_in_a_minute(has_new_connection: bool, expects_release: bool) -> Vec<u32> {
        let start = Instant::now();
        let mut schedule = Schedule::AT_ONCE;
        let mut reads = Vec::new();
        for second in 0..=60 {
            let now = start + second * RETRY_EVERY;
            if schedule.is_due(now, has_new_connection, expects_release) {
                schedule.on_read(now);
                reads.push(second);
            }
        }
        reads
    }

    #[test]
    fn reads_have_a_bounded_rate() {
        assert_eq!(reads_in_a_minute(false, false), [0, 60]);
        assert_eq!(reads_in_a_minute(false, true), [0, 10, 20, 30, 40, 50, 60]);
        assert_eq!(
            reads_in_a_minute(true, false),
            [0, 1, 2, 4, 8, 16, 26, 36, 46, 56]
        );
    }
}
