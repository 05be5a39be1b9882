//! The files that the commands of a set-up share, and the command lines that name them.

use std::{
    fmt::Write as _,
    path::{Path, PathBuf},
};

use anyhow::{Result, ensure};
use ferry_policy::{AddressOverrides, Source};

pub(super) const POLICY: &str = "policy.yaml";
pub(super) const SAMPLES: &str = "samples.jsonl";

/// No policy was named, and the default one is missing. That is an error in the flags.
#[derive(Debug, thiserror::Error)]
#[error(
    "there is no {POLICY} here; write one with `ferry init --upstream URL --write`, or name a file with --policy"
)]
pub(super) struct NoPolicy;

/// The flags that `record` and `verify` have in common.
#[derive(Debug, clap::Args)]
pub(super) struct Files {
    /// The policy file
    #[arg(long, visible_alias = "config", value_name = "FILE", default_value = POLICY)]
    pub(super) policy: PathBuf,
    /// The samples, one request in JSON a line (default: samples.jsonl)
    #[arg(long, value_name = "FILE")]
    pub(super) samples: Option<PathBuf>,
    /// The same as --samples
    #[arg(value_name = "SAMPLES", conflicts_with = "samples")]
    pub(super) file: Option<PathBuf>,
    /// Call this staging server instead of the policy's upstream
    #[arg(long, value_name = "URL")]
    pub(super) upstream: Option<String>,
}

impl Files {
    /// That `policy`, with the default samples.
    pub(super) fn of(policy: &Path) -> Self {
        Self {
            policy: policy.to_owned(),
            samples: None,
            file: None,
            upstream: None,
        }
    }

    /// A bare `ferry proxy` is the embedded store, so this always names the policy.
    pub(super) fn proxy_command(&self) -> String {
        let mut line = "ferry proxy".to_owned();
        add_flag(&mut line, "--policy", self.policy.display());
        line
    }

    pub(super) fn samples(&self) -> &Path {
        self.samples
            .as_deref()
            .or(self.file.as_deref())
            .unwrap_or(Path::new(SAMPLES))
    }

    pub(super) fn source(&self, overrides: AddressOverrides) -> Result<Source> {
        ensure_policy(&self.policy)?;
        Ok(Source::new(self.policy.clone(), overrides)
            .with_endpoints(Vec::from_iter(self.upstream.clone())))
    }

    /// The command of this `name` for the same files and server.
    pub(super) fn command(&self, name: &str) -> String {
        let mut line = format!("ferry {name}");
        if self.policy != Path::new(POLICY) {
            add_flag(&mut line, "--policy", self.policy.display());
        }
        if self.samples() != SAMPLES {
            add_flag(&mut line, "--samples", self.samples().display());
        }
        if let Some(upstream) = &self.upstream {
            add_flag(&mut line, "--upstream", upstream);
        }
        line
    }
}

/// Says how to get the default policy file, if `policy` is that and is missing.
pub(super) fn ensure_policy(policy: &Path) -> Result<()> {
    ensure!(policy != POLICY || policy.exists(), NoPolicy);
    Ok(())
}

/// Adds a `flag` and its `value` to a command `line`, quoted for a shell.
pub(super) fn add_flag(line: &mut String, flag: &str, value: impl ToString) {
    let value = value.to_string();
    if value
        .chars()
        .all(|letter| letter.is_alphanumeric() || "-_./:=,@+".contains(letter))
    {
        _ = write!(line, " {flag} {value}");
    } else {
        _ = write!(line, " {flag} '{}'", value.replace('\'', r"'\''"));
    }
}

/// Adds `-H` for each of these headers. Their values may be secret, so the user fills them in.
pub(super) fn add_headers(
    line: &mut String,
    names: impl IntoIterator<Item = impl std::fmt::Display>,
) {
    for name in names {
        add_flag(line, "-H", format_args!("{name}: VALUE"));
    }
}
