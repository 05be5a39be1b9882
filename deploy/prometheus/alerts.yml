# Alerts that need a person. docs/reference/alerts.md gives the cause and the fix of each;
# alerts_test.yml tests them with promtool.
groups:
  - name: ferry
    rules:
      # Depends on the job's name, which prometheus.yml and kubernetes.yml set.
      - alert: FerryDown
        expr: up{job="ferry"} == 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "ferry on {{ $labels.instance }} does not answer"
          cure: "docs/reference/alerts.md#ferrydown"
      - alert: FerryNotReady
        expr: ferry_ready == 0
        for: 2m
        labels: {severity: page}
        annotations:
          summary: "ferry on {{ $labels.instance }} is not ready and cannot serve calls"
          cure: "docs/reference/alerts.md#ferrynotready"
      # FerryDown does not see a process that ends and is started again at once.
      - alert: FerryRestarts
        expr: changes(process_start_time_seconds{job="ferry"}[15m]) > 2
        labels: {severity: page}
        annotations:
          summary: "ferry on {{ $labels.instance }} was started {{ $value }} times within 15 minutes"
          cure: "docs/reference/alerts.md#ferryrestarts"
      - alert: FerryEndpointDown
        expr: ferry_upstream_up == 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "ferry on {{ $labels.instance }} cannot reach {{ $labels.endpoint }}"
          cure: "docs/reference/alerts.md#ferryendpointdown"
      # The `clamp_min(…, 5)`, here and below, keeps a handful of failed calls in five
      # minutes from waking anybody. Calls must also go on failing for a minute: until nodes
      # have elected another leader they refuse every call, and sidecars send each again.
      - alert: FerryCallsFail
        expr: >-
          sum by (instance, method) (increase(ferry_entries_total{outcome=~"refused|unknown"}[5m]))
          > clamp_min(0.01 * sum by (instance, method) (increase(ferry_entries_total[5m])), 5)
          and sum by (instance, method)
          (increase(ferry_entries_total{outcome=~"refused|unknown"}[2m])) > 0
        for: 3m
        labels: {severity: page}
        annotations:
          summary: "more than 1 % of the calls of {{ $labels.method }} fail on {{ $labels.instance }}"
          cure: "docs/reference/alerts.md#ferrycallsfail"
      # It has to last for ten minutes, because the restart of an upstream ends streams with
      # this code, and several upstreams may be restarted one after the other.
      - alert: FerryForwardedFail
        expr: >-
          sum by (instance) (increase(ferry_forwarded_total{code="unavailable"}[2m]))
          > clamp_min(0.01 * sum by (instance) (increase(ferry_forwarded_total[2m])), 5)
        for: 10m
        labels: {severity: page}
        annotations:
          summary: "more than 1 % of the forwarded calls find no upstream on {{ $labels.instance }}"
          cure: "docs/reference/alerts.md#ferryforwardedfail"
      # A call whose caller leaves has no outcome. So if an upstream hangs, only this alert
      # notices. It compares calls with calls: one call may carry many entries.
      - alert: FerryCallersLeave
        expr: >-
          sum by (instance, method) (increase(ferry_entries_abandoned_total[5m]))
          + sum by (instance, method) (increase(ferry_entries_cancelled_total[5m]))
          > clamp_min(0.1 * sum by (instance, method)
          (increase(ferry_entry_seconds_count[5m])), 5)
        for: 2m
        labels: {severity: page}
        annotations:
          summary: "many callers of {{ $labels.method }} give up before they are answered on {{ $labels.instance }}"
          cure: "docs/reference/alerts.md#ferrycallersleave"
      # Calls must also go on being refused: a single one may carry a hundred entries.
      - alert: FerryShedding
        expr: >-
          sum by (instance, reason) (increase(ferry_entries_shed_total[5m])) > 5
          and sum by (instance, reason) (increase(ferry_entries_shed_total[2m])) > 0
          or label_replace(sum by (instance) (increase(ferry_memory_shed_calls_total[5m])) > 5
          and sum by (instance) (increase(ferry_memory_shed_calls_total[2m])) > 0,
          "reason", "memory", "instance", ".*")
        for: 3m
        labels: {severity: ticket}
        annotations:
          summary: "ferry on {{ $labels.instance }} sheds calls ({{ $labels.reason }})"
          cure: "docs/reference/alerts.md#ferryshedding"
      # Callers are locked out, and no other alert sees those who never get in.
      - alert: FerryRefusesConnections
        expr: >-
          sum by (instance) (increase(ferry_guard_refusals_total{reason="connections"}[5m]))
          + sum by (instance) (increase(ferry_accept_errors_total[5m])) > 5
        for: 2m
        labels: {severity: page}
        annotations:
          summary: "ferry on {{ $labels.instance }} has no room for more connections"
          cure: "docs/reference/alerts.md#ferryrefusesconnections"
      - alert: FerryCertificateExpires
        expr: ferry_certificate_expiry_timestamp_seconds < time() + 7 * 86400
        labels: {severity: ticket}
        annotations:
          summary: "a certificate in {{ $labels.file }} on {{ $labels.instance }} expires at {{ $value | humanizeTimestamp }}"
          cure: "docs/reference/alerts.md#ferrycertificateexpires"
      - alert: FerryGhosts
        expr: increase(ferry_ghosts_total[10m]) > 0
        labels: {severity: ticket}
        annotations:
          summary: "ferry on {{ $labels.instance }} sent calls although their callers had already left"
          cure: "docs/reference/alerts.md#ferryghosts"
      - alert: FerryLimitAtItsBound
        # The quantile keeps a brief dip of the limit from resetting the alert. A fixed limit,
        # whose two bounds are equal, is always at its bound.
        expr: >-
          quantile_over_time(0.6, ferry_limit[5m]) >= ferry_limit_max
          and ferry_limit_max > ferry_limit_min
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "the limit on {{ $labels.instance }} has been at its upper bound for ten minutes"
          cure: "docs/reference/alerts.md#ferrylimitatitsbound"
      # The p99 means something only with some hundreds of calls. With fewer, half of them
      # have to be slow. The same goes for FerrySyncSlow.
      - alert: FerryQueueGrows
        expr: >-
          histogram_quantile(0.99, sum by (instance, le) (rate(ferry_queue_seconds_bucket[5m]))) > 0.5
          and (sum by (instance) (increase(ferry_queue_seconds_count[5m])) > 500 or
          histogram_quantile(0.5, sum by (instance, le) (rate(ferry_queue_seconds_bucket[5m]))) > 0.5)
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "calls wait more than half a second for their batch on {{ $labels.instance }}"
          cure: "docs/reference/alerts.md#ferryqueuegrows"
      - alert: FerrySyncSlow
        expr: >-
          histogram_quantile(0.99, sum by (instance, le) (rate(ferry_raft_log_sync_seconds_bucket[5m])))
          > 0.1
          and (sum by (instance) (increase(ferry_raft_log_sync_seconds_count[5m])) > 500 or
          histogram_quantile(0.5, sum by (instance, le) (rate(ferry_raft_log_sync_seconds_bucket[5m])))
          > 0.1)
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "the log's sync takes more than 100 ms (p99) on {{ $labels.instance }}"
          cure: "docs/reference/alerts.md#ferrysyncslow"
      - alert: FerryApplyLags
        expr: ferry_raft_apply_lag > 10000
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "group {{ $labels.group }} on {{ $labels.instance }} has more than 10,000 log entries yet to apply"
          cure: "docs/reference/alerts.md#ferryapplylags"
      - alert: FerryNoLeader
        expr: ferry_raft_has_leader == 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "group {{ $labels.group }} on {{ $labels.instance }} has no leader with a majority"
          cure: "docs/reference/alerts.md#ferrynoleader"
      # Prometheus no longer scrapes a pod that is gone, so its leader has to report it.
      - alert: FerryNodeSilent
        expr: ferry_raft_silent_members > 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "members of group {{ $labels.group }} that do not answer their leader, {{ $labels.instance }}: {{ $value }}"
          cure: "docs/reference/alerts.md#ferrynodesilent"
      # Every member reports the learners, so neither a new leader nor a learner that is not
      # scraped hides them.
      - alert: FerryLearnerNotPromoted
        expr: max without (instance, pod) (ferry_raft_learners) > 0
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "members of group {{ $labels.group }} that were added and not promoted: {{ $value }}"
          cure: "docs/reference/alerts.md#ferrylearnernotpromoted"
      # A compaction or a snapshot writes a copy of the live data, which needs room too.
      - alert: FerryDiskLow
        expr: >-
          ferry_disk_free_bytes < ferry_disk_size_bytes / 10
          or ferry_disk_free_bytes < ferry_disk_used_bytes / 2
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "the store's disk on {{ $labels.instance }} has {{ $value | humanize1024 }}B left"
          cure: "docs/reference/alerts.md#ferrydisklow"
      - alert: FerryReloadRefused
        expr: ferry_policy_refused == 1
        labels: {severity: ticket}
        annotations:
          summary: "the policy's file is not in force on {{ $labels.instance }}; the log says whether it has a fault or needs a restart"
          cure: "docs/reference/alerts.md#ferryreloadrefused"
      # A model that cannot merge is normal, and needs no action.
      - alert: FerryMergingSuspended
        expr: sum by (method, cause) (rate(ferry_merging_suspended_calls_total{cause!~"model|descriptors"}[5m])) > 0
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "merging of {{ $labels.method }} is suspended ({{ $labels.cause }}); after a wrong answer, only SIGHUP ends that"
          cure: "docs/reference/alerts.md#ferrymergingsuspended"
      # The upstream may carry its load only in batches, so this does not wait for long.
      - alert: FerryRuleStopped
        expr: max by (method) (ferry_rule_stopped) == 1
        for: 1m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.method }} no longer merges, because its rule and the service disagree"
          cure: "docs/reference/alerts.md#ferryrulestopped"
      # The limit is 0 without a budget.
      - alert: FerryMemoryHigh
        expr: ferry_memory_used_bytes / (ferry_memory_limit_bytes > 0) > 0.6
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "ferry on {{ $labels.instance }} uses {{ $value | humanizePercentage }} of its memory budget"
          cure: "docs/reference/alerts.md#ferrymemoryhigh"
      - alert: FerryReflectionPending
        expr: ferry_reflection_pending == 1
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "ferry on {{ $labels.instance }} still waits for descriptors from server reflection"
          cure: "docs/reference/alerts.md#ferryreflectionpending"
