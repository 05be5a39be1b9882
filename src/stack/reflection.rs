//! Keeps a policy with `descriptors: reflection` supplied with its upstream's descriptors.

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

/// How often a failed attempt is repeated, a missing release searched for, and a change of the upstream noticed.
const RETRY_EVERY: Duration = Duration::from_secs(1);
/// How often the descriptors are read again. Until then, calls with new fields are not batched.
const REFRESH_EVERY: Duration = Duration::from_secs(60);
/// How often the descriptors are read while a rule is stopped or a rollout is under way. It is also
/// the longest gap between the reads that new connections cause: that gap doubles, so that a fleet
/// whose connections churn asks seldom.
const HURRIED_EVERY: Duration = Duration::from_secs(10);
/// How long ferry searches for the release that has sent an unknown field. Unless that release is known,
/// its rollback cannot end the suspension.
const SEARCH_FOR: Duration = Duration::from_secs(30);

/// When the descriptors are read next. PURE.
#[derive(Debug)]
struct Schedule {
    last_read: Option<Instant>,
    /// How long after that a new connection is asked.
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
            HURRIED_EVERY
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
            HURRIED_EVERY.min(2 * self.gap)
        };
        self.last_read = Some(now);
    }
}

/// Runs for ever, and does nothing while the policy has no use for reflection.
pub(super) async fn keep_reflected(
    live: &ReloadablePolicy,
    dispatcher: &Weak<ArcSwap<Dispatcher<WaitForReady>>>,
    has_lost_field: impl Fn() -> bool,
) {
    let mut schedule = Schedule::AT_ONCE;
    // New connections to known addresses must not delay the read of a restarted replica.
    let mut for_addresses = Schedule::AT_ONCE;
    let mut upstream = live.policy().upstream.clone();
    let mut last_error = None;
    let mut lost_field_at = None;
    loop {
        let policy = live.policy();
        let reflection = policy.reflection();
        if policy.upstream != upstream {
            upstream = policy.upstream.clone();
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

/// Judges the policy by each answer to one survey. Fails if any of its reads does.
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
