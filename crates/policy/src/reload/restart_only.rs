//! Finds changes to the settings that need a restart, so that a reload can reject them. These are
//! the sockets, their modes and whether they use TLS, the kind of upstream, and the embedded
//! groups' directory and settings.

use std::fmt;

use crate::{
    sections::{Destination, Listen, Policy},
    yaml::show_size,
};

/// Returns an error message, with both values, for each setting that differs and needs a restart.
pub(super) fn differences(old: &Policy, new: &Policy) -> Vec<String> {
    // If the kinds of upstream differ, `upstream` reports that, and `zip` drops the settings that
    // only one kind has.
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

/// Returns the name and the value of each setting in `policy` that needs a restart.
fn fixed(policy: &Policy) -> Vec<(&'static str, String)> {
    let name = |value: &dyn fmt::Debug| format!("{value:?}").to_lowercase();
    let admin = policy.admin.map(|address| address.to_string());
    let mut fixed = vec![
        ("listen", places(&policy.listen)),
        ("admin", admin.unwrap_or_else(|| "off".to_owned())),
    ];
    match &policy.upstream.destination {
        Destination::Remote { .. } => fixed.push(("upstream", "endpoints".to_owned())),
        Destination::Embedded {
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
    let places = listen.iter().map(|one| {
        let mode = one.mode.map(|mode| format!(" (mode {mode:04o})"));
        format!("{}{}{}", one.address, mode.unwrap_or_default(), tls(one))
    });
    let places: Vec<_> = places.collect();
    places.join(", ")
}
