//! Prometheus collectors that compute their output at each scrape. `metrics.rs` registers them.

use std::sync::Mutex;

use ferry_base::telemetry::{names, opts};
use ferry_layers::internal::lock;
use prometheus::{
    IntCounter, IntGauge, IntGaugeVec, Registry,
    core::{Collector, Desc},
    proto::MetricFamily,
};

use crate::memory;

/// A histogram that is exported only after its first observation, since each bucket costs a series.
pub(super) struct OnceUsed(pub(super) prometheus::Histogram);

impl Collector for OnceUsed {
    fn desc(&self) -> Vec<&Desc> {
        self.0.desc()
    }

    fn collect(&self) -> Vec<MetricFamily> {
        match self.0.get_sample_count() {
            0 => Vec::new(),
            _ => self.0.collect(),
        }
    }
}

/// A metric, and a function that updates it before each scrape.
struct Refreshed<M, F>(M, Mutex<F>);

impl<M: Collector, F: Fn(&M) + Send> Collector for Refreshed<M, F> {
    fn desc(&self) -> Vec<&Desc> {
        self.0.desc()
    }

    fn collect(&self) -> Vec<MetricFamily> {
        // Hold the lock while collecting, so that a concurrent scrape cannot update the metric
        // meanwhile.
        let refresh = lock(&self.1);
        refresh(&self.0);
        self.0.collect()
    }
}

/// Registers a gauge that gets its value from `read` at each scrape.
pub(super) fn gauge(
    registry: &Registry,
    name: &'static str,
    read: impl Fn() -> usize + Send + 'static,
) -> prometheus::Result<()> {
    let refresh = move |gauge: &IntGauge| gauge.set(i64::try_from(read()).unwrap_or(i64::MAX));
    registry.register(Box::new(Refreshed(
        IntGauge::with_opts(opts(name))?,
        Mutex::new(refresh),
    )))
}

/// Registers a gauge that is 0 or 1 for each method. At each scrape, `read` returns the methods and
/// their flags.
pub(super) fn flags(
    registry: &Registry,
    name: &'static str,
    read: impl Fn() -> Vec<(String, bool)> + Send + 'static,
) -> prometheus::Result<()> {
    let refresh = move |gauges: &IntGaugeVec| {
        gauges.reset();
        for (method, is_set) in read() {
            gauges.with_label_values(&[method]).set(is_set.into());
        }
    };
    let gauges = IntGaugeVec::new(opts(name), &["method"])?;
    registry.register(Box::new(Refreshed(gauges, Mutex::new(refresh))))
}

/// Registers the metrics of the memory budget.
pub(super) fn budget(registry: &Registry) -> prometheus::Result<()> {
    gauge(registry, names::MEMORY_LIMIT, || {
        memory::limit().unwrap_or(0)
    })?;
    gauge(registry, names::MEMORY_USED, memory::used)?;
    let refresh = |shed: &IntCounter| shed.inc_by(memory::shed_calls() - shed.get());
    registry.register(Box::new(Refreshed(
        IntCounter::with_opts(opts(names::MEMORY_SHED))?,
        Mutex::new(refresh),
    )))
}
