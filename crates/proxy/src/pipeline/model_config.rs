//! Requests a model's configuration from a KServe server, to learn whether the model takes batches
//! and how large they may be. `grpc.rs` triggers the request, and `learned/rows.rs` gets the
//! answer.

use std::{sync::Arc, time::Duration};

use ferry_policy::kserve;

use crate::{
    call::{Call, Cause, Failure, codes::Topic},
    learned::ConfigAnswer,
    upstream::RemoteClient,
};

const TIMEOUT: Duration = Duration::from_secs(5);

/// Requests the configuration of `call`'s model in the background, if a request is due. Uses the
/// credentials of `call`, which has just succeeded.
pub(super) fn ask_if_due(client: &RemoteClient, call: &Call) {
    let Some(knowledge) = call.knowledge() else {
        return;
    };
    if !knowledge
        .rows
        .as_ref()
        .is_some_and(|rows| rows.claim_config_request())
    {
        return;
    }
    let (knowledge, client, request) = (
        Arc::clone(knowledge),
        client.clone(),
        call.piece.message().clone(),
    );
    let headers = call
        .identity
        .as_ref()
        .map(|it| it.headers.clone())
        .unwrap_or_default();
    tokio::spawn(async move {
        let (service, _) = knowledge.subject.path.rsplit_once('/').unwrap_or_default();
        let path = format!("{service}/{}", kserve::CONFIG_METHOD);
        let answer = client.exchange(
            &path,
            headers,
            kserve::config_request(&request).into(),
            TIMEOUT,
        );
        let answer = match answer.await {
            Ok(replies) => kserve::max_rows(&replies.messages.concat(), &request)
                .map_or_else(ConfigAnswer::Unfit, |rows| {
                    rows.map_or(ConfigAnswer::NoBatchDimension, ConfigAnswer::Rows)
                }),
            Err(status) => of_failure(Failure::of(&status)),
        };
        if let Some(rows) = &knowledge.rows {
            rows.on_config(answer);
        }
    });
}

fn of_failure(failure: Failure<'_>) -> ConfigAnswer {
    match (failure.cause, failure.topic()) {
        (Some(Cause::Lost(_) | Cause::Refused | Cause::Unreachable), _) | (_, Topic::Time) => {
            ConfigAnswer::Lost
        }
        // Triton also returns UNAVAILABLE if it restricts the method to administrators.
        (_, Topic::Outage | Topic::Overload) => ConfigAnswer::Refused,
        (_, Topic::Feature) => ConfigAnswer::Absent,
        _ => ConfigAnswer::Failed,
    }
}
