//! Runs slow file operations outside the storage threads, so that requests do not queue behind them.

use std::sync::Arc;

use tokio::sync::oneshot;
use tracing::warn;

use crate::dynamo::replica::Upkeep;
use crate::platform::storage::{Maintenance, StorageError};

impl<'a> Upkeep<'a> {
    /// Returns the first corruption found in the store's files.
    pub(crate) fn file_damage(self) -> Option<&'a str> {
        self.replica.inner.storage.maintenance()?.damage()
    }

    /// Runs `job` on its own thread, which shutdown waits for.
    pub(crate) async fn maintain<T: Send + 'static>(
        self,
        job: impl FnOnce(&dyn Maintenance) -> Result<T, StorageError> + Send + 'static,
    ) -> Result<T, StorageError> {
        let storage = Arc::clone(&self.replica.inner.storage);
        let (answer, answered) = oneshot::channel();
        self.spawn_unless_stopped(move || drop(answer.send(storage.maintenance().map(job))))?;
        answered.await.ok().flatten().unwrap_or_else(|| Err(StorageError::Io("the store is closed".into())))
    }

    fn spawn_unless_stopped(self, job: impl FnOnce() + Send + 'static) -> Result<(), StorageError> {
        let mut threads = self.replica.inner.threads.lock();
        if !self.replica.inner.queues[0].is_closed() {
            threads.retain(|thread| !thread.is_finished());
            let thread = std::thread::Builder::new().name("maintenance".into()).spawn(job);
            threads.push(thread.map_err(|error| StorageError::Io(format!("cannot start a thread: {error}")))?);
        }
        Ok(())
    }

    /// Empties the write-ahead log, in which one corrupt record blocks the replay of all later ones. A failure loses
    /// nothing, because the log is already synced.
    pub(in crate::dynamo::replica) fn flush_buffers(self) {
        if let Some(Err(error)) = self.replica.inner.storage.maintenance().map(Maintenance::flush_buffers) {
            warn!(%error, "cannot write buffered data to table files; the next start replays the write-ahead log");
        }
    }
}
