//! Decides when to ping a client, and when to close its connection because it does not answer.
//! `lifecycle.rs` asks at each periodic check. PURE (no clock, IO or async).
//!
//! A PING queues behind the replies that the client has not read, and socket buffers can hold
//! megabytes of those. So any activity of the client restarts the timeout, and the client gets
//! extra time to read the replies.
//!
//! For example, the interval is 10 s, and a silent client has been sent 1 MiB. It is pinged after
//! 10 s. It then has another 10 s to answer, plus 16 s to read the replies.

use std::time::Duration;

/// The slowest rate at which a silent client is assumed to read, in bytes per second.
const MIN_READ_RATE: u64 = 64 << 10;
/// Cap on the extra time for reading. It equals the TCP user timeout, after which the kernel closes
/// a connection whose peer accepts no data.
const MAX_READ_TIME: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Ping,
    Close,
}

/// The state of a connection at one periodic check.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sample {
    /// The planned time since the last check. The real time would count a stall of ferry against
    /// the client.
    pub(super) elapsed: Duration,
    /// Whether a PING is unanswered. Flow control sends PINGs too, and only one can be outstanding.
    pub(super) is_pinging: bool,
    /// Whether the client has been active since the last check.
    pub(super) is_active: bool,
    /// Bytes written to the client since the connection began.
    pub(super) written_bytes: u64,
}

/// The keep-alive state of one connection.
#[derive(Debug, Default)]
pub(super) struct KeepAlive {
    /// The time since the last keep-alive PING. While that PING is unanswered, any activity of the
    /// client resets this to zero.
    waited: Duration,
    /// The number of written bytes that the client has certainly read, because it answered a PING
    /// that followed them.
    read_bytes: u64,
    pending: Option<PendingPing>,
}

/// The range in which an unanswered PING lies, as offsets into the bytes written to the client.
#[derive(Debug)]
struct PendingPing {
    min_offset: u64,
    max_offset: u64,
}

impl KeepAlive {
    pub(super) fn check(&mut self, interval: Duration, sample: Sample) -> Option<Action> {
        self.waited += sample.elapsed;
        if !sample.is_pinging
            && let Some(answered) = self.pending.take()
        {
            self.read_bytes = answered.min_offset;
        }
        let Some(ping) = &mut self.pending else {
            return self.ping_if_due(interval, sample);
        };
        if sample.is_active {
            self.waited = Duration::ZERO;
            // The client may have answered our PING. The outstanding one is then a later PING from
            // flow control, which can lie behind everything written so far.
            ping.max_offset = sample.written_bytes;
        }
        let read_time = Duration::from_secs((ping.max_offset - self.read_bytes) / MIN_READ_RATE);
        (self.waited > interval + read_time.min(MAX_READ_TIME)).then_some(Action::Close)
    }

    fn ping_if_due(&mut self, interval: Duration, sample: Sample) -> Option<Action> {
        if self.waited < interval {
            return None;
        }
        self.waited = Duration::ZERO;
        self.pending = Some(PendingPing {
            min_offset: if sample.is_pinging {
                self.read_bytes
            } else {
                sample.written_bytes
            },
            max_offset: sample.written_bytes,
        });
        Some(Action::Ping)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INTERVAL: Duration = Duration::from_secs(10);

    /// Returns the second at which a connection is closed, if it is. The client was sent
    /// `written_bytes` at the start. It answers PINGs until second `answers_until`, and is active
    /// until second `active_until`.
    fn closed_at(written_bytes: u64, answers_until: u32, active_until: u32) -> Option<u32> {
        let mut keep_alive = KeepAlive::default();
        let mut is_pinging = false;
        (1..1_000).find(|&second| {
            is_pinging &= second > answers_until;
            let sample = Sample {
                elapsed: Duration::from_secs(1),
                is_pinging,
                is_active: second <= active_until,
                written_bytes,
            };
            let action = keep_alive.check(INTERVAL, sample);
            is_pinging |= action == Some(Action::Ping);
            action == Some(Action::Close)
        })
    }

    #[test]
    fn only_a_silent_client_is_closed() {
        assert_eq!(closed_at(0, 0, 0), Some(21));
        assert_eq!(closed_at(0, 0, 500), Some(511));
        assert_eq!(closed_at(0, u32::MAX, 0), None);
    }

    #[test]
    fn only_unread_replies_extend_the_timeout() {
        assert_eq!(closed_at(1 << 20, 0, 0), Some(21 + 16));
        assert_eq!(closed_at(1 << 30, 0, 0), Some(21 + 60));
        assert_eq!(closed_at(1 << 30, 15, 0), Some(31));
    }
}
