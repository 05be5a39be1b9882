//! A small gRPC service behind the sidecar. The same client calls it directly and through ferry.
//!
//! Run it with `cargo run --example sidecar --no-default-features --features proxy`. The sidecar
//! runs inside the example's process, but behaves like
//! `ferry proxy --policy examples/sidecar/policy.yaml`.

#![allow(clippy::print_stdout)]

use std::{
    error::Error,
    net::SocketAddr,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use ferry::{policy::Policy, stack::Stack, telemetry::Metrics};
use futures_util::future::try_join_all;
use tokio::sync::Mutex;
use tonic::{
    Request, Response, Status,
    transport::{Server, server::TcpIncoming},
};

use self::example::{
    AllSquared, Number, Numbers, Squared,
    squares_client::SquaresClient,
    squares_server::{Squares, SquaresServer},
};

#[allow(unreachable_pub, clippy::all)]
mod example {
    tonic::include_proto!("example");
}

const CALLS: u64 = 500;

/// A serial service, which takes as long for a batch as for one number.
#[derive(Default)]
struct Service {
    turn: Mutex<()>,
    calls: AtomicUsize,
}

impl Service {
    async fn work(&self) {
        let _turn = self.turn.lock().await;
        self.calls.fetch_add(1, Relaxed);
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

fn squared(Number { value }: Number) -> Squared {
    let square = value.saturating_mul(value);
    Squared { value, square }
}

#[tonic::async_trait]
impl Squares for Service {
    async fn square(&self, call: Request<Number>) -> Result<Response<Squared>, Status> {
        self.work().await;
        Ok(Response::new(squared(call.into_inner())))
    }

    async fn square_all(&self, call: Request<Numbers>) -> Result<Response<AllSquared>, Status> {
        self.work().await;
        let results = call.into_inner().numbers.into_iter().map(squared).collect();
        Ok(Response::new(AllSquared { results }))
    }
}

/// Makes all calls at once, one number each, and returns how long they took.
async fn call_all(address: SocketAddr) -> Result<Duration, Box<dyn Error>> {
    let client = &SquaresClient::connect(format!("http://{address}")).await?;
    let started = tokio::time::Instant::now();
    let call = async |value| {
        let reply = client.clone().square(Number { value }).await?;
        assert_eq!(reply.into_inner().square, value * value);
        Ok::<_, Status>(())
    };
    try_join_all((1..=CALLS).map(call)).await?;
    Ok(started.elapsed())
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let (service, socket) = (
        Arc::<Service>::default(),
        TcpIncoming::bind("127.0.0.1:0".parse()?)?,
    );
    let direct = socket.local_addr()?;
    let server = Server::builder().add_service(SquaresServer::from_arc(Arc::clone(&service)));
    tokio::spawn(server.serve_with_incoming(socket.with_nodelay(Some(true))));

    let yaml = include_str!("policy.yaml").replace("127.0.0.1:50051", &direct.to_string());
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("examples/sidecar/policy.yaml");
    let sidecar = Stack::proxy(&Policy::load(&yaml, &file)?, None, Metrics::default()).await?;

    for (path, address) in [
        ("directly", direct),
        ("through ferry", sidecar.local_addr()),
    ] {
        let took = call_all(address).await?;
        let calls = service.calls.swap(0, Relaxed);
        println!("{path}: {CALLS} calls reached the service as {calls}, in {took:.0?}");
    }
    Ok(())
}
