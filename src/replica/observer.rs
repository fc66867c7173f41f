//! Notification of the changes that this replica commits, whether they come from clients, peers or repair.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;

use super::place::{bucket_name_of, name_of};
use crate::causality::{Object, VersionVector};
use crate::types::ObjectId;

/// A committed change of an object. Garbage collection and expiry are not changes.
pub(crate) struct Change {
    pub(crate) id: ObjectId,
    pub(crate) generation: u64,
    /// The object's version vector after the change.
    pub(crate) context: VersionVector,
}

/// A subscriber to commits. Its methods run on storage threads and must not block.
pub(crate) trait CommitObserver: Send + Sync {
    /// Returns whether to report the changes in the bucket with this name.
    fn observes(&self, bucket: &[u8]) -> bool;
    /// Reports a change once it is readable.
    fn committed(&self, change: Change);
}

/// The observer, shared by all shards.
#[derive(Clone, Default)]
pub(super) struct Observer(Arc<OnceLock<Box<dyn CommitObserver>>>);

impl Observer {
    pub(super) fn set(&self, observer: impl CommitObserver + 'static) {
        self.0.get_or_init(|| Box::new(observer));
    }

    /// Returns the change to report after `object` is committed, or `None` if its bucket is not observed.
    pub(super) fn change_of(&self, stored: &Bytes, object: &Object) -> Option<Change> {
        if !self.0.get()?.observes(bucket_name_of(stored)?) {
            return None;
        }
        let (id, generation) = name_of(stored)?;
        Some(Change { id, generation, context: object.context().clone() })
    }

    pub(super) fn report(&self, changes: Vec<Change>) {
        if let Some(observer) = self.0.get() {
            changes.into_iter().for_each(|change| observer.committed(change));
        }
    }
}
