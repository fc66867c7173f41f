//! Long computations, which must not keep a runtime thread from serving other requests.

use std::sync::LazyLock;

use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::Semaphore;

/// Limits the threads, and so the memory, of the computations in this process.
static THREADS: LazyLock<Semaphore> =
    LazyLock::new(|| Semaphore::new(2 * std::thread::available_parallelism().map_or(1, usize::from)));

/// Runs `work`. If it `is_heavy`, another thread takes over this one's tasks meanwhile. A runtime with one thread, as in
/// a simulation, always runs it in place.
pub(crate) async fn compute<T>(is_heavy: bool, work: impl FnOnce() -> T) -> T {
    if !is_heavy || !has_threads() {
        return work();
    }
    let _thread = THREADS.acquire().await;
    tokio::task::block_in_place(work)
}

/// Returns whether other tasks go on while this one blocks in [`tokio::task::block_in_place`].
pub(crate) fn has_threads() -> bool {
    Handle::try_current().is_ok_and(|handle| handle.runtime_flavor() == RuntimeFlavor::MultiThread)
}
