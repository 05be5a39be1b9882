//! A summary of the running proxy. `ferry proxy` logs it at startup, and `/policy` returns it for
//! the live page.

use std::{fmt, path::Path};

use ferry_policy::{Destination, Policy};
use serde::Serialize;

/// The proxy's version, policy file, listeners and upstream.
#[derive(Debug, Serialize)]
pub(crate) struct About {
    version: &'static str,
    commit: Option<&'static str>,
    policy: String,
    listeners: Vec<String>,
    upstream: String,
}

impl About {
    /// Summarizes a proxy that runs `policy` and listens at `listeners`. `file` is `None` for the
    /// built-in policy.
    pub(crate) fn of(policy: &Policy, file: Option<&Path>, listeners: Vec<String>) -> Self {
        let upstream = match &policy.upstream.destination {
            Destination::Embedded { data_dir, .. } => {
                format!("the store in {}", data_dir.display())
            }
            Destination::Remote { endpoints, .. } => {
                let all: Vec<_> = endpoints.iter().map(ToString::to_string).collect();
                all.join(", ")
            }
        };
        Self {
            version: env!("CARGO_PKG_VERSION"),
            commit: option_env!("FERRY_COMMIT").filter(|it| !it.is_empty()),
            policy: file.map_or("built in".into(), |file| file.display().to_string()),
            listeners,
            upstream,
        }
    }
}

impl fmt::Display for About {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (version, listeners) = (self.version, self.listeners.join(", "));
        let (policy, upstream) = (&self.policy, &self.upstream);
        write!(
            to,
            "ferry {version} starts; policy: {policy}; listeners: {listeners}; upstream: {upstream}"
        )?;
        self.commit
            .map_or(Ok(()), |commit| write!(to, "; commit: {commit}"))
    }
}
