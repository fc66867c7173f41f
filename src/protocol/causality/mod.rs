//! Causal versioning of objects.
//!
//! An **object** is a *dotted causal container*: a context (version vector) and the siblings that no write has
//! superseded. In [`Object::merge`], a sibling survives if both states have it, or if the state without it does not
//! cover its dot. The contexts are joined. Merging is commutative, associative and idempotent, so replication, read
//! repair, hints, anti-entropy and transfers all converge on the same object. See dotted version vector sets (Almeida
//! et al.), ORSWOT and Riak's `dvvset`.
//!
//! This module enforces I-CONCUR (concurrent writes survive), I-MINT (dots are assigned safely), and the parts of
//! I-ACK, I-CONVERGE and I-DELETE that depend on merging. `replica` handles storage and incarnations, and `quorum`
//! counts replicas.

mod actor;
mod attempts;
pub(crate) mod clock_steps;
#[cfg(feature = "unstable")]
pub mod clock_verdict;
#[cfg(not(feature = "unstable"))]
pub(crate) mod clock_verdict;
mod codec;
mod compat;
mod context;
mod drift;
pub(crate) mod mergeable;
mod mint;
mod object;
mod recent;
mod register;
mod touch;
mod version_vector;

#[cfg(test)]
mod tests;

pub use actor::{PeerRunRecord, PreviousRun, StartupDecision, actor_of, on_start, rollback_proof};
pub use codec::{
    RecordError, RecordHead, SiblingHead, decode_head, decode_object, decode_vector, digest_of_record, encode_object,
    encode_vector, horizon_of_record,
};
pub use context::{ContextError, MAX_BATCH_CONTEXT_LEN, MAX_CONTEXT_LEN, TokenKeys, TokenKind};
pub use drift::{ClockSample, Drift, DriftRule};
pub use mint::{BlindWrites, ContextRequired, MintedWrite, NodeClock, Supersedes, TimestampLease, Write, write};
pub use object::{Horizon, MergeRules, Merged, Object, Payload, Sibling};
pub use recent::{Fingerprint, RECENT_MAX, RecentRequest, RecentRequests, RequestId};
pub(crate) use register::{FREES_META, LOCK_META, RESERVED_META, ROOT_META};
pub(crate) use touch::{ExpiryChange, touch};
pub use version_vector::{Dot, VersionVector};

pub use compat::*;
