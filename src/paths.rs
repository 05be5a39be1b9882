//! Re-exports items of the proxy and the store under the paths that existing programs use. The
//! paths are kept for compatibility, and hidden from the documentation.

#![allow(missing_docs)]

pub use ferry_base::{proto, transport};
#[cfg(feature = "proxy")]
pub use ferry_proxy::{forward, health};
#[cfg(feature = "store")]
pub use ferry_store::meta;

#[cfg(feature = "proxy")]
pub mod accept {
    pub use ferry_policy::Guards;
    pub use ferry_proxy::{
        accept::{
            connection::Server,
            request::{
                CallFuture, DispatchMethod, Dispatcher, IncomingBody, Observer,
                response::{self, ResponseBody},
            },
        },
        call::{Submit, inflate, status, timeout},
        pipeline::{BarrierWait, CallRules, Direct, GroupKey, MethodRules, Partition, Sharded},
        route::router as route,
    };
}

#[cfg(feature = "proxy")]
pub mod upstream {
    #[cfg(feature = "store")]
    pub use crate::stack::embedded_upstream;
    pub use ferry_proxy::{
        call::{
            BarrierGuard, BarrierRule, Barriers, BatchMethod, BatchReply, Batches, ByStatus, Call,
            EarlierCalls, Identity,
        },
        pipeline::{
            RecordCalls, RecordCallsLayer, RecordedAnswer, RetryLayer, RetryService,
            remote_upstream,
        },
        upstream::{LeaderCall, LeaderTracker, RemoteClient, ReplyBody},
    };
}

#[cfg(feature = "proxy")]
pub mod telemetry {
    pub use ferry_base::telemetry::{Refusal, Refusals, log, names};
    pub use ferry_proxy::{
        call::{AccessLine, AccessLog, CallRecord, CallRecords, EXPLAIN, TRACEPARENT, explained},
        telemetry::{
            BatchSpan, EndpointMetrics, ForwardedMetrics, LimitMetrics, MethodMetrics, Metrics,
            ObservedCounts, ObservedMetrics, Recent, RecentBatch, Sent, Traces, TracesError,
            outcome_name,
        },
    };
}

#[cfg(feature = "store")]
pub mod raft {
    pub use ferry_base::{
        command::{self, Applied, Command, Kind},
        store_settings::{GROUPS_MAX, Pipeline, Runtime, Timing},
        transport::{PeerTls, TlsError},
    };
    pub use ferry_store::{
        DirectoryError, DirectoryFault, Group, GroupSettings, Groups, Identity, LogMetrics, Member,
        MemberError, MemberSettings, OpenError, Peers, ProposeError, RaftMetrics, ReadConsistency,
        ReadError, Sessions, View, backup, crash_point, keys,
    };
}
