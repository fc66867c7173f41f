//! Turns a file into batches of valid rows with distinct keys.

use tokio::sync::mpsc::Sender;

use super::args::FileArgs;
use super::duplicates::SeenKeys;
use super::error::{FileError, RowError};
use super::format::open_reader;
use super::input::Input;
use super::mergeable::MergeableBucket;
use super::progress::Progress;
use super::row::{ParsedRow, Row, RowReader};
use crate::cli::export_format::{ExportedSettings, LineTally};
use crate::kv::admin::{BucketView, LARGEST_MERGED_OBJECT};
use crate::kv::batch::MAX_BATCH_OPS;
use crate::node::Config;
use crate::platform::env::Env;
use crate::protocol::ring::BucketKind;
use crate::protocol::types::Key;
use crate::server::http::check_header_safe;

/// Maximum size of the values in a batch. A larger row gets a batch of its own.
pub(crate) const BATCH_BYTES: usize = 512 << 10;
/// Factor by which quoting, base64 and indentation may enlarge an object in a file.
const ENCODING_OVERHEAD: u64 = 3;

/// Rows with their line numbers.
pub(crate) type Batch = Vec<(u64, Row)>;

/// The limits of the target bucket.
#[derive(Clone, Copy)]
pub(crate) struct Limits {
    max_value: u64,
    pub(super) max_object: u64,
    max_siblings: u32,
    keeps_siblings: bool,
    pub(super) is_linearizable: bool,
    pub(super) mergeable: Option<MergeableBucket>,
}

impl Default for Limits {
    fn default() -> Self {
        let node = Config::default().node;
        Self {
            max_value: node.max_value as u64,
            max_object: node.max_object as u64,
            max_siblings: node.max_siblings,
            keeps_siblings: true,
            is_linearizable: false,
            mergeable: None,
        }
    }
}

impl Limits {
    pub(crate) fn of(bucket: &BucketView) -> Self {
        let keeps_siblings = match bucket.kind() {
            Some(BucketKind::LastWriteWins | BucketKind::Linearizable | BucketKind::Mergeable(_)) => false,
            Some(BucketKind::Siblings | BucketKind::Cache) | None => true,
        };
        let is_linearizable = bucket.kind() == Some(BucketKind::Linearizable);
        Self {
            max_value: bucket.max_value,
            max_object: bucket.max_object,
            max_siblings: bucket.max_siblings,
            keeps_siblings,
            is_linearizable,
            mergeable: MergeableBucket::of(bucket),
        }
    }

    /// Checks a row. One that a bucket with no higher limits has held passes, however large concurrent writes made it.
    pub(crate) fn check(&self, mut row: Row) -> Result<Row, RowError> {
        if row.offset.is_some() && !self.is_linearizable {
            return Err(RowError::PartNeedsLinearizable);
        }
        if row.versions.len() > 1 && !self.keeps_siblings {
            return Err(RowError::TooManySiblings { count: row.versions.len(), max: 1 });
        }
        let may_exceed = row.was_stored
            && row.offset.is_none()
            && row.settings.are_within(self.max_value, self.max_object, self.max_siblings);
        row.exceeds_limits = match self.check_size(&row) {
            Err(error) if !may_exceed => return Err(error),
            Err(_) => true,
            Ok(()) => {
                may_exceed
                    && (self.is_near_max_object(&row) || row.values().any(|value| check_header_safe(value).is_err()))
            }
        };
        match self.mergeable {
            Some(bucket) => bucket.convert(row),
            None => Ok(row),
        }
    }

    /// The stored record also has the versions of siblings and entries, whose size is not known here.
    fn is_near_max_object(&self, row: &Row) -> bool {
        const VERSION_BYTES: usize = 512;
        const ENTRY_BYTES: usize = 32;
        let commas = || row.values().flat_map(|value| &value.bytes).filter(|byte| **byte == b',').count();
        let extra = match (self.mergeable, row.versions.len()) {
            (Some(_), _) => ENTRY_BYTES * commas(),
            (None, 1) => return false,
            (None, versions) => VERSION_BYTES * versions,
        };
        (row.size() + extra) as u64 > self.max_object
    }

    fn check_size(&self, row: &Row) -> Result<(), RowError> {
        let size = row.values().map(|value| value.bytes.len() as u64).max().unwrap_or(0);
        let max_siblings = self.max_siblings as usize;
        match row.versions.len() {
            _ if size > self.max_value => Err(RowError::TooLarge { size, max: self.max_value }),
            count if count > max_siblings.max(1) => Err(RowError::TooManySiblings { count, max: max_siblings }),
            _ if row.size() as u64 > self.max_object => {
                Err(RowError::ObjectTooLarge { size: row.size(), max: self.max_object })
            }
            _ => Ok(()),
        }
    }
}

/// Sends the file's rows to `batches`, until it ends or the receiver is dropped. Blocks the thread.
///
/// `limits_for` gets the settings in the first row, and returns the limits that then apply, or `None` to stop.
pub(super) fn read(
    args: &FileArgs,
    max_object: u64,
    limits_for: impl FnOnce(ExportedSettings) -> Option<Limits>,
    progress: &Progress,
    batches: &Sender<Batch>,
) -> Result<(), FileError> {
    // An export's own limit is known only after its first row.
    let max_object =
        if args.key.is_empty() { LARGEST_MERGED_OBJECT } else { max_object.max(Limits::default().max_object) };
    let input = Input::open(args, ENCODING_OVERHEAD * max_object)?;
    progress.set_unverified(input.is_unverified);
    let mut reader = CountingReader { rows: open_reader(input, args)?, tally: LineTally::default(), progress };
    let first = loop {
        match reader.next_row()? {
            Some((line, Err(error))) => progress.reject(line, &error),
            Some((line, Ok(row))) => break Some((line, row)),
            None => break None,
        }
    };
    let settings = first.as_ref().map(|(_, row)| row.settings.clone()).unwrap_or_default();
    let Some(limits) = &limits_for(settings) else { return Ok(()) };
    let mut source =
        Source { first, reader, seen: SeenKeys::default(), continued: None, env: Env::real(), args, limits, progress };
    let mut batch = Batch::new();
    let mut bytes = 0;
    loop {
        let next = source.next_valid();
        match next {
            Ok(None) => progress.set_unverified(false),
            Err(error @ FileError::DamagedStream(_)) => return Err(error),
            _ => {}
        }
        // A part of a collection gets a batch of its own.
        let size_of = |row: &Row| if row.offset.is_some() { BATCH_BYTES + 1 } else { row.size() };
        let fits =
            matches!(&next, Ok(Some((_, row))) if batch.len() < MAX_BATCH_OPS && bytes + size_of(row) <= BATCH_BYTES);
        if !fits && !batch.is_empty() {
            bytes = 0;
            if batches.blocking_send(std::mem::take(&mut batch)).is_err() {
                return Ok(());
            }
        }
        let Some((line, row)) = next? else { return Ok(()) };
        bytes += size_of(&row);
        batch.push((line, row));
    }
}

/// A reader that reports, at the end of the file, whether an export lacks lines.
struct CountingReader<'a> {
    rows: Box<dyn RowReader>,
    tally: LineTally,
    progress: &'a Progress,
}

impl RowReader for CountingReader<'_> {
    fn next_row(&mut self) -> Result<Option<ParsedRow>, FileError> {
        let next = self.rows.next_row()?;
        match &next {
            Some((_, parsed)) => self.tally.add_line(parsed.as_ref().ok().and_then(|row| row.boundary)),
            None => self.progress.set_incomplete(self.tally.is_incomplete()),
        }
        Ok(next)
    }
}

struct Source<'a> {
    first: Option<(u64, Row)>,
    reader: CountingReader<'a>,
    seen: SeenKeys,
    /// The key of the last row, if that was a part of a collection.
    continued: Option<Key>,
    env: Env,
    args: &'a FileArgs,
    limits: &'a Limits,
    progress: &'a Progress,
}

impl Source<'_> {
    fn next_row(&mut self) -> Result<Option<ParsedRow>, FileError> {
        self.first.take().map_or_else(|| self.reader.next_row(), |(line, row)| Ok(Some((line, Ok(row)))))
    }

    /// Returns the next row to store, and reports the rows that it skips.
    fn next_valid(&mut self) -> Result<Option<(u64, Row)>, FileError> {
        while let Some((line, parsed)) = self.next_row()? {
            let continued = self.continued.take();
            let parsed = parsed.map(|row| row.with_ttl(self.args.ttl));
            let checked = parsed.and_then(|row| self.limits.check(row)).and_then(|row| match row.offset {
                Some(1..) if continued.as_ref() != Some(&row.key) => Err(RowError::StrayPart),
                _ => Ok(row),
            });
            let Ok(mut row) = checked.inspect_err(|error| self.progress.reject(line, error)) else { continue };
            if let Err(error) = row.check_attributes(self.env.clock.wall()) {
                self.progress.reject(line, &error.detail);
            } else if row.offset.is_some_and(|offset| offset > 0) {
                self.continued = continued;
                if row.retain_live(self.env.clock.wall()) {
                    return Ok(Some((line, row)));
                }
            } else if let Some(first) = self.seen.insert(row.key.as_bytes(), line).map_err(FileError::Scratch)? {
                self.progress.reject_duplicate(line, &row.key, first);
            } else {
                self.continued = row.offset.map(|_| row.key.clone());
                if row.retain_live(self.env.clock.wall()) {
                    return Ok(Some((line, row)));
                }
                self.progress.add_expired();
            }
        }
        Ok(None)
    }
}
