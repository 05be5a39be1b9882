//! The public items that the releases 1a4f3e68, 79242617, dd4d9120 and af27bae6 added, in the
//! notation of the parent module.
//!
//! With these items, the lists also cover the releases 1712c2e0, 760e0fb8, 00a74c69, 0986ff6d and
//! 03eec9a8, which added only `#[doc(hidden)]` items.

use std::{num::NonZeroU32, ops::RangeInclusive};

use ferry::proto::cluster;

use super::*;

items! {
    ferry::accept::route {Guarded}
    ferry::batch {Batched Builder WithCause}
    ferry::health {Endpoints}
    ferry::proto::cluster {HashReply MarkReply Marker StateHash}
    ferry::proto::cluster::replicas_client {ReplicasClient}
    ferry::proto::cluster::replicas_server {Replicas ReplicasServer SERVICE_NAME}
    ferry::transport {EgressProxy Tunnel}
}

structs! {
    [E] [] batch::WithCause<E> => batch::WithCause {0: batch::BatchError<E>};
    [] [] cluster::HashReply => cluster::HashReply {event: Option<cluster::hash_reply::Event>};
    [] [] cluster::MarkReply => cluster::MarkReply {};
    [] [] cluster::Marker => cluster::Marker {group: u32, token: Bytes};
    [] [] cluster::StateHash => cluster::StateHash {crc32: u32, records: u64};
}

enums! {
    [] [] cluster::hash_reply::Event => Index {0: u64} Hash {0: cluster::StateHash};
}

values! {
    telemetry::names::AUDITS: &str;
    telemetry::names::BYPASSED: &str;
    telemetry::names::DISK_FREE: &str;
    telemetry::names::DISK_SIZE: &str;
    telemetry::names::DISK_USED: &str;
    telemetry::names::MEMORY_LIMIT: &str;
    telemetry::names::MEMORY_SHED: &str;
    telemetry::names::MEMORY_USED: &str;
    telemetry::names::MERGING_SUSPENDED: &str;
    telemetry::names::REFLECTION_PENDING: &str;
}

aliases! {
    accept::route::Guarded = (Arc<_>, Option<Arc<_>>);
    batch::Batched<u8, u16, u32> = batch::Batched<u8, u16, u32, ()>;
    batch::Builder<u8> = batch::Builder<u8, ()>;
    health::Endpoints = Arc<dyn Fn(&str) -> bool + Send + Sync>;
}

traits! {
    [Clone + Eq + Error + Send + Sync + Unpin] batch::WithCause<u8>;
    [Error + Send + Sync] batch::WithCause<Arc<tower::BoxError>>;
    [Debug + Default + Send + Sync + Unpin] batch::Builder<u8>;
    [Clone + Debug + Send + Sync + Unpin] batch::Batched<u8, u16, u32>;
    [tower::Service<u8, Response = u16, Error = batch::BatchError<Arc<u32>>,
        Future = batch::Answer<u16, Arc<u32>>>] batch::Batched<u8, u16, u32>;
    [Clone + Debug + Eq + Send + Sync + Unpin] transport::EgressProxy, transport::Tunnel;
    [Display] transport::EgressProxy;
}

methods! {
    [T] [] batch::Builder<T> { new() -> batch::Builder<T>; }
    [T, K, L, R, E, Key, Run, F] [T: Send + Sync + 'static,
        K: Clone + Eq + Hash + Send + Sync + 'static, R: Send + 'static, E: Send + Sync + 'static,
        Key: Fn(&T) -> L + Send + Sync + 'static, Run: Fn(Vec<T>) -> F + Send + Sync + 'static,
        F: Future<Output = Result<Vec<R>, E>> + Send + 'static] batch::Builder<T, K> {
        backpressure(batch::Builder<T, K>, usize) -> batch::Builder<T, K>;
        build::<R, E, F>(batch::Builder<T, K>, Run) -> batch::Batched<T, R, E, K>;
        fixed_linger(batch::Builder<T, K>, Duration) -> batch::Builder<T, K>;
        key::<L>(batch::Builder<T, K>, Key) -> batch::Builder<T, L>;
        limit(batch::Builder<T, K>, limit::LimitSettings) -> batch::Builder<T, K>;
        linger(batch::Builder<T, K>, Duration) -> batch::Builder<T, K>;
        size(batch::Builder<T, K>, u32) -> batch::Builder<T, K>;
    }
    [T, R, E, K] [T: 'static, K: Clone + Eq + Hash + Send + Sync + 'static]
        batch::Batched<T, R, E, K> {
        submit(&batch::Batched<T, R, E, K>, T) await -> Result<R, batch::BatchError<Arc<E>>>;
    }
    [C] [] limit::LimitLayer<C> { set_proxies(&limit::LimitLayer<C>, Option<NonZeroU32>) -> (); }
    [] [] limit::Limiter { expect_proxies(&mut This, Option<NonZeroU32>) -> (); }
    [] [] dyn limit::Rule {
        entries(&This, Option<Duration>) -> RangeInclusive<u32>;
        for_other_kinds(&This) -> Option<Box<This>>;
        is_open(&This) -> bool;
        kind_left(&mut This) -> ();
        spread(&This) -> Option<f64>;
    }
    [] [] transport::EgressProxy {
        at(&str) -> Result<This, &'static str>;
        of_environment() -> Result<Option<This>, String>;
        tunnel_to(&This, &str, u16) -> Option<transport::Tunnel>;
    }
    [] [] transport::Tunnel { open(&This) await -> Result<TcpStream, String>; }
}
