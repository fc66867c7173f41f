//! A read that merges the copies of particular owners, in addition to a quorum's.

use std::sync::Arc;

use super::get::ReadContext;
use super::hint_replies::HintReplies;
use super::operation::{CoordinatedRead, ReadRequirements};
use super::state::Coordinator;
use crate::kv::{Error, ReadOptions};
use crate::protocol::types::{ObjectId, StoreId};

/// Reads an object, and fails unless each of `stores` that owns it responds. This node coordinates, even if it is no owner.
pub(crate) async fn read_including(
    coordinator: &Coordinator,
    id: &ObjectId,
    stores: &[StoreId],
    options: &ReadOptions,
) -> Result<CoordinatedRead, Error> {
    let _admitted = coordinator.admit()?;
    let read = ReadContext::begin(coordinator, options);
    let permit = coordinator.acquire_permit(&coordinator.inner.reads, options.timeout / 2).await?;

    loop {
        let located = read.locate(id)?;
        let snapshot = Arc::clone(&located.snapshot);
        let requirements =
            ReadRequirements { required: stores.to_vec(), ..coordinator.plan_read(&located, options, None)? };
        coordinator.check_read_available(&located, &requirements)?;

        let found = coordinator.read_from_owners(located, requirements, HintReplies::default(), read).await;
        if found.is_ok() || !coordinator.can_retry_in_new_layout(&snapshot, read.deadline) {
            return permit.finish(found);
        }
    }
}
