//! Reads a bucket's feed, and stores it as chains of segments.

use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use object_store::ObjectStoreExt as _;

use super::name::{ChainName, SegmentName};
use super::segment::{self, Header, Segment};
use super::{ArchiveError, Catalog, Chain};
use crate::cli::backup::{BackupError, Repository};
use crate::kv::{ChangeCursor, ChangeOptions, ChangePage, Coverage, ErrorCode, ErrorReason, Kv, MAX_PAGE_KEYS};
use crate::platform::env::Env;
use crate::protocol::types::{Bucket, Mono, Wall};

/// The size of the rows at which a segment is stored early.
const SEGMENT_BYTES: usize = 16 << 20;
/// A chain is not replaced for its size before it has this many bytes of changes.
const MIN_CHAIN_BYTES: u64 = 64 << 20;
/// A bucket without changes gets a segment after this many intervals, and after `MAX_SILENCE` at the latest.
const SILENT_INTERVALS: u32 = 6;
const MAX_SILENCE: Duration = Duration::from_secs(30);
/// After a page with this many changes, the follower reads on soon, so that no backlog delays the next point.
const BUSY_CHANGES: usize = 500;
const MAX_CLOCK_SKEW: Duration = Duration::from_secs(2);
const PAGE_TIMEOUT: Duration = Duration::from_secs(10);
const UPKEEP_INTERVAL: Duration = Duration::from_secs(3600);
/// The most segments that a follower prunes between two pages.
const PRUNE_STEP: usize = 500;

#[derive(Clone)]
pub(crate) struct FollowOptions {
    pub(crate) bucket: Bucket,
    pub(crate) prefix: String,
    pub(crate) interval: Duration,
    pub(crate) keep: Duration,
}

/// A chain that this follower extends.
struct OpenChain {
    name: ChainName,
    /// The newest stored segment.
    head: Option<SegmentName>,
    /// The rows after `head`.
    rows: Vec<u8>,
    /// The header and times of the next segment. The header is `None` before the first page.
    header: Option<Header>,
    covers: Option<Wall>,
    ends: Wall,
    first_point: Option<Wall>,
    /// The stored bytes up to the first point, and after it.
    scan_bytes: u64,
    change_bytes: u64,
    /// The time at which the follower begins, or began, to catch up.
    due: Mono,
}

impl OpenChain {
    fn new(name: ChainName, due: Mono) -> Self {
        Self {
            name,
            head: None,
            rows: Vec::new(),
            header: None,
            covers: None,
            ends: Wall(0),
            first_point: None,
            scan_bytes: 0,
            change_bytes: 0,
            due,
        }
    }

    fn add_stored(&mut self, segment: SegmentName, bytes: u64) {
        if self.first_point.is_some() {
            self.change_bytes += bytes
        } else {
            self.scan_bytes += bytes
        }
        self.first_point = self.first_point.or(segment.covers);
        self.head = Some(segment);
        self.covers = segment.covers;
        self.ends = segment.ends;
    }

    fn stored_covers(&self) -> Option<Wall> {
        self.head?.covers
    }

    /// Returns whether a new scan is due: to shorten restores, or so that old rows can be pruned.
    fn needs_successor(&self, keep: Duration) -> bool {
        self.change_bytes > self.scan_bytes.max(MIN_CHAIN_BYTES)
            || self.first_point.is_some_and(|first| first + keep < self.ends)
    }
}

/// A page with the times of its request and its arrival.
struct TimedPage {
    page: ChangePage,
    coverage: Coverage,
    requested: Wall,
    received: Wall,
}

pub(crate) struct Follower {
    env: Env,
    repository: Arc<Repository>,
    options: FollowOptions,
    /// Oldest first. There are two while a new chain has no point yet.
    chains: Vec<OpenChain>,
    has_resumed: bool,
    is_finishing: bool,
    next_upkeep: Mono,
    /// The segments that remain to be pruned, from the back.
    expired: Vec<object_store::path::Path>,
    newest_point: Option<Wall>,
    /// Messages for the operator, which the caller takes.
    pub(crate) notes: Vec<String>,
}

impl Follower {
    pub(crate) fn new(env: Env, repository: Arc<Repository>, options: FollowOptions) -> Self {
        let next_upkeep = env.clock.now();
        Self {
            env,
            repository,
            options,
            chains: Vec::new(),
            has_resumed: false,
            is_finishing: false,
            next_upkeep,
            expired: Vec::new(),
            newest_point: None,
            notes: Vec::new(),
        }
    }

    /// Returns the `covers` of the newest stored point.
    pub(crate) const fn newest_point(&self) -> Option<Wall> {
        self.newest_point
    }

    /// Makes the following steps store a point as soon as they can.
    pub(crate) const fn finish(&mut self) {
        self.is_finishing = true;
    }

    /// Reads one page for each chain that is due, and returns the time until the next is. `bucket` has the bucket's current
    /// settings. A step that fails can be repeated, but one that is dropped needs a new follower.
    pub(crate) async fn step(&mut self, kv: &dyn Kv, bucket: &serde_json::Value) -> Result<Duration, BackupError> {
        if self.chains.len() < 2 && self.chains.iter().all(|chain| chain.needs_successor(self.options.keep)) {
            self.open_chain(kv).await?;
        }
        let mut result = Ok(());
        for mut chain in std::mem::take(&mut self.chains) {
            let is_due = self.is_finishing || chain.due <= self.env.clock.now();
            match if is_due { self.extend(&mut chain, kv, bucket).await } else { Ok(true) } {
                Ok(false) => continue,
                Ok(true) => {}
                Err(error) => result = Err(error),
            }
            self.chains.push(chain);
        }
        // The old chain ends once it has overlapped the new one, so that a gap between chains means an interruption.
        if matches!(&self.chains[..], [old, new] if new.first_point.is_some() && old.stored_covers() > new.first_point)
        {
            self.chains.remove(0);
        }
        result?;
        match self.upkeep().await {
            Err(error @ BackupError::Archive(ArchiveError::OtherPrefix(_))) => return Err(error),
            Err(error) => {
                self.notes.push(format!("cannot prune the archive: {error}"));
                self.expired.clear();
            }
            Ok(()) => {}
        }
        let now = self.env.clock.now();
        Ok(self.chains.iter().map(|chain| chain.due.since(now)).min().unwrap_or(self.options.interval))
    }

    async fn fetch(&self, kv: &dyn Kv, cursor: Option<ChangeCursor>) -> Result<TimedPage, BackupError> {
        let options = ChangeOptions {
            cursor,
            limit: MAX_PAGE_KEYS,
            values: true,
            complete: true,
            timeout: PAGE_TIMEOUT,
            ..ChangeOptions::default()
        };
        let began = self.env.clock.now();
        let requested = self.env.clock.wall();
        let page = kv.changes(self.options.bucket.clone(), options.with_prefix(self.options.prefix.clone())).await;
        let received = self.env.clock.wall();
        let mut page = match page {
            Err(error) if error.code == ErrorCode::BadParameter && error.reason().is_none() => {
                // An older release refuses the parameter `complete`, and serves a request without it.
                let plain =
                    ChangeOptions::default().with_cursor(ChangeCursor::now()).with_prefix(self.options.prefix.clone());
                kv.changes(self.options.bucket.clone(), plain).await?;
                return Err(ArchiveError::OldNode.into());
            }
            page => page?,
        };
        let coverage = page.coverage.take().ok_or(ArchiveError::OldNode)?;
        // If the clock was set during the request, take the wider period.
        let elapsed = self.env.clock.now().since(began);
        let earliest = requested.min(Wall(received.0.saturating_sub(elapsed.as_millis() as u64)));
        let latest = received.max(requested + elapsed);
        let ahead = latest.0.saturating_sub((Wall(coverage.time_ms) + elapsed).0);
        let behind = coverage.time_ms.saturating_sub((earliest + elapsed).0);
        let skew = Duration::from_millis(ahead.max(behind));
        if skew > MAX_CLOCK_SKEW {
            return Err(ArchiveError::ClockSkew(skew).into());
        }
        // A wall time is rounded down to milliseconds.
        Ok(TimedPage { page, coverage, requested: earliest, received: Wall(latest.0 + 1) })
    }

    /// Continues the stored chains when the follower starts, and otherwise begins a new one.
    async fn open_chain(&mut self, kv: &dyn Kv) -> Result<(), BackupError> {
        let TimedPage { coverage: Coverage { cluster, .. }, received, .. } =
            self.fetch(kv, Some(ChangeCursor::now())).await?;
        let Catalog { chains } = Catalog::of_cluster(&self.repository, &cluster, &self.options.bucket).await?;
        if !self.has_resumed {
            let with_point = chains.iter().rfind(|chain| chain.head().covers.is_some());
            let scanning = chains.last().filter(|chain| chain.head().covers.is_none());
            let mut resumed = Vec::new();
            for chain in with_point.into_iter().chain(scanning) {
                match self.resume(chain).await {
                    Err(BackupError::Archive(damage @ (ArchiveError::Missing(_) | ArchiveError::Damaged { .. }))) => {
                        self.notes.push(format!("cannot continue chain {}: {damage}", chain.name));
                    }
                    open => resumed.push(open?),
                }
            }
            self.has_resumed = true;
            self.chains = resumed;
            if !self.chains.is_empty() {
                return Ok(());
            }
        }
        let name = ChainName {
            bucket: self.options.bucket.clone(),
            cluster,
            number: chains.last().map_or(1, |last| last.name.number.saturating_add(1)),
            id: self.env.entropy.u64() as u32,
            repeats_time: chains
                .iter()
                .any(|chain| was_set_back(chain.head().ends, received.max(self.env.clock.wall()))),
        };
        self.notes.push(format!("starting chain {name} with a scan of the bucket"));
        self.chains.push(OpenChain::new(name, self.env.clock.now()));
        Ok(())
    }

    /// Reads the header of a chain's newest segment, and fails if it has another prefix.
    async fn newest_header(&self, chain: &Chain) -> Result<Header, BackupError> {
        let (header, _) = Segment::download(&self.repository, chain.name.path_of(&chain.head())).await?.decode()?;
        if header.prefix != self.options.prefix {
            return Err(ArchiveError::OtherPrefix(header.prefix).into());
        }
        Ok(header)
    }

    async fn resume(&mut self, chain: &Chain) -> Result<OpenChain, BackupError> {
        let header = self.newest_header(chain).await?;
        let mut open = OpenChain { header: Some(header), ..OpenChain::new(chain.name.clone(), self.env.clock.now()) };
        chain.lineage(chain.head())?.into_iter().for_each(|segment| open.add_stored(segment, chain.segments[&segment]));
        self.newest_point = self.newest_point.max(open.covers);
        self.notes.push(format!("continuing chain {}", chain.name));
        Ok(open)
    }

    /// Adds one page to a chain. Returns false if the chain has ended.
    async fn extend(
        &mut self,
        chain: &mut OpenChain,
        kv: &dyn Kv,
        bucket: &serde_json::Value,
    ) -> Result<bool, BackupError> {
        if chain.rows.len() >= SEGMENT_BYTES {
            self.store(chain).await?;
        }
        let fetched = self.fetch(kv, chain.header.as_ref().map(|header| header.cursor.clone())).await;
        let end = match &fetched {
            Err(BackupError::Cluster(error)) if error.reason() == Some(ErrorReason::CursorExpired) => {
                error.detail.split(';').next()
            }
            Ok(page) if page.coverage.cluster != chain.name.cluster => Some("another cluster has answered"),
            Ok(page) if was_set_back(chain.ends, page.received) => Some("the clock was set back"),
            _ => None,
        };
        // Keep the last moment before a change or an outage as a point, because a user will ask for it.
        let ends_period =
            fetched.as_ref().map_or(true, |fetched| chain.rows.is_empty() && !fetched.page.changes.is_empty());
        if (end.is_some() || ends_period) && chain.covers > chain.stored_covers() {
            self.store(chain).await?;
        }
        if let Some(cause) = end {
            self.notes.push(format!("chain {} has ended: {cause}", chain.name));
            return Ok(false);
        }
        let TimedPage { page, coverage, requested, received } = fetched?;
        let is_busy = page.changes.len() >= BUSY_CHANGES;
        page.changes.into_iter().for_each(|change| segment::append_row(&mut chain.rows, change));
        let has_new_settings = chain.header.as_ref().is_some_and(|header| header.bucket != *bucket);
        chain.header =
            Some(Header { cursor: page.cursor, prefix: self.options.prefix.clone(), bucket: bucket.clone() });
        chain.ends = chain.ends.max(received);
        if coverage.complete {
            chain.covers = Some(requested);
        }
        let has_news =
            !chain.rows.is_empty() || has_new_settings || chain.stored_covers().is_none() && coverage.complete;
        let has_caught_up = coverage.complete || !page.more;
        let can_wait = is_busy && chain.stored_covers().is_some_and(|covers| received < covers + self.options.interval);
        let silence = self.options.interval.saturating_mul(SILENT_INTERVALS).min(MAX_SILENCE);
        if (has_news && has_caught_up && !can_wait)
            || (self.is_finishing && coverage.complete)
            || chain.head.is_none_or(|head| head.ends + silence <= chain.ends)
        {
            self.store(chain).await?;
        }
        if has_caught_up {
            let pause = if is_busy { self.options.interval / 10 } else { self.options.interval };
            chain.due = (chain.due + pause).max(self.env.clock.now());
        }
        Ok(true)
    }

    /// Stores the rows together with the cursor after them.
    async fn store(&mut self, chain: &mut OpenChain) -> Result<(), BackupError> {
        let Some(header) = &chain.header else { return Ok(()) };
        let name = SegmentName {
            sequence: chain.head.map_or(0, |head| head.sequence + 1),
            id: self.env.entropy.u64(),
            parent: chain.head.map_or(0, |head| head.id),
            covers: chain.covers,
            ends: chain.ends,
        };
        let path = chain.name.path_of(&name);
        let encoded = segment::encode(&path, header, &chain.rows);
        let bytes = encoded.len() as u64;
        self.repository.put(&path, encoded).await?;
        if chain.first_point.is_none() {
            let stored = indicatif::HumanBytes(chain.scan_bytes + bytes);
            let state = if name.covers.is_some() { "has its first restore point" } else { "has no restore point yet" };
            self.notes.push(format!("chain {} {state}, after {stored}", chain.name));
        }
        // An operator may have deleted the chain, or another follower pruned it while this one was paused.
        if let Some(parent) = chain.head
            && self.repository.store.head(&chain.name.path_of(&parent)).await.is_err()
        {
            self.next_upkeep = self.env.clock.now();
        }
        chain.rows = Vec::new();
        chain.add_stored(name, bytes);
        self.newest_point = name.covers.or(self.newest_point);
        Ok(())
    }

    /// Abandons the chains that have lost a segment, and prunes a part of those that have expired.
    async fn upkeep(&mut self) -> Result<(), BackupError> {
        let FollowOptions { keep, ref bucket, .. } = self.options;
        if let Some(open) = self.chains.first().filter(|_| self.next_upkeep <= self.env.clock.now()) {
            self.next_upkeep = self.env.clock.now() + UPKEEP_INTERVAL.min(keep / 4);
            let catalog = Catalog::of_cluster(&self.repository, &open.name.cluster, bucket).await?;
            // Followers that start at the same moment find no chain to compare their prefixes with.
            for twin in
                catalog.chains.iter().filter(|chain| chain.name.number == open.name.number && chain.name != open.name)
            {
                self.newest_header(twin).await?;
            }
            // This time has been compared with the cluster's, unlike the clock's present reading.
            let oldest = Wall(open.ends.0.saturating_sub(keep.as_millis() as u64));
            let is_closed = |chain: &&Chain| self.chains.iter().all(|open| open.name != chain.name);
            self.expired.clear();
            for chain in catalog.expired(oldest).filter(is_closed) {
                self.notes.push(format!("pruning chain {}", chain.name));
                self.expired.extend(chain.segments.keys().map(|segment| chain.name.path_of(segment)));
            }
            self.chains.retain(|open| {
                let stored = catalog.chains.iter().find(|chain| chain.name == open.name);
                let is_whole = open.head.is_none_or(|head| {
                    stored.is_some_and(|chain| chain.segments.contains_key(&head) && chain.lineage(head).is_ok())
                });
                if !is_whole {
                    self.notes.push(format!("chain {} has ended: a segment is missing", open.name));
                }
                is_whole
            });
        }
        // The newest go first, so that the rest of a chain stays whole.
        let step = self.expired.split_off(self.expired.len().saturating_sub(PRUNE_STEP));
        let deleted = self.repository.store.delete_stream(stream::iter(step.into_iter().rev().map(Ok)).boxed());
        let deleted =
            deleted.filter(|result| std::future::ready(!matches!(result, Err(object_store::Error::NotFound { .. }))));
        deleted.try_for_each(async |_| Ok(())).await.map_err(|error| self.repository.error(&error))
    }
}

/// Returns whether `now` is further behind a stored time than the clocks of two followers may differ.
fn was_set_back(stored: Wall, now: Wall) -> bool {
    now + 2 * MAX_CLOCK_SKEW < stored
}
