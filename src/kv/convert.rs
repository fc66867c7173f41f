//! Conversions between stored objects and API types: sibling views, entity tags, tokens and request IDs.

use std::cmp::Ordering;
use std::time::Duration;

use super::wire::{MAX_IDEMPOTENCY_KEY, MAX_META};
use super::{
    ContextToken, ETag, Error, ErrorCode, FloorToken, LONGEST_TTL, Lifetime, LifetimeError, SiblingView, Value,
    WriteOptions,
};
use crate::protocol::causality::mergeable::State;
use crate::protocol::causality::{
    ContextError, Fingerprint, MAX_BATCH_CONTEXT_LEN, Object, Payload, RESERVED_META, RequestId, TokenKeys, TokenKind,
    VersionVector, encode_vector,
};
use crate::protocol::types::{ObjectId, Wall};

/// Returns the live siblings and any concurrent tombstones, newest first, omitting expired values. Empty if there is no
/// live sibling.
#[must_use]
pub fn views(object: &Object, now: Wall) -> Vec<SiblingView> {
    if !object.is_live(now) {
        return Vec::new();
    }
    if let Some(state) = State::of(object, now) {
        return state.iter().filter(|state| !state.has_outlived_delete()).map(super::mergeable::view).collect();
    }

    let payloads = object.siblings().iter().flat_map(|s| s.payloads.iter().map(|payload| (s.dot, payload)));
    // The only tombstone beside a linearizable key's value is a promise.
    let shows_deletes = !object.is_register();
    let shown =
        payloads.filter(|(_, payload)| if payload.is_tombstone() { shows_deletes } else { !payload.is_expired(now) });
    let mut views: Vec<SiblingView> = shown
        .map(|(dot, payload @ Payload { value, content_type, written_at, expires_at, .. })| SiblingView {
            dot,
            value: value.as_ref().map(|bytes| Value {
                bytes: bytes.clone(),
                content_type: content_type.clone(),
                meta: payload.client_meta(),
            }),
            written_at: *written_at,
            expires_at: *expires_at,
        })
        .collect();

    views.sort_by_key(|view| std::cmp::Reverse((view.dot.stamp, view.dot.actor)));
    views
}

/// Like [`views`], for a read through a cache, which hides the values that a write without a context was meant to replace.
pub(crate) fn views_without_overwritten(object: &Object, now: Wall) -> Vec<SiblingView> {
    let mut views = views(object, now);
    views.retain(|view| !object.is_overwritten(view.dot));
    if views.iter().all(|view| view.value.is_none()) { Vec::new() } else { views }
}

/// Counts the siblings that have expired by `now`.
#[must_use]
pub(crate) fn expired(object: &Object, now: Wall) -> usize {
    let values = object.siblings().iter().filter(|sibling| !sibling.is_tombstone() && !sibling.was_never_live());
    values.filter(|sibling| !sibling.is_live(now)).count()
}

/// Returns the object's entity tag at `now`.
#[must_use]
pub(crate) fn etag_of(object: &Object, now: Wall) -> ETag {
    ETag { digest: object.digest(), expired: expired(object, now) }
}

/// Builds the stored payload for a value, or a tombstone for `None`. The coordinator sets the expiry time.
#[must_use]
pub(crate) fn payload_of(value: Option<Value>, written_at: Wall) -> Payload {
    let tombstone = Payload { written_at, ..Payload::default() };
    match value {
        Some(Value { bytes, content_type, meta }) => Payload { value: Some(bytes), content_type, meta, ..tombstone },
        None => tombstone,
    }
}

/// Validates a write's value size, metadata, idempotency key and TTL.
pub(crate) fn check_write(value: Option<&Value>, options: &WriteOptions, max_value_bytes: u64) -> Result<(), Error> {
    if let Some(Value { bytes, meta, content_type }) = value {
        if crate::datatypes::redis::is_summary(content_type.as_deref()) {
            let detail = "the value only describes a large collection; copy its elements, as `quorate export` does";
            return Err(Error::bad_parameter(detail));
        }
        if bytes.len() as u64 > max_value_bytes {
            let detail = format!("the value must be at most {max_value_bytes} bytes, got {}", bytes.len());
            return Err(Error::refused(ErrorCode::ValueTooLarge, detail));
        }
        if meta.keys().any(|name| name.starts_with(RESERVED_META)) {
            return Err(Error::bad_parameter("a metadata name must not start with a NUL character"));
        }
        let size: usize = meta.iter().map(|(name, value)| name.len() + value.len()).sum();
        if size > MAX_META {
            let detail = format!("user metadata must be at most {MAX_META} bytes, got {size}");
            return Err(Error::bad_parameter(detail));
        }
    }

    let key = options.idempotency_key.as_ref().map_or(1, |key| key.len());
    if !(1..=MAX_IDEMPOTENCY_KEY).contains(&key) {
        let detail = format!("Idempotency-Key must be 1 to {MAX_IDEMPOTENCY_KEY} bytes, got {key}");
        return Err(Error::bad_parameter(detail));
    }
    check_ttl(options.ttl, value.is_none())
}

/// Rejects a fixed expiry time that is too far ahead or comes with a TTL.
pub(crate) fn check_expiry(expires_at: Wall, ttl: Lifetime, now: Wall) -> Result<(), Error> {
    let detail = if ttl != Lifetime::UNSPECIFIED {
        "expires_at conflicts with ttl; send only one of them".to_owned()
    } else if expires_at > now + LONGEST_TTL {
        format!("expires_at must be at most {} from now", Lifetime::For(LONGEST_TTL))
    } else {
        return Ok(());
    };
    Err(Error::bad_parameter(detail))
}

/// Returns the lifetime to include in a request's fingerprint. A fixed expiry counts as the time since 1970, which is
/// longer than any valid TTL.
pub(crate) fn requested_lifetime(ttl: Lifetime, expires_at: Option<Wall>) -> Lifetime {
    expires_at.map_or(ttl, |at| Lifetime::For(Duration::from_millis(at.0)))
}

/// Rejects a TTL that is out of range or set on a delete.
fn check_ttl(ttl: Lifetime, deletes: bool) -> Result<(), Error> {
    let refused = |detail: String| Err(Error::bad_parameter(detail));
    match ttl {
        Lifetime::UNSPECIFIED => Ok(()),
        _ if deletes => refused(
            "a delete cannot have a time to live, because its tombstone must reach every owner; omit ttl".into(),
        ),
        Lifetime::For(time) if time < Duration::from_millis(1) || time > LONGEST_TTL => {
            refused(format!("ttl: {}", LifetimeError(format!("{time:?}"))))
        }
        Lifetime::Forever | Lifetime::For(_) => Ok(()),
    }
}

/// Verifies that this cluster issued the context token for `id`, and returns its bucket generation and version vector.
/// Applies the length limit for batches; the HTTP server enforces the lower limit for headers.
pub(crate) fn open_context(
    keys: &TokenKeys,
    id: &ObjectId,
    token: &ContextToken,
) -> Result<(u64, VersionVector), Error> {
    keys.open(TokenKind::Context, id, &token.0, MAX_BATCH_CONTEXT_LEN).map_err(|error| {
        let code = match error {
            ContextError::TooLarge { .. } => ErrorCode::ContextTooLarge,
            _ => ErrorCode::BadContext,
        };
        Error::refused(code, error.to_string())
    })
}

/// Maximum number of session floors combined in one token.
const MAX_COMBINED_FLOORS: usize = 8;

/// Verifies that this cluster issued the session floor for `id`, and returns its bucket generation and version vector.
/// For combined floors ([`FloorToken::and`]), joins those of the newest generation.
pub(crate) fn open_floor(keys: &TokenKeys, id: &ObjectId, token: &FloorToken) -> Result<(u64, VersionVector), Error> {
    let refused = |error: String| Error::refused(ErrorCode::BadFloor, format!("invalid floor token: {error}"));
    let mut all = (0, VersionVector::default());
    for (index, token) in token.0.split(',').enumerate() {
        if index == MAX_COMBINED_FLOORS {
            return Err(refused(format!(
                "more than {MAX_COMBINED_FLOORS} floors combined; send only the newest of each session"
            )));
        }
        let opened = keys.open(TokenKind::Floor, id, token.trim(), MAX_BATCH_CONTEXT_LEN);
        let (generation, seen) = opened.map_err(|error| {
            let right = match error {
                ContextError::ContextAsFloor => "",
                _ => "; send the Quorate-Floor from an earlier response for the same key, or omit it",
            };
            refused(format!("{error}{right}"))
        })?;

        // Floors from before a bucket purge refer to data that no longer exists.
        match generation.cmp(&all.0) {
            Ordering::Greater => all = (generation, seen),
            Ordering::Equal => all.1.join(&seen),
            Ordering::Less => {}
        }
    }
    Ok(all)
}

/// Hashes the idempotency key into a request ID and the write's content into a fingerprint. Together they distinguish a
/// retry from reuse of the key for a different write.
#[must_use]
pub(crate) fn request_of(
    key: &[u8],
    id: &ObjectId,
    value: Option<&Value>,
    ttl: Lifetime,
    context: Option<&VersionVector>,
) -> (RequestId, Fingerprint) {
    let mut name = blake3::Hasher::new_derive_key("quorate 2026-11 request id");
    hash_part(&mut name, key);
    hash_part(&mut name, id.bucket.as_str().as_bytes());
    hash_part(&mut name, id.key.as_bytes());

    let mut hasher = blake3::Hasher::new_derive_key("quorate 2026-11 request fingerprint");
    match value {
        None => hash_part(&mut hasher, b"delete"),
        Some(value) => {
            hash_part(&mut hasher, b"put");
            hash_part(&mut hasher, &value.bytes);
            hash_part(&mut hasher, value.content_type.as_deref().unwrap_or_default().as_bytes());
            for (name, value) in &value.meta {
                hash_part(&mut hasher, name.as_bytes());
                hash_part(&mut hasher, value.as_bytes());
            }
            // The TTL is a single part, so it cannot collide with metadata, which comes in pairs.
            if ttl != Lifetime::UNSPECIFIED {
                hash_part(&mut hasher, ttl.to_string().as_bytes());
            }
        }
    }
    hash_part(&mut hasher, &context.map(encode_vector).unwrap_or_default());
    (RequestId(truncated_hash(&name)), Fingerprint(truncated_hash(&hasher)))
}

/// Hashes a part with its length before it, so that no two lists of parts hash alike.
fn hash_part(hasher: &mut blake3::Hasher, bytes: &[u8]) {
    hasher.update(&(bytes.len() as u64).to_be_bytes()).update(bytes);
}

fn truncated_hash(hasher: &blake3::Hasher) -> [u8; 16] {
    let mut half = [0; 16];
    half.copy_from_slice(&hasher.finalize().as_bytes()[..16]);
    half
}
