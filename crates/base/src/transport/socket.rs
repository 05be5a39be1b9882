//! The sockets on which calls arrive: TCP or Unix, made here or handed over.
//!
//! If whoever started ferry already listens on a socket (systemd's socket activation,
//! `LISTEN_FDS`), ferry uses it for the address that it is bound to. That socket stays open
//! while one ferry ends and the next begins, so no caller ever finds nobody there.

use std::{
    fmt,
    fs::{self, Permissions},
    io,
    net::SocketAddr,
    os::{
        fd::AsFd,
        unix::fs::{FileTypeExt, MetadataExt, PermissionsExt},
    },
    path::{Path, PathBuf},
    time::Duration,
};

use hyper_util::client::legacy::connect::{Connected, Connection};
use listenfd::ListenFd;
use socket2::{SockRef, TcpKeepalive};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::{TcpListener, TcpSocket, TcpStream, UnixListener},
};

/// How long the other end of a connection may acknowledge nothing, neither data nor keep-alive
/// probes, before it counts as gone.
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(60);

/// The mode of a Unix socket, which is the one that systemd gives to those it makes.
const SOCKET_MODE: u32 = 0o666;
/// The backlog: how many clients may have connected and not been accepted yet; fewer if the
/// system allows fewer. A client that finds the line full tries again after a second.
pub const BACKLOG: u32 = 4_096;
/// The pause after a failed accept: while no more files can be opened, the next one fails at once.
pub const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// How long an accept on a socket that others hold too may block its thread; the system makes a few
/// milliseconds of it. Whoever hands the socket to the next process may make it blocking for all
/// who hold it, as systemd and Go's `os/exec` do. Without a bound, the thread would then stand
/// still until another client comes.
const ACCEPT_BLOCKS: Duration = Duration::from_millis(1);

/// An address to listen on, of either kind.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ListenAddress {
    /// A TCP socket.
    Tcp(SocketAddr),
    /// A Unix socket.
    Unix(PathBuf),
}

impl fmt::Display for ListenAddress {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp(address) => address.fmt(to),
            Self::Unix(path) => write!(to, "unix:{}", path.display()),
        }
    }
}

/// Why an address cannot be listened on.
#[derive(Debug, thiserror::Error)]
#[error("listen address {address}: {error}; {}", remedy(.error))]
pub struct BindError {
    /// The address that was asked for.
    pub address: ListenAddress,
    /// The system's error.
    #[source]
    pub error: io::Error,
}

fn remedy(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::AddrInUse => "free it or choose another",
        io::ErrorKind::AddrNotAvailable => "choose an address of this machine",
        io::ErrorKind::InvalidInput => "choose a shorter path",
        io::ErrorKind::NotFound => "create its directory or choose another path",
        io::ErrorKind::PermissionDenied => {
            "run ferry as a user who may listen there, or choose another"
        }
        _ => "choose another",
    }
}

/// A socket that listens.
#[derive(Debug)]
pub struct Listener {
    /// Removed before the socket is closed, since anybody may take its place after that.
    /// `None` if the file is somebody else's.
    _file: Option<SocketFile>,
    socket: Socket,
    address: ListenAddress,
    /// Whoever handed the socket over holds it too, and the next process will.
    inherited: bool,
}

#[derive(Debug)]
enum Socket {
    Tcp(TcpListener),
    Unix(UnixListener),
}

#[derive(Debug)]
struct SocketFile {
    path: PathBuf,
    /// Which file it is, since another ferry may have put its own in its place.
    file: [u64; 2],
}

impl SocketFile {
    fn new(path: &Path) -> io::Result<Self> {
        Ok(Self {
            path: path.to_owned(),
            file: file_id(path)?,
        })
    }
}

impl Drop for SocketFile {
    fn drop(&mut self) {
        if file_id(&self.path).is_ok_and(|file| file == self.file) {
            // Somebody may have removed it already, which is just as well.
            let _ = fs::remove_file(&self.path);
        }
    }
}

/// The device and inode numbers of the file at `path`.
fn file_id(path: &Path) -> io::Result<[u64; 2]> {
    let file = fs::symlink_metadata(path)?;
    Ok([file.dev(), file.ino()])
}

/// Any kind of connection.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<IO: AsyncRead + AsyncWrite + Send + Unpin> Stream for IO {}

/// For hyper's client.
impl Connection for Box<dyn Stream> {
    fn connected(&self) -> Connected {
        Connected::new()
    }
}

impl Listener {
    /// Listens on `address`. If nobody listens on the file of a Unix socket, it is replaced.
    ///
    /// # Errors
    /// If the address is taken, forbidden, or not one of this machine.
    pub async fn bind(address: &ListenAddress) -> Result<Self, BindError> {
        let bind = |error| BindError {
            address: address.clone(),
            error,
        };
        match address {
            ListenAddress::Tcp(tcp) => {
                let socket = bind_tcp(*tcp).and_then(|socket| socket.listen(BACKLOG));
                socket.and_then(Self::tcp).map_err(bind)
            }
            ListenAddress::Unix(path) => {
                remove_stale_socket(path).await.map_err(bind)?;
                let socket = UnixListener::bind(path).map_err(bind)?;
                // The umask is meant for files. The directory decides who may call.
                fs::set_permissions(path, Permissions::from_mode(SOCKET_MODE)).map_err(bind)?;
                Ok(Self {
                    socket: Socket::Unix(socket),
                    address: address.clone(),
                    _file: Some(SocketFile::new(path).map_err(bind)?),
                    inherited: false,
                })
            }
        }
    }

    /// Whether a TCP socket could be bound to `address`, as far as that can be told without
    /// listening. This is for callers that have to prepare something first, and should not
    /// leave it behind for nothing.
    ///
    /// # Errors
    /// As [`Listener::bind`].
    pub fn is_free(address: &ListenAddress) -> Result<(), BindError> {
        let ListenAddress::Tcp(tcp) = address else {
            return Ok(());
        };
        bind_tcp(*tcp).map(drop).map_err(|error| BindError {
            address: address.clone(),
            error,
        })
    }

    /// Whether sockets may have been handed over that nobody has taken yet.
    #[must_use]
    pub fn may_inherit() -> bool {
        std::env::var_os("LISTEN_FDS").is_some()
    }

    /// Takes every socket that was handed over by whoever started this process. This works
    /// only once.
    ///
    /// # Errors
    /// If one of them is not a listening socket.
    pub fn inherit() -> io::Result<InheritedSockets> {
        let mut inherited = ListenFd::from_env();
        let mut sockets = Vec::new();
        for index in 0..inherited.len() {
            // The only way to tell which kind a socket is of is to try.
            let tcp = inherited.take_tcp_listener(index);
            if let Ok(Some(socket)) = tcp {
                sockets.push(Self::inherited(socket)?);
            } else if let Some(socket) = inherited.take_unix_listener(index)? {
                socket.set_nonblocking(true)?;
                SockRef::from(&socket).set_read_timeout(Some(ACCEPT_BLOCKS))?;
                let address = socket.local_addr()?;
                let path = address.as_pathname().unwrap_or(Path::new("")).to_owned();
                sockets.push(Self {
                    socket: Socket::Unix(UnixListener::from_std(socket)?),
                    address: ListenAddress::Unix(path),
                    _file: None,
                    inherited: true,
                });
            }
        }
        Ok(InheritedSockets(sockets))
    }

    fn tcp(socket: TcpListener) -> io::Result<Self> {
        let address = ListenAddress::Tcp(socket.local_addr()?);
        Ok(Self {
            socket: Socket::Tcp(socket),
            address,
            _file: None,
            inherited: false,
        })
    }

    /// A socket that others hold too.
    pub fn inherited(socket: std::net::TcpListener) -> io::Result<Self> {
        socket.set_nonblocking(true)?;
        SockRef::from(&socket).set_read_timeout(Some(ACCEPT_BLOCKS))?;
        let listener = Self::tcp(TcpListener::from_std(socket)?)?;
        Ok(Self {
            inherited: true,
            ..listener
        })
    }

    /// Whether the socket goes on listening after this process lets go of it, along with all
    /// clients that are in line.
    pub const fn is_inherited(&self) -> bool {
        self.inherited
    }

    /// The address that it listens on. For port 0, this has the port that the system chose.
    #[must_use]
    pub fn address(&self) -> &ListenAddress {
        &self.address
    }

    /// Undoes what [`ACCEPT_BLOCKS`] tells of.
    fn unblock(&self, socket: &impl AsFd) -> io::Result<()> {
        match self.inherited {
            true => SockRef::from(socket).set_nonblocking(true),
            false => Ok(()),
        }
    }

    /// Accepts the next connection, and tells who makes it.
    pub async fn accept(&self) -> io::Result<(Box<dyn Stream>, String)> {
        match &self.socket {
            Socket::Tcp(socket) => {
                self.unblock(socket)?;
                let (stream, peer) = socket.accept().await?;
                // Small answers must not wait until they fill a segment.
                let _ = stream.set_nodelay(true);
                set_keepalive(&stream);
                Ok((Box::new(stream), peer.to_string()))
            }
            Socket::Unix(socket) => {
                self.unblock(socket)?;
                let (stream, _) = socket.accept().await?;
                Ok((Box::new(stream), "a Unix socket".to_owned()))
            }
        }
    }
}

/// Sockets that were handed over, and that nobody has taken yet.
#[derive(Debug)]
pub struct InheritedSockets(Vec<Listener>);

impl InheritedSockets {
    /// Listens on `address`, with the socket that was handed over for it if there is one.
    ///
    /// # Errors
    /// As [`Listener::bind`].
    pub async fn listen(&mut self, address: &ListenAddress) -> Result<Listener, BindError> {
        match self.take(address) {
            Some(listener) => Ok(listener),
            None => Listener::bind(address).await,
        }
    }

    /// Listens on a TCP `address`, with the socket that was handed over for it if there is one.
    /// Returns the socket and its address, with the port that the system chose for port 0.
    pub async fn tcp(
        &mut self,
        address: SocketAddr,
    ) -> Result<(TcpListener, SocketAddr), BindError> {
        let wanted = ListenAddress::Tcp(address);
        if let Some(Socket::Tcp(socket)) = self.take(&wanted).map(|listener| listener.socket) {
            return Ok((socket, address));
        }
        let socket = TcpListener::bind(address).await;
        let bound = socket.and_then(|socket| socket.local_addr().map(|address| (socket, address)));
        bound.map_err(|error| BindError {
            address: wanted,
            error,
        })
    }

    fn take(&mut self, address: &ListenAddress) -> Option<Listener> {
        let mut sockets = self.0.iter();
        let taken = sockets.position(|socket| socket.address == *address)?;
        Some(self.0.swap_remove(taken))
    }

    /// Checks that all sockets were taken.
    ///
    /// # Errors
    /// The addresses of those that are left, if there are any.
    pub fn are_all_taken(self) -> Result<(), String> {
        let addresses: Vec<_> = self.0.iter().map(|left| left.address.to_string()).collect();
        match addresses.is_empty() {
            true => Ok(()),
            false => Err(addresses.join(", ")),
        }
    }
}

/// A TCP socket that is bound to `address` and does not listen yet.
pub fn bind_tcp(address: SocketAddr) -> io::Result<TcpSocket> {
    let socket = match address {
        SocketAddr::V4(_) => TcpSocket::new_v4(),
        SocketAddr::V6(_) => TcpSocket::new_v6(),
    }?;
    // Otherwise a restarted process would have to wait until the old one's connections are
    // forgotten.
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    Ok(socket)
}

/// Makes the kernel find out when the other end is gone, or reads nothing at all any more.
/// Without this, a connection with nobody at its other end stays silent, and open, for ever.
pub fn set_keepalive(stream: &TcpStream) {
    let socket = SockRef::from(stream);
    // Where Linux also has a timeout, it ignores the number of probes, so several fit into the
    // time.
    let keepalive = TcpKeepalive::new()
        .with_time(KEEPALIVE_TIMEOUT / 4)
        .with_interval(KEEPALIVE_TIMEOUT / 4);
    // If the system cannot do this, the connection still works like any other.
    let _ = socket.set_tcp_keepalive(&keepalive);
    #[cfg(target_os = "linux")]
    let _ = socket.set_tcp_user_timeout(Some(KEEPALIVE_TIMEOUT));
}

/// Removes the file of a socket whose process is gone. If somebody listens on the socket, the
/// file stays, and binding to it then fails.
async fn remove_stale_socket(path: &Path) -> io::Result<()> {
    match fs::symlink_metadata(path) {
        Ok(file) if file.file_type().is_socket() => {}
        // There is nothing, or something that is not ours to remove.
        _ => return Ok(()),
    }
    match tokio::net::UnixStream::connect(path).await {
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => fs::remove_file(path),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use std::{
        net::TcpStream as StdStream,
        pin::pin,
        sync::mpsc::{RecvTimeoutError, channel},
        thread,
    };

    use futures_util::poll;

    use super::*;

    #[tokio::test]
    async fn a_socket_made_blocking_for_the_next_process_stops_no_thread_of_this_one() {
        let socket = std::net::TcpListener::bind("127.0.0.1:0").expect("loopback has free ports");
        let next = socket.try_clone().expect("descriptors are left");
        let address = socket.local_addr().expect("it is bound");
        let listener = Listener::inherited(socket).expect("it listens");
        // Should this thread stand still, another client frees it, whom the test does not expect.
        let (_done, is_done) = channel::<()>();
        thread::spawn(move || {
            let done = is_done.recv_timeout(Duration::from_secs(10));
            (done == Err(RecvTimeoutError::Timeout)).then(|| StdStream::connect(address))
        });
        let hand_on = || next.set_nonblocking(false).expect("it is a socket");
        hand_on();
        let _client = StdStream::connect(address).expect("there is room in line");
        listener.accept().await.expect("somebody is in line");
        assert!(poll!(pin!(listener.accept())).is_pending(), "nobody else");
        let unblocked = SockRef::from(&next).nonblocking();
        assert!(unblocked.expect("it is a socket"), "it costs no more time");

        // The admin address accepts by itself.
        let admin = InheritedSockets(vec![listener]).tcp(address).await;
        let (admin, _) = admin.expect("it was handed over");
        hand_on();
        let _client = StdStream::connect(address).expect("there is room in line");
        admin.accept().await.expect("somebody is in line");
        assert!(poll!(pin!(admin.accept())).is_pending(), "nobody else");
    }

    #[tokio::test]
    async fn who_ends_does_not_take_away_the_socket_that_another_has_put_in_its_place() {
        let home = tempfile::tempdir().expect("a temporary directory can be made");
        let path = home.path().join("ferry.sock");
        let address = ListenAddress::Unix(path.clone());
        let first = Listener::bind(&address).await.expect("it is free");
        // A process takes a place over by a rename, or like this.
        fs::remove_file(&path).expect("it is there");
        let second = Listener::bind(&address).await.expect("it is free again");
        drop(first);
        assert!(path.exists(), "it is the second one's");
        drop(second);
        assert!(!path.exists(), "a socket's file goes with it");
    }

    #[tokio::test]
    async fn the_socket_of_a_killed_process_is_replaced_and_that_of_a_living_one_is_not() {
        let home = tempfile::tempdir().expect("a temporary directory can be made");
        let path = home.path().join("ferry.sock");
        // The standard library leaves the file behind, as a killed process does.
        drop(std::os::unix::net::UnixListener::bind(&path).expect("it is free"));
        assert!(path.exists());
        let address = ListenAddress::Unix(path);
        let _next = Listener::bind(&address).await.expect("nobody listens");
        let taken = Listener::bind(&address).await.expect_err("somebody does");
        assert_eq!(taken.error.kind(), io::ErrorKind::AddrInUse);
    }
}
