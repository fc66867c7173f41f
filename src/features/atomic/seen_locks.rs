//! The keys on which this node last voted for a locked state. Every voter keeps them, so a lock whose transaction has
//! failed is found although no client uses the key.

use std::collections::BTreeMap;

use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{Mono, ObjectId};

/// Maximum number of keys. A lock beyond it is settled when its key is next used.
const MAX_KEYS: usize = 65_536;

#[derive(Default)]
pub(crate) struct SeenLocks(Mutex<BTreeMap<ObjectId, Mono>>);

impl SeenLocks {
    pub(super) fn record(&self, id: &ObjectId, is_locked: bool, now: impl FnOnce() -> Mono) {
        let mut keys = self.0.lock();
        if !is_locked {
            keys.remove(id);
        } else if keys.len() < MAX_KEYS {
            keys.insert(id.clone(), now());
        }
    }

    /// Returns the keys whose last vote was before `time`.
    pub(crate) fn before(&self, time: Mono) -> Vec<ObjectId> {
        self.0.lock().iter().filter(|(_, seen)| **seen < time).map(|(id, _)| id.clone()).collect()
    }

    /// Forgets a key, unless it has had a vote since `time`.
    pub(crate) fn forget(&self, id: &ObjectId, time: Mono) {
        let mut keys = self.0.lock();
        if keys.get(id).is_some_and(|seen| *seen < time) {
            keys.remove(id);
        }
    }
}
