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
/// The same while a rule is stopped or a rollout is under way. It is also the longest gap between the reads
/// that new connections cause: that gap doubles, so that a fleet whose connections churn asks seldom.
const HURRIED_EVERY: Duration = Duration::from_secs(10);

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
) {
    let mut schedule = Schedule::AT_ONCE;
    let mut upstream = live.policy().upstream.clone();
    let mut last_error = None;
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
            let asked = client.reflected_connections();
            if schedule.is_due(
                Instant::now(),
                asked.contains(&false),
                live.expects_release(),
            ) {
                match client.reflect(&reflection.headers).await {
                    Ok(set) => {
                        live.reflect(set, asked.len()).await;
                        schedule.on_read(Instant::now());
                        last_error = None;
                    }
                    Err(error) => {
                        warn(&policy, error.to_string(), &mut last_error);
                        schedule = Schedule::AT_ONCE;
                    }
                }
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
