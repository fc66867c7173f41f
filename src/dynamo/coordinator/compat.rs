//! Adapters and hidden aliases that keep released names compiling. New code must not use them.

use std::time::Duration;

use super::{CoordinatedWrite, Coordinator, QuorumWrite, SessionFloor};
use crate::kv::Error;
use crate::protocol::causality::{Fingerprint, Payload, RequestId, Supersedes};
use crate::protocol::quorum::Level;
use crate::protocol::types::{ObjectId, TraceId};

#[doc(hidden)]
pub use crate::dynamo::coordinator::{
    CoordinatedRead as Found, CoordinatedWrite as Wrote, CoordinatorLimits as Limits, SessionFloor as Floor,
};
#[doc(hidden)]
pub use crate::dynamo::service::DataService;

/// A write request that has passed all validation that does not need the stored object.
#[derive(Clone, Debug)]
pub struct WritePlan {
    /// The data to store. Its expiry time applies unless `ttl` is set.
    pub payload: Payload,
    /// Time to live, counted from version assignment.
    pub ttl: Option<Duration>,
    /// The versions that the write replaces.
    pub supersedes: Supersedes,
    /// The bucket generation under which the context was issued, if it needs checking.
    pub shown_under: Option<u64>,
    /// The request's ID and fingerprint, if it has an Idempotency-Key.
    pub request: Option<(RequestId, Fingerprint)>,
    /// The write consistency level.
    pub w: Level,
    /// The session floor that the coordinator's copy must cover before the write is applied.
    pub floor: Option<SessionFloor>,
    /// Number of the W replicas that must have flushed to disk.
    pub durable: u32,
    /// Timeout for the whole write.
    pub timeout: Duration,
    /// Whether the response includes the resulting object.
    pub return_body: bool,
    /// Whether the response includes a per-replica trace.
    pub explain: bool,
    /// Maximum number of siblings, enforced if the write adds one.
    pub max_siblings: u32,
    /// Maximum size of the resulting object in bytes.
    pub max_object: u64,
    /// Whether fallbacks may count in place of owners.
    pub sloppy: bool,
    /// The request's trace ID.
    pub trace: Option<TraceId>,
}

impl From<WritePlan> for QuorumWrite {
    fn from(plan: WritePlan) -> Self {
        Self {
            ttl: plan.ttl,
            supersedes: plan.supersedes,
            shown_under: plan.shown_under,
            request: plan.request,
            floor: plan.floor,
            durable: plan.durable,
            return_body: plan.return_body,
            explain: plan.explain,
            max_siblings: plan.max_siblings,
            max_object: plan.max_object,
            sloppy: plan.sloppy,
            trace: plan.trace,
            ..Self::new(plan.payload, plan.w, plan.timeout)
        }
    }
}

impl Coordinator {
    /// Writes an object, locally or by forwarding to an owner.
    pub async fn put(&self, id: &ObjectId, plan: WritePlan) -> Result<CoordinatedWrite, Error> {
        self.admit_write(id, plan.into()).await
    }
}

#[doc(hidden)]
impl Coordinator {
    pub fn under_way(&self) -> usize {
        self.in_flight()
    }
    pub fn take_on(&self, most: usize) {
        self.set_max_in_flight(most)
    }
    pub fn slow_from(&self) -> Duration {
        self.slow_threshold()
    }
    pub fn explain_from(&self, slow: Duration) {
        self.set_slow_threshold(slow)
    }
    pub fn refuse_if_behind(&self, writes: bool) -> Result<(), Error> {
        self.reject_if_overloaded(writes)
    }
}
