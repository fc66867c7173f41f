//! The idle connections of one load thread.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use http_body_util::Full;
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;

use super::target::Target;
use crate::env::Env;

/// Idle connections that each node may keep in any case.
const MIN_IDLE: usize = 8;

type Sender = SendRequest<Full<Bytes>>;
type SendersByAddress = BTreeMap<Arc<str>, Vec<Sender>>;

pub(super) struct Pool {
    env: Env,
    clients: usize,
    idle: Mutex<SendersByAddress>,
}

impl Pool {
    pub(super) fn new(env: &Env, clients: usize) -> Self {
        Self { env: env.clone(), clients, idle: Mutex::default() }
    }

    /// Returns an idle connection to the node, or opens one.
    pub(super) async fn take(&self, node: &Target) -> Option<Sender> {
        let pop = || self.idle().get_mut(&node.address)?.pop();
        if let Some(sender) = std::iter::from_fn(pop).find(|sender| !sender.is_closed()) {
            return Some(sender);
        }
        let (sender, connection) = handshake(TokioIo::new(node.connect().await?)).await.ok()?;
        // The task exits when the sender is dropped.
        self.env.tasks.spawn(async move { drop(connection.await) });
        Some(sender)
    }

    /// Keeps a connection, unless the node already has twice its share of the clients.
    pub(super) fn put_back(&self, node: &Target, sender: Sender) {
        let mut idle = self.idle();
        let limit = (2 * self.clients / idle.len().max(1)).max(MIN_IDLE);
        let senders = idle.entry(Arc::clone(&node.address)).or_default();
        if senders.len() < limit {
            senders.push(sender);
        }
    }

    fn idle(&self) -> MutexGuard<'_, SendersByAddress> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
