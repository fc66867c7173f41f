//! Takes back a write that waits for a stalled local disk, so that another owner can coordinate it.
//!
//! A write and its waiting caller race for one [`Claim`]. If the caller wins, the write never gets a dot or a place in a
//! proposal, so sending it elsewhere cannot apply it twice. A node withdraws a write only while another owner reports a
//! much quicker disk.

use std::pin::{Pin, pin};
use std::time::Duration;

use super::alarm::Alarm;
use super::object_route::ObjectRoute;
use super::operation::{CoordinatedWrite, QuorumWrite};
use super::replies::may_succeed_elsewhere;
use super::state::Coordinator;
use crate::dynamo::peers::Rank;
use crate::dynamo::replica::Claim;
use crate::kv::{Error, ErrorCode, ErrorReason};
use crate::platform::env::Bug;
use crate::protocol::membership::degradation::Rules;
use crate::protocol::quorum::Level;
use crate::protocol::types::{Mono, StoreId};

/// Interval at which a waiting write checks the disk.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Pause before a write that every owner has withdrawn is routed again.
pub(super) const RETRY_DELAY: Duration = Duration::from_millis(50);

/// The reason that a wait ended without a result.
pub(crate) enum Interrupted {
    /// The write will not be applied here.
    Withdrawn(Error),
    TimedOut,
}

/// A write at `level` that this node is about to coordinate, or has queued.
#[derive(Clone, Copy)]
pub(crate) struct Withdrawal<'a> {
    pub(crate) coordinator: &'a Coordinator,
    pub(crate) located: &'a ObjectRoute,
    pub(crate) level: Level,
}

impl Withdrawal<'_> {
    /// Fails if the write would wait for a stalled disk, and another owner would not.
    pub(crate) fn check(self) -> Result<(), Error> {
        let Self { coordinator, located, level } = self;
        let inner = &coordinator.inner;
        let age = inner.replica.batch_age(located.place.partition);
        if !Rules::DEFAULT.is_slow(age, Duration::ZERO) || inner.env.buggify.injects(Bug::NeverWithdraw) {
            return Ok(());
        }

        let up = inner.peers.up();
        let can_take_over = |owner: StoreId| {
            up.rank(owner) == Rank::Healthy
                && up.can_coordinate_writes(owner)
                && up.accepts_writes(owner, true)
                && up.get(owner).is_some_and(|peer| !peer.flags.needs_recovery)
                && located.route.reads_from(owner)
                && located.level_means_same_on(level, owner)
                && inner.peers.degradation().lock().has_quicker_disk(owner, age)
        };

        if !located.stores().any(|owner| owner != inner.me && can_take_over(owner)) {
            return Ok(());
        }

        let name = located.name(inner.me);
        let millis = age.as_millis();
        let detail = format!("the disk of {name} has been stalled for {millis} ms, so nothing was written; retry");
        let error = Error::refused(ErrorCode::Overloaded, detail).with_reason(ErrorReason::DiskStalled);
        Err(Error { retry_after: Some(RETRY_DELAY), ..error })
    }

    /// Runs a step that comes before the write is queued, unless the write is withdrawn. Returns `None` at `deadline`.
    pub(super) async fn prepare<T>(
        self,
        step: impl Future<Output = Result<T, Error>>,
        deadline: Mono,
    ) -> Result<Option<T>, Error> {
        match self.wait_with(&mut Alarm::default(), pin!(step), &Claim::default(), deadline).await {
            Ok(result) => result.map(Some),
            Err(Interrupted::Withdrawn(error)) => Err(error),
            Err(Interrupted::TimedOut) => Ok(None),
        }
    }

    /// Waits for the `result` of a queued write until `deadline`, unless it can be withdrawn first.
    pub(crate) async fn wait<T>(
        self,
        result: impl Future<Output = T>,
        claim: &Claim,
        deadline: Mono,
    ) -> Result<T, Interrupted> {
        self.wait_with(&mut Alarm::default(), pin!(result), claim, deadline).await
    }

    /// Like [`Withdrawal::wait`], with an alarm that the write uses again.
    pub(super) async fn wait_with<T>(
        self,
        alarm: &mut Alarm,
        mut result: Pin<&mut impl Future<Output = T>>,
        claim: &Claim,
        deadline: Mono,
    ) -> Result<T, Interrupted> {
        let env = &self.coordinator.inner.env;
        loop {
            let next_check = deadline.min(env.clock.now() + CHECK_INTERVAL);
            tokio::select! {
                biased;
                result = &mut result => return Ok(result),
                () = alarm.sleep_until(&*env.clock, next_check) => {}
            }

            if next_check == deadline {
                return Err(Interrupted::TimedOut);
            }

            if let Err(error) = self.check()
                && (env.buggify.injects(Bug::WithdrawWithoutClaim) || claim.take())
            {
                return Err(Interrupted::Withdrawn(error));
            }
        }
    }
}

pub(crate) fn is_withdrawn(error: &Error) -> bool {
    error.reason() == Some(ErrorReason::DiskStalled)
}

/// Has a healthy owner coordinate a write that this owner would be slow to. Returns `None` if none could.
pub(super) async fn forward_to_healthy_owner(
    coordinator: &Coordinator,
    located: &ObjectRoute,
    write: &QuorumWrite,
) -> Option<Result<CoordinatedWrite, Error>> {
    let mut hosts = coordinator.forwarding_targets(located, write.w, Some(write));
    let up = coordinator.inner.peers.up();
    hosts.retain(|host| up.rank(*host) == Rank::Healthy);

    let no_host = Error::refused(ErrorCode::QuorumUnavailable, "no other owner is healthy");
    let wrote = coordinator.forward_write_to(located, write, hosts, no_host).await;

    if wrote.as_ref().is_err_and(may_succeed_elsewhere) { None } else { Some(wrote) }
}
