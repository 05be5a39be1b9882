//! Compiles only while a program can use the items of release 05fc8066 as it could then: paths,
//! fields, variants, signatures and common traits. The list was made from rustdoc's JSON.
//!
//! Brackets hold generic parameters and their bounds. `_` is a type that has no public path. Items
//! that were `#[doc(hidden)]` when they were added serve ferry's own crates, and are left out.

#![allow(
    clippy::type_complexity,
    clippy::let_unit_value,
    clippy::unit_arg,
    unused_must_use
)]
#![allow(clippy::extra_unused_lifetimes, clippy::let_underscore_future)]
#![allow(
    clippy::extra_unused_type_parameters,
    clippy::disallowed_methods,
    unreachable_patterns,
    irrefutable_let_patterns
)]

use arc_swap::ArcSwap;
use bytes::Bytes;
use bytes::BytesMut;
use comfy_table::Table;
use ferry::{
    accept, batch, cli, forward, health, limit, meta, policy, raft, reply, stack, telemetry,
    transport, upstream, wire,
};
use http::HeaderMap;
use http::HeaderValue;
use http::Request;
use http::Response;
use http::Uri;
use http::uri::Authority;
use http_body::Body;
use prometheus::Histogram;
use prometheus::IntCounter;
use prometheus::IntCounterVec;
use prometheus::IntGauge;
use prometheus::Registry;
use regex::Regex;
use rustls::ClientConfig;
use rustls::ServerConfig;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::ServerName;
use serde::Serialize;
use serde_json::Value;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::collections::HashSet;
use std::error::Error;
use std::fmt::Debug;
use std::fmt::Display;
use std::hash::Hash;
use std::io::Write;
use std::net::SocketAddr;
use std::num::NonZeroU32;
use std::ops::ControlFlow;
use std::ops::Range;
use std::path::Path;
use std::path::PathBuf;
use std::process::ExitCode;
use std::str::FromStr;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;
use std::time::Instant;
use tokio::net::TcpSocket;
use tokio::net::TcpStream;
use tonic::Code;
use tonic::Status;
use tower::util::BoxCloneSyncService;

fn any<T>() -> T {
    unreachable!("this code is only compiled")
}

macro_rules! structs {
    ($([$($p:tt)*] [$($w:tt)*] $type:ty => $($name:ident)::+
        {$($field:tt: $of:ty),*} $(($rest:tt))?;)*) => {$(
        const _: () = {
            fn check<$($p)*>(it: &$type) where $($w)* {
                let $($name)::+ { $($field: _,)* $($rest)? } = it;
                $(let _: &$of = &it.$field;)*
            }
        };
    )*};
}

macro_rules! enums {
    ($([$($p:tt)*] [$($w:tt)*] $type:ty =>
        $($variant:ident {$($field:tt: $of:ty),*} $(($rest:tt))?)* $(=> $others:tt)?;)*) => {$(
        const _: () = {
            type This<T> = T;
            fn check<$($p)*>(it: &$type) where $($w)* {
                match it {
                    $(This::<$type>::$variant { $($field: _,)* $($rest)? } => {})*
                    $($others => {})?
                }
                $($(if let This::<$type>::$variant { $field: field, .. } = it {
                    let _: &$of = field;
                })*)*
            }
        };
    )*};
}

macro_rules! values {
    ($($($name:ident)::+: $type:ty;)*) => {
        const _: fn() = || {$(let _: $type = $($name)::+;)*};
    };
}

macro_rules! aliases {
    ($($alias:ty = $type:ty;)*) => {
        const _: fn() = || {$(let _: $type = any::<$alias>();)*};
    };
}

macro_rules! traits {
    ($([$($bounds:tt)*] $($type:ty),*;)*) => {$(
        const _: fn() = || {
            fn has<T: $($bounds)*>() {}
            $(has::<$type>();)*
        };
    )*};
}

macro_rules! functions {
    ($([$($p:tt)*] [$($w:tt)*] $($module:ident)::+
        {$($name:ident $(::<$($own:ident),*>)? ($($in:ty),*) $($await:ident)? -> $out:ty;)*})*) => {$(
        const _: () = {
            use $($module)::+ as module;
            async fn check<$($p)*>() where $($w)* {
                $(let _: $out = module::$name$(::<$($own),*>)?($(any::<$in>()),*)$(.$await)?;)*
            }
        };
    )*};
}

macro_rules! methods {
    ($([$($p:tt)*] [$($w:tt)*] $type:ty
        {$($name:ident $(::<$($own:ident),*>)? ($($in:ty),*) $($await:ident)? -> $out:ty;)*})*) => {$(
        const _: () = {
            this!([$($p)*] $type);
            async fn check<$($p)*>() where $($w)* {
                $(let _: $out = <$type>::$name$(::<$($own),*>)?($(any::<$in>()),*)$(.$await)?;)*
            }
        };
    )*};
}

/// Names a type without parameters `This`.
macro_rules! this {
    ([] $type:ty) => {
        type This = $type;
    };
    ($($generic:tt)*) => {};
}

/// A program's own implementation of a trait.
struct Wrapped<T>(T);

macro_rules! implementations {
    ($($implementation:item)*) => {$($implementation)*};
}

mod added;

items! {
    ferry::batch::reply {Outcome Receiver Reply channel}
    ferry::forward {Broadcast}
    ferry::policy {Guards ShedAnswer}
    ferry::raft::command {Expansion Oversized WRITE_ID WriteId}
    ferry::telemetry::names {ENTRIES_UNMATCHED LIMITED_CALLS VALIDATION_FAILURES}
    ferry::transport {ACCEPT_PAUSE BACKLOG FlushAfterPoll GracefulClose PeerTls ReadAhead
        ReloadingTls Stream TlsFiles WriteBuffered bind_tcp common_name set_keepalive}
}

structs! {
    [] [] accept::CallRules => accept::CallRules {0: Vec<accept::MethodRules>};
    [] [] accept::Direct => accept::Direct {upstream: stack::Batches, timeout: Duration, metrics:
        Arc<[Arc<telemetry::MethodMetrics>]>};
    [M] [] accept::DispatchMethod<M> => accept::DispatchMethod {plan: Arc<wire::Plan>,
        max_message_bytes: usize, metrics: Arc<M>};
    [S] [] accept::Dispatcher<S> => accept::Dispatcher {router: accept::route::Router, methods:
        Vec<accept::DispatchMethod>, metadata: policy::MetadataRules, shed: policy::ShedAnswer,
        explain: bool, traced: bool, records: telemetry::CallRecords, access:
        Option<telemetry::AccessLog>, observer: Option<Arc<accept::Observer>>, batched: S, forward:
        forward::Forwarder, health: Option<forward::Forwarder>};
    [] [] accept::GroupKey => accept::GroupKey {plan: Arc<wire::Plan>, fields: Vec<u32>};
    [] [] accept::Guards => accept::Guards {max_connections: usize, max_streams: u32,
        max_streams_total: usize, max_header_bytes: u32, max_headers: usize, max_unfinished_bytes:
        usize, max_control_frames: u32, max_resets: u32, handshake_timeout: Duration, frame_timeout:
        Duration, message_timeout: Duration, idle_timeout: Duration};
    [] [] accept::MethodRules => accept::MethodRules {path: String, window: batch::WindowSettings,
        queue: batch::QueueSettings, distinct: bool, timeout: Duration, max_partitions: usize,
        metrics: Arc<telemetry::MethodMetrics>};
    ['a] [] batch::Answering<'a> => batch::Answering {now: Instant, asked: Instant, sent: Instant,
        handed_over: Option<Instant>, answered: Instant, arrivals: &'a [Instant], entries: u32,
        abandoned: usize, ghosts: usize, committed: u32, own_errors: u32};
    [Req] [] batch::Batch<Req> => batch::Batch {requests: Arc<Vec<Req>>, entries: u32, bytes: usize,
        closed_by: batch::ClosedBy, deadline: Option<Instant>, backlog: u64, refused: bool,
        patience: Option<limit::Patience>, handed_over: batch::HandedOver, trace:
        Option<batch::TraceContext>, callers: batch::Callers};
    [Req, P, E] [] batch::Entry<Req, P, E> => batch::Entry {request: Req, reply: reply::Reply<P,
        E>};
    [T] [] batch::Held<T> => batch::Held {entry: T, weight: batch::Weight, arrived: Instant,
        deadline: Option<Instant>};
    [] [] batch::LatencyEstimate => batch::LatencyEstimate {soonest: Duration, latest: Duration,
        idle: bool};
    [K] [] batch::PartitionLimit<K> => batch::PartitionLimit {kind: usize, max: usize, overflow: K};
    [] [] batch::QueueSettings => batch::QueueSettings {max_wait: Duration, max_bytes: usize};
    [T] [] batch::Replicate<T> => batch::Replicate {0: T};
    [T] [] batch::Sealed<T> => batch::Sealed {entries: Vec<batch::Held<T>>, count: u32, bytes:
        usize, cancelled: Vec<T>, expired: Vec<T>, doomed: Vec<batch::Held<T>>};
    ['a] [] batch::Sealing<'a> => batch::Sealing {now: Instant, entries: u32, bytes: usize,
        closed_by: batch::ClosedBy, arrivals: &'a [Instant], cancelled: usize, expired: usize};
    [] [] batch::ShadowBatch => batch::ShadowBatch {calls: usize, entries: u32, closed_by:
        batch::ClosedBy, expired: usize};
    [] [] batch::ShadowCall => batch::ShadowCall {weight: batch::Weight, deadline: Option<Instant>,
        keys: Box<[u64]>};
    [K] [] batch::ShadowRules<K> => batch::ShadowRules {window: Box<dyn Fn(&K) ->
        batch::WindowSettings + Send>, partition_limit: batch::PartitionLimitOf<K>, kind: Box<dyn
        Fn(&K) -> usize + Send>, limit: Option<usize>};
    [] [] batch::Stages => batch::Stages {queue: Duration, permit: Duration, wire: Duration,
        upstream: Duration, reply: Duration};
    [] [] batch::TraceContext => batch::TraceContext {trace: u128, span: u64};
    [] [] batch::UpstreamState => batch::UpstreamState {in_flight: u32, last_sent: Option<Instant>,
        spacing: Option<Duration>, draining: bool};
    [] [] batch::Weight => batch::Weight {entries: u32, overhead: u32, bytes: usize};
    [T] [] batch::Window<T> => batch::Window {in_flight: batch::InFlightBatches} (..);
    [] [] batch::WindowSettings => batch::WindowSettings {max_entries: NonZeroU32, max_bytes: usize,
        linger: Duration, close: batch::Close};
    [] [] cli::bench::LatencyMs => cli::bench::LatencyMs {min: f64, avg: f64, p50: f64, p95: f64,
        p99: f64, p999: f64, max: f64};
    [] [] cli::bench::LoadPlan => cli::bench::LoadPlan {target: SocketAddr, form: cli::bench::Form,
        batch_size: NonZeroU32, connections: NonZeroU32, concurrency: NonZeroU32, rate:
        Option<cli::bench::Rate>, count: Option<u64>, duration: Option<Duration>, timeout: Duration,
        after_timeout: cli::bench::AfterTimeout, deadline: cli::bench::Deadline, value_bytes: usize,
        client_id_prefix: String};
    [] [] cli::bench::Rate => cli::bench::Rate {sessions_per_sec: NonZeroU32, arrivals:
        cli::bench::Arrivals};
    [] [] cli::bench::Report => cli::bench::Report {config: cli::bench::LoadPlan, total: u64,
        success: u64, failed: u64, timeout: u64, seconds: f64, avg_ops_per_sec: f64,
        peak_ops_per_sec: f64, success_rate: f64, latency_ms: cli::bench::LatencyMs, errors:
        BTreeMap<String, u64>, warnings: Vec<String>, cut_short: bool, acknowledged:
        cli::bench::Acknowledged};
    [] [] limit::LimitSettings => limit::LimitSettings {algorithm: limit::Algorithm, min: u32, max:
        u32};
    [] [] limit::Patience => limit::Patience {since: Instant, until: Instant};
    [] [] limit::Sample => limit::Sample {sent: Instant, now: Instant, entries: u32, in_flight: u32,
        held_back: limit::HeldBack, backlog: u64, patience: Option<limit::Patience>, outcome:
        limit::Outcome};
    [Req] [] limit::Single<Req> => limit::Single {0: Req};
    [] [] policy::AddressOverrides => policy::AddressOverrides {listen: Option<SocketAddr>, admin:
        Option<SocketAddr>};
    [] [] policy::CollectorSettings => policy::CollectorSettings {endpoint: Uri, tls:
        transport::ClientFiles, headers: Vec<policy::SecretHeader>, one_in: Option<NonZeroU32>};
    [] [] policy::Connections => policy::Connections {max: usize, keep_alive: Option<Duration>};
    [] [] policy::Fault => policy::Fault {at: Option<policy::Position>, what: String};
    [] [] policy::Faults => policy::Faults {origin: String, faults: Vec<policy::Fault>};
    [] [] policy::Listen => policy::Listen {address: transport::ListenAddress, tls:
        Option<transport::ServerFiles>};
    [] [] policy::Method => policy::Method {path: String, target: String, mode: policy::Mode, plan:
        Arc<wire::Plan>, window: batch::WindowSettings, queue: batch::QueueSettings, max_partitions:
        usize, max_message_bytes: usize, max_reply_bytes: usize, barrier: Vec<String>, on_error:
        policy::OnError};
    [] [] policy::NodeAdmin => policy::NodeAdmin {address: SocketAddr, token:
        Option<policy::Secret>};
    [] [] policy::NodeFile => policy::NodeFile {cluster: String, node: u64, data_dir: PathBuf,
        listen: SocketAddr, admin: Option<policy::NodeAdmin>, peer: SocketAddr, tls:
        Option<raft::PeerTls>, members: BTreeMap<u64, String>, timing: raft::Timing, groups:
        NonZeroU32, runtime: raft::Runtime, pipeline: raft::Pipeline, log_bytes_max: u64};
    [] [] policy::OnError => policy::OnError {bisect: Vec<Code>, retry: Option<policy::Retry>};
    [] [] policy::Policy => policy::Policy {listen: Vec<policy::Listen>, guards: accept::Guards,
        admin: Option<SocketAddr>, admin_token: Option<policy::Secret>, upstream: policy::Upstream,
        limit: limit::LimitSettings, batch_timeout: Duration, leader_hint: Option<Regex>,
        idempotent: policy::Idempotent, health: policy::Health, shed: policy::ShedAnswer, metadata:
        policy::MetadataRules, telemetry: policy::Telemetry, methods: Vec<policy::Method>, files:
        Vec<policy::FileStamp>, text: Arc<str>};
    [] [] policy::Position => policy::Position {line: u64, column: u64};
    [] [] policy::Reload => policy::Reload {unix_seconds: u64, cause: policy::ReloadCause, accepted:
        bool, faults: Vec<String>};
    [] [] policy::Retry => policy::Retry {attempts: u32, on: Vec<Code>, backoff: Duration,
        attempt_timeout: Option<Duration>};
    [] [] policy::SecretHeader => policy::SecretHeader {name: String, file: PathBuf, value:
        policy::Secret};
    [] [] policy::SetKey => policy::SetKey {key: String, value: String, line: u64};
    [] [] policy::ShedAnswer => policy::ShedAnswer {code: Code, pushback: bool};
    [] [] policy::Telemetry => policy::Telemetry {explain: bool, slow_batch: Duration, access_log:
        Option<NonZeroU32>, traces: Option<policy::CollectorSettings>};
    [] [] raft::DirectoryError => raft::DirectoryError {path: PathBuf, fault: raft::DirectoryFault};
    [] [] raft::GroupSettings => raft::GroupSettings {data_dir: PathBuf, pipeline: raft::Pipeline,
        runtime: raft::Runtime, identity: raft::Identity, log_bytes_max: u64, timing: raft::Timing,
        peers: Option<raft::Peers>};
    [] [] raft::Identity => raft::Identity {cluster: String, node: u64, groups: u32};
    [] [] raft::MemberSettings => raft::MemberSettings {groups: raft::GroupSettings, peer:
        SocketAddr, tls: Option<raft::PeerTls>, members: BTreeMap<u64, String>};
    [] [] raft::PeerTls => raft::PeerTls {cert: PathBuf, key: PathBuf, ca: PathBuf, verify_clients:
        bool};
    [] [] raft::Timing => raft::Timing {heartbeat: Duration, election_min: Duration, election_max:
        Duration};
    [] [] raft::backup::Contents => raft::backup::Contents {origin: raft::backup::Origin, records:
        Vec<u64>};
    [] [] raft::backup::Origin => raft::backup::Origin {ferry: String, identity: raft::Identity};
    [] [] raft::backup::RestoreTarget => raft::backup::RestoreTarget {identity: raft::Identity,
        peer: Option<String>};
    [] [] raft::command::Expansion => raft::command::Expansion {bytes: usize, oversized:
        Option<raft::command::Oversized>};
    ['a] [] raft::command::OffsetRecord<'a> => raft::command::OffsetRecord {shard_name: &'a [u8],
        topic: &'a [u8], partition: u32, offset: u64, expected: Option<u64>};
    [] [] raft::command::WriteId => raft::command::WriteId {session: u128, calls: Range<u64>};
    ['a] [] raft::keys::Shard<'a> => raft::keys::Shard {name: &'a [u8], topic: &'a [u8], partition:
        u32};
    [] [] stack::DrainReport => stack::DrainReport {connections: usize, unanswered: u64};
    [] [] telemetry::ForwardedMetrics => telemetry::ForwardedMetrics {calls: IntCounterVec, seconds:
        Histogram};
    [] [] telemetry::ObservedCounts => telemetry::ObservedCounts {calls: BTreeMap<String, u64>,
        alone: BTreeMap<String, u64>, last_key: Option<String>, batches: BTreeMap<String, u64>,
        calls_saved: u64, entries: u64, sizes: Vec<(u64, u64)>, last_refusal: Option<String>};
    [] [] telemetry::RecentBatch => telemetry::RecentBatch {seconds_ago: f64, method: String,
        entries: u32, outcome: &'static str, stages: batch::Stages};
    [] [] telemetry::Sent => telemetry::Sent {at: Instant, entries: u32, closed_by: batch::ClosedBy,
        limit: u32, in_flight: u32};
    [] [] transport::BindError => transport::BindError {address: transport::ListenAddress, error:
        std::io::Error};
    [] [] transport::ClientFiles => transport::ClientFiles {ca: Option<PathBuf>, identity:
        Option<(PathBuf, PathBuf)>, server_name: Option<String>};
    [] [] transport::ServerFiles => transport::ServerFiles {cert: PathBuf, key: PathBuf, client_ca:
        Option<PathBuf>};
    [] [] upstream::BatchMethod => upstream::BatchMethod {path: String, plan: Arc<wire::Plan>,
        max_reply_bytes: usize, attempt_timeout: Option<Duration>};
    [] [] upstream::Call => upstream::Call {method: usize, group: u32, piece: wire::Piece, identity:
        Option<Arc<upstream::Identity>>, authority: Option<Authority>, deadline: Option<Instant>,
        record: Option<Arc<telemetry::CallRecord>>, is_unrecorded: bool, barrier_guard:
        Option<upstream::BarrierGuard>};
    [] [] upstream::Identity => upstream::Identity {headers: HeaderMap, key: Bytes};
    [] [] wire::Condition => wire::Condition {path: Vec<u32>, is: wire::FieldState};
    [] [] wire::EntryStatus => wire::EntryStatus {code: i32, message: String, details: Bytes};
    [] [] wire::Field => wire::Field {number: u32, name: String, kind: wire::Kind, repeated: bool,
        require: wire::Require, choice: Option<u32>, max_len: Option<usize>, non_portable:
        wire::NonPortable, map: bool};
    [] [] wire::Fill => wire::Fill {from: u32, from_name: String, to: u32, to_name: String, message:
        bool};
    [] [] wire::Lift => wire::Lift {from: String, fields: Vec<wire::LiftedField>};
    [] [] wire::LiftedField => wire::LiftedField {from: u32, name: String, to: u32};
    [] [] wire::Message => wire::Message {name: String, fields: Vec<wire::Field>};
    [] [] wire::Record => wire::Record {number: u32, wire: wire::WireType, start: usize, value:
        usize, payload: usize, end: usize};
    [] [] wire::ReplyCheck => wire::ReplyCheck {number: u32, name: String, is: wire::Expected, code:
        i32};
    [] [] wire::ReplyShape => wire::ReplyShape {name: String, require: Vec<wire::ReplyCheck>,
        for_all: Vec<String>, split: Option<wire::SplitShape>, unread: Vec<String>, lacks:
        Vec<String>};
    [] [] wire::Shape => wire::Shape {messages: Vec<wire::Message>, request: usize, batched_field:
        u32, around: Vec<u32>, lift: Option<wire::Lift>, wrap: Option<wire::Wrap>, entry_key:
        Vec<Vec<u32>>, keys: wire::KeyUse, discriminators: Vec<Vec<u32>>, alone_if:
        Vec<wire::Condition>, reply: wire::ReplyShape};
    [] [] wire::SharedField => wire::SharedField {from: u32, name: String, to: u32, to_name:
        String};
    [] [] wire::SplitShape => wire::SplitShape {subresponse: u32, name: String, unwrap: Option<(u32,
        String)>, renumber: Option<Vec<(u32, u32)>>, fill: Vec<wire::Fill>, status:
        Option<wire::StatusShape>};
    [] [] wire::StatusShape => wire::StatusShape {field: u32, code: u32, message: u32, details:
        Option<u32>};
    [] [] wire::Wrap => wire::Wrap {request: String, batched: String, field: Option<(u32, String)>,
        entry: Option<wire::Made>, share: Vec<wire::SharedField>, empty: Vec<String>, unlike:
        Vec<(String, String)>};
}

enums! {
    [] [] accept::ResponseBody => Message {0: Bytes} Trailers {} Nothing {} Remote {0:
        forward::RemoteBody} Local {0: forward::LocalReply} Logged {0:
        Box<accept::response::Logged>};
    [] [] accept::inflate::Encoding => Gzip {} Deflate {} Other {};
    [] [] accept::inflate::InflateError => TooLarge {compressed: usize, bound: usize} Broken
        {compressed: usize, error: std::io::Error};
    [] [] accept::route::Route => Batch {0: usize} Observe {0: usize} Forward {};
    [E] [] batch::BatchError<E> => Shed {reason: batch::ShedReason, retry_after: Duration}
        DeadlineExceeded {} TimedOut {} Closed {} Upstream {0: E} Own {0: E} Unsplittable {entries:
        usize, parts: usize} Unanswered {} => _;
    [] [] batch::Caller => Waiting {} Left {};
    [] [] batch::Close => Adaptive {} Fixed {};
    [] [] batch::ClosedBy => Full {} Linger {} Ready {} Deadline {} Drain {} => _;
    [] [] batch::Due => Never {} Now {0: batch::ClosedBy} At {0: Instant};
    [] [] batch::ShedReason => QueueBytes {} QueueWait {} Deadline {} => _;
    [] [] cli::Output => Table {} Json {};
    [] [] cli::bench::AfterTimeout => NextSession {} SameSession {};
    [] [] cli::bench::Arrivals => Poisson {} Even {};
    [] [] cli::bench::BenchCommand => CreateSession {0: cli::bench::CreateSession};
    [] [] cli::bench::Deadline => Kept {} Announced {};
    [] [] cli::bench::Form => Legacy {} Batch {} Put {} Txn {};
    [] [] cli::bench::LoadError => Runtime {0: std::io::Error} Connect {target: SocketAddr, reason:
        std::io::Error};
    [] [] forward::Forward => Remote {0: upstream::RemoteClient, 1: Option<upstream::LeaderTracker>}
        Local {0: Box<tonic::service::Routes>};
    [] [] health::ServingState => Serving {} NotServing {} Draining {};
    [] [] limit::Algorithm => Little {} Aimd {} Vegas {} Gradient2 {} Fixed {} => _;
    [] [] limit::HeldBack => Nothing {} Batch {} Callers {};
    [] [] limit::Outcome => Success {} Exhausted {} TimedOut {} Unavailable {} Failed {};
    [] [] policy::Classify => Identity {} Ignore {} Alone {};
    [] [] policy::Health => Own {} Forward {};
    [] [] policy::Mode => Enforce {} Observe {} Off {};
    [] [] policy::OtherMetadata => Alone {} Identity {};
    [] [] policy::ReloadCause => File {} Signal {} Request {};
    [] [] policy::Upstream => Embedded {data_dir: PathBuf, pipeline: raft::Pipeline, groups:
        NonZeroU32, runtime: raft::Runtime, log_max: u64} Remote {endpoints:
        Vec<transport::Endpoint>, tls: transport::ClientFiles, connections: policy::Connections};
    [] [] raft::Applied => Done {} Malformed {} Conflict {};
    [] [] raft::DirectoryFault => InUse {} Unusable {action: &'static str, source: std::io::Error}
        NoHeader {} Lost {missing: String} Occupied {found: String} Damaged {fault: String} Format
        {found: u32} Groups {found: u32, expected: u32} WrongNode {what: &'static str, found:
        String, expected: String};
    [] [] raft::Kind => CreateSession {} DeleteSession {} SetSubscribe {} DeleteSubscribe {}
        SaveOffsetData {} Set {} Delete {};
    [] [] raft::MemberError => Open {0: raft::OpenError} Tls {0: raft::TlsError} Listen {address:
        SocketAddr, reason: String} DataDir {path: String, source: std::io::Error};
    [] [] raft::OpenError => Directory {0: raft::DirectoryError} Groups {groups: u32} Metrics {0:
        prometheus::Error} Member {path: PathBuf, node: u64, cluster: String} Store {path: PathBuf,
        source: std::io::Error} LogGap {path: PathBuf, purged: u64, applied: String} Raft {path:
        PathBuf, reason: String};
    [] [] raft::Pipeline => Full {} Serial {};
    [] [] raft::ProposeError => Refused {0: Cow<'static, str>} Unknown {0: Cow<'static, str>};
    [] [] raft::ReadConsistency => Linearizable {} Stale {};
    [] [] raft::ReadError => NoLeader {} Unconfirmed {0: String};
    [] [] raft::Runtime => Shared {} Dedicated {};
    [] [] raft::TlsError => File {path: PathBuf, error: String, wanted: &'static str} Pair {path:
        PathBuf, error: String};
    [] [] raft::backup::Moment => Now {} Stale {};
    [] [] raft::backup::RestoreError => Directory {0: raft::DirectoryError} Groups {path: PathBuf,
        found: u32, expected: u32} Disk {0: std::io::Error};
    [] [] raft::backup::SaveError => Unordered {group: u32, source: raft::ReadError} Empty {path:
        PathBuf} Member {path: PathBuf, node: u64, cluster: String} Open {0: raft::OpenError} Disk
        {0: std::io::Error};
    ['a] [] raft::command::Change<'a> => PutSession {client_id: &'a [u8], session: &'a [u8]}
        DeleteSession {client_id: &'a [u8]} PutSubscription {client_id: &'a [u8], path: &'a [u8],
        subscribe: &'a [u8]} DeleteSubscription {client_id: &'a [u8], path: &'a [u8]} SaveOffset
        {tenant: &'a [u8], group: &'a [u8], record: raft::command::OffsetRecord<'a>} PutValue {key:
        &'a [u8], value: &'a [u8]} DeleteValue {key: &'a [u8]};
    [] [] raft::command::CommandError => Malformed {} Foreign {version: u8, kind: u8};
    [] [] raft::keys::HardState => Vote {} Purged {} Committed {};
    [] [] stack::StackError => Listen {0: transport::BindError} HandedOver {0: std::io::Error}
        Unlisted {0: String} ServerTls {i: usize, error: raft::TlsError} Tls {0: raft::TlsError}
        Open {0: raft::OpenError} Metrics {0: prometheus::Error} Traces {0: telemetry::TracesError}
        NotEmbedded {path: String} NoGroup {};
    [] [] telemetry::Refusal => Connections {} Handshake {} Streams {} Headers {} FrameTimeout {}
        MessageTimeout {} UnfinishedBytes {} ControlFrames {} Resets {} Http2 {} Idle {} Tls {};
    [] [] telemetry::TracesError => Collector {0: _} Exporter {0: _};
    [] [] transport::Endpoint => Url {0: Uri} Unix {0: PathBuf};
    [] [] transport::ListenAddress => Tcp {0: SocketAddr} Unix {0: PathBuf};
    [] [] upstream::BatchReply => Same {0: Bytes} Each {0: Vec<Result<Bytes,
        batch::BatchError<Status>>>};
    [] [] wire::Expected => Flag {0: bool} Present {};
    [] [] wire::FieldState => Present {} Empty {};
    [] [] wire::Form => Batch {} Single {} Whole {} Fields {} Value {} Nested {};
    [] [] wire::KeyUse => Ignore {} Note {} Distinct {};
    [] [] wire::Kind => Varint {} Varint32 {} Flag {} Fixed32 {} Fixed64 {} Bytes {} Text {} Message
        {0: usize} Group {};
    [] [] wire::Made => Message {0: usize} Value {0: usize};
    [] [] wire::Malformed => Truncated {at: usize} Varint {at: usize} Prefix {at: usize} Tag {at:
        usize} GroupEnd {at: usize} Depth {at: usize};
    [] [] wire::NonPortable => Nothing {} NotUtf8 {} NoneOf {0: Arc<[i32]>};
    [] [] wire::Parts => Same {0: Bytes} Each {0: Vec<Result<Bytes, wire::EntryStatus>>};
    [] [] wire::Placement => One {0: u32} Several {};
    [] [] wire::PlanError => NoMessage {index: usize, len: usize} TwiceTheNumber {message: String,
        number: u32} NoField {message: String, number: u32} NotBatchable {message: String, field:
        String} ListAround {message: String, field: String} DeepList {bound: usize} Ambiguous {from:
        String, field: String, request: String, number: u32} ManyRequired {message: String, count:
        usize} LiftAndWrap {from: String, request: String} NotAMessage {message: String, field:
        String} NotOneValue {message: String, field: String} EmptyElsewhere {field: String}
        ManyRemembered {bound: usize};
    [] [] wire::Reason => Empty {} NotUtf8 {} UnknownField {} Group {} ManyFields {} Oneof {}
        Condition {} DuplicateKey {} MixedDiscriminator {};
    [] [] wire::Require => Nothing {} Present {} Filled {};
    [] [] wire::Scan => Merge {0: wire::Piece} Alone {0: wire::Reason, 1: wire::Form};
    [] [] wire::ScanError => Malformed {message: String, why: wire::Malformed} WireType {field:
        String, found: wire::WireType, expected: wire::WireType} NotUtf8 {field: String, valid:
        usize} Empty {field: String, is: &'static str, must: &'static str} Missing {field: String}
        TooLong {field: String, len: usize, max: usize} BothForms {message: String, batched: String,
        single: String} TooLarge {len: usize, max: usize};
    [] [] wire::SplitError => Malformed {message: String, why: wire::Malformed} NotAMessage {field:
        String} Count {field: String, entries: u32, parts: usize} NotHeld {field: String, is:
        &'static str, must: &'static str, code: i32};
    [] [] wire::WireType => Varint {} Fixed64 {} Len {} Group {} Fixed32 {};
    [] [] wire::frame::FrameError => NoMessage {} MoreThanOne {0: usize} Truncated {have: usize,
        want: usize} Flag {0: u8};
    [] [] wire::frame::Unary => Message {0: Bytes} Compressed {0: Bytes};
}

values! {
    accept::status::PUSHBACK: &str;
    batch::ShedReason::ALL: [batch::ShedReason; 3];
    health::PREFIX: &str;
    limit::Algorithm::ALL: &[limit::Algorithm];
    policy::Mode::ALL: [(&'static str, policy::Mode); 3];
    raft::GROUPS_MAX: u32;
    raft::Kind::ALL: [raft::Kind; 7];
    raft::command::HEADER_LEN: usize;
    raft::command::NAME_MAX: usize;
    raft::command::WRITE_ID: &str;
    raft::crash_point::ACKNOWLEDGE: &str;
    raft::crash_point::APPLY_WRITE: &str;
    raft::crash_point::APPLY_WRITTEN: &str;
    raft::crash_point::INSTALL_HALF: &str;
    raft::crash_point::INSTALL_LOADED: &str;
    raft::crash_point::INSTALL_MOVED: &str;
    raft::crash_point::LOG_SYNCED: &str;
    raft::crash_point::LOG_WRITE: &str;
    raft::crash_point::PLACES: [&str; 14];
    raft::crash_point::PURGE_WRITE: &str;
    raft::crash_point::PURGE_WRITTEN: &str;
    raft::crash_point::SNAPSHOT_FLUSHED: &str;
    raft::crash_point::SNAPSHOT_HALF: &str;
    raft::crash_point::SNAPSHOT_WHOLE: &str;
    raft::crash_point::VARIABLE: &str;
    raft::crash_point::VOTE_SAVE: &str;
    raft::crash_point::VOTE_SAVED: &str;
    raft::keys::APPLIED: &[u8];
    raft::keys::LOG_KEY_LEN: usize;
    raft::keys::MEMBERSHIP: &[u8];
    raft::keys::OFFSETS: u8;
    raft::keys::SESSIONS: u8;
    raft::keys::SUBSCRIPTIONS: u8;
    raft::keys::VALUES: u8;
    telemetry::EXPLAIN: &str;
    telemetry::Refusal::ALL: [telemetry::Refusal; 12];
    telemetry::TRACEPARENT: &str;
    telemetry::names::ACCEPT_ERRORS: &str;
    telemetry::names::ALL: &[&str];
    telemetry::names::BATCHES: &str;
    telemetry::names::BATCHES_AGAIN: &str;
    telemetry::names::BATCH_BYTES: &str;
    telemetry::names::BATCH_ENTRIES: &str;
    telemetry::names::BATCH_SECONDS: &str;
    telemetry::names::BUILD_INFO: &str;
    telemetry::names::CERTIFICATE_EXPIRY: &str;
    telemetry::names::ENTRIES: &str;
    telemetry::names::ENTRIES_ABANDONED: &str;
    telemetry::names::ENTRIES_ALONE: &str;
    telemetry::names::ENTRIES_CANCELLED: &str;
    telemetry::names::ENTRIES_SHED: &str;
    telemetry::names::ENTRIES_UNMATCHED: &str;
    telemetry::names::ENTRY_SECONDS: &str;
    telemetry::names::FORWARDED: &str;
    telemetry::names::FORWARDED_SECONDS: &str;
    telemetry::names::GHOSTS: &str;
    telemetry::names::GUARD_REFUSALS: &str;
    telemetry::names::IN_FLIGHT: &str;
    telemetry::names::LIMIT: &str;
    telemetry::names::LIMITED_CALLS: &str;
    telemetry::names::LIMIT_BDP: &str;
    telemetry::names::LIMIT_MAX: &str;
    telemetry::names::LIMIT_MIN: &str;
    telemetry::names::LIMIT_SLOWDOWN: &str;
    telemetry::names::OBSERVED_ALONE: &str;
    telemetry::names::OBSERVED_BATCHES: &str;
    telemetry::names::OBSERVED_BATCH_ENTRIES: &str;
    telemetry::names::OBSERVED_CALLS: &str;
    telemetry::names::OBSERVED_CALLS_SAVED: &str;
    telemetry::names::POLICY_REFUSED: &str;
    telemetry::names::POLICY_RELOADS: &str;
    telemetry::names::QUEUED_BYTES: &str;
    telemetry::names::QUEUED_ENTRIES: &str;
    telemetry::names::QUEUE_SECONDS: &str;
    telemetry::names::RAFT_APPLY_BATCH_SECONDS: &str;
    telemetry::names::RAFT_APPLY_LAG: &str;
    telemetry::names::RAFT_GHOSTS: &str;
    telemetry::names::RAFT_HAS_LEADER: &str;
    telemetry::names::RAFT_LOG_APPEND_SECONDS: &str;
    telemetry::names::RAFT_LOG_SYNC_SECONDS: &str;
    telemetry::names::RAFT_PROPOSALS_PER_SYNC: &str;
    telemetry::names::RAFT_SILENT_MEMBERS: &str;
    telemetry::names::RAFT_WRITE_FAILURES: &str;
    telemetry::names::RAFT_WRITE_REQUESTS: &str;
    telemetry::names::RAFT_WRITE_SECONDS: &str;
    telemetry::names::RAFT_WRITE_SUCCESS: &str;
    telemetry::names::READY: &str;
    telemetry::names::UPSTREAM_UP: &str;
    telemetry::names::VALIDATION_FAILURES: &str;
    transport::ACCEPT_PAUSE: Duration;
    transport::BACKLOG: u32;
    wire::frame::HEADER: usize;
    wire::frame::STATUS_NAMES: [&str; 17];
}

aliases! {
    health::Readiness = Arc<dyn Fn() -> health::ServingState + Send + Sync>;
    health::Services = Arc<ArcSwap<HashSet<String>>>;
    policy::Install = Box<dyn Fn(&policy::Policy) -> Result<(), String> + Send + Sync>;
    stack::Batches = BoxCloneSyncService<batch::Batch<upstream::Call>, upstream::BatchReply,
        Status>;
}

traits! {
    [Clone + Debug + Send + Sync + Unpin] accept::BarrierWait, accept::CallRules, accept::Direct,
        accept::GroupKey, accept::MethodRules, batch::ShadowCall, cli::bench::Sessions,
        forward::Broadcast, forward::Forward, forward::Forwarder, limit::LimitView, policy::Method,
        policy::Policy, policy::Source, raft::Group, raft::GroupSettings, raft::Groups,
        raft::MemberSettings, raft::Peers, telemetry::ForwardedMetrics, transport::ServerTls,
        upstream::BarrierGuard, upstream::BarrierRule, upstream::BatchMethod, upstream::BatchReply,
        upstream::Call, upstream::LeaderTracker, upstream::RecordCallsLayer, upstream::RemoteClient,
        upstream::RetryLayer, wire::Field, wire::Piece, wire::Scan;
    [Clone + Debug + Default + Eq + Send + Sync + Unpin] accept::Guards, policy::Idempotent,
        policy::OnError, policy::Telemetry, transport::ClientFiles, wire::Fill, wire::NonPortable,
        wire::SplitShape;
    [Debug + Send + Sync + Unpin] accept::IncomingBody, accept::Observer, accept::Server,
        batch::Queue, cli::Cli, cli::bench::BenchCommand, cli::bench::CreateSession,
        cli::bench::Load, cli::bench::Messages, cli::bench::Running, cli::demo::Demo, limit::Little,
        limit::Permit, policy::ReloadablePolicy, raft::Member, stack::Stack, telemetry::AccessLine,
        telemetry::BatchSpan, telemetry::CallRecord, telemetry::EndpointMetrics,
        telemetry::LimitMetrics, telemetry::MethodMetrics, telemetry::ObservedMetrics,
        telemetry::Traces, transport::InheritedSockets, transport::Listener, upstream::EarlierCalls,
        upstream::Identity, upstream::LeaderCall, upstream::ReplyBody, wire::Plan;
    [Clone + Debug + Eq + Hash + Send + Sync + Unpin] accept::Partition;
    [Debug + Default + Send + Unpin] accept::ResponseBody;
    [Copy + Debug + Eq + Send + Sync + Unpin] accept::inflate::Encoding, accept::route::Route,
        batch::Caller, batch::Close, batch::Due, batch::ShadowBatch, batch::Stages, batch::Weight,
        cli::Output, cli::bench::AfterTimeout, cli::bench::Deadline, health::ServingState,
        limit::Algorithm, limit::HeldBack, limit::Outcome, limit::Patience, policy::Classify,
        policy::Health, policy::Mode, policy::OtherMetadata, policy::ShedAnswer,
        raft::ReadConsistency, raft::backup::Moment, raft::keys::HardState, stack::DrainReport,
        telemetry::Refusal, wire::Expected, wire::FieldState, wire::Form, wire::Kind, wire::Made,
        wire::Placement, wire::Record, wire::StatusShape;
    [Debug + Display + Error + Send + Sync + Unpin] accept::inflate::InflateError, cli::Usage,
        cli::bench::LoadError, raft::DirectoryError, raft::DirectoryFault, raft::MemberError,
        raft::OpenError, raft::TlsError, raft::backup::RestoreError, raft::backup::SaveError,
        stack::StackError, telemetry::TracesError, transport::BindError;
    [Debug + Send + Unpin] accept::response::Logged, forward::LocalReply, forward::RemoteBody,
        limit::Limiter;
    [Clone + Debug + Default + Send + Sync + Unpin] accept::route::Router, batch::Callers,
        batch::HandedOver, cli::bench::Acknowledged, telemetry::CallRecords, telemetry::Metrics,
        wire::Lift, wire::Message, wire::ReplyShape, wire::Shape, wire::Wrap;
    [Copy + Debug + Default + Eq + Send + Sync + Unpin] batch::Amount, batch::QueueSettings,
        batch::WindowSettings, limit::LimitSettings, raft::Pipeline, raft::Runtime, raft::Timing,
        wire::KeyUse, wire::Require;
    [Copy + Debug + Eq + Hash + Send + Sync + Unpin] batch::ClosedBy, batch::ShedReason, raft::Kind,
        wire::Reason;
    [Debug + Default + Send + Sync + Unpin] batch::InFlightBatches, batch::Pace, batch::Refusals,
        cli::bench::Progress, telemetry::Recent, telemetry::Refusals, upstream::Barriers;
    [Copy + Debug + Default + Send + Sync + Unpin] batch::LatencyEstimate, batch::UpstreamState,
        limit::OkOrFailed, policy::AddressOverrides, raft::command::Expansion, upstream::ByStatus;
    [Copy + Debug + Display + Eq + Hash + Send + Sync + Unpin] batch::TraceContext;
    [Copy + Debug + Eq + Send + Serialize + Sync + Unpin] cli::bench::Arrivals, cli::bench::Form,
        cli::bench::Rate, policy::ReloadCause, raft::Applied;
    [Copy + Debug + Send + Serialize + Sync + Unpin] cli::bench::LatencyMs;
    [Clone + Debug + Send + Serialize + Sync + Unpin] cli::bench::LoadPlan, cli::bench::Report,
        policy::Reload, telemetry::RecentBatch;
    [Clone + Debug + Display + Eq + Error + Send + Sync + Unpin] cli::bench::PlanError,
        policy::Faults, raft::ProposeError, raft::ReadError, wire::PlanError, wire::ScanError,
        wire::SplitError;
    [Copy + Debug + Send + Sync + Unpin] limit::Sample, limit::Sent, telemetry::AccessLog,
        telemetry::Sent;
    [Clone + Send + Sync + Unpin] meta::MetaService, raft::Sessions, raft::View;
    [Clone + Debug + Eq + Send + Sync + Unpin] policy::CollectorSettings, policy::Fault,
        policy::FileStamp, policy::MetadataRules, policy::NodeAdmin, policy::NodeFile,
        policy::Retry, policy::Secret, policy::SecretHeader, policy::Upstream, raft::PeerTls,
        raft::backup::RestoreTarget, transport::ClientCertificate, transport::ServerFiles,
        wire::Condition, wire::EntryStatus, wire::LiftedField, wire::Parts, wire::ReplyCheck,
        wire::SharedField, wire::frame::Unary;
    [Copy + Debug + Default + Display + Eq + Send + Sync + Unpin] policy::Connections;
    [Clone + Debug + Display + Eq + Send + Sync + Unpin] policy::Listen, policy::SetKey,
        raft::command::WriteId, transport::Endpoint, transport::ListenAddress;
    [Copy + Debug + Display + Eq + Ord + PartialOrd + Send + Sync + Unpin] policy::Position;
    [Clone + Debug + Display + Eq + Send + Serialize + Sync + Unpin] raft::Command;
    [Clone + Debug + Eq + Send + Serialize + Sync + Unpin] raft::Identity, raft::backup::Contents,
        raft::backup::Origin;
    [Send + Sync + Unpin] raft::LogMetrics, raft::RaftMetrics;
    [Copy + Debug + Display + Eq + Error + Send + Sync + Unpin] raft::command::CommandError,
        raft::command::Oversized, wire::Malformed, wire::frame::FrameError;
    [Clone + Debug + Default + PartialEq + Send + Serialize + Sync + Unpin]
        telemetry::ObservedCounts;
    [Copy + Debug + Display + Eq + Send + Sync + Unpin] wire::WireType;
}

functions! {
    [] [] ferry::accept::response { message(&[u8]) -> Response<accept::ResponseBody>; status(Status)
        -> Response<accept::ResponseBody>; }
    [] [] ferry::accept::status { excerpt(&str) -> &str; message_timeout() -> Status;
        of_batch(batch::BatchError<Status>, policy::ShedAnswer, f64) -> Status;
        of_frame(wire::frame::FrameError) -> Status; of_inflate(&accept::inflate::InflateError) ->
        Status; of_scan(&wire::ScanError) -> Status; too_large(usize, usize) -> Status;
        too_many_unfinished() -> Status; too_many_unread() -> Status; }
    [] [] ferry::accept { timeout(&HeaderMap) -> Option<Duration>; }
    [T] [T: FromStr] ferry::cli::bench { at_least_one::<T>(&str) -> anyhow::Result<T, String>; }
    [] [] ferry::cli::bench { milliseconds(f64) -> String; parse_duration(&str) ->
        anyhow::Result<Duration, String>; run(cli::bench::BenchCommand) -> anyhow::Result<ExitCode>;
        }
    [] [] ferry::cli::demo { run(cli::demo::Demo) -> anyhow::Result<ExitCode>; }
    [] [] ferry::cli { main() -> ExitCode; }
    [] [] ferry::health { routes(health::Readiness, health::Services) -> tonic::service::Routes; }
    [] [] ferry::policy { describe(&policy::Policy) -> String; describe_node(&policy::NodeFile) ->
        String; plan(&policy::Policy, &policy::Method) -> Vec<(&'static str, String)>; schema() ->
        Value; set_keys(&Path) -> Result<Vec<policy::SetKey>, policy::Faults>; }
    [] [] ferry::raft::backup { read(&Path) -> std::io::Result<raft::backup::Contents>;
        restore(&Path, &Path, &raft::backup::RestoreTarget) -> Result<raft::backup::Contents,
        raft::backup::RestoreError>; }
    [I0] [I0: Write + Send + 'static] ferry::raft::backup { save_stopped(&Path, I0) await ->
        Result<raft::backup::Contents, raft::backup::SaveError>; }
    [] [] ferry::raft::keys { entry(u32, u64) -> [u8; 12]; hard_state(u32, raft::keys::HardState) ->
        [u8; 12]; offset(&mut Vec<u8>, &[u8], &[u8], raft::keys::Shard<'_>) -> (); offsets_of(&mut
        Vec<u8>, &[u8], &[u8]) -> (); parse_entry(&[u8]) -> Option<(u32, u64)>; parse_offset(&[u8])
        -> Option<raft::keys::Shard<'_>>; session(&mut Vec<u8>, &[u8]) -> (); subscription(&mut
        Vec<u8>, &[u8], &[u8]) -> (); value(&mut Vec<u8>, &[u8]) -> (); }
    [P, E] [] ferry::reply { channel::<P, E>() -> (reply::Reply<P, E>, reply::Receiver<P, E>); }
    [I0] [I0: IntoIterator<Item = transport::ListenAddress>] ferry::stack { are_free(I0) ->
        Result<(), stack::StackError>; }
    [] [] ferry::stack { open_groups(&policy::Policy, &telemetry::Metrics) await ->
        Result<Option<raft::Groups>, stack::StackError>; open_node(raft::GroupSettings,
        &telemetry::Metrics) await -> Result<raft::Groups, stack::StackError>; }
    [] [] ferry::telemetry { explained(&str, Option<&str>) -> HeaderValue; }
    [I0] [I0: Fn(&str) -> Result<(), String> + Send + Sync + 'static] ferry::telemetry::log {
        install(I0) -> (); }
    [] [] ferry::telemetry::log { set_filter(&str) -> Result<(), String>; }
    [] [] ferry::telemetry::names { help(&str) -> &'static str; }
    [E] [] ferry::telemetry { outcome_name::<E>(&batch::BatchError<E>, bool) -> &'static str; }
    [] [] ferry::transport { bind_tcp(SocketAddr) -> std::io::Result<TcpSocket>; common_name(&Path)
        -> Option<String>; set_keepalive(&TcpStream) -> (); }
    [] [] ferry::upstream { embedded_upstream(raft::Groups, Vec<(raft::Kind,
        upstream::BatchMethod)>, Duration) -> stack::Batches;
        remote_upstream(upstream::RemoteClient, Option<upstream::LeaderTracker>,
        Vec<upstream::BatchMethod>, Duration) -> stack::Batches; }
    [] [] ferry::wire::frame { framed(&[u8]) -> Bytes; is_compressed(&[u8]) -> bool;
        status_of_http(u16) -> usize; unary(&Bytes) -> Result<wire::frame::Unary,
        wire::frame::FrameError>; }
    ['a, I0] [I0: IntoIterator<Item = &'a [u8]>] ferry::wire { group_of(I0, NonZeroU32) -> u32;
        key_hash(I0) -> u64; }
    [] [] ferry::wire { records(&[u8]) -> wire::Records<'_>; }
}

methods! {
    [] [] accept::BarrierWait { new(accept::Sharded<batch::Batcher<upstream::Call,
        accept::CallRules, Bytes, Status>>, Vec<Option<upstream::BarrierRule>>,
        Arc<upstream::Barriers>) -> This; }
    [S] [S: accept::Submit] accept::Dispatcher<S> { answer(Arc<accept::Dispatcher<S>>,
        Request<accept::IncomingBody>) -> accept::CallFuture<S>; }
    [] [] accept::Guards { most_open(&This) -> usize; }
    [] [] accept::Observer { start(Vec<accept::DispatchMethod<telemetry::ObservedMetrics>>,
        accept::CallRules, policy::MetadataRules, Option<usize>, Arc<AtomicUsize>) -> Arc<This>; }
    [F, Fut] [F: Fn(Request<accept::IncomingBody>) -> Fut + Clone + Send + Sync + 'static, Fut:
        Future<Output = Response<accept::ResponseBody>> + Send + 'static] accept::Server { on::<F,
        Fut>(transport::Listener, Option<transport::ServerTls>, Arc<ArcSwap<accept::Guards>>,
        Arc<telemetry::Refusals>, F) -> accept::Server; with_http1::<F, Fut>(transport::Listener,
        Option<transport::ServerTls>, Arc<ArcSwap<accept::Guards>>, Arc<telemetry::Refusals>, F,
        Arc<dyn Fn() -> bool + Send + Sync>) -> accept::Server; }
    [] [] accept::Server { tls(&This) -> Option<&transport::ServerTls>; address(&This) ->
        &transport::ListenAddress; drain(This, Duration) await -> usize; }
    [I0] [I0: Future<Output = ()>] accept::Server { drain_until(accept::Server, I0) await -> usize;
        }
    [S] [] accept::Sharded<S> { new(Vec<S>, Vec<accept::GroupKey>) -> accept::Sharded<S>; }
    [Own] [Own: accept::Submit] Own { submit(&Own, upstream::Call) -> Own::Answer; }
    [] [] accept::inflate::Encoding { of(&HeaderMap) -> This; inflate(This, &[u8], usize) ->
        Option<Result<Bytes, accept::inflate::InflateError>>; }
    ['a, I0] [I0: IntoIterator<Item = (&'a str, usize)>] accept::route::Router { new(I0) ->
        accept::route::Router; }
    ['a, I0] [I0: IntoIterator<Item = &'a str>] accept::route::Router {
        observing(accept::route::Router, I0) -> accept::route::Router; }
    [] [] accept::route::Router { validating(This, Vec<_>) -> This; limiting(This, Option<_>) ->
        This; passing(This, Option<_>) -> This; watching(This, Arc<_>) -> This; route(&This, &str)
        -> accept::route::Route; }
    ['a] [] batch::Answering<'a> { stages(&batch::Answering<'a>) -> batch::Stages; }
    [Req, C] [C: batch::Coalesce<Req>] batch::BatchLayer<Req, C> { new(Arc<C>) ->
        batch::BatchLayer<Req, C>; beside(batch::BatchLayer<Req, C>, &Arc<batch::Queue>) ->
        batch::BatchLayer<Req, C>; keeping_deadlines(batch::BatchLayer<Req, C>, bool) ->
        batch::BatchLayer<Req, C>; with_priorities(batch::BatchLayer<Req, C>, Vec<u8>) ->
        batch::BatchLayer<Req, C>; }
    [Req, C, P, E] [C: batch::Coalesce<Req>] batch::Batcher<Req, C, P, E> {
        queue(&batch::Batcher<Req, C, P, E>) -> &Arc<batch::Queue>; submit(&batch::Batcher<Req, C,
        P, E>, Req) -> batch::Answer<P, E>; reserve(&batch::Batcher<Req, C, P, E>, &Req) ->
        Result<batch::Reservation<Req, C>, batch::BatchError<E>>; }
    [I0] [I0: Fn(usize) -> bool + Send + Sync + 'static] batch::Callers { new(I0) -> batch::Callers;
        }
    [P, E] [P: Clone + Send + 'static, E: Clone + Send + 'static] batch::Callers { answer::<P,
        E>(&batch::Callers, &[reply::Outcome<P, E>]) -> (); }
    [] [] batch::Callers { has_left(&This, usize) -> bool; }
    [] [] batch::ClosedBy { name(This) -> &'static str; }
    [Req, Own] [Own: batch::Coalesce<Req>] Own { partition(&Own, &Req) -> Own::Partition;
        detached(&Own, &Own::Partition) -> Own::Partition; kinds(&Own) -> Vec<String>; kind(&Own,
        &Own::Partition) -> usize; flow(&Own, &Own::Partition) -> u8; weight(&Own, &Req) ->
        batch::Weight; max_entries(&Own, &Req) -> u32; max_bytes(&Own, &Req) -> usize;
        deadline(&Own, &Req) -> Option<Instant>; window(&Own, &Own::Partition) ->
        batch::WindowSettings; queue(&Own, &Own::Partition) -> batch::QueueSettings; timeout(&Own,
        &Own::Partition) -> Option<Duration>; partition_limit(&Own, &Own::Partition) ->
        Option<batch::PartitionLimit<Own::Partition>>; overflowed(&Own, &Own::Partition, u32) -> ();
        shed(&Own, &Own::Partition, u32, batch::ShedReason) -> (); sealed(&Own, &Own::Partition,
        &batch::Sealing<'_>) -> (); answered(&Own, &Own::Partition, &batch::Answering<'_>) -> (); }
    ['a, Req, Own] [Own: batch::Coalesce<Req>, Req: 'a] Own { keys(&Own, &'a Req) -> &'a [u64]; }
    [] [] batch::HandedOver { on(&This, Instant) -> (); last(&This) -> Option<Instant>;
        has_ghosts(&This) -> bool; clear_ghosts(&This) -> (); at(&This) -> Option<Instant>; }
    [I0] [I0: Send + 'static] batch::HandedOver { keep(&batch::HandedOver, I0) -> (); }
    [] [] batch::InFlightBatches { send(&mut This, Instant) -> (); end(&mut This, Option<Duration>)
        -> (Duration, Duration); estimate(&This, Instant) -> batch::LatencyEstimate; }
    [] [] batch::Pace { finished(&mut This, Instant, Instant) -> (); waits_for_rise(&mut This,
        Instant) -> (); overdue_at(&This, Instant, Duration) -> Instant; spacing(&This) ->
        Option<Duration>; spacing_of(&This, u32) -> Option<Duration>; }
    [] [] batch::Queue { new(Vec<String>) -> This; entries(&This) -> u64; in_flight(&This) -> u64;
        bytes(&This) -> u64; enqueued(&This, usize, batch::Amount) -> (); dequeued(&This, usize,
        batch::Amount) -> (); admit(&This, usize, u64, Option<Duration>, bool, batch::QueueSettings)
        -> Result<Duration, (batch::ShedReason, Duration)>; has_refused(&This) -> bool;
        set_spacing(&This, Option<Duration>) -> (); learn(&This, usize, Duration, Duration) -> ();
        longest_wait(&This, usize, Duration) -> Duration; }
    [T] [] batch::Queue { sealed::<T>(&batch::Queue, usize, &batch::Sealed<T>) -> (); }
    [] [] batch::Refusals { leaves(&mut This, bool, u32) -> bool; }
    [Req, C] [C: batch::Coalesce<Req>] batch::Reservation<Req, C> { until(&batch::Reservation<Req,
        C>) -> Instant; }
    [Req, C, E] [C: batch::Coalesce<Req>] batch::Reservation<Req, C> {
        shed::<E>(batch::Reservation<Req, C>) -> batch::BatchError<E>; }
    [T] [] batch::Sealed<T> { patience(&batch::Sealed<T>) -> Option<limit::Patience>; }
    [K] [K: Clone + Eq + Hash] batch::Shadow<K> { new(batch::ShadowRules<K>, Instant) ->
        batch::Shadow<K>; answered(&mut batch::Shadow<K>, usize, Duration) -> (); }
    [K, I0] [K: Clone + Eq + Hash, I0: FnMut(&K, batch::ShadowBatch)] batch::Shadow<K> {
        arrived(&mut batch::Shadow<K>, Instant, K, batch::ShadowCall, &mut I0) -> bool; advance(&mut
        batch::Shadow<K>, Instant, &mut I0) -> (); drain(&mut batch::Shadow<K>, Instant, &mut I0) ->
        (); }
    [] [] batch::ShedReason { name(This) -> &'static str; }
    [E, Own] [Own: batch::Split<E>] Own { measures_work(&Own) -> bool; split(Own, usize) ->
        Result<_, batch::BatchError<E>>; }
    [] [] batch::TraceContext { sampled(&[u8]) -> Option<This>; }
    [T] [] batch::Window<T> { new(batch::WindowSettings) -> batch::Window<T>; push(&mut
        batch::Window<T>, batch::Held<T>) -> (); is_empty(&batch::Window<T>) -> bool;
        count(&batch::Window<T>) -> u64; bytes(&batch::Window<T>) -> usize; waits(&batch::Window<T>)
        -> batch::Amount; room(&batch::Window<T>) -> u64; oldest(&batch::Window<T>) ->
        Option<Instant>; due(&batch::Window<T>, Instant, &batch::UpstreamState) -> batch::Due;
        overdue(&mut batch::Window<T>, Instant, Duration) -> Vec<batch::Held<T>>; clear(&mut
        batch::Window<T>) -> _; }
    [T, I0] [I0: Fn(&T) -> batch::Caller] batch::Window<T> { seal(&mut batch::Window<T>, Instant,
        I0) -> batch::Sealed<T>; }
    [T, I0, I1] [I0: Fn(&T) -> batch::Caller, I1: Fn(&T) -> &[u64]] batch::Window<T> { seal_for(&mut
        batch::Window<T>, Instant, &batch::LatencyEstimate, I0, I1) -> batch::Sealed<T>; }
    [] [] cli::Cli { run(This) -> anyhow::Result<ExitCode>; }
    [] [] cli::bench::Acknowledged { insert(&mut This, u64) -> (); contains(&This, u64) -> bool;
        total(&This) -> u64; iter(&This) -> _; }
    [I0] [I0: FnMut() -> u64] cli::bench::Acknowledged { sample(&cli::bench::Acknowledged, u64, I0)
        -> Vec<u64>; }
    [] [] cli::bench::CreateSession { plan(&This) -> anyhow::Result<cli::bench::LoadPlan>; }
    [] [] cli::bench::Load { run(&cli::bench::LoadPlan, &cli::bench::Progress) ->
        Result<cli::bench::Report, cli::bench::LoadError>; run_with(&cli::bench::LoadPlan, _,
        &cli::bench::Progress) -> Result<cli::bench::Report, cli::bench::LoadError>;
        run_of(&cli::bench::LoadPlan, &_, &cli::bench::Progress) -> Result<cli::bench::Report,
        cli::bench::LoadError>; }
    [] [] cli::bench::LoadPlan { checked(This) -> Result<This, cli::bench::PlanError>;
        callers_of_each_connection(&This) -> _; }
    [] [] cli::bench::Messages { new(&cli::bench::LoadPlan) -> This; frame(&mut This, Range<u64>) ->
        Bytes; }
    [I0, I1] [I0: Display, I1: Into<String>] cli::bench::PlanError { new(&'static str, I0, I1,
        &'static str) -> cli::bench::PlanError; }
    [] [] cli::bench::Progress { done(&This) -> u64; not_done(&This) -> u64; last_second(&This) ->
        u64; last_second_p99(&This) -> Duration; stop(&This) -> (); stopped(&This) -> bool; }
    [] [] cli::bench::Report { table(&This) -> Table; table_of(&This, [&str; 2], &str) -> Table; }
    [] [] cli::bench::Running { start(cli::bench::LoadPlan, &str) -> anyhow::Result<This>;
        stop(&This) -> (); report(&mut This) await -> anyhow::Result<cli::bench::Report>; }
    [] [] cli::bench::Sessions { new(&str, usize) -> This; client_id(&This, u64) -> String;
        number(&This, &[u8]) -> Option<u64>; value(&This, u64) -> Vec<u8>; }
    [] [] forward::Broadcast { of(&policy::Policy, &forward::Forward) -> Result<Option<This>,
        raft::TlsError>; }
    [] [] forward::Forwarder { new(forward::Forward, telemetry::ForwardedMetrics) -> This;
        waiting_for_ready(This, bool) -> (This, Option<upstream::RemoteClient>); idempotent(This,
        &policy::Idempotent) -> This; broadcasting(This, Option<forward::Broadcast>) -> This;
        unreachable(&This) -> Option<String>; endpoints_up(&This) -> BTreeMap<String, bool>;
        certificate_expiry(&This) -> Option<_>; }
    [] [] limit::Algorithm { name(This) -> &'static str; does(This) -> &'static str; }
    [R, E, Own] [Own: limit::Classify<R, E>] Own { classify(&Own, &Result<R, E>) -> limit::Outcome;
        }
    [] [] limit::HeldBack { of(bool, bool) -> This; }
    [] [] limit::LimitLayer { new(limit::LimitSettings) -> This; }
    [C] [] limit::LimitLayer<C> { classified(limit::LimitSettings, C) -> limit::LimitLayer<C>;
        with_rule(limit::LimitSettings, Box<dyn limit::Rule>, C) -> limit::LimitLayer<C>;
        aligned(limit::LimitLayer<C>, Instant) -> limit::LimitLayer<C>;
        retune(&limit::LimitLayer<C>, limit::LimitSettings) -> (); renew(&limit::LimitLayer<C>) ->
        (); view(&limit::LimitLayer<C>) -> limit::LimitView; }
    [] [] limit::LimitView { limit(&This) -> u32; settings(&This) -> limit::LimitSettings;
        in_flight(&This) -> u32; bdp(&This) -> f64; slowdown(&This) -> f64; }
    [] [] limit::Limiter { new(limit::LimitSettings) -> This; with_rule(limit::LimitSettings,
        Box<dyn limit::Rule>) -> This; retune(&mut This, limit::LimitSettings) -> ();
        settings(&This) -> limit::LimitSettings; align(&mut This, Instant) -> (); asks(&mut This,
        bool) -> (); is_rising(&This) -> bool; try_admit(&mut This) -> bool; try_pass(&mut This,
        Instant) -> bool; passes_at(&This) -> Option<Instant>; sent(&mut This, Instant, u32,
        limit::HeldBack, u64) -> limit::Sent; answered(&mut This, Instant, limit::Sent,
        limit::Outcome) -> (); release(&mut This) -> (); lost(&mut This, limit::Sent) -> bool;
        limit(&This) -> u32; in_flight(&This) -> u32; rule(&This) -> &dyn limit::Rule; }
    [] [] limit::Little { new(u32, u32) -> This; }
    [Own] [Own: limit::Load] Own { entries(&Own) -> u32; backlog(&Own) -> u64; refused(&Own) ->
        bool; patience(&Own) -> Option<limit::Patience>; }
    [] [] limit::Patience { length(This) -> Duration; }
    [Own] [Own: limit::Rule] Own { learn(&mut Own, &limit::Sample) -> (); align(&mut Own, Instant)
        -> (); leaves(&mut Own, Instant, u32, u64) -> (); gap(&Own) -> Option<Duration>; limit(&Own)
        -> f64; limit_if_full(&Own) -> f64; limit_if_unmerged(&Own) -> f64; is_rising(&Own) -> bool;
        bdp(&Own) -> f64; slowdown(&Own) -> f64; }
    [] [] limit::Sample { rtt(&This) -> Duration; waited(&This) -> bool; is_too_late(&This) -> bool;
        is_pressed(&This) -> bool; }
    [] [] limit::Sent { with_patience(This, Option<limit::Patience>) -> This; }
    [] [] meta::MetaService { new(raft::Groups) -> This; groups(&This) -> &raft::Groups; }
    [] [] policy::CollectorSettings { is_secure(&This) -> bool; }
    [] [] policy::FileStamp { of(&Path) -> This; refreshed(&This) -> This; }
    [] [] policy::Idempotent { has(&This, &str) -> bool; }
    [S] [S: AsRef<str>] policy::MetadataRules { new::<S>(&[S], &[S], policy::OtherMetadata) ->
        policy::MetadataRules; }
    [] [] policy::MetadataRules { classify(&This, &str) -> policy::Classify; by_certificate(&This)
        -> bool; by_authority(&This) -> bool; identity(&This) -> Vec<String>; ignored(&This) ->
        Vec<String>; other(&This) -> policy::OtherMetadata; }
    [] [] policy::Mode { of_name(&str) -> Option<This>; name(This) -> &'static str; }
    [] [] policy::NodeFile { read(&Path) -> Result<This, policy::Faults>; load(&str, &Path) ->
        Result<This, policy::Faults>; read_without_token(&Path) -> Result<This, policy::Faults>; }
    [] [] policy::OnError { is_final(&This) -> bool; }
    [] [] policy::Policy { tls_faults(&This) -> Vec<policy::Fault>; load(&str, &Path) ->
        Result<This, policy::Faults>; read(&Path) -> Result<This, policy::Faults>; read_with(&Path,
        policy::AddressOverrides) -> Result<This, policy::Faults>; embedded() -> This;
        embedded_with(policy::AddressOverrides) -> Result<This, policy::Faults>; }
    [] [] policy::ReloadablePolicy { new(policy::Policy, Option<policy::Source>, policy::Install,
        (IntCounterVec, IntGauge)) -> This; policy(&This) -> Arc<policy::Policy>; recent(&This) ->
        Vec<policy::Reload>; reload(&This, policy::ReloadCause) await -> policy::Reload;
        switch(&This, &str, policy::Mode) await -> Result<(), String>; watch(&This) await -> (); }
    [] [] policy::Secret { is(&This, &[u8]) -> bool; }
    [] [] policy::Source { new(PathBuf, policy::AddressOverrides) -> This; read(&This) ->
        Result<policy::Policy, policy::Faults>; path(&This) -> &Path; }
    [] [] raft::Command { header(raft::Kind) -> [u8; 2]; header_with(raft::Kind,
        Option<&raft::command::WriteId>) -> Vec<u8>; write_id(&This) ->
        Option<raft::command::WriteId>; expansion(&This) -> raft::command::Expansion;
        from_encoded(Bytes) -> This; encoded(&This) -> &Bytes; kind(&This) -> Result<raft::Kind,
        raft::command::CommandError>; }
    ['a, I0] [I0: FnMut(raft::command::Change<'a>)] raft::Command { changes(&'a raft::Command, I0)
        -> Result<(), raft::command::CommandError>; }
    [] [] raft::Group { propose(&This, raft::Command, u32) -> _; write_id(&This, &HeaderMap) ->
        Option<raft::command::WriteId>; linearize(&This) await -> Result<(), raft::ReadError>;
        view(&This) -> raft::View; sessions(&This) -> raft::Sessions; is_ready(&This) -> bool;
        obstacle(&This) -> Option<String>; proposals(&This) -> u64; ghosts(&This) -> u64;
        shutdown(&This) await -> std::io::Result<()>; }
    [I0] [I0: Into<PathBuf>] raft::GroupSettings { new(I0) -> raft::GroupSettings; }
    [I0] [I0: Write + Send + 'static] raft::Groups { save(&raft::Groups, raft::backup::Moment, I0)
        await -> Result<raft::backup::Contents, raft::backup::SaveError>; }
    [] [] raft::Groups { open(raft::GroupSettings, &Registry) await -> Result<This,
        raft::OpenError>; count(&This) -> NonZeroU32; all(&This) -> &[raft::Group]; at(&This, u32)
        -> &raft::Group; of(&This, &[&[u8]]) -> &raft::Group; number_of(&This, &[&[u8]]) -> u32;
        is_ready(&This) -> bool; stopped(&This) await -> String; proposals(&This) -> u64;
        ghosts(&This) -> u64; shutdown(&This) await -> std::io::Result<()>; }
    [] [] raft::Identity { alone() -> This; }
    [] [] raft::Kind { selector(This) -> &'static str; of_selector(&str) -> Option<This>;
        batched_field(This) -> u32; group_key(This) -> &'static [u32]; names(This) -> &'static
        [u32]; condition(This) -> Option<[u32; 3]>; reply(This) -> &'static [u8]; }
    [] [] raft::LogMetrics { register(&Registry) -> prometheus::Result<This>; }
    [] [] raft::Member { start(raft::MemberSettings, &Registry) await -> Result<This,
        raft::MemberError>; groups(&This) -> &raft::Groups; peer_addr(&This) -> SocketAddr;
        lacks_room(&This) await -> String; shutdown(This) await -> std::io::Result<()>; }
    [] [] raft::PeerTls { server(&This) -> Result<transport::ReloadingTls<transport::ServerFiles,
        ServerConfig>, raft::TlsError>; client(&This) ->
        Result<transport::ReloadingTls<transport::ClientFiles, ClientConfig>, raft::TlsError>; }
    [] [] raft::RaftMetrics { register(&Registry, u32) -> prometheus::Result<This>; }
    [T] [] raft::ReadConsistency { of_request::<T>(&tonic::Request<T>) ->
        Result<raft::ReadConsistency, Status>; }
    [] [] raft::ReadConsistency { wait_for(This, &[raft::Group]) await -> Result<(), Status>; }
    [] [] raft::Sessions { get(&This, &[u8]) -> std::io::Result<Option<Bytes>>; count(&This) ->
        std::io::Result<u64>; }
    [I0] [I0: FnMut(&[u8], &[u8]) -> ControlFlow<()>] raft::Sessions { for_each(&raft::Sessions, I0)
        -> std::io::Result<u64>; }
    [] [] raft::View { sessions(&This) -> raft::Sessions; value(&This, &[u8]) ->
        std::io::Result<Option<Bytes>>; }
    [I0] [I0: FnMut(&[u8]) -> ControlFlow<()>] raft::View { subscriptions(&raft::View, I0) ->
        std::io::Result<u64>; }
    [I0] [I0: FnMut(raft::keys::Shard<'_>, u64) -> ControlFlow<()>] raft::View {
        offsets(&raft::View, &[u8], &[u8], I0) -> std::io::Result<u64>; }
    [I0] [I0: FnMut(&[u8], &[u8]) -> ControlFlow<()>] raft::View { values(&raft::View, &[u8], I0) ->
        std::io::Result<u64>; }
    [] [] raft::command::Expansion { of(raft::Kind, &[u8]) -> This; }
    [] [] raft::command::Oversized { of(usize, usize) -> Option<This>; }
    [] [] raft::command::WriteId { parse(&[u8], u64) -> Option<This>; }
    [P, E] [] reply::Reply<P, E> { send(reply::Reply<P, E>, reply::Outcome<P, E>) -> bool;
        has_left(&reply::Reply<P, E>) -> bool; }
    [] [] stack::Stack { node(raft::Groups, SocketAddr, Option<policy::NodeAdmin>,
        telemetry::Metrics) await -> Result<This, stack::StackError>; proxy(&policy::Policy,
        Option<raft::Groups>, telemetry::Metrics) await -> Result<This, stack::StackError>;
        of_source(&policy::Policy, Option<policy::Source>, Option<raft::Groups>, telemetry::Metrics)
        await -> Result<This, stack::StackError>; over(&policy::Policy, stack::Batches,
        forward::Forward, telemetry::Metrics) await -> Result<This, stack::StackError>;
        local_addr(&This) -> SocketAddr; addresses(&This) -> Vec<String>; admin_addr(&This) ->
        Option<SocketAddr>; limit(&This) -> u32; ghosts(&This) -> u64; reload(&This,
        policy::ReloadCause) await -> Option<policy::Reload>; drain_asked(&This) await -> ();
        drain(This, Duration) await -> usize; finish(This, Duration) await -> stack::DrainReport; }
    [] [] telemetry::AccessLine { started(&This) -> Instant; on_batch(&mut This,
        Arc<telemetry::CallRecord>) -> (); on_head(&mut This, u16) -> (); on_status(&mut This, u32)
        -> (); }
    [] [] telemetry::AccessLog { one_in(NonZeroU32) -> This; }
    [I0] [I0: FnOnce(u32) -> u32] telemetry::AccessLog { begin(&telemetry::AccessLog, &str, I0) ->
        Option<Box<telemetry::AccessLine>>; }
    [] [] telemetry::BatchSpan { context(&This) -> batch::TraceContext; end(This, Option<&Status>,
        Option<Duration>) -> (); }
    [] [] telemetry::CallRecord { on_sent(&This, telemetry::Sent) -> (); on_answered(&This,
        Duration) -> (); wants_explain(&This) -> bool; trace(&This) -> Option<batch::TraceContext>;
        sent(&This) -> Option<telemetry::Sent>; waited(&This) -> Option<Duration>; upstream(&This)
        -> Option<Duration>; explained(&This, &str, Option<&str>) -> HeaderValue; }
    [] [] telemetry::CallRecords { start(&This, Instant, bool, Option<batch::TraceContext>) ->
        Arc<telemetry::CallRecord>; any(&This) -> bool; }
    [] [] telemetry::EndpointMetrics { refresh(&This) -> (); }
    [] [] telemetry::LimitMetrics { refresh(&This) -> (); }
    [] [] telemetry::MethodMetrics { on_shed(&This, u32, batch::ShedReason) -> (); on_alone(&This,
        &str, u32) -> (); on_alone_key(&This, &str) -> (); last_key(&This) -> Option<String>;
        alone(&This) -> BTreeMap<String, u64>; on_sealed(&This, &batch::Sealing<'_>) -> ();
        on_answered(&This, &batch::Answering<'_>) -> (); on_abandoned(&This) -> (); on_error(&This,
        &batch::BatchError<Status>, bool, u32) -> (); on_refused(&This, Code) -> (); ghosts(&This)
        -> u64; }
    [I0] [I0: Fn() -> BTreeMap<String, bool> + Send + Sync + 'static] telemetry::Metrics {
        endpoints(&telemetry::Metrics, I0) -> prometheus::Result<telemetry::EndpointMetrics>; }
    [] [] telemetry::Metrics { limiter(&This, Option<u32>, limit::LimitView, Arc<batch::Queue>) ->
        prometheus::Result<telemetry::LimitMetrics>; unrecorded() -> This; recent(&This) ->
        &Arc<telemetry::Recent>; registry(&This) -> &Registry; method(&This, &str) ->
        prometheus::Result<telemetry::MethodMetrics>; register_process(&This) ->
        prometheus::Result<()>; ready(&This) -> prometheus::Result<IntGauge>; forwarded(&This) ->
        prometheus::Result<telemetry::ForwardedMetrics>; refusals(&This) ->
        prometheus::Result<telemetry::Refusals>; retries(&This) ->
        prometheus::Result<IntCounterVec>; validation_failures(&This) ->
        prometheus::Result<IntCounterVec>; reloads(&This) -> prometheus::Result<(IntCounterVec,
        IntGauge)>; observed(&This, &str) -> prometheus::Result<telemetry::ObservedMetrics>; }
    [] [] telemetry::ObservedCounts { since(&This, &This) -> Option<String>; line(&This) -> String;
        }
    [] [] telemetry::ObservedMetrics { path(&This) -> &str; on_alone(&This, &str, u32) -> ();
        on_alone_key(&This, &str) -> (); on_overflowed(&This, u32) -> (); on_refused(&This, &str) ->
        (); on_unseen(&This) -> (); on_batch(&This, &batch::ShadowBatch) -> (); counts(&This) ->
        telemetry::ObservedCounts; }
    [] [] telemetry::Recent { slower_than(&This, Duration) -> (); on_answered(&This, &str,
        &batch::Answering<'_>) -> (); batches(&This, Instant) -> Vec<telemetry::RecentBatch>; }
    [] [] telemetry::Refusal { name(This) -> &'static str; key(This) -> Option<&'static str>; }
    [] [] telemetry::Refusals { register(&Registry) -> prometheus::Result<This>; new(&IntCounterVec,
        IntCounter) -> This; record(&This, telemetry::Refusal, &str) -> (); count(&This,
        telemetry::Refusal) -> u64; record_accept_error(&This, &dyn Display, &dyn Display) -> ();
        accept_errors(&This) -> u64; }
    [I0] [I0: Display] telemetry::Refusals { record_error(&telemetry::Refusals, telemetry::Refusal,
        &str, &I0) -> (); }
    [] [] telemetry::Traces { to(&policy::CollectorSettings) -> Result<This,
        telemetry::TracesError>; certificate_expiry(&This) -> Option<_>; finish(&This) -> (); }
    [I0] [I0: FnOnce() -> telemetry::Sent] telemetry::Traces { begin(&telemetry::Traces, &str,
        &[batch::TraceContext], I0) -> Option<telemetry::BatchSpan>; }
    [] [] transport::ClientCertificate { of(&CertificateDer<'_>) -> This; digest(&This) -> &[u8]; }
    [] [] transport::Endpoint { is_secure(&This) -> bool; host(&This) -> Option<&str>;
        server_name(&This) -> Option<ServerName<'static>>; }
    [C, IO] [] transport::FlushAfterPoll<C, IO> { connection(&mut transport::FlushAfterPoll<C, IO>)
        -> &mut C; }
    [S] [] transport::GracefulClose<S> { new(S, Duration) -> transport::GracefulClose<S>; }
    [] [] transport::InheritedSockets { listen(&mut This, &transport::ListenAddress) await ->
        Result<transport::Listener, transport::BindError>; tcp(&mut This, SocketAddr) await ->
        Result<(tokio::net::TcpListener, SocketAddr), transport::BindError>; are_all_taken(This) ->
        Result<(), String>; }
    [] [] transport::Listener { bind(&transport::ListenAddress) await -> Result<This,
        transport::BindError>; is_free(&transport::ListenAddress) -> Result<(),
        transport::BindError>; may_inherit() -> bool; inherit() ->
        std::io::Result<transport::InheritedSockets>; inherited(std::net::TcpListener) ->
        std::io::Result<This>; is_inherited(&This) -> bool; address(&This) ->
        &transport::ListenAddress; accept(&This) await -> std::io::Result<(Box<dyn
        transport::Stream>, String)>; }
    [IO] [] transport::ReadAhead<IO> { new(IO) -> transport::ReadAhead<IO>; with_prefix(Box<[u8]>,
        IO) -> transport::ReadAhead<IO>; }
    [C, F] [F: transport::TlsFiles<C>] transport::ReloadingTls<F, C> { new(F) ->
        Result<transport::ReloadingTls<F, C>, raft::TlsError>; config(&transport::ReloadingTls<F,
        C>) -> Arc<C>; expiry(&transport::ReloadingTls<F, C>) -> Option<_>; }
    [] [] transport::ServerTls { new(transport::ServerFiles) -> Result<This, raft::TlsError>;
        config(&This) -> Arc<ServerConfig>; expiry(&This) -> Option<_>; prepare(&This,
        &transport::ServerFiles) -> Result<_, raft::TlsError>; }
    [C, Own] [Own: transport::TlsFiles<C>] Own { paths(&Own) -> Vec<&Path>; load(&Own) -> Result<(C,
        Option<_>), raft::TlsError>; }
    [IO] [] transport::WriteBuffered<IO> { new(IO) -> transport::WriteBuffered<IO>;
        share(&transport::WriteBuffered<IO>) -> transport::WriteBuffered<IO>; }
    [IO, C] [] transport::WriteBuffered<IO> { flush_after_poll::<C>(transport::WriteBuffered<IO>, C)
        -> transport::FlushAfterPoll<C, IO>; }
    ['a, I0] [I0: IntoIterator<Item = &'a str>] upstream::BarrierRule { new(&str, bool, I0) ->
        upstream::BarrierRule; }
    [] [] upstream::Barriers { enter(&This, &upstream::BarrierRule, &[u64]) ->
        (Option<upstream::BarrierGuard>, upstream::EarlierCalls); }
    [] [] upstream::EarlierCalls { is_empty(&This) -> bool; finished(This, Option<Instant>) await ->
        bool; }
    [] [] upstream::Identity { new(HeaderMap, &[u8]) -> This; }
    ['a, F, T, I0] [F: Future<Output = Result<T, Status>>, I0: FnOnce(&'a upstream::RemoteClient) ->
        F] upstream::LeaderCall { make::<F, T>(&'a upstream::LeaderCall,
        Option<tokio::time::Instant>, I0) await -> Result<T, Status>; }
    [] [] upstream::LeaderCall { status_for_caller(&This, &Status, bool) -> Option<Status>; }
    [] [] upstream::LeaderTracker { new(&upstream::RemoteClient, Regex) -> Result<This,
        raft::TlsError>; after(This, Option<&This>) -> This; pick(&This, &str) ->
        upstream::LeaderCall; uses_hint(&This, &Regex) -> bool; }
    [] [] upstream::RecordCallsLayer { new(telemetry::CallRecords, limit::LimitView,
        Option<Arc<telemetry::Traces>>, Arc<[String]>) -> This; }
    [] [] upstream::RemoteClient { new(Vec<transport::Endpoint>, transport::ClientFiles,
        policy::Connections) -> Result<This, raft::TlsError>; after(This, Option<&This>) -> This;
        serves(&This, &[transport::Endpoint], &transport::ClientFiles, policy::Connections) -> bool;
        has_any(&This, &[transport::Endpoint]) -> bool; unreachable(&This) -> Option<String>;
        endpoints_up(&This) -> BTreeMap<String, bool>; }
    [B] [B: Body<Data = Bytes> + Send + Unpin + 'static, B::Error: Into<Box<dyn Error + Send +
        Sync>>] upstream::RemoteClient { send::<B>(&upstream::RemoteClient, Request<B>,
        Option<tokio::time::Instant>) -> _; }
    [] [] upstream::RetryLayer { new(Vec<policy::OnError>, Duration, IntCounterVec) -> This;
        of_methods(&[&policy::Method], _, IntCounterVec) -> This; }
    [] [] wire::Field { unfilled(&This) -> &'static str; }
    [] [] wire::Piece { message(&This) -> &Bytes; partition(&This) -> &Bytes; merged_len(&This) ->
        usize; key_hashes(&This) -> &[u64]; entries(&This) -> u32; form(&This) -> wire::Form; }
    ['a, I0] [I0: IntoIterator<Item = &'a wire::Piece>] wire::Plan { merged_len(&wire::Plan, I0) ->
        usize; split(&wire::Plan, &Bytes, I0) -> Result<wire::Parts, wire::SplitError>; }
    ['a, I] [I: IntoIterator<Item = &'a wire::Piece>, I::IntoIter: Clone] wire::Plan {
        merge::<I>(&wire::Plan, I, &mut BytesMut) -> (); }
    [] [] wire::Plan { lifted(&This, &[u8]) -> Bytes; new(wire::Shape) -> Result<This,
        wire::PlanError>; batched_field(&This) -> u32; request_name(&This) -> &str;
        batched_name(&This) -> &str; entry_fields(&This) -> _; other_fields(&This) -> _;
        shared_names(&This) -> _; entry_key(&This) -> &[String]; keys(&This) -> wire::KeyUse;
        discriminators(&This) -> &[String]; alone_if(&This) -> &[(String, wire::FieldState)];
        lift(&This) -> Option<&wire::Lift>; wrap(&This) -> Option<&wire::Wrap>; reply(&This) ->
        &wire::ReplyShape; scan(&This, &Bytes) -> Result<wire::Scan, wire::ScanError>; place(&This,
        &wire::Piece, &[u32], NonZeroU32) -> wire::Placement; by_group(&This, &wire::Piece, &[u32],
        NonZeroU32) -> Vec<(u32, wire::Piece)>; }
    [] [] wire::Reason { as_str(This) -> &'static str; }
    ['a] [] wire::Record { payload(&wire::Record, &'a [u8]) -> &'a [u8]; }
}

implementations! {
    impl<Own> accept::Submit for Wrapped<Own> where Self: Send + Sync + 'static, Own: accept::Submit
        { type Answer = Own::Answer; fn submit(&self, _: upstream::Call) -> Self::Answer { any() } }
    impl<Req, Own> batch::Coalesce<Req> for Wrapped<Own> where Self: Send + Sync + 'static, Own:
        batch::Coalesce<Req> { type Partition = Own::Partition; fn partition(&self, _: &Req) ->
        Self::Partition { any() } }
    impl<R, E, Own> limit::Classify<R, E> for Wrapped<Own> where Self: Clone, Own:
        limit::Classify<R, E> { fn classify(&self, _: &Result<R, E>) -> limit::Outcome { any() } }
    impl<Own> limit::Rule for Wrapped<Own> where Self: Send + Debug, Own: limit::Rule { fn
        learn(&mut self, _: &limit::Sample) { any() } fn limit(&self) -> f64 { any() } }
}
