# The policy of the demo's sidecars and of its gateway. The demo adds the upstream.
version: 2
listen: 127.0.0.1:0
admin: "off"
metadata: {ignore: [":authority"]}
methods:
  - selector: meta.service.mqtt.MqttService/CreateSession
    cheap_entries: true
    batched_field: sessions
    lift:
      from: OldCreateSession
      fields: {client_id: client_id, session: session}
    on_duplicate_key: keep
    require: [client_id, session]
