//! Makes a larger stream window valid as soon as ferry has announced it.
//!
//! `h2` applies its own SETTINGS only when the peer has acknowledged them. But Jetty and Tomcat use
//! a larger window first, and acknowledge it afterwards. `h2` would reset such a stream with
//! FLOW_CONTROL_ERROR. So if DATA arrives before that acknowledgement, the filter gives `h2` an
//! acknowledgement first, and later drops the peer's.
//!
//! A smaller window still waits for the peer's acknowledgement, since DATA that is under way may
//! need the old one.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering::Relaxed},
};

/// Whether `h2` awaits the acknowledgement of a larger window. A connection's `Windows` and its
/// filter share this flag, and run in the same task.
#[derive(Clone, Debug, Default)]
pub(crate) struct Announcement(Arc<AtomicBool>);

impl Announcement {
    /// Records that `h2` has accepted SETTINGS with a larger window. It sends them before it reads
    /// another frame, and so expects an acknowledgement from then on.
    pub(super) fn set(&self) {
        self.0.store(true, Relaxed);
    }

    /// Clears the flag, and returns whether it was set.
    pub(super) fn take(&self) -> bool {
        self.0.load(Relaxed) && self.0.swap(false, Relaxed)
    }
}
