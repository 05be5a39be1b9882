//! A node's identity: the metadata that every call between nodes carries to say who
//! makes it, and the check that lets the call in.
//!
//! A cluster has a name, which an operator chooses, and an id, which is drawn once
//! when it is founded. Two clusters may share a name by accident, but never an id.
//! A node without an id is blank: it takes part in nothing until a founder or a
//! leader gives it the id, which it then keeps for good. So a node that lost its
//! directory cannot vote as if it still knew what it had promised, and a second
//! founder finds no node that would follow it.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::Mutex,
};

use ferry_layers::lock::lock;
use http::HeaderMap;
use tonic::{
    Request, Status,
    metadata::{Ascii, MetadataValue},
};

use crate::disk::{OTHER_VERSION, database};

const CLUSTER: &str = "ferry-cluster";
const CLUSTER_ID: &str = "ferry-cluster-id";
const FROM: &str = "ferry-from";
const TO: &str = "ferry-to";

/// The file that keeps the cluster id: `FORMAT ID CHECKSUM`, followed by `founder`
/// at the node that drew the id.
const FILE: &str = "CLUSTER";
const FORMAT: &str = "1";
const FOUNDER: &str = "founder";

/// Which nodes a call may come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AllowedPeers {
    /// Nodes that have this node's cluster id.
    Members,
    /// Nodes of any cluster with this cluster's name, even with another id or none yet.
    SameName,
}

/// The identity that this node shows its peers.
#[derive(Debug)]
pub(crate) struct PeerIdentity {
    cluster: String,
    node: u64,
    file: PathBuf,
    cluster_id: Mutex<Option<ClusterId>>,
    /// The last node that called this one as a member of its cluster while this one was blank.
    claimant: Mutex<Option<u64>>,
}

/// A cluster id that a node has for good.
#[derive(Clone, Debug, PartialEq, Eq)]
struct ClusterId {
    id: String,
    /// Whether this node drew it.
    founder: bool,
}

impl PeerIdentity {
    /// Reads the identity in a data directory, or begins a blank one. Blocks.
    pub(crate) fn open(directory: &Path, cluster: &str, node: u64) -> io::Result<Self> {
        let file = directory.join(FILE);
        let cluster_id = match fs::read_to_string(&file) {
            Ok(text) => Some(parse(&text).ok_or_else(|| unreadable(&file, &text))?),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => return Err(error),
        };
        Ok(Self {
            file,
            cluster_id: Mutex::new(cluster_id),
            ..Self::blank(cluster, node)
        })
    }

    /// The identity of a node that belongs to no cluster, and has nowhere to keep an id.
    pub(crate) fn blank(cluster: &str, node: u64) -> Self {
        Self {
            cluster: cluster.to_owned(),
            node,
            file: PathBuf::new(),
            cluster_id: Mutex::default(),
            claimant: Mutex::default(),
        }
    }

    pub(crate) fn cluster(&self) -> &str {
        &self.cluster
    }

    pub(crate) const fn node(&self) -> u64 {
        self.node
    }

    /// The cluster id; `None` until the node belongs to a cluster.
    pub(crate) fn id(&self) -> Option<String> {
        let cluster_id = lock(&self.cluster_id);
        cluster_id.as_ref().map(|cluster_id| cluster_id.id.clone())
    }

    /// The cluster id, if it came from another node: then this one founds nothing.
    pub(crate) fn adopted_id(&self) -> Option<String> {
        let cluster_id = lock(&self.cluster_id);
        let cluster_id = cluster_id.as_ref().filter(|cluster_id| !cluster_id.founder);
        cluster_id.map(|cluster_id| cluster_id.id.clone())
    }

    /// The last node that took this one, which was blank, for a member of its cluster.
    pub(crate) fn claimant(&self) -> Option<u64> {
        *lock(&self.claimant)
    }

    /// The error for a directory that has been in use, but has no id any more.
    pub(crate) fn missing_error(&self) -> io::Error {
        io::Error::new(
            io::ErrorKind::NotFound,
            format!(
                "{FILE} is missing, which names the cluster that this directory belongs to, and \
                 its groups have members; put it back, or empty the directory, remove node {} from \
                 its cluster and add it again (to move the data of a standalone node into a \
                 cluster, use `ferry snapshot save --data-dir` and `restore --config`)",
                self.node
            ),
        )
    }

    /// Adopts a cluster id for good, unless the node has one. Returns the id that
    /// it has from now on. Blocks until that is durable.
    pub(crate) fn adopt(&self, id: &str) -> io::Result<String> {
        let id = id.to_owned();
        let founder = false;
        Ok(self.set_once(ClusterId { id, founder })?.id)
    }

    /// Draws an id for a new cluster, or returns the one that was drawn here
    /// before; `None` if another founder has taken this node in meanwhile. Blocks
    /// until the id is durable.
    pub(crate) fn generate_id(&self) -> io::Result<Option<String>> {
        let id = format!("{:032x}", fastrand::u128(..));
        let founder = true;
        let cluster_id = self.set_once(ClusterId { id, founder })?;
        Ok(cluster_id.founder.then_some(cluster_id.id))
    }

    /// Takes what is offered, unless there is something. Returns what the node has
    /// now.
    fn set_once(&self, offered: ClusterId) -> io::Result<ClusterId> {
        let mut own = lock(&self.cluster_id);
        if let Some(own) = &*own {
            return Ok(own.clone());
        }
        database::write_atomically(&self.file, line(&offered).as_bytes())?;
        Ok(own.insert(offered).clone())
    }

    /// Puts this identity on `message`, addressed to node `to` if that is known.
    pub(crate) fn attach<T>(&self, message: T, to: Option<u64>) -> Request<T> {
        let mut request = Request::new(message);
        let metadata = request.metadata_mut();
        let mut put = |key: &'static str, value: &str| {
            if let Ok(value) = value.parse::<MetadataValue<Ascii>>() {
                metadata.insert(key, value);
            }
        };
        put(CLUSTER, &self.cluster);
        put(FROM, &self.node.to_string());
        if let Some(id) = self.id() {
            put(CLUSTER_ID, &id);
        }
        if let Some(to) = to {
            put(TO, &to.to_string());
        }
        request
    }

    /// The node that has attached its identity to `request`.
    pub(crate) fn caller<T>(request: &Request<T>) -> Option<u64> {
        request.metadata().get(FROM)?.to_str().ok()?.parse().ok()
    }

    /// Checks that a call with these headers comes from a node that may make it.
    pub(crate) fn admit(&self, headers: &HeaderMap, allowed: AllowedPeers) -> Result<(), Status> {
        self.check(headers, allowed)
            .map_err(Status::failed_precondition)
    }

    fn check(&self, headers: &HeaderMap, allowed: AllowedPeers) -> Result<(), String> {
        let told = |key: &str| headers.get(key).and_then(|value| value.to_str().ok());
        let (node, own) = (self.node, &self.cluster);
        let cluster = told(CLUSTER).unwrap_or("");
        if cluster != own {
            return Err(format!(
                "cluster {cluster:?}: node {node} here belongs to cluster {own:?}; correct \
                 `cluster` or the address in the caller's configuration"
            ));
        }
        if let Some(to) = told(TO).filter(|to| *to != node.to_string()) {
            return Err(format!(
                "node {to}: the node at this address is {node}; correct the address under `members`"
            ));
        }
        if allowed == AllowedPeers::SameName {
            return Ok(());
        }
        match (self.id(), told(CLUSTER_ID)) {
            (Some(own), Some(id)) if own == id => Ok(()),
            (Some(own), id) => Err(format!(
                "cluster id {}: node {node} here belongs to cluster {own}; two clusters share the \
                 name {cluster:?}: give one of them another",
                id.unwrap_or("none")
            )),
            (None, id) => {
                *lock(&self.claimant) = id.and_then(|_| told(FROM)?.parse().ok());
                Err(format!(
                    "node {node} here has an empty data directory and belongs to no cluster; if it \
                 lost its data, remove it with `ferry cluster remove {node}` and add it again \
                 with `ferry cluster add`"
                ))
            }
        }
    }
}

fn line(ClusterId { id, founder }: &ClusterId) -> String {
    let (told, covered) = match founder {
        true => (format!(" {FOUNDER}"), format!("{id} {FOUNDER}")),
        false => (String::new(), id.clone()),
    };
    let sum = crc32fast::hash(covered.as_bytes());
    format!("{FORMAT} {id} {sum:08x}{told}\n")
}

fn parse(text: &str) -> Option<ClusterId> {
    let mut words = text.split_ascii_whitespace();
    let cluster_id = ClusterId {
        id: words.nth(1)?.to_owned(),
        founder: words.nth(1) == Some(FOUNDER),
    };
    (text.trim_end() == line(&cluster_id).trim_end()).then_some(cluster_id)
}

fn unreadable(file: &Path, text: &str) -> io::Error {
    let format = text.split_ascii_whitespace().next();
    if format.and_then(|format| format.parse::<u32>().ok()) > Some(1) {
        return database::invalid_data(format!("{} {OTHER_VERSION}", file.display()));
    }
    database::invalid_data(format!(
        "{}: it is damaged; restore it from a backup, or empty the directory, remove the node from \
         its cluster and add it again",
        file.display()
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn identity(home: &Path, cluster: &str, node: u64) -> PeerIdentity {
        PeerIdentity::open(home, cluster, node).unwrap()
    }

    fn admitted(
        own: &PeerIdentity,
        call: &Request<()>,
        allowed: AllowedPeers,
    ) -> Result<(), Status> {
        own.admit(call.metadata().as_ref(), allowed)
    }

    #[test]
    fn an_id_is_taken_once_and_kept_over_a_restart() {
        let home = tempfile::tempdir().unwrap();
        let own = identity(home.path(), "ferry", 1);
        assert_eq!(own.id(), None);
        assert_eq!(own.adopt("a").unwrap(), "a");
        assert_eq!(own.adopt("b").unwrap(), "a", "the first stays");
        assert_eq!(identity(home.path(), "ferry", 1).id().as_deref(), Some("a"));
    }

    #[test]
    fn an_id_is_drawn_once_and_only_by_a_node_that_no_other_founder_has_taken() {
        let (one, two) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let founder = identity(one.path(), "ferry", 1);
        let drawn = founder
            .generate_id()
            .unwrap()
            .expect("nobody was before it");
        assert_eq!(founder.generate_id().unwrap().as_ref(), Some(&drawn));
        let again = identity(one.path(), "ferry", 1);
        assert_eq!(
            again.generate_id().unwrap(),
            Some(drawn.clone()),
            "after a restart"
        );

        let cluster_id = identity(two.path(), "ferry", 2);
        cluster_id.adopt(&drawn).unwrap();
        assert_eq!(cluster_id.generate_id().unwrap(), None);
        assert_eq!(
            identity(two.path(), "ferry", 2).generate_id().unwrap(),
            None
        );
    }

    #[test]
    fn a_damaged_id_is_an_error_that_names_the_file() {
        let home = tempfile::tempdir().unwrap();
        identity(home.path(), "ferry", 1).adopt("abc").unwrap();
        let file = home.path().join(FILE);
        let bent = fs::read_to_string(&file).unwrap().replace("abc", "abd");
        fs::write(&file, bent).unwrap();
        let error = PeerIdentity::open(home.path(), "ferry", 1).unwrap_err();
        assert!(error.to_string().contains("CLUSTER"), "{error}");
    }

    #[test]
    fn a_stranger_is_refused_with_what_differs_and_what_to_do() {
        let (one, two) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let own = identity(one.path(), "ferry", 1);
        let peer = identity(two.path(), "ferry", 2);
        let sent = |allowed| admitted(&own, &peer.attach((), Some(1)), allowed);
        let refused = |allowed| sent(allowed).unwrap_err().message().to_owned();
        sent(AllowedPeers::SameName).unwrap();
        assert!(refused(AllowedPeers::Members).contains("ferry cluster remove 1"));

        own.adopt("a").unwrap();
        assert!(refused(AllowedPeers::Members).contains("cluster id none"));
        peer.adopt("b").unwrap();
        assert!(refused(AllowedPeers::Members).contains("cluster id b"));
        let peer = identity(tempfile::tempdir().unwrap().path(), "other", 2);
        let stranger = admitted(&own, &peer.attach((), Some(1)), AllowedPeers::SameName);
        assert!(stranger.unwrap_err().message().contains("\"other\""));
    }

    #[test]
    fn a_call_for_another_node_is_refused() {
        let home = tempfile::tempdir().unwrap();
        let own = identity(home.path(), "ferry", 1);
        own.adopt("a").unwrap();
        admitted(&own, &own.attach((), Some(1)), AllowedPeers::Members).unwrap();
        let astray = admitted(&own, &own.attach((), Some(3)), AllowedPeers::Members);
        assert!(astray.unwrap_err().message().contains("node 3"));
    }
}
