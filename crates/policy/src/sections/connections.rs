//! The `connections` section of an upstream: how many connections there may be to one address,
//! whether they are pinged, and the proxy that they go through.

use std::{fmt, time::Duration};

use ferry_base::transport::EgressProxy;

use crate::{
    keys::CONNECTIONS,
    yaml::{Found, Section, show_duration},
};

/// A connection takes as many calls at once as the upstream allows, which is mostly a hundred
/// or more.
const MOST: u64 = 1_024;
const KEEP_ALIVE_BOUNDS: (Duration, Duration) =
    (Duration::from_secs(1), Duration::from_secs(3_600));

/// The bounds of the connections to one address of an upstream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Connections {
    /// The most connections.
    pub max: usize,
    /// A connection is pinged over HTTP/2 this long after its last answer, and closed if it
    /// does not answer for as long again.
    ///
    /// `None` by default, because a server that did not ask for pings may close a connection
    /// over them. A connection in use is then closed after 30 s of silence in spite of probes.
    pub keep_alive: Option<Duration>,
}

impl Default for Connections {
    fn default() -> Self {
        Self {
            max: 64,
            keep_alive: None,
        }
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

/// Reads the `connections` section of `upstream`; the defaults if it has none.
pub(super) fn read(upstream: &Section<'_>, found: &mut Found) -> Connections {
    let section = upstream.part("connections", &CONNECTIONS, found);
    let max = section.count_to("max", MOST, found);
    Connections {
        max: max.map_or(Connections::default().max, |max| max as usize),
        keep_alive: section.duration_in("keep_alive", KEEP_ALIVE_BOUNDS, found),
    }
}

/// Reads `upstream.proxy`. Its faults do not repeat the value, which may hold a password.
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
