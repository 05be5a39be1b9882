# yaml-language-server: $schema=schema.json
# etcd.yaml, and more: it also batches puts with a lease, and deletes and reads of single keys.
# The calls of a batch share one revision; docs/etcd.md says what that means for each kind.
version: 1

listen:
  - address: 127.0.0.1:2378
admin: {address: 127.0.0.1:9901}

upstream:
  # List all voting members.
  endpoints: [http://127.0.0.1:2379]
  limit: {algorithm: little, min: 1, max: 256}
  # Longer than etcd's own timeout, or the Go client would repeat a put that may have applied.
  batch_timeout: 1m
  connections: {keep_alive: 10s}
  # etcd's Go client waits for a connection, and repeats no write.
  wait_for_ready: true
  # /health, /version, /metrics and the JSON gateway share etcd's client port.
  http1: true
  # Methods that clients retry on UNAVAILABLE. Any other status ends a watch for good.
  idempotent:
    - etcdserverpb.KV/Range
    - etcdserverpb.KV/RangeStream
    - etcdserverpb.Watch/Watch
    - etcdserverpb.Lease/*
    - etcdserverpb.Cluster/MemberList
    - etcdserverpb.Maintenance/Alarm
    - etcdserverpb.Maintenance/Defragment
    - etcdserverpb.Maintenance/Hash
    - etcdserverpb.Maintenance/HashKV
    - etcdserverpb.Maintenance/MoveLeader
    - etcdserverpb.Maintenance/Snapshot
    - etcdserverpb.Maintenance/Status
    - etcdserverpb.Auth/Authenticate
    - etcdserverpb.Auth/AuthStatus
    - etcdserverpb.Auth/RoleGet
    - etcdserverpb.Auth/RoleList
    - etcdserverpb.Auth/UserGet
    - etcdserverpb.Auth/UserList
    - v3electionpb.Election/Leader
    - v3electionpb.Election/Observe

# The Go client recognizes overload by this text.
shed: {status: RESOURCE_EXHAUSTED, message: "etcdserver: too many requests", pushback: true}

# Calls that differ in one of these keys never share a batch.
metadata:
  identity: [authorization, token, hasleader, x-forwarded-client-cert, l5d-client-id]
  ignore: [client-api-version]
  other: alone

methods:
  - selector: etcdserverpb.KV/Put
    mode: enforce
    # Each PutRequest becomes a success[].request_put of an unconditional TxnRequest.
    call: etcdserverpb.KV/Txn
    batched_field: success
    wrap: request_put
    entry_key: [key]
    # etcd rejects a Txn that has one key twice.
    on_duplicate_key: next_batch
    # Puts that could fail the whole Txn, or whose reply can have any size.
    unbatchable_if:
      - {field: key, is: empty}
      - {field: ignore_value, is: present}
      - {field: ignore_lease, is: present}
      - {field: prev_kv, is: present}
    reply:
      subresponse_field: responses
      match: position
      unwrap: response_put
      # The inner headers carry only the revision.
      fill: {header: header}
      require: [{field: succeeded, is: true, else: INTERNAL}]
    on_error:
      # etcd checks permissions, leases and sizes before it applies anything.
      atomic: true
      bisect: [PERMISSION_DENIED, NOT_FOUND]
      # For a lower --max-txn-ops or --max-request-bytes.
      unbatch_on:
        - {message: too many operations in txn request, lower: max_entries}
        - {message: request is too large, lower: max_bytes}
        - {message: received message larger than max, lower: max_bytes}
    # For a higher --max-txn-ops, raise max_entries.
    window: {max_entries: 128, max_bytes: 1MiB, linger: 2ms, close: adaptive}
    # Calls wait for their deadlines, through an election or a restart.
    queue: {max_wait: 1h, max_bytes: 64MiB}

  - selector: etcdserverpb.KV/DeleteRange
    mode: enforce
    call: etcdserverpb.KV/Txn
    batched_field: success
    wrap: request_delete_range
    entry_key: [key]
    on_duplicate_key: next_batch
    unbatchable_if:
      - {field: key, is: empty}
      - {field: range_end, is: present}
      - {field: prev_kv, is: present}
    reply:
      subresponse_field: responses
      match: position
      unwrap: response_delete_range
      fill: {header: header}
      require: [{field: succeeded, is: true, else: INTERNAL}]
    on_error:
      atomic: true
      bisect: [PERMISSION_DENIED]
      unbatch_on:
        - {message: too many operations in txn request, lower: max_entries}
        - {message: request is too large, lower: max_bytes}
        - {message: received message larger than max, lower: max_bytes}
        # Above its quota, etcd 3.4 refuses every Txn, but still takes single reads and deletes.
        - {message: database space exceeded}
    window: {max_entries: 128, max_bytes: 1MiB, linger: 2ms, close: adaptive}
    queue: {max_wait: 1h, max_bytes: 64MiB}

  - selector: etcdserverpb.KV/Range
    mode: enforce
    call: etcdserverpb.KV/Txn
    batched_field: success
    wrap: request_range
    read: true
    # A Txn with one linearizable read needs a quorum, which serializable reads must not wait for.
    discriminator_fields: [serializable]
    # A read of an old revision could fail the whole Txn.
    unbatchable_if:
      - {field: key, is: empty}
      - {field: range_end, is: present}
      - {field: revision, is: present}
    reply:
      subresponse_field: responses
      match: position
      unwrap: response_range
      fill: {header: header}
      require: [{field: succeeded, is: true, else: INTERNAL}]
    on_error:
      atomic: true
      unbatch_on:
        - {message: too many operations in txn request, lower: max_entries}
        - {message: request is too large, lower: max_bytes}
        - {message: received message larger than max, lower: max_bytes}
        # Above its quota, etcd 3.4 refuses every Txn, but still takes single reads and deletes.
        - {message: database space exceeded}
    window: {max_entries: 128, max_bytes: 1MiB, linger: 2ms, close: adaptive}
    queue: {max_wait: 1h, max_bytes: 64MiB}
