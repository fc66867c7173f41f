//! Drives the [`crate::platform::transport::handshake`] state machine over a stream.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::net::Stream;
#[cfg(tls)]
use super::tls;
use super::{Identity, Inner, release_gate};
use crate::platform::transport::address::is_loopback;
use crate::platform::transport::counters::count;
use crate::platform::transport::frame::{self, Frame, FrameKind, UNAUTHENTICATED_CAP};
use crate::platform::transport::handshake::{
    Greeting, Handshake, HandshakeError, HandshakeStep, Nonce, PREVIOUS_PROTOCOL, Role, clear_text_message,
};
use crate::platform::transport::noise::Cipher;
use crate::platform::transport::{CallError, Hello, Rejection, RejectionCause};

/// Connection whose peer has proved that it knows the cluster secret.
pub(super) struct AuthenticatedStream {
    pub(super) peer: Arc<Hello>,
    protocol: u16,
    /// Whether the peer speaks only protocol 2, and this node a later one.
    pub(super) is_peer_older: bool,
    /// The size of the largest message that the peer accepts.
    pub(super) max_message: Option<usize>,
    /// The proof that the dialler still waits for.
    welcome: Option<Bytes>,
    /// The keys with which the stream is encrypted after the handshake.
    cipher: Option<Cipher>,
    has_tls: bool,
    pub(super) stream: Box<dyn Stream>,
    /// Bytes read beyond the handshake.
    pub(super) input: BytesMut,
}

impl AuthenticatedStream {
    /// Sends the listener's proof, if this is the listener, and starts any encryption.
    async fn complete(mut self, inner: &Inner) -> Result<Self, CallError> {
        if let Some(proof) = self.welcome.take() {
            send(&mut self.stream, FrameKind::Proof, &proof).await?;
        }
        if let Some(cipher) = self.cipher.take() {
            self.stream = cipher.wrap(self.stream, std::mem::take(&mut self.input), Arc::clone(&inner.counters));
        }
        Ok(self)
    }
}

/// Runs the handshake with a timeout, as the dialler if `dialled` is set and otherwise as the listener. No request has
/// been sent yet, so an error proves non-delivery.
pub(super) async fn open(
    inner: &Arc<Inner>,
    dialled: Option<&str>,
    identity: &Identity,
    stream: Box<dyn Stream>,
) -> Result<AuthenticatedStream, CallError> {
    let result = inner.env.timeout(inner.config.handshake_timeout, admit(inner, dialled, identity, stream)).await;
    let result = result.unwrap_or_else(|_| Err(CallError::not_sent("the handshake timed out")));
    match &result {
        Err(CallError::Rejected(_) | CallError::OtherCluster(_)) => count(&inner.counters.rejected_handshakes),
        Err(_) => count(&inner.counters.failed_handshakes),
        Ok(_) => {}
    }
    result
}

/// Authenticates the peer, and completes the handshake if the handler and the release gate accept it.
async fn admit(
    inner: &Arc<Inner>,
    dialled: Option<&str>,
    identity: &Identity,
    stream: Box<dyn Stream>,
) -> Result<AuthenticatedStream, CallError> {
    let mut opened = authenticate(inner, dialled, identity, stream).await?;
    if dialled.is_some() {
        // The listener has completed its handshake, so even a refusal must be encrypted.
        opened = opened.complete(inner).await?;
    }

    let is_exposed = !opened.has_tls && !is_loopback(dialled.unwrap_or(&opened.peer.peer_address));
    if opened.protocol == PREVIOUS_PROTOCOL && is_exposed && identity.handler.refuses_clear_text() {
        return Err(refuse(&mut opened.stream, clear_text_message(&opened.peer.name)).await);
    }
    if let Err(text) = identity.handler.admit(&opened.peer) {
        return Err(refuse(&mut opened.stream, text).await);
    }

    if opened.is_peer_older
        && let Err(error) = Box::pin(release_gate::check(inner, identity, &opened.peer)).await
    {
        // A node takes a refusal as a verdict on its identity, so a check that has no result only closes the connection.
        let CallError::Rejected(rejection) = error else { return Err(error) };
        return Err(refuse(&mut opened.stream, rejection.text).await);
    }

    opened.complete(inner).await
}

/// Exchanges hellos and proofs, except for the listener's proof.
pub(super) async fn authenticate(
    inner: &Inner,
    dialled: Option<&str>,
    identity: &Identity,
    stream: Box<dyn Stream>,
) -> Result<AuthenticatedStream, CallError> {
    let mut input = BytesMut::new();
    #[cfg(tls)]
    let (mut stream, has_tls) = match dialled {
        Some(address) => tls::connect(inner, address, stream).await?,
        None => tls::accept(inner, stream, &mut input).await?,
    };
    #[cfg(not(tls))]
    let (mut stream, has_tls) = (stream, false);

    let role = if dialled.is_some() { Role::Dialler } else { Role::Listener };
    let encrypt = !has_tls && dialled.is_some_and(|address| !is_loopback(address));
    let greeting = Greeting { encrypt, ..Greeting::of(&*identity.handler, dialled, Some(inner.config.max_message)) };
    let local_failure = |error: HandshakeError| CallError::rejected(RejectionCause::Other, error.to_string());
    let (secrets, entropy) = (inner.secrets.load_full(), Arc::clone(&inner.env.entropy));
    let mut handshake = Handshake::new(role, identity.hello.clone(), secrets, nonce(inner), entropy, &greeting)
        .map_err(local_failure)?;
    if role == Role::Dialler {
        send(&mut stream, FrameKind::Hello, &handshake.hello()).await?;
    }

    loop {
        let frame = receive(inner, dialled, &mut stream, &mut input).await?;
        match handshake.receive(frame.kind, &frame.body) {
            Ok(HandshakeStep::Send(kind, body)) => send(&mut stream, kind, &body).await?,
            Ok(HandshakeStep::Verified { peer, protocol, max_message, welcome }) => {
                let cipher = handshake.into_cipher().map_err(local_failure)?;
                return Ok(AuthenticatedStream {
                    peer,
                    protocol,
                    is_peer_older: protocol == PREVIOUS_PROTOCOL && identity.hello.protocol.1 > PREVIOUS_PROTOCOL,
                    max_message,
                    welcome,
                    cipher,
                    has_tls,
                    stream,
                    input,
                });
            }
            Err(HandshakeError::RefusedElsewhere(text)) => return Err(CallError::OtherCluster(text)),
            Err(HandshakeError::Refused(rejection)) => return Err(CallError::Rejected(rejection)),
            Err(error) => {
                if let HandshakeError::OtherCluster { foreign, .. } = &error {
                    identity.handler.overhear(foreign);
                }
                return Err(refuse(&mut stream, error.to_string()).await);
            }
        }
    }
}

fn nonce(inner: &Inner) -> Nonce {
    let mut nonce = Nonce::default();
    inner.env.entropy.fill(&mut nonce);
    nonce
}

/// Sends the refusal to the peer on a best-effort basis and returns it as an error.
async fn refuse(stream: &mut Box<dyn Stream>, text: String) -> CallError {
    let cut = text.floor_char_boundary(UNAUTHENTICATED_CAP.min(text.len()));
    if send(stream, FrameKind::Refused, &text.as_bytes()[..cut]).await.is_ok() {
        // Closing with unread input would send a TCP reset, which can overtake the refusal.
        drop(stream.shutdown().await);
    }
    CallError::Rejected(Rejection::decode(text))
}

pub(super) async fn send(stream: &mut Box<dyn Stream>, kind: FrameKind, body: &[u8]) -> Result<(), CallError> {
    let mut out = Vec::new();
    frame::put(&mut out, kind, false, 0, body);
    let written = async {
        stream.write_all(&out).await?;
        stream.flush().await
    };
    written.await.map_err(|error| CallError::not_sent(format!("handshake: {error}")))
}

#[cfg_attr(not(tls), allow(unused_variables, reason = "only TLS errors name the address"))]
pub(super) async fn receive(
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
                return Err(CallError::not_sent(format!("handshake: {error}")));
            }
        }
        input.reserve(UNAUTHENTICATED_CAP);
        match stream.read_buf(input).await {
            Ok(0) => return Err(CallError::not_sent("the peer closed the connection during the handshake")),
            Ok(_) => {}
            // In TLS 1.3, the dialler learns from its first read that its certificate was rejected.
            #[cfg(tls)]
            Err(error) => return Err(tls::io_failure(inner, dialled, &error)),
            #[cfg(not(tls))]
            Err(error) => return Err(CallError::not_sent(format!("handshake: {error}"))),
        }
    }
}
