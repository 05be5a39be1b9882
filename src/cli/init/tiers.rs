//! `ferry init --gateway` and `--sidecar`: derive the policies of a gateway and its sidecars from
//! the policy of a single ferry.

use std::{path::Path, process::ExitCode};

use anyhow::{Context as _, Result};
use ferry_policy::{AddressOverrides, Source, Tiers};

use crate::cli::{
    print_result,
    service::{Described, Header},
    stderr::say,
};

const GATEWAY: &str = "\
# Written by `ferry init --gateway`: merges the batches of sidecars. See docs/deployment.md.
# Set `listen` to an address that the sidecars can reach. Paths are relative to this file.
# If the service routes calls by :authority, remove that from metadata.ignore.
";

const SIDECAR: &str = "\
# Written by `ferry init --sidecar`: sends batches to a gateway. See docs/deployment.md.
# Paths are relative to this file.
";

/// Prints the gateway's policy, derived from `file`. If `endpoint` is given, it replaces the file's
/// upstream.
pub(super) async fn gateway(
    file: &Path,
    endpoint: Option<&str>,
    headers: &[Header],
) -> Result<ExitCode> {
    let source = Source::new(file.to_owned(), AddressOverrides::default());
    let source = source.with_endpoints(Vec::from_iter(endpoint.map(str::to_owned)));
    let tiers = split(source, headers).await?;
    let yaml = tiers
        .gateway(endpoint)
        .context("the gateway's policy would be invalid")?;
    print_result(format!("{GATEWAY}{yaml}").as_bytes())?;
    for change in &tiers.changes {
        say(format_args!("note: {change}"));
    }
    say(format_args!(
        "Next, write the sidecars' policy: ferry init --sidecar {} --upstream GATEWAY_URL",
        file.display()
    ));
    Ok(ExitCode::SUCCESS)
}

/// Prints the policy of sidecars whose gateway is at `endpoint`.
pub(super) async fn sidecar(file: &Path, endpoint: &str, headers: &[Header]) -> Result<ExitCode> {
    let tiers = split(
        Source::new(file.to_owned(), AddressOverrides::default()),
        headers,
    )
    .await?;
    let yaml = tiers
        .sidecar(endpoint)
        .context("the sidecars' policy would be invalid")?;
    print_result(format!("{SIDECAR}{yaml}").as_bytes())?;
    Ok(ExitCode::SUCCESS)
}

async fn split(source: Source, headers: &[Header]) -> Result<Tiers> {
    let read = Described::read(source, headers).await?;
    Ok(Tiers::of(&read.policy, &read.source, &read.descriptors)?)
}
