//! The file that `ferry node --config` reads: one node of a cluster.
//!
//! Like a policy, it is read with all faults reported at once, each with its place. The names
//! of certificates and token files in it are relative to the file; `data_dir` is relative to
//! where ferry runs.
//!
//! The node's own addresses must be literal. Members may be given by name, since a pod's
//! address does not outlive the pod. If a name leads to a stranger, the stranger gains nothing:
//! every call says which node it is meant for, and with `tls` the certificate has to match the
//! name.

use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    num::NonZeroU32,
    path::{Path, PathBuf},
    time::Duration,
};

use ferry_base::{
    store_settings::{Pipeline, Runtime, Timing},
    transport::PeerTls,
};
use http::uri::Authority;

use super::{
    read,
    secret::{Secret, TOKEN_CHARS},
    upstream::{LOG_BYTES, PIPELINES, RUNTIMES, groups},
};
use crate::{
    keys::{
        Keys,
        keys_node::{ADDRESS, ADMIN, ELECTION, PEER, TLS, TOP},
    },
    yaml::{At, Faults, Found, Node, Section, regular_file, spelling, tree},
};

const LISTEN: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 1228);
const PEERS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 1328);
const ELECTION_BOUNDS: (Duration, Duration) = (Duration::from_millis(10), Duration::from_secs(600));
/// The shortest election timeout, in heartbeats, so that one can be lost now and then
/// without an election.
const HEARTBEATS_AN_ELECTION: u32 = 3;
const NAME_MAX: usize = 64;

/// A checked node file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeFile {
    /// The cluster's name.
    pub cluster: String,
    /// This node's number in the cluster.
    pub node: u64,
    /// The directory of log, state and snapshots, relative to where ferry runs.
    pub data_dir: PathBuf,
    /// Where calls arrive.
    pub listen: SocketAddr,
    /// Where metrics and probes are served; `None` for nowhere.
    pub admin: Option<NodeAdmin>,
    /// Where peers and operators call.
    pub peer: SocketAddr,
    /// The certificates for connections between nodes.
    pub tls: Option<PeerTls>,
    /// The first members, and where they listen for their peers. Empty for a node that will be
    /// added to a cluster.
    pub members: BTreeMap<u64, String>,
    /// How soon the loss of a leader is noticed.
    pub timing: Timing,
    /// How many Raft groups share the keys.
    pub groups: NonZeroU32,
    /// The threads that the groups run on.
    pub runtime: Runtime,
    /// How a group proposes.
    pub pipeline: Pipeline,
    /// A snapshot is made when the log has this many bytes.
    pub log_bytes_max: u64,
}

/// Where a node serves metrics, probes and backups of its data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeAdmin {
    /// Where it listens.
    pub address: SocketAddr,
    /// The token that callers from other machines need to make a backup.
    pub token: Option<Secret>,
}

impl From<SocketAddr> for NodeAdmin {
    fn from(address: SocketAddr) -> Self {
        let token = None;
        Self { address, token }
    }
}

impl NodeFile {
    /// Reads and checks the file at `path`.
    ///
    /// # Errors
    /// Every fault of the file at once, or the reason why it cannot be read.
    pub fn read(path: &Path) -> Result<Self, Faults> {
        Self::load(&regular_file::text(path)?, path)
    }

    /// Checks the file in `yaml`.
    ///
    /// `origin` is its path: it is shown in faults, and the certificates and token files
    /// that are named in it are relative to its folder.
    ///
    /// # Errors
    /// Every fault of the file at once.
    pub fn load(yaml: &str, origin: &Path) -> Result<Self, Faults> {
        Self::parse(yaml, origin, true)
    }

    /// Reads the file at `path` without the admin token, whose own file may be there only while
    /// the node runs, as systemd's credentials are.
    ///
    /// # Errors
    /// As [`NodeFile::read`].
    pub fn read_without_token(path: &Path) -> Result<Self, Faults> {
        Self::parse(&regular_file::text(path)?, path, false)
    }

    /// Whether `yaml` is meant as a node's file, and not as a policy.
    #[doc(hidden)]
    pub fn is_one(yaml: &str) -> bool {
        tree::parse(yaml).is_ok_and(|root| read::is_node(&root))
    }

    fn parse(yaml: &str, origin: &Path, with_token: bool) -> Result<Self, Faults> {
        let mut root = tree::parse(yaml).map_err(|fault| Faults::one(origin, fault))?;
        let mut found = Found::default();
        tree::find_twice(&root, &mut found);
        spelling::normalize(&mut root, &TOP, &mut found);
        let folder = origin.parent().unwrap_or(Path::new(""));
        let file = check(&root, folder, with_token, &mut found);
        found.finish(&origin.display().to_string(), file)
    }
}

fn check(root: &Node, folder: &Path, with_token: bool, found: &mut Found) -> Option<NodeFile> {
    let top = Section::open(root, "", &TOP, found)?;
    read::version(&top, found);
    let (cluster, node) = (cluster(&top, found), number(&top, found));
    let members = members(&top, node, found);
    let data_dir = top.text("data_dir", found);
    let (listen, _) = address(&top, "listen", &ADDRESS, found);
    let admin = admin(&top, folder, with_token, found);
    let (peer, peer_section) = address(&top, "peer", &PEER, found);
    let tls = peer_section.and_then(|peer| tls(&peer, folder, found));
    let timing = election(&top, found);
    let groups = groups(&top, found);
    let runtime = top.choice("runtime", &RUNTIMES, found);
    let pipeline = top.choice("pipeline", &PIPELINES, found);
    let log_bytes = top.size_in("snapshot_log_bytes", LOG_BYTES, found);
    let node = node?;
    Some(NodeFile {
        cluster: cluster?,
        node,
        data_dir: data_dir.map_or_else(
            || PathBuf::from(format!("ferry-data/node-{node}")),
            |dir| PathBuf::from(dir.value),
        ),
        listen: listen.unwrap_or(LISTEN),
        admin,
        peer: peer.unwrap_or(PEERS),
        tls,
        members,
        timing,
        groups,
        runtime: runtime.map_or(Runtime::default(), |runtime| runtime.value),
        pipeline: pipeline.map_or(Pipeline::default(), |pipeline| pipeline.value),
        log_bytes_max: log_bytes as u64,
    })
}

/// The cluster's name. Its characters are restricted because it is sent as metadata.
fn cluster(top: &Section<'_>, found: &mut Found) -> Option<String> {
    top.require("cluster", "give the cluster a name", found)?;
    let At { value, at } = top.text("cluster", found)?;
    let plain = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    if value.is_empty() || value.len() > NAME_MAX || !value.chars().all(plain) {
        let what = format!("must be 1 to {NAME_MAX} letters, digits, - _ .");
        return found.add(at, format!("cluster: {value:?}: {what}"));
    }
    Some(value)
}

fn number(top: &Section<'_>, found: &mut Found) -> Option<u64> {
    top.require("node", "give each node a number of its own", found)?;
    top.count_to("node", u64::MAX, found)
}

fn members(top: &Section<'_>, own: Option<u64>, found: &mut Found) -> BTreeMap<u64, String> {
    let mut members = BTreeMap::new();
    let Some(pairs) = top.pairs("members", found) else {
        return members;
    };
    for (number, address) in &pairs {
        let path = format!("members.{}", number.value);
        let Some(node) = number.value.parse().ok().filter(|node| *node > 0) else {
            let what = "must be a node's number, from 1";
            found.add::<()>(number.at, format!("{path}: {what}"));
            continue;
        };
        if can_be_called(&address.value) {
            members.insert(node, address.value.clone());
        } else {
            let what = "must be HOST:PORT, such as 127.0.0.1:1328 or ferry-0.ferry-peers:1328";
            address.fault::<()>(path, what, found);
        }
    }
    if let (Some(own), Some(first)) = (own, pairs.first())
        && !members.contains_key(&own)
    {
        let what = format!(
            "node {own} itself is missing; add it, or leave members out if it is to be added to a \
             cluster later"
        );
        found.add::<()>(first.0.at, format!("members: {what}"));
    }
    members
}

/// Whether `address` is a host, by name or IP address, with a port, and nothing else.
fn can_be_called(address: &str) -> bool {
    let authority = address.parse::<Authority>().ok();
    authority.is_some_and(|authority| {
        let port = authority.port_u16().is_some_and(|port| port > 0);
        port && !authority.host().is_empty() && !address.contains('@')
    })
}

fn address<'a>(
    top: &Section<'a>,
    key: &str,
    keys: &'static Keys,
    found: &mut Found,
) -> (Option<SocketAddr>, Option<Section<'a>>) {
    let Some(section) = top.section(key, keys, found) else {
        return (None, None);
    };
    let address = section.text("address", found).and_then(|text| {
        text.value.parse().ok().or_else(|| {
            let what = "must be IP:port, such as 127.0.0.1:1228 or [::1]:1228";
            text.fault(format_args!("{key}.address"), what, found)
        })
    });
    (address, Some(section))
}

fn admin(
    top: &Section<'_>,
    folder: &Path,
    with_token: bool,
    found: &mut Found,
) -> Option<NodeAdmin> {
    let (address, section) = address(top, "admin", &ADMIN, found);
    let admin = section?;
    let remedy = "write address: 127.0.0.1:9901, or leave admin out";
    admin.require("address", remedy, found);
    let token = admin.text("token_file", found).filter(|_| with_token);
    let token =
        token.and_then(|file| Secret::read(TOKEN_CHARS, &file, folder, "admin.token_file", found));
    let address = address?;
    Some(NodeAdmin { address, token })
}

fn tls(peer: &Section<'_>, folder: &Path, found: &mut Found) -> Option<PeerTls> {
    let tls = peer.section("tls", &TLS, found)?;
    let mut file = |key: &str| {
        tls.require(key, "name a PEM file", found)?;
        tls.text(key, found).map(|path| folder.join(path.value))
    };
    let (cert, key, ca) = (file("cert"), file("key"), file("ca"));
    let verify_clients = tls.flag("verify_clients", found);
    Some(PeerTls {
        cert: cert?,
        key: key?,
        ca: ca?,
        verify_clients: verify_clients.is_none_or(|verify| verify.value),
    })
}

fn election(top: &Section<'_>, found: &mut Found) -> Timing {
    let election = top.part("election", &ELECTION, found);
    let mut read = |key: &str, default| {
        let told = election.duration_in(key, ELECTION_BOUNDS, found);
        told.unwrap_or(default)
    };
    let usual = Timing::default();
    let heartbeat = read("heartbeat", usual.heartbeat);
    let min = read("min", usual.election_min);
    let max = read("max", usual.election_max);
    if min < heartbeat * HEARTBEATS_AN_ELECTION {
        let what = format!(
            "min {min:?}: must be at least {HEARTBEATS_AN_ELECTION} heartbeats of {heartbeat:?}; \
             else a lost one starts an election"
        );
        found.add::<()>(election.at, format!("election: {what}"));
    }
    if max <= min {
        let what = format!("max {max:?}: must be more than min, which is {min:?}");
        found.add::<()>(election.at, format!("election: {what}"));
    }
    Timing {
        heartbeat,
        election_min: min,
        election_max: max,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WHOLE: &str = "version: 1\ncluster: ferry\nnode: 2\nmembers:\n  1: 127.0.0.1:1331\n  \
                         2: 127.0.0.1:1332\npeer:\n  address: 127.0.0.1:1332\n  tls: {cert: a.pem, \
                         key: b.pem, ca: c.pem}\nelection: {heartbeat: 20ms, min: 100ms, max: 200ms}\n";

    fn load(yaml: &str) -> Result<NodeFile, String> {
        NodeFile::load(yaml, Path::new("conf/node.yaml")).map_err(|faults| faults.to_string())
    }

    #[test]
    fn a_node_file_is_read_with_its_defaults_and_its_paths_beside_it() {
        let file = load(WHOLE).unwrap();
        assert_eq!((file.node, file.members.len()), (2, 2));
        assert_eq!(file.data_dir, Path::new("ferry-data/node-2"));
        assert_eq!(file.groups.get(), 1);
        let tls = file.tls.unwrap();
        assert_eq!(tls.cert, Path::new("conf/a.pem"));
        assert!(tls.verify_clients, "both ends show who they are");
        assert_eq!(file.timing.election_max, Duration::from_millis(200));
        let verifies = |told: bool| {
            let yaml = WHOLE.replace("c.pem", &format!("c.pem, verify_clients: {told}"));
            load(&yaml).unwrap().tls.unwrap().verify_clients
        };
        assert_eq!([true, false].map(verifies), [true, false]);
    }

    #[test]
    fn what_is_wrong_with_a_node_file_is_told_with_its_place_and_remedy() {
        for (from, to, told) in [
            ("version: 1", "version: 2", "version: 2"),
            ("cluster: ferry", "cluster: 'a b'", "1 to 64 letters"),
            ("node: 2", "node: 3", "node 3 itself is missing"),
            ("node: 2", "node: 0", "node: 0: must be at least 1"),
            ("  1: 127", "  one: 127", "members.one"),
            ("1: 127.0.0.1:1331", "1: localhost", "HOST:PORT"),
            ("1: 127.0.0.1:1331", "1: 'localhost:'", "HOST:PORT"),
            ("1: 127.0.0.1:1331", "1: localhost:0", "HOST:PORT"),
            ("1: 127.0.0.1:1331", "1: ':1331'", "HOST:PORT"),
            ("1: 127.0.0.1:1331", "1: me@localhost:1331", "HOST:PORT"),
            ("1: 127.0.0.1:1331", "1: http://localhost:1331", "HOST:PORT"),
            ("min: 100ms", "min: 30ms", "3 heartbeats"),
            ("max: 200ms", "max: 100ms", "more than min"),
            ("ca: c.pem", "cd: c.pem", "did you mean ca?"),
            ("cluster:", "clutser:", "cluster"),
            (
                "election:",
                "admin: {address: 127.0.0.1:0, token_file: nowhere}\nelection:",
                "admin.token_file: nowhere: cannot be read",
            ),
            (
                "election:",
                "admin: {token_file: token}\nelection:",
                "admin.address: is missing",
            ),
        ] {
            let told_of = load(&WHOLE.replace(from, to)).unwrap_err();
            assert!(told_of.contains(told), "{to}: {told_of}");
            assert!(told_of.starts_with("conf/node.yaml: line "), "{told_of}");
        }
    }
}
