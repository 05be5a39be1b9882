//! HPACK's Huffman code (RFC 7541, appendix B), for the HPACK decoder. `h2` keeps its own
//! implementation private. This module does no IO.
//!
//! The code is canonical: codes are assigned in ascending order, by length and then by symbol. The
//! lengths therefore define the whole code. For example, the shortest codes have 5 bits, and the
//! first two symbols with that length are `0` and `1`, so their codes are `00000` and `00001`.

/// The length of each byte's code, in bits.
const LENGTHS: [u8; 256] = [
    13, 23, 28, 28, 28, 28, 28, 28, 28, 24, 30, 28, 28, 30, 28, 28, 28, 28, 28, 28, 28, 28, 30, 28,
    28, 28, 28, 28, 28, 28, 28, 28, 6, 10, 10, 12, 13, 6, 8, 11, 10, 10, 8, 11, 8, 6, 6, 6, 5, 5,
    5, 6, 6, 6, 6, 6, 6, 6, 7, 8, 15, 6, 12, 10, 13, 6, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7,
    7, 7, 7, 7, 7, 7, 7, 7, 8, 7, 8, 13, 19, 13, 14, 6, 15, 5, 6, 5, 6, 5, 6, 6, 6, 5, 7, 7, 6, 6,
    6, 5, 6, 7, 6, 5, 5, 6, 7, 7, 7, 7, 7, 15, 11, 14, 13, 28, 20, 22, 20, 20, 22, 22, 22, 23, 22,
    23, 23, 23, 23, 23, 24, 23, 24, 24, 22, 23, 24, 23, 23, 23, 23, 21, 22, 23, 22, 23, 23, 24, 22,
    21, 20, 22, 22, 23, 23, 21, 23, 22, 22, 24, 21, 22, 23, 23, 21, 21, 22, 21, 23, 22, 23, 23, 20,
    22, 22, 22, 23, 22, 22, 23, 26, 26, 20, 19, 22, 23, 22, 25, 26, 26, 26, 27, 27, 26, 24, 25, 19,
    21, 26, 27, 27, 26, 27, 24, 21, 21, 26, 26, 28, 27, 27, 27, 20, 24, 20, 21, 22, 21, 21, 23, 22,
    22, 25, 25, 24, 24, 26, 23, 26, 27, 26, 26, 27, 27, 27, 27, 27, 28, 27, 27, 27, 27, 27, 26,
];
const LONGEST: u32 = 30;
/// Codes of up to this many bits are decoded with one table lookup. Nearly all codes in real
/// headers are that short.
const SHORT: u32 = 10;

struct Tables {
    /// Maps the next `SHORT` bits of the input to the symbol and length of the code that they begin
    /// with. The length is 0 if that code is longer than `SHORT` bits.
    short: [(u8, u8); 1 << SHORT],
    /// The symbols in the order of their codes.
    symbols: [u8; 256],
    /// For each length: its first code, the index of that code's symbol in `symbols`, and the
    /// number of codes.
    lengths: [(u32, u32, u32); LONGEST as usize + 1],
}

static TABLES: Tables = {
    let mut tables = Tables {
        short: [(0, 0); 1 << SHORT],
        symbols: [0; 256],
        lengths: [(0, 0, 0); LONGEST as usize + 1],
    };
    let (mut code, mut place, mut length) = (0, 0, 1);
    while length <= LONGEST {
        let (first, mut symbol) = (place, 0);
        let first_code = code;
        while symbol < 256 {
            if LENGTHS[symbol] as u32 == length {
                tables.symbols[place as usize] = symbol as u8;
                let mut rest = 0;
                while length <= SHORT && rest < 1 << (SHORT - length) {
                    let bits = (code << (SHORT - length)) + rest;
                    tables.short[bits as usize] = (symbol as u8, length as u8);
                    rest += 1;
                }
                (code, place) = (code + 1, place + 1);
            }
            symbol += 1;
        }
        tables.lengths[length as usize] = (first_code, first, place - first);
        (code, length) = (code << 1, length + 1);
    }
    tables
};

/// Decodes `coded`, and appends the result to `to`. Returns `None` if `coded` is invalid.
pub(super) fn decode(coded: &[u8], to: &mut Vec<u8>) -> Option<()> {
    to.reserve(coded.len() * 8 / 5);
    let mut bytes = coded.iter();
    // The top `count` bits of `bits` have been read, but not yet decoded.
    let (mut bits, mut count) = (0_u64, 0);
    loop {
        while count <= 56
            && let Some(byte) = bytes.next()
        {
            bits |= u64::from(*byte) << (56 - count);
            count += 8;
        }
        // The input ends with up to seven 1 bits of padding, which cannot be mistaken for a code.
        if count < 8 && bits.leading_ones() == count {
            return Some(());
        }
        let (symbol, length) = match TABLES.short[(bits >> (64 - SHORT)) as usize] {
            (_, 0) => long_code(bits)?,
            (symbol, length) => (symbol, u32::from(length)),
        };
        count = count.checked_sub(length)?;
        bits <<= length;
        to.push(symbol);
    }
}

/// Returns the symbol and length of the code at the top of `bits`, which is longer than `SHORT`
/// bits. Returns `None` for the end-of-string code, which must not occur in the input.
fn long_code(bits: u64) -> Option<(u8, u32)> {
    (SHORT + 1..=LONGEST).find_map(|length| {
        let (first, place, count) = TABLES.lengths[length as usize];
        let rank = ((bits >> (64 - length)) as u32).checked_sub(first)?;
        (rank < count).then(|| (TABLES.symbols[(place + rank) as usize], length))
    })
}

fn code_of(byte: u8) -> u32 {
    let (first, place, _) = TABLES.lengths[usize::from(LENGTHS[usize::from(byte)])];
    let own = TABLES.symbols.iter().position(|symbol| *symbol == byte);
    first + own.expect("every byte has a code") as u32 - place
}

/// Huffman-encodes `text`. This works bit by bit, and is meant only for tests of decoders.
#[must_use]
pub fn encode(text: &[u8]) -> Vec<u8> {
    let bits = text.iter().flat_map(|byte| {
        let code = code_of(*byte);
        let places = (0..LENGTHS[usize::from(*byte)]).rev();
        places.map(move |place| (code >> place & 1) as u8)
    });
    let bits: Vec<_> = bits.collect();
    let byte = |bits: &[u8]| (0..8).fold(0, |byte, at| byte << 1 | bits.get(at).unwrap_or(&1));
    bits.chunks(8).map(byte).collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn decoded(coded: &[u8]) -> Option<Vec<u8>> {
        let mut text = Vec::new();
        decode(coded, &mut text).map(|()| text)
    }

    #[test]
    fn the_code_is_that_of_rfc_7541() {
        // Appendix C.4.1, and the codes of a line feed and of the last byte.
        let coded = b"\xf1\xe3\xc2\xe5\xf2\x3a\x6b\xa0\xab\x90\xf4\xff";
        assert_eq!(decoded(coded).unwrap(), b"www.example.com");
        assert_eq!((code_of(10), code_of(255)), (0x3fff_fffc, 0x3ff_ffee));
    }

    #[test]
    fn long_padding_padding_with_zeros_and_the_end_symbol_are_invalid() {
        assert_eq!(decoded(b"\x1f").unwrap(), b"a");
        for coded in [&b"\x1f\xff"[..], b"\x1e", b"\xff\xff\xff\xff"] {
            assert_eq!(decoded(coded), None, "{coded:x?}");
        }
    }

    proptest! {
        #[test]
        fn any_text_comes_back(text: Vec<u8>) {
            prop_assert_eq!(decoded(&encode(&text)), Some(text));
        }
    }
}
