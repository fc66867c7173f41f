//! A listener that accepts TLS, clear text or both, according to the node's current policy.
//!
//! The handshake runs inside a connection's first read. To the accept loop, a stalled handshake is therefore an idle
//! connection: it counts against the limit, can be evicted, and ends at the header timeout.

use std::io::{self, ErrorKind, IoSlice};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use super::accept::{Accept, Stream, respond_and_close};
use super::socket::TcpSocket;
use crate::platform::env::{BoxFuture, Env};
use crate::platform::security::Security;
use crate::platform::security::tls::error::TlsError;

/// First byte of a TLS handshake. No request in clear text starts with it.
const HANDSHAKE_RECORD: u8 = 0x16;

pub(crate) struct TlsListener {
    socket: TcpSocket,
    shared: Arc<Shared>,
}

/// The state that a listener shares with its connections.
struct Shared {
    security: Arc<Security>,
    env: Env,
    refusal: fn(&TlsError) -> Vec<u8>,
}

impl Shared {
    fn record_failure(&self, remote: SocketAddr, cause: &TlsError) {
        self.security.record_handshake_failure(self.env.clock.now(), &remote.to_string(), cause);
    }
}

impl TlsListener {
    /// Wraps a socket. `refusal` formats the protocol's reply to clear text when the node requires TLS.
    pub(crate) fn new(socket: TcpSocket, security: Arc<Security>, env: Env, refusal: fn(&TlsError) -> Vec<u8>) -> Self {
        Self { socket, shared: Arc::new(Shared { security, env, refusal }) }
    }
}

impl Accept for TlsListener {
    type Io = MaybeTlsStream;

    async fn accept(&mut self) -> (Self::Io, Option<SocketAddr>) {
        let (stream, remote) = self.socket.next_connection().await;
        let local = self.socket.local_address(&stream);
        let state = match &self.shared.security.policy().tls {
            Some(tls) => {
                let acceptor = tls.client_acceptor.clone();
                State::Negotiating(Box::pin(negotiate(Arc::clone(&self.shared), acceptor, stream, remote)))
            }
            None => State::Clear(stream),
        };
        (MaybeTlsStream { state, remote, local, shared: Arc::clone(&self.shared) }, Some(remote))
    }

    fn local_address(&self, io: &MaybeTlsStream) -> Option<SocketAddr> {
        io.local
    }
}

/// A client connection with or without TLS.
pub(crate) struct MaybeTlsStream {
    state: State,
    remote: SocketAddr,
    local: Option<SocketAddr>,
    shared: Arc<Shared>,
}

enum State {
    /// Running a handshake or sending a refusal.
    Negotiating(BoxFuture<'static, State>),
    Clear(TcpStream),
    Tls(Box<TlsStream<TcpStream>>),
    Closed,
}

async fn negotiate(shared: Arc<Shared>, acceptor: TlsAcceptor, stream: TcpStream, remote: SocketAddr) -> State {
    let mut first = [0];
    if stream.peek(&mut first).await.is_err() || first != [HANDSHAKE_RECORD] {
        return State::Clear(stream);
    }
    match acceptor.accept(stream).await {
        Ok(stream) => State::Tls(Box::new(stream)),
        Err(error) => {
            if let Some(cause) = TlsError::find(&error) {
                shared.record_failure(remote, &cause);
            }
            State::Closed
        }
    }
}

async fn refuse_clear_text(shared: Arc<Shared>, stream: TcpStream, remote: SocketAddr) -> State {
    let cause = TlsError::ClearTextRefused;
    shared.record_failure(remote, &cause);
    respond_and_close(stream, &(shared.refusal)(&cause), &shared.env).await;
    State::Closed
}

impl MaybeTlsStream {
    fn established(&mut self) -> Option<Pin<&mut dyn Stream>> {
        match &mut self.state {
            State::Clear(stream) => Some(Pin::new(stream)),
            State::Tls(stream) => Some(Pin::new(&mut **stream)),
            State::Negotiating(_) | State::Closed => None,
        }
    }

    fn poll_established(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Pin<&mut dyn Stream>>> {
        if let State::Negotiating(next) = &mut self.state {
            self.state = ready!(next.as_mut().poll(cx));
        }
        Poll::Ready(self.established().ok_or_else(|| ErrorKind::ConnectionAborted.into()))
    }
}

impl AsyncRead for MaybeTlsStream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = into.filled().len();
        ready!(ready!(self.poll_established(cx))?.poll_read(cx, into))?;
        // Checked on every read, because the connection may be older than the requirement.
        if matches!(self.state, State::Clear(_))
            && into.filled().len() > before
            && self.shared.security.policy().requires_tls()
            && let State::Clear(stream) = std::mem::replace(&mut self.state, State::Closed)
        {
            into.set_filled(before);
            self.state = State::Negotiating(Box::pin(refuse_clear_text(Arc::clone(&self.shared), stream, self.remote)));
            return self.poll_read(cx, into);
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for MaybeTlsStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        ready!(self.poll_established(cx))?.poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_established(cx))?.poll_write_vectored(cx, bytes)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.established().map_or(Poll::Ready(Ok(())), |stream| stream.poll_flush(cx))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.established().map_or(Poll::Ready(Ok(())), |stream| stream.poll_shutdown(cx))
    }
}
