//! The methods of [`Section`] that read fractions, counts, sizes and durations. They apply the
//! bounds and defaults that each key declares.

use std::time::Duration;

use super::{At, Found, Section, Takes, Value, section::text, show_duration, show_size, units};

const LEAVE_OUT: &str = "leave the key out for the default";
const BOUND: &str = "a declared bound is valid";

impl Section<'_> {
    /// Reads a number from 0 to 1. Returns the default if it is absent or invalid.
    pub(crate) fn fraction(&self, key: &str, found: &mut Found) -> f64 {
        let default = self.keys.key(key).default_by(|it| it.parse().ok());
        self.written_fraction(key, found).unwrap_or(default)
    }

    /// Reads a number from 0 to 1. Returns `None` if it is absent or invalid.
    pub(crate) fn written_fraction(&self, key: &str, found: &mut Found) -> Option<f64> {
        self.asks(key, |takes| matches!(takes, Takes::Fraction));
        let written = self.read(key, "a number from 0 to 1", found, |value| {
            let number = match value {
                Value::Fraction(number) => Some(*number),
                Value::Whole(number) => u8::try_from(*number).ok().map(f64::from),
                Value::Text(text) => text.parse().ok(),
                _ => None,
            };
            number.filter(|number| (0.0..=1.0).contains(number))
        });
        written.map(|number| number.value)
    }

    /// Reads a positive integer. Returns the default if it is absent or invalid.
    pub(crate) fn count<T: TryFrom<u64>>(&self, key: &str, found: &mut Found) -> T {
        let default = self.keys.key(key).default_by(|it| it.parse().ok());
        self.written_count(key, found).unwrap_or(narrow(default))
    }

    /// Reads a positive integer. Returns `None` if it is absent or invalid.
    pub(crate) fn written_count<T: TryFrom<u64>>(&self, key: &str, found: &mut Found) -> Option<T> {
        let Takes::Count(most) = self.keys.key(key).takes else {
            panic!("{key}: is not declared as a count");
        };
        let what = match self.whole(key, found)? {
            0 => format!("0: must be at least 1; {LEAVE_OUT}"),
            value if value > most => format!("{value}: must be at most {most}; lower it"),
            value => return Some(narrow(value)),
        };
        self.fault(key, what, found)
    }

    /// Reads a non-negative integer, without applying the key's bounds.
    pub(crate) fn whole(&self, key: &str, found: &mut Found) -> Option<u64> {
        self.asks(key, |it| matches!(it, Takes::Count(_) | Takes::Version(_)));
        let whole = |value: &Value| match value {
            Value::Whole(number) => u64::try_from(*number).ok(),
            _ => None,
        };
        let number = self.read(key, "a whole number, such as 500", found, whole);
        Some(number?.value)
    }

    /// Reads a number of bytes. Returns the default if it is absent or invalid.
    pub(crate) fn size(&self, key: &str, found: &mut Found) -> usize {
        self.size_capped(key, u64::MAX, found)
    }

    /// Reads a number of bytes. Returns the smaller of the default and `cap` if it is absent or
    /// invalid. `cap` does not limit an explicit value.
    pub(crate) fn size_capped(&self, key: &str, cap: u64, found: &mut Found) -> usize {
        let Takes::Size(least, most) = self.asks(key, |_| true).takes else {
            panic!("{key}: is not declared as a size");
        };
        let default = self.keys.key(key).default_by(units::size).min(cap);
        let must_be = "a size, such as 64KiB or 1MiB";
        let size = self.read(key, must_be, found, |it| units::size(&text(it)?));
        let bytes = size.map_or(default, |size| size.value);
        let what = if bytes < units::size(least).expect(BOUND) {
            let default = show_size(default);
            format!("must be at least {least}; leave the key out for {default}")
        } else if bytes > units::size(most).expect(BOUND) {
            format!("must be at most {most}; lower it")
        } else {
            return usize::try_from(bytes).unwrap_or(usize::MAX);
        };
        self.fault::<()>(key, format_args!("{}: {what}", show_size(bytes)), found);
        narrow(default)
    }

    /// Reads a duration. Returns the default if it is absent or invalid.
    pub(crate) fn duration(&self, key: &str, found: &mut Found) -> Duration {
        self.duration_with(key, LEAVE_OUT, found)
    }

    /// Reads a duration. Returns the default if it is absent or invalid. The error for a duration
    /// that is too short suggests `remedy`.
    pub(crate) fn duration_with(&self, key: &str, remedy: &str, found: &mut Found) -> Duration {
        let default = self.keys.key(key).default_by(units::duration);
        self.bounded_duration(key, remedy, found).unwrap_or(default)
    }

    /// Reads a duration. Returns `None` if it is absent or invalid.
    pub(crate) fn written_duration(&self, key: &str, found: &mut Found) -> Option<Duration> {
        self.bounded_duration(key, LEAVE_OUT, found)
    }

    fn bounded_duration(&self, key: &str, remedy: &str, found: &mut Found) -> Option<Duration> {
        let Takes::Time(least, most) = self.asks(key, |_| true).takes else {
            panic!("{key}: is not declared as a duration");
        };
        let must_be = "a duration with its unit, such as 500us, 2ms or 10s";
        let At { value, .. } = self.read(key, must_be, found, |it| units::duration(&text(it)?))?;
        let what = if value < units::duration(least).expect(BOUND) {
            format!("must be at least {least}; {remedy}")
        } else if value > units::duration(most).expect(BOUND) {
            format!("must be at most {most}; shorten it")
        } else {
            return Some(value);
        };
        self.fault(key, format_args!("{}: {what}", show_duration(value)), found)
    }
}

fn narrow<T: TryFrom<u64>>(number: u64) -> T {
    let narrowed = T::try_from(number).ok();
    narrowed.expect("the declared range fits the type")
}
