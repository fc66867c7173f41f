//! Passes the keys in which a scrub has found a promise to the proposer, whose read completes the round.
//!
//! GC keeps a key with a promise, so that of a failed proposer would otherwise stay until a client uses the key.

use tokio::sync::Notify;

use crate::dynamo::replica::{Upkeep, name_of};
use crate::protocol::types::ObjectId;
use crate::protocol::types::sync::Mutex;

/// Further keys wait for the next scrub.
const MAX_KEYS: usize = 4096;

#[derive(Debug, Default)]
pub(in crate::dynamo::replica) struct OpenPromises {
    keys: Mutex<Vec<ObjectId>>,
    added: Notify,
}

impl OpenPromises {
    pub(super) fn add(&self, stored: &bytes::Bytes) {
        let mut keys = self.keys.lock();
        if keys.len() < MAX_KEYS {
            keys.extend(name_of(stored).map(|(id, _)| id));
            self.added.notify_one();
        }
    }
}

impl Upkeep<'_> {
    /// Waits until a scrub finds promises, and returns their keys.
    pub(crate) async fn take_open_promises(self) -> Vec<ObjectId> {
        let promises = &self.replica.inner.open_promises;
        promises.added.notified().await;
        std::mem::take(&mut *promises.keys.lock())
    }
}
