//! The errors of a policy file or node file, each with its position. The loader collects them in
//! `Found`, so that all are reported at once. This file also suggests corrections for misspelt
//! names.

use std::{fmt, path::Path};

use super::redact::Redactions;

/// The most errors to report at once. Nobody reads more, and the file may be hostile.
const MAX_FAULTS: usize = 200;

/// A position in a policy file.
///
/// Lines and columns are numbered from 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    /// The line.
    pub line: u64,
    /// The column, in characters.
    pub column: u64,
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "line {}, column {}", self.line, self.column)
    }
}

/// One error in a policy file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fault {
    /// The error's position, or `None` if it concerns the file as a whole.
    pub at: Option<Position>,
    /// The message, which names the value, the bound that it violates and the remedy.
    pub what: String,
}

/// The errors of one policy file, in the order of their positions. There is at least one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Faults {
    /// The file's name, as the operator gave it.
    pub origin: String,
    /// The errors.
    pub faults: Vec<Fault>,
}

impl fmt::Display for Faults {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (i, fault) in self.faults.iter().enumerate() {
            let end = if i == 0 { "" } else { "\n" };
            match fault.at {
                Some(at) => write!(f, "{end}{}: {at}: {}", self.origin, fault.what)?,
                None => write!(f, "{end}{}: {}", self.origin, fault.what)?,
            }
        }
        Ok(())
    }
}

impl std::error::Error for Faults {}

impl Faults {
    /// Returns `fault` as the only error of the file at `path`.
    pub(crate) fn one(path: &Path, fault: Fault) -> Self {
        Self {
            origin: path.display().to_string(),
            faults: vec![fault],
        }
    }
}

/// Collects the errors while a file is read and checked.
#[derive(Debug, Default)]
pub(crate) struct Found {
    faults: Vec<Fault>,
    /// The positions at which further errors are ignored. See `add_final`.
    closed: Vec<Position>,
    pub(crate) redactions: Redactions,
    /// The keys that the file may have at its top level. They are used to say where a misplaced key
    /// belongs.
    pub(crate) top: Option<&'static super::Keys>,
}

impl Found {
    /// Records an error. Always returns `None`, so that a check can return the result of this call.
    pub(crate) fn add<T>(&mut self, at: Position, what: impl Into<String>) -> Option<T> {
        if self.closed.contains(&at) {
            return None;
        }
        if self.faults.len() < MAX_FAULTS {
            self.faults.push(Fault {
                at: Some(at),
                what: what.into(),
            });
        } else if self.faults.len() == MAX_FAULTS {
            let what = "and more errors than are shown here; fix these first".into();
            self.faults.push(Fault { at: None, what });
        }
        None
    }

    /// Records an error in the value at `at`, and suppresses all later errors at that position.
    pub(crate) fn add_final(&mut self, at: Position, what: String) {
        self.add::<()>(at, what);
        if !self.is_full() {
            self.closed.push(at);
        }
    }

    /// Returns whether `MAX_FAULTS` has been exceeded, so that further errors would not be
    /// reported.
    pub(crate) fn is_full(&self) -> bool {
        self.faults.len() > MAX_FAULTS
    }

    /// Returns the value in `checked` if no error was recorded. Otherwise returns all errors,
    /// redacted and sorted by position. `origin` is the file's name.
    pub(crate) fn finish<T>(mut self, origin: &str, checked: Option<T>) -> Result<T, Faults> {
        match checked {
            Some(checked) if self.faults.is_empty() => Ok(checked),
            _ => {
                for fault in &mut self.faults {
                    fault.what = self.redactions.apply(fault.at, &fault.what);
                }
                // Errors without a position concern the whole file, so they come last.
                self.faults
                    .sort_by_key(|fault| (fault.at.is_none(), fault.at));
                Err(Faults {
                    origin: origin.to_owned(),
                    faults: self.faults,
                })
            }
        }
    }
}

/// Returns `; did you mean X?` for the candidate that `name` probably misspells, or an empty string
/// if no candidate is close.
pub(crate) fn nearest<'a>(name: &str, candidates: impl IntoIterator<Item = &'a str>) -> String {
    meant(name, candidates)
        .map(|candidate| format!("; did you mean {candidate}?"))
        .unwrap_or_default()
}

/// Returns the candidate that `name` probably misspells. Callers continue their checks with that
/// candidate, so that errors hidden behind the typo are reported in the same run.
pub(crate) fn meant<'a>(
    name: &str,
    candidates: impl IntoIterator<Item = &'a str>,
) -> Option<&'a str> {
    candidates
        .into_iter()
        .map(|candidate| (distance(name, candidate), candidate))
        .filter(|&(distance, candidate)| {
            // Allow only one edit for a name of up to five letters. Two edits would give another
            // word, such as `retry` for `reply`.
            distance <= (candidate.len() / 3).clamp(1, 1 + candidate.len() / 4)
        })
        .min()
        .map(|(_, candidate)| candidate)
}

/// Returns the edit distance: the number of letters that must be inserted, removed, replaced, or
/// swapped with a neighbour. Ignores case, and compares only the first 64 characters.
fn distance(from: &str, to: &str) -> usize {
    let (from, to): (Vec<char>, Vec<char>) = (
        from.chars().take(64).flat_map(char::to_lowercase).collect(),
        to.chars().take(64).flat_map(char::to_lowercase).collect(),
    );
    let mut rows = vec![(0..=to.len()).collect::<Vec<_>>()];
    for i in 1..=from.len() {
        let mut row = vec![i];
        for j in 1..=to.len() {
            let changed = rows[i - 1][j - 1] + usize::from(from[i - 1] != to[j - 1]);
            let mut least = changed.min(rows[i - 1][j] + 1).min(row[j - 1] + 1);
            if i > 1 && j > 1 && from[i - 1] == to[j - 2] && from[i - 2] == to[j - 1] {
                least = least.min(rows[i - 2][j - 2] + 1);
            }
            row.push(least);
        }
        rows.push(row);
    }
    rows[from.len()][to.len()]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_nearest_name_is_suggested_and_a_stranger_is_not() {
        let names = ["max_entries", "max_bytes", "linger", "close"];
        assert_eq!(nearest("max_entires", names), "; did you mean max_entries?");
        assert_eq!(nearest("Linger", names), "; did you mean linger?");
        assert_eq!(nearest("maxbytes", names), "; did you mean max_bytes?");
        assert_eq!(nearest("retry", names), "");
        assert_eq!(nearest("retry", ["reply"]), "");
        assert_eq!(nearest(&"x".repeat(100_000), names), "");
    }
}
