//! The node's Redis connections, as other connections and tasks see them.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicI64, AtomicUsize, Ordering};
use std::sync::{Arc, MutexGuard};

use bytes::Bytes;
use tokio::sync::oneshot;

use super::mailbox::{Mailbox, Push};
use super::outage::Presence;
use super::redelivery::OwnRecord;
use crate::datatypes::redis::{Protocol, Reply};
use crate::features::pubsub::{Published, Subscriber};
use crate::platform::env::Entropy;
use crate::platform::metrics::Metrics;
use crate::protocol::types::Mono;
use crate::protocol::types::sync::Mutex;
use crate::server::listener::connections::Connection;

/// A process starts its IDs at a random multiple of this, so that an ID from another node names no connection here.
const IDS_PER_PROCESS: u64 = 1 << 30;
/// Keeps the IDs within the integers of JavaScript.
const ID_RANGES: u64 = 1 << 22;

pub(super) struct Client {
    pub(super) id: i64,
    pub(super) connection: Arc<Connection>,
    pub(super) opened: Mono,
    pub(super) mailbox: Mailbox,
    pub(super) presence: Presence,
    details: Mutex<Details>,
    metrics: Arc<Metrics>,
}

/// A connection's state after its last commands.
#[derive(Default)]
pub(super) struct Details {
    pub(super) name: Option<Bytes>,
    pub(super) library_name: Bytes,
    pub(super) library_version: Bytes,
    pub(super) secret: Option<Bytes>,
    pub(super) database: usize,
    pub(super) protocol: Protocol,
    pub(super) last_command: &'static str,
    pub(super) last_active: Mono,
    /// The number of subscriptions of each kind.
    pub(super) subscriptions: [usize; 3],
    /// The number of commands since `MULTI`.
    pub(super) queued: Option<usize>,
    pub(super) is_tracking: bool,
    pub(super) pop_record: OwnRecord,
    /// Ends the wait of a blocking command with a reply.
    pub(super) unblock: Option<oneshot::Sender<Reply>>,
}

impl Details {
    pub(super) fn is_blocked(&self) -> bool {
        self.unblock.as_ref().is_some_and(|unblock| !unblock.is_closed())
    }
}

impl Client {
    pub(super) fn details(&self) -> MutexGuard<'_, Details> {
        self.details.lock()
    }

    /// Queues a push, or else disconnects the client. Returns whether it was queued.
    pub(super) fn push(&self, push: Push, sharers: usize) -> bool {
        let is_queued = self.mailbox.put(push, sharers);
        if !is_queued {
            self.disconnect();
        }
        is_queued
    }
}

impl Subscriber for Client {
    fn id(&self) -> i64 {
        self.id
    }

    fn deliver(&self, pattern: Option<&Bytes>, message: &Published, sharers: usize) {
        self.push(Push::Message(pattern.cloned(), message.clone()), sharers);
    }

    fn disconnect(&self) {
        if self.mailbox.shut() {
            self.metrics.redis.dropped_subscribers.inc();
            self.connection.finish();
        }
    }
}

pub(super) struct Clients {
    open: Mutex<BTreeMap<i64, Arc<Client>>>,
    first_id: i64,
    accepted: AtomicI64,
    mailbox_bytes: Arc<AtomicUsize>,
}

impl Clients {
    pub(super) fn new(entropy: &Entropy) -> Self {
        let first_id = (entropy.below(ID_RANGES) * IDS_PER_PROCESS) as i64 + 1;
        Self { open: Mutex::default(), first_id, accepted: AtomicI64::default(), mailbox_bytes: Arc::default() }
    }

    fn open(&self) -> MutexGuard<'_, BTreeMap<i64, Arc<Client>>> {
        self.open.lock()
    }

    pub(super) fn register(&self, connection: Arc<Connection>, now: Mono, metrics: &Arc<Metrics>) -> Registration<'_> {
        let id = self.first_id + self.accepted.fetch_add(1, Ordering::Relaxed);
        let details = Mutex::new(Details { last_active: now, ..Details::default() });
        let client = Arc::new(Client {
            id,
            connection,
            opened: now,
            mailbox: Mailbox::new(Arc::clone(&self.mailbox_bytes)),
            presence: Presence::default(),
            details,
            metrics: Arc::clone(metrics),
        });
        self.open().insert(id, Arc::clone(&client));
        Registration { clients: self, client }
    }

    pub(super) fn get(&self, id: i64) -> Option<Arc<Client>> {
        self.open().get(&id).cloned()
    }

    pub(super) fn all(&self) -> Vec<Arc<Client>> {
        self.open().values().cloned().collect()
    }

    pub(super) fn len(&self) -> usize {
        self.open().len()
    }

    pub(super) fn accepted(&self) -> i64 {
        self.accepted.load(Ordering::Relaxed)
    }
}

/// Keeps a client in the list until it is dropped.
pub(super) struct Registration<'a> {
    clients: &'a Clients,
    pub(super) client: Arc<Client>,
}

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        self.client.mailbox.shut();
        self.clients.open().remove(&self.client.id);
    }
}
