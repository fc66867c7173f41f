//! The per-bucket state of watches, with the limits on its number, size and lifetime.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use crate::protocol::types::sync::RwLock;
use crate::protocol::types::{Bucket, Mono};

/// Maximum number of buckets in a registry.
pub(super) const MAX_BUCKETS: usize = 256;
/// Size limit of all logs of a registry together, which they share equally.
const TOTAL_LOG_BYTES: usize = 16 << 20;
const MAX_LOG_BYTES: usize = 2 << 20;
/// Time for which unused state is kept, so that it survives the gap between two requests of a reader.
const IDLE_TIME: Duration = Duration::from_secs(10);

struct Slot<T> {
    value: Arc<T>,
    last_used: Mono,
}

impl<T> Slot<T> {
    fn is_in_use(&self) -> bool {
        Arc::strong_count(&self.value) > 1
    }
}

/// A value for each watched bucket. A value is in use while a caller has its `Arc`.
pub(super) struct Registry<T> {
    slots: RwLock<BTreeMap<Box<[u8]>, Slot<T>>>,
    /// The number of slots, which lets writes skip the lock while nothing is watched.
    pub(super) len: Arc<AtomicUsize>,
}

impl<T> Registry<T> {
    pub(super) fn new() -> Self {
        Self { slots: RwLock::default(), len: Arc::default() }
    }

    pub(super) fn len(&self) -> usize {
        self.len.load(SeqCst)
    }

    /// Returns the size limit of each bucket's log.
    pub(super) fn max_log_bytes(&self) -> usize {
        (TOTAL_LOG_BYTES / self.len().max(1)).min(MAX_LOG_BYTES)
    }

    /// Calls `visit` with a bucket's value, if it has one. This does not count as a use.
    pub(super) fn peek<R>(&self, bucket: &[u8], visit: impl FnOnce(&T) -> R) -> Option<R> {
        if self.len() == 0 {
            return None;
        }
        self.slots.read().get(bucket).map(|slot| visit(&slot.value))
    }

    pub(super) fn for_each(&self, mut visit: impl FnMut(&T)) {
        self.slots.read().values().for_each(|slot| visit(&slot.value));
    }

    /// Returns a bucket's value, creating it if necessary. Returns `None` if [`MAX_BUCKETS`] others are in use.
    pub(super) fn open(&self, bucket: &Bucket, now: Mono, create: impl FnOnce() -> T) -> Option<Arc<T>> {
        let mut slots = self.slots.write();
        let name = bucket.as_str().as_bytes();
        if let Some(slot) = slots.get_mut(name) {
            slot.last_used = now;
            return Some(Arc::clone(&slot.value));
        }
        if slots.len() >= MAX_BUCKETS {
            let unused = slots.iter().filter(|(_, slot)| !slot.is_in_use());
            let oldest = unused.min_by_key(|(_, slot)| slot.last_used)?.0.clone();
            slots.remove(&oldest);
        }
        let value = Arc::new(create());
        slots.insert(name.into(), Slot { value: Arc::clone(&value), last_used: now });
        self.len.store(slots.len(), SeqCst);
        Some(value)
    }

    pub(super) fn clear(&self) {
        self.slots.write().clear();
        self.len.store(0, SeqCst);
    }

    /// Drops the values that have been unused for [`IDLE_TIME`].
    pub(super) fn drop_idle(&self, now: Mono) {
        let mut slots = self.slots.write();
        slots.values_mut().filter(|slot| slot.is_in_use()).for_each(|slot| slot.last_used = now);
        slots.retain(|_, slot| now.since(slot.last_used) < IDLE_TIME);
        self.len.store(slots.len(), SeqCst);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unused_values_make_room_or_expire() {
        let registry = Registry::new();
        let open = |number: usize| registry.open(&Bucket::new(&number.to_string()).unwrap(), Mono(0), || number);
        let mut used: Vec<_> = (0..MAX_BUCKETS).map(|number| open(number).unwrap()).collect();
        assert_eq!(open(MAX_BUCKETS), None);
        assert_eq!(registry.max_log_bytes() * MAX_BUCKETS, TOTAL_LOG_BYTES);
        used.truncate(1);
        assert!(open(MAX_BUCKETS).is_some());
        registry.drop_idle(Mono(0) + IDLE_TIME);
        assert_eq!((registry.len(), registry.peek(b"0", |number| *number)), (1, Some(0)));
    }
}
