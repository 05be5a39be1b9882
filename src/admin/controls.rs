//! The admin pages that only a proxy has, and the access check for restricted pages. `/policy` and
//! `/plan` show the policy. POST requests to `/reload`, `/drain`, `/log-level`, `/mode` and
//! `/bypass` change what ferry does.
//!
//! If an admin token is configured, every restricted request needs it. Otherwise only clients on
//! this machine may make one. A web page could make a local browser send it, so a request with an
//! `origin` header is refused then. So is one that came through an HTTP proxy.

use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    sync::Arc,
};

use axum::{
    Json, Router,
    extract::{ConnectInfo, Request, State},
    http::{HeaderMap, StatusCode, header},
    middleware::{self, Next},
    response::{IntoResponse, Response},
    routing::{get, post},
};
use ferry_base::telemetry::log;
use ferry_policy as policy;
use ferry_policy::{Mode, Policy, ReloadCause, ReloadablePolicy, Secret};
use ferry_proxy::telemetry::{Incident, SeparatingKey, UnsentReport};
use tokio::{sync::Notify, task::JoinHandle};

use super::{
    About,
    bypass::{self, Bypassed},
    off_thread::off_thread,
    plan::{self, MethodCounts},
};

/// The state and callbacks through which these pages inspect and control a proxy.
pub(crate) struct Controls {
    pub(crate) live: Arc<ReloadablePolicy>,
    /// Notified to make the process stop accepting calls, drain and exit.
    pub(crate) drain_asked: Arc<Notify>,
    /// The addresses on which the proxy accepts calls.
    pub(crate) listeners: Vec<String>,
    /// Returns the metadata keys that have kept calls from merging.
    pub(crate) separating: Box<dyn Fn() -> Vec<SeparatingKey> + Send + Sync>,
    /// Returns reports of the calls that ended unsent while waiting for the limit.
    pub(crate) unsent: Box<dyn Fn() -> Vec<UnsentReport> + Send + Sync>,
    /// Returns the causes for which calls are currently failing.
    pub(crate) incidents: Box<dyn Fn() -> Vec<Incident> + Send + Sync>,
    /// Returns the statistics of the method with the given path.
    pub(crate) counts: Box<dyn Fn(&str) -> MethodCounts + Send + Sync>,
    /// Switches the bypass on or off, in a task whose handle it returns.
    pub(crate) set_bypass: Box<dyn Fn(bool) -> JoinHandle<()> + Send + Sync>,
    pub(crate) bypass: BypassUnder,
}

impl Controls {
    /// Returns whether the client at `caller` may use the restricted pages.
    pub(super) fn admits(&self, caller: SocketAddr, headers: &HeaderMap) -> bool {
        let token = Token::of(self.live.policy().admin_token.as_ref(), headers);
        refusal(caller.ip(), headers, token).is_none()
    }
}

/// Returns the effect of the bypass on the given policy, or `None` if the bypass is off.
type BypassUnder = Box<dyn Fn(&Policy) -> Option<Bypassed> + Send + Sync>;

pub(super) type Shared = Arc<Controls>;

/// Returns the admin token in force, if one is configured.
pub(super) type CurrentToken = Arc<dyn Fn() -> Option<Secret> + Send + Sync>;

/// How a request stands to the admin token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Token {
    NotConfigured,
    /// The request has no token, or a wrong one.
    Missing,
    Presented,
}

impl Token {
    pub(super) fn of(configured: Option<&Secret>, headers: &HeaderMap) -> Self {
        match (configured, bearer(headers)) {
            (None, _) => Self::NotConfigured,
            (Some(secret), Some(presented)) if secret.is(presented) => Self::Presented,
            (Some(_), _) => Self::Missing,
        }
    }
}

/// Returns the router for this module's pages. The pages that change something are [`guarded`].
pub(super) fn pages(controls: Shared, token: CurrentToken) -> Router {
    let changing = Router::new()
        .route("/reload", off_thread(post(reload)))
        .route("/drain", post(drain))
        .route("/log-level", post(log_level))
        .route("/mode", off_thread(post(mode)))
        .route("/bypass", off_thread(post(bypass::switch)))
        .with_state(Arc::clone(&controls));
    Router::new()
        .route("/policy", off_thread(get(in_force)))
        .route("/plan", off_thread(get(plan::plan)))
        .with_state(controls)
        .merge(guarded(changing, token))
}

/// Restricts `pages` to clients with the token or, if none is configured, on this machine.
pub(super) fn guarded(pages: Router, token: CurrentToken) -> Router {
    pages.layer(middleware::from_fn_with_state(token, guard))
}

/// Handles `/policy`: returns a summary of the proxy, the current policy and the results of recent
/// reloads.
async fn in_force(State(controls): State<Shared>) -> Json<serde_json::Value> {
    let (live, in_force) = (&controls.live, controls.live.policy());
    Json(serde_json::json!({
        "about": About::of(&in_force, live.path(), controls.listeners.clone()),
        "policy": policy::describe(&in_force),
        "reloads": controls.live.recent(),
    }))
}

async fn reload(State(controls): State<Shared>) -> Response {
    let reload = controls.live.reload(ReloadCause::Request).await;
    if reload.accepted {
        return "reloaded\n".into_response();
    }
    let told = format!(
        "not reloaded, and the old policy stays in force:\n{}\n",
        reload.faults.join("\n")
    );
    (StatusCode::UNPROCESSABLE_ENTITY, told).into_response()
}

async fn drain(State(controls): State<Shared>) -> &'static str {
    controls.drain_asked.notify_one();
    "draining\n"
}

/// Handles `POST /mode`, whose body is a method and a mode, such as `package.Service/Method off`.
/// The method may omit its service. The mode holds until the text of the policy file changes.
async fn mode(State(controls): State<Shared>, told: String) -> Response {
    let mut words = told.split_whitespace();
    let (Some(selector), Some(name), None) = (words.next(), words.next(), words.next()) else {
        let what = "must be a method and its mode, such as: package.Service/Method off\n";
        return (StatusCode::UNPROCESSABLE_ENTITY, what).into_response();
    };
    let Some(mode) = Mode::of_name(name) else {
        let names = Mode::ALL.map(|(name, _)| name).join(", ");
        let why = format!("mode \"{name}\": must be one of {names}\n");
        return (StatusCode::UNPROCESSABLE_ENTITY, why).into_response();
    };
    let selector = match controls.live.selector_named(selector) {
        Ok(selector) => selector,
        Err(why) => return (StatusCode::UNPROCESSABLE_ENTITY, format!("{why}\n")).into_response(),
    };
    match controls.live.switch(&selector, mode).await {
        Ok(()) => {
            let in_force = controls.live.policy();
            let rule = in_force
                .methods
                .iter()
                .find(|rule| rule.path[1..] == selector);
            let mut answer = format!("{selector}: mode {name}, until the policy's file changes\n");
            for warning in rule
                .iter()
                .flat_map(|rule| policy::mode_warnings(&in_force.resolve(), rule))
            {
                answer += &format!("warning: {warning}\n");
            }
            let bypassed = (controls.bypass)(&in_force);
            if bypassed
                .zip(rule)
                .is_some_and(|(bypassed, rule)| bypassed.affects(&rule.path))
            {
                answer += "warning: the bypass is on, so its calls are forwarded until that ends\n";
            }
            answer.into_response()
        }
        Err(why) => (StatusCode::UNPROCESSABLE_ENTITY, format!("{why}\n")).into_response(),
    }
}

async fn log_level(filter: String) -> Response {
    match log::set_filter(filter.trim()) {
        Ok(()) => format!("logging {}\n", filter.trim()).into_response(),
        Err(why) => (StatusCode::UNPROCESSABLE_ENTITY, format!("filter {why}\n")).into_response(),
    }
}

async fn guard(
    State(current): State<CurrentToken>,
    ConnectInfo(caller): ConnectInfo<SocketAddr>,
    request: Request,
    next: Next,
) -> Response {
    let token = Token::of(current().as_ref(), request.headers());
    match refusal(caller.ip(), request.headers(), token) {
        None => next.run(request).await,
        Some(why) => (StatusCode::FORBIDDEN, format!("{why}\n")).into_response(),
    }
}

/// Returns why the client may not use a restricted page, or `None` if it may.
fn refusal(caller: IpAddr, headers: &HeaderMap, token: Token) -> Option<&'static str> {
    match token {
        Token::Presented => return None,
        Token::Missing => {
            return Some(
                "this request lacks the admin token: send it with `authorization: Bearer` and the \
                 token in admin.token_file",
            );
        }
        Token::NotConfigured => {}
    }
    if headers.contains_key(header::ORIGIN) {
        return Some(
            "this request was sent by a web page: send it from a program, or with the token",
        );
    }
    if FORWARDED.iter().any(|name| headers.contains_key(*name)) {
        return Some(
            "this request came through a proxy: send it directly, or with `authorization: Bearer` \
             and the token in admin.token_file",
        );
    }
    // An IPv6 socket reports an IPv4 client by a mapped address, hence `to_canonical`. The rest of
    // 127.0.0.0/8 is not trusted: Istio's sidecar forwards traffic from other machines with the
    // source address 127.0.0.6.
    let own = [Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()];
    (!own.contains(&caller.to_canonical())).then_some(
        "this request did not come from this machine's own 127.0.0.1 or ::1: send it from there, \
         or with `authorization: Bearer` and the token in admin.token_file",
    )
}

/// Headers that an HTTP proxy adds to the requests that it forwards.
const FORWARDED: [&str; 3] = ["forwarded", "x-forwarded-for", "via"];

/// The prefix of the token in the `authorization` header. It is matched case-insensitively.
const BEARER: &[u8] = b"Bearer ";

/// Returns the bearer token from the `authorization` header, if there is one.
fn bearer(headers: &HeaderMap) -> Option<&[u8]> {
    let told = headers.get(header::AUTHORIZATION)?.as_bytes();
    let (scheme, token) = told.split_at_checked(BEARER.len())?;
    scheme.eq_ignore_ascii_case(BEARER).then_some(token)
}

#[cfg(test)]
mod tests {
    use axum::http::{HeaderName, HeaderValue};

    use super::*;

    #[test]
    fn nobody_from_elsewhere_changes_anything_without_the_token() {
        let (here, mapped, elsewhere) = ("127.0.0.1", "::ffff:127.0.0.1", "192.0.2.7");
        let refused = |caller: &str, headers: &HeaderMap, token| {
            let caller = caller.parse().expect("an address");
            refusal(caller, headers, token).is_some()
        };
        let none = HeaderMap::new();
        assert!(refused(here, &none, Token::Missing));
        assert!(!refused(here, &none, Token::Presented));
        assert!(!refused(here, &none, Token::NotConfigured));
        assert!(!refused(mapped, &none, Token::NotConfigured));
        assert!(!refused("::1", &none, Token::NotConfigured));
        assert!(refused(elsewhere, &none, Token::NotConfigured));
        assert!(
            refused("127.0.0.6", &none, Token::NotConfigured),
            "a mesh passed it on"
        );
        assert!(!refused(elsewhere, &none, Token::Presented));
        let page = HeaderMap::from_iter([(header::ORIGIN, HeaderValue::from_static("null"))]);
        assert!(
            refused(here, &page, Token::NotConfigured),
            "a page that a browser shows"
        );
        let from = HeaderValue::from_static("203.0.113.9");
        let passed_on = HeaderMap::from_iter([(HeaderName::from_static("x-forwarded-for"), from)]);
        assert!(
            refused(here, &passed_on, Token::NotConfigured),
            "a proxy passed it on"
        );
        assert!(!refused(here, &passed_on, Token::Presented));
    }

    #[test]
    fn a_token_is_read_from_the_authorization() {
        let told = |value| {
            let value = HeaderValue::from_static(value);
            HeaderMap::from_iter([(header::AUTHORIZATION, value)])
        };
        assert_eq!(bearer(&told("Bearer secret")), Some(&b"secret"[..]));
        assert_eq!(bearer(&told("bearer Secret")), Some(&b"Secret"[..]));
        assert_eq!(bearer(&told("Basic secret")), None);
        assert_eq!(bearer(&told("Bear")), None);
        assert_eq!(bearer(&HeaderMap::new()), None);
    }
}
