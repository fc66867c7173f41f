//! Encryption of peer connections from the cluster secret alone, with the [Noise protocol](https://noiseprotocol.org/noise.html).
//!
//! The secret is the pre-shared key of the pattern `NNpsk0`, and both hellos are its prologue. Each connection has its own
//! ephemeral keys, so a secret that leaks later decrypts no recorded traffic.
//!
//! After the handshake, the byte stream is a sequence of Noise messages, each after its length as a big-endian `u16`. A
//! message that is altered, repeated or out of order closes the connection.

use std::io;
use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use snow::params::{CipherChoice, DHChoice, HashChoice};
use snow::resolvers::{CryptoResolver, DefaultResolver};
use snow::types::{Dh, Hash, Random};
use tokio_util::codec::{Decoder, Encoder, Framed, FramedParts};
use tokio_util::io::{SinkWriter, StreamReader};

use super::counters::{Counters, count};
use super::handshake::Role;
use super::tcp::Stream;
use crate::platform::env::Entropy;

const PROTOCOL: &str = "Noise_NNpsk0_25519_AESGCM_SHA256";
const KEY_CONTEXT: &str = "quorate 2027-01 peer encryption v1";
const LENGTH_BYTES: usize = 2;
const TAG_BYTES: usize = 16;
/// Length of either handshake message: a public key and a tag.
const HANDSHAKE_BYTES: usize = 32 + TAG_BYTES;
/// Maximum plaintext of a message. As in TLS, it is small because the receiver sees no progress within one.
const MAX_PLAINTEXT: usize = 16 << 10;
/// Free space for a read from the socket.
const READ_BYTES: usize = 32 << 10;

/// A failure of the Noise library that the peer has not caused.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("cannot set up encryption: {0}")]
pub struct SetupError(String);

impl From<snow::Error> for SetupError {
    fn from(error: snow::Error) -> Self {
        Self(error.to_string())
    }
}

/// One side of a Noise handshake.
#[derive(Debug)]
pub(super) struct Exchange(Box<snow::HandshakeState>);

impl Exchange {
    pub(super) fn new(
        role: Role,
        secret_key: &[u8; 32],
        prologue: &[u8],
        entropy: &Arc<Entropy>,
    ) -> Result<Self, SetupError> {
        let psk = blake3::derive_key(KEY_CONTEXT, secret_key);
        let primitives = Box::new(Primitives(Arc::clone(entropy)));
        let builder = snow::Builder::with_resolver(PROTOCOL.parse()?, primitives).psk(0, &psk)?.prologue(prologue)?;
        Ok(Self(Box::new(match role {
            Role::Dialler => builder.build_initiator()?,
            Role::Listener => builder.build_responder()?,
        })))
    }

    /// Returns this side's message.
    pub(super) fn write(&mut self) -> Result<Bytes, SetupError> {
        let mut message = vec![0; HANDSHAKE_BYTES];
        self.0.write_message(&[], &mut message)?;
        Ok(message.into())
    }

    /// Reads the peer's message. Returns `None` unless the peer has the same key and prologue.
    pub(super) fn read(mut self, message: &[u8]) -> Option<Self> {
        self.0.read_message(message, &mut []).is_ok().then_some(self)
    }

    pub(super) fn finish(self) -> Result<Cipher, SetupError> {
        Ok(Cipher(Box::new(self.0.into_transport_mode()?)))
    }
}

/// The library's own primitives, with the node's random number generator, so that a simulation can be replayed.
struct Primitives(Arc<Entropy>);

impl CryptoResolver for Primitives {
    fn resolve_rng(&self) -> Option<Box<dyn Random>> {
        Some(Box::new(Self(Arc::clone(&self.0))))
    }

    fn resolve_dh(&self, choice: &DHChoice) -> Option<Box<dyn Dh>> {
        DefaultResolver.resolve_dh(choice)
    }

    fn resolve_hash(&self, choice: &HashChoice) -> Option<Box<dyn Hash>> {
        DefaultResolver.resolve_hash(choice)
    }

    fn resolve_cipher(&self, choice: &CipherChoice) -> Option<Box<dyn snow::types::Cipher>> {
        DefaultResolver.resolve_cipher(choice)
    }
}

impl Random for Primitives {
    fn try_fill_bytes(&mut self, bytes: &mut [u8]) -> Result<(), snow::Error> {
        self.0.fill(bytes);
        Ok(())
    }
}

/// The keys of one connection.
#[derive(Debug)]
pub struct Cipher(Box<snow::TransportState>);

impl Cipher {
    /// Encrypts `stream`, from which the bytes in `input` have already been read.
    pub(super) fn wrap(self, stream: Box<dyn Stream>, input: BytesMut, counters: Arc<Counters>) -> Box<dyn Stream> {
        let mut parts = FramedParts::new::<&[u8]>(stream, Codec { cipher: self, counters });
        parts.read_buf = input;
        Box::new(SinkWriter::new(StreamReader::new(Framed::from_parts(parts))))
    }
}

struct Codec {
    cipher: Cipher,
    counters: Arc<Counters>,
}

impl Encoder<&[u8]> for Codec {
    type Error = io::Error;

    fn encode(&mut self, plaintext: &[u8], output: &mut BytesMut) -> io::Result<()> {
        for chunk in plaintext.chunks(MAX_PLAINTEXT) {
            let length = chunk.len() + TAG_BYTES;
            output.put_u16(length as u16);
            let start = output.len();
            output.resize(start + length, 0);
            self.cipher.0.write_message(chunk, &mut output[start..]).map_err(io::Error::other)?;
        }
        Ok(())
    }
}

impl Decoder for Codec {
    type Item = Bytes;
    type Error = io::Error;

    fn decode(&mut self, input: &mut BytesMut) -> io::Result<Option<Bytes>> {
        let length = input.first_chunk().map(|length| usize::from(u16::from_be_bytes(*length)));
        let Some(message) = length.and_then(|length| input.get(LENGTH_BYTES..LENGTH_BYTES + length)) else {
            input.reserve(READ_BYTES);
            return Ok(None);
        };

        let mut plaintext = vec![0; message.len()];
        let Ok(length) = self.cipher.0.read_message(message, &mut plaintext) else {
            count(&self.counters.bad_checksums);
            return Err(io::Error::new(io::ErrorKind::InvalidData, "encrypted data was altered in transit"));
        };
        input.advance(LENGTH_BYTES + plaintext.len());
        plaintext.truncate(length);
        Ok(Some(plaintext.into()))
    }
}
