//! The proxy's metrics, diagnostic logs and traces. The request path updates them, and the admin
//! server reads them.

mod breakers;
mod calls;
mod cause;
mod collector;
mod endpoints;
mod exporter;
mod failing;
mod failure_log;
mod last_event;
mod limits;
mod metrics;
mod mostly_unbatched;
mod observed;
mod on_scrape;
mod pace;
mod quota;
mod recent;
mod requests;
mod sent;
mod separating_keys;
mod traces;
mod unsent;

pub use breakers::BreakerMetrics;
pub(crate) use calls::{CallCount, CallCounters, NO_STATUS};
pub use endpoints::EndpointMetrics;
pub use limits::LimitMetrics;
pub use metrics::{ForwardedMetrics, MethodMetrics, Metrics, outcome_name};
pub use observed::{Forecast, LingerForecast, ObservedCounts, ObservedMetrics, reasons};
pub(crate) use pace::UNBATCHED_SUFFIX;
pub use recent::ListedBatch;
pub use recent::{Recent, RecentBatch};
pub use requests::Requests;
pub(crate) use requests::{MethodRequests, OpenRequest, Size};
pub use sent::Sent;
pub use separating_keys::{SeparatingKey, SeparatingKeys};
pub use traces::{BatchSpan, Traces, TracesError};
pub use unsent::{Incident, UnsentCalls, UnsentReport};
