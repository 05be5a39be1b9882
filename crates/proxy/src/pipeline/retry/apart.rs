//! Sends the calls of a failed batch apart: in halves, or each by itself.

use std::{collections::HashSet, sync::atomic::Ordering::Relaxed};

use bytes::Bytes;
use ferry_layers::{batch::BatchError, clock::now, lock::lock, wire::KeyUse};
use futures_util::future::{join, join_all};
use tonic::Status;

use super::{Below, Parts, Recovering, attempt::Share};
use crate::{
    call::{Call, Failure, GatewayError, Unbatched, codes::Topic, rpc_status::Throttle},
    pipeline::{
        prune::{split_reply, subset},
        record_calls::answer_early,
        recover::LoneRead,
        timeout::is_given_up,
    },
};

/// Bisection leaves one part in so many of the callers' time. If a half hangs, those who come after it
/// can then still be told that nothing was done for them.
pub(super) const SPARED: u32 = 16;

impl<S: Below> Recovering<S> {
    /// Finds each caller's own answer by halving: k entries at fault among n cost about
    /// 2·k·log2(n) batches. `status` has rejected the calls of `share`.
    pub(super) async fn bisect(&self, mut share: Share, status: &Status) -> Parts {
        let places = share.places.clone();
        if places.len() == self.batch.requests.len() {
            share.end -= share.remains() / SPARED;
        }
        lock(&self.blame).on_rejected(status.code());
        share.bisected_on = Some(status.code());
        self.report_split(&share);
        if Failure::of(status).gateway_error() == Some(GatewayError::TooLarge) {
            // Batches become smaller until they fit, so this one is no cost of merging.
            self.upstream_calls.fetch_sub(1, Relaxed);
        }
        obey(status, &share).await;
        let middle = places.start + places.len() / 2;
        let (first, second) = self.batch.requests[places.clone()].split_at(places.len() / 2);
        let is_ordered = self.is_ordered([first, second]);
        let first = self.send_part(share.part(places.start..middle));
        let second = self.send_part(share.part(middle..places.end));
        let (mut first, second) = if is_ordered {
            (first.await, second.await)
        } else {
            join(first, second).await
        };
        first.extend(second);
        first
    }

    /// The answers to the calls at these places, each of which is sent as its caller's own.
    pub(super) async fn singly(&self, share: &Share, calls: &[(usize, Unbatched)]) -> Parts {
        let each = calls.iter().map(|&(place, why)| {
            self.send_part(Share {
                unbatched: Some(why),
                ..share.part(place..place + 1)
            })
        });
        let requests = &self.batch.requests;
        if !self.is_ordered(calls.iter().map(|(place, _)| &requests[*place..=*place])) {
            return join_all(each).await.concat();
        }
        let mut parts = Parts::new();
        for one in each {
            parts.extend(one.await);
        }
        parts
    }

    /// Sends `share`, and answers its callers, who do not wait for the rest of their batch.
    async fn send_part(&self, share: Share) -> Parts {
        let (first, count) = (share.places.start, share.places.len());
        let is_half = share.unbatched.is_none();
        // A single call is what the upstream would have got without ferry, so it needs no budget.
        let made = if is_half {
            self.send_when_allowed("bisect", &share).await
        } else {
            self.send(&share).await
        };
        let Some(made) = made else {
            self.requests().on_lost(ferry_layers::clock::now());
            // These calls have no answer, so merging has not saved them.
            self.upstream_calls.fetch_add(count as u64, Relaxed);
            // What was said of the whole batch may be true of other callers alone.
            let status = share.unknown.unwrap_or_else(not_sent_again);
            return vec![Err(BatchError::Upstream(status)); count];
        };
        self.upstream_calls.fetch_add(1, Relaxed);
        let parts: Vec<Result<Bytes, _>> = match self.settle(share.clone(), made).await {
            Ok(reply) => split_reply(reply, count),
            // ferry has given these reads up, and their clients may retry them as they could after the 504.
            Err(status) if share.lone_read == LoneRead::Served && is_given_up(&status) => {
                vec![Err(BatchError::Upstream(not_sent_again())); count]
            }
            Err(status) => {
                if Topic::of(status.code()) == Topic::Time {
                    self.upstream_calls.fetch_add(count as u64 - 1, Relaxed);
                }
                vec![Err(BatchError::Upstream(status)); count]
            }
        };
        if is_half && matches!(parts[..], [Err(_)]) {
            self.report_refused(&share);
        }
        answer_early(&self.batch, first, &parts);
        parts
    }

    /// Whether each of these `groups` must be answered before the next is sent, so that of two writes
    /// on one key the later stays the later.
    fn is_ordered<'a>(&self, groups: impl IntoIterator<Item = &'a [Call]>) -> bool {
        // A write id covers all calls before its own.
        let (None, Some(plan)) = (&self.session, &self.errors().plan) else {
            return true;
        };
        if plan.rules().read {
            return false;
        }
        if plan.keys() == KeyUse::Ignore {
            return !plan.entry_key().is_empty();
        }
        let mut earlier = HashSet::<u64>::new();
        groups.into_iter().any(|calls| {
            let keys = calls.iter().flat_map(|call| call.piece.key_hashes());
            let is_repeated = keys.clone().any(|key| earlier.contains(key));
            earlier.extend(keys);
            is_repeated
        })
    }

    /// Reports that `share` was refused as a whole, and is resent in parts.
    pub(super) fn report_split(&self, share: &Share) {
        self.report_refused(share);
        self.batch.report_bisected(now() - self.sent);
    }

    fn report_refused(&self, share: &Share) {
        subset(&self.batch, &Vec::from_iter(share.places.clone())).report_taken(false);
    }
}

/// Waits as long as the `status` of a batch asks for, before its parts are sent. One that forbids a
/// retry is about the same request, which no part is.
pub(super) async fn obey(status: &Status, share: &Share) {
    if let Throttle::After(delay) = Throttle::of(status)
        && !delay.is_zero()
    {
        tokio::time::sleep(delay.min(share.remains())).await;
    }
}

/// The status of calls that their batch did not answer, and that were not sent again.
fn not_sent_again() -> Status {
    Status::unavailable(
        "the batch was rejected, perhaps because of other calls, and this one could not be sent \
         again in time: it did not take effect",
    )
}
