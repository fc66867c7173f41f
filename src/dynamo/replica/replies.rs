//! Delivers a batch's replies to the tasks that wait for them.
//!
//! Waking a task from a storage thread takes the runtime's global lock and often a context switch. Instead, one task
//! carries the whole batch into the runtime and wakes the others from there.

use tokio::runtime::Handle;
use tokio::sync::oneshot;

/// A sender of batched replies. The default sends them on the calling thread.
#[derive(Clone, Default)]
pub(super) struct ReplySender(Option<Handle>);

impl ReplySender {
    /// Creates a sender that delivers through the current runtime, if there is one.
    pub(super) fn through_runtime() -> Self {
        Self(Handle::try_current().ok())
    }

    pub(super) fn runtime(&self) -> Option<Handle> {
        self.0.clone()
    }

    pub(super) fn send<T: Send + 'static>(&self, replies: Vec<(oneshot::Sender<T>, T)>) {
        let replies = SendOnDrop(replies);
        if let Some(runtime) = &self.0
            && replies.0.len() > 1
        {
            runtime.spawn(async move { drop(replies) });
        }
    }
}

/// Replies that are delivered even if a stopping runtime discards their task.
struct SendOnDrop<T>(Vec<(oneshot::Sender<T>, T)>);

impl<T> Drop for SendOnDrop<T> {
    fn drop(&mut self) {
        for (caller, reply) in self.0.drain(..) {
            // The caller may have timed out; that does not affect the operation.
            let _ = caller.send(reply);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_arrive_after_the_runtime_has_stopped() {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let sender = runtime.block_on(async { ReplySender::through_runtime() });
        drop(runtime);
        let (first, mut first_reply) = oneshot::channel();
        let (second, mut second_reply) = oneshot::channel();
        sender.send(vec![(first, 1), (second, 2)]);
        assert_eq!((first_reply.try_recv(), second_reply.try_recv()), (Ok(1), Ok(2)));
    }
}
