//! Passes the entries that a fleet's member no longer owns to a new owner, so that a deploy keeps the caches warm.
//!
//! A key may be written while its entry is in transit, and that write may be evicted before the entry arrives. So every
//! member logs the keys that are written in a new layout. The receiver asks all of them, and drops the entries of those keys
//! and of the writes that the sender has missed. It stores the others as suspect (I-CACHE-HANDOFF).
//!
//! A listing cannot see the entries in transit, so it cancels their handoff. They would otherwise outlive a client's
//! deletion of all listed keys.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use prost::Message;

use super::catalog::{CacheBucket, Target};
use super::entry::Entry;
use super::messages::{CacheKey, CacheRecord, store_to_wire};
use super::state::Cache;
use crate::dynamo::peers::Caller;
use crate::platform::env::join::join_all;
use crate::platform::transport::messages::rpc::NamedRpc;
use crate::protocol::ring::Layout;
use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{Mono, StoreId, Token};

/// Time after which the remaining entries are dropped, which also bounds how long they exceed the cache's memory.
const MAX_HANDOFF_TIME: Duration = Duration::from_secs(10);
/// Time without an accepted batch after which a sender gives up.
const MAX_STALL: Duration = Duration::from_secs(3);
const RETRY_DELAY: Duration = Duration::from_millis(50);
const RPC_TIMEOUT: Duration = Duration::from_secs(2);
const BATCH_BYTES: usize = 512 << 10;
/// Time for which a member logs the writes in a new layout.
const LOG_TIME: Duration = Duration::from_secs(15);
/// Maximum number of keys in all logs, which take about 3 MiB.
const MAX_LOGGED_KEYS: usize = 1 << 17;

/// Offers entries to their new owner.
#[derive(Clone, PartialEq, Message)]
struct Offer {
    /// The layout up to which the sender has owned the keys.
    #[prost(uint64, tag = "1")]
    owned_in: u64,
    #[prost(message, repeated, tag = "2")]
    keys: Vec<CacheKey>,
    #[prost(message, repeated, tag = "3")]
    records: Vec<CacheRecord>,
}

impl NamedRpc for Offer {
    const NAME: &'static str = "cache.handoff";
    /// The sender may have left the layout already.
    const MEMBERS_ONLY: bool = false;
    /// `false` asks for another attempt.
    type Reply = bool;
}

/// Asks for the writes to some keys that their former owner may lack.
#[derive(Clone, PartialEq, Message)]
struct QueryWrites {
    #[prost(bytes = "vec", tag = "1")]
    former_owner: Vec<u8>,
    #[prost(uint64, tag = "2")]
    owned_in: u64,
    #[prost(fixed64, repeated, tag = "3")]
    tokens: Vec<u64>,
}

impl NamedRpc for QueryWrites {
    const NAME: &'static str = "cache.writes";
    type Reply = KnownWrites;
}

#[derive(Clone, PartialEq, Message)]
struct KnownWrites {
    /// For each key, the version below which a record is outdated. Empty if the member cannot tell.
    #[prost(uint64, repeated, tag = "1")]
    versions: Vec<u64>,
}

/// The keys that this node has seen written while it had one layout.
struct WriteLog {
    layout: Layout,
    began: Mono,
    tokens: BTreeSet<Token>,
}

#[derive(Default)]
pub(super) struct Handoff {
    logs: Mutex<BTreeMap<u64, WriteLog>>,
    /// The newest layout whose log was dropped. It changes only under the lock of `logs`.
    forgotten: AtomicU64,
    /// Held by a receiver from its last check until it has stored the entries.
    storing: Mutex<()>,
    running: AtomicUsize,
}

impl Handoff {
    pub(super) fn applies_to(bucket: &CacheBucket) -> bool {
        bucket.layout().fleet().is_some() && bucket.backing().is_none()
    }

    /// Returns whether an entry of this bucket may still arrive from a former owner.
    pub(super) fn is_expected(&self, bucket: &CacheBucket) -> bool {
        Self::applies_to(bucket) && bucket.layout().version() > self.forgotten.load(Ordering::Acquire)
    }

    /// Logs the key that is `written`, if any, and drops the logs that are too old or too large.
    pub(super) fn update_log(&self, bucket: &CacheBucket, written: Option<Token>, now: Mono) {
        if !self.is_expected(bucket) {
            return;
        }
        let mut logs = self.logs.lock();
        let layout = bucket.layout();
        let new_log = || WriteLog { layout: layout.clone(), began: now, tokens: BTreeSet::new() };
        logs.entry(layout.version()).or_insert_with(new_log).tokens.extend(written);
        let is_full = logs.values().map(|log| log.tokens.len()).sum::<usize>() > MAX_LOGGED_KEYS;
        if let Some(oldest) = logs.first_entry().filter(|oldest| is_full || now.since(oldest.get().began) >= LOG_TIME) {
            self.forgotten.fetch_max(oldest.remove_entry().0, Ordering::AcqRel);
        }
    }

    /// Drops the logs, so that no member accepts entries from earlier layouts. Returns whether any could still arrive.
    pub(super) fn cancel(&self, bucket: &CacheBucket) -> bool {
        if !Self::applies_to(bucket) {
            return false;
        }
        let version = bucket.layout().version();
        let _storing = self.storing.lock();
        let mut logs = self.logs.lock();
        logs.retain(|logged, _| *logged > version);
        self.forgotten.fetch_max(version, Ordering::AcqRel) < version
    }

    /// Returns for each key whether it was written in a layout after `owned_in`, or `None` if that is unknown.
    fn written_since(&self, owned_in: u64, tokens: &[u64], newest: &Layout) -> Option<Vec<bool>> {
        let logs = self.logs.lock();
        let later = || logs.values().filter(|log| log.layout.version() > owned_in);
        // An owner that has gone has taken its log along.
        let mut owners = later().flat_map(|log| log.layout.members()).filter(|member| member.weight > 0);
        let is_known = (self.forgotten.load(Ordering::Acquire)..newest.version()).contains(&owned_in)
            && owners.all(|owner| newest.member_by_store(owner.store).is_some());
        is_known.then(|| tokens.iter().map(|token| later().any(|log| log.tokens.contains(&Token(*token)))).collect())
    }
}

/// An entry that this node no longer owns.
pub(super) struct Departing {
    /// The entry's bucket in the last layout in which this node has kept it.
    pub(super) bucket: Arc<CacheBucket>,
    pub(super) key: Bytes,
    pub(super) entry: Arc<Entry>,
}

impl Departing {
    /// Prefers an owner that has gained the partition, because the others may have the entry.
    fn receiver(&self, cache: &Cache) -> Option<StoreId> {
        let current = cache.bucket(&self.bucket.name).filter(|current| current.namespace == self.bucket.namespace)?;
        let region = &self.bucket.region;
        let owners = current.owners(region, self.entry.partition).filter(|owner| *owner != cache.me);
        owners.min_by_key(|owner| self.bucket.owners(region, self.entry.partition).any(|former| former == *owner))
    }
}

pub(super) fn serve(cache: &Arc<Cache>) {
    cache.peers.register(Arc::clone(cache), |cache, caller, offer| async move {
        receive(&cache, &caller, offer).await.is_some()
    });
    cache.peers.register(Arc::clone(cache), |cache, caller, query: QueryWrites| async move {
        cache.layouts.catch_up_with_sender(&caller.hello, caller.newest_layout).await;
        known_writes(&cache, &query).unwrap_or_default()
    });
}

/// Returns the owners that a key has gained while a write to it was under way. They may have its former entry already.
pub(super) fn owners_gained_since(cache: &Cache, Target { bucket, partition, .. }: &Target) -> Vec<StoreId> {
    if !Handoff::applies_to(bucket) {
        return Vec::new();
    }
    let Some(current) = cache.bucket(&bucket.name) else { return Vec::new() };
    current
        .owners(&bucket.region, *partition)
        .filter(|owner| bucket.all_owners(*partition).all(|former| former != *owner))
        .collect()
}

/// Sends the entries in the background.
pub(super) fn start(cache: &Arc<Cache>, entries: Vec<Departing>) {
    let mut by_receiver: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for departing in entries {
        by_receiver.entry(departing.receiver(cache)).or_default().push(departing);
    }
    for mut entries in by_receiver.into_values() {
        let sender = Arc::clone(cache);
        cache.handoff.running.fetch_add(1, Ordering::AcqRel);
        cache.env.tasks.spawn(async move {
            // If the owners change again, the entries of one partition still go together.
            entries.sort_unstable_by_key(|departing| (departing.bucket.namespace, departing.entry.partition));
            let _timed_out = sender.env.timeout(MAX_HANDOFF_TIME, send(&sender, entries)).await;
            sender.handoff.running.fetch_sub(1, Ordering::AcqRel);
        });
    }
}

/// Waits until a member that has left has passed on its entries.
pub(super) async fn finish_handoff(cache: &Arc<Cache>) {
    cache.maintain();
    let has_finished = || cache.handoff.running.load(Ordering::Acquire) == 0;
    cache.env.no_deadline().wait_until(RETRY_DELAY, has_finished).await;
}

pub(super) async fn send(cache: &Cache, mut entries: Vec<Departing>) {
    let clock = &cache.env.clock;
    let mut accepted_at = clock.now();
    while let Some(last) = entries.last()
        && clock.now().since(accepted_at) < MAX_STALL
    {
        let Some(receiver) = last.receiver(cache) else {
            entries.pop();
            continue;
        };

        let mut offer = Offer { owned_in: last.bucket.layout().version(), ..Offer::default() };
        let mut bytes = 0;
        for Departing { bucket, key, entry } in
            entries.iter().rev().take_while(|next| next.receiver(cache) == Some(receiver))
        {
            let key = CacheKey { bucket: bucket.name.to_string(), key: key.clone(), namespace: bucket.namespace };
            bytes += key.encoded_len() + entry.record.encoded_len();
            if bytes > BATCH_BYTES && !offer.keys.is_empty() {
                break;
            }
            offer.keys.push(key);
            offer.records.push(entry.to_wire(clock.now()));
        }

        match cache.peers.call(receiver, &offer, RPC_TIMEOUT).await {
            Ok(true) => {
                entries.truncate(entries.len() - offer.keys.len());
                accepted_at = clock.now();
            }
            Ok(false) | Err(_) => clock.sleep(RETRY_DELAY).await,
        }
    }
}

/// Stores the entries that no member knows to be outdated. Returns `None` if the sender should try again.
async fn receive(cache: &Cache, caller: &Caller, Offer { owned_in, keys, records }: Offer) -> Option<()> {
    let arrived = cache.env.clock.now();
    let owned = |key: &CacheKey| cache.shared_target(key).filter(|target| target.bucket.is_owner(target.partition));
    let tokens = keys.iter().map(|key| Some(owned(key)?.token.0)).collect::<Option<_>>()?;
    let query = QueryWrites { former_owner: store_to_wire(caller.hello.store), owned_in, tokens };
    let calls: Vec<_> =
        cache.contact_peers().into_iter().map(|peer| cache.peers.call(peer, &query, RPC_TIMEOUT / 2)).collect();
    let mut replies = join_all(calls).await.into_iter().collect::<Result<Vec<_>, _>>().ok()?;
    let _storing = cache.handoff.storing.lock();
    replies.push(known_writes(cache, &query)?);
    let now = cache.env.clock.now();
    for (index, (key, mut record)) in keys.iter().zip(records).enumerate() {
        let target = owned(key)?;
        let outdated_below =
            replies.iter().try_fold(0, |latest, reply| Some(*reply.versions.get(index)?.max(&latest)))?;
        if record.version >= outdated_below && cache.table.needs_peers(&target, now) {
            record.age_ms = record.age_ms.saturating_add(crate::kv::millis(now.since(arrived)));
            cache.contacts.observe_clock(record.version);
            cache.table.adopt(&target, record);
        }
    }
    Some(())
}

fn known_writes(cache: &Cache, QueryWrites { former_owner, owned_in, tokens }: &QueryWrites) -> Option<KnownWrites> {
    let former_owner = StoreId::from_slice(former_owner)?;
    let written = cache.handoff.written_since(*owned_in, tokens, &cache.layouts.newest()?)?;
    let missed = cache.missed_writes();
    let watermark = missed.watermarks().find(|(owner, _)| *owner == former_owner).map_or(0, |(_, version)| version);
    let version = |(token, is_written): (&u64, bool)| {
        if is_written { u64::MAX } else { missed.version_of(Token(*token)).max(watermark) }
    };
    Some(KnownWrites { versions: tokens.iter().zip(written).map(version).collect() })
}
