//! Socket abstraction, which lets tests run the transport over simulated TCP.

use std::io;

use tokio::io::{AsyncRead, AsyncWrite};

use crate::platform::env::BoxFuture;

/// A connected byte stream.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin + 'static {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin + 'static> Stream for S {}

/// A listening socket; dropping it frees the port.
pub trait Listener: Send + Sync + 'static {
    /// Waits for the next connection.
    fn accept(&self) -> BoxFuture<'_, io::Result<Box<dyn Stream>>>;
    /// Returns the bound `host:port`, with the actual port if 0 was requested.
    fn local_address(&self) -> io::Result<String>;
}

/// Socket factory.
pub trait Net: Send + Sync + 'static {
    /// Listens at `address` (`host:port`).
    fn bind(&self, address: &str) -> BoxFuture<'static, io::Result<Box<dyn Listener>>>;
    /// Resolves `address` (`host:port`) to the addresses to try, in order. The default returns it unchanged.
    fn resolve(&self, address: &str) -> BoxFuture<'static, io::Result<Vec<String>>> {
        let address = address.to_owned();
        Box::pin(async move { Ok(vec![address]) })
    }
    /// Connects to `address` (`host:port`).
    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Box<dyn Stream>>>;
}

/// Operating system TCP. Nagle's algorithm is disabled, because the transport coalesces writes itself.
#[derive(Clone, Copy, Debug, Default)]
pub struct TokioNet;

impl Net for TokioNet {
    fn bind(&self, address: &str) -> BoxFuture<'static, io::Result<Box<dyn Listener>>> {
        let address = address.to_owned();
        Box::pin(async move {
            let listener = tokio::net::TcpListener::bind(&address).await?;
            Ok(Box::new(TokioListener(listener)) as Box<dyn Listener>)
        })
    }

    fn resolve(&self, address: &str) -> BoxFuture<'static, io::Result<Vec<String>>> {
        let address = address.to_owned();
        Box::pin(async move { Ok(tokio::net::lookup_host(address).await?.map(|found| found.to_string()).collect()) })
    }

    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Box<dyn Stream>>> {
        let address = address.to_owned();
        Box::pin(async move {
            let stream = tokio::net::TcpStream::connect(&address).await?;
            stream.set_nodelay(true)?;
            #[cfg(target_os = "linux")]
            close_when_host_is_lost(&stream);
            Ok(Box::new(stream) as Box<dyn Stream>)
        })
    }
}

/// Makes a connection fail once the peer's kernel stops acknowledging data. The failure detector cannot tell a lost
/// machine from a paused process, whose kernel still acknowledges, and for which forwarded writes keep waiting.
#[cfg(target_os = "linux")]
fn close_when_host_is_lost(stream: &tokio::net::TcpStream) {
    // Allows for five retransmissions, the last of them after 6.2 s.
    let timeout = std::time::Duration::from_secs(7);
    if let Err(error) = socket2::SockRef::from(stream).set_tcp_user_timeout(Some(timeout)) {
        tracing::debug!(%error, "cannot set TCP_USER_TIMEOUT; writes to a lost machine wait for their timeout");
    }
}

struct TokioListener(tokio::net::TcpListener);

impl Listener for TokioListener {
    fn accept(&self) -> BoxFuture<'_, io::Result<Box<dyn Stream>>> {
        Box::pin(async move {
            let (stream, _) = self.0.accept().await?;
            stream.set_nodelay(true)?;
            Ok(Box::new(stream) as Box<dyn Stream>)
        })
    }

    fn local_address(&self) -> io::Result<String> {
        self.0.local_addr().map(|address| address.to_string())
    }
}
