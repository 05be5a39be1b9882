//! The gauge that shows which of the upstream's endpoints are reachable. It is updated on demand,
//! by [`EndpointMetrics::refresh`].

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
    /// Sets the gauges to the endpoints' current state.
    pub fn refresh(&self) {
        self.up.reset(); // a reload may have removed endpoints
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
    /// Registers the gauge that shows which endpoints are reachable. `look` returns each endpoint's
    /// name and whether it is up.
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
