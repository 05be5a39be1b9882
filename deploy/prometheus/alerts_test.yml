# promtool test rules deploy/prometheus/alerts_test.yml
rule_files:
  - alerts.yml
evaluation_interval: 30s
tests:
  - name: a healthy sidecar alerts nobody
    interval: 30s
    input_series:
      - series: 'up{job="ferry", instance="a"}'
        values: '1x40'
      - series: 'ferry_entries_total{instance="a", method="/s/M", outcome="committed"}'
        values: '0+1000x40'
      - series: 'ferry_entries_total{instance="a", method="/s/M", outcome="unknown"}'
        values: '0+1x40'
      # Some callers leave, as they may.
      - series: 'ferry_entry_seconds_count{instance="a", method="/s/M"}'
        values: '0+1000x40'
      - series: 'ferry_entries_cancelled_total{instance="a", method="/s/M", stage="left"}'
        values: '0+10x40'
      - series: 'ferry_entries_abandoned_total{instance="a", method="/s/M"}'
        values: '0+10x40'
      - series: 'ferry_limit{instance="a"}'
        values: '20x40'
      - series: 'ferry_limit_min{instance="a"}'
        values: '1x40'
      - series: 'ferry_limit_max{instance="a"}'
        values: '64x40'
      # A fixed limit is always at its bound.
      - series: 'ferry_limit{instance="fixed"}'
        values: '20x40'
      - series: 'ferry_limit_min{instance="fixed"}'
        values: '20x40'
      - series: 'ferry_limit_max{instance="fixed"}'
        values: '20x40'
      - series: 'ferry_ghosts_total{instance="a", method="/s/M"}'
        values: '0x40'
      - series: 'ferry_raft_has_leader{instance="a", group="0"}'
        values: '1x40'
      - series: 'ferry_raft_apply_lag{instance="a", group="0"}'
        values: '9000x40'
      # A member that was restarted.
      - series: 'ferry_raft_silent_members{instance="a", group="0"}'
        values: '0x10 1x6 0x24'
      - series: 'ferry_policy_refused{instance="a"}'
        values: '0 1 0x38'
      - series: 'ferry_ready{instance="a"}'
        values: '0x2 1x37'
      # Somebody scans the ports, and a few connections come too many.
      - series: 'ferry_guard_refusals_total{instance="a", reason="handshake"}'
        values: '0+10x40'
      - series: 'ferry_guard_refusals_total{instance="a", reason="connections"}'
        values: '0x20 3x20'
      - series: 'ferry_accept_errors_total{instance="a"}'
        values: '0x40'
      # Eight days after the beginning of time.
      - series: 'ferry_certificate_expiry_timestamp_seconds{instance="a", file="/tls.crt"}'
        values: '691200x40'
      # A rolling restart, of ferry and then of the upstream.
      - series: 'process_start_time_seconds{job="ferry", instance="a"}'
        values: '100x10 200x30'
      - series: 'ferry_upstream_up{instance="a", endpoint="http://b:1"}'
        values: '1x12 0x4 1x24'
      # Streams that ended when three upstreams were restarted.
      - series: 'ferry_forwarded_total{instance="a", code="unavailable"}'
        values: '0x20 50x2 100x2 150x15'
      - series: 'ferry_forwarded_total{instance="a", code="ok"}'
        values: '0+10x40'
    alert_rule_test:
      - {eval_time: 15m, alertname: FerryDown}
      - {eval_time: 15m, alertname: FerryNotReady}
      - {eval_time: 15m, alertname: FerryRestarts}
      - {eval_time: 8m, alertname: FerryEndpointDown}
      - {eval_time: 14m, alertname: FerryForwardedFail}
      - {eval_time: 15m, alertname: FerryForwardedFail}
      - {eval_time: 15m, alertname: FerryCallsFail}
      - {eval_time: 15m, alertname: FerryCallersLeave}
      - {eval_time: 15m, alertname: FerryLimitAtItsBound}
      - {eval_time: 15m, alertname: FerryGhosts}
      - {eval_time: 15m, alertname: FerryApplyLags}
      - {eval_time: 15m, alertname: FerryNoLeader}
      - {eval_time: 8m, alertname: FerryNodeSilent}
      - {eval_time: 15m, alertname: FerryShedding}
      - {eval_time: 15m, alertname: FerryReloadRefused}
      - {eval_time: 15m, alertname: FerryRefusesConnections}
      - {eval_time: 15m, alertname: FerryCertificateExpires}
  - name: one call among a few that fails, is shed or is left alerts nobody
    interval: 30s
    input_series:
      - series: 'ferry_entries_total{instance="a", method="/s/M", outcome="committed"}'
        values: '0+5x10 50x30'
      - series: 'ferry_entries_total{instance="a", method="/s/M", outcome="unknown"}'
        values: '0x4 1x36'
      - series: 'ferry_entries_shed_total{instance="a", method="/s/M", reason="queue_wait"}'
        values: '0x4 100x36'
      - series: 'ferry_entries_cancelled_total{instance="b", method="/s/M", stage="left"}'
        values: '0x4 1x36'
      - series: 'ferry_entries_abandoned_total{instance="b", method="/s/M"}'
        values: '0x40'
      - series: 'ferry_entry_seconds_count{instance="b", method="/s/M"}'
        values: '0x40'
    alert_rule_test:
      - {eval_time: 5m, alertname: FerryCallsFail}
      - {eval_time: 5m, alertname: FerryShedding}
      - {eval_time: 5m, alertname: FerryCallersLeave}
  - name: a node that refuses what sidecars send again, until another node leads, wakes nobody
    interval: 30s
    input_series:
      - series: 'ferry_entries_total{instance="a", method="/s/M", outcome="committed"}'
        values: '0+1000x40'
      # Two seconds without a leader.
      - series: 'ferry_entries_total{instance="a", method="/s/M", outcome="refused"}'
        values: '0x10 250x30'
    alert_rule_test:
      - {eval_time: 6m, alertname: FerryCallsFail}
      - {eval_time: 8m, alertname: FerryCallsFail}
      - {eval_time: 10m, alertname: FerryCallsFail}
  - name: one slow call or sync among a few alerts nobody
    interval: 4m
    input_series:
      - series: 'ferry_queue_seconds_bucket{instance="a", le="0.4"}'
        values: '0+7x10'
      - series: 'ferry_queue_seconds_bucket{instance="a", le="1.6"}'
        values: '0+8x10'
      - series: 'ferry_queue_seconds_bucket{instance="a", le="+Inf"}'
        values: '0+8x10'
      - series: 'ferry_queue_seconds_count{instance="a"}'
        values: '0+8x10'
      - series: 'ferry_raft_log_sync_seconds_bucket{instance="a", le="0.1"}'
        values: '0+7x10'
      - series: 'ferry_raft_log_sync_seconds_bucket{instance="a", le="0.4"}'
        values: '0+8x10'
      - series: 'ferry_raft_log_sync_seconds_bucket{instance="a", le="+Inf"}'
        values: '0+8x10'
      - series: 'ferry_raft_log_sync_seconds_count{instance="a"}'
        values: '0+8x10'
    alert_rule_test:
      - {eval_time: 32m, alertname: FerryQueueGrows}
      - {eval_time: 32m, alertname: FerrySyncSlow}
  - name: an upstream that is gone pages also where nothing batches
    interval: 30s
    input_series:
      - series: 'ferry_ready{instance="a"}'
        values: '1x10 0x30'
      - series: 'ferry_forwarded_total{instance="a", code="unavailable"}'
        values: '0x10 0+10x30'
      - series: 'ferry_forwarded_total{instance="a", code="ok"}'
        values: '0+1000x10 10000x30'
    alert_rule_test:
      - {eval_time: 5m, alertname: FerryNotReady}
      - {eval_time: 5m, alertname: FerryForwardedFail}
      - eval_time: 15m
        alertname: FerryNotReady
        exp_alerts:
          - exp_labels: {severity: page, instance: a}
            exp_annotations:
              summary: "ferry on a is not ready and cannot serve calls"
              cure: "docs/reference/alerts.md#ferrynotready"
      - eval_time: 19m
        alertname: FerryForwardedFail
        exp_alerts:
          - exp_labels: {severity: page, instance: a}
            exp_annotations:
              summary: "more than 1 % of the forwarded calls find no upstream on a"
              cure: "docs/reference/alerts.md#ferryforwardedfail"
  - name: an upstream that takes calls and answers none pages though no call has an outcome
    interval: 30s
    input_series:
      - series: 'ferry_entries_total{instance="a", method="/s/M", outcome="committed"}'
        values: '1000x40'
      - series: 'ferry_entry_seconds_count{instance="a", method="/s/M"}'
        values: '1000x10 1000+10x30'
      - series: 'ferry_entries_abandoned_total{instance="a", method="/s/M"}'
        values: '0x10 0+10x30'
      - series: 'ferry_entries_cancelled_total{instance="a", method="/s/M", stage="left"}'
        values: '0x10 0+10x30'
      - series: 'ferry_entries_cancelled_total{instance="a", method="/s/M", stage="expired"}'
        values: '0x40'
    alert_rule_test:
      - {eval_time: 5m, alertname: FerryCallersLeave}
      - {eval_time: 10m, alertname: FerryCallsFail}
      - eval_time: 10m
        alertname: FerryCallersLeave
        exp_alerts:
          - exp_labels: {severity: page, instance: a, method: /s/M}
            exp_annotations:
              summary: "many callers of /s/M give up before they are answered on a"
              cure: "docs/reference/alerts.md#ferrycallersleave"
  - name: callers that leave page also if each of their calls carries a hundred entries
    interval: 30s
    input_series:
      - series: 'ferry_entries_total{instance="a", method="/s/M", outcome="committed"}'
        values: '0+1000x40'
      - series: 'ferry_entry_seconds_count{instance="a", method="/s/M"}'
        values: '0+10x40'
      - series: 'ferry_entries_abandoned_total{instance="a", method="/s/M"}'
        values: '0+5x40'
      - series: 'ferry_entries_cancelled_total{instance="a", method="/s/M", stage="left"}'
        values: '0x40'
    alert_rule_test:
      - eval_time: 10m
        alertname: FerryCallersLeave
        exp_alerts:
          - exp_labels: {severity: page, instance: a, method: /s/M}
            exp_annotations:
              summary: "many callers of /s/M give up before they are answered on a"
              cure: "docs/reference/alerts.md#ferrycallersleave"
  - name: each trouble has its alert
    interval: 30s
    input_series:
      - series: 'up{job="ferry", instance="a"}'
        values: '0x40'
      - series: 'ferry_entries_total{instance="a", method="/s/M", outcome="committed"}'
        values: '0+1000x40'
      - series: 'ferry_entries_total{instance="a", method="/s/M", outcome="unknown"}'
        values: '0+100x40'
      - series: 'ferry_entries_shed_total{instance="a", method="/s/M", reason="queue_wait"}'
        values: '0+10x40'
      # Some scrapes meet a moment in which the rule holds back.
      - series: 'ferry_limit{instance="a"}'
        values: '48 64x3 48 64x3 48 64x3 48 64x3 48 64x3 48 64x3 48 64x3 48 64x3'
      - series: 'ferry_limit_min{instance="a"}'
        values: '1x40'
      - series: 'ferry_limit_max{instance="a"}'
        values: '64x40'
      - series: 'ferry_ghosts_total{instance="a", method="/s/M"}'
        values: '0+1x40'
      - series: 'ferry_raft_has_leader{instance="a", group="0"}'
        values: '0x40'
      - series: 'ferry_raft_silent_members{instance="a", group="0"}'
        values: '1x40'
      - series: 'ferry_raft_apply_lag{instance="a", group="0"}'
        values: '20000x40'
      - series: 'ferry_disk_free_bytes{instance="a"}'
        values: '2147483648x40'
      - series: 'ferry_disk_used_bytes{instance="a"}'
        values: '8589934592x40'
      - series: 'ferry_disk_size_bytes{instance="a"}'
        values: '10737418240x40'
      - series: 'ferry_queue_seconds_bucket{instance="a", le="0.4"}'
        values: '0x40'
      - series: 'ferry_queue_seconds_bucket{instance="a", le="1.6"}'
        values: '0+100x40'
      - series: 'ferry_queue_seconds_bucket{instance="a", le="+Inf"}'
        values: '0+100x40'
      - series: 'ferry_raft_log_sync_seconds_bucket{instance="a", le="0.1"}'
        values: '0x40'
      - series: 'ferry_raft_log_sync_seconds_bucket{instance="a", le="0.4"}'
        values: '0+100x40'
      - series: 'ferry_raft_log_sync_seconds_bucket{instance="a", le="+Inf"}'
        values: '0+100x40'
      - series: 'ferry_guard_refusals_total{instance="a", reason="connections"}'
        values: '0+10x40'
      - series: 'ferry_accept_errors_total{instance="a"}'
        values: '0x40'
      - series: 'ferry_certificate_expiry_timestamp_seconds{instance="a", file="/tls.crt"}'
        values: '86400x40'
      # Refused once, and nothing since.
      - series: 'ferry_policy_refused{instance="a"}'
        values: '0 0 1x60'
      - series: 'process_start_time_seconds{job="ferry", instance="a"}'
        values: '100x20 200 300 400x20'
      - series: 'ferry_upstream_up{instance="a", endpoint="http://b:1"}'
        values: '0x40'
    alert_rule_test:
      - eval_time: 15m
        alertname: FerryDown
        exp_alerts:
          - exp_labels: {severity: page, job: ferry, instance: a}
            exp_annotations:
              summary: "ferry on a does not answer"
              cure: "docs/reference/alerts.md#ferrydown"
      - eval_time: 15m
        alertname: FerryRestarts
        exp_alerts:
          - exp_labels: {severity: page, job: ferry, instance: a}
            exp_annotations:
              summary: "ferry on a was started 3 times within 15 minutes"
              cure: "docs/reference/alerts.md#ferryrestarts"
      - eval_time: 15m
        alertname: FerryEndpointDown
        exp_alerts:
          - exp_labels: {severity: ticket, instance: a, endpoint: "http://b:1"}
            exp_annotations:
              summary: "ferry on a cannot reach http://b:1"
              cure: "docs/reference/alerts.md#ferryendpointdown"
      - eval_time: 15m
        alertname: FerryCallsFail
        exp_alerts:
          - exp_labels: {severity: page, instance: a, method: /s/M}
            exp_annotations:
              summary: "more than 1 % of the calls of /s/M fail on a"
              cure: "docs/reference/alerts.md#ferrycallsfail"
      - eval_time: 15m
        alertname: FerryShedding
        exp_alerts:
          - exp_labels: {severity: ticket, instance: a, reason: queue_wait}
            exp_annotations:
              summary: "ferry on a sheds calls (queue_wait)"
              cure: "docs/reference/alerts.md#ferryshedding"
      - eval_time: 15m
        alertname: FerryRefusesConnections
        exp_alerts:
          - exp_labels: {severity: page, instance: a}
            exp_annotations:
              summary: "ferry on a has no room for more connections"
              cure: "docs/reference/alerts.md#ferryrefusesconnections"
      - eval_time: 15m
        alertname: FerryCertificateExpires
        exp_alerts:
          - exp_labels: {severity: ticket, instance: a, file: /tls.crt}
            exp_annotations:
              summary: "a certificate in /tls.crt on a expires at 1970-01-02 00:00:00 +0000 UTC"
              cure: "docs/reference/alerts.md#ferrycertificateexpires"
      - eval_time: 15m
        alertname: FerryGhosts
        exp_alerts:
          - exp_labels: {severity: ticket, instance: a, method: /s/M}
            exp_annotations:
              summary: "ferry on a sent calls although their callers had already left"
              cure: "docs/reference/alerts.md#ferryghosts"
      - eval_time: 15m
        alertname: FerryLimitAtItsBound
        exp_alerts:
          - exp_labels: {severity: ticket, instance: a}
            exp_annotations:
              summary: "the limit on a has been at its upper bound for ten minutes"
              cure: "docs/reference/alerts.md#ferrylimitatitsbound"
      - eval_time: 15m
        alertname: FerryQueueGrows
        exp_alerts:
          - exp_labels: {severity: ticket, instance: a}
            exp_annotations:
              summary: "calls wait more than half a second for their batch on a"
              cure: "docs/reference/alerts.md#ferryqueuegrows"
      - eval_time: 15m
        alertname: FerrySyncSlow
        exp_alerts:
          - exp_labels: {severity: ticket, instance: a}
            exp_annotations:
              summary: "the log's sync takes more than 100 ms (p99) on a"
              cure: "docs/reference/alerts.md#ferrysyncslow"
      - eval_time: 15m
        alertname: FerryApplyLags
        exp_alerts:
          - exp_labels: {severity: page, instance: a, group: "0"}
            exp_annotations:
              summary: "group 0 on a has more than 10,000 log entries yet to apply"
              cure: "docs/reference/alerts.md#ferryapplylags"
      - eval_time: 15m
        alertname: FerryNoLeader
        exp_alerts:
          - exp_labels: {severity: page, instance: a, group: "0"}
            exp_annotations:
              summary: "group 0 on a has no leader with a majority"
              cure: "docs/reference/alerts.md#ferrynoleader"
      - eval_time: 15m
        alertname: FerryNodeSilent
        exp_alerts:
          - exp_labels: {severity: ticket, instance: a, group: "0"}
            exp_annotations:
              summary: "members of group 0 that do not answer their leader, a: 1"
              cure: "docs/reference/alerts.md#ferrynodesilent"
      - eval_time: 15m
        alertname: FerryDiskLow
        exp_alerts:
          - exp_labels: {severity: ticket, instance: a}
            exp_annotations:
              summary: "the store's disk on a has 2GiB left"
              cure: "docs/reference/alerts.md#ferrydisklow"
      - eval_time: 30m
        alertname: FerryReloadRefused
        exp_alerts:
          - exp_labels: {severity: ticket, instance: a}
            exp_annotations:
              summary: "the policy's file is not in force on a; the log says whether it has a fault or needs a restart"
              cure: "docs/reference/alerts.md#ferryreloadrefused"
  - name: a lasting suspension alerts, but not a brief one or a model that cannot merge
    interval: 30s
    input_series:
      - series: 'ferry_merging_suspended_calls_total{instance="a", method="/s/M", cause="audit"}'
        values: '0+10x40'
      - series: 'ferry_merging_suspended_calls_total{instance="a", method="/s/M", cause="model"}'
        values: '0+10x40'
      - series: 'ferry_merging_suspended_calls_total{instance="a", method="/s/M", cause="conflict"}'
        values: '0 10x39'
    alert_rule_test:
      - eval_time: 5m
        alertname: FerryMergingSuspended
        exp_alerts: []
      - eval_time: 15m
        alertname: FerryMergingSuspended
        exp_alerts:
          - exp_labels: {severity: ticket, method: /s/M, cause: audit}
            exp_annotations:
              summary: "merging of /s/M is suspended (audit); after a wrong answer, only SIGHUP ends that"
              cure: "docs/reference/alerts.md#ferrymergingsuspended"
  - name: memory alerts when it stays above 60 % of a budget
    interval: 1m
    input_series:
      - series: 'ferry_memory_used_bytes{instance="a"}'
        values: '61x10'
      - series: 'ferry_memory_limit_bytes{instance="a"}'
        values: '100x10'
      - series: 'ferry_memory_used_bytes{instance="below"}'
        values: '60x10'
      - series: 'ferry_memory_limit_bytes{instance="below"}'
        values: '100x10'
      - series: 'ferry_memory_used_bytes{instance="burst"}'
        values: '90x3 20x6'
      - series: 'ferry_memory_limit_bytes{instance="burst"}'
        values: '100x10'
      - series: 'ferry_memory_used_bytes{instance="unlimited"}'
        values: '90x10'
      - series: 'ferry_memory_limit_bytes{instance="unlimited"}'
        values: '0x10'
    alert_rule_test:
      - eval_time: 4m
        alertname: FerryMemoryHigh
        exp_alerts: []
      - eval_time: 6m
        alertname: FerryMemoryHigh
        exp_alerts:
          - exp_labels: {severity: ticket, instance: a}
            exp_annotations:
              summary: "ferry on a uses 61% of its memory budget"
              cure: "docs/reference/alerts.md#ferrymemoryhigh"
  - name: a stopped rule alerts once for a fleet
    interval: 1m
    input_series:
      - series: 'ferry_rule_stopped{instance="a", method="/t.S/Save"}'
        values: '0 0 1x4'
      - series: 'ferry_rule_stopped{instance="b", method="/t.S/Save"}'
        values: '0 0 1x4'
      - series: 'ferry_rule_stopped{instance="a", method="/t.S/Get"}'
        values: '0x6'
    alert_rule_test:
      - eval_time: 1m
        alertname: FerryRuleStopped
        exp_alerts: []
      - eval_time: 4m
        alertname: FerryRuleStopped
        exp_alerts:
          - exp_labels: {severity: ticket, method: /t.S/Save}
            exp_annotations:
              summary: "/t.S/Save no longer merges, because its rule and the service disagree"
              cure: "docs/reference/alerts.md#ferryrulestopped"
  - name: reflection alerts when it stays pending
    interval: 1m
    input_series:
      - series: 'ferry_reflection_pending{instance="a"}'
        values: '1x10'
      - series: 'ferry_reflection_pending{instance="starting"}'
        values: '1x3 0x6'
    alert_rule_test:
      - eval_time: 4m
        alertname: FerryReflectionPending
        exp_alerts: []
      - eval_time: 6m
        alertname: FerryReflectionPending
        exp_alerts:
          - exp_labels: {severity: ticket, instance: a}
            exp_annotations:
              summary: "ferry on a still waits for descriptors from server reflection"
              cure: "docs/reference/alerts.md#ferryreflectionpending"
  - name: shedding for memory alerts as other shedding does
    interval: 30s
    input_series:
      - series: 'ferry_memory_shed_calls_total{instance="a"}'
        values: '0+10x20'
      - series: 'ferry_memory_shed_calls_total{instance="burst"}'
        values: '0 100x19'
    alert_rule_test:
      - eval_time: 5m
        alertname: FerryShedding
        exp_alerts:
          - exp_labels: {severity: ticket, instance: a, reason: memory}
            exp_annotations:
              summary: "ferry on a sheds calls (memory)"
              cure: "docs/reference/alerts.md#ferryshedding"
  - name: a learner alerts once for its group, unless it is promoted in time
    interval: 1m
    input_series:
      - series: 'ferry_raft_learners{instance="a", group="0"}'
        values: '1x20'
      - series: 'ferry_raft_learners{instance="b", group="0"}'
        values: '1x20'
      - series: 'ferry_raft_learners{instance="a", group="1"}'
        values: '1x10 0x9'
    alert_rule_test:
      - {eval_time: 10m, alertname: FerryLearnerNotPromoted}
      - eval_time: 16m
        alertname: FerryLearnerNotPromoted
        exp_alerts:
          - exp_labels: {severity: ticket, group: "0"}
            exp_annotations:
              summary: "members of group 0 that were added and not promoted: 1"
              cure: "docs/reference/alerts.md#ferrylearnernotpromoted"
