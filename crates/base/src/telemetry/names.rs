//! The names and help texts of all metrics, for the proxy and the store. The names are a public
//! interface, since dashboards and alerts depend on them. They follow Prometheus' conventions: base
//! units, and `_total` for counters.

/// Defines a constant for each metric's name, the list `ALL`, and the function `help`.
macro_rules! names {
    ($($(#[$doc:meta])* $constant:ident = $name:literal, $help:literal;)+) => {
        $(#[doc = $help] $(#[$doc])* pub const $constant: &str = $name;)+

        /// The names of all metrics.
        pub const ALL: &[&str] = &[$($constant),+];

        /// Returns the help text of the metric `name`, or an empty string if there is no such
        /// metric.
        #[must_use]
        pub fn help(name: &str) -> &'static str {
            match name {
                $($constant => $help,)+
                _ => "",
            }
        }
    };
}

names! {
    CALLS = "ferry_calls_total",
        "Calls that ended, batched or not, by the gRPC status that the caller got (cancelled: \
         it left first). Health checks are not counted.";
    /// `outcome` is committed, answered (the entry got an error of its own), refused, unknown,
    /// expired, shed or invalid.
    ENTRIES = "ferry_entries_total", "Entries answered, by outcome.";
    ENTRIES_SHED = "ferry_entries_shed_total",
        "Entries shed before they were sent, by reason.";
    ENTRIES_CANCELLED = "ferry_entries_cancelled_total",
        "Calls dropped before they were proposed: the caller had left or its deadline had \
         passed.";
    ENTRIES_ALONE = "ferry_entries_alone_total",
        "Entries sent unbatched, by reason.";
    ENTRIES_UNMATCHED = "ferry_entries_unmatched_total",
        "Entries whose callers got an error because the upstream's reply fit no rule.";
    MERGING_SUSPENDED = "ferry_merging_suspended_calls_total",
        "Calls that were not merged because their breaker was open, by cause: doubt, \
         failures, conflict, cost, audit, model or descriptors.";
    AUDITS = "ferry_audits_total",
        "Batched answers that were compared with single ones, by result: same, different or \
         inconclusive.";
    /// `action` is refused, or forwarded in observe mode.
    VALIDATION_FAILURES = "ferry_validation_failures_total",
        "Calls that failed the checks of upstream.validate, by action: refused or forwarded.";
    /// A call is counted as passed if it neither waited for a permit nor took one.
    LIMITED_CALLS = "ferry_limited_calls_total",
        "Forwarded calls of the methods under `limited`, by method (without a leading slash) and \
         outcome: sent, shed, expired, left, or passed without a permit.";
    /// `verdict` is batched, alone, refused, expired or unseen.
    OBSERVED_CALLS = "ferry_observed_calls_total",
        "Calls of observed methods, by what batching would have done with them.";
    OBSERVED_ALONE = "ferry_observed_alone_total",
        "Entries of observed methods that would have been unbatched, by reason.";
    OBSERVED_BATCHES = "ferry_observed_batches_total",
        "Batches that would have been sent, by what would have closed their window.";
    OBSERVED_BATCH_ENTRIES = "ferry_observed_batch_entries",
        "Entries per batch that would have been sent.";
    OBSERVED_CALLS_SAVED = "ferry_observed_calls_saved_total",
        "Calls that batching would have saved the upstream.";
    GHOSTS = "ferry_ghosts_total", "Calls proposed although their caller had already left.";
    ENTRIES_ABANDONED = "ferry_entries_abandoned_total",
        "Calls whose caller left after they were proposed.";
    BATCHES = "ferry_batches_total", "Batches sent, by what closed their window.";
    BATCH_ENTRIES = "ferry_batch_entries", "Entries per batch.";
    BATCH_BYTES = "ferry_batch_bytes", "Payload bytes per batch.";
    ENTRY_SECONDS = "ferry_entry_seconds",
        "Time from a call's arrival until it is answered or its caller leaves, in seconds.";
    QUEUE_SECONDS = "ferry_queue_seconds",
        "Time from a call's arrival to the sealing of its batch, in seconds.";
    BATCH_SECONDS = "ferry_batch_seconds", "Time from sending a batch to its reply, in seconds.";
    LIMIT = "ferry_limit",
        "The adaptive limit, in batches in flight, summed over the busy methods. The pace often \
         keeps far fewer in flight; ferry_in_flight says when there are more.";
    LIMIT_MIN = "ferry_limit_min", "The lower bound of the limit, in batches in flight.";
    LIMIT_MAX = "ferry_limit_max", "The upper bound of the limit, in batches in flight.";
    IN_FLIGHT = "ferry_in_flight",
        "Batches that hold a permit. This can exceed ferry_limit, up to ferry_limit_max.";
    QUEUED_ENTRIES = "ferry_queued_entries", "Entries that wait in windows or at a barrier.";
    QUEUED_BYTES = "ferry_queued_bytes",
        "Bytes of the messages that wait in windows or at a barrier.";
    LIMIT_BDP = "ferry_limit_bdp", "The estimated bandwidth-delay product, in batches.";
    LIMIT_SLOWDOWN = "ferry_limit_slowdown",
        "The ratio of the present latency to the unloaded latency.";
    LIMIT_PACE = "ferry_limit_pace_seconds",
        "Time from an unanswered batch to the next partial one, in seconds. Only under the \
         algorithm little, for methods used in the last minute.";
    LIMIT_QUEUEING_DELAY = "ferry_limit_queueing_delay_seconds",
        "Estimated time that a batch queues at the upstream, in seconds. Only under the algorithm \
         little, for methods used in the last minute.";
    LIMIT_AT_FLOOR = "ferry_limit_at_floor",
        "1 while partial batches beyond limit.min wait for a reply, whatever the pace. Only under \
         the algorithm little, for methods used in the last minute.";
    BUILD_INFO = "ferry_build_info", "1; its label is the version of ferry.";
    UPSTREAM_UP = "ferry_upstream_up",
        "1 while an upstream endpoint is reachable, even if its health check says NOT_SERVING.";
    CERTIFICATE_EXPIRY = "ferry_certificate_expiry_timestamp_seconds",
        "The earliest expiry in a certificate file in use, as Unix time.";
    READY = "ferry_ready", "1 while ferry can serve calls, as /ready reports.";
    FORWARDED = "ferry_forwarded_total",
        "Calls forwarded without batching, by gRPC status code (none: the reply had none; \
         cancelled includes calls that the client abandoned).";
    FORWARDED_SECONDS = "ferry_forwarded_seconds",
        "Time from a forwarded call's arrival to its response headers or its earlier end, in \
         seconds.";
    GUARD_REFUSALS = "ferry_guard_refusals_total",
        "Connections closed and calls refused by a guard, by reason.";
    ACCEPT_ERRORS = "ferry_accept_errors_total",
        "Connections that could not be accepted, for example because too many files were open.";
    BATCHES_AGAIN = "ferry_batches_again_total",
        "Batches and half batches resent after a failure, by reason: retry, bisect, isolate, or \
         no_budget if the retry budget delayed them.";
    /// `result` is accepted or refused.
    POLICY_RELOADS = "ferry_policy_reloads_total",
        "Reloads of the policy, by whether it took effect.";
    POLICY_REFUSED = "ferry_policy_refused",
        "1 while the policy file or one of its rules is not in force, because it is invalid or needs a restart.";
    REFLECTION_PENDING = "ferry_reflection_pending",
        "1 while all calls are forwarded because the upstream's descriptors have not been read.";
    RULE_STOPPED = "ferry_rule_stopped",
        "1 while an enforced rule does not merge, because it disagrees with the upstream's descriptors.";
    BYPASSED = "ferry_bypassed", "1 while an operator has taken ferry out of the way with `POST /bypass`.";
    MEMORY_LIMIT = "ferry_memory_limit_bytes", "The memory budget; 0 if there is none.";
    MEMORY_USED = "ferry_memory_used_bytes", "Resident memory that counts against the budget.";
    MEMORY_SHED = "ferry_memory_shed_calls_total", "Calls refused because the memory budget was spent.";
    DISK_USED = "ferry_disk_used_bytes", "Bytes that the store's data directory takes.";
    DISK_FREE = "ferry_disk_free_bytes", "Bytes left on the file system of the data directory.";
    DISK_SIZE = "ferry_disk_size_bytes", "The size of that file system.";
    RAFT_WRITE_REQUESTS = "ferry_raft_write_requests_total", "Proposals handed to the Raft group.";
    RAFT_WRITE_SUCCESS = "ferry_raft_write_success_total", "Proposals applied.";
    RAFT_WRITE_FAILURES = "ferry_raft_write_failures_total",
        "Proposals that ended in an error, including those whose outcome is unknown.";
    RAFT_GHOSTS = "ferry_raft_ghosts_total",
        "Entries handed to the Raft group although their caller had already left.";
    RAFT_WRITE_SECONDS = "ferry_raft_write_seconds",
        "Time from a proposal to its apply, in seconds.";
    RAFT_LOG_APPEND_SECONDS = "ferry_raft_log_append_seconds",
        "Time of a log append, including queueing and sync, in seconds.";
    RAFT_LOG_SYNC_SECONDS = "ferry_raft_log_sync_seconds",
        "Time of one synced write to the log, in seconds.";
    RAFT_APPLY_BATCH_SECONDS = "ferry_raft_apply_batch_seconds",
        "Time of one apply call of the state machine, in seconds.";
    RAFT_HAS_LEADER = "ferry_raft_has_leader",
        "1 while this node sees a leader that has a majority.";
    RAFT_LEADER = "ferry_raft_leader",
        "The number of the node that leads the group; 0 while ferry_raft_has_leader is 0.";
    RAFT_ROLE = "ferry_raft_role",
        "1 for this node's role in the group, and 0 for the others: leader, follower, candidate, \
         learner or stopped.";
    RAFT_SILENT_MEMBERS = "ferry_raft_silent_members",
        "Members that have not answered within election.max, or accept no log entries; always 0 \
         unless this node leads the group.";
    RAFT_VOTERS = "ferry_raft_voters",
        "Voters of the group, as this node knows them; 0 while this node is not a member.";
    RAFT_LEARNERS = "ferry_raft_learners",
        "Members that were added and not yet promoted; 0 while this node is not a member.";
    RAFT_LEADER_CHANGES = "ferry_raft_leader_changes_total",
        "Changes of leader that this node has seen. The first leader after its start is not counted.";
    RAFT_APPLY_LAG = "ferry_raft_apply_lag", "Log entries committed and not yet applied.";
    RAFT_PROPOSALS_PER_SYNC = "ferry_raft_proposals_per_sync",
        "Log entries, of all groups, made durable by one sync.";
}
