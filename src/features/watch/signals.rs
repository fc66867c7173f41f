//! Signals for the blocking commands of a client protocol. Their number is limited by that of the connections.

use std::sync::Arc;

use super::state::Watches;
use super::wait::POLL_INTERVAL;
use super::waiters::KeyListener;
use crate::kv::Error;
use crate::kv::notifications::{KeySignal, KeySignals};
use crate::platform::env::{BoxFuture, Env};
use crate::protocol::types::ObjectId;

struct Signal {
    listener: KeyListener,
    env: Env,
}

impl KeySignals for Watches {
    fn listen(self: Arc<Self>, id: &ObjectId) -> Result<Box<dyn KeySignal>, Error> {
        Ok(Box::new(Signal { listener: self.waiters_of(&id.bucket)?.listen(&id.key), env: self.env.clone() }))
    }
}

impl KeySignal for Signal {
    fn clear(&mut self) {
        self.listener.clear();
    }

    fn changed(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            if self.listener.has_silent_member() {
                let _timed_out = self.env.timeout(POLL_INTERVAL, self.listener.changed()).await;
            } else {
                self.listener.changed().await
            }
        })
    }
}
