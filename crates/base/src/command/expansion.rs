//! Measures a command's *expansion*: the extra bytes, beyond its message, that applying it stores.
//! The store and the proxy reject writes that expand too much.
//!
//! Only offsets expand, because the key of each stored offset repeats the names of its tenant and
//! its consumer group. For example, an entry with 1,000 bytes of names and 200 offsets of 4 bytes
//! each has about 1,800 bytes, and expands by 200,000. That exceeds the limit of 100 times its
//! size.
//!
//! The limit applies to each entry, not to the message, so that a batch of acceptable calls is
//! acceptable too.

use super::{
    field::{each, last_of},
    kind::Kind,
};

/// The largest allowed ratio of an entry's expansion to its encoded size.
const RATIO_MAX: usize = 100;

/// The error for an entry that expands beyond the limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "tenant and group are stored with each offset, which makes {repeated} bytes of an entry of \
     {size}: must be at most {RATIO_MAX} times its size; use shorter names, or at most \
     {RATIO_MAX} offsets in an entry"
)]
pub struct Oversized {
    repeated: usize,
    size: usize,
}

/// The expansion of all entries of a message.
#[derive(Clone, Copy, Debug, Default)]
pub struct Expansion {
    /// The bytes that repeated names add.
    pub bytes: usize,
    /// The error for the first entry that exceeds the limit, if any does.
    pub oversized: Option<Oversized>,
}

impl Expansion {
    /// Measures the expansion of a `message` of this `kind`. Stops at the first parse error.
    pub fn of(kind: Kind, message: &[u8]) -> Self {
        let mut found = Self::default();
        if kind != Kind::SaveOffsetData {
            return found;
        }
        let walked = each(message, kind.batched_field(), |entry| {
            let [group, tenant] = last_of(entry, [1, 3])?;
            let mut repeated = 0_usize;
            let walked = each(entry, 2, |_| {
                repeated = repeated.saturating_add(group.len() + tenant.len());
                Ok(())
            });
            found.bytes = found.bytes.saturating_add(repeated);
            let oversized = Oversized::of(repeated, entry.len());
            found.oversized = found.oversized.or(oversized);
            walked
        });
        // Ignore a parse error. Applying the command stops at the error too, and reports it.
        walked.ok();
        found
    }
}

impl Oversized {
    /// Returns the error if an expansion of `repeated` bytes exceeds the limit for an entry of
    /// `size` bytes.
    pub fn of(repeated: usize, size: usize) -> Option<Self> {
        (repeated > size.saturating_mul(RATIO_MAX)).then_some(Self { repeated, size })
    }
}
