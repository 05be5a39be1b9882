//! How `init`, `check`, `verify` and `bench call` reach a service and learn its messages.

use std::{path::Path, sync::Arc};

use anyhow::{Context as _, Result, anyhow, bail};
use ferry_policy::{AddressOverrides, Descriptors, Policy, Source, Upstream};
use ferry_proxy::upstream::RemoteClient;
use http::{HeaderMap, HeaderName, HeaderValue};

/// One `--header`.
#[derive(Clone, Debug)]
pub(super) struct Header(pub(super) HeaderName, pub(super) HeaderValue);

/// Parses `name: value` or `name=value`.
pub(super) fn header(text: &str) -> Result<Header, String> {
    let (name, value) = text.split_once([':', '=']).unwrap_or_default();
    let both = name.trim().parse().ok().zip(value.trim().parse().ok());
    let header = both.map(|(name, value)| Header(name, value));
    header.ok_or_else(|| "must be NAME: VALUE, such as 'x-tenant: a'".into())
}

pub(super) fn headers(all: &[Header]) -> HeaderMap {
    all.iter().map(|it| (it.0.clone(), it.1.clone())).collect()
}

/// Runs a command that calls a service and keeps no log.
pub(super) fn block_on<T>(run: impl Future<Output = Result<T>>) -> Result<T> {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_all().build();
    runtime.context("cannot start the runtime")?.block_on(run)
}

/// A client of the upstream of `policy`.
pub(super) fn client(policy: &Policy) -> Result<RemoteClient> {
    let Upstream::Remote {
        endpoints,
        tls,
        connections,
    } = policy.upstream.clone()
    else {
        bail!("the policy has no endpoints; name a server with --upstream");
    };
    let proxy = policy.resolve().upstream.proxy.clone();
    Ok(RemoteClient::through(proxy, endpoints, tls, connections)?)
}

/// A policy that only names `endpoint` as its upstream, with `more` keys under that.
pub(super) fn policy_for(endpoint: &str, more: &str) -> Result<Policy> {
    let endpoint = quoted(endpoint);
    let yaml =
        format!("version: 1\nlisten: 0\nmethods: []\nupstream:\n  endpoints: [{endpoint}]\n{more}");
    let loaded = Source::new(Path::new("").into(), AddressOverrides::default()).load(&yaml);
    loaded.map_err(|all| anyhow!("{}", all.faults[0].what))
}

/// `text` as a YAML string in which nothing is expanded.
pub(super) fn quoted(text: &str) -> String {
    serde_json::Value::from(text.replace("${", "$${")).to_string()
}

/// The descriptor set that the upstream of `policy` gives to a caller with `more` headers.
pub(super) async fn reflect(policy: &Policy, more: &[Header]) -> Result<Arc<[u8]>> {
    let mut all = policy.reflection().headers.clone();
    all.extend(headers(more));
    let client = client(policy)?;
    match client.reflect(&all).await {
        Ok(set) => Ok(set),
        Err(error) => Err(with_cure(error.into(), policy, &client).await),
    }
}

/// Adds to the `error` of a `client` of this `policy` what to change, if TLS is the cause.
pub(super) async fn with_cure(
    error: anyhow::Error,
    policy: &Policy,
    client: &RemoteClient,
) -> anyhow::Error {
    if let Upstream::Remote { endpoints, .. } = &policy.upstream
        && let Some((endpoint, why)) = endpoints.first().zip(client.unreachable())
        && policy.resolve().upstream.proxy.is_none()
        && let Some(cure) = super::tls_hint::cure(
            &endpoint.to_string(),
            "",
            &why,
            super::tls_hint::Settings::Policy,
        )
        .await
    {
        return anyhow!("{error}. {cure}");
    }
    error
}

/// A policy with all of its methods, also those that wait for server reflection.
pub(super) struct Described {
    pub(super) policy: Policy,
    pub(super) source: Source,
    pub(super) descriptors: Descriptors,
}

impl Described {
    /// Reads `source`. Calls to server reflection carry these `headers` too.
    pub(super) async fn read(mut source: Source, headers: &[Header]) -> Result<Self> {
        let mut policy = source.read()?;
        let mut reflected = None;
        if policy.reflection().is_used {
            reflected = Some(reflect(&policy, headers).await?);
            source = source.with_reflected(reflected.clone());
            policy = source.read()?;
        }
        let descriptors = Descriptors::of(policy.descriptor_files(), reflected.as_deref());
        Ok(Self {
            descriptors: descriptors.map_err(anyhow::Error::msg)?,
            policy,
            source,
        })
    }
}
