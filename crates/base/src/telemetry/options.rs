//! Builds the Prometheus options with which the proxy and the store register their metrics.

use prometheus::Opts;

use super::names;

/// Returns the options for the metric `name`, with its help text from [`names`].
pub fn opts(name: &str) -> Opts {
    Opts::new(name, names::help(name))
}
