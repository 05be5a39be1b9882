//! Scans a read without a batch form. Its whole request is its partition, and it adds nothing to a batch.

use std::sync::Arc;

use bytes::Bytes;

use super::{Form, Learned, MAX_PARTITION, Piece, Plan, Reason, Scan, ScanError, Tally};

impl Plan {
    #[inline(never)]
    pub(super) fn equal(
        &self,
        message: &Bytes,
        mut tally: Tally,
        learned: &Arc<Learned>,
    ) -> Result<Scan, ScanError> {
        // Otherwise the bytes are only compared. If they are invalid, they are so for all of their callers.
        if self.rules.has_call_id() || !self.alone_if().is_empty() {
            self.whole(message, &mut tally)
                .map_err(|refusal| *refusal)?;
        }
        if message.len() > MAX_PARTITION {
            tally.alone(Reason::ManyFields);
        }
        if let Some(reason) = tally.alone {
            return Ok(Scan::Alone(reason, Form::Batch));
        }
        Ok(Scan::Merge(Piece {
            message: message.clone(),
            partition: self.with_sorted_maps(message),
            shared_at: 0,
            merged_len: 0,
            lifted_len: 0,
            entries: 1,
            form: Form::Batch,
            keys: tally.keys,
            apart: None,
            learned: Arc::clone(learned),
        }))
    }

    /// A message that does not fit its descriptor stays as it is.
    fn with_sorted_maps(&self, message: &Bytes) -> Bytes {
        let mut tally = Tally::default();
        match &self.maps {
            Some(maps) if self.whole(message, &mut tally).is_ok() && tally.alone.is_none() => {
                maps.sorted(message.clone())
            }
            _ => message.clone(),
        }
    }
}
