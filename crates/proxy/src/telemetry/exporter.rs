//! Logs when spans are lost.
//!
//! The SDK sends what it can and drops the rest. Its own log has two lines for each set of
//! spans that a collector did not take, which is many lines a second under load. An operator
//! needs one line now and then, with a number.

use std::{sync::Mutex, time::Duration};

use ferry_base::telemetry::LogLimit;
use ferry_layers::lock::lock;
use opentelemetry_sdk::{
    Resource,
    error::OTelSdkResult,
    trace::{SpanData, SpanExporter},
};
use tokio::time::Instant;

/// The time between two such log lines.
const LOG_EVERY: Duration = Duration::from_secs(60);

/// An exporter that logs what it has lost.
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
