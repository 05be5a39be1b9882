//! Decides when to probe a silent upstream, and when its connection counts as dead. It uses no
//! clock or IO: the connection's driver calls [`Liveness::look`] at a fixed period, and each such
//! call is a *tick*.
//!
//! gRPC servers close a connection after three PINGs between which they sent nothing (gRFC A8).
//! They must also acknowledge SETTINGS, and most do not count those. So by default, a connection in
//! use is probed with SETTINGS after 8 s of silence, and with a PING after 10 s. It is dead if the
//! PING is still unanswered 20 s later. Unanswered SETTINGS never close it, since a server may
//! delay the acknowledgement until its next write.
//!
//! Tomcat counts both kinds of frame, and closes a connection after about ten that no calls make up
//! for. So each answered probe uses up one of an *allowance* of three. A new call restores one, and
//! so do a stream's later messages, and a client's keepalive PING, which the server would have got
//! without ferry. While the allowance is used up, the silence is not counted.
//!
//! If the policy sets `keep_alive`, a connection with open calls is instead pinged at that
//! interval, even if it is not silent. The interval is also the timeout for the answer.

use std::time::Duration;

/// The silence after which SETTINGS are sent.
const SETTINGS_AFTER: Duration = Duration::from_secs(8);
/// The silence after which a PING is sent.
const PING_AFTER: Duration = Duration::from_secs(10);
/// The timeout for a PING's answer, unless the policy sets `keep_alive`.
const PATIENCE: Duration = Duration::from_secs(20);
/// The initial and the largest allowance of probes. A call restores only one, since that is all
/// that Tomcat forgives for a stream that gets one message and is then cancelled.
const ALLOWANCE: u32 = 3;
/// After a new call, this many ticks with messages restore nothing. They may bring only the headers
/// and the one message that the call itself has accounted for.
const ACCOUNTED_TICKS: u32 = 2;
/// How many PINGs servers tolerate without having sent HEADERS or DATA in between.
const FREE_PINGS: u32 = 2;
/// The interval between further PINGs. Servers tolerate one every five minutes while calls are
/// open.
const FURTHER_PINGS: Duration = Duration::from_secs(310);

/// The action that is due: send SETTINGS, send a PING, or close the dead connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Probe {
    Settings,
    Ping,
    Dead,
}

/// The state of a connection at one tick.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Look {
    /// The total number of bytes received.
    pub(super) bytes: u64,
    /// The total number of HEADERS and DATA frames received.
    pub(super) messages: u64,
    /// Whether the connection has open calls.
    pub(super) carries: bool,
    /// Whether a call has started since the last tick.
    pub(super) has_new_call: bool,
    /// Whether a client of the connection has sent a keepalive PING since the last tick.
    pub(super) has_keepalive: bool,
    /// Whether a PING is still unanswered.
    pub(super) is_pinging: bool,
    /// The policy's `keep_alive`, including any doubling.
    pub(super) written: Option<Duration>,
}

/// Tracks the liveness of one connection.
#[derive(Debug, Default)]
pub(super) struct Liveness {
    period: Duration,
    last: Look,
    /// Whether a call has been open since the upstream last sent anything.
    is_in_use: bool,
    /// How long the upstream has been silent while the connection was in use. With `keep_alive`,
    /// the time since the last PING was answered.
    silence: Duration,
    /// How much of [`ALLOWANCE`] is used up.
    spent: u32,
    /// The number of ticks with HEADERS or DATA frames since the last new call.
    message_ticks: u32,
    /// How long the outstanding PING has been unanswered.
    waited: Option<Duration>,
    /// The number of PINGs since the last HEADERS or DATA frame.
    pings: u32,
    since_ping: Duration,
    /// The `keep_alive` that applied when the last PING was sent.
    written: Option<Duration>,
}

impl Liveness {
    /// Creates the tracker for a policy whose `keep_alive` is `written`.
    pub(super) fn new(written: Option<Duration>) -> Self {
        Self {
            period: written.map_or(Duration::from_secs(1), |time| time / 16),
            ..Self::default()
        }
    }

    /// Returns the interval at which [`Self::look`] must be called.
    pub(super) const fn period(&self) -> Duration {
        self.period
    }

    /// Returns the `keep_alive` that applied to the last PING; `None` before the first PING, or if
    /// the policy sets none.
    pub(super) const fn written(&self) -> Option<Duration> {
        self.written
    }

    /// Advances the time by one period, and returns the action that is due in the state `now`.
    pub(super) fn look(&mut self, now: Look) -> Option<Probe> {
        let last = std::mem::replace(&mut self.last, now);
        self.since_ping += self.period;
        if now.has_new_call {
            self.message_ticks = 0;
        }
        let has_message = now.messages != last.messages;
        if has_message {
            self.pings = 0;
            self.message_ticks = self.message_ticks.saturating_add(1);
        }
        let is_heard = match now.written {
            Some(_) => self.waited.is_some() && !now.is_pinging,
            None => now.bytes != last.bytes,
        };
        self.is_in_use = self.is_in_use && !is_heard || now.carries || now.has_new_call;
        if is_heard && now.written.is_none() && self.silence >= SETTINGS_AFTER {
            self.spent += 1;
        }
        let has_later_message = has_message && self.message_ticks > ACCOUNTED_TICKS;
        if now.has_new_call || now.has_keepalive || has_later_message {
            self.spent = self.spent.saturating_sub(1);
        }
        if is_heard {
            (self.silence, self.waited) = (Duration::ZERO, None);
            return None;
        }
        if let Some(waited) = &mut self.waited {
            *waited += self.period;
            return (*waited >= self.written.unwrap_or(PATIENCE)).then_some(Probe::Dead);
        }
        if self.is_in_use && self.spent < ALLOWANCE || now.written.is_some() {
            self.silence += self.period;
        }
        let may_ping = self.pings < FREE_PINGS || now.carries && self.since_ping >= FURTHER_PINGS;
        let is_due = match now.written {
            Some(time) => self.silence >= time && now.carries,
            None if self.silence == SETTINGS_AFTER => return Some(Probe::Settings),
            None => self.silence >= PING_AFTER && may_ping,
        };
        is_due.then(|| {
            self.pings = self.pings.saturating_add(1);
            self.since_ping = Duration::ZERO;
            (self.waited, self.written) = (Some(Duration::ZERO), now.written);
            Probe::Ping
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates a connection for `seconds`, and returns each probe with the second in which it was
    /// due. Each second, `server` gets the previous second's probe and may change the connection's
    /// state.
    fn probes(
        seconds: u32,
        mut server: impl FnMut(u32, Option<Probe>, &mut Look),
    ) -> Vec<(u32, Probe)> {
        let (mut liveness, mut look) = (Liveness::new(None), Look::default());
        let (mut all, mut last) = (Vec::new(), None);
        for second in 1..=seconds {
            server(second, last, &mut look);
            last = liveness.look(look);
            all.extend(last.map(|probe| (second, probe)));
            if last == Some(Probe::Dead) {
                break;
            }
        }
        all
    }

    #[test]
    fn an_idle_connection_is_left_alone_and_a_dead_one_is_closed_30_s_after_its_next_call() {
        let one_short_call = |second, _, look: &mut Look| look.has_new_call = second == 101;
        assert_eq!(
            probes(1_000, one_short_call),
            [
                (108, Probe::Settings),
                (110, Probe::Ping),
                (130, Probe::Dead)
            ]
        );
    }

    #[test]
    fn a_silent_stream_gets_three_probes_and_one_for_each_new_call() {
        let all = probes(4_000, |second, probe, look| {
            look.carries = true;
            look.has_new_call = [1, 1_000, 2_000].contains(&second);
            look.bytes += u64::from(probe.is_some() && second < 1_500);
        });
        let mut expected = Vec::from([8, 17, 26, 1_007, 2_007].map(|at| (at, Probe::Settings)));
        expected.extend([(2_009, Probe::Ping), (2_029, Probe::Dead)]);
        assert_eq!(all, expected);
    }

    #[test]
    fn messages_use_up_no_allowance() {
        let all = probes(1_000, |second, _, look| {
            look.carries = true;
            look.bytes += u64::from(second % 5 == 0 && second <= 500);
        });
        assert_eq!(all.last(), Some(&(530, Probe::Dead)));
    }

    #[test]
    fn a_stream_with_rare_messages_still_notices_a_dead_path() {
        for pause in [10, 20, 60] {
            let all = probes(1_000, |second, probe, look| {
                let has_message = second % pause == 0 && second <= 600;
                look.carries = true;
                look.has_new_call = second == 1;
                look.messages += u64::from(has_message);
                look.bytes += u64::from(has_message || probe.is_some() && second < 600);
            });
            assert_eq!(all.last(), Some(&(630, Probe::Dead)), "{pause}");
        }
    }

    #[test]
    fn a_stream_with_keepalive_gets_no_ping_while_its_server_lives_and_ends_soon_after_it_dies() {
        let all = probes(4_000, |second, probe, look| {
            look.carries = true;
            look.has_keepalive = second % 5 == 0;
            look.bytes += u64::from(probe.is_some() && second < 3_600);
        });
        let [alive @ .., (_, Probe::Ping), (closed, Probe::Dead)] = &all[..] else {
            panic!("{all:?}");
        };
        assert!(alive.iter().all(|(_, probe)| *probe == Probe::Settings));
        assert!((3_620..3_635).contains(closed), "{closed}");
    }

    #[test]
    fn a_server_that_answers_only_pings_gets_two_and_then_one_in_five_minutes() {
        let all = probes(1_000, |second, probe, look| {
            look.carries = true;
            look.has_keepalive = true;
            look.messages += u64::from(second == 700);
            look.bytes += u64::from(probe == Some(Probe::Ping) || second == 700);
        });
        let pings = all.iter().filter(|(_, probe)| *probe != Probe::Settings);
        let pings: Vec<_> = pings.map(|(second, _)| *second).collect();
        assert_eq!(pings, [10, 21, 331, 641, 710, 721]);
    }

    #[test]
    fn a_written_time_is_both_the_pause_between_pings_and_the_wait_for_an_answer() {
        let written = Some(Duration::from_secs(16));
        let mut liveness = Liveness::new(written);
        let look = |second| Look {
            carries: true,
            is_pinging: second > 30,
            written,
            ..Look::default()
        };
        let all = (1..50).filter_map(|second| Some((second, liveness.look(look(second))?)));
        let all: Vec<_> = all.collect();
        assert_eq!(
            all,
            [(16, Probe::Ping), (33, Probe::Ping), (49, Probe::Dead)]
        );
    }
}
