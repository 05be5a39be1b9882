//! Keeps log filters working that name modules under `ferry::`, such as `ferry::raft`. That code
//! lives in other crates and logs under those crates' names, so such filters are translated.

/// For each module that logs, its name after `ferry::` in a filter, and its actual log target.
#[rustfmt::skip]
const TARGETS: &[(&str, &str)] = &[
    ("accept::connection", "ferry_proxy::accept::connection"),
    ("accept::http1", "ferry_proxy::accept::connection::http1"),
    ("accept::observe", "ferry_proxy::accept::request::shadows"),
    ("policy::reload", "ferry_policy::reload"),
    ("raft::backup", "ferry_store::state::checkpoint"),
    ("raft::crash_point", "ferry_store::disk::crash_point"),
    ("raft::database", "ferry_store::disk::database"),
    ("raft::file_owner", "ferry_store::disk::file_owner"),
    ("raft::founding", "ferry_store::cluster::founding"),
    ("raft::leader_watch", "ferry_store::leadership::leader_watch"),
    ("raft::log_recovery", "ferry_store::log::log_recovery"),
    ("raft::log_writer", "ferry_store::log::log_writer"),
    ("raft::member", "ferry_store::cluster::member"),
    ("raft::membership", "ferry_store::group::membership"),
    ("raft::membership_state", "ferry_store::leadership::membership_state"),
    ("raft::network::lost_entries", "ferry_store::network::lost_entries"),
    ("raft::network::peers", "ferry_store::network::peers"),
    ("raft::network::server", "ferry_store::cluster::server"),
    ("raft::network::snapshot_sender", "ferry_store::network::snapshot_sender"),
    ("raft::network::tls", "ferry_store::network::tls"),
    ("raft::snapshot", "ferry_store::snapshot"),
    ("raft::state_machine", "ferry_store::state_machine"),
    ("telemetry::access_log", "ferry_proxy::call::access_log"),
    ("telemetry::exporter", "ferry_proxy::telemetry::exporter"),
    ("telemetry::failure_log", "ferry_proxy::telemetry::failure_log"),
    ("telemetry::recent", "ferry_proxy::telemetry::recent"),
    ("telemetry::refusals", "ferry_base::telemetry::refusals"),
    ("telemetry::traces", "ferry_proxy::telemetry::traces"),
    ("transport::expiry", "ferry_base::transport::certificate"),
    ("transport::tls", "ferry_base::transport::tls"),
    ("upstream::address_set", "ferry_proxy::upstream::pool::address_set"),
    ("upstream::connection", "ferry_proxy::upstream::pool::connection"),
    ("upstream::connection_pool", "ferry_proxy::upstream::pool::connection_pool"),
    ("upstream::connection_pool::uploads", "ferry_proxy::upstream::pool::connection_pool::uploads"),
    ("upstream::keep_alive", "ferry_proxy::upstream::pool::keep_alive"),
    ("upstream::leader", "ferry_proxy::upstream::leader"),
];

/// Returns `filter` with a directive appended for each target that its `ferry::` directives cover.
/// For example, `ferry::policy=debug` gains `ferry_policy::reload=debug`.
pub(super) fn translated(filter: &str) -> String {
    let mut named: Vec<_> = filter
        .split(',')
        .filter_map(|directive| {
            let directive = directive.trim().strip_prefix("ferry::")?;
            Some(directive.split_at(directive.find(['[', '=']).unwrap_or(directive.len())))
        })
        .collect();
    // Of two directives for one target, the later wins, so put the more specific names last.
    named.sort_by_key(|(name, _)| name.len());
    let added = named.into_iter().flat_map(|(name, rest)| {
        let targets = TARGETS
            .iter()
            .filter(move |(known, _)| known.starts_with(name));
        targets.map(move |(_, target)| format!(",{target}{rest}"))
    });
    std::iter::once(filter.to_owned()).chain(added).collect()
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use tracing::{Level, enabled};
    use tracing_subscriber::{EnvFilter, layer::SubscriberExt as _};

    use super::*;

    #[test]
    fn every_target_is_a_module() {
        for (_, target) in TARGETS {
            let (name, module) = target.split_once("::").unwrap();
            let folder = name.replace("ferry_", "").replace("layers", "core");
            let path = format!("crates/{folder}/src/{}", module.replace("::", "/"));
            let exists = |end| Path::new(&format!("{path}{end}")).exists();
            assert!(exists(".rs") || exists("/mod.rs"), "{target}");
        }
    }

    #[test]
    fn the_most_specific_directive_counts_under_the_new_target() {
        let filter = translated("warn,ferry::raft::network=error,ferry::raft=debug");
        let subscriber = tracing_subscriber::registry().with(EnvFilter::new(filter));
        tracing::subscriber::with_default(subscriber, || {
            assert!(enabled!(target: "ferry_store::cluster::founding", Level::DEBUG));
            assert!(!enabled!(target: "ferry_store::cluster::server", Level::WARN));
            assert!(!enabled!(target: "ferry_proxy::upstream::leader", Level::INFO));
        });
    }
}
