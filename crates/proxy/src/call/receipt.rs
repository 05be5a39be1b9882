//! Write receipts, by which a node of ferry's own store confirms that it honoured a batch's write
//! id. The retry layer asks for them, and the store's nodes give them.
//!
//! An attempt that timed out keeps its calls' barrier guards, since it may still be applied. A
//! successful resend rules that out only if the upstream recorded its write id. Success alone does
//! not prove that: RobustMQ has the same methods but ignores write ids, and so does a node whose
//! clock is far behind.

use std::sync::Arc;

use http::{HeaderMap, HeaderValue};

use super::{Call, Identity, ReplyMetadata};

/// The header that asks for a receipt, and the trailer that gives it.
pub const KEY: &str = "ferry-write-receipt";
const YES: HeaderValue = HeaderValue::from_static("1");

/// Asks for a receipt for a batch, by adding [`KEY`] to the identity headers of its `first` call.
/// Does nothing unless that call has both a barrier guard and an identity.
pub(crate) fn ask(first: &mut Call) {
    if first.barrier_guard.is_some()
        && let Some(identity) = &mut first.identity
    {
        let mut headers = identity.headers.clone();
        headers.insert(KEY, YES);
        let key = identity.key.clone();
        *identity = Arc::new(Identity { headers, key });
    }
}

/// Returns whether a call with this `identity` asks for a receipt.
#[must_use]
pub fn is_asked(identity: Option<&Identity>) -> bool {
    identity.is_some_and(|identity| identity.headers.contains_key(KEY))
}

/// Adds a receipt to the reply of `call`, which has succeeded.
pub fn give(call: &Call) {
    if let Some(record) = &call.record {
        let mut trailers = HeaderMap::new();
        trailers.insert(KEY, YES);
        let headers = Some(HeaderMap::new());
        record.on_metadata(&Arc::new(ReplyMetadata { headers, trailers }));
    }
}

/// Removes a receipt from the `metadata` of a successful reply, and releases the barrier guards of
/// `calls`. Does nothing if there is no receipt, or if the first call holds no guard.
pub(crate) fn redeem(calls: &[Call], metadata: &mut ReplyMetadata) {
    if calls[0].barrier_guard.is_some() && metadata.trailers.remove(KEY).is_some() {
        for guard in calls.iter().flat_map(|call| &call.barrier_guard) {
            guard.release();
        }
    }
}
