//! The checks around a request to a bucket of a fleet.
//!
//! A request is checked again when it ends, because the node may have been paused, or have learned of a loss, meanwhile.

use crate::kv::{Error, Outcome, ReadOptions, WriteOptions};
use crate::node::state::NodeState;
use crate::protocol::quorum::Level;
use crate::protocol::ring::Layout;
use crate::protocol::types::{Bucket, Key, ObjectId};

/// The parts of a request that decide whether a fleet serves it.
#[derive(Clone, Copy)]
pub(super) struct StoreAccess {
    level: Level,
    is_sloppy: bool,
    /// Number of replicas that must flush.
    durable: u32,
    is_write: bool,
}

impl StoreAccess {
    pub(super) const fn read_at(level: Level) -> Self {
        Self { level, is_sloppy: false, durable: 0, is_write: false }
    }

    pub(super) const fn at_majority(is_read: bool, durable: u32) -> Self {
        Self { level: Level::Quorum, is_sloppy: false, durable, is_write: !is_read }
    }

    pub(super) const fn read(options: &ReadOptions) -> Self {
        Self { is_sloppy: options.sloppy, ..Self::read_at(options.r) }
    }

    pub(super) const fn write(options: &WriteOptions) -> Self {
        Self { level: options.w, is_sloppy: options.sloppy, durable: options.durable, is_write: true }
    }

    /// Checks that a request for one key may begin. Outside a fleet it always may.
    pub(super) fn admit_key<'a>(self, node: &'a NodeState, id: &'a ObjectId) -> Result<Admitted<'a>, Error> {
        self.admit(node, &id.bucket, Some(&id.key))
    }

    /// Like [`Self::admit_key`], for a request that needs the partition of `key`, or else the whole bucket.
    pub(super) fn admit<'a>(
        self,
        node: &'a NodeState,
        bucket: &'a Bucket,
        key: Option<&'a Key>,
    ) -> Result<Admitted<'a>, Error> {
        if self.durable > 0 && node.fleet.is_some() {
            let detail = "a fleet keeps its data only in memory; omit durable, or use members with disks";
            return Err(Error::bad_parameter(detail));
        }

        let admitted = Admitted { access: self, node, bucket, key };
        admitted.check()?;

        if let Some(fleet) = &node.fleet
            && self.is_write
            && let Some(snapshot) = node.layout_manager.borrow_snapshot().as_ref()
            && !snapshot.newest().settings(bucket).is_configured()
        {
            fleet.written_names().insert(bucket);
        }
        Ok(admitted)
    }

    fn is_weak(self, layout: &Layout, bucket: &Bucket) -> bool {
        let is_minority = |count| 2 * count <= layout.settings(bucket).effective_n(layout);
        self.is_sloppy
            || matches!(self.level, Level::Any | Level::LocalOne)
            || self.level.number().is_some_and(is_minority)
    }
}

/// A request that has begun.
#[must_use = "a request must be confirmed before it is answered"]
pub(super) struct Admitted<'a> {
    access: StoreAccess,
    node: &'a NodeState,
    bucket: &'a Bucket,
    key: Option<&'a Key>,
}

impl Admitted<'_> {
    /// Checks that the request's result may be returned.
    pub(super) fn confirm(self) -> Result<(), Error> {
        let outcome = if self.access.is_write { Outcome::Unknown } else { Outcome::NotApplied };
        self.check().map_err(|refused| Error { outcome, ..refused })
    }

    fn check(&self) -> Result<(), Error> {
        let Some(fleet) = &self.node.fleet else { return Ok(()) };
        let is_affected = |layout: &Layout| match self.key {
            Some(key) => layout.is_closed(self.bucket, layout.partition_of(self.bucket, key)),
            None => layout.closed_partitions(Some(self.bucket)) > 0,
        };
        let is_cache = || self.node.cache.bucket(self.bucket).is_some();

        if let Err(closed) = fleet.check_stores(is_affected, |layout| self.access.is_weak(layout, self.bucket))
            && !is_cache()
        {
            return Err(closed.into());
        }
        if self.access.is_write
            && let Err(fenced) = fleet.check_cache_writes()
            && is_cache()
        {
            return Err(fenced.into());
        }
        Ok(())
    }
}
