//! Runs the admin pages whose work grows with the policy on a blocking thread, so that they do not
//! stall calls. A sidecar with one core has only one thread that serves calls.

use std::sync::Arc;

use axum::{
    extract::{Request, State},
    http::StatusCode,
    middleware::{self, Next},
    response::{IntoResponse, Response},
    routing::MethodRouter,
};
use tokio::{runtime::Handle, sync::Mutex, task::spawn_blocking};

/// Makes `page` answer on a blocking thread. A command, or a request that has begun, runs to its end
/// even if its client disconnects.
///
/// The page answers one request at a time. Otherwise its clients could take all blocking threads,
/// which decompression needs too.
pub(super) fn off_thread<S: Clone + Send + Sync + 'static>(
    page: MethodRouter<S>,
) -> MethodRouter<S> {
    page.route_layer(middleware::from_fn_with_state(Arc::default(), answer))
}

async fn answer(State(turn): State<Arc<Mutex<()>>>, request: Request, page: Next) -> Response {
    let is_command = !request.method().is_safe();
    let answering = async move {
        let turn = turn.lock_owned().await;
        let answered = spawn_blocking(move || {
            let _turn = turn;
            Handle::current().block_on(page.run(request))
        });
        answered.await
    };
    let answered = if is_command {
        tokio::spawn(answering).await.flatten()
    } else {
        answering.await
    };
    answered.unwrap_or_else(|error| {
        let why = format!("the request failed: {error}\n");
        (StatusCode::INTERNAL_SERVER_ERROR, why).into_response()
    })
}

#[cfg(test)]
mod tests {
    use std::{sync::mpsc, time::Duration};

    use axum::{
        body::Body,
        routing::{get, post},
    };
    use futures_util::FutureExt as _;
    use tokio::sync::{Notify, Semaphore};
    use tower::ServiceExt;

    use super::*;

    #[tokio::test]
    async fn other_tasks_run_while_a_page_works() {
        let (release, released) = mpsc::channel();
        let released = Arc::new(Mutex::new(released));
        let begun = Arc::new(Notify::new());
        let has_begun = Arc::clone(&begun);
        let page = off_thread(get(move || async move {
            begun.notify_one();
            // Blocks the thread, as a slow page would.
            match released.lock().await.recv_timeout(Duration::from_secs(20)) {
                Ok(()) => StatusCode::OK,
                Err(_) => StatusCode::REQUEST_TIMEOUT,
            }
        }));
        let response = tokio::spawn(page.oneshot(Request::new(Body::empty())));
        has_begun.notified().await;
        release.send(()).expect("the page waits");
        let Ok(response) = response.await.expect("it does not panic");
        assert_eq!(response.status(), StatusCode::OK);
    }

    #[tokio::test]
    async fn commands_run_although_their_clients_leave_before_their_turn() {
        let done = Arc::new(Semaphore::new(0));
        let counted = Arc::clone(&done);
        let page = off_thread(post(move || async move { counted.add_permits(1) }));
        for _ in 0..3 {
            let request = Request::post("/").body(Body::empty()).expect("it is valid");
            drop(page.clone().oneshot(request).now_or_never());
        }
        let all = tokio::time::timeout(Duration::from_secs(20), done.acquire_many(3));
        assert!(all.await.is_ok());
    }
}
