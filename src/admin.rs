//! The admin HTTP server, which `stack` starts for a proxy or a node. It listens on the loopback by
//! default.
//!
//! It serves the live page at `/`, and `/metrics`, `/live`, `/ready` and `/debug/recent`. A process
//! with a store adds `/snapshot`, and a proxy adds the pages of [`Controls`].

mod about;
mod bypass;
mod clients;
mod controls;
mod host;
pub(crate) mod hot_key;
mod last_batch;
mod not_merging;
mod off_thread;
mod page;
mod plan;
mod scrape;

use std::{net::SocketAddr, sync::Arc};

use axum::{Json, Router, extract::State, http::StatusCode, routing::get};
use ferry_base::telemetry::Refusals;
use ferry_layers::internal::now;
use ferry_proxy::telemetry::{ListedBatch, Recent};
use prometheus::Registry;
use serde::Serialize;
use tokio::{net::TcpListener, sync::watch};

pub(crate) use self::{about::About, bypass::Bypassed, controls::Controls, plan::MethodCounts};
use self::{controls::CurrentToken, off_thread::off_thread};

/// The process's state and callbacks that the admin pages use.
pub(crate) struct AdminView {
    /// The registry that `/metrics` exports.
    pub(crate) registry: Registry,
    /// The recent batches that failed or were slow, for `/debug/recent`.
    pub(crate) recent: Arc<Recent>,
    /// Updates the gauges before a scrape.
    pub(crate) refresh: Box<dyn Fn() + Send + Sync>,
    /// Returns why the process is not ready for calls, or `None` if it is ready.
    pub(crate) not_ready: Box<dyn Fn() -> Option<String> + Send + Sync>,
    /// Returns the admin token that the restricted pages need, if one is configured.
    pub(crate) token: CurrentToken,
    /// Access to the proxy's policy and switches; `None` for a node.
    pub(crate) controls: Option<Arc<Controls>>,
    /// Counts the admin connections that could not be accepted.
    pub(crate) refusals: Arc<Refusals>,
    /// The store's pages, if this process has a store. They are restricted.
    pub(crate) store: Option<Router>,
}

/// A handle to the running admin server. Dropping it stops the server.
#[derive(Debug)]
pub(crate) struct Admin {
    address: SocketAddr,
    _stop: watch::Sender<()>,
}

impl Admin {
    /// Spawns the server on `listener`, which is bound to `address`.
    #[must_use]
    pub(crate) fn on((listener, address): (TcpListener, SocketAddr), view: AdminView) -> Self {
        let (controls, store) = (view.controls.clone(), view.store.clone());
        let (refusals, token) = (Arc::clone(&view.refusals), Arc::clone(&view.token));
        let saving = store.map(|pages| controls::guarded(pages, token.clone()));
        let pages = Router::new()
            .route("/metrics", off_thread(get(scrape::metrics)))
            .route("/live", get(|| async { "live\n" }))
            .route("/ready", get(ready))
            .route("/debug/recent", off_thread(get(recent)))
            .merge(page::routes())
            .with_state(Arc::new(view))
            .merge(controls.map_or_else(Router::new, |own| controls::pages(own, token.clone())))
            .merge(saving.unwrap_or_default());
        let pages = host::checked(pages, token);
        let (stop, stopped) = watch::channel(());
        tokio::spawn(clients::serve(listener, address, pages, refusals, stopped));
        Self {
            address,
            _stop: stop,
        }
    }

    /// Returns the address on which the server listens.
    #[must_use]
    pub(crate) fn local_addr(&self) -> SocketAddr {
        self.address
    }
}

/// The response body of `/debug/recent`.
#[derive(Serialize)]
struct RecentAnswer {
    batches: Vec<ListedBatch>,
}

async fn recent(State(view): State<Arc<AdminView>>) -> Json<RecentAnswer> {
    let batches = view.recent.listed(now());
    Json(RecentAnswer { batches })
}

async fn ready(State(view): State<Arc<AdminView>>) -> Result<&'static str, (StatusCode, String)> {
    match (view.not_ready)() {
        None => Ok("ready\n"),
        Some(why) => Err((
            StatusCode::SERVICE_UNAVAILABLE,
            format!("not ready: {why}\n"),
        )),
    }
}
