//! Detects that reads are often resent because their parts are empty or absent, and then advises
//! setting `reply.missing`. The advice goes to the log and to `why_not_merging`, and affects no
//! call.
//!
//! ferry learns nothing else from empty parts. One server can use them for an answer, an absent
//! record and a swallowed error, so earlier replies do not show what the next one means.

use std::sync::{Arc, Mutex, Once};

use ferry_layers::internal::lock;

use super::subject::Subject;

/// Resends count as frequent once a sample has this many. Saving fewer is not worth the risk of a
/// wrong `reply.missing`.
const FREQUENT_RESENDS: usize = 32;
/// The number of reads after which a sample ends, if it has too few resends.
const SAMPLE_READS: usize = 20 * FREQUENT_RESENDS;

const SET_MISSING: &str = "many reads are resent singly because their parts are empty or absent; \
    another value of reply.missing saves these calls. Set missing: empty only if a single call always \
    gets an empty reply in that case. If it always gets one status, set that, as in missing: NOT_FOUND. Set neither \
    if the server also leaves a part empty or out when it fails to read it";

#[derive(Debug)]
pub(crate) struct Resends {
    subject: Arc<Subject>,
    sample: Mutex<Sample>,
    warning: Once,
}

#[derive(Debug, Default)]
struct Sample {
    reads: usize,
    resends: usize,
    /// The result of the previous sample.
    were_frequent: bool,
}

impl Sample {
    fn add(&mut self, reads: usize, resends: usize) {
        self.reads += reads;
        self.resends += resends;
        let were_frequent = self.resends >= FREQUENT_RESENDS;
        if were_frequent || self.reads >= SAMPLE_READS {
            *self = Self {
                were_frequent,
                ..Self::default()
            };
        }
    }
}

impl Resends {
    pub(super) fn new(subject: &Arc<Subject>) -> Self {
        Self {
            subject: Arc::clone(subject),
            sample: Mutex::default(),
            warning: Once::new(),
        }
    }

    /// Records a reply to `reads` calls, of which `resends` must be resent.
    pub(crate) fn on_reply(&self, reads: usize, resends: usize) {
        let mut sample = lock(&self.sample);
        sample.add(reads, resends);
        if sample.were_frequent {
            let method = &self.subject.path[1..];
            self.warning
                .call_once(|| tracing::warn!("{method}: {SET_MISSING}"));
        }
    }

    pub(super) fn advice(&self) -> Option<&'static str> {
        lock(&self.sample).were_frequent.then_some(SET_MISSING)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advice_ends_once_resends_are_rare() {
        let mut sample = Sample::default();
        for (resends, is_advised) in [(1, false), (20, true), (1, false)] {
            for _ in 0..100 {
                sample.add(100, resends);
            }
            assert_eq!(sample.were_frequent, is_advised);
        }
    }
}
