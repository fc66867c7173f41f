//! Tombstone garbage collection: owners confirm that a deleted value can no longer reappear before removing its
//! tombstone (I-DELETE).
//!
//! Gossip is not enough, because a delayed message, late read repair or hint could resurrect the value. Each partition
//! instead runs **rounds** of four steps, each flushed and acknowledged by every participant:
//!
//! 1. *Mark*: owners verify that they store exactly the listed tombstones and raise their [`Epoch`]. Any state read
//!    from then on reflects those deletes.
//! 2. *Drain*: hint holders confirm that they have no hints from earlier epochs.
//! 3. *Seal*: owners reject states from earlier epochs and strip the listed tombstones from incoming ones.
//! 4. *Drop*: owners remove the tombstones.
//!
//! The same rounds **prune version vectors**, which otherwise keep an entry for every actor that ever wrote the key
//! (`docs/decisions/0030`). For pruning, a mark confirms only that the local object covers the entries and needs none
//! of them.
//!
//! Each owner keeps a `GcState` per partition. A driver calls [`plan`] to choose the next action and tracks a round
//! with [`GcDriver`]. Any owner may drive, even concurrently with others. All durable state is on the owners, so any
//! driver can finish another's round.
//!
//! The model in `tests/models/gc/` fails if any of these rules is removed:
//!
//! - An epoch belongs to one round and starts with the version of the newest layout (`docs/decisions/0021`). An
//!   owner marks only higher epochs and matching candidates. A mark for another round does not count.
//! - Rounds do not replace each other. A driver finishes those that all owners marked before starting a new one.
//! - A round that some owner lacks and can no longer mark was never dropped, and is discarded. An owner may abandon
//!   only rounds that it has not sealed.
//! - Dropped dots are stripped from incoming states until a round that began after all owners dropped them is sealed.
//! - A new owner inherits the epochs and the dots to strip, but no marks.
//!
//! A state has at most `MAX_GC_ROUNDS` rounds of `MAX_KEYS_PER_ROUND` keys. This module does no I/O: `replica`
//! stores the state, and `repair` selects candidates and sends the requests.
//!
//! `dynamo::repair::gc` runs the rounds, among the members that `protocol::ring::changes::holders` names.

mod codec;
mod driver;
mod epoch;
mod round;
mod state;

#[cfg(test)]
mod tests;

pub use driver::{GcDriver, GcPlan, GcStep, plan};
pub use epoch::Epoch;
pub use round::{GcCandidate, GcRound};
pub(crate) use round::{GcRoundId, MAX_KEYS_PER_ROUND};
pub use state::GcStage;
pub(crate) use state::{GcMarkError, GcState, GcStateTransfer, GcStatus, MAX_GC_ROUNDS, NoSuchRound, StaleEpochError};
