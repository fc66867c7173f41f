//! The limit on the memory of the values that a node's transactions have loaded.
//!
//! Sizes are known only after loading, and attempts that waited with values or locks could deadlock. So one transaction
//! at a time may exceed the limit. Any other that does not fit ends its attempt, and waits to be that one.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::protocol::types::sync::Mutex;

/// Size up to which an attempt is neither counted nor delayed.
const SMALL_BYTES: usize = 64 << 10;
const MIN_LIMIT: usize = 8 << 20;

#[derive(Clone)]
pub(super) struct LoadMemory {
    bytes: Arc<Semaphore>,
    /// The right to exceed the limit.
    exemption: Arc<Semaphore>,
}

impl LoadMemory {
    pub(super) fn new(limit: usize) -> Self {
        let bytes = Semaphore::new(limit.clamp(MIN_LIMIT, Semaphore::MAX_PERMITS));
        Self { bytes: Arc::new(bytes), exemption: Arc::new(Semaphore::new(1)) }
    }

    pub(super) fn share(&self) -> Arc<MemoryShare> {
        Arc::new(MemoryShare { memory: self.clone(), held: Mutex::new(Held::Nothing) })
    }
}

enum Held {
    Nothing,
    Bytes(OwnedSemaphorePermit),
    Exemption { _permit: OwnedSemaphorePermit },
}

/// The error of an attempt whose values do not fit.
pub(super) struct NoMemory;

/// One transaction's share of the memory, released on drop.
pub(super) struct MemoryShare {
    memory: LoadMemory,
    held: Mutex<Held>,
}

impl MemoryShare {
    /// Reserves `bytes` in total, without waiting.
    pub(super) fn grow_to(&self, bytes: usize) -> Result<(), NoMemory> {
        let held = &mut *self.held.lock();
        let more = match held {
            Held::Nothing if bytes > SMALL_BYTES => bytes,
            Held::Bytes(own) if bytes > own.num_permits() => bytes - own.num_permits(),
            _ => return Ok(()),
        };
        match (Arc::clone(&self.memory.bytes).try_acquire_many_owned(more as u32), held) {
            (Ok(more), Held::Bytes(own)) => own.merge(more),
            (Ok(more), held) => *held = Held::Bytes(more),
            (Err(_), held) => {
                let permit = Arc::clone(&self.memory.exemption).try_acquire_owned().or(Err(NoMemory))?;
                *held = Held::Exemption { _permit: permit };
            }
        }
        Ok(())
    }

    /// Releases the share, and waits until it can grow to any size.
    pub(super) async fn wait_for_exemption(&self) {
        *self.held.lock() = Held::Nothing;
        if let Ok(permit) = Arc::clone(&self.memory.exemption).acquire_owned().await {
            *self.held.lock() = Held::Exemption { _permit: permit };
        }
    }
}
