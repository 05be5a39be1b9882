//! The policy and samples files that the setup commands share, such as `record` and `verify`. Also
//! builds the command lines that ferry suggests as next steps.

use std::{
    fmt::Write as _,
    path::{Path, PathBuf},
};

use anyhow::{Result, ensure};
use ferry_policy::{AddressOverrides, Source};

pub(super) const POLICY: &str = "policy.yaml";
pub(super) const SAMPLES: &str = "samples.jsonl";

/// The error for a missing default file, when no flag names another. It is treated as a usage
/// error.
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
    /// The samples file, with one JSON request on each line (default: samples.jsonl)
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
    /// Returns the flags that name `policy` and leave everything else at its default.
    pub(super) fn of(policy: &Path) -> Self {
        Self {
            policy: Some(policy.to_owned()),
            samples: None,
            file: None,
            upstream: None,
        }
    }

    /// Returns the `ferry proxy` command line for this policy. It names even the default file,
    /// because a bare `ferry proxy` refuses to start beside the built-in store's data.
    pub(super) fn proxy_command(&self) -> String {
        let mut line = "ferry proxy".to_owned();
        add_flag(&mut line, "--policy", self.policy().display());
        line
    }

    pub(super) fn policy(&self) -> &Path {
        self.policy.as_deref().unwrap_or(Path::new(POLICY))
    }

    /// Fails if no samples file is named and the default one is missing. The error says how to
    /// record samples.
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

    /// Returns the command line that runs the subcommand `name` with the same files and upstream.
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

/// Fails if the default policy file is missing. The error says how to create it.
pub(super) fn ensure_default_policy() -> Result<()> {
    ensure!(Path::new(POLICY).exists(), NoFile::Policy);
    Ok(())
}

/// Appends `flag` and `value` to the command `line`, and quotes the value for a shell if necessary.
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

/// Appends `-H 'name: VALUE'` to `line` for each header name. The real values may be secret, so the
/// user has to fill them in.
pub(super) fn add_headers(
    line: &mut String,
    names: impl IntoIterator<Item = impl std::fmt::Display>,
) {
    for name in names {
        add_flag(line, "-H", format_args!("{name}: VALUE"));
    }
}
