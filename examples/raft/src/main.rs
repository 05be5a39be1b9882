//! Puts ferry's two layers in front of an openraft group. Callers submit single sessions, and each
//! batch becomes one Raft proposal. `group.rs` stands in for the Raft group that your service
//! already has.
//!
//! Run it with `cargo run -p ferry-raft-example --example raft`.

#![allow(clippy::print_stdout)]

mod group;

use std::{num::NonZeroU32, sync::Arc, time::Duration};

use ferry_layers::{
    batch::{Batch, BatchLayer, Close, Coalesce, QueueSettings, Weight, WindowSettings, WithCause},
    limit::{LimitLayer, LimitSettings},
};
use tower::{BoxError, Service as _, ServiceBuilder, ServiceExt as _, util::BoxCloneSyncService};

use self::group::{CreateSessions, Created, Log, Session};

const CALLS: u64 = 1_000;

/// The batching service. Your server keeps one, and clones it for each call.
type CreateSession = BoxCloneSyncService<Session, Created, WithCause<Arc<BoxError>>>;

/// How sessions are batched.
struct Rules;

impl Coalesce<Session> for Rules {
    /// With several Raft groups, the partition would be the session's group.
    type Partition = ();

    fn partition(&self, _: &Session) {}

    fn weight(&self, session: &Session) -> Weight {
        Weight {
            entries: 1,
            bytes: session.state.len(),
            overhead: size_of::<Session>() as u32,
        }
    }

    /// Closes a batch at 100 sessions or after 5 ms. The limit holds it longer while the group is
    /// busy.
    fn window(&self, (): &()) -> WindowSettings {
        WindowSettings {
            max_entries: NonZeroU32::new(100).expect("100 is not zero"),
            linger: Duration::from_millis(5),
            close: Close::Fixed,
            ..WindowSettings::default()
        }
    }

    /// Lets calls wait long enough to outlast a leader election.
    fn queue(&self, (): &()) -> QueueSettings {
        QueueSettings {
            max_wait: Duration::from_secs(10),
            ..QueueSettings::default()
        }
    }
}

/// Returns whether this caller cancels its queued call, as every tenth caller does.
const fn gives_up(client_id: u64) -> bool {
    client_id.is_multiple_of(10)
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), BoxError> {
    let log = Log::default();
    let raft = group::start(log.clone()).await?;

    let layers = ServiceBuilder::new()
        .map_err(WithCause)
        .layer(BatchLayer::new(Arc::new(Rules)))
        .layer(LimitLayer::new(LimitSettings::default()))
        // All callers of a failed batch share its error.
        .map_err(Arc::new)
        .service_fn(move |batch: Batch<Session>| {
            let raft = raft.clone();
            async move {
                let sessions = Arc::unwrap_or_clone(batch.requests);
                let written = raft.client_write(CreateSessions(sessions)).await?;
                // The reply must hold one result per session, in the same order.
                Ok::<_, BoxError>(written.data)
            }
        });
    let mut create_session = CreateSession::new(layers);

    let mut calls = Vec::new();
    for client_id in 0..CALLS {
        let state = vec![0; 256];
        let service = create_session.ready().await?;
        calls.push((client_id, service.call(Session { client_id, state })));
    }
    // Dropping a call's future cancels the call. A gRPC server does this when the client
    // disconnects.
    calls.retain(|(client_id, _)| !gives_up(*client_id));
    let answered = calls.len();
    for (client_id, call) in calls {
        assert_eq!(call.await?.client_id, client_id, "each gets its own answer");
    }

    let proposals = log.proposals();
    let proposed = Vec::from_iter(proposals.iter().flat_map(|proposal| &proposal.0));
    let needless = proposed
        .iter()
        .filter(|session| gives_up(session.client_id))
        .count();
    let (made, cancelled) = (proposals.len(), CALLS as usize - answered);
    println!(
        "{answered} sessions took {made} proposals, which saved {}",
        answered - made
    );
    println!("{cancelled} calls were cancelled, and {needless} of them were proposed");
    assert_eq!((proposed.len(), needless), (answered, 0));
    assert!(made < answered / 10);

    // A gRPC handler would make its call like this, in a task of its own.
    let session = Session {
        client_id: 1,
        state: Vec::new(),
    };
    let handler = tokio::spawn(async move { create_session.clone().oneshot(session).await });
    assert!(!handler.await??.is_new);
    Ok(())
}
