//! Wire format of cluster snapshot rounds ([`crate::protocol::snapshot`]).

use bytes::Bytes;
use prost::Message;

use crate::protocol::snapshot::{SnapshotRoundId, SnapshotStep};

/// Request for a member to run one snapshot step.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct SnapshotStepRequest {
    /// Step to run.
    #[prost(enumeration = "SnapshotRequestStep", tag = "1")]
    pub step: i32,
    /// 16-byte round ID; empty when listing or removing snapshots.
    #[prost(bytes = "bytes", tag = "2")]
    pub round: Bytes,
    /// The snapshot's name.
    #[prost(string, tag = "3")]
    pub name: String,
    /// Version of the newest layout, according to the snapshot driver.
    #[prost(uint64, tag = "4")]
    pub layout: u64,
    /// The receiving member's manifest so far. The last step stores it with the copy.
    #[prost(bytes = "bytes", tag = "5")]
    pub manifest: Bytes,
    /// Token that the member returned when it opened the round. For the open step, a new random value.
    #[prost(fixed64, tag = "6")]
    pub opening: u64,
}

/// Snapshot operation requested from a member.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug, prost::Enumeration)]
#[repr(i32)]
pub enum SnapshotRequestStep {
    /// List the member's snapshots.
    List = 0,
    /// Open the round.
    Open = 1,
    /// Copy the member's store.
    Copy = 2,
    /// Read the copy and compute its size and checksums.
    Weigh = 3,
    /// Store the manifest.
    Finish = 4,
    /// Abort the round.
    GiveUp = 5,
    /// Delete the member's copy of the named snapshot.
    Remove = 6,
}

impl From<SnapshotStep> for SnapshotRequestStep {
    fn from(step: SnapshotStep) -> Self {
        match step {
            SnapshotStep::Open => Self::Open,
            SnapshotStep::Copy => Self::Copy,
            SnapshotStep::Weigh => Self::Weigh,
            SnapshotStep::Finish => Self::Finish,
        }
    }
}

impl SnapshotRequestStep {
    /// Returns the corresponding round step, or `None` for list, abort and remove.
    #[must_use]
    pub(crate) const fn of_round(self) -> Option<SnapshotStep> {
        match self {
            Self::Open => Some(SnapshotStep::Open),
            Self::Copy => Some(SnapshotStep::Copy),
            Self::Weigh => Some(SnapshotStep::Weigh),
            Self::Finish => Some(SnapshotStep::Finish),
            Self::List | Self::GiveUp | Self::Remove => None,
        }
    }
}

impl SnapshotStepRequest {
    /// Creates a request for a step of `round`.
    #[must_use]
    pub(crate) fn of_round(step: SnapshotRequestStep, round: SnapshotRoundId, name: &str, layout: u64) -> Self {
        let round = Bytes::copy_from_slice(&round.0.to_be_bytes());
        Self { step: step.into(), round, name: name.to_owned(), layout, ..Self::default() }
    }

    /// Decodes the round ID, if the request has one.
    #[must_use]
    pub fn round(&self) -> Option<SnapshotRoundId> {
        self.round.as_ref().try_into().ok().map(u128::from_be_bytes).map(SnapshotRoundId)
    }
}

/// A member's result for a snapshot step.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct SnapshotStepReply {
    /// Whether the step is complete, possibly from an earlier request.
    #[prost(bool, tag = "1")]
    pub done: bool,
    /// Whether the step is still running and should be polled. If neither this nor `done` is set, the snapshot fails.
    #[prost(bool, tag = "2")]
    pub working: bool,
    /// Human-readable reason the step is not complete.
    #[prost(string, tag = "3")]
    pub detail: String,
    /// The newest layout that the member knows.
    #[prost(uint64, tag = "4")]
    pub newest: u64,
    /// Bytes of the copy's files.
    #[prost(uint64, tag = "5")]
    pub bytes: u64,
    /// Bytes not shared with any other snapshot.
    #[prost(uint64, tag = "6")]
    pub new_bytes: u64,
    /// Manifests of the member's snapshots.
    #[prost(bytes = "bytes", repeated, tag = "7")]
    pub manifests: Vec<Bytes>,
    /// Token that identifies this opening of the round on the member.
    #[prost(fixed64, tag = "8")]
    pub opening: u64,
    /// Whether the member is busy with another snapshot.
    #[prost(bool, tag = "9")]
    pub busy: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn golden_bytes() {
        let request = SnapshotStepRequest::of_round(SnapshotRequestStep::Copy, SnapshotRoundId(0x0102), "a", 3);
        let golden = [&[8, 2, 18, 16][..], &[0; 14], &[1, 2, 26, 1, b'a', 32, 3]].concat();
        assert_eq!(request.encode_to_vec(), golden);
        assert_eq!(request.round(), Some(SnapshotRoundId(0x0102)));
        let wire = SnapshotStepReply { done: true, newest: 4, bytes: 5, new_bytes: 1, ..SnapshotStepReply::default() };
        assert_eq!(wire.encode_to_vec(), [8, 1, 32, 4, 40, 5, 48, 1]);
        assert_eq!(SnapshotStepRequest::default().round(), None);
    }

    #[test]
    fn every_snapshot_step_round_trips() {
        let mut step = Some(SnapshotStep::Open);
        while let Some(now) = step {
            assert_eq!(SnapshotRequestStep::from(now).of_round(), Some(now));
            step = now.next();
        }
    }
}
