//! Reconciles `guards.max_connections` with the process's limit on open files.
//!
//! A process usually starts with a low soft limit, for the sake of programs that cannot handle
//! more, and may raise it up to the hard limit. [`raise_limit`] does that. If the limit is still
//! too low, [`fit_to_limit`] lowers the guard instead.

use ferry_policy::{Guards, Policy};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// The file descriptors that are reserved for everything except clients' connections: connections
/// to the upstream and to the admin address, and data files.
const RESERVED: usize = 1_024;

/// Returns how many file descriptors `policy` needs per unit of `guards.max_connections`. The guard
/// applies to each listener separately. HTTP/1 doubles the number, because each such request has
/// its own socket to the upstream.
pub(crate) fn per_connection(policy: &Policy) -> usize {
    policy.listen.len() * (1 + usize::from(policy.upstream.http1))
}

/// Raises the soft limit as far as `guards` need, given `files` descriptors per connection. Logs a
/// warning if it cannot be raised that far.
pub(crate) fn raise_limit(files: usize, guards: &Guards) {
    let needed = guards.most_open().saturating_mul(files);
    let needed = u64::try_from(needed.saturating_add(RESERVED)).unwrap_or(u64::MAX);
    let limit = getrlimit(Resource::Nofile);
    let Some(more) = needed_limit(limit, needed) else {
        return;
    };
    let set = setrlimit(Resource::Nofile, more);
    let now = if set.is_ok() { more } else { limit };
    if let Some(now) = now.current.filter(|now| *now < needed) {
        let most = fit_to(now, files, guards).max_connections;
        tracing::warn!(
            "this process may open {now} files, but guards.max_connections needs {needed}, \
             everything else included: each listener takes only {most} connections; raise the \
             limit (ulimit -n, LimitNOFILE) or lower the guard"
        );
    }
}

/// Returns `guards` with `max_connections` lowered to fit the current limit. Otherwise clients
/// could use up the descriptors, and a Raft group that fails to open a file stops permanently.
pub(super) fn fit_to_limit(files: usize, guards: &Guards) -> Guards {
    match getrlimit(Resource::Nofile).current {
        Some(limit) => fit_to(limit, files, guards),
        None => guards.clone(),
    }
}

/// Lowers `max_connections` in `guards` to fit this `limit` of open files. `RESERVED` descriptors
/// are set aside first, but never more than half of the limit.
fn fit_to(limit: u64, files: usize, guards: &Guards) -> Guards {
    let limit = usize::try_from(limit).unwrap_or(usize::MAX);
    let left = (limit - RESERVED.min(limit / 2)) / files.max(1);
    Guards {
        max_connections: guards.max_connections.min(Guards::connections_of(left)),
        ..guards.clone()
    }
}

/// Returns `limit` with its soft limit raised to `needed`, or to the hard limit if that is lower.
/// Returns `None` if the soft limit already suffices.
fn needed_limit(limit: Rlimit, needed: u64) -> Option<Rlimit> {
    limit.current.filter(|now| *now < needed)?;
    let most = limit.maximum.unwrap_or(needed);
    Some(Rlimit {
        current: Some(needed.min(most)),
        maximum: limit.maximum,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limit_is_raised_as_far_as_is_needed_and_allowed_and_never_lowered() {
        let needed_limit = |current, maximum| {
            let more = needed_limit(Rlimit { current, maximum }, 10_000)?;
            assert_eq!(more.maximum, maximum);
            more.current
        };
        assert_eq!(needed_limit(Some(1_024), Some(500_000)), Some(10_000));
        assert_eq!(needed_limit(Some(1_024), None), Some(10_000));
        assert_eq!(needed_limit(Some(1_024), Some(4_096)), Some(4_096));
        assert_eq!(needed_limit(Some(10_000), Some(500_000)), None);
        assert_eq!(needed_limit(None, None), None);
    }

    #[test]
    fn no_more_connections_are_let_in_than_leave_the_data_files_theirs() {
        let asked = Guards::default();
        for listeners in [1, 2, 3] {
            for limit in [64, 128, 1_024, 1_025, 4_096, 20_000] {
                let guards = fit_to(limit, listeners, &asked);
                let open = u64::try_from(guards.most_open() * listeners).unwrap();
                assert!(guards.max_connections > 0);
                assert!(open + 1_024.min(limit / 2) <= limit, "{limit}: {open}");
            }
        }
        assert_eq!(fit_to(1_024, 1, &asked).max_connections, 256);
        assert_eq!(fit_to(500_000, 3, &asked), asked);
    }
}
