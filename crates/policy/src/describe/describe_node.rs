//! Describes the settings of a cluster's node in words, so that a person can check its node file.
//! `ferry node --print-config` and `ferry check` use this.

use ferry_base::store_settings::{Pipeline, Runtime};

use super::line;
use crate::{
    sections::NodeFile,
    yaml::{show_duration, show_size},
};

/// Describes the node in `file`, as `ferry node --print-config` prints it.
///
/// The TLS files are not read.
#[must_use]
pub fn describe_node(file: &NodeFile) -> String {
    let mut text = String::new();
    let mut add_line = |name, what: &str| line(&mut text, name, what);
    add_line(
        "cluster",
        &format!("{}, as node {}", file.cluster, file.node),
    );
    add_line("data_dir", &file.data_dir.display().to_string());
    add_line("listen", &file.listen.to_string());
    let admin = file.admin.as_ref().map(|admin| admin.address.to_string());
    add_line("admin", admin.as_deref().unwrap_or("off"));
    add_line("peer", &peer(file));
    let members = file.members.iter();
    let members: Vec<_> = members
        .map(|(node, address)| format!("{node} at {address}"))
        .collect();
    add_line(
        "members",
        &match &members[..] {
            [] => "none: it waits to be added to a cluster".to_owned(),
            members => members.join(", "),
        },
    );
    let show = show_duration;
    let (heartbeat, min, max) = (
        file.timing.heartbeat,
        file.timing.election_min,
        file.timing.election_max,
    );
    add_line(
        "election",
        &format!(
            "once the leader was silent for {} to {}; it sends a heartbeat every {}",
            show(min),
            show(max),
            show(heartbeat)
        ),
    );
    add_line("groups", &groups(file));
    text
}

fn peer(file: &NodeFile) -> String {
    let tls = match &file.tls {
        None => "without TLS".to_owned(),
        Some(tls) => {
            let callers = match tls.verify_clients {
                true => "callers must present a certificate too",
                false => "callers need no certificate",
            };
            let (cert, ca) = (tls.cert.display(), tls.ca.display());
            format!("TLS by {cert}, trusting {ca}; {callers}")
        }
    };
    format!("{} ({tls})", file.peer)
}

fn groups(file: &NodeFile) -> String {
    let runtime = match file.runtime {
        Runtime::Shared => "one runtime",
        Runtime::Dedicated => "a thread each",
    };
    let pipeline = match file.pipeline {
        Pipeline::Full => "pipelined",
        Pipeline::Serial => "one proposal at a time",
    };
    let log = show_size(file.log_bytes_max);
    format!(
        "{}, {runtime}, {pipeline}; a snapshot once the log reaches {log}",
        file.groups
    )
}
