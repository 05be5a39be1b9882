//! Makes sure that the process may open as many file descriptors as the connections need that
//! the guards admit.
//!
//! Systems start a process with a low limit, for the sake of programs that cannot handle
//! more, and let it raise that limit up to a higher one.

use ferry_policy::{Guards, Policy};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Reserved for everything but callers' connections: those to the upstream and to the admin
/// address, and data files.
const RESERVED: usize = 1_024;

/// How many files `policy` needs for each of `guards.max_connections`: one on each listener, and one
/// more for an HTTP/1 connection, whose request has a socket to the upstream for itself.
pub(crate) fn per_connection(policy: &Policy) -> usize {
    policy.listen.len() * (1 + usize::from(policy.resolve().upstream.http1))
}

/// Raises the process's limit as far as these `guards` need, at so many `files` per connection.
/// Logs a warning if that is more than the process may have.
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

/// The `guards` of each listener, with `max_connections` lowered to what the process's limit
/// leaves. Otherwise a Raft group might fail to open its files, and that stops it for good.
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

/// The limit to set instead of one that is too low for `needed`.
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
