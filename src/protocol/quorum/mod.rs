//! Consistency levels, quorum counting, and the read and write state machines.
//!
//! A client's [`Level`] becomes a [`Requirement`]: groups of replicas, each with a required number of responses. A
//! [`Tally`] counts responses against it. [`GetCore`] and [`PutCore`] take replies and the current time and return
//! actions, without any I/O, like OpenRaft's engine and Riak's `get_core`. The coordinator performs the actions.
//!
//! Ownership is defined in `ring`, liveness in `peers` and merging in `causality`.

mod agreement;
mod compat;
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
pub use explain::{Explain, ExplainedReplica, Recorder, ReplicaDescription, ReplicaResult, Role};
pub use fallbacks::Fallbacks;
pub use get::{GetAction, GetCore, GetFailure, QuorumRead, ReadFloor, ReadPlan, Repair, ReplicaReply};
pub use level::{Level, LevelError};
pub use put::{PutAction, PutCore, PutFailure};
pub use requirement::{Group, GroupUp, OwnersIn, RegionOwners, Requirement, Unavailable, requirement};
pub use tally::{Counted, QuorumVerdict, Tally};

pub use compat::*;

/// The reason that a replica does not count towards a quorum. "Not found" is a valid response and does count.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum NoVote {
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
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Failed => "error",
            Self::Refused => "refused",
            Self::Syncing => "syncing",
            Self::Unreachable => "down",
            Self::TimedOut => "timeout",
        }
    }
}
