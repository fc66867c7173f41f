//! Peer handshake: exchanges identities and verifies that both nodes know the cluster secret.
//!
//! ```text
//! dialler                                 listener
//!    | Hello (identity, fresh nonce)  ----->  | protocol, settings, not myself
//!    | <-----  Hello (identity, fresh nonce)  |
//!    | Proof  ----------------------------->  | checks it, then the cluster, asks Handler::admit
//!    | <-----------------------------  Proof  |
//!    | checks it, then the cluster, asks Handler::admit; requests may follow
//! ```
//! Either side may abort with `Refused` and a human-readable reason.
//!
//! A proof is a BLAKE3 hash, keyed from the secret, of the prover's role and the exact bytes of both hellos. The secret
//! is never sent and a hello cannot be altered in transit. The nonces prevent replay, and the role prevents reflection.
//! The dialler proves first, so merely connecting yields nothing for offline guessing.
//!
//! If the dialler's hello asks for encryption and the listener's protocol has it, the two proofs are instead the messages of
//! a [`noise`] handshake over the same bytes. Removing the request from a hello therefore fails the handshake.
//!
//! Cluster IDs are compared after the proof. A cluster that was bootstrapped by mistake stops when a
//! [`ForeignNode`] calls it, and an unauthenticated caller must not be able to trigger that.
//!
//! **Rotation.** The first secret signs and all secrets verify. Add the new secret second on every node, then swap the
//! two, then remove the old one. **Without a secret** the same code runs with a fixed key, so nodes trust any process
//! that can reach the port.
//!
//! This module does no I/O. The caller supplies nonces and frames, and [`Handshake::receive`] returns the next step.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use thiserror::Error;

use super::frame::{FrameKind, UNAUTHENTICATED_CAP};
use super::noise::{self, Cipher};
use super::{ForeignNode, Handler, Hello, Rejection, RejectionCause};
use crate::platform::env::Entropy;
use crate::protocol::ring::Release;
use crate::protocol::types::secret::{FORMS, accepted_forms};
use crate::protocol::types::{ClusterId, Incarnation, NodeId, StoreId, Wall};

/// First bytes of every hello.
pub(crate) const MAGIC: &[u8; 8] = b"quorate\0";
/// Maximum number of bytes kept of a peer's refusal text.
const MAX_REFUSAL: usize = 512;
const KEY_CONTEXT: &str = "quorate 2026-11 peer handshake v1";
const NO_SECRET: &[u8] = b"";

/// The protocol version of the previous release. Releases 0.5.0 to 0.7.0 offer it too, which `tcp::release_gate` detects.
pub const PREVIOUS_PROTOCOL: u16 = 2;
/// The oldest and newest protocol versions that this build offers.
pub const PROTOCOLS: (u16, u16) = (PREVIOUS_PROTOCOL, 3);

/// A refusal crosses the wire as text alone, so every release uses these phrases for the causes that a node acts on.
const REJECTION_PHRASES: [(&str, RejectionCause); 7] = [
    ("connected to self", RejectionCause::Myself),
    ("wrong cluster secret", RejectionCause::Authentication),
    (CLEAR_TEXT_REFUSED, RejectionCause::Authentication),
    (TOO_OLD, RejectionCause::OldRelease),
    (ALREADY_RUNNING, RejectionCause::AlreadyRunning),
    (" is a copy", RejectionCause::CopiedStore),
    (" was copied", RejectionCause::CopiedStore),
];
const CLEAR_TEXT_REFUSED: &str = "clear text is refused because node.tls.mode is required";
const TOO_OLD: &str = "a rolling upgrade spans one release";
pub(crate) const ALREADY_RUNNING: &str = "another process is already running";

impl Rejection {
    /// Decodes a refusal from its text.
    #[must_use]
    pub fn decode(text: impl Into<String>) -> Self {
        let text = text.into();
        let known = REJECTION_PHRASES.iter().find(|(phrase, _)| text.contains(phrase));
        Self { cause: known.map_or(RejectionCause::Other, |(_, cause)| *cause), text }
    }
}

/// Explains why `old`, a node before the previous release, is refused. Both nodes log it.
pub(super) fn too_old_message(old: &str) -> String {
    let (previous, current) = (Release::PREVIOUS, Release::current());
    format!(
        "{old} runs a release before {previous}, and cannot work beside {current}, because {TOO_OLD}. Either upgrade \
         every node to {previous} first, or stop all nodes and then start them all with {current}"
    )
}

/// Explains why `old`, a node that cannot encrypt, is refused. This node logs it, and `old` reports it in `/readyz`.
pub(super) fn clear_text_message(old: &str) -> String {
    format!(
        "{old:?} runs release {}, which cannot encrypt without TLS, and {CLEAR_TEXT_REFUSED}. Upgrade that node or, to \
         downgrade the cluster, set node.tls.mode = \"allowed\" on the others",
        Release::PREVIOUS
    )
}

/// Random 256-bit value that is unique to one connection.
pub type Nonce = [u8; 32];

/// Keys derived from the cluster secrets. The first signs proofs, and all are accepted for verification.
#[derive(Clone)]
pub struct Secrets(Vec<[u8; 32]>);

impl Secrets {
    /// Derives keys from `secrets`. An empty list selects the fixed key shared by all nodes without a secret.
    #[must_use]
    pub fn new(secrets: &[&[u8]]) -> Self {
        let given = if secrets.is_empty() { &[NO_SECRET][..] } else { secrets };
        Self(accepted_forms(given).iter().map(|secret| blake3::derive_key(KEY_CONTEXT, secret)).collect())
    }

    /// Returns whether every secret in `self` is also in `others`.
    #[must_use]
    pub(crate) fn is_subset_of(&self, others: &Self) -> bool {
        self.0.iter().all(|key| others.0.contains(key))
    }
}

impl Default for Secrets {
    fn default() -> Self {
        Self::new(&[])
    }
}

impl fmt::Debug for Secrets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Secrets({} not shown)", self.0.len() / FORMS)
    }
}

/// Reason a peer handshake failed.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum HandshakeError {
    /// The other end does not speak the peer protocol.
    #[error("not the Quorate peer protocol (wrong magic bytes); check that the address is a peer port")]
    Magic,
    /// A handshake frame could not be decoded.
    #[error("malformed handshake: cannot decode {0}")]
    Malformed(&'static str),
    /// The frame type is not valid at this stage of the handshake.
    #[error("unexpected frame of kind {0} in the handshake")]
    Unexpected(u8),
    /// This node's hello exceeds the handshake frame limit.
    #[error(
        "this node's name, labels and addresses are too long for a handshake ({0} bytes, limit \
         {UNAUTHENTICATED_CAP}); shorten them"
    )]
    OwnHelloTooLong(usize),
    /// The peer with this name offers only protocol versions before this node's oldest.
    #[error("{}", too_old_message(.0))]
    PeerTooOld(String),
    /// The peer with this name offers only protocol versions after this node's newest.
    #[error("{0} runs a release that is too new for {current}, because {TOO_OLD}", current = Release::current())]
    PeerTooNew(String),
    /// The nodes belong to different clusters.
    #[error(
        "node belongs to another cluster: expected {mine}, got {} ({:?} at {:?}). A seed is wrong or an address \
         was reused; check node.seeds and node.advertise. To join a different cluster, a node needs an empty \
         data directory",
        .foreign.cluster, .foreign.name, .foreign.address
    )]
    OtherCluster {
        /// This node's cluster.
        mine: ClusterId,
        /// The peer from the other cluster.
        foreign: ForeignNode,
    },
    /// The nodes have incompatible `[cluster]` settings.
    #[error(
        "[cluster] settings differ: fingerprint {mine:016x} on this node, {theirs:016x} on {name:?}; partitions, \
         replicas_max, max_clock_drift, idempotency.window, ephemeral and a fleet's name must be equal on all nodes"
    )]
    OtherSettings {
        /// This node's settings fingerprint.
        mine: u64,
        /// The peer's settings fingerprint.
        theirs: u64,
        /// The peer's name.
        name: String,
    },
    /// The node connected to itself.
    #[error("connected to self: the address leads back to this node")]
    Myself,
    /// Another process with this node's id.
    #[error("the process at {address:?} has this node's id {node}; check whether a data directory was copied")]
    SameNode {
        /// The duplicated node ID.
        node: NodeId,
        /// The peer's address.
        address: String,
    },
    /// The peer's proof matches none of this node's secrets.
    #[error("wrong cluster secret")]
    WrongSecret,
    /// This node cannot set up encryption, as when it gets no random numbers.
    #[error(transparent)]
    Noise(#[from] noise::SetupError),
    /// The peer refused the connection.
    #[error("{0}")]
    Refused(Rejection),
    /// The peer refused the connection and belongs to another cluster.
    #[error("{0}")]
    RefusedElsewhere(String),
}

impl HandshakeError {
    /// Builds an error from a peer's refusal, truncating it and replacing control characters. `elsewhere` means that
    /// the peer belongs to another cluster.
    fn refused_by_peer(text: &[u8], elsewhere: bool) -> Self {
        // A listener before release 0.5.0 refuses before this node can, and in words that name no remedy.
        let text = if text.starts_with(b"no common protocol version") {
            too_old_message("the node").into()
        } else {
            String::from_utf8_lossy(&text[..text.len().min(MAX_REFUSAL)])
        };
        let text = text.chars().map(|c| if c.is_control() { ' ' } else { c }).collect();
        if elsewhere { Self::RefusedElsewhere(text) } else { Self::Refused(Rejection::decode(text)) }
    }
}

/// Side of a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Role {
    /// The side that opened the connection.
    Dialler,
    /// The side that accepted the connection.
    Listener,
}

/// Action to take after receiving a handshake frame.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum HandshakeStep {
    /// Send this frame and wait for the next one.
    Send(FrameKind, Bytes),
    /// The peer is authenticated. Call [`super::Handler::admit`] and, if it succeeds, send `welcome` if present. The
    /// connection is then open.
    Verified {
        /// The peer's identity.
        peer: Arc<Hello>,
        /// The negotiated protocol version.
        protocol: u16,
        /// The size of the largest message that the peer accepts. It closes the connection on a larger one.
        max_message: Option<usize>,
        /// The proof that the dialler waits for.
        welcome: Option<Bytes>,
    },
}

/// State machine for one side of a handshake.
#[derive(Debug)]
pub struct Handshake {
    role: Role,
    me: Arc<Hello>,
    secrets: Arc<Secrets>,
    /// The source of the ephemeral key.
    entropy: Arc<Entropy>,
    mine: Bytes,
    theirs: Option<PeerHello>,
    /// Whether the dialler has asked for encryption and, once both hellos are known, whether the listener supports it.
    encrypts: bool,
    noise: Option<noise::Exchange>,
}

/// The parts of a hello that describe the connection instead of the node.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Greeting {
    /// Address the sender dialled, if it has reached a member there before.
    pub dialled: Option<String>,
    /// The size of the largest message that the sender accepts, if it has a limit.
    pub max_message: Option<usize>,
    /// With `dialled`, the time since which the sender has been a member of its cluster.
    pub member_since: Option<Wall>,
    /// Whether the dialler asks for encryption.
    pub encrypt: bool,
}

impl Greeting {
    /// Describes a connection to `dialled`, or an accepted one.
    pub(crate) fn of(handler: &dyn Handler, dialled: Option<&str>, max_message: Option<usize>) -> Self {
        let dialled = dialled.filter(|address| handler.lists(address)).map(str::to_owned);
        let member_since = dialled.as_ref().and_then(|_| handler.member_since());
        Self { dialled, max_message, member_since, encrypt: false }
    }
}

#[derive(Debug)]
struct PeerHello {
    bytes: Bytes,
    hello: Arc<Hello>,
    greeting: Greeting,
    protocol: u16,
}

impl Handshake {
    /// Starts a handshake. The dialler sends [`Handshake::hello`] first; the listener waits for it.
    pub fn new(
        role: Role,
        me: Arc<Hello>,
        secrets: Arc<Secrets>,
        nonce: Nonce,
        entropy: Arc<Entropy>,
        greeting: &Greeting,
    ) -> Result<Self, HandshakeError> {
        let mine = encode_hello(&me, &nonce, greeting);
        if mine.len() > UNAUTHENTICATED_CAP {
            return Err(HandshakeError::OwnHelloTooLong(mine.len()));
        }
        Ok(Self { role, me, secrets, entropy, mine, theirs: None, encrypts: greeting.encrypt, noise: None })
    }

    /// Returns the body of this side's [`FrameKind::Hello`] frame.
    #[must_use]
    pub fn hello(&self) -> Bytes {
        self.mine.clone()
    }

    /// Processes the peer's next frame.
    pub fn receive(&mut self, kind: u8, body: &Bytes) -> Result<HandshakeStep, HandshakeError> {
        match (FrameKind::of(kind), self.theirs.take()) {
            (Some(FrameKind::Refused), theirs) => {
                let elsewhere = theirs.is_some_and(|it| check_same_cluster(&self.me, &it.hello, &it.greeting).is_err());
                Err(HandshakeError::refused_by_peer(body, elsewhere))
            }
            (Some(FrameKind::Hello), None) => {
                let (hello, _, greeting) = decode_hello(body)?;
                let protocol = self.validate_peer(&hello)?;
                self.encrypts = (self.encrypts || greeting.encrypt) && protocol > PREVIOUS_PROTOCOL;
                self.theirs = Some(PeerHello { bytes: body.clone(), hello: Arc::new(hello), greeting, protocol });
                Ok(match self.role {
                    Role::Dialler => HandshakeStep::Send(FrameKind::Proof, self.prove(body)?),
                    Role::Listener => HandshakeStep::Send(FrameKind::Hello, self.hello()),
                })
            }
            (Some(FrameKind::Proof), Some(PeerHello { bytes, hello: peer, greeting, protocol })) => {
                self.verify(&bytes, body)?;
                check_same_cluster(&self.me, &peer, &greeting)?;
                check_same_settings(&self.me, &peer)?;
                let welcome = (self.role == Role::Listener).then(|| self.prove(&bytes)).transpose()?;
                Ok(HandshakeStep::Verified { peer, protocol, max_message: greeting.max_message, welcome })
            }
            _ => Err(HandshakeError::Unexpected(kind)),
        }
    }

    /// Returns the keys of a verified connection, if it is encrypted.
    pub fn into_cipher(self) -> Result<Option<Cipher>, HandshakeError> {
        Ok(self.noise.map(noise::Exchange::finish).transpose()?)
    }

    /// Negotiates the protocol version and rejects a peer that has this node's ID.
    fn validate_peer(&self, peer: &Hello) -> Result<u16, HandshakeError> {
        let me = &*self.me;
        let protocol = me.protocol.1.min(peer.protocol.1);
        if protocol < me.protocol.0 {
            return Err(HandshakeError::PeerTooOld(format!("{:?}", peer.name)));
        }
        if protocol < peer.protocol.0 {
            return Err(HandshakeError::PeerTooNew(format!("{:?}", peer.name)));
        }
        if peer.node == me.node && peer.boot == me.boot {
            return Err(HandshakeError::Myself);
        }
        if peer.node == me.node {
            let address = peer.peer_address.clone();
            return Err(HandshakeError::SameNode { node: me.node, address });
        }
        Ok(protocol)
    }

    fn prove(&mut self, theirs: &[u8]) -> Result<Bytes, HandshakeError> {
        // `Secrets` is never empty.
        let key = self.secrets.0.first().copied().unwrap_or_default();
        let hellos = self.transcript(theirs);
        if !self.encrypts {
            return Ok(Bytes::copy_from_slice(keyed_proof(&key, self.role, &hellos).as_bytes()));
        }

        // A listener continues with the secret that the dialler has used.
        let exchange =
            self.noise.take().map_or_else(|| noise::Exchange::new(self.role, &key, &hellos, &self.entropy), Ok)?;
        Ok(self.noise.insert(exchange).write()?)
    }

    fn verify(&mut self, theirs: &[u8], proof: &[u8]) -> Result<(), HandshakeError> {
        let hellos = self.transcript(theirs);
        let mut keys = self.secrets.0.iter();
        let is_authentic = if self.encrypts {
            self.noise = match self.noise.take() {
                Some(exchange) => exchange.read(proof),
                None => {
                    keys.find_map(|key| noise::Exchange::new(self.role, key, &hellos, &self.entropy).ok()?.read(proof))
                }
            };
            self.noise.is_some()
        } else {
            let proof: [u8; 32] =
                proof.try_into().map_err(|_| HandshakeError::Malformed("the proof (expected 32 bytes)"))?;
            let other = match self.role {
                Role::Dialler => Role::Listener,
                Role::Listener => Role::Dialler,
            };
            // `blake3::Hash` compares in constant time.
            keys.any(|key| keyed_proof(key, other, &hellos) == blake3::Hash::from_bytes(proof))
        };
        if is_authentic { Ok(()) } else { Err(HandshakeError::WrongSecret) }
    }

    /// Returns the dialler's and the listener's hello, each after its length. Both sides get the same result.
    fn transcript(&self, theirs: &[u8]) -> Vec<u8> {
        let hellos = match self.role {
            Role::Dialler => [&self.mine[..], theirs],
            Role::Listener => [theirs, &self.mine[..]],
        };
        hellos.map(|hello| [&(hello.len() as u64).to_be_bytes()[..], hello].concat()).concat()
    }
}

/// Computes the proof of `prover` on a connection that Noise does not encrypt.
fn keyed_proof(key: &[u8; 32], prover: Role, transcript: &[u8]) -> blake3::Hash {
    let role = match prover {
        Role::Dialler => 1,
        Role::Listener => 2,
    };
    blake3::Hasher::new_keyed(key).update(&[role]).update(transcript).finalize()
}

/// Checks that the safety-critical settings match. Runs last, because any other error is more informative.
fn check_same_settings(me: &Hello, peer: &Hello) -> Result<(), HandshakeError> {
    if me.settings != 0 && peer.settings != 0 && me.settings != peer.settings {
        let name = peer.name.clone();
        return Err(HandshakeError::OtherSettings { mine: me.settings, theirs: peer.settings, name });
    }
    Ok(())
}

/// Rejects a peer from another cluster.
pub(crate) fn check_same_cluster(me: &Hello, peer: &Hello, greeting: &Greeting) -> Result<(), HandshakeError> {
    match (me.cluster, peer.cluster) {
        (Some(mine), Some(cluster)) if mine != cluster => {
            let name = peer.name.clone();
            let address = peer.peer_address.clone();
            let Greeting { dialled, member_since, .. } = greeting.clone();
            let foreign = ForeignNode { cluster, name, address, dialled, member_since };
            Err(HandshakeError::OtherCluster { mine, foreign })
        }
        _ => Ok(()),
    }
}

/// A hello on the wire, after [`MAGIC`].
#[derive(Clone, PartialEq, Message)]
struct WireHello {
    #[prost(uint32, tag = "1")]
    protocol_min: u32,
    #[prost(uint32, tag = "2")]
    protocol_max: u32,
    #[prost(bytes = "bytes", tag = "3")]
    nonce: Bytes,
    #[prost(bytes = "bytes", tag = "4")]
    node: Bytes,
    #[prost(bytes = "bytes", tag = "5")]
    store: Bytes,
    #[prost(bytes = "bytes", optional, tag = "6")]
    cluster: Option<Bytes>,
    #[prost(bytes = "bytes", tag = "7")]
    incarnation: Bytes,
    #[prost(uint64, tag = "8")]
    generation: u64,
    #[prost(fixed64, tag = "9")]
    boot: u64,
    #[prost(string, tag = "10")]
    name: String,
    #[prost(string, tag = "11")]
    region: String,
    #[prost(string, tag = "12")]
    zone: String,
    #[prost(string, tag = "13")]
    peer_address: String,
    #[prost(string, tag = "14")]
    client_address: String,
    #[prost(fixed64, tag = "15")]
    settings: u64,
    #[prost(string, optional, tag = "16")]
    dialled: Option<String>,
    #[prost(string, tag = "17")]
    defaults: String,
    #[prost(uint64, optional, tag = "18")]
    max_message: Option<u64>,
    #[prost(uint64, optional, tag = "19")]
    member_since_ms: Option<u64>,
    #[prost(bool, tag = "20")]
    encrypt: bool,
}

/// Encodes the body of a [`FrameKind::Hello`] frame.
#[must_use]
pub fn encode_hello(hello: &Hello, nonce: &Nonce, greeting: &Greeting) -> Bytes {
    let wire = WireHello {
        protocol_min: hello.protocol.0.into(),
        protocol_max: hello.protocol.1.into(),
        nonce: Bytes::copy_from_slice(nonce),
        node: Bytes::copy_from_slice(hello.node.as_bytes()),
        store: Bytes::copy_from_slice(hello.store.as_bytes()),
        cluster: hello.cluster.map(|cluster| Bytes::copy_from_slice(cluster.as_bytes())),
        incarnation: Bytes::copy_from_slice(&hello.incarnation.0.to_be_bytes()),
        generation: hello.generation,
        boot: hello.boot,
        name: hello.name.clone(),
        region: hello.region.clone(),
        zone: hello.zone.clone(),
        peer_address: hello.peer_address.clone(),
        client_address: hello.client_address.clone(),
        settings: hello.settings,
        dialled: greeting.dialled.clone(),
        defaults: hello.defaults.clone(),
        max_message: greeting.max_message.map(|bytes| bytes as u64),
        member_since_ms: greeting.member_since.map(|time| time.0),
        encrypt: greeting.encrypt,
    };
    let mut out = MAGIC.to_vec();
    wire.encode(&mut out).expect("encoding into a Vec cannot fail");
    out.into()
}

/// Decodes the body of a [`FrameKind::Hello`] frame.
pub fn decode_hello(body: &Bytes) -> Result<(Hello, Nonce, Greeting), HandshakeError> {
    use HandshakeError::Malformed;
    if !body.starts_with(MAGIC) {
        return Err(HandshakeError::Magic);
    }
    let wire = WireHello::decode(body.slice(MAGIC.len()..)).map_err(|_| Malformed("the hello"))?;
    let version = |number: u32| u16::try_from(number).map_err(|_| Malformed("a protocol version"));
    let incarnation = wire.incarnation[..].try_into().map_err(|_| Malformed("the incarnation"))?;
    let hello = Hello {
        node: NodeId::from_slice(&wire.node).ok_or(Malformed("the node id"))?,
        store: StoreId::from_slice(&wire.store).ok_or(Malformed("the store id"))?,
        cluster: match wire.cluster {
            Some(bytes) => Some(ClusterId::from_slice(&bytes).ok_or(Malformed("the cluster id"))?),
            None => None,
        },
        incarnation: Incarnation(u128::from_be_bytes(incarnation)),
        generation: wire.generation,
        boot: wire.boot,
        name: wire.name,
        region: wire.region,
        zone: wire.zone,
        peer_address: wire.peer_address,
        client_address: wire.client_address,
        protocol: (version(wire.protocol_min)?, version(wire.protocol_max)?),
        settings: wire.settings,
        defaults: wire.defaults,
    };
    let nonce = wire.nonce[..].try_into().map_err(|_| Malformed("the nonce"))?;
    let max_message = wire.max_message.map(|bytes| usize::try_from(bytes).unwrap_or(usize::MAX));
    let member_since = wire.member_since_ms.map(Wall);
    Ok((hello, nonce, Greeting { dialled: wire.dialled, max_message, member_since, encrypt: wire.encrypt }))
}

#[cfg(test)]
#[path = "handshake_tests.rs"]
mod tests;
