//! Delivers a change again if the owners that its level requires were changing (I-CACHE-LEVEL).
//!
//! An owner confirms nothing before it has learned that it is one, and a former owner nothing that it could not pass on. A
//! change keeps its version, so a second delivery cannot apply it twice.

use std::sync::Arc;
use std::time::Duration;

use super::catalog::Target;
use super::invalidate::{Delivery, Required, owner_wait};
use super::state::Cache;
use crate::kv::Error;
use crate::protocol::quorum::Level;
use crate::protocol::types::{Mono, StoreId};

const RETRY_DELAY: Duration = Duration::from_millis(25);

/// The owners that get a change.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Reach {
    ThisRegion,
    AllRegions,
}

impl Reach {
    pub(super) fn owners(self, target: &Target) -> Vec<StoreId> {
        match self {
            Self::ThisRegion => target.bucket.owners(&target.bucket.region, target.partition).collect(),
            Self::AllRegions => target.bucket.all_owners(target.partition).collect(),
        }
    }

    pub(super) fn required(self, target: &Target, level: Level) -> Result<Required, Error> {
        let required = Required::new(target, level)?;
        Ok(if self == Self::ThisRegion { required.only_in(&target.bucket.region) } else { required })
    }
}

/// The wait for a change that has been sent to its owners.
pub(super) struct Redelivery<'a> {
    pub(super) cache: &'a Arc<Cache>,
    pub(super) level: Level,
    pub(super) reach: Reach,
    /// The end of the wait for the owners that the level does not require.
    pub(super) optional_deadline: Mono,
    pub(super) deadline: Mono,
}

impl<'a> Redelivery<'a> {
    /// Plans the wait for a change that was sent at time `sent`.
    pub(super) fn new(cache: &'a Arc<Cache>, level: Level, reach: Reach, sent: Mono, deadline: Mono) -> Self {
        Self { cache, level, reach, optional_deadline: sent + owner_wait(deadline.since(sent)), deadline }
    }

    /// Waits until enough owners have confirmed the change. Leaves the last attempt in `target` and `delivery`.
    pub(super) async fn confirm(self, target: &mut Target, delivery: &mut Delivery) -> Result<(), Error> {
        let Self { cache, level, reach, optional_deadline, deadline } = self;
        let clock = &cache.env.clock;
        let mut required = reach.required(target, level)?;
        loop {
            let Err(error) = cache.confirm(target, delivery, &required, optional_deadline, deadline).await else {
                return Ok(());
            };
            if clock.now() + 2 * RETRY_DELAY >= deadline {
                return Err(error);
            }

            // A node that is behind learns of the new layout meanwhile.
            clock.sleep(RETRY_DELAY).await;
            let earlier = &target.bucket;
            let Some(current) = cache.bucket(&earlier.name).filter(|current| current.namespace == earlier.namespace)
            else {
                return Err(error);
            };
            if !earlier.is_moving() && current.layout().version() == earlier.layout().version() {
                return Err(error);
            }

            *target = Target::new(&current, &target.key);
            required = reach.required(target, level).map_err(|_| error)?;
            *delivery = cache.deliver(target, &delivery.change, reach.owners(target), deadline.since(clock.now()));
        }
    }
}
