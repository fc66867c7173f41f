//! Drives the [`crate::platform::transport::handshake`] state machine over a stream.

use std::sync::Arc;

use bytes::BytesMut;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::net::Stream;
#[cfg(feature = "tls")]
use super::tls;
use super::{Identity, Inner};
use crate::platform::transport::counters::count;
use crate::platform::transport::frame::{self, Frame, FrameKind, UNAUTHENTICATED_CAP};
use crate::platform::transport::handshake::{Handshake, HandshakeError, HandshakeStep, Nonce, Role};
use crate::platform::transport::{CallError, Hello};

/// Connection that has completed its handshake.
pub(super) struct AuthenticatedStream {
    pub(super) peer: Arc<Hello>,
    /// The size of the largest message that the peer accepts.
    pub(super) max_message: usize,
    pub(super) stream: Box<dyn Stream>,
    /// Bytes read beyond the handshake.
    pub(super) input: BytesMut,
}

/// Runs the handshake with a timeout, as the dialler if `dialled` is set and otherwise as the listener. No request has
/// been sent yet, so an error proves non-delivery.
pub(super) async fn open(
    inner: &Inner,
    dialled: Option<&str>,
    identity: &Identity,
    stream: Box<dyn Stream>,
) -> Result<AuthenticatedStream, CallError> {
    let result =
        inner.env.timeout(inner.config.handshake_timeout, run_handshake(inner, dialled, identity, stream)).await;
    let result = result.unwrap_or_else(|_| Err(CallError::NotSent("the handshake timed out".into())));
    match &result {
        Err(CallError::Rejected(_) | CallError::OtherCluster(_)) => count(&inner.counters.rejected_handshakes),
        Err(_) => count(&inner.counters.failed_handshakes),
        Ok(_) => {}
    }
    result
}

async fn run_handshake(
    inner: &Inner,
    dialled: Option<&str>,
    identity: &Identity,
    mut stream: Box<dyn Stream>,
) -> Result<AuthenticatedStream, CallError> {
    let mut input = BytesMut::new();
    #[cfg(feature = "tls")]
    {
        stream = match dialled {
            Some(address) => tls::connect(inner, address, stream).await?,
            None => tls::accept(inner, stream, &mut input).await?,
        };
    }
    let role = if dialled.is_some() { Role::Dialler } else { Role::Listener };
    let mut handshake = Handshake::new(role, identity.hello.clone(), inner.secrets.load_full(), nonce(inner))
        .and_then(|handshake| handshake.accepting(inner.config.max_message))
        .map_err(rejected)?;
    if let Some(address) = dialled.filter(|address| identity.handler.lists(address)) {
        handshake = handshake
            .to_member(address)
            .and_then(|handshake| handshake.with_member_since(identity.handler.member_since()))
            .map_err(rejected)?;
    }
    if role == Role::Dialler {
        send(&mut stream, FrameKind::Hello, &handshake.hello()).await?;
    }
    loop {
        let frame = receive(inner, dialled, &mut stream, &mut input).await?;
        match handshake.receive(frame.kind, &frame.body) {
            Ok(HandshakeStep::Send(kind, body)) => send(&mut stream, kind, &body).await?,
            Ok(HandshakeStep::Verified { peer, protocol: _, welcome }) => {
                if let Err(text) = identity.handler.admit(&peer) {
                    return Err(refuse(&mut stream, &text).await);
                }
                if let Some(proof) = welcome {
                    send(&mut stream, FrameKind::Proof, &proof).await?;
                }
                return Ok(AuthenticatedStream { peer, max_message: handshake.peer_max_message(), stream, input });
            }
            Err(HandshakeError::RefusedElsewhere(text)) => return Err(CallError::OtherCluster(text)),
            Err(error @ HandshakeError::Refused(_)) => return Err(rejected(error)),
            Err(HandshakeError::OtherCluster { mine, stranger }) => {
                identity.handler.overhear_member(&stranger, handshake.peer_member_since());
                let error = HandshakeError::OtherCluster { mine, stranger };
                return Err(refuse(&mut stream, &error.to_string()).await);
            }
            Err(error) => return Err(refuse(&mut stream, &error.to_string()).await),
        }
    }
}

fn nonce(inner: &Inner) -> Nonce {
    let mut nonce = Nonce::default();
    let (high, low) = nonce.split_at_mut(16);
    high.copy_from_slice(&inner.env.entropy.u128().to_be_bytes());
    low.copy_from_slice(&inner.env.entropy.u128().to_be_bytes());
    nonce
}

fn rejected(error: HandshakeError) -> CallError {
    CallError::Rejected(error.to_string())
}

/// Sends the refusal to the peer on a best-effort basis and returns it as an error.
async fn refuse(stream: &mut Box<dyn Stream>, text: &str) -> CallError {
    let cut = text.floor_char_boundary(UNAUTHENTICATED_CAP.min(text.len()));
    if send(stream, FrameKind::Refused, &text.as_bytes()[..cut]).await.is_ok() {
        // Closing with unread input would send a TCP reset, which can overtake the refusal.
        drop(stream.shutdown().await);
    }
    CallError::Rejected(text.to_owned())
}

async fn send(stream: &mut Box<dyn Stream>, kind: FrameKind, body: &[u8]) -> Result<(), CallError> {
    let mut out = Vec::new();
    frame::put(&mut out, kind, false, 0, body);
    let written = async {
        stream.write_all(&out).await?;
        stream.flush().await
    };
    written.await.map_err(|error| CallError::NotSent(format!("handshake: {error}")))
}

#[cfg_attr(not(feature = "tls"), allow(unused_variables, reason = "only TLS errors name the address"))]
async fn receive(
    inner: &Inner,
    dialled: Option<&str>,
    stream: &mut Box<dyn Stream>,
    input: &mut BytesMut,
) -> Result<Frame, CallError> {
    loop {
        match frame::decode(input, UNAUTHENTICATED_CAP) {
            Ok(Some(frame)) => return Ok(frame),
            Ok(None) => {}
            Err(error) => {
                let checksum = error == frame::FrameError::Checksum;
                count(if checksum { &inner.counters.bad_checksums } else { &inner.counters.bad_frames });
                return Err(CallError::NotSent(format!("handshake: {error}")));
            }
        }
        input.reserve(UNAUTHENTICATED_CAP);
        match stream.read_buf(input).await {
            Ok(0) => return Err(CallError::NotSent("the peer closed the connection during the handshake".into())),
            Ok(_) => {}
            // In TLS 1.3, the dialler learns from its first read that its certificate was rejected.
            #[cfg(feature = "tls")]
            Err(error) => return Err(tls::io_failure(inner, dialled, &error)),
            #[cfg(not(feature = "tls"))]
            Err(error) => return Err(CallError::NotSent(format!("handshake: {error}"))),
        }
    }
}
