# The policy of the sidecar in deploy/compose.yaml, in front of the three nodes.
version: 2
listen:
  - address: 0.0.0.0:1229
# Published on the host's loopback. Requests that change ferry are refused from there.
admin: {address: "0.0.0.0:9901"}
upstream:
  endpoints: ["http://node1:1228", "http://node2:1228", "http://node3:1228"]
  # Methods that only read. If the upstream's connection is lost during such a call, the
  # client gets UNAVAILABLE and may call again. Any other call gets UNKNOWN: it may have
  # taken effect.
  retry_idempotent: true
  idempotent:
    - meta.service.mqtt.MqttService/ListSession
    - meta.service.mqtt.MqttService/ListSubscribe
    - meta.service.common.MetaServiceService/GetOffsetData
    - meta.service.common.MetaServiceService/Get
    - meta.service.common.MetaServiceService/Exists
    - meta.service.common.MetaServiceService/GetPrefix
  # With this key, a node that is gone is given up after 8 s, within a batch's time.
  connections: {keep_alive: 3s}
metadata: {ignore: [baggage, user-agent], call_ids: [x-request-id]}
# Unfinished messages and unread answers must fit into the container's memory.
guards: {max_unfinished_bytes: 128MiB}
shed: {status: UNAVAILABLE, pushback: true}
methods:
  - selector: meta.service.mqtt.MqttService/CreateSession
    # A batch is one Raft proposal, as a single call is.
    cheap_entries: true
    batched_field: sessions
    lift:
      from: OldCreateSession
      fields: {client_id: client_id, session: session}
    entry_key: [client_id]
    on_duplicate_key: keep  # the server takes one client twice in a batch
    require: [client_id, session]
    max_field_bytes: {client_id: 65535B}
    reply: replicate
    # While a node restarts or another leader is elected, ferry sends a batch again, and its
    # callers notice nothing (policies/cluster.yaml says when this is safe).
    on_error: {retry: {attempts: 16, on: [UNAVAILABLE, UNKNOWN], idempotent: true, attempt_timeout: 3s}}
    queue: {max_wait: 5s}  # longer than an election
