//! Delays new connections from a host whose connection was just *cut*, that is, closed for abuse.
//! Each listener's `Clients` has one [`Cooldown`]. PURE.
//!
//! A cut protects nobody if the client reconnects a millisecond later: each connection starts with
//! fresh allowances, and its handshake costs work too. So a new connection from the same address
//! waits briefly before ferry reads from it. It is not refused, because well-behaved clients may
//! share that address, as all clients in a pod do.

use std::{
    collections::VecDeque,
    net::IpAddr,
    time::{Duration, Instant},
};

/// How long new connections wait after a cut. A client that uses one connection at a time can then
/// open at most ten connections a second. The pause is far below the one second that gRPC clients
/// back off after a failed connection.
pub(super) const PAUSE: Duration = Duration::from_millis(100);
/// The most cuts that are remembered. Each new connection is compared with all of them.
const CUTS: usize = 256;

/// A client's IP address; `None` for a Unix socket, whose clients cannot be distinguished.
pub(super) type Host = Option<IpAddr>;

/// The latest cuts of a listener, oldest first, each with the end of its pause.
#[derive(Debug, Default)]
pub(super) struct Cooldown(VecDeque<(Host, Instant)>);

impl Cooldown {
    /// Records that a connection from `host` was closed for abuse.
    pub(super) fn cut(&mut self, host: Host, now: Instant) {
        if self.0.len() == CUTS {
            self.0.pop_front();
        }
        self.0.push_back((host, now + PAUSE));
    }

    /// Returns until when a new connection from `host` must wait, or `None` if it need not wait.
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
