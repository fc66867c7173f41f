//! Key listing: performs the I/O and runs the timers for the [`ListCore`] state machine.
//!
//! Listing uses the same layout as GET. Each replica checks, per partition, that it is a fully synced owner in that
//! layout. A page that has gaps is rebuilt if a newer layout has become known, or a member has returned or is joining. It
//! is also rebuilt once if replicas timed out and the caller has more time to give them ([`CallLimit`]).
//!
//! With R > 1, replicas list their tombstones too, so a key deleted on only one of them is not listed. For a page without
//! values they send digests, and the caller reads the keys on which those differ. Otherwise, or if many differ, they
//! send whole objects and the coordinator merges them. If a GC epoch was sealed between two replies, one replica may
//! have dropped a tombstone that the other reply lacks, so the page is rebuilt. After three attempts and half the
//! timeout, those partitions are reported as gaps.
//!
//! Limits: [`MAX_CONCURRENT_PAGES`] (then 503 `overloaded`), and the caller's key and byte limits per page. Each
//! replica's share of a page is proportional to the partitions requested from it.
//!
//! `features::cache::list` lists caches, and `kv::folders` adds delimiters.

mod assignment;
mod calls;
mod group;
mod page_digest;
mod query;
mod serve;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;

pub(super) use self::assignment::RecentAssignments;
use self::calls::{CallLimit, FAILOVER_TIME, ListCall, ListReply};
pub(crate) use self::group::{GroupPage, GroupRead};
pub(crate) use self::query::IndexRead;
use super::pending::Pending;
use super::replies::{level_error, votes_needed};
use super::retry::{Cause, Retries};
use super::route::Routes;
use super::state::{Coordinator, Inner};
use crate::dynamo::cluster::LayoutSnapshot;
use crate::kv::{ETag, Error, ErrorCode, Outcome, expired, views};
use crate::platform::env::Bug;
use crate::platform::transport::messages::lists::{List, ListSavings, WirePartitionEpochs};
use crate::protocol::causality::{MergeRules, Object};
use crate::protocol::quorum::list::{Cover, Gap, Keys, ListCore, ListPage, ListStep, PageBounds};
use crate::protocol::quorum::{Level, LevelError, NoVote};
use crate::protocol::ring::{BucketKind, Layout};
use crate::protocol::types::{Bucket, Digest, Key, ListRange, Mono, PartitionId, StoreId, TraceId, Wall};

const RETRY_CAUSES: &[Cause] = &[Cause::LayoutChanged, Cause::ReplicaReturned, Cause::MemberStarting];
/// Maximum number of pages that a node builds at once. Each may use twice its byte limit in memory.
const MAX_CONCURRENT_PAGES: usize = 64;
const MAX_REPLY_KEYS: u32 = 20_000;
const MAX_REPLY_BYTES: u32 = 4 << 20;

/// Delay before rebuilding a page that raced with a tombstone GC seal.
const GC_RETRY_DELAY: Duration = Duration::from_millis(5);
/// Least number of attempts to build a page before partitions that raced with GC are reported as gaps.
const MIN_ATTEMPTS: u32 = 3;
/// Number of disputed keys above which merging the replicas' objects is cheaper than reading each.
const MAX_DISPUTED: usize = 64;

/// A request for one page of keys.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ListPlan {
    /// The bucket to list.
    pub bucket: Bucket,
    /// The prefix that keys must start with.
    pub prefix: Bytes,
    /// The exclusive start key; empty to start at the beginning.
    pub after: Bytes,
    /// Maximum number of keys.
    pub keys: usize,
    /// The size in bytes at which the page ends.
    pub bytes: usize,
    /// Whether to include the objects.
    pub values: bool,
    /// The consistency level, applied to each partition.
    pub r: Level,
    /// Timeout for the whole page.
    pub timeout: Duration,
    /// The request's trace ID.
    pub trace: Option<TraceId>,
    /// The time against which TTLs are evaluated.
    pub now: Wall,
}

impl ListPlan {
    /// Returns a request to a replica for keys alone, without its partitions and position.
    fn request(&self, generation: u64, keys: usize, bytes: usize) -> List {
        List {
            bucket: self.bucket.as_str().to_owned(),
            generation,
            prefix: self.prefix.clone(),
            now_ms: self.now.0,
            keys: u32::try_from(keys).unwrap_or(u32::MAX).clamp(1, MAX_REPLY_KEYS),
            max_bytes: u32::try_from(bytes).unwrap_or(u32::MAX).min(MAX_REPLY_BYTES),
            ..List::default()
        }
    }
}

/// The metadata, and optionally the object, of a listed key.
#[derive(Clone, Debug)]
pub struct FoundKey {
    /// The object's digest.
    pub digest: Digest,
    /// Number of visible siblings; at least one.
    pub siblings: u32,
    /// Number of expired siblings.
    pub expired: u32,
    /// The object, if requested.
    pub object: Option<Object>,
    /// The size counted against the page's byte limit.
    bytes: usize,
}

/// Partitions missing from a page because too few replicas responded.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PlannedGap {
    /// The partitions, in order.
    pub partitions: Vec<PartitionId>,
    /// The name and state of each replica that did not respond.
    pub silent: Vec<(String, &'static str)>,
}

/// A page with every key from the start position to `upto`, except those in `gaps`.
#[derive(Clone, Debug)]
pub struct PlannedPage {
    /// The keys, in order.
    pub keys: Vec<(Bytes, FoundKey)>,
    /// The key after which the next page starts, or `None` on the last page.
    pub upto: Option<Bytes>,
    /// The partitions that could not be listed.
    pub gaps: Vec<PlannedGap>,
    /// The layout version used for the read.
    pub layout: u64,
}

/// The purpose of a listing.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ListMode {
    Usual,
    /// Replicas send no expired values, and no others that the page does not need. A key that cannot be decided without
    /// them is listed with no siblings, and the caller must read it.
    WithoutExpired,
    /// Also lists the deleted keys for which some replica still has a value, with no siblings.
    WithDisputed,
    /// Replicas send only the names of their live keys. A few on which they disagree are listed with no siblings, and the
    /// caller must read those.
    OnlyKeys,
}

/// A bucket's rules for partitioning and merging listed keys.
struct ListRules {
    bucket: Bucket,
    layout: Layout,
    range: ListRange,
    merge: MergeRules,
    now: Wall,
    /// Whether to keep objects in the page after merging.
    values: bool,
    /// Whether a majority of each partition's replicas lists it.
    is_majority: bool,
    mode: ListMode,
    /// Whether concurrent values of a key can merge into none.
    can_cancel: bool,
    /// The most replicas that list a partition.
    replies: usize,
}

impl ListRules {
    fn new(coordinator: &Coordinator, snapshot: &LayoutSnapshot, plan: &ListPlan, range: &ListRange) -> Self {
        let layout = snapshot.newest();
        let kind = layout.settings(&plan.bucket).kind();
        Self {
            bucket: plan.bucket.clone(),
            layout: layout.clone(),
            range: range.clone(),
            merge: kind.merge_rules(coordinator.inner.idempotency_window),
            now: plan.now,
            values: plan.values,
            is_majority: matches!(plan.r, Level::Quorum | Level::All) && snapshot.chain.live().len() == 1,
            mode: ListMode::Usual,
            replies: 1,
            can_cancel: !matches!(kind, BucketKind::Linearizable | BucketKind::LastWriteWins),
        }
    }

    /// Returns whether a key was listed without its object, and has siblings from before its bucket got `mode=lww`.
    /// Only the object shows whether the winner is a value.
    const fn hides_winner(&self, found: &FoundKey) -> bool {
        self.merge.last_write_wins && found.object.is_none() && found.siblings + found.expired > 1
    }
}

impl Keys for ListRules {
    type Said = FoundKey;

    fn partition_of(&self, position: &Bytes) -> PartitionId {
        // Map an invalid key to a partition that is never requested.
        Key::new(self.range.key_at(position.clone()))
            .map_or(PartitionId(u32::MAX), |key| self.layout.partition_of(&self.bucket, &key))
    }

    fn join(&self, _: &Bytes, reply: Vec<FoundKey>) -> Option<FoundKey> {
        let is_equal = reply.windows(2).all(|pair| pair[0].digest == pair[1].digest);
        // A replica that lacks the key sends no entry for it.
        let is_on_all = reply.len() >= self.replies;

        if self.mode == ListMode::OnlyKeys {
            let is_disputed = !is_on_all || (self.can_cancel && !is_equal);
            let live = reply.into_iter().next()?;
            return Some(FoundKey { siblings: if is_disputed { 0 } else { live.siblings }, ..live });
        }

        let needs_object = |found: &FoundKey| (!is_equal && found.object.is_none()) || self.hides_winner(found);
        if self.mode == ListMode::WithoutExpired && reply.iter().any(needs_object) {
            let live = reply.into_iter().find(|found| found.siblings > 0)?;
            return Some(FoundKey { siblings: 0, ..live });
        }

        let is_chosen = self.is_majority && is_on_all && is_equal;
        let is_kept = self.mode == ListMode::WithDisputed && reply.iter().any(|found| found.siblings > 0);

        let mut reply = reply.into_iter();
        let mut joined = reply.next()?;
        for other in reply {
            if other.digest == joined.digest {
                continue;
            }
            if let (Some(mut mine), Some(theirs)) = (joined.object.take(), &other.object) {
                mine.merge(theirs, &self.merge);
                joined = FoundKey::of(mine, self.now, joined.bytes.max(other.bytes));
            }
        }

        // Identical copies skipped the merge, so apply the bucket's merge rules here.
        if let Some(settled) = joined.object.as_ref().and_then(|object| object.resolved_by_lww(&self.merge)) {
            joined = FoundKey::of(settled, self.now, joined.bytes);
        }

        // The version of a proposal that may not be chosen must not be used in a condition.
        if let Some(object) =
            joined.object.as_ref().filter(|object| is_chosen && object.is_register() && !object.has_promise())
        {
            joined.digest = ETag::from(object.register_version()).digest;
        }

        if !self.values {
            joined.object = None;
        }
        (joined.siblings > 0 || is_kept).then_some(joined)
    }

    fn bytes(&self, key: &Bytes, reply: &FoundKey) -> usize {
        key.len() + reply.bytes
    }
}

impl FoundKey {
    fn of(object: Object, now: Wall, bytes: usize) -> Self {
        let count = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
        let siblings = count(views(&object, now).len());
        let expired = count(expired(&object, now));
        Self { digest: object.digest(), siblings, expired, object: Some(object), bytes }
    }
}

/// Returns whether equal copies of a linearizable key in a majority show its current value. They must be from the only
/// live layout, and a lock may stand for a committed write.
fn is_chosen(object: &Object, snapshot: &LayoutSnapshot) -> bool {
    !object.is_locked() && !object.has_promise() && snapshot.chain.live().len() == 1
}

/// Guard that counts one page against the concurrent page limit.
struct PageSlot(Arc<Inner>);

impl Drop for PageSlot {
    fn drop(&mut self) {
        self.0.lists.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The lowest GC epoch read and the highest epoch sealed among the replies, by partition.
#[derive(Default)]
struct PartitionEpochs(BTreeMap<u32, (u64, u64)>);

impl PartitionEpochs {
    fn record(&mut self, read: &[WirePartitionEpochs]) {
        for WirePartitionEpochs { partition, epoch, sealed } in read {
            let (least, greatest) = self.0.entry(*partition).or_insert((*epoch, *sealed));
            *least = (*least).min(*epoch);
            *greatest = (*greatest).max(*sealed);
        }
    }

    /// Returns the partitions in which one reply predates another replica's GC seal.
    fn spanning_seal(&self) -> BTreeSet<PartitionId> {
        self.0.iter().filter(|(_, (epoch, sealed))| epoch < sealed).map(|(at, _)| PartitionId(*at)).collect()
    }
}

impl Coordinator {
    /// Returns one page of a bucket's keys.
    pub async fn list(&self, plan: &ListPlan) -> Result<PlannedPage, Error> {
        self.list_keys(plan, &ListRange::default(), ListMode::Usual).await
    }

    /// Lists within `range`, so the plan's `after` and the page's keys are positions in that.
    pub(crate) async fn list_keys(
        &self,
        plan: &ListPlan,
        range: &ListRange,
        mut mode: ListMode,
    ) -> Result<PlannedPage, Error> {
        let _admitted = self.admit()?;
        let _page = self.begin_page()?;
        let began = self.now();
        let deadline = began + plan.timeout;

        let mut retries = Retries::new(self, RETRY_CAUSES, began, deadline);
        let mut again = 0;
        let mut limit = CallLimit::Failover;
        loop {
            let (snapshot, routes) = self.member_routes()?;
            let rules = || ListRules { mode, ..ListRules::new(self, &snapshot, plan, range) };
            let (mut page, across) = self.build_page(plan, rules(), &snapshot, &routes, deadline, limit).await?;

            let left = self.time_left(deadline);
            if timed_out_replicas(&page).next().is_some() && limit.extend(left) {
                continue;
            }
            self.check_timeouts(&mut page, left)?;

            let has_time = left > plan.timeout / 2;
            if !across.is_empty() {
                again += 1;
                if has_time || (again < MIN_ATTEMPTS && !left.is_zero()) {
                    self.inner.env.clock.sleep((GC_RETRY_DELAY * again).min(left / 2)).await;
                    continue;
                }
                mark_as_gaps(&mut page, &across, &rules());
            }

            let may_merge = mode == ListMode::OnlyKeys || (mode == ListMode::WithoutExpired && has_time);
            if may_merge && page.keys.iter().filter(|(_, found)| found.siblings == 0).count() > MAX_DISPUTED {
                mode = ListMode::Usual;
                continue;
            }

            if !page.gaps.is_empty()
                && retries.wait(&Error::incomplete_listing(&plan.bucket), &snapshot).await.is_some()
            {
                continue;
            }
            return Ok(self.finish_page(page, &snapshot));
        }
    }

    fn begin_page(&self) -> Result<PageSlot, Error> {
        let page = PageSlot(Arc::clone(&self.inner));
        if self.inner.lists.fetch_add(1, Ordering::Relaxed) < MAX_CONCURRENT_PAGES {
            return Ok(page);
        }

        let detail =
            format!("this node is at its limit of {MAX_CONCURRENT_PAGES} concurrent list requests; retry later");
        Err(self.overloaded_error(detail))
    }

    /// Builds a page. Also returns the partitions whose replies span a tombstone GC seal.
    async fn build_page(
        &self,
        plan: &ListPlan,
        mut rules: ListRules,
        snapshot: &Arc<LayoutSnapshot>,
        routes: &Routes,
        deadline: Mono,
        limit: CallLimit,
    ) -> Result<(ListPage<FoundKey>, BTreeSet<PartitionId>), Error> {
        if plan.r == Level::Any {
            return Err(level_error(LevelError::AnyReads));
        }

        let layout = snapshot.newest();
        let grid = layout.grid();
        let settings = layout.settings(&plan.bucket);
        let requirements: Result<Vec<_>, LevelError> =
            grid.partitions().map(|partition| routes.get(partition, &plan.bucket).read_requirement(plan.r)).collect();
        let requirements = requirements.map_err(level_error)?;

        rules.replies = requirements.iter().map(votes_needed).max().unwrap_or(1);

        let joins = rules.replies > 1 && rules.mode != ListMode::OnlyKeys;
        // A linearizable key's ETag is in its record.
        let shows_objects = plan.values || settings.kind() == BucketKind::Linearizable;
        let records = match rules.mode {
            ListMode::OnlyKeys => false,
            ListMode::WithoutExpired => shows_objects,
            ListMode::Usual | ListMode::WithDisputed => shows_objects || joins || rules.merge.last_write_wins,
        };
        let savings =
            ListSavings { omits_expired: joins && rules.mode == ListMode::WithoutExpired, ..ListSavings::default() };
        let call = ListCall::new(self, plan, &rules.range, Arc::clone(snapshot), limit).with_savings(savings);

        let wanted = PageBounds { after: plan.after.clone(), keys: plan.keys, bytes: plan.bytes };
        let distances = self.inner.peers.distances();
        let cover = Cover::new(self.inner.me, requirements)
            .avoiding(self.inner.peers.up().avoided())
            .with_tiers(distances.tiers());
        let mut core = ListCore::new(rules, wanted, cover, grid.q());

        let mut pending: Pending<(usize, ListReply)> = Pending::new();
        let mut under = PartitionEpochs::default();
        let mut late = self.inner.env.clock.sleep(self.time_left(deadline));
        loop {
            let up = self.inner.peers.up();
            let is_up = |store| store == self.inner.me || up.is_up(store);
            match core.step(is_up, |store| distances.of(store)) {
                ListStep::Done(page) => return Ok((page, under.spanning_seal())),
                ListStep::Ask(queries) => {
                    for request in queries {
                        let list = List {
                            partitions: request.partitions.iter().map(|partition| partition.0).collect(),
                            after: request.after,
                            records,
                            dead: joins,
                            ..plan.request(settings.generation, request.keys, request.bytes)
                        };
                        let reply = call.clone().send(request.store, list, deadline);
                        pending.push(Box::pin(async move { (request.stream, reply.await) }));
                    }
                }
                ListStep::Wait => {
                    let answered = tokio::select! {
                        biased;
                        answered = pending.next(), if !pending.is_empty() => answered,
                        () = &mut late => None,
                    };
                    match answered {
                        Some((stream, Ok((answer, epochs)))) => {
                            under.record(&epochs);
                            core.on_answer(stream, answer);
                        }
                        Some((stream, Err(reason))) => core.on_failed(stream, reason),
                        None => core.on_deadline(),
                    }
                }
            }
        }
    }

    /// Keeps a page that ran out of time from looking like the end of the listing.
    fn check_timeouts(&self, page: &mut ListPage<FoundKey>, time_left: Duration) -> Result<(), Error> {
        let timed_out = || {
            let detail = "too few replicas answered the list request in time; retry with the same cursor";
            Error::new(ErrorCode::ReadTimeout, Outcome::Unknown, detail)
        };

        // A timeout is no sign of failure if the deadline shortened it, or if the replica is the local one.
        if timed_out_replicas(page).any(|store| time_left < FAILOVER_TIME || store == self.inner.me) {
            return Err(timed_out());
        }
        if time_left.is_zero() && page.upto.is_none() && !page.gaps.is_empty() {
            // The next page retries the replicas that timed out.
            page.upto = Some(page.keys.last().ok_or_else(timed_out)?.0.clone());
        }
        Ok(())
    }

    fn finish_page(&self, page: ListPage<FoundKey>, snapshot: &LayoutSnapshot) -> PlannedPage {
        let ListPage { keys, upto, gaps } = page;
        let mut alike: BTreeMap<Vec<(String, &'static str)>, Vec<PartitionId>> = BTreeMap::new();
        for Gap { partition, silent } in gaps {
            let name = |store| snapshot.chain.name(store);
            let mut silent: Vec<_> = silent.into_iter().map(|(store, reason)| (name(store), reason.as_str())).collect();
            silent.sort();
            alike.entry(silent).or_default().push(partition);
        }

        let mut gaps: Vec<PlannedGap> =
            alike.into_iter().map(|(silent, partitions)| PlannedGap { partitions, silent }).collect();
        gaps.sort_by_key(|gap| gap.partitions.first().copied());
        if self.inner.env.buggify.injects(Bug::ListHidesGaps) {
            gaps.clear();
        }

        let lists = &self.inner.metrics.lists;
        lists.keys.inc_by(keys.len() as u64);
        lists.gaps.inc_by(gaps.iter().map(|gap| gap.partitions.len() as u64).sum());
        PlannedPage { keys, upto, gaps, layout: snapshot.read_version() }
    }
}

/// Returns the replicas whose timeouts have left gaps in the page.
fn timed_out_replicas(page: &ListPage<FoundKey>) -> impl Iterator<Item = StoreId> {
    let silent = page.gaps.iter().flat_map(|gap| &gap.silent);
    silent.filter(|(_, reason)| *reason == NoVote::TimedOut).map(|(store, _)| *store)
}

/// Removes the keys of the `across` partitions from the page and reports those partitions as gaps.
fn mark_as_gaps(page: &mut ListPage<FoundKey>, across: &BTreeSet<PartitionId>, rules: &ListRules) {
    page.keys.retain(|(key, _)| !across.contains(&rules.partition_of(key)));
    let named: BTreeSet<PartitionId> = page.gaps.iter().map(|gap| gap.partition).collect();
    let more = across.iter().filter(|at| !named.contains(at));
    page.gaps.extend(more.map(|at| Gap { partition: *at, silent: Vec::new() }));
}
