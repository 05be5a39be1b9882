//! Which endpoints of the upstream can be reached. This is read when somebody asks.

use std::{collections::BTreeMap, fmt};

use ferry_base::telemetry::{names, opts};
use prometheus::IntGaugeVec;

use super::metrics::Metrics;

/// The gauges of all endpoints.
pub struct EndpointMetrics {
    up: IntGaugeVec,
    look: Box<dyn Fn() -> BTreeMap<String, bool> + Send + Sync>,
}

impl EndpointMetrics {
    /// Sets the gauges to the present values.
    pub fn refresh(&self) {
        self.up.reset(); // a reload may have taken endpoints away
        for (endpoint, is_up) in (self.look)() {
            self.up.with_label_values(&[&endpoint]).set(is_up.into());
        }
    }
}

impl fmt::Debug for EndpointMetrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EndpointMetrics").finish_non_exhaustive()
    }
}

impl Metrics {
    /// Registers the gauge that shows which endpoints can be reached, as `look` has it.
    ///
    /// # Errors
    /// If this registry already has it.
    pub fn endpoints(
        &self,
        look: impl Fn() -> BTreeMap<String, bool> + Send + Sync + 'static,
    ) -> prometheus::Result<EndpointMetrics> {
        Ok(EndpointMetrics {
            up: self.keep(IntGaugeVec::new(opts(names::UPSTREAM_UP), &["endpoint"])?)?,
            look: Box::new(look),
        })
    }
}
