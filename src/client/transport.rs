//! The client's connections.
//!
//! Each closes with a reset. After an ordinary close, the kernel keeps sending a request that the client has abandoned, so
//! it could arrive long after its retry. `reqwest` gives no access to its sockets, so this module uses hyper's pool.

use std::error::Error;
use std::io;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http::Uri;
use http_body_util::Full;
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::{Connected, Connection, HttpConnector};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use tokio::io::{AsyncRead, AsyncWrite};
use tower_service::Service;

use crate::platform::env::{BoxFuture, Env};

/// Time after which an unused connection is closed.
pub(super) const IDLE_TIMEOUT: Duration = Duration::from_secs(20);
/// Time to connect, including the TLS handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Interval of TCP's probes, which keep a NAT from forgetting a request that waits for a change.
const KEEPALIVE: Duration = Duration::from_secs(15);

/// A pool of HTTP/1 connections.
pub(super) type Transport = Client<Connector, Full<Bytes>>;

/// The certificates that the client trusts, or `None` if no endpoint uses HTTPS.
#[cfg(tls)]
pub(super) type Trust = Option<rustls::ClientConfig>;
#[cfg(not(tls))]
pub(super) type Trust = Option<std::convert::Infallible>;

type ConnectError = Box<dyn Error + Send + Sync>;

#[cfg_attr(not(tls), expect(unused_variables, reason = "only TLS has certificates"))]
pub(super) fn new(env: Env, trust: Trust) -> Transport {
    let mut tcp = HttpConnector::new();
    tcp.enforce_http(false);
    tcp.set_nodelay(true);
    // This divides the time among a name's addresses.
    tcp.set_connect_timeout(Some(CONNECT_TIMEOUT));
    tcp.set_keepalive(Some(KEEPALIVE));
    tcp.set_keepalive_interval(Some(KEEPALIVE));
    tcp.set_keepalive_retries(Some(3));

    let connector = Connector {
        tcp,
        #[cfg(tls)]
        tls: trust.map(|config| std::sync::Arc::new(config).into()),
        env,
    };
    Client::builder(TokioExecutor::new()).pool_timer(TokioTimer::new()).pool_idle_timeout(IDLE_TIMEOUT).build(connector)
}

/// A connection with or without TLS.
pub(super) trait Socket: AsyncRead + AsyncWrite + Unpin + Send {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send> Socket for T {}

impl Connection for Box<dyn Socket> {
    fn connected(&self) -> Connected {
        Connected::new()
    }
}

#[derive(Clone)]
pub(super) struct Connector {
    tcp: HttpConnector,
    #[cfg(tls)]
    tls: Option<tokio_rustls::TlsConnector>,
    env: Env,
}

impl Connector {
    async fn connect(mut self, uri: Uri) -> Result<Box<dyn Socket>, ConnectError> {
        let stream = self.tcp.call(uri.clone()).await?.into_inner();
        socket2::SockRef::from(&stream).set_linger(Some(Duration::ZERO))?;
        if uri.scheme_str() != Some("https") {
            return Ok(Box::new(stream));
        }

        #[cfg(tls)]
        if let Some(tls) = self.tls {
            let host = uri.host().unwrap_or_default().trim_matches(['[', ']']).to_owned();
            return Ok(Box::new(tls.connect(host.try_into()?, stream).await?));
        }
        Err("the client trusts no CA, because none of its endpoints uses https".into())
    }
}

impl Service<Uri> for Connector {
    type Response = TokioIo<Box<dyn Socket>>;
    type Error = ConnectError;
    type Future = BoxFuture<'static, Result<Self::Response, ConnectError>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), ConnectError>> {
        self.tcp.poll_ready(cx).map_err(Into::into)
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let env = self.env.clone();
        let connecting = self.clone().connect(uri);
        Box::pin(async move {
            let connected = env.timeout(CONNECT_TIMEOUT, connecting).await;
            connected.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))?.map(TokioIo::new)
        })
    }
}
