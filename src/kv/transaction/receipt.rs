//! The encoded outcome of a transaction. With an idempotency key it is also stored, for a retry to find.

use prost::Message;

use super::{KeyOperation, TransactionRequest};
use crate::datatypes::atomic::Condition;
use crate::protocol::types::entry::WireEntry;
use crate::protocol::types::version::WireVersion;
use crate::protocol::types::{Key, ObjectId};

#[derive(Clone, PartialEq, Message)]
pub(super) struct Receipt {
    #[prost(bytes = "vec", tag = "1")]
    pub(super) fingerprint: Vec<u8>,
    /// The results, or after a failure the state of the key that caused it.
    #[prost(message, repeated, tag = "2")]
    pub(super) results: Vec<StoredResult>,
    /// A [`Rejection::code`](crate::datatypes::atomic::Rejection::code), or 0.
    #[prost(uint32, tag = "3")]
    pub(super) rejection: u32,
    /// The position of the condition or operation that was rejected.
    #[prost(uint32, tag = "4")]
    pub(super) position: u32,
    #[prost(bool, tag = "5")]
    pub(super) is_too_large: bool,
    #[prost(bool, tag = "6")]
    pub(super) replayed: bool,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct StoredResult {
    #[prost(message, optional, tag = "1")]
    pub(super) version: Option<WireVersion>,
    #[prost(message, optional, tag = "2")]
    pub(super) entry: Option<WireEntry>,
    #[prost(uint64, optional, tag = "3")]
    pub(super) expires_at_ms: Option<u64>,
}

/// Returns the key of the request's receipt, if it has an idempotency key and can write.
pub(super) fn receipt_id(request: &TransactionRequest) -> Option<ObjectId> {
    request.written().next()?;
    let key = request.idempotency_key.as_ref()?;
    let key = Key::new(format!("receipt/{}", &blake3::hash(key).to_hex()[..32])).ok()?;
    Some(ObjectId::new(request.bucket.hidden(), key))
}

/// Hashes the conditions and operations.
pub(super) fn fingerprint(request: &TransactionRequest) -> Vec<u8> {
    let mut hasher = blake3::Hasher::new();
    let mut add = |parts: &[&[u8]]| {
        for part in parts {
            hasher.update(&(part.len() as u64).to_be_bytes()).update(part);
        }
    };

    for (key, condition) in &request.conditions {
        match condition {
            Condition::Absent => add(&[b"absent", key.as_bytes()]),
            Condition::Exists => add(&[b"exists", key.as_bytes()]),
            Condition::Version(version) => add(&[b"version", key.as_bytes(), &version.0.to_be_bytes()]),
        }
    }

    for (key, operation) in &request.operations {
        match operation {
            KeyOperation::Get => add(&[b"get", key.as_bytes()]),
            KeyOperation::Delete => add(&[b"delete", key.as_bytes()]),
            KeyOperation::Increment(amount, ttl) => {
                add(&[b"increment", key.as_bytes(), &amount.to_be_bytes(), ttl.to_string().as_bytes()]);
            }
            KeyOperation::Put(value, ttl) => add(&[b"put", key.as_bytes(), &value.bytes, ttl.to_string().as_bytes()]),
            KeyOperation::Update(value, at) => {
                add(&[b"update", key.as_bytes(), &value.bytes, &at.map_or(u64::MAX, |at| at.0).to_be_bytes()]);
            }
            KeyOperation::PutUntil(value, at) => {
                add(&[b"put until", key.as_bytes(), &value.bytes, &at.0.to_be_bytes()])
            }
        }
        if let Some(value) = operation.value() {
            value.content_type.iter().for_each(|name| add(&[b"type", name.as_bytes()]));
            value.meta.iter().for_each(|(name, text)| add(&[b"meta", name.as_bytes(), text.as_bytes()]));
        }
    }

    hasher.finalize().as_bytes()[..16].to_vec()
}
