//! The writes that a full bucket accepts because they replace at least as much as they store.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use super::atomic::AtomicRequests;
use crate::datatypes::atomic::{Action, Operation};
use crate::datatypes::transactions::View;
use crate::kv::atomic::{Body, Output};
use crate::kv::usage::Quota;
use crate::kv::{Condition, Error, WriteRequest};

/// Refuses a compare-and-set that would enlarge its value in a full bucket. Others pass, so that locks are renewed.
pub(super) async fn check_replacement(atomic: &AtomicRequests, request: &mut WriteRequest) -> Result<(), Error> {
    let (Some(Condition::Version(version)), Some(value)) = (request.condition, &request.value) else { return Ok(()) };
    let Some(quota) = atomic.node.usage.meter.reached_quota(&request.id.bucket) else { return Ok(()) };
    let clock = &atomic.node.env.clock;
    let began = clock.now();
    let read = atomic.apply_at_quorum(&request.id, Operation::new(Action::Read), request.options.timeout / 2);
    let current = Box::pin(read).await?;
    // With another version, the write fails its condition or is a repeat.
    if current.version == version && current.entry.is_none_or(|entry| entry.value.len() < value.bytes.len()) {
        return Err(quota.error());
    }
    request.options.timeout = request.options.timeout.saturating_sub(clock.now().since(began));
    Ok(())
}

/// A transaction that writes nothing if it would enlarge a full bucket.
pub(super) struct WithinQuota<'a> {
    body: &'a dyn Body,
    reached: Option<Quota>,
    is_refused: AtomicBool,
}

impl<'a> WithinQuota<'a> {
    pub(super) const fn new(body: &'a dyn Body, reached: Option<Quota>) -> Self {
        Self { body, reached, is_refused: AtomicBool::new(false) }
    }

    /// Fails if the writes of the last run were discarded.
    pub(super) fn check(self) -> Result<(), Error> {
        self.reached.filter(|_| self.is_refused.into_inner()).map_or(Ok(()), |quota| Err(quota.error()))
    }
}

impl Body for WithinQuota<'_> {
    fn run(&self, view: &mut View) -> Output {
        let output = self.body.run(view);
        let is_refused = self.reached.is_some() && view.grows_bucket();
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
