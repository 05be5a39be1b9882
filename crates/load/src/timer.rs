//! A timer with a precision of about 50 µs, by which an open loop's connections send their calls on
//! time.
//!
//! tokio's timer has a resolution of one millisecond. Calls that are sent up to a millisecond late
//! would measure the timer, not the server, whenever the server is faster than that. Linux provides
//! a `timerfd`; other systems fall back to tokio's timer.

use std::{
    io,
    task::{Context, Poll},
    time::Instant,
};

#[cfg(target_os = "linux")]
pub(super) use linux::PreciseTimer;
#[cfg(not(target_os = "linux"))]
pub(super) use portable::PreciseTimer;

#[cfg(target_os = "linux")]
mod linux {
    use std::os::fd::OwnedFd;

    use rustix::time::{
        Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create,
        timerfd_settime,
    };
    use tokio::io::unix::AsyncFd;

    use super::*;

    /// A timer that is backed by a `timerfd`.
    #[derive(Debug)]
    pub(in super::super) struct PreciseTimer {
        timer: AsyncFd<OwnedFd>,
        /// The instant for which the timer is armed, if any.
        set: Option<Instant>,
    }

    impl PreciseTimer {
        /// Creates a disarmed timer. Must be called inside a tokio runtime.
        pub(in super::super) fn new() -> io::Result<Self> {
            let flags = TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC;
            let timer = timerfd_create(TimerfdClockId::Monotonic, flags)?;
            #[expect(
                deprecated,
                reason = "its heir is unsafe, and asks for what an `OwnedFd` keeps: one open file"
            )]
            let timer = AsyncFd::new(timer)?;
            Ok(Self { timer, set: None })
        }

        /// Returns `Ready` if `moment` has passed. Otherwise arranges for the task to be woken
        /// then.
        pub(in super::super) fn poll_until(
            &mut self,
            moment: Instant,
            cx: &mut Context<'_>,
        ) -> Poll<io::Result<()>> {
            if self.set != Some(moment) {
                let now = tokio::time::Instant::now().into_std();
                let left = moment.saturating_duration_since(now);
                // Do not set a duration of zero, which would disarm the `timerfd`.
                if left.is_zero() {
                    return Poll::Ready(Ok(()));
                }
                let nothing = Timespec::default();
                let left = Itimerspec {
                    it_interval: nothing,
                    it_value: left.try_into().unwrap_or(nothing),
                };
                timerfd_settime(&self.timer, TimerfdTimerFlags::empty(), &left)?;
                self.set = Some(moment);
            }
            loop {
                let Poll::Ready(rung) = self.timer.poll_read_ready(cx)? else {
                    return Poll::Pending;
                };
                let mut rung = rung;
                let mut times = [0; 8];
                match rustix::io::read(self.timer.get_ref(), &mut times) {
                    Ok(_) => {
                        self.set = None;
                        return Poll::Ready(Ok(()));
                    }
                    // The readiness is stale: it comes from an expiry before the timer was last
                    // set.
                    Err(rustix::io::Errno::AGAIN) => rung.clear_ready(),
                    Err(error) => return Poll::Ready(Err(error.into())),
                }
            }
        }
    }
}

#[cfg(not(target_os = "linux"))]
mod portable {
    use std::{pin::Pin, time::Duration};

    use tokio::time::{Sleep, sleep};

    use super::*;

    /// A timer that is backed by tokio's `Sleep`.
    #[derive(Debug)]
    pub(in super::super) struct PreciseTimer(Pin<Box<Sleep>>);

    impl PreciseTimer {
        /// Creates a timer. Must be called inside a tokio runtime.
        pub(in super::super) fn new() -> io::Result<Self> {
            Ok(Self(Box::pin(sleep(Duration::ZERO))))
        }

        /// Returns `Ready` if `moment` has passed. Otherwise arranges for the task to be woken
        /// then.
        pub(in super::super) fn poll_until(
            &mut self,
            moment: Instant,
            cx: &mut Context<'_>,
        ) -> Poll<io::Result<()>> {
            self.0.as_mut().reset(moment.into());
            self.0.as_mut().poll(cx).map(Ok)
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{future::poll_fn, time::Duration};

    use super::*;

    #[tokio::test]
    async fn it_rings_at_its_moment_and_not_before_also_when_it_is_set_anew() {
        let mut timer = PreciseTimer::new().unwrap();
        let now = || tokio::time::Instant::now().into_std();
        let far = now() + Duration::from_secs(3_600);
        let first = poll_fn(|cx| Poll::Ready(timer.poll_until(far, cx).is_pending())).await;
        assert!(first, "an hour has not passed");
        let near = now() + Duration::from_millis(2);
        poll_fn(|cx| timer.poll_until(near, cx)).await.unwrap();
        assert!(now() >= near);
        let past = near - Duration::from_secs(1);
        poll_fn(|cx| timer.poll_until(past, cx)).await.unwrap();
    }
}
