//! One ferry's turn: the load, a restart, and reads.

use std::{net::SocketAddr, path::Path, time::Instant};

use anyhow::{Result, ensure};
use ferry::{
    cli::bench::Progress,
    proto::mqtt::{ListSessionRequest, mqtt_service_client::MqttServiceClient},
};

use super::{
    PREFIX, Shape,
    figures::{Figures, Latency, watch},
    sessions,
};
use crate::harness::{calls::Until, flags::median, served::Served};

/// Sessions that are read back, one after the other.
const READS: u32 = 10_000;
const RESTARTS: u32 = 5;

pub(super) fn measure(program: &Path, shape: Shape, count: u64, home: &Path) -> Result<Figures> {
    let mut ferry = Served::start(program, "proxy", home)?;
    let (address, progress) = (ferry.address, Progress::default());
    let load = || {
        let report = shape
            .calls()
            .run(address, PREFIX, Until::Count(count), &progress)?;
        let took = report.latency_ms;
        Ok(Latency {
            p50: took.p50,
            p99: took.p99,
            max: took.max,
        })
    };
    let mut figures = watch(ferry.id(), home, count, || progress.done(), load)?;
    let mut restarts = Vec::new();
    for _ in 0..RESTARTS {
        let start = Instant::now();
        ferry.stop()?;
        ferry = Served::start(program, "proxy", home)?;
        restarts.push(start.elapsed().as_secs_f64() * 1e3);
    }
    figures.restart_ms = Some(median(restarts));
    figures.read_us = Some(read_back(ferry.address, count)?);
    ferry.stop()?;
    Ok(figures)
}

/// Reads sessions at random, checks them, and returns the mean time of a read in microseconds.
#[tokio::main(flavor = "current_thread")]
async fn read_back(address: SocketAddr, count: u64) -> Result<f64> {
    let mut client = MqttServiceClient::connect(format!("http://{address}")).await?;
    let (sent, mut random) = (sessions(), fastrand::Rng::with_seed(1));
    let start = Instant::now();
    for _ in 0..READS {
        let number = random.u64(..count);
        let request = ListSessionRequest {
            client_id: sent.client_id(number),
            ..ListSessionRequest::default()
        };
        let mut replies = client.list_session(request).await?.into_inner();
        let found = replies.message().await?;
        let is_there = found.is_some_and(|reply| reply.session == sent.value(number));
        ensure!(
            is_there,
            "session {number} was acknowledged and is not there"
        );
        ensure!(
            replies.message().await?.is_none(),
            "session {number} is there twice"
        );
    }
    Ok(start.elapsed().as_secs_f64() * 1e6 / f64::from(READS))
}
