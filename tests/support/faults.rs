//! Injects network faults between the nodes of a test cluster. A *gate* is a TCP proxy in front of
//! a node's peer address. It can stall, throttle or cut the traffic between that node and each
//! other node, separately in each direction.
//!
//! A gate identifies the caller by its source IP: each node has its own loopback address, and
//! connects to its peers from that address.

use std::{
    collections::HashMap,
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    time::Duration,
};

use socket2::SockRef;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    sync::watch,
    task::JoinSet,
};

/// How a gate treats the bytes that one node sends to another.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Rule {
    /// Forwards the bytes normally.
    #[default]
    Pass,
    /// Forwards nothing but keeps the connection open, as if a cable had been pulled.
    Hold,
    /// Closes the connection. Any bytes that were held back are lost.
    Reset,
    /// Forwards at most 1 KiB every 2 ms.
    Slow,
    /// Forwards about 1 MB per second. Connections opened under this rule also get a small receive
    /// buffer, so that little data is in transit and the rest waits at the sender.
    Narrow,
    /// Forwards about 2 KB per second. A test's load then takes minutes, but a heartbeat still
    /// arrives in time.
    Trickle,
}

/// The rate of a throttled link: the most bytes per read, and the pause before each read.
const SLOW: (usize, Duration) = (1 << 10, Duration::from_millis(2));
const NARROW: (usize, Duration) = (32 << 10, Duration::from_millis(32));
const TRICKLE: (usize, Duration) = (64, Duration::from_millis(32));
const BUFFER: usize = 64 << 10;

type Rules = HashMap<(u64, u64), Rule>;

/// The links between all nodes of a test.
#[derive(Clone)]
pub(crate) struct Faults(watch::Sender<Rules>);

impl Faults {
    pub(crate) fn none() -> Self {
        Self(watch::Sender::new(Rules::new()))
    }

    /// Applies `rule` from now on to the bytes that node `from` sends to node `to`.
    pub(crate) fn set(&self, from: u64, to: u64, rule: Rule) {
        self.0.send_modify(|rules| {
            rules.insert((from, to), rule);
        });
    }

    /// Sets `rule` for both directions between `node` and each of the `others`.
    pub(crate) fn around(&self, node: u64, others: &[u64], rule: Rule) {
        for other in others {
            self.set(node, *other, rule);
            self.set(*other, node, rule);
        }
    }

    /// Opens a gate in front of node `to`, which listens at `address`; returns the gate's address.
    pub(crate) async fn gate(&self, to: u64, address: SocketAddr) -> SocketAddr {
        let gate = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await;
        let gate = gate.expect("loopback has free ports");
        let listens = gate.local_addr().expect("it listens");
        let rules = self.0.clone();
        tokio::spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((caller, source)) = gate.accept().await {
                let rules = rules.subscribe();
                // Ignore connection errors, which the nodes have to handle.
                connections
                    .spawn(async move { join(caller, source, to, address, rules).await.ok() });
            }
        });
        listens
    }
}

/// Node `n` has the address 127.0.0.(`HOMES` + n). Other callers have lower addresses.
const HOMES: u8 = 10;

/// Returns the loopback address of a node, such as `127.0.0.11` for node 1.
pub(crate) fn home_of(node: u64) -> IpAddr {
    let node = u8::try_from(node).expect("a test has few nodes");
    IpAddr::V4(Ipv4Addr::new(127, 0, 0, HOMES + node))
}

/// Returns the id of the node that connects from `source`, or 0 if the caller is not a node.
fn node_at(source: SocketAddr) -> u64 {
    match source.ip() {
        IpAddr::V4(ip) => u64::from(ip.octets()[3].saturating_sub(HOMES)),
        IpAddr::V6(_) => 0,
    }
}

async fn join(
    caller: TcpStream,
    source: SocketAddr,
    to: u64,
    address: SocketAddr,
    rules: watch::Receiver<Rules>,
) -> io::Result<()> {
    let from = node_at(source);
    let is_narrow = rules.borrow().get(&(from, to)) == Some(&Rule::Narrow);
    if is_narrow {
        SockRef::from(&caller).set_recv_buffer_size(NARROW.0)?;
    }
    let called = TcpStream::connect(address).await?;
    caller.set_nodelay(true)?;
    called.set_nodelay(true)?;
    let (mut from_caller, mut to_caller) = caller.into_split();
    let (mut from_called, mut to_called) = called.into_split();
    let there = carry(&mut from_caller, &mut to_called, (from, to), rules.clone());
    let back = carry(&mut from_called, &mut to_caller, (to, from), rules);
    tokio::try_join!(there, back).map(|_| ())
}

async fn carry(
    source: &mut (impl AsyncReadExt + Unpin),
    sink: &mut (impl AsyncWriteExt + Unpin),
    way: (u64, u64),
    mut rules: watch::Receiver<Rules>,
) -> io::Result<()> {
    let mut buffer = vec![0; BUFFER];
    loop {
        let rule = rules.borrow_and_update().get(&way).copied();
        let room = match rule.unwrap_or_default() {
            Rule::Pass => BUFFER,
            Rule::Hold => {
                rules.changed().await.map_err(io::Error::other)?;
                continue;
            }
            Rule::Reset => return Err(io::ErrorKind::ConnectionReset.into()),
            Rule::Slow => few(SLOW).await,
            Rule::Narrow => few(NARROW).await,
            Rule::Trickle => few(TRICKLE).await,
        };
        tokio::select! {
            // A new rule takes effect at once, even while the read is pending.
            changed = rules.changed() => changed.map_err(io::Error::other)?,
            read = source.read(&mut buffer[..room]) => match read? {
                0 => return sink.shutdown().await,
                len => sink.write_all(&buffer[..len]).await?,
            },
        }
    }
}

/// Sleeps for one interval of a throttled link, and returns how many bytes may then be forwarded.
async fn few((bytes, every): (usize, Duration)) -> usize {
    tokio::time::sleep(every).await;
    bytes
}
