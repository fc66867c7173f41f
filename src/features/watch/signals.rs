//! Signals for the blocking commands of a client protocol. Their number is limited by that of the connections.

use std::sync::Arc;

use super::state::Watches;
use super::wait::POLL_INTERVAL;
use super::waiters::KeyListener;
use crate::kv::Error;
use crate::platform::env::Env;
use crate::protocol::types::ObjectId;

/// A registration for the changes of one key.
pub(crate) struct KeySignal {
    listener: KeyListener,
    env: Env,
}

impl Watches {
    /// Starts listening. A read that begins afterwards is covered by I-WATCH.
    pub(crate) fn listen(self: &Arc<Self>, id: &ObjectId) -> Result<KeySignal, Error> {
        Ok(KeySignal { listener: self.waiters_of(&id.bucket)?.listen(&id.key), env: self.env.clone() })
    }
}

impl KeySignal {
    /// Forgets the changes so far.
    pub(crate) fn clear(&mut self) {
        self.listener.clear();
    }

    /// Completes if the key may have changed since the last [`KeySignal::clear`].
    pub(crate) async fn changed(&mut self) {
        if self.listener.has_silent_member() {
            let _timed_out = self.env.timeout(POLL_INTERVAL, self.listener.changed()).await;
        } else {
            self.listener.changed().await
        }
    }
}
