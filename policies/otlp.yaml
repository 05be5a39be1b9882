# yaml-language-server: $schema=schema.json
# ferry in front of an OpenTelemetry collector: the Exports of many processes leave as one.
#
#   ferry proxy --policy otlp.yaml --upstream http://127.0.0.1:4317
#
# Point OTLP/gRPC exporters at 127.0.0.1:4316. See docs/otlp.md.
version: 1

listen:
  - address: 127.0.0.1:4316
admin: {address: 127.0.0.1:9901}

upstream:
  endpoints: [http://127.0.0.1:4317]

# Exporters retry UNAVAILABLE, and drop their data on RESOURCE_EXHAUSTED.
shed: {status: UNAVAILABLE}

# Tenants and API keys (x-scope-orgid, any OTEL_EXPORTER_OTLP_HEADERS) are passed on, and
# are equal within a batch.
metadata: {other: identity}

methods:
  - selector: opentelemetry.proto.collector.trace.v1.TraceService/Export
    batched_field: resource_spans
    # The reply does not say whose data was rejected: every exporter of a batch gets the
    # partial_success of the whole batch.
    reply: replicate
    # Exporters drop their data on UNKNOWN, which a lost connection causes, so ferry resends
    # the batch. Data may then arrive twice, as it may when an exporter retries.
    on_error: &resend
      retry: {attempts: 16, on: [UNAVAILABLE, UNKNOWN], idempotent: true}

  - selector: opentelemetry.proto.collector.metrics.v1.MetricsService/Export
    batched_field: resource_metrics
    reply: replicate
    on_error: *resend

  - selector: opentelemetry.proto.collector.logs.v1.LogsService/Export
    batched_field: resource_logs
    reply: replicate
    on_error: *resend
