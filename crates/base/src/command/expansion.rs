//! How much larger than its message a command is once it is applied.
//!
//! Only offsets expand: the key of each one repeats its tenant and its consumer group. The limit
//! is a ratio for each entry, so that a batch of acceptable calls is acceptable too.

use super::{
    field::{each, last_of},
    kind::Kind,
};

/// How many times its own size an entry may add by repeating its names.
const RATIO_MAX: usize = 100;

/// An entry that expands beyond the limit.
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

/// What the entries of a message expand to.
#[derive(Clone, Copy, Debug, Default)]
pub struct Expansion {
    /// The bytes that repeated names add.
    pub bytes: usize,
    /// The first entry beyond the limit.
    pub oversized: Option<Oversized>,
}

impl Expansion {
    /// Measures the expansion of a `message` of this `kind`, as far as it parses.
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
        // A fault is reported when the command is applied, which reads no further either.
        walked.ok();
        found
    }
}

impl Oversized {
    /// The error, if an entry of `size` bytes may not add `repeated` bytes.
    pub fn of(repeated: usize, size: usize) -> Option<Self> {
        (repeated > size.saturating_mul(RATIO_MAX)).then_some(Self { repeated, size })
    }
}
