//! Creates a span for each traced batch, and exports the spans to an OpenTelemetry collector over
//! OTLP.
//!
//! A batch is traced if one of its callers has a sampled span, so the service that starts a trace
//! makes the sampling decision. The policy may also have one in N of the other batches traced.
//!
//! A span has only one parent, but a batch has many callers. The batch's span is therefore a child
//! of the oldest traced caller's span, and links to the spans of the traced callers. A call in a
//! batch of one thus appears completely in a single trace.
//!
//! A thread of the SDK exports the finished spans. If it cannot keep up, spans are dropped, and
//! calls are not delayed.

use std::{num::NonZeroU32, thread, time::Duration};

use ferry_base::telemetry::CertificateExpiry;
use ferry_layers::internal::TraceContext;
use ferry_policy::CollectorSettings;
use opentelemetry::{
    Context, InstrumentationScope, Key, KeyValue,
    trace::{
        Link, Span as _, SpanContext, SpanId, SpanKind, Status as SpanStatus, TraceContextExt as _,
        TraceFlags, TraceId, TraceState, Tracer as _, TracerProvider as _,
    },
};
use opentelemetry_otlp::{
    ExporterBuildError, SpanExporter, WithExportConfig as _, WithTonicConfig as _,
};
use opentelemetry_sdk::{
    Resource,
    trace::{Sampler, SdkTracer, SdkTracerProvider, Span},
};
use tonic::Status;

use super::{
    collector::{self, CollectorError, CollectorTls, EXPORT_TIMEOUT},
    exporter::LossLoggingExporter,
    sent::Sent,
};

/// The most links of a span, as in OpenTelemetry's default limit. If a batch has more traced
/// callers, the oldest are linked, and an attribute gives the total.
const LINKS_MAX: usize = 128;
/// The time allowed for exporting the remaining spans when a reload replaces or disables tracing.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(6);
/// The time allowed for exporting the remaining spans at shutdown.
const LAST_FLUSH: Duration = Duration::from_secs(1);

/// Why tracing could not be set up.
#[derive(Debug, thiserror::Error)]
pub enum TracesError {
    /// The collector's endpoint or TLS files cannot be used.
    #[error("telemetry.traces: {0}")]
    Collector(#[from] CollectorError),
    /// The exporter does not accept these settings.
    #[error("telemetry.traces: {0}; check the OTEL_ variables in the environment, which apply too")]
    Exporter(#[from] ExporterBuildError),
}

/// Creates the spans of batches, and exports them.
#[derive(Debug)]
pub struct Traces {
    provider: SdkTracerProvider,
    tracer: SdkTracer,
    one_in: Option<NonZeroU32>,
    tls: Option<CollectorTls>,
}

impl Traces {
    /// Creates an exporter for the collector `to`.
    ///
    /// Must be called inside a tokio runtime, which drives the connection.
    ///
    /// # Errors
    /// If the endpoint is invalid, or if its TLS files hold no usable certificates.
    pub fn to(to: &CollectorSettings) -> Result<Self, TracesError> {
        let (channel, tls) = collector::channel(to)?;
        let exporter = SpanExporter::builder()
            .with_tonic()
            .with_channel(channel)
            .with_metadata(collector::metadata(&to.headers))
            .with_timeout(EXPORT_TIMEOUT)
            .build()?;
        let endpoint = to.endpoint.to_string();
        let provider = SdkTracerProvider::builder()
            // `begin` makes the sampling decision, so the SDK must record every span.
            .with_sampler(Sampler::AlwaysOn)
            .with_max_links_per_span(LINKS_MAX as u32)
            .with_resource(named(Resource::builder().build()))
            .with_batch_exporter(LossLoggingExporter::new(exporter, endpoint))
            .build();
        let scope = InstrumentationScope::builder("ferry").with_version(env!("CARGO_PKG_VERSION"));
        Ok(Self {
            tracer: provider.tracer_with_scope(scope.build()),
            provider,
            one_in: to.one_in,
            tls,
        })
    }

    /// Returns when ferry's client certificate for the collector expires, if there is one.
    pub fn certificate_expiry(&self) -> Option<CertificateExpiry> {
        self.tls.as_ref()?.expiry()
    }

    /// Begins the span of a batch of `method` that has just been sealed; `None` if the batch is
    /// not traced.
    ///
    /// `callers` are the sampled spans of the batch's callers, oldest first.
    #[must_use]
    pub fn begin(
        &self,
        method: &str,
        callers: &[TraceContext],
        sent: impl FnOnce() -> Sent,
    ) -> Option<BatchSpan> {
        let one_in = self.one_in.map(NonZeroU32::get);
        if callers.is_empty() && one_in.is_none_or(|calls| fastrand::u32(..calls) != 0) {
            return None;
        }
        let sent = sent();
        let links = callers.iter().take(LINKS_MAX);
        let links = links.map(|caller| Link::with_context(remote(*caller)));
        let name = method.trim_start_matches('/');
        let (service, method) = name.split_once('/').unwrap_or_default();
        let builder = self
            .tracer
            .span_builder(name.to_owned())
            .with_kind(SpanKind::Client)
            .with_links(links.collect())
            .with_attributes([
                KeyValue::new("rpc.system", "grpc"),
                KeyValue::new("rpc.service", service.to_owned()),
                KeyValue::new("rpc.method", method.to_owned()),
                KeyValue::new("ferry.batch.entries", i64::from(sent.entries)),
                KeyValue::new("ferry.batch.closed_by", sent.closed_by.name()),
                KeyValue::new("ferry.batch.traced_callers", whole(callers.len())),
                KeyValue::new("ferry.limit", i64::from(sent.limit)),
                KeyValue::new("ferry.in_flight", i64::from(sent.in_flight)),
            ]);
        let parent = callers.first().map_or_else(Context::new, |oldest| {
            Context::new().with_remote_span_context(remote(*oldest))
        });
        Some(BatchSpan(self.tracer.build_with_context(builder, &parent)))
    }

    /// Exports the finished spans, and shuts the exporter down. Spans that end later are dropped.
    ///
    /// Blocks for at most a second, while the runtime sends. The wait is short because this runs at
    /// shutdown: the process no longer serves calls, and its successor may be waiting for the data
    /// directory.
    pub fn finish(&self) {
        finish(&self.provider, LAST_FLUSH);
    }
}

/// Returns the resource that spans carry. Its service name is `ferry`, unless OpenTelemetry's
/// environment variables have set another in `detected`.
fn named(detected: Resource) -> Resource {
    let name = detected.get(&Key::from_static_str("service.name"));
    match name.is_some_and(|name| !name.as_str().starts_with("unknown_service")) {
        true => detected,
        false => Resource::builder().with_service_name("ferry").build(),
    }
}

impl Drop for Traces {
    fn drop(&mut self) {
        // Flush on a new thread, since the flush blocks and this thread may be serving calls.
        let provider = self.provider.clone();
        let finishing = thread::Builder::new().name("ferry-traces".to_owned());
        if let Err(error) = finishing.spawn(move || finish(&provider, FLUSH_TIMEOUT)) {
            tracing::warn!(%error, "the last spans were not sent");
        }
    }
}

fn finish(provider: &SdkTracerProvider, within: Duration) {
    use opentelemetry_sdk::error::OTelSdkError::AlreadyShutdown;
    match provider.shutdown_with_timeout(within) {
        Ok(()) | Err(AlreadyShutdown) => {}
        Err(error) => tracing::warn!(%error, "the last spans were not sent"),
    }
}

/// The span of a batch.
///
/// If it is dropped without a call of [`end`](Self::end), the span ends without a status.
#[derive(Debug)]
pub struct BatchSpan(Span);

impl BatchSpan {
    /// Returns the span's context, from which the upstream can continue the trace.
    #[must_use]
    pub fn context(&self) -> TraceContext {
        let context = self.0.span_context();
        TraceContext {
            trace: u128::from_be_bytes(context.trace_id().to_bytes()),
            span: u64::from_be_bytes(context.span_id().to_bytes()),
        }
    }

    /// Ends the span. `failed` is the batch's status if it failed, and `wire` is the time spent on
    /// merging the batch, if known.
    pub fn end(mut self, failed: Option<&Status>, wire: Option<Duration>) {
        if let Some(wire) = wire {
            let micros = i64::try_from(wire.as_micros()).unwrap_or(i64::MAX);
            self.0.set_attribute(KeyValue::new("ferry.wire_us", micros));
        }
        let code = failed.map_or(0, |status| status.code() as i64);
        let code = KeyValue::new("rpc.grpc.status_code", code);
        self.0.set_attribute(code);
        if let Some(status) = failed {
            let why = status.message().to_owned();
            self.0.set_status(SpanStatus::error(why));
        }
        self.0.end();
    }
}

fn remote(context: TraceContext) -> SpanContext {
    SpanContext::new(
        TraceId::from_bytes(context.trace.to_be_bytes()),
        SpanId::from_bytes(context.span.to_be_bytes()),
        TraceFlags::SAMPLED,
        true,
        TraceState::NONE,
    )
}

fn whole(count: usize) -> i64 {
    i64::try_from(count).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spans_have_the_service_name_that_the_environment_says_and_ferry_without_one() {
        let name = |detected: &'static str| {
            let detected = Resource::builder_empty().with_service_name(detected);
            let named = named(detected.build()).get(&Key::from_static_str("service.name"));
            named.expect("it has one").to_string()
        };
        assert_eq!(name("broker-ferry"), "broker-ferry");
        assert_eq!(name("unknown_service:ferry"), "ferry");
    }
}
