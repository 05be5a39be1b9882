# Every key that a policy may have, but for those of `embedded`.
version: 2
listen:
  - address: 127.0.0.1:0
    tls: {cert: cert.pem, key: key.pem, client_ca: ca.pem}
    trusted_network: true
guards:
  max_connections: 100
  max_streams: 100
  max_streams_total: 1000
  max_header_bytes: 16KiB
  max_headers: 100
  max_unfinished_bytes: 64MiB
  max_control_frames: 100
  max_resets: 100
  handshake_timeout: 10s
  frame_timeout: 10s
  message_timeout: 10s
  idle_timeout: 1h
health: own
admin: {address: 127.0.0.1:0, token_file: token.txt}
upstream:
  endpoints: [https://localhost:1228]
  tls: {ca: ca.pem, cert: cert.pem, key: key.pem, server_name: localhost}
  connections: {max: 64, keep_alive: 30s}
  limit: {algorithm: little, min: 1, max: 256}
  batch_timeout: 10s
  wait_for_ready: true
  http1: true
  proxy: http://127.0.0.1:3128
  leader_hint: 'leader is (\S+)'
  idempotent: [etcdserverpb.KV/Range, etcdserverpb.Watch/*]
  broadcast: [meta.service.common.MetaServiceService/Heartbeat]
  validate: robustmq-v0.3.4
  reflection_headers: {authorization: Bearer secret}
shed: {status: UNAVAILABLE, message: busy, pushback: true}
metadata: {identity: [authorization], ignore: [x-request-id], other: alone, drop_from_replies: [x-cost-*]}
telemetry:
  explain: true
  slow_batch: 500ms
  access_log: 100
  traces: {endpoint: "http://127.0.0.1:4317", one_in: 1000}
descriptors: []
limited:
  - {selector: etcdserverpb.KV/Range, priority: 2, queue: {max_wait: 1s, max_bytes: 1MiB}}
methods:
  - selector: etcdserverpb.KV/Put
    mode: observe
    call: etcdserverpb.KV/Txn
    lone_call: unchanged
    batched_field: success
    wrap: request_put
    discriminator_fields: [lease]
    entry_key: [key]
    on_duplicate_key: next_batch
    require: [key]
    barrier: [etcdserverpb.KV/Put]
    unbatchable_if: [{field: prev_kv, is: present}]
    reply:
      replicate: false
      subresponse_field: responses
      match: position
      unwrap: response_put
      fill: {header: header}
      lacks: []
      drop: []
      shared: []
      require: [{field: succeeded, is: true, else: INTERNAL}]
      max_bytes: 32MiB
    on_error:
      atomic: true
      bisect: [PERMISSION_DENIED]
      unbatch_on: [{message: too large, lower: max_bytes}]
      retry: {attempts: 3, on: [UNAVAILABLE], idempotent: true, backoff: 25ms}
    window: {max_entries: 128, max_bytes: 1MiB, linger: 2ms, close: adaptive}
    queue: {max_wait: 5s, max_bytes: 64MiB, max_partitions: 8}
    priority: 1
    cheap_entries: true
    profile: {concurrency: 4, latency: 2ms, entry_cost: 0.02, jitter: 0.1}
    max_message_bytes: 4MiB
    max_field_bytes: {key: 64KiB}
  - selector: meta.service.mqtt.MqttService/CreateSession
    batched_field: sessions
    lift: {from: OldCreateSession, fields: {client_id: client_id, session: session}}
    apart_by: [client_id]
    reply: replicate
  - selector: build.bazel.remote.execution.v2.ContentAddressableStorage/BatchReadBlobs
    read: true
    batched_field: digests
    reply:
      subresponse_field: responses
      match: {key: {.: digest}}
      missing: alone
      status_field: status
      status: {code: [code], message: message, ok: [0], codes: {2000: INVALID_ARGUMENT}, else: same}
    on_error: {atomic: true, bisect_codes: [2000]}
  - selector: milvus.proto.milvus.MilvusService/Insert
    batched_field: fields_data
    columns:
      count: [num_rows]
      valid: [fields_data.valid_data]
      values: [{field: fields_data.vectors.binary_vector, width: fields_data.vectors.dim, bits: 1}]
    reply:
      columns: {count: [insert_cnt], values: [{field: IDs.int_id.data}], indexes: [succ_index]}
      errors: [{field: status, code: [code], message: reason, ok: [0], bisect: true}]
      replicate: true
    apart_by: []
    on_error: {atomic: true}
  - selector: inference.GRPCInferenceService/ModelInfer
    batched_field: inputs
    tensors: kserve
    models: [resnet]
    apart_by: []
