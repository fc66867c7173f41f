//! Mutual TLS on peer connections. It runs before the peer handshake and within the same timeout.
//!
//! The listener distinguishes TLS from clear text by the first bytes, so a cluster can switch on its existing ports.

use std::io;
use std::sync::Arc;

use bytes::BytesMut;
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};

use super::net::Stream;
use super::{Inner, TcpTransport};
use crate::platform::security::policy::Policy;
use crate::platform::security::tls::error::TlsError;
use crate::platform::security::{Security, TlsMode};
use crate::platform::transport::frame::{self, FrameKind, UNAUTHENTICATED_CAP};
use crate::platform::transport::{CallError, Unsent};

/// Size of the buffer below TLS. rustls reads 4 KiB at a time, which would cost several system calls per batch.
const READ_BUFFER_BYTES: usize = 32 << 10;

impl TcpTransport {
    /// Applies the node's TLS policy, and reopens all connections whenever it changes. Call it before serving.
    pub(crate) fn secure(&self, security: Arc<Security>) {
        let inner = Arc::clone(&self.inner);
        let mut changes = security.watch_tls();
        inner.security.store(Some(security));
        self.inner.spawn(async move {
            while changes.changed().await.is_ok() {
                inner.reauthenticate();
            }
        });
    }
}

/// Wraps an outbound connection in TLS if the mode calls for it. Also returns whether it did.
pub(super) async fn connect(
    inner: &Inner,
    address: &str,
    stream: Box<dyn Stream>,
) -> Result<(Box<dyn Stream>, bool), CallError> {
    let Some(policy) = policy(inner) else { return Ok((stream, false)) };
    let tls = match &policy.tls {
        Some(tls) if policy.tls_mode != Some(TlsMode::Allowed) => tls,
        _ => return Ok((stream, false)),
    };
    let name = tls.name_of_peer(address).map_err(|cause| failure(inner, Some(address), &cause))?;
    let handshake = Box::pin(tls.peer_connector.connect(name, BufReader::with_capacity(READ_BUFFER_BYTES, stream)));
    Ok((Box::new(handshake.await.map_err(|error| io_failure(inner, Some(address), &error))?), true))
}

/// Wraps an inbound connection in TLS if the peer starts it, and returns whether it did. Otherwise appends the bytes that it read
/// to `input`.
pub(super) async fn accept(
    inner: &Inner,
    mut stream: Box<dyn Stream>,
    input: &mut BytesMut,
) -> Result<(Box<dyn Stream>, bool), CallError> {
    let Some(policy) = policy(inner) else { return Ok((stream, false)) };
    let mut start = [0; 6];
    stream.read_exact(&mut start).await.map_err(|error| io_failure(inner, None, &error))?;
    // A handshake record with a ClientHello. In a first frame the sixth byte is a high byte of the length, and zero.
    let is_tls = matches!(start, [0x16, 3, _, _, _, 1]);
    match &policy.tls {
        Some(tls) if is_tls => {
            let stream = BufReader::with_capacity(READ_BUFFER_BYTES, stream);
            // An empty session always has space for six bytes.
            let handshake =
                Box::pin(tls.peer_acceptor.accept_with(stream, |session| drop(session.read_tls(&mut &start[..]))));
            Ok((Box::new(handshake.await.map_err(|error| io_failure(inner, None, &error))?), true))
        }
        None if is_tls => Err(refuse(inner, stream, &TlsError::NotConfigured).await),
        _ if policy.requires_tls() => Err(refuse(inner, stream, &TlsError::ClearTextRefused).await),
        _ => {
            input.extend_from_slice(&start);
            Ok((stream, false))
        }
    }
}

/// Sends a refusal in clear text, which tells the peer the cause whether or not it expected TLS.
async fn refuse(inner: &Inner, mut stream: Box<dyn Stream>, cause: &TlsError) -> CallError {
    let error = failure(inner, None, cause);
    let mut refusal = Vec::new();
    frame::put(&mut refusal, FrameKind::Refused, false, 0, cause.to_string().as_bytes());
    if stream.write_all(&refusal).await.is_ok() && stream.shutdown().await.is_ok() {
        // Closing with unread input would send a TCP reset, which can overtake the refusal.
        drop(tokio::io::copy(&mut stream.take(UNAUTHENTICATED_CAP as u64), &mut tokio::io::sink()).await);
    }
    error
}

/// Converts an I/O error during a handshake, and records it if TLS caused it.
pub(super) fn io_failure(inner: &Inner, dialled: Option<&str>, error: &io::Error) -> CallError {
    match TlsError::find(error) {
        Some(cause) => failure(inner, dialled, &cause),
        None => CallError::not_sent(format!("handshake: {error}")),
    }
}

fn failure(inner: &Inner, dialled: Option<&str>, cause: &TlsError) -> CallError {
    if let Some(security) = &*inner.security.load() {
        security.record_handshake_failure(inner.env.clock.now(), dialled.unwrap_or("a peer"), cause);
    }
    CallError::NotSent(Unsent::Tls(cause.to_string()))
}

fn policy(inner: &Inner) -> Option<Arc<Policy>> {
    inner.security.load().as_ref().map(|security| Arc::clone(&security.policy()))
}
