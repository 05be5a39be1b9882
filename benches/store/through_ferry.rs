//! Measures one build of ferry in the store benchmark: runs the load, times restarts, and reads
//! sessions back.

use std::{collections::HashSet, net::SocketAddr, path::Path, time::Instant};

use anyhow::{Result, ensure};
use ferry::internal::bench::Progress;
use ferry_base::proto::mqtt::{ListSessionRequest, mqtt_service_client::MqttServiceClient};

use super::{
    PREFIX, Shape,
    figures::{Figures, Latency, watch},
    sessions,
};
use crate::harness::{flags::median, served::Served};

/// Sessions that are read back, one after the other.
const READS: u32 = 10_000;
const RESTARTS: u32 = 5;

pub(super) fn measure(program: &Path, shape: Shape, count: u64, home: &Path) -> Result<Figures> {
    let mut ferry = Served::start(program, "proxy", home)?;
    let (address, progress) = (ferry.address, Progress::default());
    let mut failed = 0;
    let load = || {
        let report = shape.calls().attempt(address, PREFIX, count, &progress)?;
        // A store that stalls for longer than `queue.max_wait` sheds calls.
        failed = report.failed + report.timeout;
        ensure!(failed < count / 100, "calls failed: {:?}", report.errors);
        let took = report.latency_ms;
        Ok(Latency {
            p50: took.p50,
            p99: took.p99,
            max: took.max,
        })
    };
    let mut figures = watch(ferry.id(), home, count, || progress.done(), load)?;
    figures.failed = failed;
    let mut restarts = Vec::new();
    for _ in 0..RESTARTS {
        let start = Instant::now();
        ferry.stop()?;
        ferry = Served::start(program, "proxy", home)?;
        restarts.push(start.elapsed().as_secs_f64() * 1e3);
    }
    figures.restart_ms = Some(median(restarts));
    figures.read_us = Some(read_back(ferry.address, count, failed)?);
    ferry.stop()?;
    Ok(figures)
}

/// Reads sessions at random, checks them, and returns the mean time of a read in microseconds.
/// As many as `failed` may be absent.
#[tokio::main(flavor = "current_thread")]
async fn read_back(address: SocketAddr, count: u64, failed: u64) -> Result<f64> {
    let mut client = MqttServiceClient::connect(format!("http://{address}")).await?;
    let (sent, mut random) = (sessions(), fastrand::Rng::with_seed(1));
    let mut absent = HashSet::new();
    let start = Instant::now();
    for _ in 0..READS {
        let number = random.u64(..count);
        let request = ListSessionRequest {
            client_id: sent.client_id(number),
            ..ListSessionRequest::default()
        };
        let mut replies = client.list_session(request).await?.into_inner();
        match replies.message().await? {
            Some(found) => ensure!(
                found.session == sent.value(number),
                "session {number} has another value"
            ),
            None => _ = absent.insert(number),
        }
        ensure!(
            absent.len() as u64 <= failed,
            "acknowledged sessions are among these absent ones: {absent:?}"
        );
        ensure!(
            replies.message().await?.is_none(),
            "session {number} is there twice"
        );
    }
    Ok(start.elapsed().as_secs_f64() * 1e6 / f64::from(READS))
}
