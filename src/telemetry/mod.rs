//! What ferry shows of itself: metrics, logs, traces, and explanations of single calls.

mod access_log;
mod call_record;
mod certificates;
mod collector;
mod endpoints;
mod exporter;
mod failure_log;
mod last_event;
mod limits;
pub mod log;
mod log_limit;
mod metrics;
pub mod names;
mod observed;
mod recent;
mod refusals;
mod traces;

pub use access_log::{AccessLine, AccessLog};
pub(crate) use call_record::ReplyMetadata;
pub use call_record::{CallRecord, CallRecords, EXPLAIN, Sent, TRACEPARENT, explained};
pub(crate) use certificates::CertificateExpiry;
pub use endpoints::EndpointMetrics;
pub use limits::LimitMetrics;
pub(crate) use log_limit::LogLimit;
pub use metrics::{ForwardedMetrics, MethodMetrics, Metrics, outcome_name};
pub(crate) use observed::reasons;
pub use observed::{ObservedCounts, ObservedMetrics};
pub use recent::{Recent, RecentBatch};
pub use refusals::{Refusal, Refusals};
pub use traces::{BatchSpan, Traces, TracesError};
