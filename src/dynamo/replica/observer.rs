//! Notification of the changes that this replica commits, whether they come from clients, peers or repair.

use std::sync::Arc;

use arc_swap::ArcSwap;
use bytes::Bytes;

use super::place::{bucket_name_of, name_of};
use crate::protocol::causality::{Object, VersionVector};
use crate::protocol::types::ObjectId;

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

/// The observers, shared by all shards.
#[derive(Clone, Default)]
pub(super) struct Observers(Arc<ArcSwap<Vec<Arc<dyn CommitObserver>>>>);

/// The changes of one batch, each with the observer to report it to.
#[derive(Default)]
pub(super) struct Reports(Vec<(Arc<dyn CommitObserver>, Change)>);

impl Observers {
    pub(super) fn add(&self, observer: impl CommitObserver + 'static) {
        let observer: Arc<dyn CommitObserver> = Arc::new(observer);
        self.0.rcu(|observers| observers.iter().chain([&observer]).cloned().collect::<Vec<_>>());
    }

    pub(super) fn any_observes(&self, bucket: &[u8]) -> bool {
        self.0.load().iter().any(|observer| observer.observes(bucket))
    }

    /// Returns the reports to send once `objects` are committed.
    pub(super) fn reports<'a>(&self, objects: impl Iterator<Item = (&'a Bytes, &'a Object)>) -> Reports {
        let observers = self.0.load();
        let mut reports = Reports::default();
        for (stored, object) in objects {
            let Some(bucket) = bucket_name_of(stored) else { continue };
            for observer in observers.iter().filter(|observer| observer.observes(bucket)) {
                let Some((id, generation)) = name_of(stored) else { continue };
                reports.0.push((Arc::clone(observer), Change { id, generation, context: object.context().clone() }));
            }
        }
        reports
    }
}

impl Reports {
    pub(super) fn send(self) {
        self.0.into_iter().for_each(|(observer, change)| observer.committed(change));
    }
}
