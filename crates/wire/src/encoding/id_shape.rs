//! Generates an id for a batch in the same format as its callers' ids, since a server may parse the
//! id. Used for call ids in request fields and in the proxy's headers.
//!
//! The new id is a copy of one caller's id, the *model*, with characters near its end replaced by
//! pseudo-random ones. Punctuation is kept, and so is the first character of each *run* of letters
//! and digits. That preserves prefixes, timestamps, the magnitude of numbers, and a UUID's version
//! and variant. The last letter or digit is also kept, since in base32 and base64 its spare bits
//! must be zero.
//!
//! For example, the model `7c9e6679-7425-40de-944b-e07fc1f90ae7` gives ids of the form
//! `7c9e6679-7425-40de-9xxx-exxxxxxxxxx7`, with 52 random bits.

use std::ops::Range;

use super::key::key_hash;

/// Minimum number of random bits in an id. With fewer, a busy server would see duplicates.
const MIN_BITS: f64 = 48.0;
/// Maximum number of random bits in one run of letters and digits. More would overwrite the variant
/// of a UUID without hyphens.
const MAX_RUN_BITS: f64 = 56.0;
/// Maximum length of the model. One caller's long id must not push a batch over the server's limit
/// on metadata.
const MAX_BYTES: usize = 128;
/// Maximum length of a prefix that is kept as a word. A longer sequence of letters is assumed to be
/// random.
const MAX_WORD_LETTERS: usize = 16;
/// Minimum number of changes between upper and lower case for an id to count as base64. An id with
/// fewer may be a name.
const MIN_CASE_CHANGES: usize = 3;

const DECIMAL: &[u8] = b"0123456789";
const LOWER_HEX: &[u8] = b"0123456789abcdef";
const UPPER_HEX: &[u8] = b"0123456789ABCDEF";
/// The letters that base57, base58, base62 and base64 all have.
const MIXED_CASE: &[u8] = b"ABCDEFGHJKLMNPQRSTUVWXYZabcdefghijkmnopqrstuvwxyz";

/// The pattern of a version 4 UUID (RFC 9562, 5.4). Each `x` is random.
const UUID: &[u8] = b"xxxxxxxx-xxxx-4xxx-8xxx-xxxxxxxxxxxx";
/// The pattern of an 18-digit number. Every such number fits in an int64.
const LONG_NUMBER: &[u8] = b"1xxxxxxxxxxxxxxxxx";

/// The format of a set of ids, from which further ids can be generated.
#[derive(Clone, Debug)]
pub struct IdShape {
    model: Vec<u8>,
    /// The ranges of `model` that are randomized, from last to first, each with its alphabet.
    drawn: Vec<(Range<usize>, Vec<u8>)>,
    /// The hashes of the callers' ids, which a generated id must not equal.
    taken: Vec<u64>,
}

impl IdShape {
    /// Returns the shape of `ids`. If that shape has too few random bits, falls back to a long
    /// number if all ids are numbers, and otherwise to a UUID.
    #[must_use]
    pub fn of(ids: &[&[u8]]) -> Self {
        let is_number = |id: &&[u8]| parse::<i64>(id).is_some();
        Self::exactly(ids).unwrap_or_else(|| {
            if !ids.is_empty() && ids.iter().all(is_number) {
                Self::of_pattern(LONG_NUMBER, DECIMAL, ids)
            } else {
                Self::of_pattern(UUID, LOWER_HEX, ids)
            }
        })
    }

    /// Returns the shape of `ids`, or `None` if it would have too few random bits.
    #[must_use]
    pub fn exactly(ids: &[&[u8]]) -> Option<Self> {
        let model = model(ids)?;
        let fits = |(own, other): (&u8, &u8)| {
            own == other || own.is_ascii_alphanumeric() && other.is_ascii_alphanumeric()
        };
        let is_alike = |id: &&[u8]| id.len() == model.len() && model.iter().zip(*id).all(fits);
        let alike: Vec<_> = ids.iter().copied().filter(is_alike).collect();
        let drawn = drawn(&alike, common_prefix, alphabet)
            // Equal or sequential ids share nearly all their characters, so keep only a leading
            // word.
            .or_else(|| drawn(&alike, common_word, alphabet))
            // In base64, punctuation occurs at random, and may leave runs that are too short to
            // reveal the alphabet.
            .or_else(|| {
                is_base64(model).then(|| drawn(&alike, |_| 0, |_| MIXED_CASE.to_vec()))?
            })?;
        Some(Self::new(model, drawn, ids))
    }

    fn of_pattern(pattern: &[u8], alphabet: &[u8], ids: &[&[u8]]) -> Self {
        let drawn = runs(pattern, |byte| byte == b'x');
        let drawn = drawn.into_iter().map(|run| (run, alphabet.to_vec()));
        Self::new(pattern, drawn.collect(), ids)
    }

    fn new(model: &[u8], drawn: Vec<(Range<usize>, Vec<u8>)>, ids: &[&[u8]]) -> Self {
        Self {
            model: model.to_vec(),
            drawn,
            taken: ids.iter().map(|id| key_hash([*id])).collect(),
        }
    }

    /// Generates the id for `seed`. It differs from every caller's id. `resend` is the seed of a
    /// repeated attempt, which changes only the last half of the random characters. A search for
    /// the id's beginning therefore finds all attempts.
    #[must_use]
    pub fn id(&self, seed: u64, resend: Option<u64>) -> Vec<u8> {
        let count: usize = self.drawn.iter().map(|(run, _)| run.len()).sum();
        let mut id = self.model.clone();
        for round in 0_u64.. {
            let places = (self.drawn.iter())
                .flat_map(|(run, alphabet)| run.clone().rev().map(move |at| (at, alphabet)));
            for (from_end, (at, alphabet)) in places.enumerate() {
                let seed = match resend {
                    Some(resend) if from_end < count / 2 => resend,
                    _ => seed,
                };
                let words = [seed, round, at as u64].map(u64::to_le_bytes);
                let random = key_hash(words.iter().map(|word| &word[..]));
                id[at] = alphabet[(random % alphabet.len() as u64) as usize];
            }
            if !self.taken.contains(&key_hash([&id[..]])) && !self.overflows(&id) {
                break;
            }
        }
        id
    }

    /// Returns whether the model fits in an `i64` or a `u64`, and the number `id` overflows that
    /// type.
    fn overflows(&self, id: &[u8]) -> bool {
        // Accept an id with letters. If the model is a number but other callers' ids have letters,
        // the alphabet includes letters, and hardly any generated id would be a number.
        if id.iter().any(u8::is_ascii_alphabetic) {
            return false;
        }
        parse::<i64>(&self.model).is_some() && parse::<i64>(id).is_none()
            || parse::<u64>(&self.model).is_some() && parse::<u64>(id).is_none()
    }
}

fn parse<T: std::str::FromStr>(id: &[u8]) -> Option<T> {
    str::from_utf8(id).ok()?.parse().ok()
}

/// Returns the first id of the most common length, so that one unusual id does not determine the
/// format. Empty ids and those above `MAX_BYTES` are ignored.
fn model<'a>(ids: &[&'a [u8]]) -> Option<&'a [u8]> {
    let usable = || ids.iter().filter(|id| (1..=MAX_BYTES).contains(&id.len()));
    let mut counts = [0_usize; MAX_BYTES + 1];
    usable().for_each(|id| counts[id.len()] += 1);
    // On a tie, `max_by_key` returns the last element, so the greater length wins.
    let length = (1..=MAX_BYTES).max_by_key(|length| counts[*length])?;
    usable().find(|id| id.len() == length).copied()
}

/// Returns the longest ranges of `id` in which all bytes pass `test`, from last to first.
fn runs(id: &[u8], test: impl Fn(u8) -> bool) -> Vec<Range<usize>> {
    let mut runs = Vec::new();
    let mut end = id.len();
    for chunk in id.chunk_by(|one, next| test(*one) == test(*next)).rev() {
        if test(chunk[0]) {
            runs.push(end - chunk.len()..end);
        }
        end -= chunk.len();
    }
    runs
}

/// Chooses the ranges of `ids[0]` to randomize, each with its alphabet. Returns `None` if they give
/// fewer than `MIN_BITS`. All `ids` must have the same length and punctuation. `kept` returns how
/// many characters to keep at the start of a run, in addition to the first.
fn drawn(
    ids: &[&[u8]],
    kept: fn(&[&[u8]]) -> usize,
    alphabet: fn(&[&[u8]]) -> Vec<u8>,
) -> Option<Vec<(Range<usize>, Vec<u8>)>> {
    let cut = |range: Range<usize>| Vec::from_iter(ids.iter().map(|id| &id[range.clone()]));
    let runs = runs(ids[0], |byte| byte.is_ascii_alphanumeric());
    let last = runs.first()?.end - 1;
    let mut drawn = Vec::new();
    let mut bits = 0.0;
    for run in runs {
        let start = run.start + 1 + kept(&cut(run.start + 1..run.end));
        let end = run.end.min(last);
        if start >= end {
            continue;
        }
        let alphabet = alphabet(&cut(start..run.end));
        let bits_each = (alphabet.len() as f64).log2();
        let count = (end - start).min((MAX_RUN_BITS / bits_each) as usize);
        drawn.push((end - count..end, alphabet));
        bits += count as f64 * bits_each;
        if bits >= MIN_BITS {
            return Some(drawn);
        }
    }
    None
}

fn is_base64(id: &[u8]) -> bool {
    let changes = id
        .windows(2)
        .filter(|pair| has_upper(pair) && has_lower(pair));
    let is_digit = |byte: &u8| byte.is_ascii_alphanumeric() || b"+/-_=".contains(byte);
    id.iter().all(is_digit) && changes.count() >= MIN_CASE_CHANGES
}

fn common_prefix(runs: &[&[u8]]) -> usize {
    let is_common = |at: &usize| runs.iter().all(|run| run[*at] == runs[0][*at]);
    (0..runs[0].len()).take_while(is_common).count()
}

/// Returns the length of the word at the start of the runs' common prefix, or 0 if there is none. A
/// word consists of letters of one case, at least one of which is not a hex digit. The rest of the
/// run must have no such non-hex letter.
fn common_word(runs: &[&[u8]]) -> usize {
    let prefix = &runs[0][..common_prefix(runs)];
    let length = |is_of_case: fn(&u8) -> bool| {
        let letters = prefix.iter().take_while(|byte| is_of_case(byte)).count();
        let (word, rest) = runs[0].split_at(letters);
        let is_telling = |byte: &u8| is_of_case(byte) && !byte.is_ascii_hexdigit();
        let is_word = word.iter().any(is_telling) && !rest.iter().any(is_telling);
        if is_word && letters <= MAX_WORD_LETTERS {
            letters
        } else {
            0
        }
    };
    length(u8::is_ascii_lowercase).max(length(u8::is_ascii_uppercase))
}

fn has_upper(bytes: &[u8]) -> bool {
    bytes.iter().any(u8::is_ascii_uppercase)
}

fn has_lower(bytes: &[u8]) -> bool {
    bytes.iter().any(u8::is_ascii_lowercase)
}

/// Returns the alphabet for `runs`: the characters that occur in them, and those that every format
/// with these characters has. Formats with letters of one case, such as the variants of base32, use
/// different letters, so nothing is added for them unless they are hex.
fn alphabet(runs: &[&[u8]]) -> Vec<u8> {
    let mut is_seen = [false; 256];
    for byte in runs.iter().copied().flatten() {
        is_seen[usize::from(*byte)] = true;
    }
    let seen: Vec<u8> = (0..=u8::MAX)
        .filter(|byte| is_seen[usize::from(*byte)])
        .collect();
    if seen.iter().all(u8::is_ascii_digit) {
        DECIMAL.to_vec()
    } else if seen.iter().all(u8::is_ascii_hexdigit) {
        let is_upper = has_upper(runs[0]) || !has_lower(&seen);
        if is_upper { UPPER_HEX } else { LOWER_HEX }.to_vec()
    } else if has_upper(&seen) && has_lower(&seen) {
        let unseen = MIXED_CASE.iter().filter(|byte| !seen.contains(byte));
        seen.iter().chain(unseen).copied().collect()
    } else {
        seen
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_number_among_tokens_gets_an_id() {
        let ids = [&b"1234567890123456789"[..], b"k3zq8wmx7vtrb2hn5pd"];
        let id = IdShape::of(&ids).id(1, None);
        assert!(id.len() == 19 && !ids.contains(&&id[..]));
    }
}
