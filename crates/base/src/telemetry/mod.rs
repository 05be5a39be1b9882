//! Metric names, and the counters and log limits that the proxy and the store share.

mod certificates;
pub mod log;
mod log_limit;
pub mod names;
mod options;
mod refusals;

pub use certificates::CertificateExpiry;
pub use log_limit::LogLimit;
pub use options::opts;
pub use refusals::{Refusal, Refusals};
