//! The history of each key from a point on: through later chains, and then through the cluster's feed up to the present.
//!
//! Every row goes to a temporary store, under its key and the number of its **step**. A step is a segment, or the whole
//! contents of a point that does not descend from the previous one.

use std::collections::BTreeSet;
use std::ops::Bound::Unbounded;

use bytes::Bytes;
use futures_util::TryStreamExt as _;

use super::history::{KeyHistory, Period};
use super::name::SegmentName;
use super::replay::download_all;
use super::row::{KeyState, ROWS, changed_row_error};
use super::segment::{self, Header};
use super::{ArchiveError, Catalog, Point};
use crate::cli::backup::{BackupError, Meter, Repository};
use crate::kv::{ChangeOptions, ChangePage, Error, ErrorReason, MAX_PAGE_KEYS, Transactions};
use crate::platform::env::Clock;
use crate::platform::storage::{Batch, Durability, Storage, StorageError};
use crate::protocol::types::{Key, Wall};

/// Bytes after the key of a stored row: the numbers of its step and of the row in that step.
const POSITION_BYTES: usize = 8;

#[derive(Clone, Copy)]
enum Step {
    /// Rows of changes that happened in this period.
    Changes(Period),
    /// A key without a row is absent. A purge may have come first.
    Contents { period: Period, purge: Option<Period> },
    /// Its rows are incomplete.
    Abandoned,
}

/// The newest point that a timeline has reached.
struct Position<'a> {
    point: Point<'a>,
    header: Header,
}

/// A point, or the end of the feed, at which an undo of whole transactions begins or ends.
#[derive(Clone, Copy)]
pub(super) struct Boundary {
    /// The `unchanged_until` of the events just after it.
    pub(super) covers: Wall,
    pub(super) transactions: Transactions,
}

pub(crate) struct Timeline<'a> {
    repository: &'a Repository,
    storage: &'a dyn Storage,
    prefix: &'a [u8],
    meter: &'a Meter,
    steps: Vec<Step>,
    /// The numbers of the steps that have a state for every key.
    contents: Vec<usize>,
    position: Option<Position<'a>>,
    /// The end of the last period in which a key may have been written and deleted without a row.
    pub(super) unrecorded_until: Wall,
    /// The time until which the archive must be intact.
    needed_until: Wall,
    /// The first point, and the first that covers `needed_until`.
    pub(super) opening: Option<Boundary>,
    pub(super) closing: Option<Boundary>,
    /// Whether the bucket may have had transactions.
    pub(super) has_transactions: bool,
    /// The segment at which the archive could not be followed further.
    pub(crate) damage: Option<ArchiveError>,
}

impl<'a> Timeline<'a> {
    /// Prepares a timeline of the keys with a prefix. `storage` must be empty.
    pub(crate) fn new(
        repository: &'a Repository,
        storage: &'a dyn Storage,
        prefix: &'a [u8],
        meter: &'a Meter,
    ) -> Self {
        Self {
            repository,
            storage,
            prefix,
            meter,
            steps: Vec::new(),
            contents: Vec::new(),
            position: None,
            unrecorded_until: Wall(0),
            needed_until: Wall(0),
            opening: None,
            closing: None,
            has_transactions: false,
            damage: None,
        }
    }

    /// Reads the archive of one cluster from `start` to its end. Damage is an error only before `needed_until`.
    pub(crate) async fn read_archive(
        &mut self,
        catalog: &'a Catalog,
        start: Point<'a>,
        needed_until: Wall,
    ) -> Result<(), BackupError> {
        self.needed_until = needed_until;
        match self.follow_points(catalog, start).await {
            Err(BackupError::Archive(damage @ (ArchiveError::Missing(_) | ArchiveError::Damaged { .. })))
                if self.position.as_ref().is_some_and(|reached| reached.point.covers >= needed_until) =>
            {
                self.damage = Some(damage);
                Ok(())
            }
            result => result,
        }
    }

    async fn follow_points(&mut self, catalog: &'a Catalog, mut point: Point<'a>) -> Result<(), BackupError> {
        loop {
            self.add_contents(point).await?;
            let reached = self.add_descendants(point).await?;

            let others = catalog.chains.iter().flat_map(|chain| chain.whole_points());
            let later = others.filter(|other| other.covers >= reached.ends && other.covers > reached.covers);
            let next = later.min_by_key(|other| other.ends);
            if !next.is_some_and(|next| continues(&reached, &next))
                && reached.chain.head().ends > reached.ends
                && let Some(missing) = reached.chain.missing_segments().next()
            {
                return Err(missing.into());
            }

            let Some(next) = next else { return Ok(()) };
            point = next;
        }
    }

    async fn add_contents(&mut self, point: Point<'a>) -> Result<(), BackupError> {
        let step = self.begin_step();
        let lineage = point.chain.lineage(point.segment)?;
        let mut downloads = download_all(self.repository, point.chain, &lineage, self.meter);
        let mut first_seen = lineage[0].ends;
        let mut header = None;
        while let Some(segment) = downloads.try_next().await? {
            let (newest, rows) = segment.decode()?;
            if self.position.is_some() {
                first_seen = first_seen.min(first_write(&rows));
            }
            self.store(step, rows, false)?;
            header = Some(newest);
        }

        let Some(header) = header else { return Ok(()) };
        let is_recorded = self.position.as_ref().is_none_or(|reached| continues(&reached.point, &point));
        self.end_contents(step, generation_of(&header), first_seen, point.ends, is_recorded);
        self.reach(point, header);
        Ok(())
    }

    /// Adds the segments up to a point's newest descendant, and returns that.
    async fn add_descendants(&mut self, mut point: Point<'a>) -> Result<Point<'a>, BackupError> {
        let segments = descendants(&point)?;
        let mut downloads = download_all(self.repository, point.chain, &segments, self.meter);
        for name in &segments {
            let Some(segment) = downloads.try_next().await? else { break };
            let (header, rows) = segment.decode()?;
            let step = self.begin_step();
            self.store(step, rows, true)?;
            self.steps[step] = Step::Changes(Period { from: point.covers, to: name.ends });

            point = Point { segment: *name, covers: name.covers.unwrap_or(point.covers), ends: name.ends, ..point };
            self.reach(point, header);
        }
        Ok(point)
    }

    fn reach(&mut self, point: Point<'a>, header: Header) {
        // A segment that is no point has the `covers` of the one before, so it becomes no boundary.
        self.add_boundary(Boundary { covers: point.covers, transactions: header.transactions() });
        self.position = Some(Position { point, header });
    }

    fn add_boundary(&mut self, boundary: Boundary) {
        self.has_transactions |= boundary.transactions != Transactions::None;
        self.opening.get_or_insert(boundary);
        if boundary.covers >= self.needed_until {
            self.closing.get_or_insert(boundary);
        }
    }

    /// Adds the changes since the archive's end. If the feed no longer has them, adds the bucket's contents, which are of this
    /// `generation`.
    pub(crate) async fn read_feed(
        &mut self,
        read_page: impl AsyncFn(ChangeOptions) -> Result<ChangePage, Error>,
        generation: u64,
        clock: &dyn Clock,
    ) -> Result<(), BackupError> {
        let Some(Position { point, header }) = &self.position else { return Ok(()) };
        let covers = point.covers;
        let has_timed_dots = segment::has_timed_dots(&header.bucket);
        let unrecorded = header.unrecorded_transactions();
        let options = ChangeOptions { limit: MAX_PAGE_KEYS, values: true, complete: true, ..ChangeOptions::default() };
        let options = options.with_prefix(header.prefix.clone());

        let mut scan = None;
        let mut page = match read_page(options.clone().with_cursor(header.cursor.clone())).await {
            Err(error) if error.reason() == Some(ErrorReason::CursorExpired) => {
                scan = Some(self.begin_step());
                read_page(options.clone()).await?
            }
            page => page?,
        };

        let mut first_seen = clock.wall();
        loop {
            let has_caught_up = !page.more || page.coverage.as_ref().is_some_and(|coverage| coverage.complete);
            let rows: Vec<_> = page.changes.into_iter().map(|change| segment::row_of(change, has_timed_dots)).collect();
            if let Some(step) = scan {
                first_seen = first_seen.min(first_write(&rows));
                self.store(step, rows, false)?;
            } else {
                let step = self.begin_step();
                self.store(step, rows, true)?;
                self.steps[step] = Step::Changes(Period { from: covers, to: clock.wall() });
            }

            if has_caught_up {
                let transactions = page.coverage.and_then(|coverage| coverage.transactions).unwrap_or(unrecorded);
                self.add_boundary(Boundary { covers: Wall(u64::MAX), transactions });
                break;
            }
            page = read_page(options.clone().with_cursor(page.cursor)).await?;
        }

        if let Some(step) = scan {
            self.end_contents(step, Some(generation), first_seen, clock.wall(), false);
        }
        Ok(())
    }

    fn begin_step(&mut self) -> usize {
        self.steps.push(Step::Abandoned);
        self.steps.len() - 1
    }

    /// Completes a step with the bucket's contents. After a purge, each of them was written later, so `first_seen` bounds it.
    fn end_contents(&mut self, step: usize, generation: Option<u64>, first_seen: Wall, ends: Wall, is_recorded: bool) {
        let mut period = Period { from: Wall(0), to: ends };
        let mut purge = None;
        if let Some(reached) = &self.position {
            period.from = reached.point.covers;
            if generation != generation_of(&reached.header) {
                purge = Some(Period { from: period.from, to: first_seen.max(period.from) });
            }
        }

        if !is_recorded && purge.is_none() {
            self.unrecorded_until = ends;
        }
        self.steps[step] = Step::Contents { period, purge };
        self.contents.push(step);
    }

    /// Stores rows in a step. Unless it `keeps_all`, a key's row replaces its earlier ones.
    fn store(&self, step: usize, rows: Vec<(Key, Bytes)>, keeps_all: bool) -> Result<(), StorageError> {
        let mut batch = Batch::new();
        for (number, (key, line)) in (0_u32..).zip(rows) {
            if key.as_bytes().starts_with(self.prefix) {
                batch.put(ROWS, row_key(&key, step as u32, if keeps_all { number } else { 0 }), line);
            }
        }
        self.storage.commit(batch, Durability::Os).map(drop)
    }

    /// Returns the periods in which the bucket was purged.
    pub(crate) fn purges(&self) -> impl Iterator<Item = Period> {
        self.contents.iter().filter_map(|step| match self.steps[*step] {
            Step::Contents { purge, .. } => purge,
            Step::Changes(_) | Step::Abandoned => None,
        })
    }

    /// Returns the history of each key that has a row, in order.
    pub(crate) fn histories(&self) -> impl Iterator<Item = Result<KeyHistory<'_>, StorageError>> {
        let mut rows = self.storage.scan(ROWS, Unbounded, Unbounded).peekable();
        std::iter::from_fn(move || {
            let first = rows.next()?;
            let key = first.as_ref().map(|(stored, _)| stored.slice(..stored.len() - POSITION_BYTES)).ok();
            let rest = std::iter::from_fn(|| {
                rows.next_if(|row| {
                    row.as_ref().is_ok_and(|(stored, _)| key.as_ref().is_some_and(|it| stored.starts_with(it)))
                })
            });
            self.history_of(std::iter::once(first).chain(rest)).transpose()
        })
    }

    fn history_of(
        &self,
        rows: impl Iterator<Item = Result<(Bytes, Bytes), StorageError>>,
    ) -> Result<Option<KeyHistory<'_>>, StorageError> {
        let mut history = None;
        let mut contents = self.contents.iter().copied().peekable();
        for row in rows {
            let (stored, line) = row?;
            let state = KeyState::decode(&line).ok_or_else(changed_row_error)?;
            let history = history.get_or_insert_with(|| KeyHistory::new(self.storage, state.key.clone()));
            let step = step_of(&stored);

            while let Some(without_row) = contents.next_if(|other| *other < step) {
                self.add_to(history, without_row, None);
            }
            contents.next_if_eq(&step);
            self.add_to(history, step, Some((state, stored)));
        }

        if let Some(history) = &mut history {
            contents.for_each(|without_row| self.add_to(history, without_row, None));
        }
        Ok(history)
    }

    fn add_to(&self, history: &mut KeyHistory<'_>, step: usize, row: Option<(KeyState, Bytes)>) {
        match self.steps[step] {
            Step::Changes(period) | Step::Contents { period, purge: None } => history.add(row, period),
            Step::Contents { period, purge: Some(purge) } => {
                history.add_purge(purge);
                history.add(row, period);
            }
            Step::Abandoned => {}
        }
    }
}

/// Returns whether the chain of `next` has a row for every change since `reached`.
fn continues(reached: &Point<'_>, next: &Point<'_>) -> bool {
    let is_same_time = !next.chain.name.repeats_time || next.chain.name == reached.chain.name;
    is_same_time && next.chain.points().any(|first| first.covers <= reached.covers)
}

/// Returns the segments after a point, up to its newest descendant.
fn descendants(point: &Point<'_>) -> Result<Vec<SegmentName>, ArchiveError> {
    let mut family = BTreeSet::from([point.segment.id]);
    let mut newest = point.segment;
    for (segment, bytes) in point.chain.segments.range(point.segment..) {
        if *bytes > 0 && family.contains(&segment.parent) {
            family.insert(segment.id);
            newest = std::cmp::max_by_key(newest, *segment, |segment| segment.ends);
        }
    }
    Ok(point.chain.lineage(newest)?.split_off(point.segment.sequence as usize + 1))
}

fn generation_of(header: &Header) -> Option<u64> {
    header.bucket["settings"]["generation"].as_u64()
}

fn first_write(rows: &[(Key, Bytes)]) -> Wall {
    rows.iter().filter_map(|(_, line)| KeyState::decode(line)?.written).min().unwrap_or(Wall(u64::MAX))
}

/// Escapes the key's zero bytes and ends it with two, so that its rows are adjacent and the keys stay in order.
fn row_key(key: &Key, step: u32, number: u32) -> Bytes {
    let mut stored = Vec::with_capacity(key.as_bytes().len() + 2 + POSITION_BYTES);
    for byte in key.as_bytes() {
        stored.push(*byte);
        if *byte == 0 {
            stored.push(1);
        }
    }
    [&stored[..], &[0, 0], &step.to_be_bytes(), &number.to_be_bytes()].concat().into()
}

fn step_of(stored: &[u8]) -> usize {
    stored[stored.len() - POSITION_BYTES..][..4].iter().fold(0, |step, byte| step << 8 | usize::from(*byte))
}
