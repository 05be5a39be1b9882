//! A secret that the policy refers to. It is read from a file and never shown.

use std::{fmt, fs, path::Path, sync::Arc};

use http::HeaderValue;

use crate::yaml::{At, Found, regular_file};

/// A shorter admin token could be guessed.
pub(crate) const TOKEN_CHARS: usize = 16;
/// A token is one line. A file that is much longer must be a different one.
const MAX_BYTES: u64 = 4_096;

/// Bytes that can be compared but not displayed.
#[derive(Clone)]
pub struct Secret(Arc<[u8]>);

impl Secret {
    /// Whether `told` equals the secret.
    ///
    /// It looks at every byte whatever it finds, so that the time it takes does not reveal how
    /// much was right.
    #[must_use]
    pub fn is(&self, told: &[u8]) -> bool {
        let differences = self.0.iter().zip(told).fold(0, |all, (a, b)| all | (a ^ b));
        std::hint::black_box(differences) == 0 && self.0.len() == told.len()
    }

    /// The bytes, for sending them.
    #[doc(hidden)]
    pub fn reveal(&self) -> &[u8] {
        &self.0
    }

    /// Reads the secret in `file`, a path relative to `folder`. It must have at least this many
    /// `chars`.
    pub(crate) fn read(
        chars: usize,
        file: &At<String>,
        folder: &Path,
        key: &str,
        found: &mut Found,
    ) -> Option<Self> {
        let path = folder.join(&file.value);
        let mut fault = |what: String| file.fault(key, what, found);
        let text = match regular_file::size(&path) {
            Ok(size) if size > MAX_BYTES => {
                return fault(format!(
                    "must be at most {MAX_BYTES} bytes; name a file with one token"
                ));
            }
            size => match size.and_then(|_| fs::read_to_string(&path)) {
                Ok(text) => text,
                Err(error) => return fault(format!("cannot be read: {error}")),
            },
        };
        let token = text.trim();
        if HeaderValue::from_str(token).is_err() {
            return fault("must hold one line of visible characters".into()); // it goes into a header
        }
        match token.len() < chars {
            true => fault(format!(
                "{} characters: must be at least {chars}; write a longer token",
                token.len()
            )),
            false => Some(Self(token.as_bytes().into())),
        }
    }
}

impl PartialEq for Secret {
    fn eq(&self, other: &Self) -> bool {
        self.is(&other.0)
    }
}

impl Eq for Secret {}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(redacted)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_is_known_by_all_of_it_and_never_shown() {
        let secret = Secret(b"correct horse".as_slice().into());
        assert!(secret.is(b"correct horse"));
        for wrong in [&b""[..], b"correct", b"correct horsf", b"correct horse "] {
            assert!(!secret.is(wrong));
        }
        assert_eq!(format!("{secret:?}"), "Secret(redacted)");
    }
}
