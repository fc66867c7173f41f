//! The instances that a fleet cannot admit yet, and whose requests its members serve meanwhile.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crate::platform::env::Clock;
use crate::platform::transport::Hello;
use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{Mono, StoreId};

/// Time after its last query at which an instance is no longer a guest.
const FORGET_AFTER: Duration = Duration::from_secs(10);
const MAX_GUESTS: usize = 1000;

pub(crate) struct Guests {
    clock: Arc<dyn Clock>,
    last_seen: Mutex<BTreeMap<StoreId, (Arc<Hello>, Mono)>>,
}

impl Guests {
    pub(super) fn new(clock: &Arc<dyn Clock>) -> Self {
        Self { clock: Arc::clone(clock), last_seen: Mutex::default() }
    }

    pub(crate) fn record(&self, guest: &Arc<Hello>) {
        let mut last_seen = self.last_seen.lock();
        if last_seen.len() < MAX_GUESTS || last_seen.contains_key(&guest.store) {
            last_seen.insert(guest.store, (Arc::clone(guest), self.clock.now()));
        }
    }

    /// Forgets the guests that have fallen silent, and those for which `is_removed` holds.
    pub(crate) fn prune(&self, is_removed: impl Fn(StoreId) -> bool) {
        let now = self.clock.now();
        self.last_seen.lock().retain(|store, (_, seen)| now.since(*seen) < FORGET_AFTER && !is_removed(*store));
    }

    pub(crate) fn get(&self, store: StoreId) -> Option<Arc<Hello>> {
        self.last_seen.lock().get(&store).map(|(hello, _)| Arc::clone(hello))
    }

    pub(crate) fn contains(&self, store: StoreId) -> bool {
        self.last_seen.lock().contains_key(&store)
    }

    /// Returns `members`, followed by the guests that are not among them.
    pub(crate) fn added_to(&self, mut members: Vec<StoreId>) -> Vec<StoreId> {
        for guest in self.last_seen.lock().keys() {
            if !members.contains(guest) {
                members.push(*guest);
            }
        }
        members
    }
}
