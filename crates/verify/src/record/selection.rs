//! Decides which calls of one method are worth saving as samples. Each `Track` has one `Selection`.
//! It does no IO.
//!
//! A saved line is never removed, so a call is saved only once it is known to be useful. Until then
//! it waits in a bounded queue for *company*: calls with which it can share a batch.
//!
//! For example, suppose that two calls of tenant A are saved. The first two calls of tenant B wait,
//! unless they set new fields. With the third, B's calls make a larger batch than A's, so all three
//! are saved.

use std::collections::{BTreeSet, VecDeque};

use ferry_policy::Method;
use ferry_wire::Piece;

use crate::samples::sharing::{Candidate, repeats_key};

/// The number of saved calls that must be able to share a batch, to show whether the server keeps
/// their order.
pub(crate) const ENOUGH: usize = 4;
/// Calls that can share a batch are saved up to this number, for larger trial batches.
const PLENTY: usize = 8;
/// The number of first calls that are saved even without company, so that `verify` can say what
/// keeps them apart.
const FIRST: usize = 2;
/// The most calls that are saved only because they set a new field.
const MAX_NOVEL: usize = 6;
/// The most reads of absent records that are saved. They are useful because only clients know which
/// records were deleted.
const MAX_MISSES: usize = 6;
const MAX_SAVED: usize = 24;
const MAX_WAITING: usize = 64;
/// The limit on the bytes of the saved messages, and separately on those of the waiting ones.
const MAX_BYTES: usize = 16 << 20;

/// A call that could become a sample: a successful call, or a read that got NOT_FOUND.
#[derive(Clone)]
pub(crate) struct Heard {
    /// The names of the client's headers that are left out of `call`, apart from those of the
    /// protocol.
    pub(crate) omitted: Vec<String>,
    pub(crate) call: Candidate,
    /// A hash of the request and of the headers in `call`, to detect repeated calls. It leaves out
    /// a request id that would keep calls apart, or that the rule treats as a call id.
    pub(crate) content: u64,
    /// The request as the rule reads it, if it can merge.
    pub(crate) piece: Option<Piece>,
    /// The fields that the request and the reply set, and the values of their enums.
    pub(crate) fields: BTreeSet<String>,
}

pub(crate) struct Selection<'a> {
    rule: Option<&'a Method>,
    pub(crate) saved: Vec<Heard>,
    waiting: VecDeque<Heard>,
    /// The number of calls that were saved only because they set a new field.
    novel: usize,
    /// The saved reads that got NOT_FOUND. They are not in `saved`, since they do not count towards
    /// a batch of valid calls.
    misses: Vec<Heard>,
}

impl<'a> Selection<'a> {
    pub(crate) const fn new(rule: Option<&'a Method>) -> Self {
        Self {
            rule,
            saved: Vec::new(),
            waiting: VecDeque::new(),
            novel: 0,
            misses: Vec::new(),
        }
    }

    fn merges_equal(&self) -> bool {
        self.rule.is_some_and(|rule| rule.plan.shape().merges_equal)
    }

    fn can_share(&self, one: &Heard, other: &Heard) -> bool {
        let Some(rule) = self.rule else {
            return true;
        };
        one.call.headers == other.call.headers
            && one
                .piece
                .as_ref()
                .zip(other.piece.as_ref())
                .is_some_and(|(one, other)| {
                    one.partition() == other.partition() && !repeats_key(rule, one, other)
                })
    }

    /// Returns the indices of some `others` that can all be in one batch with `call`, chosen
    /// greedily.
    fn mergeable_calls<'c>(
        &self,
        call: &'c Heard,
        others: impl IntoIterator<Item = &'c Heard>,
    ) -> Vec<usize> {
        let mut batch = vec![call];
        let mut places = Vec::new();
        for (place, other) in others.into_iter().enumerate() {
            if batch.iter().all(|member| self.can_share(member, other)) {
                batch.push(other);
                places.push(place);
            }
        }
        places
    }

    /// Returns the size of the largest batch that is found among the saved calls.
    pub(crate) fn largest_batch(&self) -> usize {
        let sizes =
            self.saved.iter().enumerate().map(|(place, call)| {
                1 + self.mergeable_calls(call, &self.saved[place + 1..]).len()
            });
        sizes.max().unwrap_or(0)
    }

    pub(crate) fn is_enough(&self) -> bool {
        self.largest_batch() >= if self.merges_equal() { 2 } else { ENOUGH }
    }

    pub(crate) fn is_full(&self) -> bool {
        self.saved.len() >= MAX_SAVED || bytes_of(&self.saved) >= MAX_BYTES
    }

    /// Offers a read that got NOT_FOUND, and returns it if it should be saved. Such a read tests
    /// whether the batch method still returns a deleted record.
    pub(crate) fn offer_miss(&mut self, call: Heard) -> Option<Heard> {
        let has_room = self.misses.len() < MAX_MISSES
            && bytes_of(self.saved.iter().chain(&self.misses)) < MAX_BYTES;
        let is_new = self
            .saved
            .iter()
            .chain(&self.misses)
            .all(|known| known.content != call.content);
        if !has_room || !is_new || self.mergeable_calls(&call, &self.saved).is_empty() {
            return None;
        }
        self.misses.push(call.clone());
        Some(call)
    }

    /// Offers a successful call, and returns the calls to save now. They may include calls that
    /// were waiting.
    pub(crate) fn offer(&mut self, call: Heard) -> &[Heard] {
        let before = self.saved.len();
        if self.is_full()
            || self
                .saved
                .iter()
                .chain(&self.waiting)
                .any(|known| known.content == call.content)
        {
            return &[];
        }
        let is_new = |field: &String| !self.saved.iter().any(|saved| saved.fields.contains(field));
        let is_novel = self.novel < MAX_NOVEL && call.fields.iter().any(is_new);
        let mergeable_calls = self.mergeable_calls(&call, self.saved.iter().chain(&self.waiting));
        let largest = self.largest_batch();
        // Once the saved calls make a batch of `ENOUGH`, only extend a saved batch. Do not start
        // another from waiting calls.
        let is_better = mergeable_calls.len() >= largest
            && largest < PLENTY
            && (largest < ENOUGH || mergeable_calls.iter().all(|place| *place < before));
        if is_better {
            for place in mergeable_calls
                .into_iter()
                .rev()
                .filter_map(|place| place.checked_sub(before))
            {
                self.saved.extend(self.waiting.remove(place));
            }
        } else if before >= FIRST && !is_novel {
            self.waiting.push_back(call);
            while self.waiting.len() > MAX_WAITING || bytes_of(&self.waiting) > MAX_BYTES {
                self.waiting.pop_front();
            }
            return &[];
        } else if before >= FIRST {
            self.novel += 1;
        }
        // Only equal calls of such a method merge, so save the first call twice.
        if self.merges_equal() && before == 0 {
            self.saved.push(call.clone());
        }
        self.saved.push(call);
        self.saved.truncate(MAX_SAVED);
        &self.saved[before..]
    }
}

fn bytes_of<'c>(calls: impl IntoIterator<Item = &'c Heard>) -> usize {
    calls
        .into_iter()
        .map(|heard| heard.call.message.len())
        .sum()
}
