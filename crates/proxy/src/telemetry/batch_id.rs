//! Makes a batch's id in the shape of its callers' ids, since a server may parse it.

use std::iter::repeat_with;

use fastrand::Rng;

/// Fewer digits would soon repeat, and a shorter word may be hexadecimal by chance.
const MIN_DIGITS: usize = 8;
/// One caller's long id must not push a batch over the server's limit on metadata.
const MAX_DIGITS: usize = 128;
/// Any number with this many digits fits a 32-bit integer.
const SAFE_DECIMAL_DIGITS: usize = 9;

/// The format of an id, with its number of digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum IdShape {
    Uuid,
    Decimal(u8),
    LowerHex(u8),
    UpperHex(u8),
}

impl IdShape {
    pub(crate) fn of(id: &[u8]) -> Self {
        if !(1..=MAX_DIGITS).contains(&id.len()) || !id.iter().all(u8::is_ascii_hexdigit) {
            return Self::Uuid;
        }
        let digits = id.len().max(MIN_DIGITS) as u8;
        if id.iter().all(u8::is_ascii_digit) {
            Self::Decimal(digits)
        } else if id.len() < MIN_DIGITS {
            Self::Uuid
        } else if id.iter().any(u8::is_ascii_uppercase) {
            Self::UpperHex(digits)
        } else {
            Self::LowerHex(digits)
        }
    }

    /// The id for this `seed`. A number begins low, so that it fits the integer type of its length.
    pub(crate) fn id(self, seed: u64) -> String {
        let mut random = Rng::with_seed(seed);
        let (mut id, digits, radix) = match self {
            Self::Uuid => return uuid(random.u128(..)),
            Self::Decimal(digits) if usize::from(digits) > SAFE_DECIMAL_DIGITS => {
                (random.u8(10..18).to_string(), digits, 10)
            }
            Self::Decimal(digits) => (random.u8(1..10).to_string(), digits, 10),
            Self::LowerHex(digits) | Self::UpperHex(digits) => {
                (random.u8(1..8).to_string(), digits, 16)
            }
        };
        let missing = usize::from(digits) - id.len();
        id.extend(repeat_with(|| random.digit(radix)).take(missing));
        if matches!(self, Self::UpperHex(_)) {
            id.make_ascii_uppercase();
        }
        id
    }
}

/// Formats random `bits` as a UUID of version 4 (RFC 9562, 5.4).
fn uuid(bits: u128) -> String {
    let mut bytes = bits.to_be_bytes();
    bytes[6] = (bytes[6] & 0x0f) | 0x40;
    bytes[8] = (bytes[8] & 0x3f) | 0x80;
    let mut text = format!("{:032x}", u128::from_be_bytes(bytes));
    for at in [8, 13, 18, 23] {
        text.insert(at, '-');
    }
    text
}
