//! Measures how busy the load generator's thread was, so that the report can warn if the generator,
//! and not the server, was the bottleneck.
//!
//! The times come from `/proc`, since the system call would need unsafe code. If the file is
//! missing, the report says so, because the absence of a warning would wrongly reassure the user.

use std::{fs, time::Duration};

/// A thread's cumulative scheduler times, or the difference between two readings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ThreadTime {
    /// Time spent on a core.
    pub(super) running: Duration,
    /// Time spent runnable, waiting for a core.
    pub(super) waiting: Duration,
}

impl ThreadTime {
    /// Reads the calling thread's times. Returns `None` if the system does not provide them.
    pub(super) fn now() -> Option<Self> {
        parse(&fs::read_to_string("/proc/thread-self/schedstat").ok()?)
    }

    /// Returns the times that have accumulated since the reading `earlier`.
    pub(super) fn since(self, earlier: Self) -> Self {
        Self {
            running: self.running.saturating_sub(earlier.running),
            waiting: self.waiting.saturating_sub(earlier.waiting),
        }
    }
}

/// Parses a `schedstat` line, whose fields are nanoseconds on a core, nanoseconds waiting for a
/// core, and the number of timeslices.
fn parse(line: &str) -> Option<ThreadTime> {
    let mut fields = line.split_ascii_whitespace().map(str::parse);
    let mut next = || fields.next()?.ok().map(Duration::from_nanos);
    Some(ThreadTime {
        running: next()?,
        waiting: next()?,
    })
}

/// Returns a warning if the generator's thread was running or runnable for at least 90 % of the
/// time `wall`, or if its times, `spent`, are unknown.
pub(super) fn verdict(spent: Option<ThreadTime>, wall: Duration) -> Option<String> {
    let Some(ThreadTime { running, waiting }) = spent else {
        return Some(
            "the CPU time of the load generator is not readable here (no \
             /proc/thread-self/schedstat): it may have been the limit"
                .into(),
        );
    };
    let share = |part: Duration| 100.0 * part.as_secs_f64() / wall.as_secs_f64().max(1e-9);
    let (on, off) = (share(running), share(waiting));
    if on >= 90.0 {
        Some(format!(
            "the load generator was the limit: its thread ran {on:.0} % of the time; the server \
             may be able to do more"
        ))
    } else if on + off >= 90.0 {
        Some(format!(
            "the machine was the limit: the load generator's thread ran {on:.0} % of the time \
             and waited for a core another {off:.0} %; give it a core of its own"
        ))
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spent(running: u64, waiting: u64) -> Option<ThreadTime> {
        Some(ThreadTime {
            running: Duration::from_millis(running),
            waiting: Duration::from_millis(waiting),
        })
    }

    #[test]
    fn the_kernels_line_is_read() {
        let read = parse("1500000 2500000 17\n").unwrap();
        assert_eq!(read.running, Duration::from_micros(1_500));
        assert_eq!(read.waiting, Duration::from_micros(2_500));
        assert_eq!(parse(""), None);
        assert_eq!(parse("12"), None);
    }

    #[test]
    fn a_busy_generator_is_reported_as_the_limit_and_an_idle_one_is_not() {
        let wall = Duration::from_secs(1);
        assert!(verdict(spent(950, 0), wall).unwrap().contains("ran 95 %"));
        assert!(
            verdict(spent(500, 450), wall)
                .unwrap()
                .starts_with("the machine was the limit")
        );
        assert_eq!(verdict(spent(500, 100), wall), None);
        assert!(verdict(None, wall).unwrap().contains("not readable"));
    }
}
