//! Hashes the keys of entries. The scan uses the hashes to detect duplicate keys, and sharding uses
//! them to choose an entry's group.
//!
//! Because it may decide the group, a key's hash must be the same in every process and in every
//! version of ferry.

use super::record::{self, Kind};

/// The hash's multiplier. It is odd and has about half of its bits set, so that multiplication
/// mixes every input bit.
const SPREAD: u64 = 0x9e37_79b9_7f4a_7c15;
/// XORed into the first factor of `fold`, so that an input of zero does not give a product of zero.
const SALT: u64 = 0xa076_1d64_78bd_642f;

/// The initial value of every hash.
const START: u64 = 0x2545_f491_4f6c_dd1d;

/// Returns the hash of the key that consists of `parts`, in order.
///
/// Equal keys always have equal hashes. The hash is not cryptographic: an attacker can find
/// different keys with equal hashes.
#[must_use]
pub fn key_hash<'a>(parts: impl IntoIterator<Item = &'a [u8]>) -> u64 {
    parts.into_iter().fold(START, |hash, part| {
        let (words, rest) = part.as_chunks::<8>();
        let hash = words.iter().fold(hash, |hash, word| {
            fold(hash ^ u64::from_le_bytes(*word), SPREAD)
        });
        let mut last = [0; 8];
        last[..rest.len()].copy_from_slice(rest);
        // Mix in the length, to distinguish the parts "ab", "c" from "a", "bc".
        let len = (part.len() as u64).rotate_left(32);
        fold(hash ^ u64::from_le_bytes(last), SPREAD ^ len)
    })
}

/// Multiplies `a ^ SALT` by `b | 1`, and XORs the two halves of the 128-bit product.
#[inline]
fn fold(a: u64, b: u64) -> u64 {
    let wide = u128::from(a ^ SALT) * u128::from(b | 1);
    (wide as u64) ^ ((wide >> 64) as u64)
}

/// One field of an entry's key: the slot in which the scan records the value's position, and the
/// field's kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct KeyPart {
    pub(crate) slot: u8,
    pub(crate) kind: Kind,
}

/// Returns the hash of an entry's key. `slots` holds the start and end in `buf` of each value that
/// the scan recorded.
#[inline]
pub(crate) fn of_entry(parts: &[KeyPart], slots: &[(u32, u32)], buf: &[u8]) -> u64 {
    let mut number = [0; 8];
    match parts {
        // The usual key is a single field of text or bytes.
        [one] if matches!(one.kind, Kind::Text | Kind::Bytes) => {
            let (start, end) = slots[usize::from(one.slot)];
            key_hash([&buf[start as usize..end as usize]])
        }
        parts => parts.iter().fold(START, |hash, part| {
            let (start, end) = slots[usize::from(part.slot)];
            let value = match part.kind {
                Kind::Text | Kind::Bytes => &buf[start as usize..end as usize],
                kind => canonical(kind, &buf[..end as usize], start as usize, &mut number),
            };
            fold(hash, key_hash([value]))
        }),
    }
}

/// Returns the canonical bytes of a [`number`]. Zero gives an empty slice, like an absent value.
fn canonical<'a>(kind: Kind, buf: &[u8], at: usize, out: &'a mut [u8; 8]) -> &'a [u8] {
    let value = number(kind, buf, at);
    *out = value.to_le_bytes();
    match value {
        0 => &[],
        _ => out,
    }
}

/// Returns the number at offset `at` as every decoder reads it: a varint's padding, and any bits
/// beyond the kind's width, are ignored. For a fixed-width kind, `buf` must end where the value
/// ends.
#[inline]
pub(crate) fn number(kind: Kind, buf: &[u8], at: usize) -> u64 {
    let varint = || record::varint(buf, at, at).map_or(0, |(value, _)| value);
    match kind {
        Kind::Varint32 => u64::from(varint() as u32),
        Kind::Flag => u64::from(varint() != 0),
        Kind::Varint => varint(),
        // Four bytes or eight, or none if the value is absent.
        _ => buf[at..]
            .iter()
            .rfold(0, |value, byte| value << 8 | u64::from(*byte)),
    }
}

/// The hashes of a request's keys.
#[derive(Clone, Debug, Default)]
pub(crate) enum Keys {
    /// No key was recorded.
    #[default]
    None,
    /// One key. This is the usual case, and needs no allocation.
    One(u64),
    /// One key for each of several entries.
    Many(Vec<u64>),
}

impl Keys {
    /// Returns an empty list with room for `count` keys.
    pub(crate) fn with_capacity(count: usize) -> Self {
        match count {
            ..=1 => Self::None,
            _ => Self::Many(Vec::with_capacity(count)),
        }
    }

    #[inline]
    pub(crate) fn push(&mut self, key: u64) {
        match self {
            Self::None => *self = Self::One(key),
            Self::One(first) => *self = Self::Many(vec![*first, key]),
            Self::Many(keys) => keys.push(key),
        }
    }

    pub(crate) fn as_slice(&self) -> &[u64] {
        match self {
            Self::None => &[],
            Self::One(key) => std::slice::from_ref(key),
            Self::Many(keys) => keys,
        }
    }

    /// Returns whether any hash occurs twice.
    pub(crate) fn repeat(&self) -> bool {
        let Self::Many(keys) = self else {
            return false;
        };
        let mut sorted = keys.clone();
        sorted.sort_unstable();
        sorted.windows(2).any(|pair| pair[0] == pair[1])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_has_the_same_number_in_every_version() {
        assert_eq!(key_hash([&b"client-1"[..]]), key_hash([&b"client-1"[..]]));
        let known = [
            key_hash([&b""[..]]),
            key_hash([&b"client-1"[..]]),
            key_hash([&b"tenant"[..], b"group"]),
        ];
        assert_eq!(known, KNOWN);
    }

    #[test]
    fn keys_that_differ_anywhere_have_different_numbers() {
        let mut seen = std::collections::BTreeSet::new();
        for len in 0..40 {
            for at in 0..len {
                let mut key = vec![0_u8; len];
                key[at] = 1;
                assert!(seen.insert(key_hash([&key[..]])), "{len} {at}");
            }
        }
        assert_ne!(key_hash([&b"ab"[..], b"c"]), key_hash([&b"a"[..], b"bc"]));
    }

    const KNOWN: [u64; 3] = [
        2_643_466_927_316_042_639,
        11_686_164_869_715_310_064,
        8_407_879_466_926_442_295,
    ];
}
