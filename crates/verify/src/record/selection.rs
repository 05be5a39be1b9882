//! Decides which calls of one method are worth saving. Pure.
//!
//! A line is never taken back, so a call is saved only once it is known to be useful. Until then it waits
//! for company among the latest few.

use std::collections::{BTreeSet, VecDeque};

use ferry_layers::wire::Piece;
use ferry_policy::Method;

use crate::samples::sharing::{Candidate, repeats_key};

/// So many calls that can share a batch show whether the server keeps their order.
pub(crate) const ENOUGH: usize = 4;
/// More of them are saved, up to this number, for larger trial batches.
const PLENTY: usize = 8;
/// The first calls are saved in any case, so that `verify` can say what keeps them apart.
const FIRST: usize = 2;
/// The most calls that are saved for their fields alone.
const MAX_NOVEL: usize = 6;
/// The most reads of absent records that are saved. Only clients know which records were deleted.
const MAX_MISSES: usize = 6;
const MAX_SAVED: usize = 24;
const MAX_WAITING: usize = 64;
/// The bytes of the saved messages, and those of the waiting ones.
const MAX_BYTES: usize = 16 << 20;

/// A successful call, or a read that got NOT_FOUND.
#[derive(Clone)]
pub(crate) struct Heard {
    /// The names of its own headers that `call` lacks.
    pub(crate) omitted: Vec<String>,
    pub(crate) call: Candidate,
    /// A hash of its request without any request id, and of its headers.
    pub(crate) content: u64,
    /// The request as the rule reads it, if it can merge.
    pub(crate) piece: Option<Piece>,
    /// The fields that its request and its reply set.
    pub(crate) fields: BTreeSet<String>,
}

pub(crate) struct Selection<'a> {
    rule: Option<&'a Method>,
    pub(crate) saved: Vec<Heard>,
    waiting: VecDeque<Heard>,
    novel: usize,
    /// Saved too, but they make no batch of valid calls.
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
        self.rule.is_some_and(|rule| rule.plan.rules().merges_equal)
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

    /// The places of the `others` that can all be in one batch with `call`.
    fn company<'c>(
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

    /// The most saved calls that can share a batch.
    pub(crate) fn largest_batch(&self) -> usize {
        let sizes = self
            .saved
            .iter()
            .enumerate()
            .map(|(place, call)| 1 + self.company(call, &self.saved[place + 1..]).len());
        sizes.max().unwrap_or(0)
    }

    pub(crate) fn is_enough(&self) -> bool {
        self.largest_batch() >= if self.merges_equal() { 2 } else { ENOUGH }
    }

    pub(crate) fn is_full(&self) -> bool {
        self.saved.len() >= MAX_SAVED || bytes_of(&self.saved) >= MAX_BYTES
    }

    /// Returns a read that got NOT_FOUND, if it is to be saved. The batch method may still find its record.
    pub(crate) fn offer_miss(&mut self, call: Heard) -> Option<Heard> {
        let has_room = self.misses.len() < MAX_MISSES
            && bytes_of(self.saved.iter().chain(&self.misses)) < MAX_BYTES;
        let is_new = self
            .saved
            .iter()
            .chain(&self.misses)
            .all(|known| known.content != call.content);
        if !has_room || !is_new || self.company(&call, &self.saved).is_empty() {
            return None;
        }
        self.misses.push(call.clone());
        Some(call)
    }

    /// Returns the calls to save now.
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
        let company = self.company(&call, self.saved.iter().chain(&self.waiting));
        let largest = self.largest_batch();
        // Another partition may take the lead only while none has enough.
        let is_better = company.len() >= largest
            && largest < PLENTY
            && (largest < ENOUGH || company.iter().all(|place| *place < before));
        if is_better {
            for place in company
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
        // Only equal calls of such a method merge.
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
