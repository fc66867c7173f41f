//! Decides whether a failed attempt is repeated, and after which wait.
//!
//! An error says what failed. Whether that will pass depends on what else this node has just seen, such as a new layout
//! or a member that is starting. The error may also come from the owner that the request was forwarded to. So each
//! [`Cause`] is a condition on both, and [`Retries::wait_for`] has them all.
//!
//! The caller must first know that its operation can be repeated. A write can only if it was not applied.

use std::sync::atomic::Ordering;
use std::time::Duration;

use super::state::Coordinator;
use super::withdrawal::{self, is_withdrawn};
use crate::dynamo::cluster::LayoutSnapshot;
use crate::dynamo::peers::SETTLING_TIME;
use crate::kv::{Error, ErrorCode};
use crate::protocol::pacing::Backoff;
use crate::protocol::types::Mono;

/// Delay between attempts that wait for a joiner or a clock.
const POLL_DELAY: Duration = Duration::from_millis(20);
/// Time that such an attempt needs. With less, it would turn a definite refusal into a timeout.
const MIN_TIME_LEFT: Duration = Duration::from_millis(100);
/// Time after a joiner's admission or first heartbeat during which requests wait for it.
const JOIN_GRACE: Duration = Duration::from_secs(5);
const FLOOR_BACKOFF: Backoff = Backoff { base: Duration::from_millis(20), cap: Duration::from_millis(250) };
const MIN_FLOOR_DELAY: Duration = Duration::from_millis(5);
const REFUSAL_DELAY: Duration = Duration::from_millis(50);
/// A replica that cannot store layouts keeps refusing, and the read must then fail soon.
const MAX_REFUSALS: u32 = 3;

/// A reason why the next attempt may succeed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Cause {
    /// The attempt was routed in layouts that have changed since.
    LayoutChanged,
    /// A replica refused over its layouts, and exchanging them has not helped yet. A busy node can miss the short timeout
    /// of that exchange.
    LayoutRefused,
    /// An owner that may have the session's version did not respond, or the version is from a newer bucket generation.
    FloorUnmet,
    /// A joiner counts toward quorums once its layout is chosen, a moment before it learns of that and answers heartbeats.
    /// And a node that has just started serves before the others have answered its first heartbeats.
    MemberStarting,
    /// The attempt spanned two steps of a rolling restart: it began while one replica was down, and then lost another
    /// (I-READY).
    ReplicaReturned,
    /// A time service corrects one clock after another, so the majority changes sides. Until the next heartbeats, every
    /// owner may take its own clock for the wrong one.
    ClockStepped,
    /// When all disks stall at once, every owner withdraws the write until it has the others' reports.
    DiskStalled,
}

/// The retries of one operation.
pub(crate) struct Retries<'a> {
    coordinator: &'a Coordinator,
    /// The causes for which the operation is repeated, in the order in which they are tried.
    causes: &'static [Cause],
    began: Mono,
    deadline: Mono,

    /// The time since which a member's return calls for another attempt.
    attempted_at: Mono,
    members_checked_at: Mono,
    unmet_floors: u32,
    refusals: u32,
    /// The node's count of layout mismatches at the start, or at the last retry for one.
    mismatches: u64,
}

impl<'a> Retries<'a> {
    pub(crate) fn new(coordinator: &'a Coordinator, causes: &'static [Cause], began: Mono, deadline: Mono) -> Self {
        let mismatches = coordinator.inner.layout_mismatches.load(Ordering::Relaxed);
        Self {
            coordinator,
            causes,
            began,
            deadline,
            attempted_at: began,
            members_checked_at: began,
            unmet_floors: 0,
            refusals: 0,
            mismatches,
        }
    }

    /// Waits until an attempt that was `routed` in these layouts should be repeated. Returns `None` if its error is final.
    pub(crate) async fn wait(&mut self, error: &Error, routed: &LayoutSnapshot) -> Option<Cause> {
        for &cause in self.causes {
            // Boxed to keep the future of an operation small.
            if Box::pin(self.wait_for(cause, error, routed)).await {
                return Some(cause);
            }
        }
        None
    }

    /// Returns whether `cause` applies and time remains, after the wait that it needs.
    async fn wait_for(&mut self, cause: Cause, error: &Error, routed: &LayoutSnapshot) -> bool {
        let inner = &self.coordinator.inner;
        let now = self.coordinator.now();
        let deadline = inner.env.deadline(self.deadline);
        let left = self.deadline.since(now);
        let lacks_replicas = matches!(error.code, ErrorCode::QuorumUnavailable | ErrorCode::ReplicasFailed);

        match cause {
            Cause::LayoutChanged => {
                let applies = self.coordinator.layouts_changed(routed) && !left.is_zero();
                if applies {
                    inner.metrics.layout.retries.inc();
                }
                applies
            }
            Cause::LayoutRefused => {
                let mismatches = inner.layout_mismatches.load(Ordering::Relaxed);
                let was_refused = error.code == ErrorCode::ReplicasFailed && mismatches != self.mismatches;
                if !was_refused || self.refusals == MAX_REFUSALS || left <= 2 * REFUSAL_DELAY {
                    return false;
                }
                self.refusals += 1;
                self.mismatches = mismatches;
                deadline.pause(REFUSAL_DELAY).await
            }
            Cause::FloorUnmet => {
                if error.code != ErrorCode::SessionUnmet {
                    return false;
                }
                let delay = inner.env.backoff(FLOOR_BACKOFF, self.unmet_floors).max(MIN_FLOOR_DELAY);
                self.unmet_floors += 1;
                deadline.pause(delay).await
            }
            Cause::MemberStarting => {
                lacks_replicas
                    && left > MIN_TIME_LEFT
                    && (self.has_joiner(error, now)
                        || error.code == ErrorCode::QuorumUnavailable && self.was_too_early(now))
                    && deadline.pause(POLL_DELAY).await
            }
            Cause::ReplicaReturned => {
                let attempted_at = std::mem::replace(&mut self.attempted_at, now);
                // The retry has no delay, so it would spin on an attempt that takes no time.
                (lacks_replicas || error.code == ErrorCode::ReadTimeout)
                    && attempted_at < now
                    && !left.is_zero()
                    && inner.peers.up().returned_after(attempted_at).next().is_some()
            }
            Cause::ClockStepped => {
                error.code == ErrorCode::ClockDrift
                    && left > MIN_TIME_LEFT
                    && now.since(self.began) < SETTLING_TIME
                    && inner.peers.clock().settled(left).await.known().is_some()
                    && deadline.pause(POLL_DELAY).await
            }
            Cause::DiskStalled => is_withdrawn(error) && deadline.pause(withdrawal::RETRY_DELAY).await,
        }
    }

    /// Returns whether the last attempt took a member for down before its first heartbeat had succeeded or failed.
    fn was_too_early(&mut self, now: Mono) -> bool {
        let up = self.coordinator.inner.peers.up();
        let checked_at = std::mem::replace(&mut self.members_checked_at, now);
        // The reply may have come between the attempt and this check.
        up.unheard_since().any(|since| now.since(since) < JOIN_GRACE) || up.returned_after(checked_at).next().is_some()
    }

    fn has_joiner(&self, error: &Error, now: Mono) -> bool {
        let inner = &self.coordinator.inner;
        let Some(snapshot) = inner.layout_manager.snapshot() else { return false };
        if error.layout.is_some_and(|version| version > snapshot.newest().version()) {
            // The request was forwarded to an owner that learned of the change first.
            return true;
        }

        let up = inner.peers.up();
        let oldest = &snapshot.chain.layouts()[0];
        let joiners =
            snapshot.newest().members().iter().filter(|member| oldest.member_by_store(member.store).is_none());
        joiners.filter_map(|member| up.get(member.store)).any(|status| now.since(status.since) < JOIN_GRACE)
    }
}
