//! The gauges of a limiter and its queue. The stack refreshes them on demand, so calls do not
//! update them.

use std::sync::Arc;

use ferry_base::telemetry::{names, opts};
use ferry_layers::{internal::Queue, limit::LimitView};
use prometheus::{Gauge, IntGauge};

use super::{metrics::Metrics, pace::PaceGauges};

/// The gauges of one limiter and the queue in front of it.
#[derive(Debug)]
pub struct LimitMetrics {
    view: LimitView,
    queue: Arc<Queue>,
    limit: IntGauge,
    least: IntGauge,
    most: IntGauge,
    in_flight: IntGauge,
    queued_entries: IntGauge,
    queued_bytes: IntGauge,
    bdp: Gauge,
    slowdown: Gauge,
}

impl LimitMetrics {
    /// Sets the gauges to the current values of the limiter and the queue.
    pub fn refresh(&self) {
        let whole = |value: u64| i64::try_from(value).unwrap_or(i64::MAX);
        let bounds = self.view.settings();
        self.limit.set(i64::from(self.view.limit()));
        self.least.set(i64::from(bounds.min));
        self.most.set(i64::from(bounds.max));
        self.in_flight.set(i64::from(self.view.in_flight()));
        self.queued_entries.set(whole(self.queue.entries()));
        self.queued_bytes.set(whole(self.queue.bytes()));
        self.bdp.set(self.view.bdp());
        self.slowdown.set(self.view.slowdown());
    }
}

impl Metrics {
    /// Registers the gauges of one limiter and the queue in front of it.
    ///
    /// If a `group` is given, the gauges carry it as a label.
    ///
    /// # Errors
    /// If this registry already has them.
    pub fn limiter(
        &self,
        group: Option<u32>,
        view: LimitView,
        queue: Arc<Queue>,
    ) -> prometheus::Result<LimitMetrics> {
        let opts = |name| match group {
            Some(group) => opts(name).const_label("group", group.to_string()),
            None => opts(name),
        };
        let count = |name| self.keep(IntGauge::with_opts(opts(name))?);
        let value = |name| self.keep(Gauge::with_opts(opts(name))?);
        let paces = PaceGauges::new(opts, view.clone(), Arc::clone(&queue))?;
        self.registry().register(Box::new(paces))?;
        Ok(LimitMetrics {
            limit: count(names::LIMIT)?,
            least: count(names::LIMIT_MIN)?,
            most: count(names::LIMIT_MAX)?,
            in_flight: count(names::IN_FLIGHT)?,
            queued_entries: count(names::QUEUED_ENTRIES)?,
            queued_bytes: count(names::QUEUED_BYTES)?,
            bdp: value(names::LIMIT_BDP)?,
            slowdown: value(names::LIMIT_SLOWDOWN)?,
            view,
            queue,
        })
    }
}
