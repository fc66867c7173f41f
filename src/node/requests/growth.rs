//! The writes that a full bucket accepts because they replace at least as much as they store.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use super::atomic::AtomicRequests;
use crate::datatypes::atomic::{Action, Entry, Operation};
use crate::datatypes::transactions::View;
use crate::kv::atomic::{Body, Output};
use crate::kv::usage::Quota;
use crate::kv::{Condition, Error, WriteRequest};
use crate::node::state::NodeState;
use crate::protocol::index::EntryCodec;
use crate::protocol::types::{ObjectId, TimeLimit};

/// Returns the bytes of a key, its value and their entries in the bucket's indexes.
fn stored_size(node: &NodeState, id: &ObjectId, value: &[u8], content_type: Option<&str>) -> u64 {
    let key = id.key.as_bytes();
    let layout = node.layout_manager.newest();
    let indexes = layout.iter().flat_map(|layout| layout.indexes_of(&id.bucket));
    let entries =
        indexes.map(|index| EntryCodec::new(&index.spec, index.version, None).size_of(key, value, content_type));
    (key.len() + value.len() + entries.sum::<usize>()) as u64
}

fn size_of_entry(node: &NodeState, id: &ObjectId, entry: &Entry) -> u64 {
    stored_size(node, id, &entry.value, entry.content_type.as_deref())
}

/// Refuses a compare-and-set that would enlarge its value in a full bucket. Others pass, so that locks are renewed.
pub(super) async fn check_replacement(
    atomic: &AtomicRequests,
    request: &WriteRequest,
    time: TimeLimit,
) -> Result<(), Error> {
    let (Some(Condition::Version(version)), Some(value)) = (request.condition, &request.value) else { return Ok(()) };
    let Some(quota) = atomic.node.usage.meter.reached_quota(&request.id.bucket) else { return Ok(()) };

    let read = atomic.apply_at_quorum(&request.id, Operation::new(Action::Read), atomic.node.env.time_left(time) / 2);
    let current = Box::pin(read).await?;

    let old_size = current.entry.map_or(0, |entry| size_of_entry(&atomic.node, &request.id, &entry));
    let new_size = stored_size(&atomic.node, &request.id, &value.bytes, value.content_type.as_deref());
    // With another version, the write fails its condition or is a repeat.
    if current.version == version && old_size < new_size {
        return Err(quota.error());
    }
    Ok(())
}

/// A transaction that writes nothing if it would enlarge a full bucket.
pub(super) struct WithinQuota<'a> {
    node: &'a NodeState,
    body: &'a dyn Body,
    reached: Option<Quota>,
    is_refused: AtomicBool,
}

impl<'a> WithinQuota<'a> {
    pub(super) const fn new(node: &'a NodeState, body: &'a dyn Body, reached: Option<Quota>) -> Self {
        Self { node, body, reached, is_refused: AtomicBool::new(false) }
    }

    /// Fails if the writes of the last run were discarded.
    pub(super) fn check(self) -> Result<(), Error> {
        match self.reached {
            Some(quota) if self.is_refused.into_inner() => Err(quota.error()),
            _ => Ok(()),
        }
    }
}

impl Body for WithinQuota<'_> {
    fn run(&self, view: &mut View) -> Output {
        let output = self.body.run(view);
        let is_refused = self.reached.is_some() && view.grows_bucket(|id, entry| size_of_entry(self.node, id, entry));
        self.is_refused.store(is_refused, Relaxed);
        if is_refused {
            view.discard_writes();
        }
        output
    }

    fn is_read_only(&self) -> bool {
        self.body.is_read_only()
    }
}
