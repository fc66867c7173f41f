//! Encoding of [`GcState`] on disk and [`GcStateTransfer`] on the wire.
//!
//! - Header: version (1 byte); current, sealed, drained and reported epochs; round count.
//! - Per round, ascending: epoch, nonce, hash (16), stage (1), count and IDs (32 each) of preceding rounds, key count.
//! - Per key, ascending: length, key, dot count, and each dot's actor and timestamp.
//!
//! Integers are big-endian. Lengths and counts have 32 bits, and other fields 64 unless noted.

use std::collections::BTreeMap;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use thiserror::Error;

use super::state::RoundRecord;
use super::{Epoch, GcRoundId, GcStage, GcState, GcStateTransfer};
use crate::protocol::causality::Dot;
use crate::protocol::types::{ActorId, Digest, Stamp};

const VERSION: u8 = 1;

/// Error from decoding a GC state.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub(crate) enum GcStateError {
    /// The state was written by a newer release, or the bytes are not a GC state.
    #[error("unsupported tombstone GC state version {0}; it is damaged or was written by a newer release")]
    Version(u8),
    /// The bytes are truncated, too long or inconsistent.
    #[error("malformed tombstone GC state")]
    Malformed,
}

impl GcState {
    /// Encodes the state for storage.
    #[must_use]
    pub(crate) fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(64);
        out.put_u8(VERSION);
        [self.epoch, self.sealed, self.drained, self.reported_sealed].iter().for_each(|epoch| out.put_u64(epoch.0));

        put_count(&mut out, self.rounds.len());
        for (id, stored) in &self.rounds {
            put_id(&mut out, id);
            out.put_u8(stored.stage as u8);
            put_count(&mut out, stored.after.len());
            stored.after.iter().for_each(|id| put_id(&mut out, id));
            put_count(&mut out, stored.listed.len());
            for (stored, dots) in &stored.listed {
                put_count(&mut out, stored.len());
                out.put_slice(stored);
                put_count(&mut out, dots.len());
                for dot in dots {
                    out.put_u64(dot.actor.0);
                    out.put_u64(dot.stamp.0);
                }
            }
        }
        out.freeze()
    }

    /// Decodes the output of [`GcState::encode`]. Damage is an error, because an owner that fell back to an empty state
    /// would accept the stale objects it must reject.
    pub(crate) fn decode(mut bytes: Bytes) -> Result<Self, GcStateError> {
        let version = bytes.try_get_u8().map_err(|_| GcStateError::Malformed)?;
        if version != VERSION {
            return Err(GcStateError::Version(version));
        }
        match read_state(&mut bytes) {
            Some(state) if bytes.is_empty() => Ok(state),
            _ => Err(GcStateError::Malformed),
        }
    }
}

impl GcStateTransfer {
    /// Encodes the transfer for sending.
    #[must_use]
    pub(crate) fn encode(&self) -> Bytes {
        self.0.encode()
    }

    /// Decodes the output of [`GcStateTransfer::encode`], rejecting a state with a sealed but undropped round.
    pub(crate) fn decode(bytes: Bytes) -> Result<Self, GcStateError> {
        GcState::decode(bytes)?.to_transfer().map_err(|_| GcStateError::Malformed)
    }

    /// Like [`Self::decode`], but accepts sealed rounds.
    pub(crate) fn decode_unfinished(bytes: Bytes) -> Result<Self, GcStateError> {
        Ok(GcState::decode(bytes)?.to_unfinished_transfer())
    }
}

fn put_count(out: &mut BytesMut, count: usize) {
    // The limits on rounds and keys keep counts far below `u32::MAX`.
    out.put_u32(u32::try_from(count).unwrap_or(u32::MAX));
}

fn put_id(out: &mut BytesMut, id: &GcRoundId) {
    out.put_u64(id.epoch.0);
    out.put_u64(id.nonce);
    out.put_slice(&id.listed.0);
}

/// Reads a count of items of at least `min` bytes each, rejecting counts that exceed the remaining input.
fn count(bytes: &mut Bytes, min: usize) -> Option<usize> {
    let count = usize::try_from(bytes.try_get_u32().ok()?).ok()?;
    (count.checked_mul(min)? <= bytes.len()).then_some(count)
}

fn read_id(bytes: &mut Bytes) -> Option<GcRoundId> {
    let epoch = Epoch(bytes.try_get_u64().ok()?);
    let nonce = bytes.try_get_u64().ok()?;
    let mut listed = [0; 16];
    bytes.try_copy_to_slice(&mut listed).ok()?;
    Some(GcRoundId { epoch, nonce, listed: Digest(listed) })
}

fn read_state(bytes: &mut Bytes) -> Option<GcState> {
    let mut epoch = || bytes.try_get_u64().ok().map(Epoch);
    let mut gc_state = GcState {
        epoch: epoch()?,
        sealed: epoch()?,
        drained: epoch()?,
        reported_sealed: epoch()?,
        rounds: BTreeMap::new(),
    };

    for _ in 0..count(bytes, 41)? {
        let id = read_id(bytes)?;
        let stage = match bytes.try_get_u8().ok()? {
            0 => GcStage::Marked,
            1 => GcStage::Sealed,
            2 => GcStage::Dropped,
            _ => return None,
        };

        let after = (0..count(bytes, 32)?).map(|_| read_id(bytes)).collect::<Option<_>>()?;
        let mut listed = BTreeMap::new();
        for _ in 0..count(bytes, 8)? {
            let len = count(bytes, 1)?;
            let stored = bytes.split_to(len);
            let dots = (0..count(bytes, 16)?).map(|_| read_dot(bytes)).collect::<Option<_>>()?;
            let ordered = listed.last_key_value().is_none_or(|(last, _)| *last < stored);
            listed.insert(stored, dots);
            if !ordered {
                return None;
            }
        }

        let ordered = gc_state.rounds.last_key_value().is_none_or(|(last, _)| *last < id);
        gc_state.rounds.insert(id, RoundRecord { stage, listed, after });
        if !ordered {
            return None;
        }
    }
    Some(gc_state)
}

fn read_dot(bytes: &mut Bytes) -> Option<Dot> {
    Some(Dot::new(ActorId(bytes.try_get_u64().ok()?), Stamp(bytes.try_get_u64().ok()?)))
}
