//! Storage, propagation and updates of gossiped bucket settings.
//!
//! [`SettingsTable`] defines the merge rule. Settings are flushed before they are published or acknowledged. Each node
//! gossips the hash of its table and fetches the table of any peer with a different hash, so idle traffic does not
//! depend on the number of buckets.
//!
//! An update first reads from a majority of members, so its timestamp exceeds that of every acknowledged update
//! regardless of clock skew. It is sent to all members, and acknowledged once a majority and the other healthy members
//! have flushed it. Members that miss it catch up through gossip. A member counts toward either majority only once it
//! and this node have each other's layouts.
//!
//! Bounds: the table's size limit; one fetch and one flush at a time; one outstanding request per update and member,
//! retried until the update times out.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use bytes::Bytes;
use thiserror::Error;
use tokio::sync::{MutexGuard, mpsc, watch};
use tracing::{debug, warn};

use super::{GossipSnapshot, LayoutManager, LayoutSnapshot};
use crate::dynamo::peers::Peers;
use crate::dynamo::replica::{Replica, ReplicaError};
use crate::kv::admin::{BucketPolicy, BucketRules, BucketSpec, GossipedSettings, SettingsTable};
use crate::platform::env::{Bug, Env};
use crate::platform::storage::{StorageError, meta_keys};
use crate::platform::transport::messages::buckets::{BucketEntry, BucketTable};
use crate::platform::transport::messages::{RefusalCode, RefusalReply};
use crate::platform::transport::{Hello, RpcError};
use crate::protocol::ring::buckets::BUCKETS_MAX;
use crate::protocol::types::{Bucket, Mono, NodeId, Stamp, StoreId};

/// Timeout of one settings request to a member.
const RPC_TIMEOUT: Duration = Duration::from_secs(1);
/// Delay before retrying a failed settings update or fetch.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// The settings table with its cached hash.
#[derive(Debug, Default)]
struct HashedTable {
    table: SettingsTable,
    hash: [u8; 16],
    changed_at: Mono,
}

/// Manager of this node's copy of the gossiped bucket settings. Clones share state.
#[derive(Clone)]
pub(crate) struct BucketSettingsManager {
    inner: Arc<Inner>,
}

struct Inner {
    env: Env,
    replica: Replica,
    peers: Peers,
    manager: LayoutManager,
    current: ArcSwap<HashedTable>,
    /// Held during a flush, so updates are published in the order they reach the disk.
    flushing: tokio::sync::Mutex<()>,
}

/// An update that a majority has flushed.
pub(crate) struct FlushedUpdate {
    pub(crate) stamp: Stamp,
    /// The members that may lack it.
    pub(crate) missing: BTreeSet<StoreId>,
}

/// Decides from the members that have not answered whether to wait for more than a majority.
type NeedsMore<'a> = &'a (dyn Fn(&BTreeSet<StoreId>) -> bool + Sync);

/// Error from reading or updating gossiped bucket settings.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub(crate) enum SettingsUpdateError {
    /// This node is not a cluster member.
    #[error("this node has not joined a cluster or was removed from it; send the request to a member")]
    NotServing,
    /// No majority answered the initial read; nothing was changed.
    #[error(
        "cannot read the bucket settings: {answered} of {members} members answered in time, and {needed} are \
     needed; nothing was changed; retry when more members are up"
    )]
    TooFew {
        /// Number of members that answered.
        answered: usize,
        /// Size of a majority.
        needed: usize,
        /// Total number of members.
        members: usize,
    },
    /// The update is stored locally, but no majority acknowledged it in time.
    #[error(
        "only {answered} of {members} members stored the bucket settings in time, and {needed} are needed; the \
     update may still take effect; check the settings or retry"
    )]
    Unknown {
        /// Number of members that acknowledged the update.
        answered: usize,
        /// Size of a majority.
        needed: usize,
        /// Total number of members.
        members: usize,
    },
    /// The precondition on the current settings failed; nothing was changed.
    #[error(
        "another request changed the bucket settings concurrently; nothing was changed by this one; read them again \
     and retry"
    )]
    Changed,
    /// The local write failed.
    #[error("cannot store the bucket settings on this node: {0}")]
    Fault(#[from] ReplicaError),
}

/// Error from exchanging bucket settings with one member.
#[derive(Debug, Error)]
enum ExchangeError {
    #[error("{}", .0.detail())]
    Call(#[from] RpcError),
    #[error("the peer and this node have different layouts")]
    OtherLayout,
    #[error("the peer's settings table exceeds the maximum number of buckets")]
    TooManyBuckets,
    #[error(transparent)]
    Replica(#[from] ReplicaError),
}

impl std::fmt::Debug for BucketSettingsManager {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("BucketKeeper").field("table", &self.inner.current.load().table).finish_non_exhaustive()
    }
}

fn settings_key(bucket: &Bucket) -> Bytes {
    [meta_keys::BUCKET_SETTINGS, bucket.as_str().as_bytes()].concat().into()
}

impl BucketSettingsManager {
    /// Loads the bucket settings from the data directory.
    pub(crate) fn load(
        env: &Env,
        replica: Replica,
        peers: Peers,
        manager: LayoutManager,
    ) -> Result<Self, StorageError> {
        let mut table = SettingsTable::default();
        for entry in meta_keys::scan(replica.storage().as_ref(), meta_keys::BUCKET_SETTINGS) {
            let (key, value) = entry?;
            let bucket = std::str::from_utf8(&key[meta_keys::BUCKET_SETTINGS.len()..])
                .ok()
                .and_then(|name| Bucket::new(name).ok());
            // Undecodable entries are skipped and later fetched from peers.
            if let (Some(bucket), Some(settings)) = (bucket, GossipedSettings::decode(&value)) {
                table.merge(&bucket, &settings);
            }
        }

        let current = ArcSwap::from_pointee(HashedTable { hash: table.hash(), table, changed_at: env.clock.now() });
        let flushing = tokio::sync::Mutex::default();
        let inner = Inner { env: env.clone(), replica, peers, manager, current, flushing };
        Ok(Self { inner: Arc::new(inner) })
    }

    /// Returns the rules of the bucket with this id. Each request calls this.
    #[must_use]
    pub(crate) fn rules(&self, bucket: &Bucket, id: u64, defaults: BucketRules) -> BucketRules {
        self.inner.current.load().table.policy(bucket, id).map_or(defaults, |policy| policy.over(defaults))
    }

    /// Returns the policy of the bucket with this id, which is empty if this node has none.
    #[must_use]
    pub(crate) fn policy(&self, bucket: &Bucket, id: u64) -> Arc<BucketPolicy> {
        self.inner.current.load().table.policy(bucket, id).cloned().unwrap_or_default()
    }

    /// Returns the stored settings of the bucket with this id, if any.
    #[must_use]
    pub(crate) fn settings(&self, bucket: &Bucket, id: u64) -> Option<GossipedSettings> {
        self.inner.current.load().table.get(bucket).filter(|settings| settings.id() == id).cloned()
    }

    pub(crate) fn has_settings(&self, bucket: &Bucket, id: u64) -> bool {
        self.inner.current.load().table.get(bucket).is_some_and(|settings| settings.id() == id)
    }

    /// Returns the table hash that this node advertises in gossip.
    #[must_use]
    pub(crate) fn hash(&self) -> String {
        format!("{:032x}", u128::from_be_bytes(self.inner.current.load().hash))
    }

    /// Returns the time at which this node loaded or last changed its table.
    pub(crate) fn changed_at(&self) -> Mono {
        self.inner.current.load().changed_at
    }

    pub(crate) fn table_hash(&self) -> [u8; 16] {
        self.inner.current.load().hash
    }

    /// Merges and flushes `entries`, and prunes the settings of deleted buckets.
    async fn merge_entries(&self, entries: Vec<(Bucket, GossipedSettings)>) -> Result<(), ReplicaError> {
        let lock = self.inner.flushing.lock().await;
        self.merge_entries_locked(entries, &lock).await
    }

    async fn merge_entries_locked(
        &self,
        entries: Vec<(Bucket, GossipedSettings)>,
        _lock: &MutexGuard<'_, ()>,
    ) -> Result<(), ReplicaError> {
        let inner = &self.inner;
        let mut table = inner.current.load().table.clone();
        let before = table.hash();
        let newest = inner.manager.newest();
        let prune = |table: &mut SettingsTable| newest.as_ref().map_or_else(Vec::new, |layout| table.prune(layout));

        // A deleted bucket must not fill the table for its successor.
        let mut gone = prune(&mut table);
        let mut merged = BTreeSet::new();
        for (bucket, settings) in entries {
            if table.merge(&bucket, &settings) {
                merged.insert(bucket);
            }
        }
        gone.extend(prune(&mut table));
        gone.retain(|bucket| table.get(bucket).is_none());
        if table.hash() == before {
            return Ok(());
        }

        let records = merged.iter().filter_map(|bucket| Some((settings_key(bucket), table.get(bucket)?.encode())));
        let records: Vec<_> = records.collect();
        if !records.is_empty() {
            inner.replica.persist_meta(records).await?;
        }

        inner.current.store(Arc::new(HashedTable { hash: table.hash(), table, changed_at: inner.env.clock.now() }));
        inner.replica.upkeep().delete_meta(gone.iter().map(settings_key).collect()).await
    }

    /// Merges a member's entries, and replies with the local table if the hashes differ.
    pub(super) async fn handle_exchange(
        &self,
        from: &Hello,
        newest_layout: u64,
        theirs: BucketTable,
    ) -> Result<BucketTable, RefusalReply> {
        self.inner.manager.catch_up_with_sender(from, newest_layout).await;
        let is_member = |snapshot: &Arc<LayoutSnapshot>| {
            let is_known =
                snapshot.chain.member(from.store).is_some() || self.inner.peers.guests().contains(from.store);
            is_known && !snapshot.is_removed(from.store)
        };
        if !self.inner.manager.borrow_snapshot().as_ref().is_some_and(is_member) {
            let detail = "bucket settings are only exchanged between cluster members";
            return Err(RefusalReply::new(RefusalCode::NotOwner, detail));
        }

        let Some(entries) = decode_table(&theirs) else {
            return Err(RefusalReply::malformed("the settings table exceeds the maximum number of buckets"));
        };
        self.merge_entries(entries).await?;

        let current = self.inner.current.load();
        Ok(table_reply(&current.table, current.hash, &theirs.hash))
    }

    /// Sends `entries` to a member and merges the entries in its reply. Returns the member's newest layout version.
    async fn exchange_with(
        &self,
        store: StoreId,
        entries: &[(Bucket, GossipedSettings)],
    ) -> Result<u64, ExchangeError> {
        let hash = self.inner.current.load().hash;
        let request = encode_table(hash, entries.iter().map(|(bucket, settings)| (bucket, settings)));
        let answer = self.inner.peers.call_for_answer(store, &request, RPC_TIMEOUT).await.map_err(RpcError::from)?;

        self.merge_entries(decode_table(&answer.reply?).ok_or(ExchangeError::TooManyBuckets)?).await?;
        Ok(answer.newest_layout)
    }

    /// Fetches a member's settings and layouts, and returns whether that succeeded.
    pub(crate) async fn fetch_from(&self, store: StoreId) -> bool {
        self.sync_with(store, &[]).await.is_ok()
    }

    /// Like [`Self::exchange_with`], but fails unless each side then has the layouts that the other had.
    async fn sync_with(&self, store: StoreId, entries: &[(Bucket, GossipedSettings)]) -> Result<(), ExchangeError> {
        let manager = &self.inner.manager;
        let ours = manager.newest_version();
        let theirs = self.exchange_with(store, entries).await?;
        if self.inner.env.buggify.injects(Bug::ChangeInStaleLayout) {
            return Ok(());
        }

        if theirs > manager.newest_version() {
            manager.catch_up(store, theirs).await.map_err(|_| ExchangeError::OtherLayout)?;
        }
        if (ours..=manager.newest_version()).contains(&theirs) { Ok(()) } else { Err(ExchangeError::OtherLayout) }
    }

    /// Repeats [`Self::sync_with`] until `deadline`, and returns whether it succeeded.
    async fn sync_until(&self, store: StoreId, entries: &[(Bucket, GossipedSettings)], deadline: Mono) -> bool {
        let delay_after = |reason: &ExchangeError, _| {
            debug!(%store, why = reason.to_string(), "failed to send bucket settings to a member");
            Some(RETRY_DELAY)
        };
        self.inner.env.deadline(deadline).retry(|| self.sync_with(store, entries), delay_after).await.is_ok()
    }

    /// Sends `entries` to all members, and returns those that have not answered. Waits for a majority, and then briefly
    /// for others while `needs_more` holds. Requests are retried in the background until `deadline`.
    async fn send_to_members(
        &self,
        entries: &[(Bucket, GossipedSettings)],
        needs_more: NeedsMore<'_>,
        deadline: Mono,
    ) -> Result<BTreeSet<StoreId>, SettingsUpdateError> {
        let env = &self.inner.env;
        let mut answered = BTreeSet::from([self.inner.replica.identity().store()]);
        let mut asked = answered.clone();
        let (acks, mut received) = mpsc::unbounded_channel();
        let mut pending = 0;
        let mut wait_until = deadline;
        loop {
            // A reply can bring a layout with other members.
            let snapshot = self.inner.manager.member_snapshot().ok_or(SettingsUpdateError::NotServing)?;
            let missing: BTreeSet<_> = snapshot.member_stores().filter(|store| !answered.contains(store)).collect();
            for store in missing.iter().copied().filter(|store| asked.insert(*store)) {
                let this = self.clone();
                let entries = entries.to_vec();
                let acks = acks.clone();
                pending += 1;
                // Spawned, so slow members still get the update after the caller has returned.
                env.tasks.spawn(async move {
                    let _ = acks.send(this.sync_until(store, &entries, deadline).await.then_some(store));
                });
            }

            let majority = check_majority(&snapshot, &|store| answered.contains(&store));
            let now = env.clock.now();
            if pending == 0 || now >= wait_until || majority.is_ok() && !needs_more(&missing) {
                return majority.map(|()| missing);
            }
            if majority.is_ok() {
                wait_until = wait_until.min(now + RPC_TIMEOUT.min(deadline.since(now) / 2));
            }
            if let Ok(Some(store)) = env.timeout(wait_until.since(now), received.recv()).await {
                answered.extend(store);
                pending -= 1;
            }
        }
    }

    /// Returns whether enough members are up for [`Self::read_from_majority`].
    pub(crate) fn is_majority_up(&self) -> bool {
        let up = self.inner.peers.up();
        let snapshot = self.inner.manager.snapshot();
        snapshot.is_some_and(|it| check_majority(&it, &|store| store == it.me || up.is_up(store)).is_ok())
    }

    /// Reads the settings and layouts from a majority of members, so that this node has every acknowledged update.
    pub(crate) async fn read_from_majority(&self, timeout: Duration) -> Result<(), SettingsUpdateError> {
        self.read_while(&|_| false, timeout).await.map(drop)
    }

    /// Like [`Self::read_from_majority`], but may wait for more members. Returns those that have not answered.
    pub(crate) async fn read_while(
        &self,
        needs_more: NeedsMore<'_>,
        timeout: Duration,
    ) -> Result<BTreeSet<StoreId>, SettingsUpdateError> {
        self.send_to_members(&[], needs_more, self.inner.env.clock.now() + timeout).await
    }

    /// Updates a bucket's gossiped settings and waits until a majority has flushed them. Call
    /// [`Self::read_from_majority`] first.
    ///
    /// The update is written even if the local values are equal, because it must supersede any earlier update that
    /// timed out and has not arrived here yet. `precondition` checks the current settings, atomically with the local
    /// write.
    pub(crate) async fn change(
        &self,
        bucket: &Bucket,
        id: u64,
        policy: &BucketPolicy,
        request: &BucketSpec,
        precondition: impl Fn(Option<&GossipedSettings>) -> bool + Send,
        timeout: Duration,
    ) -> Result<FlushedUpdate, SettingsUpdateError> {
        let inner = &self.inner;
        let deadline = inner.env.clock.now() + timeout;
        let author = inner.replica.identity().node();

        let lock = inner.flushing.lock().await;
        let before = self.settings(bucket, id);
        if !precondition(before.as_ref()) {
            return Err(SettingsUpdateError::Changed);
        }

        let before = before.map_or(Stamp::default(), |settings| settings.stamp());
        let stamp = Stamp::at(inner.peers.clock().now().estimate()).max(before.next());
        let entry = (bucket.clone(), GossipedSettings::new(id, stamp, author, policy, request));
        self.merge_entries_locked(vec![entry.clone()], &lock).await?;
        drop(lock);

        let has_healthy_member = |missing: &BTreeSet<StoreId>| {
            let up = inner.peers.up();
            missing.iter().any(|store| up.has_working_disk(*store) && up.accepts_writes(*store, false))
        };
        match self.send_to_members(&[entry], &has_healthy_member, deadline).await {
            Err(SettingsUpdateError::TooFew { answered, needed, members }) => {
                Err(SettingsUpdateError::Unknown { answered, needed, members })
            }
            sent => sent.map(|missing| FlushedUpdate { stamp, missing }),
        }
    }

    /// Starts a task that fetches the table of any peer advertising a different hash. `gossip` returns the gossip
    /// snapshot, and `news` signals changes to it.
    pub(crate) fn start_sync(
        &self,
        gossip: impl Fn() -> Arc<GossipSnapshot> + Send + 'static,
        news: watch::Receiver<u64>,
    ) {
        self.inner.env.tasks.spawn(self.clone().run_sync(gossip, news));
    }

    async fn run_sync(self, gossip: impl Fn() -> Arc<GossipSnapshot>, mut news: watch::Receiver<u64>) {
        let Inner { env, peers, manager, .. } = &*self.inner;
        let mut layouts = manager.changes();
        // The peer's and the local hash after the last fetch. Refetching is useless until one changes.
        let mut settled: BTreeMap<NodeId, (String, String)> = BTreeMap::new();
        loop {
            layouts.mark_unchanged();
            news.mark_unchanged();
            if let Err(error) = self.merge_entries(Vec::new()).await {
                warn!(fault = %error, "failed to prune the settings of deleted buckets");
            }

            let mut has_failed = false;
            let mut awaits_peer = false;
            let mut liveness = peers.watch();
            let snapshot = gossip();
            settled.retain(|node, _| snapshot.nodes.contains_key(node));
            for (node, entry) in &snapshot.nodes {
                let (Some(theirs), Some(store)) = (entry.said.buckets.clone(), entry.said.store) else { continue };
                let pair = (theirs, self.hash());
                if pair.0 == pair.1 || settled.get(node) == Some(&pair) {
                    continue;
                }
                if !peers.up().is_up(store) {
                    awaits_peer = true;
                    continue;
                }

                match self.exchange_with(store, &[]).await {
                    Ok(_) => drop(settled.insert(*node, (pair.0, self.hash()))),
                    Err(reason) => {
                        debug!(%store, why = reason.to_string(), "failed to fetch bucket settings; retrying");
                        has_failed = true;
                    }
                }
            }

            tokio::select! {
                biased;
                changed = news.changed() => if changed.is_err() { return },
                _ = layouts.changed() => {}
                _ = liveness.changed(), if awaits_peer => {}
                () = env.clock.sleep(RETRY_DELAY), if has_failed => {}
            }
        }
    }
}

/// Checks that a majority of the members `counts`. Joiners may have no settings yet, so the others need one too.
fn check_majority(snapshot: &LayoutSnapshot, counts: &dyn Fn(StoreId) -> bool) -> Result<(), SettingsUpdateError> {
    for layout in [snapshot.newest(), &snapshot.chain.live()[0]] {
        let stores = snapshot.newest().active_members().map(|member| member.store);
        let is_active = |store: &StoreId| layout.member_by_store(*store).is_some() && !layout.awaits_partitions(*store);
        let stores: Vec<_> = stores.filter(is_active).collect();
        let members = stores.len();
        let needed = members / 2 + 1;
        let answered = stores.into_iter().filter(|store| counts(*store)).count();
        if answered < needed.min(members) {
            return Err(SettingsUpdateError::TooFew { answered, needed, members });
        }
    }
    Ok(())
}

/// Builds the wire message for `entries`.
fn encode_table<'a>(
    hash: [u8; 16],
    entries: impl IntoIterator<Item = (&'a Bucket, &'a GossipedSettings)>,
) -> BucketTable {
    let entry = |(bucket, settings): (&Bucket, &GossipedSettings)| BucketEntry {
        bucket: bucket.as_str().to_owned(),
        settings: settings.encode(),
    };
    BucketTable { hash: Bytes::copy_from_slice(&hash), entries: entries.into_iter().map(entry).collect() }
}

/// Builds a reply with the whole table, or with no entries if the peer's hash matches.
fn table_reply(table: &SettingsTable, hash: [u8; 16], theirs: &Bytes) -> BucketTable {
    if theirs[..] == hash { encode_table(hash, None) } else { encode_table(hash, table.iter()) }
}

/// Decodes a table message, skipping invalid entries. Returns `None` if it exceeds [`BUCKETS_MAX`].
fn decode_table(message: &BucketTable) -> Option<Vec<(Bucket, GossipedSettings)>> {
    let entry =
        |entry: &BucketEntry| Some((Bucket::new(&entry.bucket).ok()?, GossipedSettings::decode(&entry.settings)?));
    (message.entries.len() <= BUCKETS_MAX).then(|| message.entries.iter().filter_map(entry).collect())
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;

    #[test]
    fn table_is_sent_only_if_hashes_differ_and_round_trips() {
        let mut table = SettingsTable::default();
        let values = BucketPolicy { max_siblings: Some(2), ..BucketPolicy::default() };
        let settings =
            |stamp| GossipedSettings::new(3, Stamp(stamp), NodeId::from_bits(1), &values, &BucketSpec::default());
        let a = Bucket::new("a").unwrap();
        let b = Bucket::new("b").unwrap();
        assert!(table.merge(&a, &settings(1)) && table.merge(&b, &settings(2)));
        let hash = table.hash();
        assert_eq!(table_reply(&table, hash, &Bytes::copy_from_slice(&hash)).entries, []);
        let message = table_reply(&table, hash, &Bytes::from_static(b"another"));
        assert_eq!(BucketTable::decode(&message.encode_to_vec()[..]).unwrap(), message);
        assert_eq!(decode_table(&message), Some(vec![(a, settings(1)), (b, settings(2))]));
    }

    #[test]
    fn decoding_skips_invalid_entries_and_rejects_oversized_tables() {
        let odd = |bucket: &str| BucketEntry { bucket: bucket.into(), settings: Bytes::from_static(b"short") };
        let table = BucketTable { hash: Bytes::new(), entries: vec![odd("a/b"), odd("b")] };
        assert_eq!(decode_table(&table), Some(Vec::new()));
        let much = BucketTable { hash: Bytes::new(), entries: vec![odd("b"); BUCKETS_MAX + 1] };
        assert_eq!(decode_table(&much), None);
    }
}
