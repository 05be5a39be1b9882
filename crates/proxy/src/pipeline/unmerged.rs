//! The way past the windows for calls that cannot share a batch.
//!
//! A batch of one costs more than twice the CPU of a forwarded call. So while the worker finds that
//! calls do not merge, those that get a permit at once are forwarded. All others still queue, which
//! keeps the fair shares and lets the worker notice when calls merge again.

use std::{
    pin::pin,
    sync::Arc,
    time::{Duration, Instant},
};

use ferry_layers::{
    batch::Queue,
    clock::now,
    limit::{Classify, LimitLayer, Load, Outcome, Patience, Permit},
};
use ferry_policy::{Method, Policy, Upstream};
use futures_util::future::{Either, select};
use http::Response;
use tonic::{Code, Status};

use crate::call::ByStatus;

/// The reason under which such calls are counted.
pub(crate) const UNMERGED: &str = "unmerged";

/// Decides which calls of batched methods skip the windows.
#[derive(Clone, Debug)]
pub struct UnmergedCalls {
    /// By method: whether forwarding a call does all that a batch of one would.
    methods: Vec<bool>,
    queue: Arc<Queue>,
    limit: LimitLayer<ByStatus>,
    timeout: Duration,
}

/// The permit of a call that skips the windows.
pub(crate) struct Pass {
    permit: Permit,
    timeout: Duration,
}

struct Lone {
    entries: u32,
    deadline: Option<Instant>,
}

impl UnmergedCalls {
    /// For the batched `methods` of `policy`, which wait in `queue`. `None` for the embedded store.
    pub fn new(
        policy: &Policy,
        methods: &[&Method],
        limit: &LimitLayer<ByStatus>,
        queue: &Arc<Queue>,
    ) -> Option<Self> {
        let is_forwardable = |method: &&Method| {
            let is_awaited = methods.iter().any(|it| it.barrier.contains(&method.path));
            (method.path == method.target || method.plan.rules().lone_path.is_some())
                && method.on_error.retry.is_none()
                && method.barrier.is_empty()
                && !is_awaited
        };
        matches!(policy.upstream, Upstream::Remote { .. }).then(|| Self {
            methods: methods.iter().map(is_forwardable).collect(),
            queue: Arc::clone(queue),
            limit: limit.clone(),
            timeout: policy.batch_timeout,
        })
    }

    /// The permit for a call of `method`, if it is to be forwarded now.
    #[inline]
    pub(crate) fn pass(
        &self,
        method: usize,
        entries: u32,
        deadline: Option<Instant>,
    ) -> Option<Pass> {
        (self.methods[method] && self.queue.may_be_skipped()).then_some(())?;
        Some(Pass {
            permit: self.limit.try_unmerged(&Lone { entries, deadline })?,
            timeout: self.timeout,
        })
    }
}

impl Pass {
    /// Holds the permit until the `response` begins, or for the timeout of a batch.
    pub(crate) async fn during<B>(
        self,
        response: impl Future<Output = Response<B>>,
    ) -> Response<B> {
        let (response, timeout) = (pin!(response), pin!(tokio::time::sleep(self.timeout)));
        match select(response, timeout).await {
            Either::Left((response, _)) => {
                let code = response.headers().get(Status::GRPC_STATUS);
                let result = match code.map_or(Code::Ok, |it| Code::from_bytes(it.as_bytes())) {
                    Code::Ok => Ok(()),
                    code => Err(Status::new(code, "")),
                };
                self.permit.answered(now(), ByStatus.classify(&result));
                response
            }
            Either::Right(((), response)) => {
                self.permit.answered(now(), Outcome::TimedOut);
                response.await
            }
        }
    }
}

impl Load for Lone {
    fn entries(&self) -> u32 {
        self.entries
    }

    fn patience(&self) -> Option<Patience> {
        self.deadline.map(|until| Patience {
            since: now(),
            until,
        })
    }
}
