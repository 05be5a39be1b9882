//! Recognizes the names of fields and headers by which a server may identify a call or its retry.

use ferry_base::command::WRITE_ID;

/// Substrings that mark the name of an idempotency key.
const OF_RETRIES: [&str; 7] = [
    "idempot",
    "dedup",
    "nonce",
    "repeatability",
    "retry-key",
    "retry-token",
    WRITE_ID,
];

/// Returns whether a field or header is named like an idempotency key. If a batch drops such a key,
/// a retried write may be applied twice.
pub fn is_idempotency_key(name: &str) -> bool {
    let name = name.to_lowercase().replace('_', "-");
    OF_RETRIES.iter().any(|part| name.contains(part))
}
