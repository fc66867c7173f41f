//! Context and floor tokens: version vectors issued to clients.
//!
//! A context determines which siblings a write supersedes, so tokens are opaque, versioned, authenticated and bound to
//! their bucket and key. A session floor only sets the oldest version that a read may return. Used as a context, it
//! would supersede siblings the client never saw (I-CONCUR), so the token kind is authenticated too.
//!
//! A token is unpadded base64url of: version (1 byte), kind (1), MAC (16), the bucket generation (8, version 2 only),
//! then each entry's actor and timestamp (8 each). Integers are big-endian. The MAC is half of a keyed BLAKE3 hash of
//! the version, bucket, a zero byte, key length (4), key and everything after the MAC. Contexts use the first half and
//! floors the second, so one hash yields both tokens. The key length prevents passing off the end of a key as a vector
//! entry.
//!
//! Version 1 implies generation 0. Purging a bucket starts a new generation. An old token used there would contain dots
//! that the owners assigned but do not store, which they would mistake for proof of a rollback.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use thiserror::Error;

use super::VersionVector;
use super::codec::{decode_entries, encode_entries};
use crate::protocol::types::ObjectId;
use crate::protocol::types::secret::{FORMS, accepted_forms};

/// Maximum length of a token in an HTTP header.
pub const MAX_CONTEXT_LEN: usize = 32 * 1024;
/// Maximum length of a token in a batch request body.
pub(crate) const MAX_BATCH_CONTEXT_LEN: usize = 256 * 1024;

/// Token version that implies bucket generation 0.
const VERSION_WITHOUT_GENERATION: u8 = 1;
/// Token version with an explicit bucket generation.
const VERSION_WITH_GENERATION: u8 = 2;
const MAC_LEN: usize = 16;
const HEAD_LEN: usize = 2 + MAC_LEN;
const KEY_CONTEXT: &str = "quorate 2026-11 context token";

/// Purpose of a token.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TokenKind {
    /// Versions that the client has seen, which its next write supersedes.
    Context,
    /// Versions that a session's next read must include or supersede.
    Floor,
}

impl TokenKind {
    const fn byte(self) -> u8 {
        match self {
            Self::Context => b'c',
            Self::Floor => b'f',
        }
    }

    const fn other(self) -> Self {
        match self {
            Self::Context => Self::Floor,
            Self::Floor => Self::Context,
        }
    }
}

/// Reason a token was rejected.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum ContextError {
    /// The token exceeds the size limit, which is higher in a batch than in a header.
    #[error("the token has {len} bytes, more than the limit of {max}")]
    TooLarge {
        /// Length of the token in bytes.
        len: usize,
        /// Maximum allowed length.
        max: usize,
    },
    /// The token is truncated or otherwise malformed.
    #[error("the token is damaged; send it exactly as it was received, or read the key to get a new one")]
    Damaged,
    /// Authentication failed: the token is forged or belongs to another key, bucket or cluster.
    #[error("the token was not issued for this key by this cluster; read the key to get a new one")]
    Foreign,
    /// A floor token was sent as a context.
    #[error(
        "expected a context token, got a session floor token; read the key and send the context from that response"
    )]
    FloorAsContext,
    /// A context token was sent as a floor.
    #[error("expected a session floor token, got a context token; send the floor from the same response")]
    ContextAsFloor,
}

/// Keys that authenticate tokens. The first signs and all verify, so a secret can be rotated without invalidating the
/// tokens that clients have.
#[derive(Clone)]
pub struct TokenKeys(Vec<[u8; 32]>);

impl std::fmt::Debug for TokenKeys {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "TokenKeys({})", self.0.len() / FORMS)
    }
}

impl TokenKeys {
    /// Derives keys from the cluster secrets, with the signing secret first. A cluster without a secret passes its ID,
    /// which catches mistakes and foreign tokens but not forgery.
    ///
    /// # Panics
    /// If `secrets` is empty.
    #[must_use]
    pub fn new(secrets: &[&[u8]]) -> Self {
        assert!(!secrets.is_empty(), "token keys need at least one secret or the cluster ID");
        Self(accepted_forms(secrets).iter().map(|secret| blake3::derive_key(KEY_CONTEXT, secret)).collect())
    }

    /// Returns the name under which logs show a key. Without the cluster secret, not even a short key can be guessed from it.
    pub(crate) fn key_id(&self, bucket: &str, key: &[u8]) -> String {
        let mut hasher = blake3::Hasher::new_derive_key("quorate 2027-01 key ID v1");
        hasher.update(&self.0[0]).update(bucket.as_bytes()).update(b"/").update(key);
        hasher.finalize().to_hex()[..16].to_owned()
    }

    /// Signs `vector` for `id` in bucket generation 0. An empty vector is valid; it is the context of a 404.
    #[must_use]
    pub fn sign(&self, kind: TokenKind, id: &ObjectId, vector: &VersionVector) -> String {
        TokenBuilder::new(&self.0, id, 0, vector).token(kind)
    }

    /// Signs `vector` for `id` in the given bucket generation. Returns the context token and the floor token.
    #[must_use]
    pub(crate) fn sign_both(&self, id: &ObjectId, generation: u64, vector: &VersionVector) -> (String, String) {
        let mut draft = TokenBuilder::new(&self.0, id, generation, vector);
        (draft.token(TokenKind::Context), draft.token(TokenKind::Floor))
    }

    pub(crate) fn sign_context(&self, id: &ObjectId, generation: u64, vector: &VersionVector) -> String {
        TokenBuilder::new(&self.0, id, generation, vector).token(TokenKind::Context)
    }

    /// Like [`TokenKeys::sign_both`], for a context and a floor that differ.
    pub(crate) fn sign_each(
        &self,
        id: &ObjectId,
        generation: u64,
        context: &VersionVector,
        floor: &VersionVector,
    ) -> (String, String) {
        let sign = |kind, vector| TokenBuilder::new(&self.0, id, generation, vector).token(kind);
        (sign(TokenKind::Context, context), sign(TokenKind::Floor, floor))
    }

    /// Verifies a token's kind, object and length, and returns its version vector.
    pub fn verify(
        &self,
        kind: TokenKind,
        id: &ObjectId,
        token: &str,
        max_len: usize,
    ) -> Result<VersionVector, ContextError> {
        self.open(kind, id, token, max_len).map(|(_, vector)| vector)
    }

    /// Like [`TokenKeys::verify`], but also returns the bucket generation in which the token was issued.
    pub fn open(
        &self,
        kind: TokenKind,
        id: &ObjectId,
        token: &str,
        max_len: usize,
    ) -> Result<(u64, VersionVector), ContextError> {
        if token.len() > max_len {
            return Err(ContextError::TooLarge { len: token.len(), max: max_len });
        }

        let bytes = URL_SAFE_NO_PAD.decode(token).map_err(|_| ContextError::Damaged)?;
        let (head, body) = bytes.split_first_chunk::<HEAD_LEN>().ok_or(ContextError::Damaged)?;
        let [version, protocol, theirs @ ..] = *head;
        let claimed = [kind, kind.other()].into_iter().find(|k| k.byte() == protocol).ok_or(ContextError::Damaged)?;

        let (generation, entries) = match (version, body.split_first_chunk()) {
            (VERSION_WITHOUT_GENERATION, _) => (0, body),
            (VERSION_WITH_GENERATION, Some((generation, entries))) => (u64::from_be_bytes(*generation), entries),
            _ => return Err(ContextError::Damaged),
        };
        let vector = decode_entries(entries).map_err(|_| ContextError::Damaged)?;

        // Try every key, so that timing does not reveal which one matched.
        let genuine = self
            .0
            .iter()
            .fold(false, |found, key| found | constant_time_eq(mac(&hash(key, version, id, body), claimed), &theirs));

        match (genuine, claimed) {
            (false, _) => Err(ContextError::Foreign),
            (true, TokenKind::Floor) if kind == TokenKind::Context => Err(ContextError::FloorAsContext),
            (true, TokenKind::Context) if kind == TokenKind::Floor => Err(ContextError::ContextAsFloor),
            (true, _) => Ok((generation, vector)),
        }
    }
}

/// Encoded token body and its hash, from which either kind of token can be produced.
struct TokenBuilder {
    token: Vec<u8>,
    hash: blake3::Hash,
}

impl TokenBuilder {
    fn new(keys: &[[u8; 32]], id: &ObjectId, generation: u64, vector: &VersionVector) -> Self {
        let mut token = Vec::with_capacity(HEAD_LEN + 8 + 16 * vector.len());
        let version = if generation == 0 { VERSION_WITHOUT_GENERATION } else { VERSION_WITH_GENERATION };
        token.push(version);
        token.resize(HEAD_LEN, 0);
        if generation > 0 {
            token.extend(generation.to_be_bytes());
        }
        encode_entries(vector, &mut token);

        let hash_with = |key| hash(key, version, id, &token[HEAD_LEN..]);
        let hash = keys.first().map_or_else(|| blake3::Hash::from_bytes([0; 32]), hash_with);
        Self { token, hash }
    }

    fn token(&mut self, kind: TokenKind) -> String {
        self.token[1] = kind.byte();
        self.token[2..HEAD_LEN].copy_from_slice(mac(&self.hash, kind));
        URL_SAFE_NO_PAD.encode(&self.token)
    }
}

fn hash(key: &[u8; 32], version: u8, id: &ObjectId, body: &[u8]) -> blake3::Hash {
    let object_key = id.key.as_bytes();
    // A key has at most 1,024 bytes.
    let key_len = u32::try_from(object_key.len()).unwrap_or(u32::MAX);
    let bucket = id.bucket.as_str().as_bytes();
    blake3::keyed_hash(key, &[&[version], bucket, &[0], &key_len.to_be_bytes(), object_key, body].concat())
}

/// Returns the half of the hash that authenticates this kind of token.
fn mac(hash: &blake3::Hash, kind: TokenKind) -> &[u8] {
    let (context, floor) = hash.as_bytes().split_at(MAC_LEN);
    match kind {
        TokenKind::Context => context,
        TokenKind::Floor => floor,
    }
}

/// Compares two MACs in constant time, as a single 128-bit operation.
fn constant_time_eq(ours: &[u8], theirs: &[u8; MAC_LEN]) -> bool {
    let number = |bytes: &[u8]| <[u8; MAC_LEN]>::try_from(bytes).map(u128::from_ne_bytes);
    let (Ok(ours), Ok(theirs)) = (number(ours), number(theirs)) else { return false };
    std::hint::black_box(ours ^ theirs) == 0
}
