//! Builds one page of a change feed: finds changed keys in the logs or the initial scan, and reads their states.

use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;

use super::cursor::{Cursor, LogCursor, hash_of};
use super::round::{CursorExpiry, LogOwners, Placement, Round};
use super::state::{FeedHost, Feeds};
use super::waiters::Head;
use crate::datatypes::atomic::{Action, Operation, Version};
use crate::dynamo::coordinator::ListMode;
use crate::dynamo::coordinator::ListPlan;
use crate::dynamo::peers::{SILENT_AFTER, Silence};
use crate::features::atomic::AtomicPlan;
use crate::features::transactions::Registers;
use crate::kv::{
    Change, ChangeOptions, ETag, Error, ErrorCode, ErrorReason, LIST_BYTES, ReadOptions, RepairMode, Transactions,
};
use crate::platform::env::Bug;
use crate::platform::transport::messages::changes::{LogPage, LogPosition, LogStart, LogStatus, ReadLog};
use crate::protocol::quorum::Level;
use crate::protocol::ring::{BucketKind, FeedId, drops_majority};
use crate::protocol::types::{Key, Mono, ObjectId, StoreId};

/// Maximum keys that one page reads at once.
const CONCURRENT_READS: usize = 32;
/// Longest time for which a round waits for a member that is considered up, unless a majority needs it.
const FAILOVER_TIME: Duration = Duration::from_secs(1);
/// The same for a degraded member, if the healthy ones are a majority of every partition's owners.
const DEGRADED_LOG_TIMEOUT: Duration = Duration::from_millis(20);
/// Entries to request from a log in addition to its expected share of a page.
const SPARE_ENTRIES: usize = 16;

/// The result of one attempt at a page.
#[derive(Default)]
pub(super) struct Progress {
    pub(super) changes: Vec<Change>,
    pub(super) more: bool,
    pub(super) is_complete: bool,
    pub(super) transactions: Transactions,
    /// The head of each log that was read.
    pub(super) heads: Vec<Head>,
}

pub(super) enum Failure {
    /// The members disagree about the newest layout, which they soon resolve.
    LayoutMismatch,
    Failed(Error),
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self::Failed(error)
    }
}

impl From<CursorExpiry> for Failure {
    fn from(cause: CursorExpiry) -> Self {
        let detail = format!("the cursor has expired: {cause}; discard the copy and start again without a cursor");
        Error::bad_parameter(detail).with_reason(ErrorReason::CursorExpired).into()
    }
}

pub(super) struct PageBuilder<'a> {
    pub(super) feeds: &'a Feeds,
    pub(super) host: &'a dyn FeedHost,
    pub(super) placement: Placement<'a>,
    pub(super) feed: FeedId,
    pub(super) options: &'a ChangeOptions,
    pub(super) deadline: Mono,
}

impl PageBuilder<'_> {
    /// Creates a cursor at the end of every log. With `scan`, the existing keys come first.
    pub(super) async fn start(&self, scan: bool) -> Result<Cursor, Failure> {
        let Self { feeds, placement, .. } = self;
        let newest = placement.snapshot.newest();
        let buggify = &feeds.env.buggify;
        let is_shrinking =
            placement.snapshot.chain.live().iter().any(|old| drops_majority(old, newest, placement.bucket));
        if is_shrinking && !buggify.injects(Bug::FeedStartsDuringShrink) {
            let detail =
                format!("{} is dropping most of its replicas; retry after the layout change", placement.bucket);
            return Err(Error::refused(ErrorCode::QuorumUnavailable, detail).into());
        }

        let mut cursor = Cursor::default();
        cursor.cluster = newest.cluster().bits() as u64;
        cursor.feed = self.feed;
        cursor.layout = newest.version();
        cursor.collected_before = newest.version();
        cursor.removed_stores = placement.snapshot.chain.removed_stores().len() as u64;
        cursor.scan = scan.then(Bytes::new);

        let overlaps = scan && self.options.complete && !buggify.injects(Bug::PageSkipsWritesInFlight);
        let overlap_ms = if overlaps { super::complete::OVERLAP_MS } else { 0 };
        let margin = 2 * feeds.max_clock_drift.as_millis() as u64;
        let by_time =
            LogPosition { offset: 0, time: feeds.peers.clock().now().earliest().0.saturating_sub(margin + overlap_ms) };
        let pages = self.read_logs(|store| {
            // The scan reads the old owners, so it cannot replace deferred entries.
            let is_deferred = scan
                && !buggify.injects(Bug::FeedScanSkipsDeferred)
                && placement.partitions().any(|partition| placement.is_deferred(store, partition));
            ReadLog {
                start: if is_deferred { LogStart::Oldest } else { LogStart::Newest }.into(),
                overlap_ms,
                ..ReadLog::default()
            }
        });
        let pages = pages.await;

        let start_of = |(store, page): (StoreId, &LogPage)| {
            let mut log = cursor.log(store);
            log.position = if page.status() == LogStatus::Read { page.end } else { by_time };
            log
        };
        let logs: Vec<LogCursor> = placement.members().zip(&pages).map(start_of).collect();

        let round = Round::new(*placement, buggify, &cursor, pages)?;
        if !round.check(&cursor)? {
            return Err(self.unavailable(round.has_layout_mismatch));
        }

        cursor.can_complete = self.options.complete;
        cursor.waits_for_locks = self.options.complete;
        cursor.logs = logs.into_iter().filter(|log| !log.is_at_start()).collect();
        Ok(cursor)
    }

    /// Reads the next changes and moves the cursor past them. After an error the cursor is unchanged.
    pub(super) async fn next(&self, cursor: &mut Cursor) -> Result<Progress, Failure> {
        match cursor.scan.clone() {
            Some(after) => Ok(self.scan(cursor, after).await?),
            None => self.follow(cursor).await,
        }
    }

    async fn scan(&self, cursor: &mut Cursor, after: Bytes) -> Result<Progress, Failure> {
        let plan = ListPlan {
            bucket: self.placement.bucket.clone(),
            prefix: self.options.prefix.clone(),
            after,
            keys: self.options.limit,
            bytes: LIST_BYTES,
            values: false,
            r: Level::Quorum,
            timeout: self.time_left() / 2,
            trace: self.options.trace.map(|trace| trace.id),
            now: self.feeds.peers.clock().now().earliest(),
        };

        // A listing repairs nothing, so a tombstone in it may yet be lost with its only replica.
        let trusts_tombstones = self.feeds.env.buggify.injects(Bug::FeedScanTrustsTombstone);
        let mode = if trusts_tombstones { ListMode::Usual } else { ListMode::WithDisputed };
        let page = self.feeds.proposer.coordinator().list_keys(&plan, &Default::default(), mode).await?;
        if !page.gaps.is_empty() {
            return Err(self.unavailable(false));
        }

        let keys: Vec<Key> = page.keys.into_iter().filter_map(|(key, _)| Key::new(key).ok()).collect();
        let (count, changes) = self.read_keys(&keys, &LogOwners::new(), cursor).await?;
        cursor.scan = if count < keys.len() { Some(keys[count - 1].as_bytes().clone()) } else { page.upto };
        Ok(Progress { changes, more: true, ..Progress::default() })
    }

    async fn follow(&self, cursor: &mut Cursor) -> Result<Progress, Failure> {
        let Self { feeds, placement, options, .. } = self;
        let newest = placement.snapshot.newest();
        let buggify = &feeds.env.buggify;
        let replicas = newest.settings(placement.bucket).effective_n(newest);
        let share = (2 * options.limit * replicas / newest.members().len() + SPARE_ENTRIES).min(options.limit);

        let pages = self.read_logs(|store| {
            let log = cursor.log(store);
            let skips = log.is_at_start() && cursor.layout < newest.version();
            let skips = skips && buggify.injects(Bug::FeedSkipsNewLog);
            ReadLog {
                start: if skips { LogStart::Newest } else { LogStart::After }.into(),
                after: log.position,
                prefix: options.prefix.clone(),
                max_entries: share as u32,
                missed_gc_since: cursor.collected_before,
                wants_all_commits: options.complete,
                ..ReadLog::default()
            }
        });

        let mut round = Round::new(*placement, buggify, cursor, pages.await)?;
        loop {
            let has_majority = round.check(cursor)?;
            let keys = round.keys(options.limit);
            if !has_majority && keys.is_empty() {
                return Err(self.unavailable(round.has_layout_mismatch));
            }

            let needs_owners = options.complete && !buggify.injects(Bug::PageIgnoresLogOwners);
            let owners = if needs_owners { round.log_owners() } else { LogOwners::new() };
            let (count, changes) = match self.read_keys(&keys, &owners, cursor).await {
                Ok(read) => read,
                Err(error) => {
                    let unreadable = self.unreadable_owners(&keys[0], &owners).await;
                    if unreadable.is_empty() {
                        return Err(error.into());
                    }
                    round.leave_out(&unreadable);
                    continue;
                }
            };

            let read: BTreeSet<&Bytes> = keys[..count].iter().map(Key::as_bytes).collect();
            let heads = round.heads();
            let is_complete = options.complete && round.is_complete(&read, has_majority);
            let more = round.advance(cursor, &read) || !has_majority;
            return Ok(Progress { changes, more, is_complete, heads, ..Progress::default() });
        }
    }

    pub(super) async fn read_logs(&self, request_for: impl Fn(StoreId) -> ReadLog) -> Vec<LogPage> {
        let Feeds { env, logs, peers, .. } = self.feeds;
        let timeout = self.time_left() / 2;
        let dispensable = logs.dispensable_members(self.placement);
        let read = |store| {
            let timeout = if dispensable.contains(&store) { timeout.min(DEGRADED_LOG_TIMEOUT) } else { timeout };
            let page = logs.read(store, ReadLog { feed: self.feed, ..request_for(store) }, timeout);
            async move { (store, page.await) }
        };

        let mut reads: FuturesUnordered<_> = self.placement.members().map(read).collect();
        let mut pages = BTreeMap::new();
        let began = env.clock.now();
        loop {
            match env.timeout(2 * SILENT_AFTER, reads.next()).await {
                Ok(Some((store, page))) => drop(pages.insert(store, page)),
                Ok(None) => break,
                Err(_) => {
                    let is_read = |store| pages.get(&store).is_some_and(|page| page.status() == LogStatus::Read);
                    let may_reply = |store| !pages.contains_key(&store) && peers.up().is_up(store);
                    let waited = env.clock.now().since(began);
                    let is_expected =
                        |store| may_reply(store) && waited < FAILOVER_TIME && !Silence(peers).is_silent(store, waited);
                    let has_enough = self.placement.has_majority(is_read) && !self.placement.members().any(is_expected);
                    if has_enough || waited >= FAILOVER_TIME && !self.placement.members().any(may_reply) {
                        break;
                    }
                }
            }
        }
        self.placement.members().map(|store| pages.remove(&store).unwrap_or_default()).collect()
    }

    /// Reads keys in order, until a read fails or the page is out of space or time. Returns the number read, which is at
    /// least one of any, and the states that the cursor has not just reported.
    async fn read_keys(
        &self,
        keys: &[Key],
        owners: &LogOwners,
        cursor: &mut Cursor,
    ) -> Result<(usize, Vec<Change>), Error> {
        let has_time = |(index, _): &(usize, Key)| ready(*index == 0 || self.time_left() > self.options.timeout / 4);
        let keys = futures_util::stream::iter(keys.iter().cloned().enumerate()).take_while(has_time);
        let mut reads = keys.map(|(_, key)| Box::pin(self.read_key(key, owners))).buffered(CONCURRENT_READS);
        let mut count = 0;
        let mut bytes = 0;
        let mut changes = Vec::new();
        while bytes < LIST_BYTES {
            let (change, state) = match reads.next().await {
                Some(Ok(read)) => read,
                Some(Err(error)) if count == 0 => return Err(error),
                Some(Err(_)) | None => break,
            };
            count += 1;
            let hash =
                |state: ETag| hash_of(&[change.key.as_bytes(), &state.digest.0, &(state.expired as u64).to_be_bytes()]);
            if state.is_none_or(|state| cursor.remember(hash(state))) {
                bytes += change.size();
                changes.push(change);
            }
        }
        Ok((count, changes))
    }

    /// Reads a key. Also returns a tag that no other state of the key has, if there is one.
    async fn read_key(&self, key: Key, owners: &LogOwners) -> Result<(Change, Option<ETag>), Error> {
        let id = ObjectId::new(self.placement.bucket.clone(), key);
        match owners.get(id.key.as_bytes()) {
            Some(owners) => self.read_with_owners(id, owners).await,
            None => self.read_at_quorum(id).await,
        }
    }

    pub(super) async fn read_at_quorum(&self, id: ObjectId) -> Result<(Change, Option<ETag>), Error> {
        let trace = self.options.trace;
        let kind = self.placement.snapshot.newest().settings(&id.bucket).kind();
        let timeout = self.time_left();

        let (answer, state) = if kind == BucketKind::Linearizable {
            let operation = Operation::new(Action::Read);
            let trace = trace.map(|trace| trace.id);
            let plan = AtomicPlan { operation, level: Level::Quorum, durable: 0, timeout, explain: false, trace };
            let mut read = if self.options.complete && !self.feeds.env.buggify.injects(Bug::PagePassesLocks) {
                let registers = Registers::new(&self.feeds.transactor, id.bucket.clone(), timeout);
                Box::pin(registers.apply(&id, plan)).await?
            } else {
                // A locked key is reported with its current value. The release logs the key again.
                self.feeds.proposer.apply(&id, plan).await?
            };
            if self.options.values {
                read.applied = self.host.assemble(&id, read.applied, self.time_left()).await?;
            }
            let version = Some(read.applied.version).filter(|version| *version != Version::default());
            (read.applied.into_read_answer(read.counted, None), version.map(ETag::from))
        } else {
            let is_weak = self.feeds.env.buggify.injects(Bug::FeedReadsOneReplica);
            let r = if is_weak { Level::One } else { Level::Quorum };
            let options = ReadOptions { r, repair: Some(RepairMode::Sync), timeout, trace, ..ReadOptions::default() };
            let answer = self.host.read_key(&id, &options).await?;
            let state = answer.etag;
            (answer, state)
        };

        Ok((Change::of_read(id.key, answer, self.options.values), state))
    }

    pub(super) fn time_left(&self) -> Duration {
        self.deadline.since(self.feeds.env.clock.now())
    }

    pub(super) fn unavailable(&self, has_layout_mismatch: bool) -> Failure {
        let bucket = self.placement.bucket;
        let detail = format!("too few replicas of {bucket} responded to read its changes; retry with the same cursor");
        if has_layout_mismatch {
            Failure::LayoutMismatch
        } else {
            Error::refused(ErrorCode::QuorumUnavailable, detail).into()
        }
    }
}
