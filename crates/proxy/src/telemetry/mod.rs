//! What ferry shows of itself: metrics, logs, traces, and explanations of single calls.

mod access_log;
mod call_record;
mod collector;
mod endpoints;
mod exporter;
mod failing;
mod failure_log;
mod last_event;
mod limits;
mod metrics;
mod observed;
mod on_scrape;
mod quota;
mod recent;
mod separating_keys;
mod traces;

pub use access_log::{AccessLine, AccessLog};
pub use call_record::{CallRecord, CallRecords, EXPLAIN, Sent, TRACEPARENT, explained};
pub(crate) use call_record::{OwnMetadata, ReplyMetadata, Unbatched};
pub use endpoints::EndpointMetrics;
pub use limits::LimitMetrics;
pub use metrics::{ForwardedMetrics, MethodMetrics, Metrics, outcome_name};
pub use observed::{Forecast, LingerForecast, ObservedCounts, ObservedMetrics, reasons};
pub use recent::{Recent, RecentBatch};
pub use separating_keys::{SeparatingKey, SeparatingKeys};
pub use traces::{BatchSpan, Traces, TracesError};
