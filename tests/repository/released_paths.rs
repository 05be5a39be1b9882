//! Compiles only while every public path of release 07af60c6 exists: modules, items and variants,
//! and the fields and methods of types without parameters. The list was made from rustdoc's JSON.
//!
//! A struct that is listed without `..` can be constructed by others, so it cannot get a field.

#![allow(unused_imports, dead_code)]

macro_rules! items {
    ($($($module:ident)::+ {$($item:ident)*})*) => {$(
        const _: () = {
            use $($module)::+ as module;
            $(use module::$item as _;)*
        };
    )*};
}

macro_rules! fields {
    ($($($type:ident)::+ {$($field:ident)*} $(($rest:tt))?)*) => {$(
        const _: fn(&$($type)::+) = |$($type)::+ { $($field: _,)* $($rest)? }| {};
    )*};
}

macro_rules! methods {
    ($($type:ty {$($method:ident)*})*) => {$(
        const _: fn() = || {$(let _ = <$type>::$method;)*};
    )*};
}

mod signatures;

items! {
    ferry::accept {BarrierWait CallFuture CallRules Direct DispatchMethod Dispatcher GroupKey Guards
        IncomingBody MethodRules Observer Partition ResponseBody Server Sharded Submit timeout}
    ferry::accept::inflate {Encoding InflateError}
    ferry::accept::inflate::Encoding {Gzip Deflate Other}
    ferry::accept::inflate::InflateError {TooLarge Broken}
    ferry::accept::response {Logged ResponseBody message status}
    ferry::accept::response::ResponseBody {Message Trailers Nothing Remote Local Logged}
    ferry::accept::route {Route Router}
    ferry::accept::route::Route {Batch Observe Forward}
    ferry::accept::status {PUSHBACK ShedAnswer excerpt message_timeout of_batch of_frame of_inflate
        of_scan too_large too_many_unfinished too_many_unread}
    ferry::batch {Amount Answer Answering Batch BatchError BatchLayer Batcher Caller Callers Close
        ClosedBy Coalesce Due Entry HandedOver Held InFlightBatches LatencyEstimate Pace PartOf
        PartitionLimit PartitionLimitOf Queue QueueSettings Refusals Replicate Reservation Sealed
        Sealing Shadow ShadowBatch ShadowCall ShadowRules ShedReason Split Stages TraceContext
        UpstreamState Weight Window WindowSettings}
    ferry::batch::BatchError {Shed DeadlineExceeded TimedOut Closed Upstream Own Unsplittable
        Unanswered}
    ferry::batch::Caller {Waiting Left}
    ferry::batch::Close {Adaptive Fixed}
    ferry::batch::ClosedBy {Full Linger Ready Deadline Drain}
    ferry::batch::Due {Never Now At}
    ferry::batch::ShedReason {QueueBytes QueueWait Deadline}
    ferry::cli {Cli Output Usage main}
    ferry::cli::Output {Table Json}
    ferry::cli::bench {Acknowledged AfterTimeout Arrivals BenchCommand CreateSession Deadline Form
        LatencyMs Load LoadError LoadPlan Messages PlanError Progress Rate Report Running Sessions
        at_least_one milliseconds parse_duration run}
    ferry::cli::bench::AfterTimeout {NextSession SameSession}
    ferry::cli::bench::Arrivals {Poisson Even}
    ferry::cli::bench::BenchCommand {CreateSession}
    ferry::cli::bench::Deadline {Kept Announced}
    ferry::cli::bench::Form {Legacy Batch Put Txn}
    ferry::cli::bench::LoadError {Runtime Connect}
    ferry::cli::demo {Demo run}
    ferry::forward {Forward Forwarder LocalReply RemoteBody}
    ferry::forward::Forward {Remote Local}
    ferry::health {PREFIX Readiness Services ServingState routes}
    ferry::health::ServingState {Serving NotServing Draining}
    ferry::limit {Algorithm Classify HeldBack Limit LimitLayer LimitSettings LimitView Limited
        Limiter Little Load OkOrFailed Outcome Patience Permit Rule Sample Sent Single}
    ferry::limit::Algorithm {Little Aimd Vegas Gradient2 Fixed}
    ferry::limit::HeldBack {Nothing Batch Callers}
    ferry::limit::Outcome {Success Exhausted TimedOut Unavailable Failed}
    ferry::meta {MetaService}
    ferry::policy {AddressOverrides Classify CollectorSettings Connections Fault Faults FileStamp
        Health Idempotent Install Listen MetadataRules Method Mode NodeAdmin NodeFile OnError
        OtherMetadata Policy Position Reload ReloadCause ReloadablePolicy Retry Secret SecretHeader
        SetKey Source Telemetry Upstream describe describe_node plan schema set_keys}
    ferry::policy::Classify {Identity Ignore Alone}
    ferry::policy::Health {Own Forward}
    ferry::policy::Mode {Enforce Observe Off}
    ferry::policy::OtherMetadata {Alone Identity}
    ferry::policy::ReloadCause {File Signal Request}
    ferry::policy::Upstream {Embedded Remote}
    ferry::proto {DESCRIPTORS ETCD}
    ferry::proto::cluster {AddReply AddRequest GroupStatus Member PromoteReply PromoteRequest
        RemoveReply RemoveRequest StatusReply StatusRequest TransferReply TransferRequest}
    ferry::proto::cluster::cluster_client {ClusterClient}
    ferry::proto::cluster::cluster_server {Cluster ClusterServer SERVICE_NAME}
    ferry::proto::meta {DeleteRaw DeleteReply DeleteRequest ExistsReply ExistsRequest
        GetOffsetDataReply GetOffsetDataReplyOffset GetOffsetDataRequest GetPrefixReply
        GetPrefixRequest GetReply GetRequest HeartbeatReply HeartbeatRequest SaveOffsetData
        SaveOffsetDataReply SaveOffsetDataRequest SaveOffsetDataRequestOffset SetRaw SetReply
        SetRequest}
    ferry::proto::meta::meta_service_service_client {MetaServiceServiceClient}
    ferry::proto::meta::meta_service_service_server {MetaServiceService MetaServiceServiceServer
        SERVICE_NAME}
    ferry::proto::mqtt {CreateSessionRaw CreateSessionReply CreateSessionRequest DeleteSessionRaw
        DeleteSessionReply DeleteSessionRequest DeleteSubscribeRaw DeleteSubscribeReply
        DeleteSubscribeRequest ListSessionReply ListSessionRequest ListSubscribeReply
        ListSubscribeRequest OldCreateSession SetSubscribeRaw SetSubscribeReply SetSubscribeRequest}
    ferry::proto::mqtt::mqtt_service_client {MqttServiceClient}
    ferry::proto::mqtt::mqtt_service_server {MqttService MqttServiceServer SERVICE_NAME}
    ferry::proto::raft {AppendReply AppendRequest Blank ChangeReply ChangeRequest Conflict
        GreetReply GreetRequest JoinReply JoinRequest LeaderId Learner LogEntry LogId Matching
        Membership ProposeReply ProposeRequest ReadIndexReply ReadIndexRequest SnapshotHead
        SnapshotPiece SnapshotReply TransferLeaderReply TransferLeaderRequest VoteReply VoteRequest
        VoteState Voters}
    ferry::proto::raft::append_reply {Outcome}
    ferry::proto::raft::append_reply::Outcome {Matching Conflict HigherVote}
    ferry::proto::raft::change_request {Change}
    ferry::proto::raft::change_request::Change {Add Promote Remove Transfer}
    ferry::proto::raft::log_entry {Payload}
    ferry::proto::raft::log_entry::Payload {Blank Command Membership}
    ferry::proto::raft::propose_reply {Outcome}
    ferry::proto::raft::propose_reply::Outcome {Applied Refused Unknown}
    ferry::proto::raft::raft_client {RaftClient}
    ferry::proto::raft::raft_server {Raft RaftServer SERVICE_NAME}
    ferry::proto::raft::snapshot_piece {Piece}
    ferry::proto::raft::snapshot_piece::Piece {Head Bytes Fault}
    ferry::raft {Applied Command DirectoryError DirectoryFault GROUPS_MAX Group GroupSettings Groups
        Identity Kind LogMetrics Member MemberError MemberSettings OpenError PeerTls Peers Pipeline
        ProposeError RaftMetrics ReadConsistency ReadError Runtime Sessions Timing TlsError View}
    ferry::raft::DirectoryFault {InUse Unusable NoHeader Lost Occupied Damaged Format Groups
        WrongNode}
    ferry::raft::MemberError {Open Tls Listen DataDir}
    ferry::raft::OpenError {Directory Groups Metrics Member Store LogGap Raft}
    ferry::raft::Pipeline {Full Serial}
    ferry::raft::ProposeError {Refused Unknown}
    ferry::raft::ReadConsistency {Linearizable Stale}
    ferry::raft::ReadError {NoLeader Unconfirmed}
    ferry::raft::Runtime {Shared Dedicated}
    ferry::raft::TlsError {File Pair}
    ferry::raft::backup {Contents Moment Origin RestoreError RestoreTarget SaveError read restore
        save_stopped}
    ferry::raft::backup::Moment {Now Stale}
    ferry::raft::backup::RestoreError {Directory Groups Disk}
    ferry::raft::backup::SaveError {Unordered Empty Member Open Disk}
    ferry::raft::command {Applied Change Command CommandError HEADER_LEN Kind NAME_MAX OffsetRecord}
    ferry::raft::command::Applied {Done Malformed Conflict}
    ferry::raft::command::Change {PutSession DeleteSession PutSubscription DeleteSubscription
        SaveOffset PutValue DeleteValue}
    ferry::raft::command::CommandError {Malformed Foreign}
    ferry::raft::command::Kind {CreateSession DeleteSession SetSubscribe DeleteSubscribe
        SaveOffsetData Set Delete}
    ferry::raft::crash_point {ACKNOWLEDGE APPLY_WRITE APPLY_WRITTEN INSTALL_HALF INSTALL_LOADED
        INSTALL_MOVED LOG_SYNCED LOG_WRITE PLACES PURGE_WRITE PURGE_WRITTEN SNAPSHOT_FLUSHED
        SNAPSHOT_HALF SNAPSHOT_WHOLE VARIABLE VOTE_SAVE VOTE_SAVED}
    ferry::raft::keys {APPLIED HardState LOG_KEY_LEN MEMBERSHIP OFFSETS SESSIONS SUBSCRIPTIONS Shard
        VALUES entry hard_state offset offsets_of parse_entry parse_offset session subscription
        value}
    ferry::raft::keys::HardState {Vote Purged Committed}
    ferry::reply {Outcome Receiver Reply channel}
    ferry::stack {Batches DrainReport Stack StackError are_free open_groups open_node}
    ferry::stack::StackError {Listen HandedOver Unlisted ServerTls Tls Open Metrics Traces
        NotEmbedded NoGroup}
    ferry::telemetry {AccessLine AccessLog BatchSpan CallRecord CallRecords EXPLAIN EndpointMetrics
        ForwardedMetrics LimitMetrics MethodMetrics Metrics ObservedCounts ObservedMetrics Recent
        RecentBatch Refusal Refusals Sent TRACEPARENT Traces TracesError explained outcome_name}
    ferry::telemetry::Refusal {Connections Handshake Streams Headers FrameTimeout MessageTimeout
        UnfinishedBytes ControlFrames Resets Http2 Idle Tls}
    ferry::telemetry::TracesError {Collector Exporter}
    ferry::telemetry::log {install set_filter}
    ferry::telemetry::names {ACCEPT_ERRORS ALL BATCHES BATCHES_AGAIN BATCH_BYTES BATCH_ENTRIES
        BATCH_SECONDS BUILD_INFO CERTIFICATE_EXPIRY ENTRIES ENTRIES_ABANDONED ENTRIES_ALONE
        ENTRIES_CANCELLED ENTRIES_SHED ENTRY_SECONDS FORWARDED FORWARDED_SECONDS GHOSTS
        GUARD_REFUSALS IN_FLIGHT LIMIT LIMIT_BDP LIMIT_MAX LIMIT_MIN LIMIT_SLOWDOWN OBSERVED_ALONE
        OBSERVED_BATCHES OBSERVED_BATCH_ENTRIES OBSERVED_CALLS OBSERVED_CALLS_SAVED POLICY_REFUSED
        POLICY_RELOADS QUEUED_BYTES QUEUED_ENTRIES QUEUE_SECONDS RAFT_APPLY_BATCH_SECONDS
        RAFT_APPLY_LAG RAFT_GHOSTS RAFT_HAS_LEADER RAFT_LOG_APPEND_SECONDS RAFT_LOG_SYNC_SECONDS
        RAFT_PROPOSALS_PER_SYNC RAFT_SILENT_MEMBERS RAFT_WRITE_FAILURES RAFT_WRITE_REQUESTS
        RAFT_WRITE_SECONDS RAFT_WRITE_SUCCESS READY UPSTREAM_UP help}
    ferry::transport {BindError ClientCertificate ClientFiles Endpoint InheritedSockets
        ListenAddress Listener ServerFiles ServerTls TlsError}
    ferry::transport::Endpoint {Url Unix}
    ferry::transport::ListenAddress {Tcp Unix}
    ferry::upstream {BarrierGuard BarrierRule Barriers BatchMethod BatchReply Batches ByStatus Call
        EarlierCalls Identity LeaderCall LeaderTracker RecordCalls RecordCallsLayer RecordedAnswer
        RemoteClient ReplyBody RetryLayer RetryService embedded_upstream remote_upstream}
    ferry::upstream::BatchReply {Same Each}
    ferry::wire {Condition EntryStatus Expected Field FieldState Fill Form KeyUse Kind Lift
        LiftedField Made Malformed Message NonPortable Parts Piece Placement Plan PlanError Reason
        Record Records ReplyCheck ReplyShape Require Scan ScanError Shape SharedField SplitError
        SplitShape StatusShape WireType Wrap group_of key_hash records}
    ferry::wire::Expected {Flag Present}
    ferry::wire::FieldState {Present Empty}
    ferry::wire::Form {Batch Single Whole Fields Value Nested}
    ferry::wire::KeyUse {Ignore Note Distinct}
    ferry::wire::Kind {Varint Varint32 Flag Fixed32 Fixed64 Bytes Text Message Group}
    ferry::wire::Made {Message Value}
    ferry::wire::Malformed {Truncated Varint Prefix Tag GroupEnd Depth}
    ferry::wire::NonPortable {Nothing NotUtf8 NoneOf}
    ferry::wire::Parts {Same Each}
    ferry::wire::Placement {One Several}
    ferry::wire::PlanError {NoMessage TwiceTheNumber NoField NotBatchable ListAround DeepList
        Ambiguous ManyRequired LiftAndWrap NotAMessage NotOneValue EmptyElsewhere ManyRemembered}
    ferry::wire::Reason {Empty NotUtf8 UnknownField Group ManyFields Oneof Condition DuplicateKey
        MixedDiscriminator}
    ferry::wire::Require {Nothing Present Filled}
    ferry::wire::Scan {Merge Alone}
    ferry::wire::ScanError {Malformed WireType NotUtf8 Empty Missing TooLong BothForms TooLarge}
    ferry::wire::SplitError {Malformed NotAMessage Count NotHeld}
    ferry::wire::WireType {Varint Fixed64 Len Group Fixed32}
    ferry::wire::frame {FrameError HEADER STATUS_NAMES Unary framed is_compressed status_of_http
        unary}
    ferry::wire::frame::FrameError {NoMessage MoreThanOne Truncated Flag}
    ferry::wire::frame::Unary {Message Compressed}
}

fields! {
    ferry::accept::Direct {upstream timeout metrics}
    ferry::accept::GroupKey {plan fields}
    ferry::accept::Guards {max_connections max_streams max_streams_total max_header_bytes
        max_headers max_unfinished_bytes max_control_frames max_resets handshake_timeout
        frame_timeout message_timeout idle_timeout}
    ferry::accept::MethodRules {path window queue distinct timeout max_partitions metrics}
    ferry::accept::status::ShedAnswer {code pushback}
    ferry::batch::Answering {now asked sent handed_over answered arrivals entries abandoned ghosts
        committed own_errors}
    ferry::batch::LatencyEstimate {soonest latest idle}
    ferry::batch::QueueSettings {max_wait max_bytes}
    ferry::batch::Sealing {now entries bytes closed_by arrivals cancelled expired}
    ferry::batch::ShadowBatch {calls entries closed_by expired}
    ferry::batch::ShadowCall {weight deadline keys}
    ferry::batch::Stages {queue permit wire upstream reply}
    ferry::batch::TraceContext {trace span}
    ferry::batch::UpstreamState {in_flight last_sent spacing draining}
    ferry::batch::Weight {entries overhead bytes}
    ferry::batch::WindowSettings {max_entries max_bytes linger close}
    ferry::cli::bench::LatencyMs {min avg p50 p95 p99 p999 max}
    ferry::cli::bench::LoadPlan {target form batch_size connections concurrency rate count duration
        timeout after_timeout deadline value_bytes client_id_prefix}
    ferry::cli::bench::Rate {sessions_per_sec arrivals}
    ferry::cli::bench::Report {config total success failed timeout seconds avg_ops_per_sec
        peak_ops_per_sec success_rate latency_ms errors warnings cut_short acknowledged}
    ferry::limit::LimitSettings {algorithm min max}
    ferry::limit::Patience {since until}
    ferry::limit::Sample {sent now entries in_flight held_back backlog patience outcome}
    ferry::policy::AddressOverrides {listen admin}
    ferry::policy::CollectorSettings {endpoint tls headers one_in}
    ferry::policy::Connections {max keep_alive}
    ferry::policy::Fault {at what}
    ferry::policy::Faults {origin faults}
    ferry::policy::Listen {address tls}
    ferry::policy::Method {path target mode plan window queue max_partitions max_message_bytes
        max_reply_bytes barrier on_error}
    ferry::policy::NodeAdmin {address token}
    ferry::policy::NodeFile {cluster node data_dir listen admin peer tls members timing groups
        runtime pipeline log_bytes_max}
    ferry::policy::OnError {bisect retry}
    ferry::policy::Policy {listen guards admin admin_token upstream limit batch_timeout leader_hint
        idempotent health shed metadata telemetry methods files text}
    ferry::policy::Position {line column}
    ferry::policy::Reload {unix_seconds cause accepted faults}
    ferry::policy::Retry {attempts on backoff attempt_timeout}
    ferry::policy::SecretHeader {name file value}
    ferry::policy::SetKey {key value line}
    ferry::policy::Telemetry {explain slow_batch access_log traces}
    ferry::proto::cluster::AddReply {node}
    ferry::proto::cluster::AddRequest {address}
    ferry::proto::cluster::GroupStatus {group role term leader last_log_index committed_index
        applied_index snapshot_index fault joint obstacle}
    ferry::proto::cluster::Member {node address voter}
    ferry::proto::cluster::PromoteRequest {node}
    ferry::proto::cluster::RemoveRequest {node}
    ferry::proto::cluster::StatusReply {node cluster cluster_id groups members}
    ferry::proto::cluster::TransferRequest {node}
    ferry::proto::meta::DeleteRaw {key}
    ferry::proto::meta::DeleteRequest {key entries}
    ferry::proto::meta::ExistsReply {flag}
    ferry::proto::meta::ExistsRequest {key}
    ferry::proto::meta::GetOffsetDataReply {offsets}
    ferry::proto::meta::GetOffsetDataReplyOffset {shard_name offset topic partition}
    ferry::proto::meta::GetOffsetDataRequest {tenant group}
    ferry::proto::meta::GetPrefixReply {values}
    ferry::proto::meta::GetPrefixRequest {prefix}
    ferry::proto::meta::GetReply {value}
    ferry::proto::meta::GetRequest {key}
    ferry::proto::meta::HeartbeatRequest {node_id}
    ferry::proto::meta::SaveOffsetData {group offsets tenant}
    ferry::proto::meta::SaveOffsetDataReply {committed}
    ferry::proto::meta::SaveOffsetDataRequest {offsets}
    ferry::proto::meta::SaveOffsetDataRequestOffset {shard_name offset topic partition
        expected_offset}
    ferry::proto::meta::SetRaw {key value}
    ferry::proto::meta::SetRequest {key value entries}
    ferry::proto::mqtt::CreateSessionRaw {client_id session}
    ferry::proto::mqtt::CreateSessionRequest {sessions}
    ferry::proto::mqtt::DeleteSessionRaw {tenant client_id}
    ferry::proto::mqtt::DeleteSessionRequest {tenant client_id sessions}
    ferry::proto::mqtt::DeleteSubscribeRaw {client_id path}
    ferry::proto::mqtt::DeleteSubscribeRequest {client_id path subscriptions}
    ferry::proto::mqtt::ListSessionReply {session}
    ferry::proto::mqtt::ListSessionRequest {tenant client_id}
    ferry::proto::mqtt::ListSubscribeReply {subscribe}
    ferry::proto::mqtt::OldCreateSession {client_id session}
    ferry::proto::mqtt::SetSubscribeRaw {client_id path subscribe}
    ferry::proto::mqtt::SetSubscribeRequest {client_id path subscribe subscriptions}
    ferry::proto::raft::AppendReply {outcome}
    ferry::proto::raft::AppendRequest {group vote previous entries committed}
    ferry::proto::raft::ChangeRequest {group change}
    ferry::proto::raft::Conflict {previous}
    ferry::proto::raft::GreetReply {node cluster_id groups founded}
    ferry::proto::raft::JoinReply {cluster_id}
    ferry::proto::raft::JoinRequest {cluster_id}
    ferry::proto::raft::LeaderId {term node}
    ferry::proto::raft::Learner {node address}
    ferry::proto::raft::LogEntry {id payload}
    ferry::proto::raft::LogId {leader index}
    ferry::proto::raft::Matching {last}
    ferry::proto::raft::Membership {voters addresses}
    ferry::proto::raft::ProposeReply {outcome}
    ferry::proto::raft::ProposeRequest {group command entries}
    ferry::proto::raft::ReadIndexReply {at}
    ferry::proto::raft::ReadIndexRequest {group}
    ferry::proto::raft::SnapshotHead {group vote last_log membership_log membership}
    ferry::proto::raft::SnapshotPiece {piece}
    ferry::proto::raft::SnapshotReply {vote}
    ferry::proto::raft::TransferLeaderReply {refused}
    ferry::proto::raft::TransferLeaderRequest {group from to last_log}
    ferry::proto::raft::VoteReply {vote granted last_log}
    ferry::proto::raft::VoteRequest {group vote last_log leadership_transfer}
    ferry::proto::raft::VoteState {leader committed}
    ferry::proto::raft::Voters {nodes}
    ferry::raft::DirectoryError {path fault}
    ferry::raft::GroupSettings {data_dir pipeline runtime identity log_bytes_max timing peers}
    ferry::raft::Identity {cluster node groups}
    ferry::raft::MemberSettings {groups peer tls members}
    ferry::raft::PeerTls {cert key ca verify_clients}
    ferry::raft::Timing {heartbeat election_min election_max}
    ferry::raft::backup::Contents {origin records}
    ferry::raft::backup::Origin {ferry identity}
    ferry::raft::backup::RestoreTarget {identity peer}
    ferry::raft::command::OffsetRecord {shard_name topic partition offset expected}
    ferry::raft::keys::Shard {name topic partition}
    ferry::stack::DrainReport {connections unanswered}
    ferry::telemetry::ForwardedMetrics {calls seconds}
    ferry::telemetry::ObservedCounts {calls alone last_key batches calls_saved entries sizes
        last_refusal}
    ferry::telemetry::RecentBatch {seconds_ago method entries outcome stages}
    ferry::telemetry::Sent {at entries closed_by limit in_flight}
    ferry::transport::BindError {address error}
    ferry::transport::ClientFiles {ca identity server_name}
    ferry::transport::ServerFiles {cert key client_ca}
    ferry::upstream::BatchMethod {path plan max_reply_bytes attempt_timeout}
    ferry::upstream::Call {method group piece identity authority deadline record is_unrecorded
        barrier_guard}
    ferry::upstream::Identity {headers key}
    ferry::wire::Condition {path is}
    ferry::wire::EntryStatus {code message details}
    ferry::wire::Field {number name kind repeated require choice max_len non_portable map}
    ferry::wire::Fill {from from_name to to_name message}
    ferry::wire::Lift {from fields}
    ferry::wire::LiftedField {from name to}
    ferry::wire::Message {name fields}
    ferry::wire::Record {number wire start value payload end}
    ferry::wire::ReplyCheck {number name is code}
    ferry::wire::ReplyShape {name require for_all split unread lacks}
    ferry::wire::Shape {messages request batched_field around lift wrap entry_key keys
        discriminators alone_if reply}
    ferry::wire::SharedField {from name to to_name}
    ferry::wire::SplitShape {subresponse name unwrap renumber fill status}
    ferry::wire::StatusShape {field code message details}
    ferry::wire::Wrap {request batched field entry share empty unlike}
}

methods! {
    ferry::accept::BarrierWait {new}
    ferry::accept::Guards {most_open}
    ferry::accept::Observer {start}
    ferry::accept::Server {address drain tls}
    ferry::accept::inflate::Encoding {inflate of}
    ferry::accept::route::Router {route}
    ferry::batch::Answering {stages}
    ferry::batch::Callers {has_left}
    ferry::batch::HandedOver {at clear_ghosts has_ghosts last on}
    ferry::batch::InFlightBatches {end estimate send}
    ferry::batch::Pace {finished spacing spacing_of}
    ferry::batch::Queue {admit bytes dequeued enqueued entries has_refused in_flight learn
        longest_wait new set_spacing}
    ferry::batch::Refusals {leaves}
    ferry::batch::ShedReason {ALL name}
    ferry::batch::TraceContext {sampled}
    ferry::cli::Cli {run}
    ferry::cli::bench::Acknowledged {contains insert iter total}
    ferry::cli::bench::CreateSession {plan}
    ferry::cli::bench::Load {run}
    ferry::cli::bench::LoadPlan {callers_of_each_connection checked}
    ferry::cli::bench::Messages {frame new}
    ferry::cli::bench::Progress {done last_second last_second_p99 not_done stop stopped}
    ferry::cli::bench::Report {table}
    ferry::cli::bench::Running {report start stop}
    ferry::cli::bench::Sessions {client_id new number value}
    ferry::forward::Forwarder {endpoints_up idempotent new unreachable}
    ferry::limit::Algorithm {ALL does name}
    ferry::limit::HeldBack {of}
    ferry::limit::LimitView {bdp in_flight limit settings slowdown}
    ferry::limit::Limiter {align answered asks in_flight limit lost new passes_at release retune
        rule sent settings try_admit try_pass with_rule}
    ferry::limit::Little {new}
    ferry::limit::Patience {length}
    ferry::limit::Sample {is_pressed is_too_late rtt waited}
    ferry::limit::Sent {with_patience}
    ferry::meta::MetaService {new}
    ferry::policy::CollectorSettings {is_secure}
    ferry::policy::FileStamp {of refreshed}
    ferry::policy::Idempotent {has}
    ferry::policy::MetadataRules {by_authority by_certificate classify identity ignored other}
    ferry::policy::Mode {ALL name of_name}
    ferry::policy::NodeFile {load read read_without_token}
    ferry::policy::OnError {is_final}
    ferry::policy::Policy {embedded embedded_with load read read_with tls_faults}
    ferry::policy::ReloadablePolicy {new policy recent reload switch watch}
    ferry::policy::Secret {is}
    ferry::policy::Source {new path read}
    ferry::proto::cluster::GroupStatus {leader}
    ferry::proto::meta::SaveOffsetDataRequestOffset {expected_offset}
    ferry::proto::raft::append_reply::Outcome {encoded_len}
    ferry::proto::raft::change_request::Change {encoded_len}
    ferry::proto::raft::log_entry::Payload {encoded_len}
    ferry::proto::raft::propose_reply::Outcome {encoded_len}
    ferry::proto::raft::snapshot_piece::Piece {encoded_len}
    ferry::raft::Group {ghosts is_ready linearize obstacle proposals propose sessions shutdown view}
    ferry::raft::Groups {all at count ghosts is_ready number_of of open proposals shutdown stopped}
    ferry::raft::Identity {alone}
    ferry::raft::LogMetrics {register}
    ferry::raft::Member {groups lacks_room peer_addr shutdown start}
    ferry::raft::RaftMetrics {register}
    ferry::raft::ReadConsistency {wait_for}
    ferry::raft::Sessions {count get}
    ferry::raft::View {sessions value}
    ferry::raft::command::Command {encoded from_encoded header kind}
    ferry::raft::command::Kind {ALL batched_field condition group_key names of_selector reply
        selector}
    ferry::stack::Stack {addresses admin_addr drain drain_asked finish ghosts limit local_addr node
        of_source over proxy reload}
    ferry::telemetry::AccessLine {on_batch on_head on_status started}
    ferry::telemetry::AccessLog {one_in}
    ferry::telemetry::BatchSpan {context end}
    ferry::telemetry::CallRecord {explained on_answered on_sent sent trace upstream waited
        wants_explain}
    ferry::telemetry::CallRecords {any start}
    ferry::telemetry::EndpointMetrics {refresh}
    ferry::telemetry::LimitMetrics {refresh}
    ferry::telemetry::MethodMetrics {alone ghosts last_key on_abandoned on_alone on_alone_key
        on_answered on_error on_refused on_sealed on_shed}
    ferry::telemetry::Metrics {forwarded limiter method observed ready recent refusals
        register_process registry reloads retries unrecorded}
    ferry::telemetry::ObservedCounts {line since}
    ferry::telemetry::ObservedMetrics {counts on_alone on_alone_key on_batch on_overflowed
        on_refused on_unseen path}
    ferry::telemetry::Recent {batches on_answered slower_than}
    ferry::telemetry::Refusal {ALL key name}
    ferry::telemetry::Refusals {accept_errors count new record record_accept_error}
    ferry::telemetry::Traces {finish to}
    ferry::transport::ClientCertificate {digest}
    ferry::transport::Endpoint {is_secure}
    ferry::transport::InheritedSockets {are_all_taken listen}
    ferry::transport::Listener {address bind inherit is_free may_inherit}
    ferry::transport::ServerTls {new}
    ferry::upstream::Barriers {enter}
    ferry::upstream::EarlierCalls {finished is_empty}
    ferry::upstream::Identity {new}
    ferry::upstream::LeaderCall {status_for_caller}
    ferry::upstream::LeaderTracker {after new pick uses_hint}
    ferry::upstream::RecordCallsLayer {new}
    ferry::upstream::RemoteClient {after endpoints_up has_any new serves unreachable}
    ferry::upstream::RetryLayer {new}
    ferry::wire::Field {unfilled}
    ferry::wire::Piece {entries form key_hashes merged_len message partition}
    ferry::wire::Plan {alone_if batched_field batched_name by_group discriminators entry_fields
        entry_key keys lift lifted new other_fields place reply request_name scan shared_names wrap}
    ferry::wire::Reason {as_str}
    ferry::wire::Record {payload}
}
