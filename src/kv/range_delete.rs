//! Deletes the keys of a prefix or range: lists a page, and deletes each of its keys with all siblings.
//!
//! A cursor passes a listed key only once its delete is acknowledged, or a read has found it without a value. A key that
//! is written meanwhile may remain. Each delete is a request to the [`Kv`], so sessions and near caches see it.

use std::collections::BTreeMap;
use std::iter::once;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::near_cache::is_single_replica;
use super::streams::clock_of;
use super::{
    BucketDefaults, ContextToken, Error, ErrorCode, ErrorReason, KeyPage, KeyView, Kv, ListCursor, ListOptions,
    Outcome, ReadOptions, RepairMode, WriteOptions,
};
use crate::platform::env::join::join_all;
use crate::platform::env::{BoxFuture, Clock};
use crate::platform::request::{Metering, RequestContext};
use crate::protocol::quorum::Level;
use crate::protocol::types::collect::CollectMap as _;
use crate::protocol::types::{Bucket, Mono, ObjectId};

/// Limits on the keys that are deleted at once. Each delete loads its value, and a listing does not show the sizes.
const MAX_CONCURRENCY: u64 = 32;
const MAX_LOADED_BYTES: u64 = 32 << 20;
/// Delay after a refusal by a `max_rate`.
const RATE_DELAY: Duration = Duration::from_millis(100);

/// A deletion in progress.
pub(crate) struct RangeDelete<'a> {
    kv: &'a dyn Kv,
    clock: Arc<dyn Clock>,
    bucket: Bucket,
    listing: ListOptions,
    /// A second level at which each page is listed and each key is read.
    other_level: Option<Level>,
    is_linearizable: bool,
    /// Whether a delete without a context replaces all that a read would find, so that no value has to be fetched.
    overwrites: bool,
    /// The end of a single page's time. Without one, each request has the listing's timeout.
    deadline: Option<Mono>,
    w: Level,
    sloppy: bool,
    /// Number of keys that are deleted at once.
    pub(crate) concurrency: usize,
    /// Whether to delete without reading a context, even if the bucket refuses that.
    pub(crate) is_blind: bool,
    /// The number of acknowledged deletes so far.
    pub(crate) deleted: u64,
}

impl<'a> RangeDelete<'a> {
    /// Prepares to read at the [`listing_levels`], and to write at the level of `defaults`. Refuses bounds that leave no key
    /// out, so that an unset variable cannot empty the bucket.
    pub(crate) fn new(
        kv: &'a dyn Kv,
        bucket: Bucket,
        mut listing: ListOptions,
        defaults: BucketDefaults,
    ) -> Result<Self, Error> {
        let has_start = !matches!(*listing.range.start, [] | [0]);
        let has_end = listing.range.end.iter().flatten().any(|byte| *byte < u8::MAX);
        if listing.prefix.is_empty() && !has_start && !has_end {
            let detail = format!(
                "a delete needs a prefix, start or end that leaves some keys out; to delete every key, run `quorate \
                 bucket purge {bucket}`"
            );
            return Err(Error::bad_parameter(detail));
        }

        // An earlier attempt may have left tombstones on too few replicas.
        listing.range.repairs_deletes = true;
        let (r, other_level) = listing_levels(listing.r, &defaults);
        let write = WriteOptions { w: defaults.w, sloppy: defaults.sloppy, ..WriteOptions::default() };
        Ok(Self {
            kv,
            clock: clock_of(kv),
            bucket,
            listing: ListOptions { r, ..listing },
            other_level,
            is_linearizable: defaults.max_clock_drift.is_some(),
            overwrites: r == defaults.w && defaults.should_overwrite(&write),
            deadline: None,
            w: defaults.w,
            sloppy: defaults.sloppy,
            concurrency: (MAX_LOADED_BYTES / defaults.max_value.max(1)).clamp(1, MAX_CONCURRENCY) as usize,
            is_blind: false,
            deleted: 0,
        })
    }

    /// Deletes all pages, however long a `max_rate` makes that take. An error has the outcome of the key that failed.
    pub(crate) async fn all(&mut self) -> Result<(), Error> {
        while let Some(cursor) = self.delete_page().await? {
            self.listing.cursor = Some(cursor);
        }
        Ok(())
    }

    /// Deletes one page within the listing's timeout, and returns the cursor of the next. The page ends early if time
    /// runs short or a later key is refused, so an error with the outcome "not applied" has deleted nothing.
    #[cfg(feature = "http")]
    pub(crate) async fn one_page(&mut self) -> Result<Option<ListCursor>, Error> {
        self.deadline = Some(self.clock.now() + self.listing.timeout);
        self.delete_page().await
    }

    /// Converts the error of one key into that of the whole deletion.
    pub(crate) fn with_progress(&self, error: Error) -> Error {
        if self.deleted == 0 {
            return error;
        }
        let detail = format!("stopped after deleting {} of the keys: {}", self.deleted, error.detail);
        Error { outcome: Outcome::Unknown, detail, ..error }
    }

    async fn delete_page(&mut self) -> Result<Option<ListCursor>, Error> {
        let KeyPage { keys, cursor, .. } = self.list().await?;
        let (first, others) = keys.split_at(keys.len().min(1));
        let mut done = 0;

        // The first key goes alone, because no cursor can stand before it.
        for group in once(first).chain(others.chunks(self.concurrency)) {
            // The listing has paid for that key, so a page makes progress under any `max_rate`.
            let metering = if done == 0 { Metering::Admitted } else { Metering::New };
            let results = join_all(group.iter().map(|key| self.delete_key(key, metering))).await;
            self.deleted += results.iter().filter(|result| matches!(result, Ok(true))).count() as u64;
            done += results.iter().take_while(|result| result.is_ok()).count();

            let errors = results.into_iter().filter_map(Result::err);
            match errors.min_by_key(|error| error.outcome == Outcome::NotApplied) {
                Some(error) if error.outcome == Outcome::NotApplied && done > 0 && self.deadline.is_some() => break,
                Some(error) => return Err(error),
                None if done > 1 && self.is_late() => break,
                None => {}
            }
        }

        if done == keys.len() {
            return Ok(cursor);
        }
        Ok(Some(self.cursor_after(&keys[done - 1])))
    }

    fn position_of(&self, key: &KeyView) -> Bytes {
        self.listing.range.position_of(key.key.as_bytes().clone())
    }

    fn cursor_after(&self, key: &KeyView) -> ListCursor {
        self.listing.range.cursor_after(&self.bucket, &self.listing.prefix, self.position_of(key))
    }

    async fn list(&self) -> Result<KeyPage, Error> {
        let page = self.list_at(self.listing.r, Metering::New).await?;
        match self.other_level {
            Some(level) => self.merge(page, self.list_at(level, Metering::Admitted).await?),
            None => Ok(page),
        }
    }

    async fn list_at(&self, r: Level, metering: Metering) -> Result<KeyPage, Error> {
        let list = |left| {
            let timeout = if self.deadline.is_some() { left / 2 } else { left };
            let options = ListOptions { r, timeout, ..self.listing.clone() };
            self.kv.list(self.bucket.clone(), options)
        };
        self.send(metering, list).await.map_err(not_applied)?.without_gaps(&self.bucket)
    }

    /// Returns the keys of either page, as far as both pages reach and the limit allows.
    pub(crate) fn merge(&self, mut page: KeyPage, other: KeyPage) -> Result<KeyPage, Error> {
        let mut keys: BTreeMap<_, _> =
            page.keys.drain(..).chain(other.keys).map(|key| (self.position_of(&key), key)).collect_map();
        let mut ends = BTreeMap::new();
        for cursor in page.cursor.take().into_iter().chain(other.cursor) {
            let next = ListOptions { cursor: Some(cursor.clone()), ..self.listing.clone() };
            ends.insert(next.resume_after(&self.bucket)?, cursor);
        }
        if let Some((end, cursor)) = ends.pop_first() {
            keys.retain(|position, _| *position <= end);
            page.cursor = Some(cursor);
        }
        page.keys.extend(keys.into_values());
        if page.keys.len() > self.listing.limit {
            page.keys.truncate(self.listing.limit);
            page.cursor = page.keys.last().map(|key| self.cursor_after(key));
        }
        Ok(page)
    }

    /// Returns `false` if the key no longer has a value. Only its first request counts against a `max_rate`.
    async fn delete_key(&self, listed: &KeyView, mut metering: Metering) -> Result<bool, Error> {
        let id = ObjectId::new(self.bucket.clone(), listed.key.clone());
        // In a linearizable bucket a context is a condition, and a read would load a whole collection.
        if self.is_blind || self.is_linearizable || self.overwrites {
            match self.delete(&id, None, metering).await {
                Err(error) if error.code == ErrorCode::ContextRequired && !self.is_blind => {
                    metering = Metering::Admitted
                }
                result => return result.map(|()| true),
            }
        }
        if self.is_linearizable {
            return self.read_and_delete(&id, Level::Quorum, metering).await;
        }
        let was_deleted = self.read_and_delete(&id, self.listing.r, metering).await?;
        let Some(level) = self.other_level else { return Ok(was_deleted) };
        // The replicas of the other level may have a newer version.
        match self.read_and_delete(&id, level, Metering::Admitted).await {
            Err(error) if was_deleted => Err(Error { outcome: Outcome::Unknown, ..error }),
            result => Ok(result? || was_deleted),
        }
    }

    /// Deletes the versions that a read at `r` finds, and returns whether there were any.
    async fn read_and_delete(&self, id: &ObjectId, r: Level, metering: Metering) -> Result<bool, Error> {
        let Some(context) = self.read_context(id, r, metering).await? else { return Ok(false) };
        match self.delete(id, Some(context), Metering::Admitted).await {
            // A busy counter has outrun the context. Without one, the node reads and retries by itself.
            Err(error)
                if error.reason() == Some(ErrorReason::ContextOutdated) && error.outcome == Outcome::NotApplied =>
            {
                self.delete(id, None, Metering::Admitted).await?;
            }
            result => result?,
        }
        Ok(true)
    }

    async fn read_context(&self, id: &ObjectId, r: Level, metering: Metering) -> Result<Option<ContextToken>, Error> {
        let options = ReadOptions {
            r,
            // A near cache passes a read on if it names a mode.
            repair: is_single_replica(r).then_some(RepairMode::Async),
            sloppy: self.sloppy || self.w == Level::Any,
            trace: self.listing.trace,
            ..ReadOptions::default()
        };
        let read = |timeout| self.kv.get(id.clone(), ReadOptions { timeout, ..options.clone() });
        let found = self.send(metering, read).await.map_err(|error| with_key(id, not_applied(error)))?;
        Ok((!found.siblings.is_empty()).then_some(found.context))
    }

    async fn delete(&self, id: &ObjectId, context: Option<ContextToken>, metering: Metering) -> Result<(), Error> {
        let trace = self.listing.trace;
        let options = WriteOptions { w: self.w, sloppy: self.sloppy, context, trace, ..WriteOptions::default() };
        let delete = |timeout| self.kv.delete(id.clone(), WriteOptions { timeout, ..options.clone() });
        self.send(metering, delete).await.map(drop).map_err(|error| with_key(id, error))
    }

    /// Sends a request with its timeout, and again while a `max_rate` refuses it. Only a node in this process sees
    /// `metering`.
    async fn send<T>(
        &self,
        metering: Metering,
        request: impl Fn(Duration) -> BoxFuture<'a, Result<T, Error>>,
    ) -> Result<T, Error> {
        loop {
            let context = RequestContext { metering, ..RequestContext::current() };
            match context.scope(request(self.time_left().max(self.listing.timeout / 8))).await {
                Err(error) if error.is_rate_limited() && !self.is_late() => {}
                result => return result,
            }
            self.clock.sleep(RATE_DELAY.min(self.time_left() / 4)).await;
        }
    }

    fn time_left(&self) -> Duration {
        self.deadline.map_or(self.listing.timeout, |deadline| deadline.since(self.clock.now()))
    }

    /// Returns whether the rest of the time must be left to the requests in flight.
    fn is_late(&self) -> bool {
        self.time_left() < self.listing.timeout / 2
    }
}

/// Returns the one or two levels at which to list. A listing at `r` alone would pass a key whose earlier delete has not
/// reached `w`, and a single level that implies both can need more replicas than either.
pub(crate) fn listing_levels(r: Level, defaults: &BucketDefaults) -> (Level, Option<Level>) {
    let w = defaults.w;
    // A sloppy write promises no number of owners.
    if r == w || defaults.sloppy || w == Level::Any || is_single_replica(w) {
        (r, None)
    } else if is_single_replica(r) {
        (w, None)
    } else {
        (r, Some(w))
    }
}

fn not_applied(read_error: Error) -> Error {
    Error { outcome: Outcome::NotApplied, ..read_error }
}

fn with_key(id: &ObjectId, error: Error) -> Error {
    Error { detail: format!("cannot delete {id}: {}", error.detail), ..error }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::mock::{MockKv, MockRules};

    #[test]
    fn listing_has_both_levels_unless_one_is_implied_or_the_write_is_sloppy() {
        let levels = |r, w, sloppy| listing_levels(r, &BucketDefaults { w, sloppy, ..BucketDefaults::default() });
        assert_eq!(levels(Level::LocalQuorum, Level::Quorum, false), (Level::LocalQuorum, Some(Level::Quorum)));
        assert_eq!(levels(Level::One, Level::All, false), (Level::All, None));
        for (w, sloppy) in [(Level::Two, false), (Level::One, false), (Level::Any, false), (Level::All, true)] {
            assert_eq!(levels(Level::Two, w, sloppy), (Level::Two, None));
        }
    }

    #[tokio::test]
    async fn merged_page_passes_no_key_that_either_listing_has_yet_to_reach() {
        let kv = Arc::new(MockKv::new(MockRules::default()));
        let bucket = Bucket::new("b").unwrap();
        for name in ["1", "2", "3", "4", "5"] {
            kv.open_bucket("b").unwrap().put(name, "v").await.unwrap();
        }
        let listing = ListOptions { range: crate::kv::ListRange::default().with_start("1"), ..ListOptions::default() };
        let all = kv.list(bucket.clone(), listing.clone()).await.unwrap();
        let listing = ListOptions { limit: 3, ..listing };
        let deletion = RangeDelete::new(&*kv, bucket, listing, BucketDefaults::default()).unwrap();
        let page = |keys: &[usize], end: Option<usize>| KeyPage {
            keys: keys.iter().map(|at| all.keys[*at].clone()).collect(),
            cursor: end.map(|at| deletion.cursor_after(&all.keys[at])),
            ..all.clone()
        };
        for (one, other, merged) in [
            (page(&[0, 2], None), page(&[1, 2], None), page(&[0, 1, 2], None)),
            (page(&[1, 3], None), page(&[], Some(1)), page(&[1], Some(1))),
            (page(&[0, 3], Some(3)), page(&[1], Some(2)), page(&[0, 1], Some(2))),
            (page(&[0, 2, 4], None), page(&[1, 3], None), page(&[0, 1, 2], Some(2))),
        ] {
            assert_eq!(deletion.merge(one.clone(), other.clone()).unwrap(), merged);
            assert_eq!(deletion.merge(other, one).unwrap(), merged);
        }
    }
}
