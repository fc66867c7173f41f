//! Protocol for consistent snapshots of a whole cluster.
//!
//! Each member copies its own store at a different moment, so data that moves or is removed in between could be missed.
//! For example, one copy could contain a deleted value while GC removes its tombstone before the others are taken. Or a
//! hint could be delivered after its target was copied, and deleted before its holder is.
//!
//! A snapshot is therefore a **round**. While it is *open* on a member, that member suspends tombstone GC, hint
//! deletion, cleanup of unowned data and the replacement of older layouts. Copying starts only after all members have
//! opened the round, and each resumes after its own copy. Everything stored at the moment all had opened it is thus
//! captured. A member that restarts or times out reports the round as lost, and the snapshot fails. Correctness does
//! not depend on clocks.
//!
//! [`SnapshotParticipant`] and [`SnapshotDriver`] are the two state machines; the model in `tests/models/snapshot.rs`
//! fails if any of these rules is removed. A [`Manifest`] describes the result. `replica`, `cluster` and `repair`
//! suspend their work, `storage` makes the copies, and `ring::restored` builds the layout of a restored cluster.

mod manifest;
mod round;

pub use manifest::Manifest;
pub(crate) use manifest::{FORMAT, ManifestError, MemberCopy, NAME_MAX, is_valid_name};
pub use round::{SnapshotDriver, SnapshotParticipant, SnapshotRoundId, SnapshotStep, SnapshotStepStatus};
