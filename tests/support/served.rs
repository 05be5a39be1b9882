//! A sidecar inside the test's process. It is assembled as the binary's is, on ports that
//! the system chooses, and its counters are within reach.

use std::{net::SocketAddr, path::Path};

use ferry::{
    policy::{AddressOverrides, Listen, Policy, Source, Upstream},
    stack::{self, Stack},
    telemetry::Metrics,
};
use tempfile::TempDir;

use super::{WITHIN, admin, client::Line, policies, until};

/// CreateSession as in both shipped policies, but patient: a call waits for as long as the
/// test wants.
pub(crate) const METHODS: &str = "
metadata: {ignore: [], other: alone}
methods:
  - selector: meta.service.mqtt.MqttService/CreateSession
    batched_field: sessions
    lift:
      from: OldCreateSession
      fields: {client_id: client_id, session: session}
    entry_key: [client_id]
    require: [client_id, session]
    queue: {max_wait: 50s, max_bytes: 64MiB}
";

/// A running sidecar.
pub(crate) struct Served {
    pub(crate) stack: Stack,
    /// The embedded groups, if it has any.
    #[cfg(feature = "store")]
    pub(crate) groups: Option<ferry::raft::Groups>,
    _home: Option<TempDir>,
}

impl Served {
    /// Over an embedded group of its own.
    pub(crate) async fn embedded() -> Self {
        Self::embedded_with("").await
    }

    /// Over an embedded store with `more` keys in the policy's `embedded`, such as `, groups: 4`.
    pub(crate) async fn embedded_with(more: &str) -> Self {
        Self::embedded_by(more, |_| {}).await
    }

    /// Like `embedded_with`, and `change` may alter the loaded policy.
    pub(crate) async fn embedded_by(more: &str, change: impl FnOnce(&mut Policy)) -> Self {
        let home = tempfile::tempdir().expect("a temporary directory can be made");
        let data_dir = home.path().join("ferry-data");
        let embedded = format!("embedded: {{data_dir: {}{more}}}", data_dir.display());
        let upstream = format!("  {embedded}\n  batch_timeout: 100s");
        let mut policy = policy(&upstream);
        change(&mut policy);
        Self::over_groups_in(home, policy).await
    }

    /// Over an embedded group of its own, with these guards.
    pub(crate) async fn embedded_guarded(guards: &str) -> Self {
        let home = tempfile::tempdir().expect("a temporary directory can be made");
        let data_dir = home.path().join("ferry-data");
        let embedded = format!("embedded: {{data_dir: {}}}", data_dir.display());
        let upstream = format!("  {embedded}\n  batch_timeout: 100s");
        let yaml = policy_file(ANY, ANY, &upstream);
        let policy = loaded(&format!("{yaml}guards: {{{guards}}}\n"));
        Self::over_groups_in(home, policy).await
    }

    /// As `ferry proxy` runs without a policy file, with so many groups.
    pub(crate) async fn built_in(groups: u32) -> Self {
        let home = tempfile::tempdir().expect("a temporary directory can be made");
        let mut policy = Policy::embedded();
        let any = SocketAddr::from(([127, 0, 0, 1], 0));
        policy.listen = vec![Listen::from(any)];
        policy.admin = Some(any);
        policy.batch_timeout = WITHIN;
        // Calls merge from the first burst on.
        policy.limit.max = 1;
        if let Upstream::Embedded {
            data_dir,
            groups: count,
            ..
        } = &mut policy.upstream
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
        let groups = stack::open_groups(&policy, &metrics).await;
        let groups = groups.expect("an empty directory");
        let stack = Stack::proxy(&policy, groups.clone(), metrics).await;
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

    /// In front of a service elsewhere, with one batch in flight at a time: while that one
    /// is held back, everything else waits.
    pub(crate) async fn before(upstream: SocketAddr) -> Self {
        let policy = policy(&one_at_a_time(upstream));
        Self {
            stack: serve(&policy).await,
            #[cfg(feature = "store")]
            groups: None,
            _home: None,
        }
    }

    /// With the policy of [`Served::before`], in which `from` is replaced by `to`.
    pub(crate) async fn before_with(upstream: SocketAddr, from: &str, to: &str) -> Self {
        let yaml = policy_file(ANY, ANY, &one_at_a_time(upstream));
        assert!(yaml.contains(from), "{from:?} is not in\n{yaml}");
        Self::by(&yaml.replacen(from, to, 1)).await
    }

    /// With the policy of [`Served::before`] and one more top-level `section`.
    pub(crate) async fn before_adding(upstream: SocketAddr, section: &str) -> Self {
        let yaml = policy_file(ANY, ANY, &one_at_a_time(upstream));
        Self::by(&format!("{yaml}{section}\n")).await
    }

    /// With the policy file at `path`, read as `ferry proxy --policy` reads it.
    pub(crate) async fn of_file(path: &Path) -> Self {
        Self::of_file_by(path, |policy| policy).await
    }

    /// Like `of_file`, after a `change` to the policy that no file can ask for.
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

    /// With the policy in `yaml`, whose upstream is elsewhere.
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

    /// Waits until so many entries are in windows.
    pub(crate) async fn until_queued(&self, entries: u32) {
        let admin = self.admin();
        until("so many entries wait", async || {
            admin::metric(admin, "ferry_queued_entries", "").await == f64::from(entries)
        })
        .await;
    }
}

/// The YAML of an upstream that gets one batch at a time.
pub(crate) fn one_at_a_time(upstream: SocketAddr) -> String {
    format!(
        "  endpoints: [http://{upstream}]\n  limit: {{algorithm: fixed, max: 1}}\n  \
         batch_timeout: 100s"
    )
}

/// A whole policy file; `upstream` is the YAML of its upstream.
pub(crate) fn policy_file(listen: SocketAddr, admin: SocketAddr, upstream: &str) -> String {
    policies::newest(&format!(
        "listen:\n  - address: {listen}\nadmin: {{address: {admin}}}\n\
         upstream:\n{upstream}\n{METHODS}"
    ))
}

/// A shipped policy, made as patient as [`METHODS`]: a machine that stands still for a
/// second must not cause shedding.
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
    let stack = Stack::proxy(policy, None, Metrics::default()).await;
    stack.expect("loopback has free ports")
}
