//! The filter of the log, which can be changed while the process runs.
//!
//! A process has one log, so it has one of these. The command line sets the log up, and
//! provides the function that changes its filter.

use std::sync::OnceLock;

type Change = Box<dyn Fn(&str) -> Result<(), String> + Send + Sync>;

static CHANGE: OnceLock<Change> = OnceLock::new();

/// Provides the function that changes the log's filter.
///
/// Only the first call has an effect.
pub fn install(change: impl Fn(&str) -> Result<(), String> + Send + Sync + 'static) {
    // A second log would be somebody else's, so the first one is kept.
    let _ = CHANGE.set(Box::new(change));
}

/// Sets the log's filter, such as `info` or `warn,ferry::batch=debug`.
///
/// # Errors
/// If `filter` is not a valid filter, or if this process's log has none.
pub fn set_filter(filter: &str) -> Result<(), String> {
    let change = CHANGE.get();
    change.ok_or("this process has no log filter to change")?(filter)
}
