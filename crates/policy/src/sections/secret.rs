//! Reads a secret, such as the admin token or a header for the trace collector, from a file that
//! the policy or a node file names. The secret never appears in `Debug` output or in errors.

use std::{fmt, fs, path::Path, sync::Arc};

use http::HeaderValue;

use crate::yaml::{At, Found, regular_file};

/// The minimum length of an admin token. A shorter one could be guessed.
pub(crate) const TOKEN_CHARS: usize = 16;
/// The maximum size of a secret's file. A token is one line, so a larger file must be the wrong
/// one.
const MAX_BYTES: u64 = 4_096;

/// Bytes that can be compared but not displayed.
#[derive(Clone)]
pub struct Secret(Arc<[u8]>);

impl Secret {
    /// Returns whether `presented` equals the secret.
    ///
    /// The comparison does not stop at the first difference, so its duration does not reveal how
    /// many bytes were right.
    #[must_use]
    pub fn is(&self, presented: &[u8]) -> bool {
        let differences = self
            .0
            .iter()
            .zip(presented)
            .fold(0, |all, (a, b)| all | (a ^ b));
        std::hint::black_box(differences) == 0 && self.0.len() == presented.len()
    }

    /// Returns the secret's bytes, for sending them.
    pub fn reveal(&self) -> &[u8] {
        &self.0
    }

    /// Reads the secret in `file`, a path relative to `folder`, and trims its whitespace. It must
    /// have at least `chars` characters. Errors are reported under the setting `key`.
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
            return fault("must hold one line of visible characters".into()); // sent as a header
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
