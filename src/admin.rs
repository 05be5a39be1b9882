//! The admin address: the live page at `/`, `/metrics`, `/live`, `/ready`, `/snapshot` if this
//! process keeps data, and for a sidecar the pages of [`Controls`]. It is on the loopback by
//! default.

mod about;
mod bypass;
mod clients;
mod controls;
mod host;
pub(crate) mod hot_key;
mod last_batch;
mod not_merging;
mod page;
mod plan;
mod scrape;

use std::{net::SocketAddr, sync::Arc};

use axum::{Json, Router, extract::State, http::StatusCode, routing::get};
use ferry_base::telemetry::Refusals;
use ferry_layers::clock::now;
use ferry_proxy::telemetry::{ListedBatch, Recent};
use prometheus::Registry;
use serde::Serialize;
use tokio::{net::TcpListener, sync::watch};

use self::controls::IsToken;
pub(crate) use self::{about::About, bypass::Bypassed, controls::Controls, plan::MethodCounts};

/// What the admin pages have access to.
pub(crate) struct AdminView {
    /// All metrics.
    pub(crate) registry: Registry,
    /// The batches that failed or were slow.
    pub(crate) recent: Arc<Recent>,
    /// Updates the gauges before a scrape.
    pub(crate) refresh: Box<dyn Fn() + Send + Sync>,
    /// Why no call should be sent here now; `None` if calls may be sent.
    pub(crate) not_ready: Box<dyn Fn() -> Option<String> + Send + Sync>,
    /// Whether some bytes are the token, which callers from other machines need.
    pub(crate) is_token: IsToken,
    /// What else can be seen and changed; `None` for a node.
    pub(crate) controls: Option<Arc<Controls>>,
    /// Counts the clients that could not be let in.
    pub(crate) refusals: Arc<Refusals>,
    /// The pages of the store, if this process has one. They need the token.
    pub(crate) store: Option<Router>,
}

/// The admin server, until it is dropped.
#[derive(Debug)]
pub(crate) struct Admin {
    address: SocketAddr,
    _stop: watch::Sender<()>,
}

impl Admin {
    /// Serves on `listener`, which is bound to `address`.
    #[must_use]
    pub(crate) fn on((listener, address): (TcpListener, SocketAddr), view: AdminView) -> Self {
        let (controls, store) = (view.controls.clone(), view.store.clone());
        let (refusals, is_token) = (Arc::clone(&view.refusals), Arc::clone(&view.is_token));
        let saving = store.map(|pages| controls::guarded(pages, is_token.clone()));
        let pages = Router::new()
            .route("/metrics", get(scrape::metrics))
            .route("/live", get(|| async { "live\n" }))
            .route("/ready", get(ready))
            .route("/debug/recent", get(recent))
            .merge(page::routes())
            .with_state(Arc::new(view))
            .merge(controls.map_or_else(Router::new, |own| controls::pages(own, is_token.clone())))
            .merge(saving.unwrap_or_default());
        let pages = host::checked(pages, is_token);
        let (stop, stopped) = watch::channel(());
        tokio::spawn(clients::serve(listener, address, pages, refusals, stopped));
        Self {
            address,
            _stop: stop,
        }
    }

    /// The address it listens on.
    #[must_use]
    pub(crate) fn local_addr(&self) -> SocketAddr {
        self.address
    }
}

/// The answer of `/debug/recent`.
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
