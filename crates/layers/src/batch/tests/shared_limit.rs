//! Tests services that share one limit, and services that break or panic while they get ready.

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use super::*;
use crate::{
    internal::LimitLayerExt as _,
    limit::{Rule, Sample},
};

/// An upstream whose `poll_ready` fails while the flag is set.
#[derive(Clone)]
struct Breakable(Upstream, Arc<AtomicBool>);

impl Service<Batch<Ask>> for Breakable {
    type Response = Vec<u32>;
    type Error = &'static str;
    type Future = BoxFuture<'static, Result<Vec<u32>, &'static str>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), &'static str>> {
        Poll::Ready(match self.1.load(Ordering::Relaxed) {
            true => Err("broken"),
            false => Ok(()),
        })
    }

    fn call(&mut self, batch: Batch<Ask>) -> Self::Future {
        self.0.call(batch)
    }
}

#[tokio::test(start_paused = true)]
async fn a_service_that_breaks_while_it_waits_for_a_permit_keeps_none_from_the_others() {
    let (seen, _batches) = mpsc::unbounded_channel();
    let one_for_both = LimitLayer::new(LimitSettings {
        algorithm: Algorithm::Fixed,
        min: 1,
        max: 1,
    });
    let front = |is_broken: &Arc<AtomicBool>| {
        ServiceBuilder::new()
            .layer(BatchLayer::new(Arc::new(Rules::default())))
            .layer(one_for_both.clone())
            .service(Breakable(Upstream(seen.clone()), Arc::clone(is_broken)))
    };
    let is_broken = Arc::default();
    let (works, breaks) = (front(&Arc::default()), front(&is_broken));
    let first = call(&works, ask(0));
    settle().await;
    let waits = call(&breaks, ask(1));
    settle().await;
    is_broken.store(true, Ordering::Relaxed);
    assert_eq!(first.await.expect("no panic"), Ok(0));
    let returned = waits.await.expect("no panic");
    assert_eq!(returned, Err(BatchError::Upstream("broken")));
    assert_eq!(call(&works, ask(2)).await.expect("no panic"), Ok(2));
}

/// A user's rule whose `limit` panics on its first call, which happens while a batch waits for its
/// permit.
#[derive(Debug)]
struct PanicsOnce(AtomicBool);

impl Rule for PanicsOnce {
    fn learn(&mut self, _: &Sample) {}

    fn limit(&self) -> f64 {
        assert!(self.0.swap(true, Ordering::Relaxed), "asked to panic");
        1.0
    }
}

#[tokio::test(start_paused = true)]
async fn a_service_that_panics_while_it_gets_ready_is_lost_to_who_waits_and_to_nobody_later() {
    let (seen, _batches) = mpsc::unbounded_channel();
    let rule = Box::new(PanicsOnce(AtomicBool::new(false)));
    let limit = LimitLayer::with_rule(LimitSettings::default(), rule, OkOrFailed);
    let front = ServiceBuilder::new()
        .layer(BatchLayer::new(Arc::new(Rules::default())))
        .layer(limit)
        .service(Upstream(seen));
    assert_eq!(front.submit(ask(0)).await, Err(BatchError::Unanswered));
    assert_eq!(front.queue().entries(), 0);
    assert_eq!(front.submit(ask(1)).await, Ok(1));
}

/// Gives each request its own partition, but allows only one partition at a time. Counts the
/// overflows.
struct OnePartition(AtomicU32);

impl Scheduling<Ask> for OnePartition {
    type Partition = u32;

    fn partition(&self, ask: &Ask) -> u32 {
        ask.number
    }

    fn partition_limit(&self, _: &u32) -> Option<PartitionLimit<u32>> {
        Some(PartitionLimit {
            kind: 0,
            max: 1,
            overflow: u32::MAX,
        })
    }

    fn overflowed(&self, _: &u32, _: u32) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

#[tokio::test(start_paused = true)]
async fn whom_a_broken_service_has_refused_takes_no_partitions_place() {
    let (seen, _batches) = mpsc::unbounded_channel();
    let rules = Arc::new(OnePartition(AtomicU32::new(0)));
    let front = ServiceBuilder::new()
        .layer(BatchLayer::new(Arc::clone(&rules)))
        .service(Breakable(Upstream(seen), Arc::new(true.into())));
    for number in 0..3 {
        let returned = front.submit(ask(number)).await;
        assert_eq!(returned, Err(BatchError::Upstream("broken")));
    }
    assert_eq!(rules.0.load(Ordering::Relaxed), 0);
    assert_eq!((front.queue().entries(), front.queue().bytes()), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn who_gave_up_waiting_for_a_permit_and_kept_the_service_keeps_none_from_the_others() {
    let (seen, _batches) = mpsc::unbounded_channel();
    let one = LimitSettings {
        algorithm: Algorithm::Fixed,
        min: 1,
        max: 1,
    };
    let mut kept = ServiceBuilder::new()
        .layer(LimitLayer::new(one))
        .service(Upstream(seen));
    let first = tokio::spawn(kept.clone().oneshot(Batch::from(vec![ask(0)])));
    settle().await;
    let other = kept.clone();
    let waits = ServiceExt::<Batch<Ask>>::ready(&mut kept);
    let waits = tokio::time::timeout(Duration::from_millis(5), waits).await;
    assert!(waits.is_err(), "the only permit is taken");
    assert_eq!(first.await.expect("no panic"), Ok(vec![0]));
    let served = other.oneshot(Batch::from(vec![ask(1)]));
    let served = tokio::time::timeout(Duration::from_secs(10), served).await;
    assert_eq!(served.expect("nothing is in flight"), Ok(vec![1]));
    drop(kept); // only now, so that dropping it cannot have freed the permit
}
