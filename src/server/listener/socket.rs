//! Binds TCP sockets and accepts connections on them.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream, lookup_host};

use super::accept::Accept;
use crate::platform::env::Env;

/// Requested length of the accept queue. The kernel lowers it to `net.core.somaxconn`. The usual 128 makes a
/// burst of clients wait a second or more to retransmit.
const BACKLOG: u32 = 65_535;

/// Unsent bytes that the kernel accepts per connection. By default it takes megabytes from a node whose client reads
/// slowly, and they count against the node's cgroup but not its response budget. Bytes in flight are not limited.
#[cfg(target_os = "linux")]
const MAX_UNSENT_BYTES: u32 = 128 << 10;

/// Listens on the first usable address that `address` (`host:port`) resolves to.
pub(crate) async fn bind(address: &str) -> io::Result<TcpListener> {
    let unresolved = Err(io::Error::new(io::ErrorKind::InvalidInput, "the host name has no address"));
    lookup_host(address).await?.fold(unresolved, |bound, address| bound.or_else(|_| bind_resolved(address)))
}

/// Listens on `address`.
pub(crate) fn bind_resolved(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = if address.is_ipv4() { tokio::net::TcpSocket::new_v4() } else { tokio::net::TcpSocket::new_v6() }?;
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

/// A TCP listener that sets `TCP_NODELAY` and retries accept errors, such as running out of file descriptors.
#[derive(Debug)]
pub struct TcpSocket {
    listener: TcpListener,
    env: Env,
}

impl TcpSocket {
    /// Wraps a bound listener.
    #[must_use]
    pub fn new(listener: TcpListener, env: Env) -> Self {
        // Accepted sockets inherit the option.
        #[cfg(target_os = "linux")]
        if let Err(error) = socket2::SockRef::from(&listener).set_tcp_notsent_lowat(MAX_UNSENT_BYTES) {
            tracing::debug!(%error, "cannot limit the unsent bytes of client sockets");
        }
        Self { listener, env }
    }

    /// Waits for a connection, and returns it with the client's address.
    pub(crate) async fn next_connection(&self) -> (TcpStream, SocketAddr) {
        loop {
            match self.listener.accept().await {
                Ok((stream, peer)) => {
                    // Failure only adds latency, so keep the connection.
                    if let Err(error) = stream.set_nodelay(true) {
                        tracing::debug!(%error, "cannot turn Nagle's algorithm off");
                    }
                    return (stream, peer);
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a connection");
                    self.env.clock.sleep(Duration::from_millis(50)).await;
                }
            }
        }
    }
}

impl Accept for TcpSocket {
    type Io = TcpStream;

    async fn accept(&mut self) -> (Self::Io, Option<SocketAddr>) {
        let (stream, remote) = self.next_connection().await;
        (stream, Some(remote))
    }

    fn local_address(&self, io: &TcpStream) -> Option<SocketAddr> {
        io.local_addr().ok()
    }
}
