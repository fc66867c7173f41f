//! Converts a forwarded write and its result to messages and back, with the parts that other forwarded operations share.

use std::time::Duration;

use bytes::Bytes;

use super::object_route::ObjectRoute;
use super::operation::{CoordinatedWrite, QuorumWrite, SessionFloor};
use crate::kv::Counted;
use crate::platform::transport::messages::{self, ForwardedWrite, QuorumCounts, RefusalReply, Superseding, WriteDone};
use crate::protocol::causality::{
    Fingerprint, Payload, RequestId, Supersedes, decode_object, decode_vector, encode_object, encode_vector,
};
use crate::protocol::quorum::{Explain, Level};
use crate::protocol::types::retry::FirstAttempt;
use crate::protocol::types::{Digest, TimeLimit, Wall};

pub(super) fn encode_write(located: &ObjectRoute, write: &QuorumWrite) -> ForwardedWrite {
    let (supersedes, context) = match &write.supersedes {
        Supersedes::Tombstones => (Superseding::Tombstones, Bytes::new()),
        Supersedes::Seen => (Superseding::Seen, Bytes::new()),
        Supersedes::Covered(context) => (Superseding::Covered, encode_vector(context)),
    };

    ForwardedWrite {
        target: located.target(),
        level: write.w.to_string(),
        durable: write.durable,
        payload: messages::Payload {
            value: write.payload.value.clone(),
            content_type: write.payload.content_type.clone(),
            meta: write.payload.meta.clone(),
            written_at_ms: write.payload.written_at.0,
            ttl_ms: write.ttl.map(|time| u64::try_from(time.as_millis()).unwrap_or(u64::MAX)),
        },
        supersedes: supersedes.into(),
        context,
        request_id: write.request.map(|(id, _)| Bytes::copy_from_slice(&id.0)),
        fingerprint: write.request.map(|(_, fingerprint)| Bytes::copy_from_slice(&fingerprint.0)),
        return_body: write.return_body,
        explain: write.explain,
        max_siblings: write.max_siblings,
        max_object: write.max_object,
        sloppy: write.sloppy,
        // A floor from an older bucket generation is always met.
        floor: write
            .floor
            .as_ref()
            .filter(|floor| floor.generation == located.generation)
            .map(|f| encode_vector(&f.seen)),
        expires_at_ms: write.payload.expires_at.map(|at| at.0),
        first_attempt_ms: write.first_attempt.map(|FirstAttempt(at)| at.0),
        lookup: write.lookup.into(),
        expiry: write.expiry.into(),
    }
}

pub(super) fn decode_write(message: ForwardedWrite, w: Level, time: TimeLimit) -> Result<QuorumWrite, RefusalReply> {
    let supersedes = match message.supersedes() {
        Superseding::Tombstones => Supersedes::Tombstones,
        Superseding::Seen => Supersedes::Seen,
        Superseding::Covered => Supersedes::Covered(decode_vector(&message.context).map_err(RefusalReply::malformed)?),
    };
    let floor = decode_floor(message.floor.as_deref(), message.target.generation)?;
    let half = |bytes: &Option<Bytes>| bytes.as_ref().map(|bytes| <[u8; 16]>::try_from(&bytes[..])).transpose();
    let (Ok(id), Ok(fingerprint)) = (half(&message.request_id), half(&message.fingerprint)) else {
        return Err(RefusalReply::malformed("a request ID must be 16 bytes"));
    };

    let (lookup, expiry) = (message.lookup(), message.expiry());
    let messages::Payload { value, content_type, meta, written_at_ms, ttl_ms } = message.payload;
    let expires_at = message.expires_at_ms.map(Wall);
    let payload = Payload { value, content_type, meta, written_at: Wall(written_at_ms), expires_at };
    Ok(QuorumWrite {
        ttl: ttl_ms.map(Duration::from_millis),
        expiry,
        supersedes,
        floor,
        request: id.map(RequestId).zip(fingerprint.map(Fingerprint)),
        first_attempt: message.first_attempt_ms.map(|at| FirstAttempt(Wall(at))),
        lookup,
        durable: message.durable,
        sloppy: message.sloppy,
        max_siblings: message.max_siblings,
        max_object: message.max_object,
        return_body: message.return_body,
        explain: message.explain,
        ..QuorumWrite::new(payload, w, time)
    })
}

pub(super) fn encode_write_result(wrote: &CoordinatedWrite) -> WriteDone {
    WriteDone {
        record: wrote.object.as_ref().map(encode_object),
        digest: Bytes::copy_from_slice(&wrote.digest.0),
        siblings: wrote.siblings,
        alone: wrote.alone,
        replayed: wrote.replayed,
        superseded: wrote.superseded,
        counted: counted_message(wrote.counted),
        explain: explain_json(wrote.explain.as_ref()),
        context: encode_vector(&wrote.context),
        expires_at_ms: wrote.expires_at.map(|at| at.0),
    }
}

pub(super) fn decode_write_result(done: &WriteDone, generation: u64, return_body: bool) -> Option<CoordinatedWrite> {
    let object = done.record.clone().map(decode_object).transpose().ok()?;
    Some(CoordinatedWrite {
        context: decode_vector(&done.context).ok()?,
        generation,
        object: if return_body { object } else { None },
        digest: Digest::from_slice(&done.digest)?,
        siblings: done.siblings,
        alone: done.alone,
        expires_at: done.expires_at_ms.map(Wall),
        replayed: done.replayed,
        superseded: done.superseded,
        counted: counts_from_wire(&done.counted),
        explain: explain_of(&done.explain),
    })
}

/// Decodes a forwarded operation's session floor, which belongs to the target's bucket generation.
pub(super) fn decode_floor(bytes: Option<&[u8]>, generation: u64) -> Result<Option<SessionFloor>, RefusalReply> {
    let seen = bytes.map(decode_vector).transpose().map_err(RefusalReply::malformed)?;
    Ok(seen.map(|seen| SessionFloor { generation, seen }))
}

pub(crate) fn counted_message(counted: Counted) -> QuorumCounts {
    QuorumCounts {
        answered: counted.answered,
        needed: counted.needed,
        n: counted.n,
        layout: counted.layout,
        sloppy: counted.sloppy,
    }
}

pub(crate) fn explain_json(explain: Option<&Explain>) -> Bytes {
    explain.and_then(|explain| serde_json::to_vec(explain).ok()).unwrap_or_default().into()
}

pub(crate) fn counts_from_wire(counted: &QuorumCounts) -> Counted {
    Counted {
        answered: counted.answered,
        needed: counted.needed,
        n: counted.n,
        layout: counted.layout,
        sloppy: counted.sloppy,
    }
}

pub(crate) fn explain_of(json: &Bytes) -> Option<Explain> {
    serde_json::from_slice(json).ok()
}
