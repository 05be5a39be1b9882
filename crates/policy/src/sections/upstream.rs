//! The `upstream` section: where batches go, and how many at once.

use std::{
    num::NonZeroU32,
    path::{Path, PathBuf},
    time::Duration,
};

use ferry_base::{
    store_settings::{GROUPS_MAX, Pipeline, Runtime},
    transport::Endpoint,
};
use ferry_layers::limit::{Algorithm, LimitSettings};
use regex::Regex;

use super::{
    client_tls,
    file::{TargetFile, UpstreamFile},
    listen::Listen,
    rules::Upstream,
};
use crate::{
    keys::LIMIT,
    yaml::{At, Found, Node, Section, Value},
};

const DATA_DIR: &str = "ferry-data";
pub(super) const BATCH_TIMEOUT: Duration = Duration::from_secs(10);
const LIMIT_MIN: u64 = 1;
const LIMIT_MAX: u64 = 256;
/// No upstream gains from more batches in flight, and far more of them would exhaust the
/// memory.
const LIMIT_BOUND: u64 = 65_536;
const TIMEOUT_BOUNDS: (Duration, Duration) =
    (Duration::from_millis(10), Duration::from_secs(3_600));

/// How a group proposes, by the names in a policy or node file.
pub(super) const PIPELINES: [(&str, Pipeline); 2] =
    [("full", Pipeline::Full), ("serial", Pipeline::Serial)];
/// The threads that the groups run on, by the same kind of names.
pub(super) const RUNTIMES: [(&str, Runtime); 2] = [
    ("shared", Runtime::Shared),
    ("dedicated", Runtime::Dedicated),
];

/// How large a group's log may grow before a snapshot is made: the default, the least and the
/// most. With less, ferry would do little but make snapshots.
pub(super) const LOG_BYTES: (u64, (u64, u64)) = (1 << 30, (1 << 20, 1 << 40));

/// Checks where batches go; `None` if that is invalid.
pub(crate) fn check(
    file: UpstreamFile,
    listen: &[At<Listen>],
    folder: &Path,
    found: &mut Found,
) -> Option<Upstream> {
    match file.target {
        TargetFile::Embedded(embedded) => embedded,
        TargetFile::Endpoints(endpoints) => endpoints
            .iter()
            .enumerate()
            .map(|(i, text)| {
                let endpoint = endpoint(text, i, listen, found)?;
                // The certificate is checked against the host, unless another name is given.
                if endpoint.is_secure()
                    && !file.tls.names_server()
                    && endpoint.server_name().is_none()
                {
                    let at = format_args!("upstream.endpoints[{i}]");
                    let what = "must name a DNS name or an IP address, for certificate \
                                verification; or name it as upstream.tls.server_name";
                    return text.fault(at, what, found);
                }
                Some(endpoint)
            })
            .collect::<Vec<_>>()
            .into_iter()
            .collect::<Option<Vec<_>>>()
            .map(|endpoints| {
                let secret = |to: &Endpoint| to.to_string().starts_with("https://");
                if let Some(at) = file.tls.at.filter(|_| !endpoints.iter().any(secret)) {
                    let what = "upstream.tls: has no effect, since no endpoint begins with \
                                https://, and calls would not be encrypted; write https://, or \
                                leave it out";
                    found.add::<()>(at, what);
                }
                Upstream::Remote {
                    endpoints,
                    tls: client_tls::check(file.tls, folder, found),
                    connections: file.connections,
                }
            }),
    }
}

/// Reads how long a batch may take.
pub(super) fn batch_timeout(upstream: &Section<'_>, found: &mut Found) -> Duration {
    let told = upstream.duration_in("batch_timeout", TIMEOUT_BOUNDS, found);
    told.unwrap_or(BATCH_TIMEOUT)
}

/// Reads the `embedded` section.
pub(super) fn embedded(section: &Section<'_>, found: &mut Found) -> Option<Upstream> {
    let groups = self::groups(section, found);
    let log_max = section.size_in("log_max", LOG_BYTES, found);
    let pipeline = section.choice("pipeline", &PIPELINES, found);
    let runtime = section.choice("runtime", &RUNTIMES, found);
    let data_dir = match section.text("data_dir", found) {
        Some(text) if text.value.is_empty() => {
            let what = format!("is empty; name a directory, or leave the key out for {DATA_DIR}");
            return found.add(text.at, format!("upstream.embedded.data_dir: {what}"));
        }
        Some(text) => text.value.into(),
        None => PathBuf::from(DATA_DIR),
    };
    Some(Upstream::Embedded {
        data_dir,
        pipeline: pipeline.map_or(Pipeline::default(), |pipeline| pipeline.value),
        groups,
        runtime: runtime.map_or(Runtime::default(), |runtime| runtime.value),
        log_max: log_max as u64,
    })
}

/// Checks the expression that finds the leader among the endpoints.
pub(crate) fn leader_hint(
    text: &At<String>,
    target: &TargetFile,
    found: &mut Found,
) -> Option<Regex> {
    let mut fault = |what: &str| found.add(text.at, format!("upstream.leader_hint: {what}"));
    if matches!(target, TargetFile::Embedded { .. }) {
        return fault("has no meaning beside embedded, which knows its leader; leave it out");
    }
    // A YAML block ends in a line break, which is not meant to be part of the status.
    match Regex::new(text.value.trim_end_matches('\n')) {
        Ok(hint) if hint.captures_len() < 2 => {
            fault("must have a group in parentheses, which is the leader's HOST:PORT; add one")
        }
        Ok(hint) => Some(hint),
        Err(error) => {
            let told = error.to_string();
            let last = told.lines().last().unwrap_or_default();
            fault(&format!("must be a regular expression: {last}"))
        }
    }
}

/// Reads how many Raft groups share the keys.
pub(super) fn groups(section: &Section<'_>, found: &mut Found) -> NonZeroU32 {
    let groups = section.count_to("groups", u64::from(GROUPS_MAX), found);
    NonZeroU32::new(groups.unwrap_or(1) as u32).expect("a count is 1 to GROUPS_MAX")
}

fn endpoint(
    text: &At<String>,
    i: usize,
    listen: &[At<Listen>],
    found: &mut Found,
) -> Option<Endpoint> {
    let value = &text.value;
    let mut fault = |what: &str| text.fault(format_args!("upstream.endpoints[{i}]"), what, found);
    if listen.iter().any(|own| own.value.is_at(value)) {
        return fault(
            "is where ferry itself listens: calls would loop; name the upstream's address",
        );
    }
    if let Some(path) = value.strip_prefix("unix:") {
        return match path {
            "" => fault("must name a socket, such as unix:/run/service.sock"),
            path => Some(Endpoint::Unix(path.into())),
        };
    }
    if let Some((_, after)) = value.split_once('$') {
        let name = after.split([':', '/', '.']).next().unwrap_or_default();
        return fault(&format!("${name} is no host name; write ${{{name}}}"));
    }
    let Ok(uri) = value.parse::<http::Uri>() else {
        return fault("must be a URL, such as http://127.0.0.1:1228");
    };
    if !matches!(uri.scheme_str(), Some("http" | "https")) {
        return fault("must begin with http://, https:// or unix:");
    }
    if uri.host().is_none_or(str::is_empty) {
        return fault("must name a host, such as http://127.0.0.1:1228");
    }
    if uri.port_u16().is_none_or(|port| port == 0) {
        return fault("must name a port from 1 to 65535, such as :1228");
    }
    if uri.path() != "/" || uri.query().is_some() || value.contains('@') {
        return fault("must have nothing but host and port");
    }
    Some(Endpoint::Url(uri))
}

/// Reads the `limit` section; `None` if it is invalid.
pub(super) fn limit(upstream: &Section<'_>, found: &mut Found) -> Option<LimitSettings> {
    let limit = upstream.part("limit", &LIMIT, found);
    let algorithms = Algorithm::ALL.iter();
    let algorithms = algorithms.map(|algorithm| (algorithm.name(), *algorithm));
    let algorithm = limit.choice("algorithm", &algorithms.collect::<Vec<_>>(), found);
    let algorithm = algorithm.map_or(Algorithm::Little, |algorithm| algorithm.value);
    let min = limit.count_to("min", LIMIT_BOUND, found);
    let max = limit.count_to("max", LIMIT_BOUND, found);
    let mut keys = ["max", "min", "algorithm"].into_iter();
    let place = keys.find_map(|key| limit.node(key));
    let at = place.map_or(limit.at, |node| node.at);
    let (min, max) = match (algorithm, min, max) {
        (Algorithm::Fixed, Some(one), None) | (Algorithm::Fixed, None, Some(one)) => (one, one),
        (Algorithm::Fixed, Some(min), Some(max)) if min == max => (min, max),
        (Algorithm::Fixed, Some(min), Some(max)) => {
            let what = format!(
                "upstream.limit: min {min}, max {max}: must be equal; a fixed limit never moves"
            );
            return found.add(at, what);
        }
        (Algorithm::Fixed, None, None) => {
            let what = "upstream.limit: fixed: must have a value; write max: 20 or so";
            return found.add(at, what);
        }
        (_, min, max) => (
            min.unwrap_or(LIMIT_MIN),
            max.unwrap_or_else(|| LIMIT_MAX.max(min.unwrap_or(0))),
        ),
    };
    if min > max {
        let what =
            format!("upstream.limit: min {min}: must be at most max, which is {max}; swap them");
        return found.add(at, what);
    }
    let bounded = |bound| u32::try_from(bound).expect("a limit is at most LIMIT_BOUND");
    Some(LimitSettings {
        algorithm,
        min: bounded(min),
        max: bounded(max),
    })
}

/// Puts `endpoints` in the place of the upstream that the file at `root` names, so that they are
/// checked like its own.
pub(crate) fn replace_endpoints(root: &mut Node, endpoints: &[String]) {
    let at = root.at;
    let Value::Map(top) = &mut root.value else {
        return;
    };
    let key = |name: &str| At {
        value: name.to_owned(),
        at,
    };
    let node = |value| At { value, at };
    if top.iter().all(|(key, _)| key.value != "upstream") {
        top.push((key("upstream"), node(Value::Map(Vec::new()))));
    }
    for (_, upstream) in top.iter_mut().filter(|(key, _)| key.value == "upstream") {
        if matches!(upstream.value, Value::Null | Value::Text(_)) {
            upstream.value = Value::Map(Vec::new());
        }
        if let Value::Map(keys) = &mut upstream.value {
            keys.retain(|(key, _)| !matches!(&*key.value, "endpoints" | "embedded"));
            let list = endpoints.iter().map(|url| node(Value::Text(url.clone())));
            keys.push((key("endpoints"), node(Value::List(list.collect()))));
        }
    }
}
