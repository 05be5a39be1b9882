//! Makes the options of a metric from its name.

use prometheus::Opts;

use super::names;

/// The name and the help text of a metric.
pub fn opts(name: &str) -> Opts {
    Opts::new(name, names::help(name))
}
