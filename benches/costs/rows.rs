//! Lists the rows of the benchmark of costs, each with its reference.

use super::setup::{Metadata, Setup, Way};

const LARGE: usize = 64 << 10;

/// One feature, and what it is compared with.
pub(super) struct Row {
    pub(super) name: &'static str,
    pub(super) own: Setup,
    pub(super) reference: &'static str,
    pub(super) other: Setup,
}

/// Compares forwarding `calls` with HAProxy.
fn beside_haproxy(name: &'static str, calls: Setup) -> Row {
    Row {
        name,
        own: calls.by(Way::Forwarded),
        reference: "HAProxy",
        other: calls.by(Way::Haproxy),
    }
}

/// Compares `own` with forwarding the same calls.
fn beside_forwarded(name: &'static str, own: Setup) -> Row {
    Row {
        name,
        own,
        reference: "forwarded",
        other: own.by(Way::Forwarded),
    }
}

/// Compares `own` with batching plain calls of the same size and number.
fn beside_batched(name: &'static str, own: Setup) -> Row {
    Row {
        name,
        own,
        reference: "batched",
        other: Setup::PLAIN
            .crowd(own.connections, own.streams)
            .bytes(own.bytes),
    }
}

pub(super) fn all() -> Vec<Row> {
    let plain = Setup::PLAIN;
    let tokens = |count, bytes| plain.with(Metadata::Tokens { count, bytes });
    let identities = |count| tokens(count, 40).crowd(8, 250);
    let reconnecting = plain.crowd(8, 1).reconnecting();
    let gzip = plain.compressed();
    vec![
        beside_batched("noise: batched against itself", plain),
        beside_haproxy("forwarded, 200 × 1", plain.crowd(200, 1)),
        beside_haproxy("forwarded, TLS", plain.over_tls()),
        beside_haproxy("forwarded, a token of 1 KiB", tokens(1, 1 << 10)),
        beside_haproxy("new connection", reconnecting),
        beside_haproxy("new connection, TLS", reconnecting.over_tls()),
        beside_forwarded("observe mode", plain.by(Way::Observed)),
        beside_forwarded("batched, 64 KiB, 4 × 16", plain.crowd(4, 16).bytes(LARGE)),
        beside_forwarded("10 identities, 8 × 250", identities(10)),
        beside_forwarded("100 identities, 8 × 250", identities(100)),
        beside_forwarded("1000 identities, 8 × 250", identities(1_000)),
        beside_batched("batched, TLS", plain.over_tls()),
        beside_batched("a token of 1 KiB", tokens(1, 1 << 10)),
        beside_batched("a token of 8 KiB", tokens(1, 8 << 10)),
        beside_batched("30 headers", plain.with(Metadata::Headers(30))),
        beside_batched("a deadline", plain.with(Metadata::Deadline)),
        beside_batched("gzip from clients", gzip.by(Way::BatchedUncompressed)),
        beside_batched("gzip on both sides", gzip),
        beside_batched(
            "gzip on both sides, 64 KiB, 4 × 16",
            gzip.crowd(4, 16).bytes(LARGE),
        ),
        beside_batched("reply by key", plain.by(Way::MatchedByKey)),
        beside_batched("next_batch, distinct keys", plain.by(Way::DistinctKeys)),
        beside_batched("access log of every call", plain.by(Way::Logged)),
    ]
}
