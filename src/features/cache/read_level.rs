//! Reads above a level of one, in a cache without a backing bucket (I-CACHE-LEVEL).
//!
//! The level counts the owners in the reader's region. Their newest record includes every write that an overlapping set has
//! confirmed. The reader passes it to those that have an older one, and then reads as usual.

use std::sync::Arc;
use std::time::Duration;

use super::catalog::Target;
use super::invalidate::{Required, owner_wait};
use super::redeliver::Reach;
use super::revalidate::Probed;
use super::state::Cache;
use super::table::Found;
use crate::kv::{Error, ErrorCode};
use crate::protocol::quorum::Level;

/// The oldest version that a read may return.
#[derive(Clone, Copy, Default)]
pub(super) struct VersionFloor(u64);

impl VersionFloor {
    /// Fails if an owner that did not take part has answered with an older value.
    pub(super) fn check(self, found: &Found) -> Result<(), Error> {
        if found.entry.as_ref().is_some_and(|entry| entry.record.value.is_some() && entry.record.version < self.0) {
            return Err(Error::refused(ErrorCode::ReplicasFailed, "the key's first owner has missed a write; retry"));
        }
        Ok(())
    }
}

impl Cache {
    /// Compares as many owners as `level` needs, and brings them up to date.
    pub(super) async fn compare_owners(
        self: &Arc<Self>,
        target: &Target,
        level: Level,
        timeout: Duration,
    ) -> Result<VersionFloor, Error> {
        let deadline = self.env.clock.now() + timeout;
        let required = Reach::ThisRegion.required(target, level)?;
        let shortfall = |probed: &Probed| required.shortfall(|owner| probed.responders.contains(&owner));
        let probe = |wait| self.probe(target, Reach::ThisRegion.owners(target), 0, wait);

        // A slow owner delays the read for long only if the level needs it. The probe waits for every owner, and a read
        // without time left would take the others for silent too, and report a miss.
        let mut probed = probe(owner_wait(timeout)).await;
        if shortfall(&probed).is_some() {
            probed = probe(deadline.since(self.env.clock.now()) / 2).await;
        }
        if let Some(shortfall) = shortfall(&probed) {
            let detail = format!("only {shortfall} responded; retry, or use a lower r");
            return Err(Error::refused(ErrorCode::QuorumUnavailable, detail));
        }

        // An owner without a record asks the others by itself.
        let Some((_, newest)) = probed.records.pop() else { return Ok(VersionFloor::default()) };
        let behind = probed.records.iter().filter(|(_, record)| record.version < newest.version);
        let behind: Vec<_> = behind.map(|(owner, _)| *owner).collect();
        if !behind.is_empty() {
            let mut delivery = self.deliver(target, &newest, behind, timeout);
            // No confirmation is required, and the read itself needs the other half of the time.
            let until = self.env.clock.now() + self.env.deadline(deadline).left() / 2;
            self.confirm(target, &mut delivery, &Required::default(), until, until).await?;
        }
        Ok(VersionFloor(newest.version))
    }
}
