//! Wraps the span exporter of `traces.rs`, to log lost spans at a limited rate.
//!
//! The OpenTelemetry SDK drops the spans that it cannot export. Its own log has two lines for each
//! failed export, which is many lines a second under load. An operator needs only an occasional
//! line, with the number of lost spans.

use std::{sync::Mutex, time::Duration};

use ferry_base::telemetry::LogLimit;
use ferry_layers::internal::lock;
use opentelemetry_sdk::{
    Resource,
    error::OTelSdkResult,
    trace::{SpanData, SpanExporter},
};
use tokio::time::Instant;

/// The minimum time between two warnings about lost spans.
const LOG_EVERY: Duration = Duration::from_secs(60);

/// A span exporter that logs how many spans it failed to export.
#[derive(Debug)]
pub(super) struct LossLoggingExporter<E> {
    exporter: E,
    endpoint: String,
    log_limit: Mutex<LogLimit>,
}

impl<E> LossLoggingExporter<E> {
    pub(super) fn new(exporter: E, endpoint: String) -> Self {
        Self {
            exporter,
            endpoint,
            log_limit: Mutex::default(),
        }
    }
}

impl<E: SpanExporter> SpanExporter for LossLoggingExporter<E> {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        let spans = batch.len() as u64;
        let sent = self.exporter.export(batch).await;
        if let Err(error) = &sent {
            let mut log_limit = lock(&self.log_limit);
            if let Some(lost) = log_limit.count(spans, Instant::now(), LOG_EVERY) {
                let endpoint = &self.endpoint;
                tracing::warn!(
                    endpoint,
                    lost,
                    %error,
                    "spans were dropped: the collector did not accept them"
                );
            }
        }
        sent
    }

    fn shutdown_with_timeout(&self, timeout: Duration) -> OTelSdkResult {
        self.exporter.shutdown_with_timeout(timeout)
    }

    fn force_flush(&self) -> OTelSdkResult {
        self.exporter.force_flush()
    }

    fn set_resource(&mut self, resource: &Resource) {
        self.exporter.set_resource(resource);
    }
}
