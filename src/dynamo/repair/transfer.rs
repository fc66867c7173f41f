//! Transfers: copies each partition gained in a layout change from the replica that gives it up, or else from
//! all old owners.
//!
//! `ring::sync` determines what is missing. This worker copies it page by page and persists checkpoints, so a restart
//! resumes. A source is read only after it has acknowledged the layout, as its pages confirm; its later writes arrive
//! by normal replication. When nothing is missing, the layout manager claims the layout
//! ([`View::may_claim`](crate::protocol::ring::View)).
//!
//! Each page carries the source's sealed GC epoch. A node that detects its own rollback from it discards its copy
//! first, because importing the GC state would hide the rollback. Pages are checksummed in transit, and records are
//! merged in bulk or ingested as table files, with the checks of any other merge.
//!
//! Flushes dominate the cost of small partitions. There is one per non-final page and one per group of finished
//! transfers; each persists progress together with the data merged before it.
//!
//! A partition's sources are read one at a time, so that the later ones send only what differs. Two at once would both
//! send every object, and the table files of one would make the other discard its own.
//!
//! Limits: four transfers at a time, each with one page of up to 1 MiB in flight, and a shared byte rate. A
//! transfer rests after each page (see `pacer`). Neither the rate nor the rests apply while a member of a fleet is
//! stopping. A failed transfer waits for the next round, and low disk space ends the round. Degraded sources are read
//! last.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::sync::mpsc;
use tracing::{debug, info};

use super::failures::Failures;
use super::pacer::Priority;
use super::rate::RateLimiter;
use super::recovery::merge_requests;
use super::worker::{Worker, WorkerRegistry};
use crate::dynamo::cluster::{LayoutManager, LayoutSnapshot, NodeContext, resume_key};
use crate::dynamo::peers::{Peers, Rank};
use crate::dynamo::replica::{
    Inventory, MergeCause, PageLoader, Pages, Replica, ReplicaError, bucket_of, end_of_bucket,
};
use crate::platform::env::{Bug, Env};
use crate::platform::metrics::Metrics;
use crate::platform::storage::Keyspace;
use crate::platform::transport::messages::{Fetch, Page, PageEntry};
use crate::protocol::gc::{Epoch, GcStateTransfer};
use crate::protocol::ring::live::replicas_of;
use crate::protocol::ring::sync::PendingTransfer;
use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{Bucket, Mono, PartitionId, StoreId};

/// Time after which a transfer that waits for room in the storage queue looks for a pause or a newer layout.
const OVERLOAD_LIMIT: Duration = Duration::from_millis(100);
const RPC_TIMEOUT: Duration = Duration::from_secs(5);
const PAGE: u32 = 1 << 20;
/// The size of a page on a busy cluster. Clients' writes wait while a storage thread reads or merges one.
const SMALL_PAGE: u32 = 256 << 10;
/// A page below this size earns only a part of the rest, because its time is mostly the round trip.
const FULL_REST_BYTES: u32 = 16 << 10;
const MAX_CONCURRENT_TRANSFERS: usize = 4;
/// Maximum interval between rounds while transfers remain.
const ROUND: Duration = Duration::from_millis(500);
/// Delay after a round that ran out of disk space.
const LOW_DISK_DELAY: Duration = Duration::from_secs(5);

/// Progress of the partition transfers for the newest layout.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Progress {
    /// The layout version that the transfers are for.
    pub layout: u64,
    /// Total number of (partition, source) transfers.
    pub total: u64,
    /// Number of finished transfers.
    pub done: u64,
    /// Objects merged.
    pub objects: u64,
    /// Total size of the merged records.
    pub bytes: u64,
    /// Start time of the transfers; `None` once all have finished.
    pub began: Option<Mono>,
    /// The most recent transfer error.
    pub trouble: Option<String>,
}

/// A cloneable handle to the partition transfer worker.
#[derive(Clone)]
pub struct Transfers {
    inner: Arc<Inner>,
}

struct Inner {
    env: Env,
    replica: Replica,
    peers: Peers,
    layout_manager: LayoutManager,
    metrics: Arc<Metrics>,
    window: Duration,
    rate: RateLimiter,
    worker: Worker,
    progress: Mutex<Progress>,
}

/// The reason a transfer stopped.
#[derive(Debug)]
enum TransferError {
    /// The source has not acknowledged the layout or is unsynced, or a newer layout exists.
    NotYet,
    /// Free disk space is too far below the reserve.
    NoRoom,
    /// The cause, which is reported together with the source's name.
    Failed(String),
}

impl TransferError {
    fn failed(cause: impl ToString) -> Self {
        Self::Failed(cause.to_string())
    }
}

impl std::fmt::Debug for Transfers {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Transfers").field(&*self.inner.progress.lock()).finish()
    }
}

impl Transfers {
    /// Starts the transfer worker, limited to `rate` bytes per second (0 is unlimited).
    #[must_use]
    pub(crate) fn spawn(context: &NodeContext, registry: &WorkerRegistry, window: Duration, rate: u64) -> Self {
        let NodeContext { env, replica, peers, layout_manager, metrics } = context.clone();
        let description = "Copies partitions gained in a layout change from their previous replicas.";
        let worker = registry.register("transfers", description, Some(rate));
        let rate = RateLimiter::new(&env, &worker, |rate| rate.max(u64::from(PAGE)));
        let progress = Mutex::default();
        let inner = Inner { env, replica, peers, layout_manager, metrics, window, rate, worker, progress };
        let this = Self { inner: Arc::new(inner) };
        context.env.tasks.spawn(this.clone().run());
        this
    }

    /// Returns the current transfer progress.
    #[must_use]
    pub fn now(&self) -> Progress {
        self.inner.progress.lock().clone()
    }

    async fn run(self) {
        let Inner { env, layout_manager, worker, .. } = &*self.inner;
        let mut changes = layout_manager.changes();
        let mut signal = worker.run_signal();
        let mut run = None;
        loop {
            layout_manager.transfer_activity().hold_back(worker.wait_if_paused()).await;
            changes.mark_unchanged();
            if run.is_none() && self.has_pending_transfers() {
                run = Some(worker.begin());
            }

            let retry_delay = self.round().await;
            if retry_delay.is_none() {
                run = None;
            }
            // With no transfers left, only a layout change brings new work.
            let retry_delay = retry_delay.unwrap_or(Duration::from_secs(60));
            tokio::select! {
                biased;
                changed = changes.changed() => if changed.is_err() { return },
                () = signal.triggered() => {}
                () = env.clock.sleep(retry_delay) => {}
            }
        }
    }

    fn has_pending_transfers(&self) -> bool {
        self.inner
            .layout_manager
            .member_snapshot()
            .is_some_and(|snapshot| !snapshot.view().pending_transfers(&snapshot.merged).is_empty())
    }

    /// Runs all transfers whose sources are ready. Returns the delay until the next round, or `None` if none was
    /// pending.
    async fn round(&self) -> Option<Duration> {
        let Inner { layout_manager, metrics, env, .. } = &*self.inner;
        let snapshot = layout_manager.member_snapshot()?;
        let view = snapshot.view();
        let layout = snapshot.newest().version();
        let mut gains = view.pending_transfers(&snapshot.merged);
        metrics.layout.gains_left.set(i64::try_from(gains.len()).unwrap_or(i64::MAX));
        let left: u64 = gains.iter().map(|gain| gain.sources.len() as u64).sum();

        {
            let mut progress = self.inner.progress.lock();
            if progress.layout < snapshot.chain.placed_since() {
                *progress = Progress { total: left, began: Some(env.clock.now()), ..Progress::default() };
            }
            progress.layout = layout;
            progress.total = progress.total.max(left);
            progress.done = progress.total - left;
            if left > 0 {
                self.inner.worker.progress(progress.done, progress.total);
            }
        }

        if gains.is_empty() {
            let mut progress = self.inner.progress.lock();
            if progress.began.take().is_some() && progress.total > 0 {
                let Progress { layout, objects, bytes, .. } = *progress;
                info!(layout, objects, bytes, "finished all partition transfers for the layout");
            }
            return None;
        }

        let ready = |source: &StoreId| {
            self.is_source_ready(snapshot.trackers.of(*source).ack, layout) && self.inner.peers.up().is_up(*source)
        };
        // A source's release decides whether it is the only one, so wait for the gossip of each.
        gains.retain(|gain| gain.sources.iter().all(|source| view.confirmations_of(*source).is_some()));
        let mut jobs = schedule_transfers(&gains);
        if snapshot.newest().fleet().is_some() {
            let leaving = snapshot.newest().leaving().map(|member| member.store).collect();
            jobs = majorities_first(jobs, &leaving, snapshot.newest().spec().default_bucket.n.into());
        }
        let mut jobs: VecDeque<(PartitionId, StoreId)> = jobs.into_iter().filter(|(_, source)| ready(source)).collect();

        // The queue holds at most the round's jobs.
        let (finished, mut unrecorded) = mpsc::unbounded_channel();
        let copy = async move {
            let mut failures = Failures::default();
            let mut again = ROUND;
            let mut running = FuturesUnordered::new();
            let mut copying = BTreeSet::new();
            loop {
                // Choose each job when a slot is free, because a source can become degraded during the round.
                let is_degraded = |source| self.inner.peers.up().rank(source) == Rank::Degraded;
                while running.len() < MAX_CONCURRENT_TRANSFERS
                    && let Some((partition, source)) = take_next_transfer(&mut jobs, &copying, is_degraded)
                {
                    copying.insert(partition);
                    running.push(async move { (partition, source, self.copy(partition, source, layout).await) });
                }

                let Some((partition, source, ended)) = running.next().await else { break };
                copying.remove(&partition);
                match ended {
                    Ok(resumable) => _ = finished.send((partition, source, resumable)),
                    Err(error) => {
                        if matches!(error, TransferError::NoRoom) {
                            again = LOW_DISK_DELAY;
                        }
                        self.record_failure(partition, source, layout, error, &mut failures);
                    }
                }
                // The remaining transfers would also lack space, or are for an outdated layout.
                if again == LOW_DISK_DELAY || layout_manager.newest_version() != layout {
                    break;
                }
            }
            failures.log("partition transfers failed; will retry");
            again
        };

        // Copying continues during each flush, and the next one covers all that finished meanwhile.
        let record = async {
            let mut failures = Failures::default();
            let mut whole = Vec::new();
            while unrecorded.recv_many(&mut whole, usize::MAX).await > 0 {
                self.record_completed(std::mem::take(&mut whole), layout, &mut failures).await;
            }
            failures.log("cannot record finished partition transfers; will retry");
        };
        Some(futures_util::future::join(copy, record).await.0)
    }

    /// Durably records finished transfers and deletes their checkpoints. Each flag indicates whether a checkpoint
    /// exists.
    async fn record_completed(&self, whole: Vec<(PartitionId, StoreId, bool)>, layout: u64, failures: &mut Failures) {
        let Inner { replica, layout_manager, metrics, .. } = &*self.inner;
        let pairs: Vec<(PartitionId, StoreId)> =
            whole.iter().map(|(partition, source, _)| (*partition, *source)).collect();
        let resumable = whole.iter().filter(|(.., resumable)| *resumable);
        let points = resumable.map(|(partition, source, _)| resume_key(*partition, *source)).collect();

        let remembered = match layout_manager.record_transfers(&pairs, layout).await {
            Ok(true) => replica.upkeep().delete_meta(points).await,
            Ok(false) => {
                let stopped = |(at, from)| self.record_failure(at, from, layout, TransferError::NotYet, failures);
                return pairs.into_iter().for_each(stopped);
            }
            Err(error) => Err(error),
        };

        for (partition, source) in pairs {
            match &remembered {
                Ok(()) => {
                    let mut progress = self.inner.progress.lock();
                    progress.done += 1;
                    self.inner.worker.progress(progress.done, progress.total);
                    drop(progress);
                    metrics.layout.transfers.inc();
                    debug!(%partition, %source, layout, "finished a partition transfer");
                }
                Err(error) => self.record_failure(partition, source, layout, TransferError::failed(error), failures),
            }
        }
    }

    fn record_failure(
        &self,
        partition: PartitionId,
        source: StoreId,
        layout: u64,
        stopped: TransferError,
        failures: &mut Failures,
    ) {
        let reason = match stopped {
            TransferError::NotYet => {
                debug!(%partition, %source, layout, "transfer postponed: the source is not ready or the layout changed");
                return;
            }
            TransferError::NoRoom => ReplicaError::NoRoom.to_string(),
            TransferError::Failed(cause) => {
                format!("transfer from {}: {cause}", self.inner.layout_manager.name(source))
            }
        };

        self.inner.metrics.layout.transfer_failures.inc();
        self.inner.worker.record_error(reason.clone());
        self.inner.progress.lock().trouble = Some(reason.clone());
        failures.add(partition, reason);
    }

    /// Returns whether a source has acknowledged `layout` and may be copied from.
    fn is_source_ready(&self, acked: u64, layout: u64) -> bool {
        acked >= layout || self.inner.env.buggify.injects(Bug::TransferBeforeLayoutAck)
    }

    /// Copies a partition from one source, saving checkpoints but not completion. Returns whether a checkpoint is left
    /// to delete.
    async fn copy(&self, partition: PartitionId, source: StoreId, layout: u64) -> Result<bool, TransferError> {
        let Inner { replica, layout_manager, env, .. } = &*self.inner;
        let activity = layout_manager.transfer_activity();

        // Resume from this placement's checkpoint, if any.
        let since = layout_manager.snapshot().map_or(layout, |snapshot| snapshot.chain.placed_since());
        let mut after = self
            .load_checkpoint(&resume_key(partition, source))
            .filter(|(_, candidate)| (since..=layout).contains(candidate))
            .map(|(after, _)| after)
            .unwrap_or_default();
        let mut checkpoint = after.clone();
        let mut loader = PageLoader::new(replica);

        loop {
            // Pause before taking the guard, so that a paused worker does not delay newer layouts.
            activity.hold_back(self.inner.worker.wait_if_paused()).await;
            replica.recovery().wait_for_compaction().await;
            let began = env.clock.now();
            // Register as in flight, which delays acknowledging newer layouts.
            let guard = layout_manager.in_flight().take();
            if layout_manager.newest_version() != layout {
                // A newer layout may need different transfers.
                return Err(TransferError::NotYet);
            }

            let is_paced = !self.is_awaited_by_a_stop();
            let max_bytes = if is_paced && self.inner.worker.is_yielding() { SMALL_PAGE } else { PAGE };
            // A run has few local keys, so most of an inventory would lie beyond the page.
            let (inventory, scanned_bytes) = if loader.is_staging() {
                (Inventory::default(), 0)
            } else {
                let scan = || replica.recovery().inventory(partition, after.clone(), max_bytes as usize);
                match replica.retry_for(OVERLOAD_LIMIT, scan).await {
                    Err(ReplicaError::Overloaded) => continue,
                    scanned => scanned.map_err(TransferError::failed)?,
                }
            };

            let fetch = Fetch { partition: partition.0, after: after.clone(), max_bytes, held: inventory.encode() };
            let page = self.inner.peers.call(source, &fetch, RPC_TIMEOUT).await;
            let page = page.map_err(|error| TransferError::Failed(error.detail()))?;

            let bytes: u64 = page.entries.iter().map(|entry| entry.record.len() as u64).sum();
            let next = self.apply_page(&mut loader, partition, source, layout, after.is_empty(), page).await;
            drop(guard);

            let charged = if is_paced { bytes + scanned_bytes as u64 } else { 0 };
            let weight = charged.min(FULL_REST_BYTES.into()) as u32;
            let worked = env.clock.now().since(began) * weight / FULL_REST_BYTES;
            // Throttle after releasing the guard. Charge for every page, including the last (often the only one) and
            // failed ones, and for inventory objects, which both sides read.
            let pace = self.inner.rate.pace(charged);
            if next.is_ok() {
                activity.count_page();
                activity.hold_back(pace).await;
            } else {
                pace.await;
            }
            self.inner.worker.rest(Priority::Bulk, worked).await;

            after = match next? {
                (Pages::Discarded, _) => checkpoint.clone(),
                (_, None) => return Ok(!after.is_empty()),
                (Pages::Staged, Some(next)) => next,
                (Pages::Stored, Some(next)) => {
                    checkpoint = next.clone();
                    next
                }
            };
        }
    }

    /// Returns whether a member of a fleet is stopping. It is killed unless the transfers finish in time, including those of
    /// an earlier change, which its own must wait for.
    fn is_awaited_by_a_stop(&self) -> bool {
        let Inner { layout_manager, peers, .. } = &*self.inner;
        let Some(newest) = layout_manager.newest().filter(|newest| newest.fleet().is_some()) else { return false };

        let up = peers.up();
        let is_draining = |store| up.is_up(store) && up.get(store).is_some_and(|peer| peer.flags.draining);
        newest.leaving().next().is_some() || newest.members().iter().any(|member| is_draining(member.store))
    }

    /// Loads one page, and saves a checkpoint if it is stored. Also returns the key after which the next page starts.
    async fn apply_page(
        &self,
        loader: &mut PageLoader<'_>,
        partition: PartitionId,
        source: StoreId,
        layout: u64,
        is_first: bool,
        mut page: Page,
    ) -> Result<(Pages, Option<Bytes>), TransferError> {
        let Inner { replica, metrics, env, .. } = &*self.inner;

        if let Some(snapshot) = self.inner.layout_manager.snapshot() {
            skip_unmoved_buckets(&snapshot, partition, &mut page);
        }
        let Page { entries, next, unreadable, acked, epoch, sealed, lesson } = page;
        if !self.is_source_ready(acked, layout) {
            return Err(TransferError::NotYet);
        }

        // Check before importing the GC state, which would hide a rollback. Recovery must discard the local copy first.
        if replica.gc().missed_sealed_epoch(partition, Epoch(sealed))
            && !env.buggify.injects(Bug::StaleReplicaAdoptsGcState)
        {
            replica.gc().flag_rollback(partition).await.map_err(TransferError::failed)?;
            let cause = "this data directory was rolled back to before a tombstone GC round and must resync first";
            return Err(TransferError::failed(cause));
        }
        if !unreadable.is_empty() {
            // The unreadable keys may contain acknowledged writes, so the source must recover first.
            let cause = format!("the source cannot read {} of its keys and must recover them first", unreadable.len());
            return Err(TransferError::Failed(cause));
        }

        if is_first {
            let Some(transfer) = lesson else {
                let reason = "the source must first finish a tombstone GC round or resync the partition";
                return Err(TransferError::failed(reason));
            };
            let transfer = GcStateTransfer::decode_unfinished(transfer).map_err(TransferError::failed)?;
            if !env.buggify.injects(Bug::NewOwnerSkipsGcState) {
                replica.gc().import_gc_state(partition, transfer).await.map_err(TransferError::failed)?;
            }
        }

        let objects = entries.len() as u64;
        let bytes = entries.iter().map(|entry| entry.record.len() as u64).sum();
        let pages = self.load(loader, entries, Epoch(epoch), next.is_none()).await.map_err(|error| match error {
            ReplicaError::NoRoom => TransferError::NoRoom,
            other => TransferError::failed(other),
        })?;

        metrics.layout.transferred_objects.inc_by(objects);
        metrics.layout.transferred_bytes.inc_by(bytes);
        {
            let mut progress = self.inner.progress.lock();
            progress.objects += objects;
            progress.bytes += bytes;
        }

        if let Some(next) = &next
            && pages == Pages::Stored
        {
            let point = (resume_key(partition, source), encode_checkpoint(layout, next));
            replica.persist_meta(vec![point]).await.map_err(TransferError::failed)?;
        }
        Ok((pages, next))
    }

    async fn load(
        &self,
        loader: &mut PageLoader<'_>,
        entries: Vec<PageEntry>,
        epoch: Epoch,
        is_last: bool,
    ) -> Result<Pages, ReplicaError> {
        let Inner { layout_manager, window, .. } = &*self.inner;
        let snapshot =
            layout_manager.snapshot().ok_or_else(|| ReplicaError::Malformed("this node is not in a cluster".into()))?;
        let requests = merge_requests(snapshot.newest(), *window, entries, epoch, MergeCause::Repair)?;
        let may_serve_reads = requests.first().is_some_and(|first| {
            let bucket = bucket_of(&first.place.stored);
            let live = snapshot.chain.live();
            let synced = live.iter().filter(|layout| snapshot.view().own().synced.contains(&layout.version()));
            let is_owner = |layout| replicas_of(layout, first.place.partition, bucket.as_ref()).contains(snapshot.me);
            synced.chain(&live[..1]).any(is_owner)
        });
        if is_last || may_serve_reads { loader.merge(&requests).await } else { loader.stage(requests).await }
    }

    /// Loads a transfer's resume key and the layout version it is for.
    fn load_checkpoint(&self, resume: &Bytes) -> Option<(Bytes, u64)> {
        let value = self.inner.replica.storage().get(Keyspace::Meta, resume).ok()??;
        let (layout, after) = value.split_at_checked(8)?;
        Some((Bytes::copy_from_slice(after), u64::from_be_bytes(layout.try_into().ok()?)))
    }

    /// Returns the partitions that still await transfer, by source.
    #[must_use]
    pub fn missing(&self) -> BTreeMap<StoreId, BTreeSet<PartitionId>> {
        let Some(snapshot) = self.inner.layout_manager.snapshot() else { return BTreeMap::new() };
        let mut missing: BTreeMap<StoreId, BTreeSet<PartitionId>> = BTreeMap::new();
        for gain in snapshot.view().pending_transfers(&snapshot.merged) {
            for source in gain.sources {
                missing.entry(source).or_default().insert(gain.partition);
            }
        }
        missing
    }
}

/// Removes the buckets that keep their replicas from a page, and moves its cursor past the rest of such a bucket. A later
/// layout that moves one needs a transfer of its own.
fn skip_unmoved_buckets(snapshot: &LayoutSnapshot, partition: PartitionId, page: &mut Page) {
    let stays = |bucket: Bucket| snapshot.chain.keeps_replicas(partition, Some(&bucket));
    let mut last: Option<(String, bool)> = None;
    page.entries.retain(|entry| {
        let name = &entry.target.bucket;
        last.take_if(|(other, _)| other != name);
        !last.get_or_insert_with(|| (name.clone(), Bucket::or_hidden(name).is_ok_and(stays))).1
    });
    if let Some(next) = &mut page.next
        && bucket_of(next).is_some_and(stays)
    {
        *next = end_of_bucket(next);
    }
}

/// Orders transfers so that every partition gets one copy before any gets a second. Rotates the first source to spread the
/// load.
fn schedule_transfers(gains: &[PendingTransfer]) -> Vec<(PartitionId, StoreId)> {
    let max = gains.iter().map(|gain| gain.sources.len()).max().unwrap_or_default();
    let transfers_in_round = |round: usize| {
        gains.iter().enumerate().filter(move |(_, gain)| round < gain.sources.len()).filter_map(move |(at, gain)| {
            let source = gain.sources.iter().nth((at + round) % gain.sources.len())?;
            Some((gain.partition, *source))
        })
    };
    (0..max).flat_map(transfers_in_round).collect()
}

/// Moves to the front the transfers that a partition with `n` replicas needs to keep a majority if the `leaving` members are
/// killed.
fn majorities_first(
    jobs: Vec<(PartitionId, StoreId)>,
    leaving: &BTreeSet<StoreId>,
    n: usize,
) -> Vec<(PartitionId, StoreId)> {
    let mut uncopied = BTreeMap::<PartitionId, usize>::new();
    for (partition, source) in &jobs {
        *uncopied.entry(*partition).or_default() += usize::from(leaving.contains(source));
    }

    let mut urgent = Vec::new();
    let mut others = Vec::new();
    for (partition, source) in jobs {
        let uncopied = uncopied.entry(partition).or_default();
        if leaving.contains(&source) && 2 * *uncopied >= n {
            *uncopied -= 1;
            urgent.push((partition, source));
        } else {
            others.push((partition, source));
        }
    }
    [urgent, others].concat()
}

/// Removes the first transfer of a partition that is not in `copying`. It prefers a source that is not degraded.
fn take_next_transfer(
    jobs: &mut VecDeque<(PartitionId, StoreId)>,
    copying: &BTreeSet<PartitionId>,
    is_degraded: impl Fn(StoreId) -> bool,
) -> Option<(PartitionId, StoreId)> {
    let free = || jobs.iter().enumerate().filter(|(_, (partition, _))| !copying.contains(partition));
    let (at, _) = free().find(|(_, (_, source))| !is_degraded(*source)).or_else(|| free().next())?;
    jobs.remove(at)
}

fn encode_checkpoint(layout: u64, after: &Bytes) -> Bytes {
    let mut point = BytesMut::with_capacity(8 + after.len());
    point.put_u64(layout);
    point.put_slice(after);
    point.freeze()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn degraded_source_is_read_last() {
        let job = |(partition, source)| (PartitionId(partition), StoreId::from_bits(source));
        let mut jobs = VecDeque::from([(0, 1), (1, 2), (2, 1), (3, 3)].map(job));
        let is_degraded = |source| source == StoreId::from_bits(1);
        let order = std::iter::from_fn(|| take_next_transfer(&mut jobs, &BTreeSet::new(), is_degraded));
        assert_eq!(order.collect::<Vec<_>>(), [(1, 2), (3, 3), (0, 1), (2, 1)].map(job));
    }

    #[test]
    fn schedule_covers_each_source_once_and_interleaves_partitions() {
        let stores = |from: u128, to: u128| (from..to).map(StoreId::from_bits).collect::<BTreeSet<StoreId>>();
        let gain = |partition, sources| PendingTransfer { partition: PartitionId(partition), sources };
        let gains = [gain(0, stores(1, 4)), gain(1, stores(1, 4)), gain(2, stores(2, 4)), gain(3, stores(3, 4))];
        let jobs = schedule_transfers(&gains);
        let wanted: BTreeSet<(PartitionId, StoreId)> =
            gains.iter().flat_map(|gain| gain.sources.iter().map(|source| (gain.partition, *source))).collect();
        assert_eq!(jobs.len(), wanted.len());
        assert_eq!(jobs.iter().copied().collect::<BTreeSet<_>>(), wanted);
        assert!(jobs.windows(2).all(|two| two[0].0 != two[1].0), "{jobs:?}");
        let first: BTreeSet<StoreId> = jobs[..4].iter().map(|(_, source)| *source).collect();
        assert!(first.len() > 1, "all begin with one source: {jobs:?}");
        assert!(schedule_transfers(&[]).is_empty());
    }
}
