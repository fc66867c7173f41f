//! Refuses writes to buckets that were never created, unless `cluster.auto_create_buckets` is set.
//!
//! **Guarantee.** A write gets [`ErrorReason::NoSuchBucket`] only if, when it arrived, the bucket had no acknowledged
//! creation and no keys at a quorum. Both facts therefore come from a lookup that began after the write arrived. If too few
//! members answer, the write gets an error that it can retry. `tests/sim/unknown_buckets.rs` has a scenario for each rule.
//!
//! A node runs one lookup at a time, and all waiting writes share it, so a client with a typo cannot flood the members.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::confirmation;
use super::names::{self, StoredNames};
use crate::kv::{Error, ErrorCode, ErrorReason};
use crate::node::state::NodeState;
use crate::platform::env::BoxFuture;
use crate::protocol::quorum::Level;
use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{Bucket, TimeLimit};

/// Maximum number of remembered buckets. Each takes less than 200 bytes.
const MAX_REMEMBERED: usize = 10_000;

/// The result of asking the other members.
#[derive(Default)]
struct Lookup {
    number: u64,
    with_data: BTreeSet<String>,
    /// The reason that a bucket may be missing from `with_data` and from this node's layout.
    failure: Option<String>,
}

/// The check that a write's bucket exists.
pub(crate) struct ExistenceCheck {
    node: Arc<NodeState>,
    /// The generation in which each bucket without settings was found to have data. A purge starts another.
    with_data: Mutex<BTreeMap<Bucket, u64>>,
    lookups_begun: AtomicU64,
    latest: tokio::sync::Mutex<Lookup>,
}

impl ExistenceCheck {
    pub(crate) fn new(node: &Arc<NodeState>) -> Self {
        Self {
            node: Arc::clone(node),
            with_data: Mutex::default(),
            lookups_begun: AtomicU64::new(0),
            latest: tokio::sync::Mutex::default(),
        }
    }

    /// Returns the check that a write must pass, unless this node already knows that it may proceed.
    pub(crate) fn before_write<'a>(
        &'a self,
        bucket: &'a Bucket,
        time: TimeLimit,
    ) -> Option<BoxFuture<'a, Result<(), Error>>> {
        if !self.node.options.load().refuse_unknown_buckets || self.is_known(bucket) {
            return None;
        }

        Some(Box::pin(async move {
            self.node.ensure_serving()?;
            let env = &self.node.env;
            // The write needs the rest of the time.
            let half = time.first_half(env.clock.now());
            let checked = env.timeout(env.time_left(half), self.check(bucket, half)).await;
            if self.is_known(bucket) {
                return Ok(());
            }
            checked.unwrap_or_else(|_| Err(undecided_error(bucket, "the members did not answer in time")))
        }))
    }

    fn is_known(&self, bucket: &Bucket) -> bool {
        let snapshot = self.node.layout_manager.borrow_snapshot();
        let Some(layout) = snapshot.as_ref().map(|snapshot| snapshot.newest()) else { return false };
        let settings = layout.settings(bucket);
        settings.is_configured()
            || self.with_data.lock().get(bucket) == Some(&settings.generation)
            || layout.indexes_of(bucket).next().is_some()
    }

    async fn check(&self, bucket: &Bucket, time: TimeLimit) -> Result<(), Error> {
        let node = &*self.node;
        let begun_earlier = self.lookups_begun.load(Ordering::Acquire);
        let mut latest = self.latest.lock().await;
        if self.is_known(bucket) {
            return Ok(());
        }

        // Most buckets with data have some on every node, which then needs no other, even in a cut.
        let layout = node.newest_layout()?;
        let generation = layout.settings(bucket).generation;
        let is_outdated = latest.number <= begun_earlier;
        let is_local = matches!(node.replica.has_values(&layout, bucket, None).await, Ok(true));
        if !is_local && is_outdated {
            let number = self.lookups_begun.fetch_add(1, Ordering::AcqRel) + 1;
            let settings = confirmation::read_now(node, node.env.time_left(time) / 2).await;
            if self.is_known(bucket) {
                return Ok(());
            }

            let snapshot = node.layout_manager.snapshot().ok_or_else(Error::not_in_cluster)?;
            let timeout = node.env.time_left(time) / 4 * 3;
            let StoredNames { names, incomplete } = names::of_members(node, &snapshot, Level::Quorum, timeout).await;
            let gap = (!incomplete.is_empty()).then(|| format!("{} did not finish the search", incomplete.join(", ")));
            *latest = Lookup { number, with_data: names, failure: settings.err().map(|error| error.detail).or(gap) };
        }

        if is_local || latest.with_data.contains(bucket.as_str()) {
            self.remember(bucket, generation);
            return Ok(());
        }
        Err(latest.failure.as_ref().map_or_else(|| no_such_bucket(bucket), |cause| undecided_error(bucket, cause)))
    }

    fn remember(&self, bucket: &Bucket, generation: u64) {
        let mut with_data = self.with_data.lock();
        if with_data.len() >= MAX_REMEMBERED {
            with_data.pop_first();
        }
        with_data.insert(bucket.clone(), generation);
    }
}

fn no_such_bucket(bucket: &Bucket) -> Error {
    let detail = format!(
        "bucket {bucket} does not exist, and cluster.auto_create_buckets is false; check the name, or create it with \
         `quorate bucket set {bucket} mode=siblings`"
    );
    Error::refused(ErrorCode::NotKnown, detail).with_reason(ErrorReason::NoSuchBucket)
}

fn undecided_error(bucket: &Bucket, cause: &str) -> Error {
    Error::refused(ErrorCode::QuorumUnavailable, format!("cannot tell whether bucket {bucket} exists: {cause}"))
}
