//! Long computations, which must not keep a runtime thread from serving other requests.

use std::sync::LazyLock;

use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::Semaphore;

/// Limits the threads, and so the memory, of the computations in this process.
static THREADS: LazyLock<Semaphore> =
    LazyLock::new(|| Semaphore::new(2 * std::thread::available_parallelism().map_or(1, usize::from)));

tokio::task_local! {
    static OWN_TASK: ();
}

/// Marks the future of a task that Quorate spawns. Only such a task is known not to be in a `LocalSet`, where
/// [`tokio::task::block_in_place`] panics.
pub(crate) fn own_task<F: Future>(future: F) -> impl Future<Output = F::Output> {
    OWN_TASK.scope((), future)
}

/// Runs `work`. If it `is_heavy`, another thread takes over this one's tasks meanwhile. An application's task, and a
/// runtime with one thread, as in a simulation, always run it in place.
pub(crate) async fn compute<T>(is_heavy: bool, work: impl FnOnce() -> T) -> T {
    if !is_heavy || !can_block_in_place() {
        return work();
    }
    let _thread = THREADS.acquire().await;
    tokio::task::block_in_place(work)
}

/// Returns whether this task may call [`tokio::task::block_in_place`].
pub(crate) fn can_block_in_place() -> bool {
    OWN_TASK.try_with(|()| ()).is_ok()
        && Handle::try_current().is_ok_and(|handle| handle.runtime_flavor() == RuntimeFlavor::MultiThread)
}
