//! A pause for new connections from a machine that has just lost one for abuse. PURE.
//!
//! Cutting a connection protects nobody if its client is back a millisecond later: each connection
//! has a fresh allowance of everything, and its handshake is work, too. So whoever comes from the
//! same address right after a cut waits a moment before ferry reads from it. It is not refused,
//! since well-meaning clients may have that address as well: in a pod, all have.

use std::{
    collections::VecDeque,
    net::IpAddr,
    time::{Duration, Instant},
};

/// How long after a cut: no more than ten connections a second for a client that keeps one open,
/// and far less than the second that gRPC's own clients wait after a connection that failed.
pub(super) const PAUSE: Duration = Duration::from_millis(100);
/// The most cuts that are remembered. Each new connection is compared with all of them.
const CUTS: usize = 256;

/// Where a client calls from; `None` for a Unix socket, whose clients cannot be told apart.
pub(super) type Host = Option<IpAddr>;

/// The latest cuts of a listener, oldest first, each with the end of its pause.
#[derive(Debug, Default)]
pub(super) struct Cooldown(VecDeque<(Host, Instant)>);

impl Cooldown {
    /// A connection from `host` was closed for abuse.
    pub(super) fn cut(&mut self, host: Host, now: Instant) {
        if self.0.len() == CUTS {
            self.0.pop_front();
        }
        self.0.push_back((host, now + PAUSE));
    }

    /// Until when a new connection from `host` waits, if it has to.
    pub(super) fn until(&mut self, host: Host, now: Instant) -> Option<Instant> {
        while self.0.pop_front_if(|(_, until)| *until <= now).is_some() {}
        let latest = self.0.iter().rfind(|(cut, _)| *cut == host);
        latest.map(|(_, until)| *until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn host(number: u32) -> Host {
        Some(IpAddr::V4(number.into()))
    }

    #[test]
    fn only_who_comes_from_where_a_connection_was_just_cut_waits() {
        let (mut cooldown, now) = (Cooldown::default(), Instant::now());
        cooldown.cut(host(1), now);
        cooldown.cut(host(1), now + PAUSE / 2);
        assert_eq!(cooldown.until(host(2), now), None);
        assert_eq!(cooldown.until(None, now), None);
        let end = now + PAUSE / 2 + PAUSE;
        assert_eq!(cooldown.until(host(1), now + PAUSE / 2), Some(end));
        assert_eq!(cooldown.until(host(1), end), None);
    }

    #[test]
    fn any_number_of_cuts_takes_bounded_memory() {
        let (mut cooldown, now) = (Cooldown::default(), Instant::now());
        (0..10_000).for_each(|number| cooldown.cut(host(number), now));
        assert_eq!(cooldown.0.len(), CUTS);
        assert!(cooldown.until(host(9_999), now).is_some());
    }
}
