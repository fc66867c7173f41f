//! Gives a key's plain writes and atomic operations one order (I-CACHE-ORDER).
//!
//! A plain write takes its version before it reaches the first owner. An operation or a load that runs there in between
//! gets a higher one, although its result comes from the older value. An owner with that result reports that the write was **overtaken**.
//! The first owner has then never applied the write, so the coordinator has it do that now, under a new version.
//!
//! The coordinator asks, and not the owner by itself, because a write can also arrive after it was acknowledged.
//! `tests/support/cache_order.rs` checks the histories.

use std::sync::Arc;

use super::catalog::Target;
use super::messages::{CacheRecord, ReorderWrite};
use super::redeliver::{Reach, Redelivery};
use super::state::Cache;
use super::table::MAX_REQUESTS;
use super::write::NO_REQUEST;
use crate::dynamo::peers::Caller;
use crate::kv::{Error, ErrorCode, Outcome};
use crate::protocol::quorum::Level;
use crate::protocol::types::Mono;

impl Cache {
    /// Has the key's first owner apply a write that was overtaken.
    pub(super) async fn reorder(
        self: &Arc<Self>,
        target: &Target,
        change: CacheRecord,
        level: Level,
        deadline: Mono,
    ) -> Result<(), Error> {
        let first = self.ranked_owners(target).into_iter().find(|owner| !self.contacts.is_unreachable(*owner));
        let is_applied = match first {
            Some(owner) if owner == self.me => self.reorder_here(target, change, level, deadline).await.is_ok(),
            Some(owner) => {
                let message = ReorderWrite { key: target.to_wire(), change, level: level.to_string() };
                self.peers.call(owner, &message, deadline.since(self.env.clock.now())).await.unwrap_or(false)
            }
            None => false,
        };

        let detail =
            "the write raced with an atomic operation or a load, and the key's first owner did not confirm it; retry";
        if is_applied { Ok(()) } else { Err(Error::new(ErrorCode::WriteTimeout, Outcome::Unknown, detail)) }
    }

    pub(super) async fn handle_reorder(self: Arc<Self>, caller: Caller, message: ReorderWrite) -> bool {
        let (Some(target), Ok(level)) = (self.shared_target(&message.key), message.level.parse()) else { return false };
        self.reorder_here(&target, message.change, level, self.env.clock.now() + caller.budget).await.is_ok()
    }

    async fn reorder_here(
        self: &Arc<Self>,
        target: &Target,
        mut change: CacheRecord,
        level: Level,
        deadline: Mono,
    ) -> Result<(), Error> {
        let _writing = self.stop.track_write();
        let now = self.env.clock.now();

        let mut delivery = {
            let _one_at_a_time = self.lock_operations(target);
            let current = self.table.peek(target).map(|entry| entry.record.to_marker()).unwrap_or_default();
            let version = self.contacts.tick().max(current.version.max(change.version).saturating_add(1));

            // The key must remember the operations' requests too.
            change.requests.truncate(1);
            let own = change.requests.first().copied();
            change.requests.extend(current.requests.iter().filter(|id| **id != NO_REQUEST && Some(**id) != own));
            change.requests.truncate(MAX_REQUESTS);

            let change = CacheRecord { version, written: version, base: version, ..change };
            self.deliver(target, &change, target.bucket.all_owners(target.partition), deadline.since(now))
        };
        Redelivery::new(self, level, Reach::AllRegions, now, deadline).confirm(&mut target.clone(), &mut delivery).await
    }
}
