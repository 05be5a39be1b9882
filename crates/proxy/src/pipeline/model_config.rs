//! Asks a model server whether a model takes batches.

use std::{sync::Arc, time::Duration};

use ferry_policy::kserve;
use tonic::Code;

use crate::{
    call::Call,
    upstream::{RemoteClient, pool::is_connection_lost},
};

const TIMEOUT: Duration = Duration::from_secs(5);
/// The pause after an attempt that may succeed later.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// Asks for the model of a `call` that has succeeded, with its credentials, unless that is known.
pub(super) fn ask_once(client: &RemoteClient, call: &Call) {
    let Some(breaker) = call.breaker().filter(|it| it.takes_config()) else {
        return;
    };
    let (breaker, client, request) = (
        Arc::clone(breaker),
        client.clone(),
        call.piece.message().clone(),
    );
    let headers = call
        .identity
        .as_ref()
        .map(|it| it.headers.clone())
        .unwrap_or_default();
    tokio::spawn(async move {
        let (service, _) = breaker.subject.path.rsplit_once('/').unwrap_or_default();
        let path = format!("{service}/{}", kserve::CONFIG_METHOD);
        let answer = client.exchange(
            &path,
            headers,
            kserve::config_request(&request).into(),
            TIMEOUT,
        );
        let code = |status| {
            if is_connection_lost(&status) {
                Code::Unavailable
            } else {
                status.code()
            }
        };
        let max_rows = match answer.await.map_err(code) {
            Ok(replies) => Some(kserve::max_rows(&replies.messages.concat(), &request)),
            Err(Code::Unavailable | Code::DeadlineExceeded | Code::ResourceExhausted) => {
                tokio::time::sleep(RETRY_AFTER).await;
                None
            }
            // The server does not offer it.
            Err(_) => Some(Ok(u32::MAX)),
        };
        breaker.on_config(max_rows);
    });
}
