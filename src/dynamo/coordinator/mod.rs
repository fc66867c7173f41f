//! Request coordination: runs one client operation against the replicas of a key.
//!
//! A synced owner in a live layout coordinates the operation; any other node forwards it to such an owner. During a
//! layout change, writes need a quorum in every live layout and reads use the fully synced one. If a replica knows a
//! newer layout it rejects the request, and the coordinator continues under that layout with the same dot. The pure
//! state machines `quorum::{GetCore, PutCore}` make the decisions. This module performs their I/O through `peers` and
//! `replica`, runs the timers, and builds the response or [`Error`](crate::kv::Error).
//!
//! A sloppy operation counts fallbacks in place of down owners (`sloppy`). It guarantees only that an acknowledged
//! write eventually reaches its owners. An operation may also carry a session floor (`floor`).
//!
//! I-HONEST: a write rejected before it gets a version is `not_applied`. After that, a write that misses W is
//! `unknown`, never "failed".
//!
//! Every operation has a deadline, within which `retry` repeats it. There are limits on in-flight operations (`Limits::operations`, then 503
//! `overloaded`), concurrent list pages (`list`), running and queued client requests (`admission`), and writes waiting
//! for late acks (`late_acks`).

mod admission;
mod alarm;
mod floor;
pub(crate) mod foreign;
pub(crate) mod forward;
pub(crate) mod forward_codec;
mod forwarded;
mod get;
pub(crate) mod hint_replies;
mod injected_bugs;
pub(crate) mod late_acks;
pub(super) mod list;
mod missing_regions;
pub(crate) mod object_route;
mod operation;
pub(crate) mod other_attempts;
pub(crate) mod pending;
pub(crate) mod predecessors;
mod put;
mod ranking;
pub(crate) mod record_memory;
mod relay;
pub(super) mod relay_buffer;
pub(crate) mod replies;
pub(crate) mod retry;
mod route;
mod sloppy;
mod staleness;
pub(super) mod state;
pub(super) mod validation;
pub(crate) mod withdrawal;
pub(crate) mod write_memory;

pub(crate) use list::{FoundKey, GroupPage, GroupRead, IndexRead, ListMode, ListPlan, PlannedGap};
pub(crate) use operation::{CoordinatedRead, CoordinatedWrite, QuorumRead, QuorumWrite, SessionFloor};
pub use state::Coordinator;
pub(crate) use state::{CoordinatorLimits, time_left};
