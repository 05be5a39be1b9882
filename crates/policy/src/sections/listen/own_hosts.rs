//! Recognises an `:authority` that only says how a client reached ferry. The upstream gets its
//! endpoint's name instead. Any other host may select a tenant or a route, so ferry passes it on.

use std::{env, net::Ipv4Addr};

use ferry_base::transport::ListenAddress;
use http::uri::Authority;

use super::Listen;
use crate::yaml::At;

/// The environment variable that lists further names of ferry itself, separated by commas. The Helm
/// chart lists the names of the gateway's Service there.
const VARIABLE: &str = "FERRY_OWN_HOSTS";

/// Names below `localhost` are not among these, since `red.localhost` may name a tenant.
const LOOPBACK_NAMES: [&str; 4] = [
    "localhost",
    "localhost.localdomain",
    "ip6-localhost",
    "ip6-loopback",
];

/// The hosts that stand for ferry itself: loopback names, IP addresses, sockets' paths, and the
/// names in [`VARIABLE`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct OwnHosts {
    /// The listed names. A name may end in `*`.
    listed: Vec<String>,
    /// The file names of ferry's Unix sockets. A client may have mounted one in another folder.
    sockets: Vec<String>,
}

impl OwnHosts {
    pub(crate) fn of(listeners: &[At<Listen>]) -> Self {
        let names = env::var(VARIABLE).unwrap_or_default();
        let listed = names.split(',').map(|name| name.trim().to_owned());
        let sockets = listeners
            .iter()
            .filter_map(|listen| match &listen.value.address {
                ListenAddress::Unix(path) => path.file_name()?.to_str().map(str::to_owned),
                ListenAddress::Tcp(_) => None,
            });
        Self {
            listed: listed.collect(),
            sockets: sockets.collect(),
        }
    }

    pub(crate) fn contains(&self, authority: &Authority) -> bool {
        if is_usual_loopback(authority.as_str()) {
            return true;
        }
        let host = authority.host().trim_end_matches('.');
        let matches = |name: &str| match name.strip_suffix('*') {
            Some(prefix) => host
                .get(..prefix.len())
                .is_some_and(|start| start.eq_ignore_ascii_case(prefix)),
            None => host.eq_ignore_ascii_case(name),
        };
        is_address(host)
            || self.is_socket(host)
            || LOOPBACK_NAMES.into_iter().any(matches)
            || self.listed.iter().any(|name| matches(name))
    }

    /// Returns whether `host` is the path of a Unix socket, and not a name such as
    /// `services/orders`. The proxy has escaped `/` as `~2F`, and the `%2F` of gRPC's C core as
    /// `~252F`.
    fn is_socket(&self, host: &str) -> bool {
        let is_named = |socket: &String| {
            host.strip_suffix(socket.as_str()).is_some_and(|folder| {
                folder.is_empty() || folder.ends_with("~2F") || folder.ends_with("~252F")
            })
        };
        host.starts_with("~2F") || host.ends_with(".sock") || self.sockets.iter().any(is_named)
    }
}

/// Returns whether `authority` is `localhost` or `127.0.0.1`, with any port. Nearly every call to a
/// sidecar names one of these, and parsing the authority takes 1 to 2 % of a call's CPU time.
fn is_usual_loopback(authority: &str) -> bool {
    match authority.as_bytes().split_at_checked("localhost".len()) {
        Some((b"localhost" | b"127.0.0.1", [])) => true,
        Some((b"localhost" | b"127.0.0.1", [b':', port @ ..])) => {
            port.iter().all(u8::is_ascii_digit)
        }
        _ => false,
    }
}

/// Returns whether `host` is an IP address, or a list of addresses as gRPC's C core sends it. In a
/// list, the proxy has escaped `:` as `~3A`, and `[` as `~5B`.
fn is_address(host: &str) -> bool {
    // This runs for every call, and a search for several characters is costly to set up.
    let list = host.contains('~').then(|| host.split_once("~3A")).flatten();
    let first = list.map_or(host, |(first, _)| first);
    first.starts_with('[') || first.starts_with("~5B") || first.parse::<Ipv4Addr>().is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_ways_to_reach_ferry_are_its_own() {
        let own = OwnHosts {
            listed: vec!["gateway".into(), "gateway.shop.svc.*".into()],
            sockets: vec!["grpc".into()],
        };
        for host in [
            "localhost",
            "LocalHost.:1229",
            "127.0.0.1:1229",
            "10.1.2.3",
            "[::1]:1229",
            "127.0.0.1~3A1~2C127.0.0.1~3A2",
            "~2Frun~2Fferry",
            "run~252Fgrpc",
            "grpc",
            "ferry.sock",
            "gateway:1229",
            "gateway.shop.svc.cluster.local.:1229",
        ] {
            assert!(own.contains(&Authority::from_static(host)), "{host}");
        }
        for host in [
            "red.example",
            "orders:50051",
            "services~2Forders",
            "orders-grpc",
            "red.localhost:1229",
            "localhost.example",
            "localhost:1@red.example",
            "127.0.0.1.example",
            "gateway.example",
        ] {
            assert!(!own.contains(&Authority::from_static(host)), "{host}");
        }
    }
}
