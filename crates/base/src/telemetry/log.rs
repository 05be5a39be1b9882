//! Lets the admin server change the log filter while the process runs.
//!
//! A process has only one log, so the function that changes the filter is global. The command line
//! installs that function when it sets up logging.

use std::sync::OnceLock;

type Change = Box<dyn Fn(&str) -> Result<(), String> + Send + Sync>;

static CHANGE: OnceLock<Change> = OnceLock::new();

/// Installs the function that changes the log filter.
///
/// Only the first call has an effect.
pub fn install(change: impl Fn(&str) -> Result<(), String> + Send + Sync + 'static) {
    // Keep the first function: a later one would belong to a logger that is not the process's own.
    let _ = CHANGE.set(Box::new(change));
}

/// Sets the log filter, such as `info` or `warn,ferry_layers::batch=debug`.
///
/// # Errors
/// If `filter` is invalid, or if [`install`] has not been called.
pub fn set_filter(filter: &str) -> Result<(), String> {
    let change = CHANGE.get();
    change.ok_or("this process has no log filter to change")?(filter)
}
