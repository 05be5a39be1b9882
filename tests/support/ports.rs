//! Reserves ports for a test before its servers listen on them. Without a reservation, the kernel
//! could give a port that was just free to another test.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use tokio::net::TcpSocket;

/// A reserved port. A server can bind it by number, but the kernel does not assign it to a socket
/// that binds port 0.
pub(crate) struct Kept {
    pub(crate) address: SocketAddr,
    _socket: TcpSocket,
}

impl Kept {
    pub(crate) fn port() -> Self {
        Self::port_of(Ipv4Addr::LOCALHOST.into())
    }

    /// Reserves a port on the loopback address `home`.
    pub(crate) fn port_of(home: IpAddr) -> Self {
        let socket = TcpSocket::new_v4().expect("descriptors are left");
        // A socket with SO_REUSEADDR that is bound but not listening lets a server bind the same
        // port explicitly. The kernel still skips the port when it picks a free one.
        socket.set_reuseaddr(true).expect("a TCP socket");
        let bound = socket.bind(SocketAddr::new(home, 0));
        bound.expect("loopback has free ports");
        Self {
            address: socket.local_addr().expect("it is bound"),
            _socket: socket,
        }
    }
}
