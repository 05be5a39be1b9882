//! Runs a sidecar inside the test's process, on free ports. It is assembled like the binary's, but
//! the test can access its `Stack` directly.

use std::{net::SocketAddr, path::Path};

use ferry::{
    internal::{StackExt as _, open_groups},
    stack::Stack,
};
use ferry_policy::{AddressOverrides, Destination, Listen, Policy, Source};
use ferry_proxy::telemetry::Metrics;
use tempfile::TempDir;

use super::{WITHIN, admin, client::Line, policies, until};

/// A rule for CreateSession like that of the shipped policies, but with a long `max_wait`, so that
/// a call can stay queued for as long as a test needs.
pub(crate) const METHODS: &str = "
metadata: {ignore: [], other: alone, call_ids: [x-request-id]}
methods:
  - selector: meta.service.mqtt.MqttService/CreateSession
    batched_field: sessions
    lift:
      from: OldCreateSession
      fields: {client_id: client_id, session: session}
    entry_key: [client_id]
    apart_by: []
    require: [client_id, session]
    queue: {max_wait: 50s, max_bytes: 64MiB}
";

/// A running sidecar.
pub(crate) struct Served {
    pub(crate) stack: Stack,
    /// The Raft groups of the embedded store, if there is one.
    #[cfg(feature = "store")]
    pub(crate) groups: Option<ferry_store::Groups>,
    _home: Option<TempDir>,
}

impl Served {
    /// Starts a sidecar with an embedded store of one group.
    pub(crate) async fn embedded() -> Self {
        Self::embedded_with("").await
    }

    /// Starts a sidecar with an embedded store. `more` is appended to the policy's `embedded`
    /// mapping, for example `, groups: 4`.
    pub(crate) async fn embedded_with(more: &str) -> Self {
        Self::embedded_by(more, |_| {}).await
    }

    /// Starts a sidecar like `embedded_with`, after `change` has modified the loaded policy.
    pub(crate) async fn embedded_by(more: &str, change: impl FnOnce(&mut Policy)) -> Self {
        let home = tempfile::tempdir().expect("a temporary directory can be made");
        let data_dir = home.path().join("ferry-data");
        let embedded = format!("embedded: {{data_dir: {}{more}}}", data_dir.display());
        let upstream = format!("  {embedded}\n  batch_timeout: 100s");
        let mut policy = policy(&upstream);
        change(&mut policy);
        Self::over_groups_in(home, policy).await
    }

    /// Starts a sidecar with an embedded store of one group, and `guards` as the content of the
    /// policy's `guards` mapping.
    pub(crate) async fn embedded_guarded(guards: &str) -> Self {
        let home = tempfile::tempdir().expect("a temporary directory can be made");
        let data_dir = home.path().join("ferry-data");
        let embedded = format!("embedded: {{data_dir: {}}}", data_dir.display());
        let upstream = format!("  {embedded}\n  batch_timeout: 100s");
        let yaml = policy_file(ANY, ANY, &upstream);
        let policy = loaded(&format!("{yaml}guards: {{{guards}}}\n"));
        Self::over_groups_in(home, policy).await
    }

    /// Starts a sidecar with `groups` Raft groups and the built-in policy, which `ferry proxy` uses
    /// without a policy file. The timeouts are lengthened, and the limit is 1.
    pub(crate) async fn built_in(groups: u32) -> Self {
        let home = tempfile::tempdir().expect("a temporary directory can be made");
        let mut policy = Policy::embedded();
        let any = SocketAddr::from(([127, 0, 0, 1], 0));
        policy.listen = vec![Listen::from(any)];
        policy.admin = Some(any);
        policy.upstream.batch_timeout = Some(WITHIN);
        // A limit of 1 makes calls merge from the first burst on.
        policy.upstream.limit.max = 1;
        if let Destination::Embedded {
            data_dir,
            groups: count,
            ..
        } = &mut policy.upstream.destination
        {
            *data_dir = home.path().join("ferry-data");
            *count = groups.try_into().expect("at least one");
        }
        for method in &mut policy.methods {
            method.queue.max_wait = WITHIN;
        }
        Self::over_groups_in(home, policy).await
    }

    async fn over_groups_in(home: TempDir, policy: Policy) -> Self {
        let metrics = Metrics::default();
        let groups = open_groups(&policy, &metrics).await;
        let groups = groups.expect("an empty directory");
        let stack = Stack::of_source(&policy, None, groups.clone(), metrics).await;
        let served = Self {
            stack: stack.expect("loopback has free ports"),
            #[cfg(feature = "store")]
            groups,
            _home: Some(home),
        };
        let admin = served.admin();
        until("the group has a leader", async || {
            matches!(admin::fetch(admin, "/ready").await, Ok((200, _)))
        })
        .await;
        served
    }

    /// Starts a sidecar in front of `upstream`, with one batch in flight at a time. While the
    /// upstream holds that batch, all other entries stay queued.
    pub(crate) async fn before(upstream: SocketAddr) -> Self {
        let policy = policy(&one_at_a_time(upstream));
        Self {
            stack: serve(&policy).await,
            #[cfg(feature = "store")]
            groups: None,
            _home: None,
        }
    }

    /// Starts a sidecar like [`Served::before`], with the first `from` in its policy replaced by
    /// `to`.
    pub(crate) async fn before_with(upstream: SocketAddr, from: &str, to: &str) -> Self {
        let yaml = policy_file(ANY, ANY, &one_at_a_time(upstream));
        assert!(yaml.contains(from), "{from:?} is not in\n{yaml}");
        Self::by(&yaml.replacen(from, to, 1)).await
    }

    /// Starts a sidecar like [`Served::before`], with the top-level `section` added to its policy.
    pub(crate) async fn before_adding(upstream: SocketAddr, section: &str) -> Self {
        let yaml = policy_file(ANY, ANY, &one_at_a_time(upstream));
        Self::by(&format!("{yaml}{section}\n")).await
    }

    /// Starts a sidecar with the policy file at `path`, which is read as `ferry proxy --policy`
    /// reads it.
    pub(crate) async fn of_file(path: &Path) -> Self {
        Self::of_file_by(path, |policy| policy).await
    }

    /// Starts a sidecar like `of_file`, after applying a `change` that a policy file cannot
    /// express.
    pub(crate) async fn of_file_by(path: &Path, change: fn(Policy) -> Policy) -> Self {
        let source = Source::new(path.to_owned(), AddressOverrides::default());
        let policy = change(source.read().unwrap_or_else(|faults| panic!("{faults}")));
        let stack = Stack::of_source(&policy, Some(source), None, Metrics::default()).await;
        Self {
            stack: stack.expect("loopback has free ports"),
            #[cfg(feature = "store")]
            groups: None,
            _home: None,
        }
    }

    /// Starts a sidecar with the policy `yaml`, whose upstream must not be embedded.
    pub(crate) async fn by(yaml: &str) -> Self {
        let policy = Policy::load(yaml, Path::new("test.yaml"));
        let policy = policy.unwrap_or_else(|faults| panic!("{faults}"));
        Self {
            stack: serve(&policy).await,
            #[cfg(feature = "store")]
            groups: None,
            _home: None,
        }
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.stack.local_addr()
    }

    pub(crate) fn admin(&self) -> SocketAddr {
        self.stack.admin_addr().expect("the policy names one")
    }

    pub(crate) async fn line(&self) -> Line {
        Line::open(self.address()).await
    }

    /// Waits until exactly `entries` entries are queued.
    pub(crate) async fn until_queued(&self, entries: u32) {
        let admin = self.admin();
        until("so many entries wait", async || {
            admin::metric(admin, "ferry_queued_entries", "").await == f64::from(entries)
        })
        .await;
    }
}

/// Returns the YAML of an `upstream` section that allows one batch in flight.
pub(crate) fn one_at_a_time(upstream: SocketAddr) -> String {
    format!(
        "  endpoints: [http://{upstream}]\n  limit: {{algorithm: fixed, max: 1}}\n  \
         batch_timeout: 100s"
    )
}

/// Returns a complete policy with [`METHODS`]. `upstream` is the YAML of its `upstream` section.
pub(crate) fn policy_file(listen: SocketAddr, admin: SocketAddr, upstream: &str) -> String {
    policies::newest(&format!(
        "listen:\n  - address: {listen}\nadmin: {{address: {admin}}}\n\
         upstream:\n{upstream}\n{METHODS}"
    ))
}

/// Returns a shipped policy with each rule's `max_wait` raised to that of [`METHODS`], so that a
/// brief stall of the machine does not cause shedding.
pub(crate) fn patient(shipped: &str) -> String {
    const OF_EACH: &str = "    batched_field: ";
    let own = |line: &&str| !line.starts_with("    queue: {max_wait: ");
    let others: String = shipped.split_inclusive('\n').filter(own).collect();
    let waits = format!("    queue: {{max_wait: 50s}}\n{OF_EACH}");
    others.replace(OF_EACH, &waits)
}

/// Any free loopback port.
pub(crate) const ANY: SocketAddr =
    SocketAddr::new(std::net::IpAddr::V4(std::net::Ipv4Addr::LOCALHOST), 0);

fn policy(upstream: &str) -> Policy {
    loaded(&policy_file(ANY, ANY, upstream))
}

fn loaded(yaml: &str) -> Policy {
    Policy::load(yaml, Path::new("test.yaml")).unwrap_or_else(|faults| panic!("{faults}"))
}

async fn serve(policy: &Policy) -> Stack {
    let stack = Stack::of_source(policy, None, None, Metrics::default()).await;
    stack.expect("loopback has free ports")
}
