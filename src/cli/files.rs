//! The files that the commands of a set-up share, and the command lines that name them.

use std::{
    fmt::Write as _,
    path::{Path, PathBuf},
};

use anyhow::{Result, ensure};
use ferry_policy::{AddressOverrides, Source};

pub(super) const POLICY: &str = "policy.yaml";
pub(super) const SAMPLES: &str = "samples.jsonl";

/// A file was not named, and the default one is missing. That is an error in the flags.
#[derive(Debug, thiserror::Error)]
pub(super) enum NoFile {
    #[error(
        "there is no {POLICY} here; write one with `ferry init --upstream URL --write`, or name one with --policy FILE"
    )]
    Policy,
    #[error(
        "there is no {SAMPLES} here; take samples from a client that calls {address} with `{record}`, or name a file with --samples"
    )]
    Samples { record: String, address: String },
}

/// The flags that `record` and `verify` have in common.
#[derive(Debug, clap::Args)]
pub(super) struct Files {
    /// The policy file (default: policy.yaml)
    #[arg(long, visible_alias = "config", value_name = "FILE")]
    pub(super) policy: Option<PathBuf>,
    /// The samples, one request in JSON a line (default: samples.jsonl)
    #[arg(long, value_name = "FILE")]
    pub(super) samples: Option<PathBuf>,
    /// The samples, as an alternative to --samples
    #[arg(value_name = "SAMPLES", conflicts_with = "samples")]
    pub(super) file: Option<PathBuf>,
    /// Call this staging server instead of the policy's upstream
    #[arg(long, value_name = "URL")]
    pub(super) upstream: Option<String>,
}

impl Files {
    /// The flags for this `policy`, with the default samples.
    pub(super) fn of(policy: &Path) -> Self {
        Self {
            policy: Some(policy.to_owned()),
            samples: None,
            file: None,
            upstream: None,
        }
    }

    /// A bare `ferry proxy` is the embedded store, so this always names the policy.
    pub(super) fn proxy_command(&self) -> String {
        let mut line = "ferry proxy".to_owned();
        add_flag(&mut line, "--policy", self.policy().display());
        line
    }

    pub(super) fn policy(&self) -> &Path {
        self.policy.as_deref().unwrap_or(Path::new(POLICY))
    }

    /// Says how to get the default samples, if they are meant and missing.
    pub(super) fn ensure_samples(&self, source: &Source) -> Result<()> {
        ensure!(
            self.samples.is_some() || self.file.is_some() || self.samples().exists(),
            NoFile::Samples {
                record: self.command("record"),
                address: ferry_verify::client_address(&source.read()?),
            }
        );
        Ok(())
    }

    pub(super) fn samples(&self) -> &Path {
        self.samples
            .as_deref()
            .or(self.file.as_deref())
            .unwrap_or(Path::new(SAMPLES))
    }

    pub(super) fn source(&self, overrides: AddressOverrides) -> Result<Source> {
        if self.policy.is_none() {
            ensure_default_policy()?;
        }
        Ok(Source::new(self.policy().to_owned(), overrides)
            .with_endpoints(Vec::from_iter(self.upstream.clone())))
    }

    /// The command of this `name` for the same files and server.
    pub(super) fn command(&self, name: &str) -> String {
        let mut line = format!("ferry {name}");
        if self.policy() != Path::new(POLICY) {
            add_flag(&mut line, "--policy", self.policy().display());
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

/// Says how to get the default policy file, if it is missing.
pub(super) fn ensure_default_policy() -> Result<()> {
    ensure!(Path::new(POLICY).exists(), NoFile::Policy);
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
