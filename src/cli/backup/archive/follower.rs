//! Reads a bucket's feed, and stores it as chains of segments.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::oneshot::{self, error::TryRecvError};

use super::audit::{Audit, Findings, check_prefix, latest_time};
use super::name::{ChainName, SegmentName};
use super::open_chain::OpenChain;
use super::segment::{self, Header, if_intact};
use super::{ArchiveError, Catalog, Chain, Omitted};
use crate::cli::backup::{BackupError, Repository};
use crate::kv::admin::archives::Stall;
use crate::kv::{ChangeCursor, ChangeOptions, ChangePage, Coverage, ErrorReason, Kv, MAX_PAGE_KEYS, Transactions};
use crate::platform::env::Env;
use crate::platform::env::join::join_all;
use crate::protocol::types::{Bucket, Mono, Wall};

/// The size of the rows at which a segment is stored early.
const SEGMENT_BYTES: usize = 16 << 20;
/// A bucket without changes gets a segment after this many intervals, and after `MAX_SILENCE` at the latest.
const SILENT_INTERVALS: u32 = 6;
const MAX_SILENCE: Duration = Duration::from_secs(30);
/// After a page with this many changes, the follower reads on soon, so that no backlog delays the next point.
const BUSY_CHANGES: usize = 500;
const MAX_CLOCK_SKEW: Duration = Duration::from_secs(2);
const PAGE_TIMEOUT: Duration = Duration::from_secs(10);
/// A store that keeps losing segments, or a cluster of two releases, causes at most one scan in this many intervals.
const RESCAN_INTERVALS: u32 = 10;
/// Audits are one interval apart for each page of their listing, and within these bounds.
const MIN_AUDIT_INTERVALS: usize = 6;
const MAX_AUDIT_PAUSE: Duration = Duration::from_secs(3600);
const AUDIT_RETRY_DELAY: Duration = Duration::from_secs(300);
const SEGMENTS_PER_LISTING_PAGE: usize = 1000;

#[derive(Clone)]
pub(crate) struct FollowOptions {
    pub(crate) bucket: Bucket,
    pub(crate) prefix: String,
    pub(crate) interval: Duration,
    pub(crate) keep: Duration,
}

/// A page with the times of its request and its arrival.
struct TimedPage {
    page: ChangePage,
    coverage: Coverage,
    requested: Wall,
    received: Wall,
}

/// The archive of the cluster that the follower has last opened a chain for.
struct KnownArchive {
    cluster: String,
    /// The highest number and the latest time of its chains. A listing may not show them yet.
    last_number: u32,
    latest: Wall,
}

pub(crate) struct Follower {
    env: Env,
    repository: Arc<Repository>,
    /// `keep` is raised to the time that the archive records, unless `shortens_keep`.
    options: FollowOptions,
    shortens_keep: bool,
    segment_bytes: usize,
    /// `None` until the follower has listed the archive.
    archive: Option<KnownArchive>,
    /// Oldest first. There are two while a new chain has no point yet.
    chains: Vec<OpenChain>,
    is_finishing: bool,
    /// The last time that was compared with the cluster's, unlike the clock's present reading.
    checked_time: (Wall, Mono),
    audit: Option<oneshot::Receiver<Result<Findings, BackupError>>>,
    next_audit: Mono,
    newest_point: Option<Wall>,
    /// Whether a chain has lost a segment, and no point has been stored since.
    has_lost_chain: bool,
    next_rescan: Mono,
    /// Whether a running step waits for the store, and not for the cluster.
    pub(crate) is_at_store: Arc<AtomicBool>,
    /// Messages for the operator, which the caller takes.
    pub(crate) notes: Vec<String>,
}

impl Follower {
    pub(crate) fn new(env: Env, repository: Arc<Repository>, options: FollowOptions) -> Self {
        let now = env.clock.now();
        Self {
            env,
            repository,
            options,
            shortens_keep: false,
            segment_bytes: SEGMENT_BYTES,
            archive: None,
            chains: Vec::new(),
            is_finishing: false,
            checked_time: (Wall(0), now),
            audit: None,
            next_audit: now,
            newest_point: None,
            has_lost_chain: false,
            next_rescan: now,
            is_at_store: Arc::default(),
            notes: Vec::new(),
        }
    }

    /// Applies the follower's `keep` even if the archive records a longer time.
    pub(crate) const fn shorten_keep(&mut self) {
        self.shortens_keep = true;
    }

    /// Stores smaller segments, so that the rows in memory stay below about `bytes`.
    pub(crate) fn limit_memory(&mut self, bytes: usize) {
        self.segment_bytes = bytes.clamp(1, SEGMENT_BYTES);
    }

    /// Returns the `covers` of the newest point that can be restored.
    pub(crate) const fn newest_point(&self) -> Option<Wall> {
        self.newest_point
    }

    /// Returns whether some follower has stored a point or a part of a scan at this URL.
    pub(crate) fn has_segments(&self) -> bool {
        self.archive.as_ref().is_some_and(|archive| archive.latest > Wall(0))
    }

    /// Returns the reason that the last successful step reached no point.
    pub(crate) fn stall(&self) -> Option<Stall> {
        if self.chains.iter().any(|chain| chain.first_point.is_some() && chain.stall.is_none()) {
            None
        } else if self.has_lost_chain {
            Some(Stall::MissingSegment)
        } else {
            Some(self.chains.first().and_then(|chain| chain.stall).unwrap_or(Stall::Scan))
        }
    }

    /// Counts the keys that the newest point omits.
    pub(crate) fn omitted_keys(&self) -> u64 {
        let omitted = self.chains.iter().filter_map(|chain| chain.header.as_ref()?.omitted.as_ref());
        omitted.map(Omitted::in_newest_point).max().unwrap_or(0)
    }

    /// Makes the following steps store a point as soon as they can.
    pub(crate) const fn finish(&mut self) {
        self.is_finishing = true;
    }

    /// Reads one page for each chain that is due, and returns the time until the next is. `bucket` has the bucket's current
    /// settings. A step that fails can be repeated, but one that is dropped needs a new follower.
    pub(crate) async fn step(&mut self, kv: &dyn Kv, bucket: &serde_json::Value) -> Result<Duration, BackupError> {
        self.take_findings()?;
        let extended = self.extend_all(kv, bucket).await;
        self.is_at_store.store(false, Ordering::Relaxed);

        // This follows a failure too, because only pruning frees a full disk.
        self.start_audit();
        extended?;

        let now = self.env.clock.now();
        Ok(self.chains.iter().map(|chain| chain.due.since(now)).min().unwrap_or(self.options.interval))
    }

    async fn extend_all(&mut self, kv: &dyn Kv, bucket: &serde_json::Value) -> Result<(), BackupError> {
        let least_age = self.options.interval.saturating_mul(RESCAN_INTERVALS);
        if self.chains.len() < 2 && self.chains.iter().all(|chain| chain.needs_successor(self.options.keep, least_age))
        {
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
        // On a full disk it cannot store that overlap, so it also ends once it has expired.
        if let [old, new] = &self.chains[..]
            && let Some(first) = new.first_point
            && (old.stored_covers() > Some(first) || first + self.options.keep < self.checked_now())
        {
            self.chains.remove(0);
        }
        result
    }

    async fn fetch(
        &mut self,
        kv: &dyn Kv,
        cursor: Option<ChangeCursor>,
        pause: bool,
    ) -> Result<TimedPage, BackupError> {
        let options = ChangeOptions {
            cursor,
            limit: MAX_PAGE_KEYS,
            values: true,
            complete: true,
            pause,
            timeout: PAGE_TIMEOUT,
            ..ChangeOptions::default()
        };
        let began = self.env.clock.now();
        let requested = self.env.clock.wall();
        self.is_at_store.store(false, Ordering::Relaxed);
        let page = kv.changes(self.options.bucket.clone(), options.with_prefix(self.options.prefix.clone())).await;
        self.is_at_store.store(true, Ordering::Relaxed);
        let received = self.env.clock.wall();
        let mut page = page?;
        let coverage = page.coverage.take().ok_or(ArchiveError::NoCoverage)?;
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
        self.checked_time = (earliest, self.env.clock.now());

        // A wall time is rounded down to milliseconds.
        Ok(TimedPage { page, coverage, requested: earliest, received: Wall(latest.0 + 1) })
    }

    /// Continues the stored chains when the follower starts, and otherwise begins a new one.
    async fn open_chain(&mut self, kv: &dyn Kv) -> Result<(), BackupError> {
        let TimedPage { coverage: Coverage { cluster, .. }, received, .. } =
            self.fetch(kv, Some(ChangeCursor::now()), false).await?;
        let mut archive = match self.archive.take_if(|archive| archive.cluster == cluster) {
            Some(archive) => archive,
            None => {
                let catalog = Catalog::of_cluster(&self.repository, &cluster, &self.options.bucket).await?;
                let resumed = self.resume(&catalog).await?;
                let last_number = catalog.chains.last().map_or(0, |last| last.name.number);
                let archive = KnownArchive { cluster: cluster.clone(), last_number, latest: latest_time(&catalog) };
                if self.chains.is_empty() && !resumed.is_empty() {
                    self.chains = resumed;
                    self.archive = Some(archive);
                    return Ok(());
                }
                archive
            }
        };

        let listed = Catalog::last_number(&self.repository, &cluster, &self.options.bucket).await;
        archive.last_number = archive.last_number.max(*listed.as_ref().unwrap_or(&0));
        let archive = self.archive.insert(archive);
        listed?;

        archive.last_number = archive.last_number.saturating_add(1);
        let name = ChainName {
            bucket: self.options.bucket.clone(),
            cluster,
            number: archive.last_number,
            id: self.env.entropy.u64() as u32,
            repeats_time: was_set_back(archive.latest, received.max(self.env.clock.wall())),
        };
        self.notes.push(format!("starting chain {name} with a scan of the bucket"));

        let mut due = self.env.clock.now();
        if self.has_lost_chain {
            due = due.max(self.next_rescan);
            self.next_rescan = due + self.options.interval.saturating_mul(RESCAN_INTERVALS);
        }
        self.chains.push(OpenChain::new(name, due));
        Ok(())
    }

    /// Returns the newest chain with a point, and a later one without. Fails if the archive has another prefix.
    async fn resume(&mut self, catalog: &Catalog) -> Result<Vec<OpenChain>, BackupError> {
        let with_point = catalog.chains.iter().rfind(|chain| chain.points().next().is_some());
        let scanning = catalog.chains.last().filter(|chain| chain.points().next().is_none());
        let mut candidates: Vec<(&Chain, Option<Header>)> = Vec::new();
        for chain in with_point.into_iter().chain(scanning) {
            candidates.push((chain, if_intact(chain.newest_header(&self.repository).await)?));
        }
        check_prefix(candidates.last().and_then(|(_, header)| header.as_ref()), &self.options.prefix)?;

        let mut resumed = Vec::new();
        for (chain, header) in candidates {
            self.adopt_keep(chain.recorded_keep(&self.repository).await?);
            let Some(header) = header else {
                self.notes.push(format!("cannot continue chain {}: its newest segment is damaged", chain.name));
                continue;
            };
            if header.prefix != self.options.prefix {
                continue;
            }

            let lineage = match chain.lineage(chain.head()) {
                Ok(lineage) => lineage,
                Err(missing) => {
                    self.notes.push(format!("cannot continue chain {}: {missing}", chain.name));
                    continue;
                }
            };
            self.notes.push(format!("continuing chain {}", chain.name));
            if let Some(omitted) = header.omitted.as_ref().filter(|omitted| !omitted.is_empty()) {
                self.notes.push(format!("chain {} is partial: {omitted}", chain.name));
            }
            let mut open =
                OpenChain { header: Some(header), ..OpenChain::new(chain.name.clone(), self.env.clock.now()) };
            lineage.into_iter().for_each(|segment| open.add_stored(segment, chain.segments[&segment]));
            self.newest_point = self.newest_point.max(open.stored_covers());
            resumed.push(open);
        }
        Ok(resumed)
    }

    fn adopt_keep(&mut self, recorded: Duration) {
        if recorded > self.options.keep && !self.shortens_keep {
            self.options.keep = recorded;
            let time = humantime::format_duration(recorded);
            self.notes
                .push(format!("keeping points for {time}, as the archive records; --shorten-keep applies --keep"));
        }
    }

    /// Adds one page to a chain. Returns false if the chain has ended.
    async fn extend(
        &mut self,
        chain: &mut OpenChain,
        kv: &dyn Kv,
        bucket: &serde_json::Value,
    ) -> Result<bool, BackupError> {
        if chain.rows.len() >= self.segment_bytes {
            self.store(chain).await?;
        }

        let pauses = std::mem::take(&mut chain.wants_pause);
        let fetched = self.fetch(kv, chain.header.as_ref().map(|header| header.cursor.clone()), pauses).await;
        let end = match &fetched {
            Err(BackupError::Cluster(error)) if error.reason() == Some(ErrorReason::CursorExpired) => {
                error.detail.split(';').next()
            }
            Ok(page) if page.coverage.cluster != chain.name.cluster => Some("another cluster has answered"),
            Ok(page) if was_set_back(chain.ends, page.received) => Some("the clock was set back"),
            _ => None,
        };
        // Keep the last moment before a change or an outage as a point, because a user will ask for it.
        let is_quiet = |fetched: &TimedPage| fetched.page.changes.is_empty() && fetched.coverage.complete;
        let ends_period = fetched.as_ref().map_or(true, |fetched| chain.rows.is_empty() && !is_quiet(fetched));
        // Rows that are in no point still have the last values before a purge.
        let has_last_rows = end.is_some() && chain.first_point.is_some() && !chain.rows.is_empty();
        if (end.is_some() || ends_period) && chain.covers > chain.stored_covers() || has_last_rows {
            self.store(chain).await?;
        }
        if let Some(cause) = end {
            self.notes.push(format!("chain {} has ended: {cause}", chain.name));
            return Ok(false);
        }

        let TimedPage { page, coverage, requested, received } = fetched?;
        let is_busy = page.changes.len() >= BUSY_CHANGES;
        let has_new_settings = chain.header.as_ref().is_some_and(|header| header.bucket != *bucket);
        let mut omitted = chain.header.take().map_or_else(|| Some(Omitted::default()), |header| header.omitted);
        for change in page.changes {
            if omitted.as_mut().is_some_and(|omitted| omitted.add_change(&change)) {
                let key = &change.key;
                self.notes
                    .push(format!("cannot archive {key}, a Redis collection above max_value; only a backup has it"));
            }
            segment::append_row(&mut chain.rows, change, segment::has_timed_dots(bucket));
        }
        chain.header = Some(Header {
            cursor: page.cursor,
            prefix: self.options.prefix.clone(),
            bucket: bucket.clone(),
            keep_ms: Some(self.options.keep.as_millis() as u64),
            omitted,
            transactions: coverage.transactions,
        });
        chain.ends = chain.ends.max(received);

        // A segment that may end within a transaction is no point.
        let is_partial = coverage.transactions == Some(Transactions::Partial);
        let is_point = coverage.complete && !is_partial;
        let is_point_due = chain.stored_covers().is_none_or(|covers| covers + self.options.interval <= received);
        if is_point || is_partial {
            chain.covers = is_point.then_some(requested);
        }
        chain.stall = if coverage.complete {
            (is_partial && is_point_due).then_some(Stall::Transactions)
        } else if !page.more {
            // A majority has responded with all that it may report.
            Some(Stall::LayoutChange)
        } else if chain.first_point.is_none() {
            Some(Stall::Scan)
        } else {
            Some(Stall::Backlog)
        };

        let has_news = !chain.rows.is_empty() || has_new_settings || chain.stored_covers().is_none() && is_point;
        let has_caught_up = coverage.complete || !page.more;
        let can_wait = is_partial || is_busy && !is_point_due;
        let silence = self.options.interval.saturating_mul(SILENT_INTERVALS).min(MAX_SILENCE);
        if (has_news && has_caught_up && !can_wait)
            || (self.is_finishing && is_point)
            || chain.rows.len() >= self.segment_bytes
            || chain.head().is_none_or(|head| head.ends + silence <= chain.ends)
        {
            self.store(chain).await?;
            if self.has_lost_ancestor(chain).await {
                self.abandon(&chain.name);
                return Ok(false);
            }
        }

        if coverage.complete && is_partial {
            // This page has taken the backlog, so a pause for the very next one is short.
            chain.wants_pause = !pauses && (is_point_due || self.is_finishing);
            let delay = if chain.wants_pause { Duration::ZERO } else { self.options.interval / 10 };
            chain.due = self.env.clock.now() + delay;
        } else if has_caught_up {
            let pause = if is_busy { self.options.interval / 10 } else { self.options.interval };
            chain.due = (chain.due + pause).max(self.env.clock.now());
        }
        Ok(true)
    }

    /// Stores the rows together with the cursor after them.
    async fn store(&mut self, chain: &mut OpenChain) -> Result<(), BackupError> {
        let Some(header) = &chain.header else { return Ok(()) };
        let name = SegmentName {
            sequence: chain.head().map_or(0, |head| head.sequence + 1),
            id: self.env.entropy.u64(),
            parent: chain.head().map_or(0, |head| head.id),
            covers: chain.covers,
            ends: chain.ends,
        };
        let path = chain.name.path_of(&name);
        let encoded = segment::encode(&path, header, &chain.rows);
        let bytes = encoded.len() as u64;
        self.is_at_store.store(true, Ordering::Relaxed);
        self.repository.put(&path, encoded).await?;

        if chain.first_point.is_none() {
            let stored = indicatif::HumanBytes(chain.scan_bytes + bytes);
            let state =
                if name.covers.is_some() { "has its first restore point" } else { "is still scanning the bucket" };
            self.notes.push(format!("chain {} {state}, after {stored}", chain.name));
        }
        chain.rows = Vec::new();
        chain.add_stored(name, bytes);
        if name.covers.is_some() {
            self.newest_point = name.covers;
            self.has_lost_chain = false;
        }
        if let Some(archive) = &mut self.archive {
            archive.latest = archive.latest.max(name.ends);
        }
        Ok(())
    }

    /// Checks the two segments that go first: a rule that expires objects deletes the oldest, and a follower that prunes
    /// while this one is paused deletes the newest. An audit checks the others, and these if the store refuses.
    async fn has_lost_ancestor(&self, chain: &OpenChain) -> bool {
        let ancestors = &chain.lineage[..chain.lineage.len().saturating_sub(1)];
        let paths: Vec<_> =
            ancestors.first().into_iter().chain(ancestors.last()).map(|(end, _)| chain.name.path_of(end)).collect();
        let sizes = join_all(paths.iter().map(|path| self.repository.size_of(path))).await;
        sizes.iter().any(|size| matches!(size, Ok(None)))
    }

    /// Gives up a chain that has lost a segment, together with its points.
    fn abandon(&mut self, name: &ChainName) {
        self.notes.push(format!("chain {name} has ended: a segment is missing or truncated"));
        self.chains.retain(|chain| chain.name != *name);
        self.newest_point = self.chains.iter().filter_map(OpenChain::stored_covers).max();
        self.has_lost_chain = true;
    }

    fn checked_now(&self) -> Wall {
        let (checked, checked_at) = self.checked_time;
        checked + self.env.clock.now().since(checked_at)
    }

    fn start_audit(&mut self) {
        let Some(archive) = &self.archive else { return };
        let now = self.env.clock.now();
        if self.audit.is_some() || now < self.next_audit {
            return;
        }

        let audit = Audit {
            repository: Arc::clone(&self.repository),
            cluster: archive.cluster.clone(),
            bucket: self.options.bucket.clone(),
            prefix: self.options.prefix.clone(),
            open: self.chains.iter().map(|chain| (chain.name.clone(), chain.lineage.clone())).collect(),
            now: self.checked_now(),
            keep: self.options.keep,
            shortens_keep: self.shortens_keep,
        };
        let (mut sender, receiver) = oneshot::channel();
        self.audit = Some(receiver);
        self.env.tasks.spawn(async move {
            tokio::select! {
                biased;
                () = sender.closed() => {}
                findings = audit.run() => drop(sender.send(findings)),
            }
        });
    }

    /// Acts on an audit that has ended. Fails if the archive belongs to another prefix.
    fn take_findings(&mut self) -> Result<(), BackupError> {
        let Some(received) = self.audit.as_mut().map(oneshot::Receiver::try_recv) else { return Ok(()) };
        if matches!(received, Err(TryRecvError::Empty)) {
            return Ok(());
        }
        self.audit = None;

        let Ok(result) = received else { return Ok(()) };
        let findings = match result {
            Ok(findings) => findings,
            Err(error @ BackupError::Archive(ArchiveError::OtherPrefix(_))) => {
                self.chains.clear();
                self.archive = None;
                return Err(error);
            }
            Err(error) => {
                self.notes.push(format!("cannot check or prune the archive: {error}"));
                self.next_audit = self.env.clock.now() + AUDIT_RETRY_DELAY.min(self.options.keep / 4);
                return Ok(());
            }
        };

        let intervals = (findings.segments / SEGMENTS_PER_LISTING_PAGE).max(MIN_AUDIT_INTERVALS);
        let pause = self.options.interval.saturating_mul(intervals as u32);
        self.next_audit = self.env.clock.now() + pause.min(MAX_AUDIT_PAUSE).min(self.options.keep / 4);
        if let Some(archive) = &mut self.archive {
            archive.latest = archive.latest.max(findings.latest);
        }

        self.notes.extend(findings.pruned.iter().map(|name| format!("pruned chain {name}")));
        for name in &findings.broken {
            if self.chains.iter().any(|chain| chain.name == *name) {
                self.abandon(name);
            }
        }
        Ok(())
    }
}

/// Returns whether `now` is further behind a stored time than the clocks of two followers may differ.
fn was_set_back(stored: Wall, now: Wall) -> bool {
    now + 2 * MAX_CLOCK_SKEW < stored
}
