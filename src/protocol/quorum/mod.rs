//! Consistency levels, quorum counting, and the read and write state machines.
//!
//! A client's [`Level`] becomes a [`Requirement`]: groups of replicas, each with a required number of responses. A
//! [`Tally`] counts responses against it. `GetCore` and `PutCore` take replies and the current time and return
//! actions, without any I/O, like OpenRaft's engine and Riak's `get_core`. The coordinator performs the actions.
//!
//! Ownership is defined in `ring`, liveness in `peers` and merging in `causality`.

mod agreement;
mod explain;
mod fallbacks;
mod get;
mod level;
pub mod list;
pub(crate) mod overlap;
mod put;
mod requirement;
mod tally;

#[cfg(test)]
mod model;
#[cfg(test)]
mod tables;
#[cfg(test)]
mod testing;

pub(crate) use agreement::SimpleQuorum;
pub(crate) use explain::ReplicaDescription;
pub use explain::{Explain, ExplainedReplica, Recorder, ReplicaResult, Role};
pub(crate) use fallbacks::Fallbacks;
pub use get::Repair;
pub(crate) use get::{GetAction, GetCore, GetFailure, QuorumRead, ReadFloor, ReadPlan, ReplicaReply};
pub use level::Level;
pub(crate) use level::LevelError;
pub(crate) use put::{PutAction, PutCore, PutFailure};
pub use requirement::{Group, OwnersIn, RegionOwners, Requirement, Unavailable, requirement};
pub(crate) use tally::QuorumVerdict;
pub use tally::{Counted, Tally};

/// The reason that a replica does not count towards a quorum. "Not found" is a valid response and does count.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(crate) enum NoVote {
    /// The replica had a storage error, such as a checksum mismatch or disk failure.
    Failed,
    /// The replica rejected the request: layout mismatch, not an owner, overloaded or stopping.
    Refused,
    /// The replica has not yet synced with all other owners.
    Syncing,
    /// The connection failed.
    Unreachable,
    /// The replica did not respond in time.
    TimedOut,
}

impl NoVote {
    /// Returns the name used in error reports: `error`, `refused`, `syncing`, `down` or `timeout`.
    #[must_use]
    pub(crate) const fn as_str(self) -> &'static str {
        match self {
            Self::Failed => "error",
            Self::Refused => "refused",
            Self::Syncing => "syncing",
            Self::Unreachable => "down",
            Self::TimedOut => "timeout",
        }
    }
}
