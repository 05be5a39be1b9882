//! The defaults and bounds of a method's numbers, each written down once.

use std::{num::NonZeroU32, time::Duration};

use ferry_layers::batch::{Close, QueueSettings, WindowSettings};

use crate::{
    keys::{QUEUE, WINDOW},
    yaml::{Found, Section, show_duration, show_size},
};

const MAX_ENTRIES: NonZeroU32 = NonZeroU32::new(500).expect("500 is not zero");
const WINDOW_BYTES: u64 = 1 << 20;
const LINGER: Duration = Duration::from_millis(2);
const LINGER_BOUNDS: (Duration, Duration) = (Duration::from_micros(50), Duration::from_secs(10));
const MAX_WAIT: Duration = Duration::from_secs(1);
const WAIT_BOUNDS: (Duration, Duration) = (Duration::from_millis(1), Duration::from_secs(3_600));
const QUEUE_BYTES: u64 = 64 << 20;
/// What gRPC servers accept by default.
const MESSAGE_BYTES: u64 = 4 << 20;
/// What gRPC clients accept by default, for replies that each caller gets as a whole.
pub(crate) const REPLY_BYTES: u64 = 4 << 20;
/// For replies that are split: many small parts make a large reply.
pub(crate) const SPLIT_BYTES: u64 = 64 << 20;
/// The worker looks at every partition whenever it wakes, so their number is bounded.
const PARTITIONS: u64 = 1_024;
const PARTITIONS_BOUND: u64 = 65_536;
const PRIORITY_BOUND: u64 = 9;
const ENTRIES_BOUND: u64 = 100_000;
const WINDOW_BYTES_BOUNDS: (u64, u64) = (1 << 10, 256 << 20);
const QUEUE_BYTES_BOUNDS: (u64, u64) = (1 << 10, 64 << 30);
const MESSAGE_BYTES_BOUNDS: (u64, u64) = (1 << 10, 256 << 20);
pub(super) const REPLY_BYTES_BOUNDS: (u64, u64) = (1 << 10, 64 << 20);

/// The checked numbers of a method.
#[derive(Debug)]
pub(crate) struct MethodBounds {
    pub(crate) window: WindowSettings,
    pub(crate) queue: QueueSettings,
    pub(crate) priority: u8,
    /// The most partitions that may wait at once.
    pub(crate) max_partitions: usize,
    /// The most bytes that the message of one call may have.
    pub(crate) max_message_bytes: usize,
    /// Whether the file has `queue.max_wait`.
    pub(crate) has_max_wait: bool,
    /// Whether it has `max_message_bytes`.
    pub(crate) has_max_message_bytes: bool,
}

/// Reads the numbers of `method`. An invalid one is noted and replaced by its default, so that
/// the comparisons after it still make sense.
pub(super) fn read(method: &Section<'_>, found: &mut Found) -> MethodBounds {
    let window = method.part("window", &WINDOW, found);
    let queue = method.part("queue", &QUEUE, found);
    let max_entries = window.count_to("max_entries", ENTRIES_BOUND, found);
    let max_entries = max_entries.and_then(|most| NonZeroU32::new(u32::try_from(most).ok()?));
    let window_bytes = window.size_in("max_bytes", (WINDOW_BYTES, WINDOW_BYTES_BOUNDS), found);
    let bounds = self::queue(&queue, found);
    let (max_wait, queue_bytes) = (bounds.max_wait, bounds.max_bytes);
    let remedy = "for no wait at all leave the key out: with close: adaptive, calls leave at once \
                  while the upstream is idle";
    let linger = window.duration_or("linger", LINGER_BOUNDS, remedy, found);
    let linger = linger.unwrap_or(LINGER);
    let max_partitions = queue.count_to("max_partitions", PARTITIONS_BOUND, found);
    let closes = [("adaptive", Close::Adaptive), ("fixed", Close::Fixed)];
    let close = window.choice("close", &closes, found);
    // One of the two values may be a default, which has no place.
    let mut contradicts = |key, other, what: String| {
        if let Some(place) = window.node(key).or_else(|| queue.node(other)) {
            found.add::<()>(place.at, format!("{}: {what}", window.path_of(key)));
        }
    };
    // Otherwise every entry of a quiet window would be shed before the window closes.
    if linger >= max_wait {
        let (linger, wait) = (show_duration(linger), show_duration(max_wait));
        let what = format!("{linger}: must be shorter than queue.max_wait, which is {wait}");
        contradicts("linger", "max_wait", what);
    }
    let most = show_size(queue_bytes as u64);
    if window_bytes > queue_bytes {
        let bytes = show_size(window_bytes as u64);
        let what = format!("{bytes}: must be at most queue.max_bytes, which is {most}");
        contradicts("max_bytes", "max_bytes", what);
    }
    let bounds = (MESSAGE_BYTES.min(queue_bytes as u64), MESSAGE_BYTES_BOUNDS);
    let max_message_bytes = method.size_in("max_message_bytes", bounds, found);
    if max_message_bytes > queue_bytes {
        let what = format!(
            "{}: must be at most queue.max_bytes, which is {most}; raise that, or lower this",
            show_size(max_message_bytes as u64)
        );
        method.fault::<()>("max_message_bytes", what, found);
    }
    MethodBounds {
        priority: priority(method, found),
        has_max_wait: queue.node("max_wait").is_some(),
        has_max_message_bytes: method.node("max_message_bytes").is_some(),
        window: WindowSettings {
            max_entries: max_entries.unwrap_or(MAX_ENTRIES),
            max_bytes: window_bytes,
            linger,
            close: close.map_or(Close::Adaptive, |close| close.value),
        },
        queue: QueueSettings {
            max_wait,
            max_bytes: queue_bytes,
        },
        max_partitions: usize::try_from(max_partitions.unwrap_or(PARTITIONS)).unwrap_or(usize::MAX),
        max_message_bytes,
    }
}

/// Reads `max_bytes` and `max_wait` of a `queue` section.
pub(super) fn queue(queue: &Section<'_>, found: &mut Found) -> QueueSettings {
    QueueSettings {
        max_bytes: queue.size_in("max_bytes", (QUEUE_BYTES, QUEUE_BYTES_BOUNDS), found),
        max_wait: (queue.duration_in("max_wait", WAIT_BOUNDS, found)).unwrap_or(MAX_WAIT),
    }
}

/// Reads a method's `priority`; 0 if it has none.
pub(super) fn priority(method: &Section<'_>, found: &mut Found) -> u8 {
    let priority = method.count_to("priority", PRIORITY_BOUND, found);
    priority.and_then(|it| it.try_into().ok()).unwrap_or(0)
}

impl Section<'_> {
    /// Reads a number from 1 to `most`; `None` if it is absent or invalid.
    pub(super) fn count_to(&self, key: &str, most: u64, found: &mut Found) -> Option<u64> {
        let value = self.count(key, found)?.value;
        let what = match value {
            0 => "must be at least 1; leave the key out for the default".to_owned(),
            value if value > most => format!("must be at most {most}; lower it"),
            value => return Some(value),
        };
        self.fault(key, format_args!("{value}: {what}"), found)
    }

    /// Reads a number of bytes from `least` to `most`; the default if it is absent or invalid.
    pub(super) fn size_in(
        &self,
        key: &str,
        (default, (least, most)): (u64, (u64, u64)),
        found: &mut Found,
    ) -> usize {
        let bytes = self.size(key, found).map_or(default, |size| size.value);
        let what = if bytes < least {
            let (least, default) = (show_size(least), show_size(default));
            format!("must be at least {least}; leave the key out for {default}")
        } else if bytes > most {
            format!("must be at most {}; lower it", show_size(most))
        } else {
            return usize::try_from(bytes).unwrap_or(usize::MAX);
        };
        self.fault::<()>(key, format_args!("{}: {what}", show_size(bytes)), found);
        usize::try_from(default).unwrap_or(usize::MAX)
    }

    /// Reads a duration within `bounds`; `None` if it is absent or invalid.
    pub(super) fn duration_in(
        &self,
        key: &str,
        bounds: (Duration, Duration),
        found: &mut Found,
    ) -> Option<Duration> {
        self.duration_or(key, bounds, "leave the key out for the default", found)
    }

    /// The same, with the `remedy` for a value that is too short.
    fn duration_or(
        &self,
        key: &str,
        (least, most): (Duration, Duration),
        remedy: &str,
        found: &mut Found,
    ) -> Option<Duration> {
        let value = self.duration(key, found)?.value;
        let what = if value < least {
            format!("must be at least {}; {remedy}", show_duration(least))
        } else if value > most {
            format!("must be at most {}; shorten it", show_duration(most))
        } else {
            return Some(value);
        };
        self.fault(key, format_args!("{}: {what}", show_duration(value)), found)
    }
}
