//! The gauges of each method's pace, which `limits.rs` registers. A scrape reads them from the
//! limiter, so they add no cost to calls.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use ferry_base::telemetry::names;
use ferry_layers::{
    internal::{LimitViewExt as _, Pace, Queue},
    limit::LimitView,
};
use prometheus::{
    GaugeVec, Opts,
    core::{Collector, Desc},
    proto::MetricFamily,
};

/// The queue names each kind of call by its method's path. This suffix marks the kind that holds
/// the method's `limited` calls.
pub(crate) const UNBATCHED_SUFFIX: &str = " unbatched";

/// Collects the pace of each method. A method without an estimate has no series, since 0 would
/// claim that there is no queueing delay.
pub(super) struct PaceGauges {
    view: LimitView,
    queue: Arc<Queue>,
    gap: GaugeVec,
    queueing_delay: GaugeVec,
    at_floor: GaugeVec,
    /// Keeps one scrape from resetting the series that another is reading.
    scraping: Mutex<()>,
}

impl PaceGauges {
    pub(super) fn new(
        opts: impl Fn(&'static str) -> Opts,
        view: LimitView,
        queue: Arc<Queue>,
    ) -> prometheus::Result<Self> {
        let gauge = |name| GaugeVec::new(opts(name), &["method"]);
        Ok(Self {
            view,
            queue,
            gap: gauge(names::LIMIT_PACE)?,
            queueing_delay: gauge(names::LIMIT_QUEUEING_DELAY)?,
            at_floor: gauge(names::LIMIT_AT_FLOOR)?,
            scraping: Mutex::default(),
        })
    }

    fn gauges(&self) -> impl Iterator<Item = &GaugeVec> {
        [&self.gap, &self.queueing_delay, &self.at_floor].into_iter()
    }

    fn by_path(&self) -> BTreeMap<String, Pace> {
        let kinds = self.queue.kind_names();
        let mut paces = BTreeMap::<String, Pace>::new();
        for (number, mut pace) in self.view.paces() {
            let Some(kind) = kinds.get(&number) else {
                continue;
            };
            if kind.ends_with(UNBATCHED_SUFFIX) {
                // `limited` calls are not paced: they wait only for a permit.
                pace.gap = Duration::ZERO;
                pace.is_at_floor = false;
            }
            let path = kind.trim_end_matches(UNBATCHED_SUFFIX);
            paces.entry(path.to_owned()).or_default().include(pace);
        }
        paces
    }
}

impl Collector for PaceGauges {
    fn desc(&self) -> Vec<&Desc> {
        self.gauges().flat_map(Collector::desc).collect()
    }

    fn collect(&self) -> Vec<MetricFamily> {
        let _scraping = self.scraping.lock().unwrap_or_else(PoisonError::into_inner);
        self.gauges().for_each(GaugeVec::reset);
        for (path, pace) in self.by_path() {
            let set =
                |gauge: &GaugeVec, value: f64| gauge.with_label_values(&[path.as_str()]).set(value);
            set(&self.gap, pace.gap.as_secs_f64());
            set(&self.queueing_delay, pace.queueing_delay.as_secs_f64());
            set(&self.at_floor, f64::from(pace.is_at_floor));
        }
        self.gauges().flat_map(Collector::collect).collect()
    }
}
