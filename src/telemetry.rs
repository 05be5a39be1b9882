//! The metrics of a sidecar.

use prometheus::Registry;

/// The metrics that one sidecar records. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct Metrics(pub(crate) ferry_proxy::telemetry::Metrics);

impl Metrics {
    /// Returns the registry, for scraping and for programs that add metrics of their own.
    #[must_use]
    pub fn registry(&self) -> &Registry {
        self.0.registry()
    }
}
