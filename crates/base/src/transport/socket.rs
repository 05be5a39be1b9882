//! Listening sockets, TCP or Unix, for the proxy and the admin server. The store's peer listener
//! uses only `bind_tcp` and the constants for the backlog and for failed accepts.
//!
//! ferry either binds a socket itself, or *inherits* it from the process that started ferry
//! (systemd's socket activation, `LISTEN_FDS`). An inherited socket is used for the configured
//! address that it is bound to. It stays open while ferry restarts, so no client's connection is
//! refused.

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
    net::{TcpListener, TcpSocket, TcpStream, UnixListener, UnixSocket},
};

/// A connection is dropped when its peer has acknowledged neither data nor keep-alive probes for
/// this long.
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(60);

/// The listen backlog: how many connections may wait to be accepted. The kernel may cap it
/// lower. A client that finds the queue full retries after a second.
pub const BACKLOG: u32 = 4_096;
/// The pause after a failed accept. Without it, the accept loop would spin while the process is out
/// of file descriptors.
pub const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// The longest that an accept on an inherited socket may block its thread. The kernel rounds this
/// up to a few milliseconds.
///
/// A parent that passes the socket to another process may switch it to blocking mode, as systemd
/// and Go's `os/exec` do, and that affects every process that holds the socket. Without this
/// timeout, the thread would then block until the next client connects.
const ACCEPT_BLOCKS: Duration = Duration::from_millis(1);

/// A TCP or Unix address to listen on.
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

/// The error for an address on which ferry cannot listen.
#[derive(Debug, thiserror::Error)]
#[error("listen address {address}: {error}; {}", remedy(.error))]
pub struct BindError {
    /// The requested address.
    pub address: ListenAddress,
    /// The operating system's error.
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

/// A listening TCP or Unix socket.
#[derive(Debug)]
pub struct Listener {
    /// The file of a Unix socket that this process bound, or else `None`. This field comes first so
    /// that the file is removed before the socket closes. After the close, another process may
    /// replace the file.
    _file: Option<SocketFile>,
    socket: Socket,
    address: ListenAddress,
    /// Whether the socket was inherited. The parent then holds it too, and can pass it to the next
    /// process.
    inherited: bool,
}

#[derive(Debug)]
enum Socket {
    Tcp(TcpListener),
    Unix(UnixListener),
}

/// Removes a Unix socket's file when dropped, unless the file has been replaced.
#[derive(Debug)]
struct SocketFile {
    path: PathBuf,
    /// The file's device and inode numbers, to detect that another process has replaced it.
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
            // Ignore errors: the file may have been removed in the meantime.
            let _ = fs::remove_file(&self.path);
        }
    }
}

/// Returns the device and inode numbers of the file at `path`.
fn file_id(path: &Path) -> io::Result<[u64; 2]> {
    let file = fs::symlink_metadata(path)?;
    Ok([file.dev(), file.ino()])
}

/// Logs the permissions of the socket at `path`. Warns if they are not the `wanted` ones, which
/// happens only with an inherited socket.
fn log_mode(path: &Path, wanted: Option<u32>) {
    let Ok(file) = fs::metadata(path) else {
        return;
    };
    let (path, mode) = (path.display(), file.mode() & 0o777);
    match wanted {
        Some(wanted) if wanted != mode => tracing::warn!(
            "the inherited socket {path} has mode {mode:04o}, and not the policy's {wanted:04o}; \
             set it where the socket is created, as with systemd's SocketMode"
        ),
        _ => tracing::info!("the socket {path} has mode {mode:04o}"),
    }
}

/// A byte stream of any kind, such as a TCP, Unix or TLS connection.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<IO: AsyncRead + AsyncWrite + Send + Unpin> Stream for IO {}

/// Lets hyper's client use a boxed stream as its connection.
impl Connection for Box<dyn Stream> {
    fn connected(&self) -> Connected {
        Connected::new()
    }
}

impl Listener {
    /// Listens on `address`. Replaces a stale Unix socket file, on which no process listens.
    ///
    /// # Errors
    /// If the address is in use, is not permitted, or does not belong to this machine.
    pub async fn bind(address: &ListenAddress) -> Result<Self, BindError> {
        Self::bind_with_mode(address, None).await
    }

    /// Listens as [`Listener::bind`] does. A Unix socket gets the permissions `mode`, or else those
    /// that the umask leaves.
    async fn bind_with_mode(address: &ListenAddress, mode: Option<u32>) -> Result<Self, BindError> {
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
                let socket = UnixSocket::new_stream().map_err(bind)?;
                socket.bind(path).map_err(bind)?;
                let file = SocketFile::new(path).map_err(bind)?;
                // Set the mode before listening, so that nobody can connect under a wider one.
                if let Some(mode) = mode {
                    fs::set_permissions(path, Permissions::from_mode(mode)).map_err(bind)?;
                }
                Ok(Self {
                    socket: Socket::Unix(socket.listen(BACKLOG).map_err(bind)?),
                    address: address.clone(),
                    _file: Some(file),
                    inherited: false,
                })
            }
        }
    }

    /// Checks that a TCP `address` can be bound, as far as that is possible without listening. A
    /// Unix address always passes. This lets a caller fail before it creates state that a failed
    /// start would leave behind.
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

    /// Returns whether `LISTEN_FDS` is set, which means that there may be inherited sockets that
    /// [`Listener::inherit`] has not taken yet.
    #[must_use]
    pub fn may_inherit() -> bool {
        std::env::var_os("LISTEN_FDS").is_some()
    }

    /// Takes all sockets that this process inherited. A later call finds none.
    ///
    /// # Errors
    /// If an inherited file descriptor is neither a TCP socket nor a Unix stream socket.
    pub fn inherit() -> io::Result<InheritedSockets> {
        let mut inherited = ListenFd::from_env();
        let mut sockets = Vec::new();
        for index in 0..inherited.len() {
            // `listenfd` does not report a socket's kind, so try TCP first, and then Unix.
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

    /// Wraps an inherited TCP socket, which other processes hold too.
    pub fn inherited(socket: std::net::TcpListener) -> io::Result<Self> {
        socket.set_nonblocking(true)?;
        SockRef::from(&socket).set_read_timeout(Some(ACCEPT_BLOCKS))?;
        let listener = Self::tcp(TcpListener::from_std(socket)?)?;
        Ok(Self {
            inherited: true,
            ..listener
        })
    }

    /// Returns whether the socket was inherited. Such a socket keeps listening after this process
    /// closes it, and keeps the connections that wait in its backlog.
    pub const fn is_inherited(&self) -> bool {
        self.inherited
    }

    /// Returns the listening address. If port 0 was requested, this has the port that the kernel
    /// chose.
    #[must_use]
    pub fn address(&self) -> &ListenAddress {
        &self.address
    }

    /// Restores non-blocking mode on an inherited socket, which another process may have switched
    /// off. See [`ACCEPT_BLOCKS`].
    fn unblock(&self, socket: &impl AsFd) -> io::Result<()> {
        match self.inherited {
            true => SockRef::from(socket).set_nonblocking(true),
            false => Ok(()),
        }
    }

    /// Accepts the next connection. Returns the stream, and a description of the peer for the log.
    pub async fn accept(&self) -> io::Result<(Box<dyn Stream>, String)> {
        match &self.socket {
            Socket::Tcp(socket) => {
                self.unblock(socket)?;
                let (stream, peer) = socket.accept().await?;
                // Disable Nagle's algorithm, which would delay small replies.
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

/// The inherited sockets that have not yet been matched with a configured address.
#[derive(Debug)]
pub struct InheritedSockets(Vec<Listener>);

impl InheritedSockets {
    /// Returns the inherited socket for `address` if there is one, and otherwise binds a new one.
    /// `mode` gives the permissions of a new Unix socket.
    ///
    /// # Errors
    /// As [`Listener::bind`].
    pub async fn listen(
        &mut self,
        address: &ListenAddress,
        mode: Option<u32>,
    ) -> Result<Listener, BindError> {
        let listener = match self.take(address) {
            Some(listener) => listener,
            None => Listener::bind_with_mode(address, mode).await?,
        };
        if let ListenAddress::Unix(path) = address {
            log_mode(path, mode);
        }
        Ok(listener)
    }

    /// Returns the inherited TCP socket for `address` if there is one, and otherwise binds a new
    /// one. Also returns the bound address, which has the kernel's choice of port if port 0 was
    /// requested.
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

    /// Checks that every inherited socket has been taken.
    ///
    /// # Errors
    /// If any are left. The error lists their addresses.
    pub fn are_all_taken(self) -> Result<(), String> {
        let addresses: Vec<_> = self.0.iter().map(|left| left.address.to_string()).collect();
        match addresses.is_empty() {
            true => Ok(()),
            false => Err(addresses.join(", ")),
        }
    }
}

/// Returns a TCP socket that is bound to `address`, but is not listening yet.
pub fn bind_tcp(address: SocketAddr) -> io::Result<TcpSocket> {
    let socket = match address {
        SocketAddr::V4(_) => TcpSocket::new_v4(),
        SocketAddr::V6(_) => TcpSocket::new_v6(),
    }?;
    // Otherwise a restarted process could not bind until the old one's connections have left
    // TIME_WAIT.
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    Ok(socket)
}

/// Enables TCP keep-alive, so that the kernel drops the connection if the peer is gone. On Linux,
/// it also does so if the peer stops reading. Without this, a dead peer's connection would stay
/// open forever.
pub fn set_keepalive(stream: &TcpStream) {
    let socket = SockRef::from(stream);
    // With `TCP_USER_TIMEOUT`, Linux ignores the probe count. Choose an interval that fits several
    // probes into the timeout.
    let keepalive = TcpKeepalive::new()
        .with_time(KEEPALIVE_TIMEOUT / 4)
        .with_interval(KEEPALIVE_TIMEOUT / 4);
    // Ignore errors: the connection also works without these options.
    let _ = socket.set_tcp_keepalive(&keepalive);
    #[cfg(target_os = "linux")]
    let _ = socket.set_tcp_user_timeout(Some(KEEPALIVE_TIMEOUT));
}

/// Removes the Unix socket file at `path` if no process listens on it. Otherwise the file stays,
/// and the following bind fails.
async fn remove_stale_socket(path: &Path) -> io::Result<()> {
    match fs::symlink_metadata(path) {
        Ok(file) if file.file_type().is_socket() => {}
        // The path does not exist, or is not a socket and must not be removed.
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
        // If an accept blocks this thread, an extra client unblocks it after 10 s, and fails the
        // test.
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

        // The admin server accepts on the plain `TcpListener`, without `Listener::accept`.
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
        // Another process can take over the path by a rename, or by removing the file and binding.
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
