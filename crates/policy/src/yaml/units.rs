//! Parses and formats the sizes and durations of a policy, such as `64MiB` and `2ms`.
//!
//! A duration must have a unit: one person would read `max_wait: 1000` as a second, and another as
//! a quarter of an hour.

use std::time::Duration;

/// The units in which sizes are shown, in bytes.
const SIZES: [(&str, u64); 4] = [
    ("B", 1),
    ("KiB", 1 << 10),
    ("MiB", 1 << 20),
    ("GiB", 1 << 30),
];

/// The units in which durations are shown, in nanoseconds.
const DURATIONS: [(&str, u64); 6] = [
    ("ns", 1),
    ("us", 1_000),
    ("ms", 1_000_000),
    ("s", 1_000_000_000),
    ("m", 60 * 1_000_000_000),
    ("h", 3_600 * 1_000_000_000),
];

/// Parses a size such as `64MiB`, `1.5 MB`, `5Mi` or `4096` into bytes. Returns `None` if `text` is
/// not a size.
pub(crate) fn size(text: &str) -> Option<u64> {
    parse_size::parse_size(text).ok()
}

/// Parses a duration such as `2ms`, `1.5s` or `1m30s`. Returns `None` if `text` is not a duration.
pub fn duration(text: &str) -> Option<Duration> {
    humantime::parse_duration(text).ok()
}

/// Formats `bytes` in the largest binary unit that gives a whole number.
pub(crate) fn show_size(bytes: u64) -> String {
    show(bytes, SIZES.iter().rev())
}

/// Formats `duration` in the largest unit that gives a whole number. Above 1 ms, a duration that is
/// not a whole number of milliseconds gets decimals instead: `4.44ms`, not `4440us`.
pub(crate) fn show_duration(duration: Duration) -> String {
    if duration.is_zero() {
        return "0s".into();
    }
    let is_whole_millis = duration.subsec_nanos().is_multiple_of(1_000_000);
    if duration > Duration::from_millis(1) && !is_whole_millis {
        return format!("{duration:?}");
    }
    show(
        u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX),
        DURATIONS.iter().rev(),
    )
}

fn show<'a>(value: u64, units: impl Iterator<Item = &'a (&'a str, u64)>) -> String {
    let mut smallest = "";
    for (unit, scale) in units {
        if value >= *scale && value.is_multiple_of(*scale) {
            return format!("{}{unit}", value / scale);
        }
        smallest = unit;
    }
    format!("{value}{smallest}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_and_durations_are_read_as_people_write_them() {
        for (text, bytes) in [
            ("1MiB", 1 << 20),
            ("64 KiB", 64 << 10),
            ("0B", 0),
            ("4096", 4_096),
            ("5Mi", 5 << 20),
            ("5M", 5_000_000),
            ("1.5MiB", 3 << 19),
            ("2kB", 2_000),
            ("2KB", 2_000),
            ("1gib", 1 << 30),
        ] {
            assert_eq!(size(text), Some(bytes), "{text}");
        }
        for (text, micros) in [
            ("2ms", 2_000),
            ("0.5ms", 500),
            ("1.5s", 1_500_000),
            ("1m30s", 90_000_000),
            ("1m 30s", 90_000_000),
            ("10 s", 10_000_000),
            ("50µs", 50),
            ("2min", 120_000_000),
        ] {
            assert_eq!(
                duration(text),
                Some(Duration::from_micros(micros)),
                "{text}"
            );
        }
        assert_eq!(duration("1000"), None);
        for wrong in ["", "MiB", "-1MiB", "-1s", "1MiBs", "99999999999GiB", "9x"] {
            assert_eq!((size(wrong), duration(wrong)), (None, None), "{wrong}");
        }
    }

    #[test]
    fn what_is_shown_reads_back_as_the_same() {
        for bytes in [0, 1, 1_000, 1 << 10, 1_536, 4 << 20, 1 << 40] {
            assert_eq!(size(&show_size(bytes)), Some(bytes));
        }
        for nanos in [0, 1, 50_000, 1_500_000, 60_000_000_000, 3_600_000_000_000] {
            let time = Duration::from_nanos(nanos);
            assert_eq!(duration(&show_duration(time)), Some(time));
        }
        assert_eq!(show_size(4 << 20), "4MiB");
        assert_eq!(show_duration(Duration::from_millis(2)), "2ms");
        for text in ["500us", "4.44ms", "1500ms", "1.00444s"] {
            assert_eq!(show_duration(duration(text).unwrap()), text);
        }
    }
}
