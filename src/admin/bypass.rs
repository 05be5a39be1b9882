//! Handles `POST /bypass`, and describes an active bypass for the other admin pages. While the
//! bypass is on, ferry forwards calls without batching or the limit.

use axum::{
    extract::State,
    http::StatusCode,
    response::{IntoResponse, Response},
};
use ferry_policy::{Policy, StaysEnforced};

use super::controls::Shared;

/// The effect of an active bypass on the current policy.
#[derive(Debug)]
pub(crate) struct Bypassed {
    /// The method path of each rule that stays enforced during the bypass, with the reason.
    staying: Vec<(String, StaysEnforced)>,
    is_embedded: bool,
}

impl Bypassed {
    pub(crate) const fn new(policy: &Policy, staying: Vec<(String, StaysEnforced)>) -> Self {
        let is_embedded = policy.upstream.is_embedded();
        Self {
            staying,
            is_embedded,
        }
    }

    /// Returns whether the bypass forwards the calls of the method at `path`.
    pub(super) fn affects(&self, path: &str) -> bool {
        !self.is_embedded && self.staying.iter().all(|(own, _)| own != path)
    }

    /// Returns a line that describes the bypass, followed by one for each rule that stays enforced.
    pub(super) fn lines(&self) -> Vec<String> {
        let mut lines = vec![
            "The bypass is on: calls are forwarded without batching or the limit, until POST /bypass \
             with the body off, or a restart."
                .to_owned(),
        ];
        if self.is_embedded {
            lines[0] = "The bypass is on, and changes nothing for the embedded store.".to_owned();
        }
        for (path, why) in &self.staying {
            lines.push(format!("{}: stays enforced, because {why}", &path[1..]));
        }
        lines
    }
}

/// Handles `POST /bypass`, whose body is `on` or `off`.
pub(super) async fn switch(State(controls): State<Shared>, body: String) -> Response {
    let is_on = match body.trim() {
        "on" => true,
        "off" => false,
        _ => {
            let why = "the body must be on, which takes ferry out of the way, or off\n";
            return (StatusCode::UNPROCESSABLE_ENTITY, why).into_response();
        }
    };
    if let Err(error) = (controls.set_bypass)(is_on).await {
        let why = format!("the switch failed: {error}\n");
        return (StatusCode::INTERNAL_SERVER_ERROR, why).into_response();
    }
    let Some(bypassed) = (controls.bypass)(&controls.live.policy()) else {
        return "The bypass is off: the policy applies.\n".into_response();
    };
    let mut answer = bypassed.lines().join("\n") + "\n";
    if !bypassed.is_embedded {
        answer += "warning: a server that needs batches or the limit will now be overloaded\n";
    }
    answer.into_response()
}
