//! Declares and reads `upstream.connections`: how many connections each address gets, when they are
//! replaced, and whether they are pinged. Also reads `upstream.proxy`. Used by `upstream.rs`.

use std::{fmt, time::Duration};

use ferry_base::transport::EgressProxy;

use crate::yaml::{Found, Keys, Section, Takes::*, key, show_duration};

pub(super) static CONNECTIONS: Keys = Keys::new(&[
    // Few connections are needed, since most upstreams allow a hundred or more concurrent calls on
    // each.
    key("max", Count(1_024))
        .default("64")
        .example("8")
        .help("The most connections to one address."),
    key("min", Count(1_024))
        .default("1")
        .unset("one for each client, up to 16; with leader_hint, 1")
        .example("4")
        .help(
            "The fewest connections to one address, which share the calls.",
        ),
    key("max_age", Time("1s", "24h"))
        .unset("no limit")
        .example("5m")
        .help(
            "A connection is replaced after this time, give or take a tenth, so that a balancer can \
             use new replicas. Its calls go on.",
        ),
    key("keep_alive", Time("1s", "1h")).example("10s").help(
        "How often ferry sends a PING on a connection that carries calls; it closes the connection \
         if no answer comes within the same time, or if TCP stalls for 8s. Servers in Go close a \
         connection that sends more than one PING in 5m, and etcd one that sends more than one in \
         5s. Without this setting, ferry probes only after a new call or a client's keepalive PING, \
         and gives up after 30s.",
    ),
]);

/// The settings of the connections to one address of an upstream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Connections {
    /// The maximum number of connections.
    pub max: usize,
    /// The minimum number of connections that are kept open and share the calls.
    pub min: usize,
    /// The maximum number of connections that share the calls. ferry opens one for each client, up
    /// to this number.
    pub spread: usize,
    /// The age at which a connection is replaced, or `None` for no limit.
    pub max_age: Option<Duration>,
    /// The time from a connection's last answer to an HTTP/2 PING. The connection is closed if it
    /// then stays silent for the same time again.
    ///
    /// `None` by default, because a server may close a connection that sends it unexpected pings.
    /// ferry then probes a connection that is in use, and closes it after 30 s of silence.
    pub keep_alive: Option<Duration>,
}

/// The maximum number of connections to one address that ferry opens only so that a load balancer
/// can spread them over replicas.
const MAX_SPREAD: usize = 16;

impl Connections {
    /// Returns these settings for ferry's own calls, which share one connection of any age.
    #[must_use]
    pub const fn unpooled(self) -> Self {
        Self {
            min: 1,
            spread: 1,
            max_age: None,
            ..self
        }
    }
}

impl Default for Connections {
    fn default() -> Self {
        read(&Section::empty(&CONNECTIONS), false, &mut Found::default())
    }
}

impl fmt::Display for Connections {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "at most {} connections to each", self.max)?;
        match self.keep_alive {
            Some(every) => write!(f, ", with a PING on each every {}", show_duration(every)),
            None => Ok(()),
        }
    }
}

/// Reads the section. If `may_spread` is true and `min` is not set, clients are spread over up to
/// [`MAX_SPREAD`] connections.
pub(super) fn read(section: &Section<'_>, may_spread: bool, found: &mut Found) -> Connections {
    let max = section.count("max", found);
    let keep_alive = section.written_duration("keep_alive", found);
    let min = section.count("min", found);
    if min > max {
        let what = format!("{min}: must be at most max, which is {max}");
        section.fault::<()>("min", what, found);
    }
    let spreads = may_spread && section.node("min").is_none();
    Connections {
        max,
        min,
        spread: if spreads { MAX_SPREAD.min(max) } else { min },
        max_age: section.written_duration("max_age", found),
        keep_alive,
    }
}

/// Reads `upstream.proxy`. Error messages do not quote the value, which may contain a password.
pub(super) fn proxy(upstream: &Section<'_>, found: &mut Found) -> Option<EgressProxy> {
    let text = upstream.text("proxy", found)?;
    let proxy = match &*text.value {
        _ if upstream.node("embedded").is_some() => {
            Err("is for endpoints, not for embedded groups; leave it out".to_owned())
        }
        "environment" => EgressProxy::of_environment(),
        url => EgressProxy::at(url)
            .map(Some)
            .map_err(|why| format!("{why}, or the word environment")),
    };
    proxy.unwrap_or_else(|why| found.add(text.at, format!("upstream.proxy: {why}")))
}
