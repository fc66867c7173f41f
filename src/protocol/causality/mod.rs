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
pub mod clock_verdict;
mod codec;
mod context;
mod drift;
pub(crate) mod mergeable;
mod mint;
mod object;
mod order;
mod overwrite;
mod recent;
mod register;
mod touch;
mod version_vector;

#[cfg(test)]
mod tests;

pub(crate) use actor::actor_of;
pub use actor::{PeerRunRecord, PreviousRun, StartupDecision, on_start, rollback_proof};
pub(crate) use codec::{RecordError, RecordHead, decode_head, decode_vector, encode_vector, horizon_of_record};
pub use codec::{decode_object, digest_of_record, encode_object};
pub(crate) use context::{ContextError, MAX_BATCH_CONTEXT_LEN};
pub use context::{MAX_CONTEXT_LEN, TokenKeys, TokenKind};
pub use drift::ClockSample;
pub(crate) use drift::{Drift, DriftRule};
pub(crate) use mint::{BlindWrites, MintedWrite};
pub use mint::{ContextRequired, NodeClock, Supersedes, TimestampLease, Write, write};
pub(crate) use object::Merged;
pub use object::{Horizon, MergeRules, Object, Payload, Sibling};
pub use recent::{Fingerprint, RequestId, stamp_of_retry};
pub(crate) use recent::{RecentRequest, RecentRequests};
pub(crate) use register::{FREES_META, LOCK_META, RESERVED_META, ROOT_META};
pub(crate) use touch::{ExpiryChange, touch};
pub use version_vector::{Dot, VersionVector};
