//! The keys that this node's tracking clients may have cached, and the task that invalidates them.
//!
//! The task follows a database's invalidations like a near cache (I-WATCH). Expiry changes no replica, so it has a timer.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::clients::Client;
use super::mailbox::Push;
use crate::features::pubsub::Subscriber;
use crate::kv::{Error, Invalidations, WatchKv};
use crate::node::Node;
use crate::platform::env::Env;
use crate::platform::security::tokens::{Right, Tokens};
use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{Bucket, Wall};

/// Memory of one database's tracked keys from which some are invalidated to make room.
const MAX_BYTES: usize = 32 << 20;
/// Estimated memory of a tracked key without its name, and of each client that has read it.
const KEY_BYTES: usize = 192;
const READER_BYTES: usize = 16;
/// Longest delay of the invalidation of an expired key.
const POLL_WAIT: Duration = Duration::from_millis(100);
const RETRY_DELAY: Duration = Duration::from_millis(250);

/// A connection that has turned tracking on.
#[derive(Clone)]
pub(super) struct Reader {
    pub(super) client: Arc<Client>,
    /// The connection that gets the invalidations.
    pub(super) target: Arc<Client>,
    /// In broadcast mode, the prefixes of the keys that are reported without a read.
    pub(super) prefixes: Vec<Bytes>,
}

impl Reader {
    pub(super) fn invalidate(&self, key: Option<&Bytes>) {
        if !self.target.push(Push::Invalidation(key.cloned()), 1) {
            self.client.disconnect();
        }
    }

    fn has_prefix_of(&self, key: &[u8]) -> bool {
        self.prefixes.iter().any(|prefix| key.starts_with(prefix))
    }
}

#[derive(Default)]
struct TrackedKey {
    /// It can name clients that have left.
    readers: BTreeSet<i64>,
    expires_at: Option<Wall>,
}

#[derive(Default)]
struct Table {
    readers: BTreeMap<i64, Reader>,
    keys: BTreeMap<Bytes, TrackedKey>,
    expiries: BTreeSet<(Wall, Bytes)>,
    bytes: usize,
}

impl Table {
    /// Stops tracking a key, and tells its readers, except those that a broadcast `has_told`.
    fn forget(&mut self, key: &Bytes, has_told: impl Fn(&Reader) -> bool) {
        let Some(TrackedKey { readers, expires_at }) = self.keys.remove(key) else { return };
        self.bytes -= KEY_BYTES + key.len() + readers.len() * READER_BYTES;
        expires_at.map(|at| self.expiries.remove(&(at, key.clone())));
        let readers = readers.iter().filter_map(|id| self.readers.get(id));
        readers.filter(|reader| !has_told(reader)).for_each(|reader| reader.invalidate(Some(key)));
    }

    fn apply(&mut self, changes: Option<&Invalidations>, now: Wall) {
        let Some(changes) = changes.filter(|changes| !changes.reset) else {
            self.readers.values().for_each(|reader| reader.invalidate(None));
            *self = Self { readers: std::mem::take(&mut self.readers), ..Self::default() };
            return;
        };
        for reader in self.readers.values().filter(|reader| !reader.prefixes.is_empty()) {
            let keys = changes.keys.iter().map(|key| key.as_bytes());
            keys.filter(|key| reader.has_prefix_of(key)).for_each(|key| reader.invalidate(Some(key)));
        }
        for key in changes.keys.iter().map(|key| key.as_bytes()) {
            self.forget(key, |reader| reader.has_prefix_of(key));
        }
        while let Some((_, key)) = self.expiries.first().filter(|(at, _)| *at <= now).cloned() {
            self.forget(&key, |_| false);
        }
    }
}

/// The table of each database that has tracking clients. Each has one task, which alone removes it.
pub(super) struct Tracker {
    node: Node,
    env: Env,
    tables: Mutex<BTreeMap<usize, Table>>,
}

impl Tracker {
    pub(super) fn new(node: &Node, env: &Env) -> Arc<Self> {
        Arc::new(Self { node: node.clone(), env: env.clone(), tables: Mutex::default() })
    }

    /// Adds or replaces a reader of a database. The changes after this has returned are reported.
    pub(super) async fn join(self: &Arc<Self>, database: usize, bucket: &Bucket, reader: Reader) -> Result<(), Error> {
        if let Some(table) = self.tables.lock().get_mut(&database) {
            table.readers.insert(reader.client.id, reader);
            return Ok(());
        }
        let cursor = self.node.invalidations(bucket.clone(), None, Duration::ZERO).await?.cursor;
        let mut tables = self.tables.lock();
        if !tables.contains_key(&database) {
            self.env.tasks.spawn(Arc::clone(self).follow(database, bucket.clone(), cursor));
        }
        tables.entry(database).or_default().readers.insert(reader.client.id, reader);
        Ok(())
    }

    pub(super) fn leave(&self, client: i64) {
        self.tables.lock().values_mut().for_each(|table| drop(table.readers.remove(&client)));
    }

    /// Records that a client is about to read keys.
    pub(super) fn track<'a>(&self, database: usize, client: i64, keys: impl Iterator<Item = &'a Bytes>) {
        let mut tables = self.tables.lock();
        let Some(table) = tables.get_mut(&database) else { return };
        for key in keys {
            while table.bytes > MAX_BYTES
                && let Some(first) = table.keys.keys().next().cloned()
            {
                table.forget(&first, |_| false);
            }
            let readers = &mut table.keys.entry(key.clone()).or_default().readers;
            table.bytes += if readers.is_empty() { KEY_BYTES + key.len() } else { 0 };
            table.bytes += if readers.insert(client) { READER_BYTES } else { 0 };
        }
    }

    /// Invalidates a tracked key at the time at which the value that a client has read expires.
    pub(super) fn expire_at(&self, database: usize, key: &Bytes, at: Wall) {
        let mut tables = self.tables.lock();
        let Some(Table { keys, expiries, .. }) = tables.get_mut(&database) else { return };
        if let Some(tracked) = keys.get_mut(key).filter(|tracked| tracked.expires_at.is_none_or(|known| at < known)) {
            tracked.expires_at.replace(at).map(|later| expiries.remove(&(later, key.clone())));
            expiries.insert((at, key.clone()));
        }
    }

    /// Invalidates the keys that a client is about to write, so that it cannot read them from its cache afterwards.
    pub(super) fn invalidate_own<'a>(&self, database: usize, client: i64, keys: impl Iterator<Item = &'a Bytes>) {
        let tables = self.tables.lock();
        let Some((table, reader)) = tables.get(&database).and_then(|table| Some((table, table.readers.get(&client)?)))
        else {
            return;
        };
        let is_cached = |key: &&Bytes| table.keys.get(*key).is_some_and(|tracked| tracked.readers.contains(&client));
        keys.filter(is_cached).for_each(|key| reader.invalidate(Some(key)));
    }

    /// Counts a client once for each database in which it tracks keys.
    pub(super) fn client_count(&self) -> usize {
        self.tables.lock().values().map(|table| table.readers.len()).sum()
    }

    pub(super) fn key_count(&self) -> usize {
        self.tables.lock().values().map(|table| table.keys.len()).sum()
    }

    /// Disconnects a reader of broadcasts whose token has lost the right to read.
    fn may_stay(&self, Reader { client, prefixes, .. }: &Reader, bucket: &Bucket) -> bool {
        let security = self.node.security();
        let allows = |tokens: &Tokens| {
            let token = tokens.find(client.details().secret.as_deref(), || self.env.clock.wall());
            token.is_ok_and(|token| token.allows(Right::Read, bucket.as_str()))
        };
        let may_stay = prefixes.is_empty() || security.policy().tokens.as_ref().is_none_or(allows);
        if !may_stay {
            client.disconnect();
        }
        may_stay
    }

    async fn follow(self: Arc<Self>, database: usize, bucket: Bucket, cursor: String) {
        let mut cursor = Some(cursor);
        loop {
            let changes = self.node.invalidations(bucket.clone(), cursor.take(), POLL_WAIT).await.ok();
            {
                let mut tables = self.tables.lock();
                match tables.get_mut(&database).filter(|table| !table.readers.is_empty()) {
                    Some(table) => {
                        if changes.as_ref().is_none_or(|changes| changes.reset || !changes.keys.is_empty()) {
                            table.readers.retain(|_, reader| self.may_stay(reader, &bucket));
                        }
                        table.apply(changes.as_ref(), self.env.clock.wall());
                    }
                    None => return drop(tables.remove(&database)),
                }
            }
            cursor = changes.map(|changes| changes.cursor);
            if cursor.is_none() {
                self.env.clock.sleep(RETRY_DELAY).await;
            }
        }
    }
}
