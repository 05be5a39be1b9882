//! What a reload cannot change, because it was fixed when ferry started: the sockets, whether
//! they use TLS, and the embedded groups with their directory and settings.

use std::fmt;

use crate::{
    sections::{Listen, Policy, Upstream},
    yaml::show_size,
};

/// A sentence with both values for every key that differs and cannot be changed.
pub(super) fn differences(old: &Policy, new: &Policy) -> Vec<String> {
    // Two kinds of upstream differ in `upstream`; what only one of them has is not compared.
    let pairs = fixed(old).into_iter().zip(fixed(new));
    let changed = pairs.filter(|(old, new)| old != new);
    let told = changed.map(|((_, old), (key, new))| {
        format!(
            "{key}: {new}: cannot change from {old} while ferry runs; change it back, or restart \
             ferry"
        )
    });
    told.collect()
}

/// The keys that are fixed, with their values in `policy`.
fn fixed(policy: &Policy) -> Vec<(&'static str, String)> {
    let name = |value: &dyn fmt::Debug| format!("{value:?}").to_lowercase();
    let admin = policy.admin.map(|address| address.to_string());
    let mut fixed = vec![
        ("listen", places(&policy.listen)),
        ("admin", admin.unwrap_or_else(|| "off".to_owned())),
    ];
    match &policy.upstream {
        Upstream::Remote { .. } => fixed.push(("upstream", "endpoints".to_owned())),
        Upstream::Embedded {
            data_dir,
            pipeline,
            groups,
            runtime,
            log_max,
        } => fixed.extend([
            ("upstream", "embedded".to_owned()),
            ("upstream.embedded.data_dir", data_dir.display().to_string()),
            ("upstream.embedded.groups", groups.to_string()),
            ("upstream.embedded.pipeline", name(pipeline)),
            ("upstream.embedded.runtime", name(runtime)),
            ("upstream.embedded.log_max", show_size(*log_max)),
        ]),
    }
    fixed
}

fn places(listen: &[Listen]) -> String {
    let tls = |listen: &Listen| if listen.tls.is_some() { " (TLS)" } else { "" };
    let places = listen
        .iter()
        .map(|one| format!("{}{}", one.address, tls(one)));
    let places: Vec<_> = places.collect();
    places.join(", ")
}
