//! Counts forwarded calls by status code, and records their latency, for `Forwarder`.
//!
//! Each call is counted once, even if its caller leaves. A hung upstream ends no call, so it would
//! otherwise look as if nobody called it.

use std::{sync::Arc, time::Instant};

use bytes::Bytes;
use ferry_layers::internal::now;
use ferry_wire::frame::{STATUS_NAMES, status_of_http};
use http::{HeaderMap, StatusCode};
use http_body::Frame;
use prometheus::{Histogram, IntCounter};
use tonic::{Code, Status};

use crate::telemetry::{CallCount, ForwardedMetrics, NO_STATUS};

/// A counter for each status code. They are looked up in advance, since a lookup for each call
/// would cost more than the counting.
#[derive(Debug)]
pub(super) struct Counts {
    codes: [IntCounter; STATUS_NAMES.len()],
    none: IntCounter,
    /// The time from a call's arrival to its response headers.
    seconds: Histogram,
}

impl Counts {
    pub(super) fn new(forwarded: ForwardedMetrics) -> Self {
        let calls = &forwarded.calls;
        Self {
            codes: STATUS_NAMES.map(|name| calls.with_label_values(&[name.to_ascii_lowercase()])),
            none: calls.with_label_values(&["none"]),
            seconds: forwarded.seconds,
        }
    }
}

/// Counts one call exactly once: by its status, as `none` if its reply ends without a status, or as
/// cancelled if this is dropped first.
#[derive(Debug, Default)]
pub(super) struct Count {
    /// `None` once the call is counted.
    counts: Option<Arc<Counts>>,
    /// When the call arrived; `None` once its latency is recorded.
    arrived: Option<Instant>,
    /// The call's entry in the counters of all calls, if those also wait for the final status.
    pub(super) call: CallCount,
    has_data: bool,
    /// Whether the call has a deadline. Only then is a latency recorded if the call ends without
    /// response headers. A call without a deadline may be a quiet watch, whose lifetime is not a
    /// latency.
    pub(super) has_deadline: bool,
}

impl Count {
    pub(super) fn of(counts: Arc<Counts>) -> Self {
        Self {
            counts: Some(counts),
            arrived: Some(now()),
            call: CallCount::default(),
            has_data: false,
            has_deadline: false,
        }
    }

    /// Counts the call under `code`, unless it is already counted.
    pub(super) fn on(&mut self, code: usize) {
        if self.has_deadline {
            self.record_latency();
        }
        self.call.end(code);
        if let Some(counts) = self.counts.take() {
            counts.codes.get(code).unwrap_or(&counts.none).inc();
        }
    }

    /// Records the time since the call arrived, unless that is already recorded or the call is
    /// already counted.
    pub(super) fn record_latency(&mut self) {
        if let (Some(counts), Some(arrived)) = (&self.counts, self.arrived.take()) {
            counts.seconds.observe((now() - arrived).as_secs_f64());
        }
    }

    /// Counts a response whose HTTP `status` is not 200. Uses the gRPC status in `headers` if there
    /// is one, and otherwise the code to which gRPC clients map `status`.
    pub(super) fn on_http(&mut self, status: StatusCode, headers: &HeaderMap) {
        match headers.contains_key(Status::GRPC_STATUS) {
            true => self.on_status(headers),
            false => self.on(status_of_http(status.as_u16())),
        }
    }

    /// Counts the call by the `grpc-status` in `headers`, without parsing `grpc-message`.
    pub(super) fn on_status(&mut self, headers: &HeaderMap) {
        let status = crate::http2::field(headers, &Status::GRPC_STATUS);
        let code = status.and_then(|status| status.to_str().ok()?.parse().ok());
        self.on(code.unwrap_or(NO_STATUS));
    }

    /// Handles the next frame of the reply, or its end if `part` is `None`. `over` is whether the
    /// reply ends with this frame.
    pub(super) fn on_part(&mut self, part: Option<&Result<Frame<Bytes>, Status>>, over: bool) {
        match part {
            Some(Err(status)) => self.on(status.code() as usize),
            Some(Ok(frame)) => match frame.trailers_ref() {
                Some(trailers) => self.on_status(trailers),
                None if over => self.on(NO_STATUS),
                None => self.has_data = true,
            },
            None => self.on(NO_STATUS),
        }
    }
}

impl Drop for Count {
    fn drop(&mut self) {
        // Cancelling is the usual way to end a stream that has delivered data, so `call` counts
        // that as `none` instead of as cancelled.
        if self.has_data {
            self.call.end(NO_STATUS);
        }
        self.on(Code::Cancelled as usize);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::telemetry::Metrics;

    #[test]
    fn every_code_is_counted_under_its_own_name() {
        let forwarded = Metrics::default().forwarded().expect("they are new");
        let calls = forwarded.calls.clone();
        let counts = Arc::new(Counts::new(forwarded));
        for number in 0..STATUS_NAMES.len() {
            let code = Code::from_i32(i32::try_from(number).expect("a small number"));
            assert_eq!(code as usize, number);
            let mut name = String::new();
            for letter in format!("{code:?}").chars() {
                if letter.is_uppercase() && !name.is_empty() {
                    name.push('_');
                }
                name.push(letter.to_ascii_lowercase());
            }
            Count::of(Arc::clone(&counts)).on(number);
            assert_eq!(calls.with_label_values(&[&name]).get(), 1, "{name}");
        }
    }
}
