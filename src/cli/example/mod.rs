//! `ferry example`: runs the tutorial's service, `shop.Orders`. Like a database that syncs each
//! commit, it takes as long to commit one order as many.

use std::{collections::HashMap, mem, net::SocketAddr, process::ExitCode, time::Duration};

use anyhow::{Context as _, Result};
use tokio::sync::Mutex;
use tonic::{
    Request, Response, Status,
    transport::{Server, server::TcpIncoming},
};

use self::shop::{
    Basket, Order, OrderId, Receipt, Receipts,
    orders_server::{Orders, OrdersServer},
};
use super::{signals::Signals, stderr::say};

#[allow(
    clippy::all,
    clippy::pedantic,
    missing_docs,
    unreachable_pub,
    reason = "generated"
)]
mod shop {
    tonic::include_proto!("shop");
}

const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/shop.bin"));
/// The simulated duration of a commit, whatever its number of orders.
const COMMIT: Duration = Duration::from_millis(2);
const CENTS_A_PIECE: u64 = 250;
/// The service keeps at least this many of the latest orders. Keeping all of them would exhaust
/// memory under load.
const KEPT_ORDERS: usize = 100_000;

/// The flags of `ferry example`.
#[derive(Debug, clap::Args)]
pub(super) struct Example {
    /// The address to listen on
    #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1:50051", value_parser = super::listen_address)]
    listen: SocketAddr,
    #[command(flatten)]
    pub(super) log: super::Logging,
}

impl Example {
    pub(super) async fn run(self) -> Result<ExitCode> {
        let mut signals = Signals::listen()?;
        let incoming = TcpIncoming::bind(self.listen).with_context(|| {
            format!("cannot listen on {}; choose another --listen", self.listen)
        })?;
        let reflection = tonic_reflection::server::Builder::configure()
            .register_encoded_file_descriptor_set(DESCRIPTORS)
            .build_v1()?;
        say(format_args!(
            "ferry example: shop.Orders listens on {}, and commits one request at a time",
            incoming.local_addr()?
        ));
        let serving = Server::builder()
            .add_service(reflection)
            .add_service(OrdersServer::new(Shop::default()))
            .serve_with_incoming(incoming.with_nodelay(Some(true)));
        tokio::select! {
            served = serving => served?,
            () = signals.shutdown_requested() => {}
        }
        Ok(ExitCode::SUCCESS)
    }
}

#[derive(Debug, Default)]
struct Shop {
    disk: Mutex<Disk>,
}

/// The number of pieces in each order, by order id. When `newer` reaches `KEPT_ORDERS`, it replaces
/// `older`.
#[derive(Debug, Default)]
struct Disk {
    newer: HashMap<String, u32>,
    older: HashMap<String, u32>,
}

impl Shop {
    async fn commit(&self, orders: Vec<Order>) {
        let mut disk = self.disk.lock().await;
        tokio::time::sleep(COMMIT).await;
        if disk.newer.len() >= KEPT_ORDERS {
            disk.older = mem::take(&mut disk.newer);
        }
        let pieces = orders.into_iter().map(|order| (order.id, order.pieces));
        disk.newer.extend(pieces);
    }
}

fn receipt(order: &Order) -> Result<Receipt, Status> {
    if order.pieces == 0 {
        return Err(Status::invalid_argument(
            "an order needs at least one piece",
        ));
    }
    Ok(Receipt {
        id: order.id.clone(),
        cents: u64::from(order.pieces) * CENTS_A_PIECE,
    })
}

#[tonic::async_trait]
impl Orders for Shop {
    async fn place(&self, order: Request<Order>) -> Result<Response<Receipt>, Status> {
        let receipt = receipt(order.get_ref())?;
        self.commit(vec![order.into_inner()]).await;
        Ok(Response::new(receipt))
    }

    /// Commits all orders, or none if one is invalid.
    async fn place_all(&self, basket: Request<Basket>) -> Result<Response<Receipts>, Status> {
        let orders = basket.into_inner().orders;
        let receipts = orders.iter().map(receipt).collect::<Result<_, _>>()?;
        self.commit(orders).await;
        Ok(Response::new(Receipts { receipts }))
    }

    async fn get_order(&self, id: Request<OrderId>) -> Result<Response<Order>, Status> {
        let id = id.into_inner().id;
        let disk = self.disk.lock().await;
        let pieces = disk.newer.get(&id).or_else(|| disk.older.get(&id));
        let pieces = *pieces.ok_or_else(|| Status::not_found("no such order"))?;
        Ok(Response::new(Order { id, pieces }))
    }
}
