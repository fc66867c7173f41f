//! Lets a commit wait for free space instead of making the store read-only.
//!
//! A write that RocksDB refuses is not in its memtables. Once the disk has space again, RocksDB writes the memtables to
//! table files and starts a new log, so no earlier write depends on the log that failed, and the write can be repeated.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use rocksdb::{Error, ErrorKind};
use tracing::{error, info};

use super::{RocksStorage, disk_space};
use crate::platform::storage::{COMPACTION_INPUT, StorageError};

const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// The only lack of space from which RocksDB recovers. After an exceeded quota, see `reopen`.
const NO_SPACE: &str = "No space left on device";

impl RocksStorage {
    /// Handles the failure of a write. While the disk is full, it repeats the write with `retry`.
    pub(super) fn retry_when_space_is_free(
        &self,
        mut error: Error,
        retry: impl Fn() -> Result<Result<(), Error>, StorageError>,
    ) -> Result<(), StorageError> {
        let waiters = match self.waiters() {
            Some(waiters) if self.lacks_space(&error) => waiters,
            _ => return Err(self.fail(&error)),
        };
        if waiters.fetch_add(1, Ordering::AcqRel) == 0 {
            error!(%error, "the disk is full; this node is read-only until it has free space");
        }
        let result = loop {
            std::thread::sleep(RETRY_INTERVAL);
            if self.waiters().is_none() || self.failed.get().is_some() {
                break Err(self.fail(&error));
            }
            match retry() {
                Err(error) => break Err(error),
                Ok(Ok(())) => break Ok(()),
                // RocksDB stalls writes while it recovers.
                Ok(Err(again)) if again.kind() == ErrorKind::Incomplete => {}
                Ok(Err(again)) if self.lacks_space(&again) => error = again,
                Ok(Err(other)) => break Err(self.fail(&other)),
            }
        };
        if waiters.fetch_sub(1, Ordering::AcqRel) == 1 && result.is_ok() {
            info!("the disk has free space again, and this node accepts writes");
        }
        result
    }

    /// Returns the counter of waiting commits, if this thread may wait. A runtime thread has requests to serve.
    fn waiters(&self) -> Option<Arc<AtomicUsize>> {
        if tokio::runtime::Handle::try_current().is_ok() { None } else { self.space_waiters.lock().clone() }
    }

    fn lacks_space(&self, error: &Error) -> bool {
        match error.kind() {
            // A stall has timed out, because compactions keep failing.
            ErrorKind::Incomplete => disk_space(&self.path).is_some_and(|disk| disk.free < COMPACTION_INPUT),
            // After another thread's failure, the log's own error does not name the cause.
            _ => {
                error.as_ref().contains(NO_SPACE) || self.probe().is_err_and(|error| error.as_ref().contains(NO_SPACE))
            }
        }
    }
}
