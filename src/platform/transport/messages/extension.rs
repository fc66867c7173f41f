//! Named peer messages, which can be added without changing [`RequestBody`], [`ReplyBody`] or any transport.
//!
//! Protocol 2 has no frame for them, so an extension travels as a hint read of the reserved bucket `/NAME`, whose key is
//! the encoded request. No real bucket name contains a slash. Only this file depends on that encoding.

use bytes::Bytes;
use prost::Message;

use super::{Read, ReadReply, ReplyBody, RequestBody, Target};

const RESERVED_PREFIX: &str = "/";

/// A request type and its reply. The receiver may get a request more than once, unless it is a forwarded write.
pub(crate) trait Extension: Message + Default + 'static {
    /// Identifies the message on the wire. Never change or reuse a name.
    const NAME: &'static str;
    /// Whether the receiver refuses callers that are in none of its live layouts.
    const MEMBERS_ONLY: bool = true;
    /// The reply.
    type Reply: Message + Default + 'static;
}

/// Names of the extensions whose receiver coordinates a client's write.
pub(crate) mod forwarded_writes {
    pub(crate) const EXPIRING_WRITE: &str = "write.expiring";
    pub(crate) const RETRIED_WRITE: &str = "write.retried";
    pub(crate) const EXTENDED_WRITE: &str = "write.extended";
    pub(crate) const ATOMIC_OPERATION: &str = "atomic.operation";
    pub(crate) const ATOMIC_STEPS: &str = "atomic.steps";
    pub(crate) const CACHE_OPERATION: &str = "cache.operation";
    pub(crate) const CACHE_RELAY: &str = "cache.relay";
    pub(crate) const CACHE_REORDER: &str = "cache.reorder";
    pub(crate) const ALL: [&str; 8] = [
        EXPIRING_WRITE,
        RETRIED_WRITE,
        EXTENDED_WRITE,
        ATOMIC_OPERATION,
        ATOMIC_STEPS,
        CACHE_OPERATION,
        CACHE_RELAY,
        CACHE_REORDER,
    ];
}

pub(crate) fn encode_request<M: Extension>(message: &M) -> RequestBody {
    let bucket = [RESERVED_PREFIX, M::NAME].concat();
    let target = Target { bucket, generation: 0, key: message.encode_to_vec().into() };
    Read::new(target, None).of_hints()
}

/// Returns the name and encoded message of an extension, or `None` for any other request.
pub(crate) fn split_request(body: &RequestBody) -> Option<(&str, &Bytes)> {
    let RequestBody::ReadKept(Read { target, .. }) = body else { return None };
    Some((target.bucket.strip_prefix(RESERVED_PREFIX)?, &target.key))
}

/// Returns the name of an extension, or `None` for any other request.
pub(crate) fn name_of(body: &RequestBody) -> Option<&str> {
    split_request(body).map(|(name, _)| name)
}

pub(crate) fn encode_reply(reply: &impl Message) -> ReplyBody {
    ReplyBody::Copy(ReadReply { record: Some(reply.encode_to_vec().into()), ..ReadReply::default() })
}

pub(crate) fn decode_reply<M: Extension>(body: ReplyBody) -> Option<M::Reply> {
    let ReplyBody::Copy(reply) = body else { return None };
    M::Reply::decode(reply.record?).ok()
}
