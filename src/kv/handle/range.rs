//! Reads the keys of a bucket in order, and deletes ranges of them.

use std::collections::VecDeque;
use std::fmt;

use bytes::Bytes;

use super::{BucketHandle, Codec, HandleError, is_single_replica, readable};
use crate::kv::folders::Listed;
use crate::kv::index::no_indexes_error;
use crate::kv::range_delete::RangeDelete;
use crate::kv::{
    BucketDefaults, ContextToken, Error, ErrorCode, KeyView, ListCursor, ListOptions, WriteOptions, WriteRequest,
};
use crate::protocol::types::{IndexQuery, Key, ListRange, ObjectId};

/// Number of keys per request, unless the limit is lower.
const PAGE_KEYS: usize = 1000;

/// A key and its values, from a [`Scan`].
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct ScanEntry<T> {
    /// The key.
    pub key: Key,
    /// The values, newest first. There are several only after concurrent writes.
    pub values: Vec<T>,
    /// In a [query](BucketHandle::query), the value of each indexed field. One of `values` has them.
    pub term: Option<Vec<serde_json::Value>>,
    context: Option<ContextToken>,
}

/// Some entries or keys of a [`Scan`], and the position after them.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct ScanPage<T> {
    /// The entries or keys. Only the last page has fewer than were requested, and it may have none.
    pub items: Vec<T>,
    /// The argument of [`Scan::resume`] for the next page, or `None` on the last.
    pub cursor: Option<String>,
}

/// The keys of a bucket, in byte order or in reverse, from [`BucketHandle::scan`], or the rows of a
/// [`BucketHandle::query`].
///
/// It reads at the handle's level, and fails instead of leaving out the keys of unavailable replicas. Within one group of
/// a bucket with `group_by`, it asks only that group's replicas.
#[must_use = "a scan reads nothing until it is asked for entries"]
pub struct Scan<C = Bytes> {
    handle: BucketHandle<C>,
    prefix: Bytes,
    range: ListRange,
    left: usize,
    cursor: Option<ListCursor>,
    page: VecDeque<Listed>,
    is_done: bool,
}

impl<C> BucketHandle<C> {
    /// Starts a scan of the keys that begin with `prefix`.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> Result<(), quorate::HandleError> {
    /// let chat = quorate::BucketHandle::new(quorate::MockKv::default(), "chat")?.json::<String>();
    /// for (key, text) in [("lobby/001", "hello"), ("lobby/002", "hi"), ("other/001", "hm")] {
    ///     chat.put(key, &text.to_owned()).await?;
    /// }
    /// let newest = chat.scan("lobby/").reverse().limit(20).entries().await?;
    /// assert_eq!(newest[0].values, ["hi"]);
    /// assert_eq!(chat.scan("lobby/").end("lobby/002").keys().await?.len(), 1);
    /// # Ok(()) }
    /// ```
    pub fn scan(&self, prefix: impl AsRef<[u8]>) -> Scan<C> {
        Scan {
            handle: self.clone(),
            prefix: Bytes::copy_from_slice(prefix.as_ref()),
            range: ListRange::default(),
            left: usize::MAX,
            cursor: None,
            page: VecDeque::new(),
            is_done: false,
        }
    }

    /// Starts a query of a secondary index. Its rows are ordered by the indexed fields, and then by key. A key has one row
    /// for each different term that its siblings or the elements of an array give it.
    ///
    /// ```
    /// use quorate::indexes::{IndexQuery, IndexSpec};
    ///
    /// # #[tokio::main] async fn main() -> Result<(), quorate::HandleError> {
    /// let orders = quorate::BucketHandle::new(quorate::MockKv::default(), "orders")?.json();
    /// orders.ensure_index("by-status", IndexSpec::new(["/status", "/placed"])).await?;
    /// orders.put("a17", &serde_json::json!({"status": "open", "placed": 1200})).await?;
    /// let newest = orders.query(IndexQuery::new("by-status").equal_to("open")).reverse().limit(20).entries().await?;
    /// assert_eq!(newest[0].values[0]["placed"], 1200);
    /// # Ok(()) }
    /// ```
    pub fn query(&self, query: IndexQuery) -> Scan<C> {
        Scan { range: ListRange::default().with_index(query), ..self.scan("") }
    }

    /// Deletes the keys that begin with `prefix`, which must not be empty, and returns their number.
    ///
    /// It is not atomic: a key that is written meanwhile may remain, and after an error you can call it again. The
    /// handle's timeout applies to each request, and a `max_rate` only slows it down.
    pub async fn delete_prefix(&self, prefix: impl AsRef<[u8]>) -> Result<u64, HandleError> {
        self.scan(prefix).delete().await
    }

    /// Like [`delete_prefix`](Self::delete_prefix), for the keys from `start` up to but not including `end`.
    pub async fn delete_range(&self, start: impl AsRef<[u8]>, end: impl AsRef<[u8]>) -> Result<u64, HandleError> {
        self.scan("").start(start).end(end).delete().await
    }
}

impl<C: Codec> BucketHandle<C> {
    /// Replaces the values that a scan has returned, without reading the key again. A write since then remains as a
    /// sibling. In a linearizable bucket it makes this one fail.
    pub async fn replace_entry(&self, entry: &ScanEntry<C::Item>, value: &C::Item) -> Result<(), HandleError> {
        let Some(context) = entry.context.clone() else {
            let detail = format!("the version of {} is unconfirmed; scan at quorum, or read the key again", entry.key);
            return Err(Error::refused(ErrorCode::ContextRequired, detail).into());
        };
        let options = WriteOptions { context: Some(context), ..self.overrides.write(self.write_defaults().await?) };
        let id = ObjectId::new(self.bucket.clone(), entry.key.clone());
        let request = WriteRequest::put(id, C::encode(value).map_err(HandleError::Encode)?).with_options(options);
        self.kv.submit(self.overrides.apply_to(request)).await?;
        Ok(())
    }
}

impl<C> Scan<C> {
    /// Keeps only the keys that begin with `prefix`. An index within groups needs one that names a group.
    pub fn prefix(mut self, prefix: impl AsRef<[u8]>) -> Self {
        self.prefix = Bytes::copy_from_slice(prefix.as_ref());
        self
    }

    /// Leaves out the keys below `start`.
    pub fn start(mut self, start: impl AsRef<[u8]>) -> Self {
        self.range.start = Bytes::copy_from_slice(start.as_ref());
        self
    }

    /// Leaves out `end` and the keys above it.
    pub fn end(mut self, end: impl AsRef<[u8]>) -> Self {
        self.range.end = Some(Bytes::copy_from_slice(end.as_ref()));
        self
    }

    /// Returns one folder in place of the keys that agree up to the first `delimiter` after the prefix. A folder's name
    /// ends with the delimiter. It has no value, so use [`keys`](Self::keys), [`page_of_keys`](Self::page_of_keys) or
    /// [`count`](Self::count).
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> Result<(), quorate::HandleError> {
    /// let files = quorate::BucketHandle::new(quorate::MockKv::default(), "files")?;
    /// files.put_many([("docs/a.txt", "a"), ("docs/old/b.txt", "b"), ("docs/old/c.txt", "c")]).await;
    /// let names = files.scan("docs/").delimiter("/").keys().await?;
    /// assert_eq!(names.len(), 2);
    /// assert_eq!(names[1].as_bytes(), "docs/old/");
    /// # Ok(()) }
    /// ```
    pub fn delimiter(mut self, delimiter: impl AsRef<[u8]>) -> Self {
        self.range.delimiter = Some(Bytes::copy_from_slice(delimiter.as_ref()));
        self
    }

    /// Returns the highest key first. `start` is still the lower bound.
    pub const fn reverse(mut self) -> Self {
        self.range.reverse = true;
        self
    }

    /// Ends the scan after `limit` keys.
    pub const fn limit(mut self, limit: usize) -> Self {
        self.left = limit;
        self
    }

    /// Continues after a [`page`](Self::page) of the same scan or query, which another process may have read. With `None`,
    /// starts at the beginning.
    pub fn resume(self, cursor: Option<String>) -> Self {
        Self { cursor: cursor.map(ListCursor), page: VecDeque::new(), is_done: false, ..self }
    }

    /// Returns all remaining keys, without reading their values.
    pub async fn keys(self) -> Result<Vec<Key>, HandleError> {
        Ok(self.page_of_keys(usize::MAX).await?.items)
    }

    /// Like [`page`](Self::page), without reading the values.
    pub async fn page_of_keys(mut self, size: usize) -> Result<ScanPage<Key>, HandleError> {
        self.limit_to_page(size)?;
        let mut items = Vec::new();
        while let Some(listed) = self.next_listed(false).await? {
            items.push(listed.name().clone());
        }
        Ok(ScanPage { items, cursor: self.cursor.map(|cursor| cursor.0) })
    }

    /// Returns the number of remaining keys, or of a query's rows, without reading their values.
    pub async fn count(mut self) -> Result<u64, HandleError> {
        let mut count = 0;
        while self.next_listed(false).await?.is_some() {
            count += 1;
        }
        Ok(count)
    }

    /// Ends the scan after `size` more keys. A node's cursor cannot point among the keys that it has already sent.
    fn limit_to_page(&mut self, size: usize) -> Result<(), Error> {
        if size == 0 || size < self.page.len() {
            let detail = "a page needs a size of at least 1, and a scan from which `next` has not read";
            return Err(Error::bad_parameter(detail));
        }
        self.left = self.left.min(size - self.page.len());
        Ok(())
    }

    async fn delete(self) -> Result<u64, HandleError> {
        let BucketHandle { kv, bucket, overrides, .. } = &self.handle;
        let mut defaults = self.handle.write_defaults().await?;
        defaults.w = overrides.write(defaults).w;
        let mut listing = self.next_page(defaults);
        // A handle tuned for fast reads must still delete its acknowledged writes.
        if is_single_replica(listing.r) {
            listing.r = readable(defaults.w);
        }
        let mut deletion = RangeDelete::new(&**kv, bucket.clone(), listing, defaults)?;
        Box::pin(deletion.all()).await.map_err(|error| deletion.with_progress(error))?;
        Ok(deletion.deleted)
    }

    fn next_page(&self, defaults: BucketDefaults) -> ListOptions {
        let overrides = &self.handle.overrides;
        ListOptions {
            prefix: self.prefix.clone(),
            range: self.range.clone(),
            limit: self.left.min(PAGE_KEYS),
            cursor: self.cursor.clone(),
            values: false,
            r: overrides.read(defaults).r,
            allow_gaps: false,
            timeout: overrides.timeout.unwrap_or(ListOptions::default().timeout),
            trace: None,
        }
    }

    async fn next_listed(&mut self, values: bool) -> Result<Option<Listed>, Error> {
        while self.page.is_empty() && !self.is_done && self.left > 0 {
            let BucketHandle { kv, bucket, .. } = &self.handle;
            let options = ListOptions { values, ..self.next_page(self.handle.defaults().await?) };
            let mut page = kv.list(bucket.clone(), options).await?.without_gaps(bucket)?;
            // A `Kv` without indexes may ignore the query, and list every key.
            if self.range.index.is_some() && page.keys.iter().any(|row| row.term.is_none()) {
                return Err(no_indexes_error());
            }
            self.left = self.left.saturating_sub(page.entry_count());
            self.page = page.take_entries(&self.range).into();
            self.is_done = page.cursor.is_none();
            self.cursor = page.cursor;
        }
        Ok(self.page.pop_front())
    }
}

impl<C: Codec> Scan<C> {
    /// Returns the next entry, or `None` at the end. After a failed request, calling it again retries.
    pub async fn next(&mut self) -> Result<Option<ScanEntry<C::Item>>, HandleError> {
        if self.range.delimiter.is_some() {
            let detail = "a folder has no value, so a scan with a delimiter has no entries; ask for its keys";
            return Err(Error::bad_parameter(detail).into());
        }

        let Some(Listed::Key(KeyView { key, values, context, term, .. })) = self.next_listed(true).await? else {
            return Ok(None);
        };
        let name = String::from_utf8_lossy(key.as_bytes()).into_owned();
        let values = values.into_iter().flatten().filter_map(|sibling| sibling.value);
        let values = values.map(|value| BucketHandle::<C>::decode(&name, value.bytes)).collect::<Result<_, _>>()?;
        Ok(Some(ScanEntry { key, values, term, context }))
    }

    /// Returns all remaining entries.
    pub async fn entries(self) -> Result<Vec<ScanEntry<C::Item>>, HandleError> {
        Ok(self.page(usize::MAX).await?.items)
    }

    /// Returns the next `size` entries, and a cursor with which a later request can continue.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> Result<(), quorate::HandleError> {
    /// let films = quorate::BucketHandle::new(quorate::MockKv::default(), "films")?;
    /// films.put_many([("a", "Alien"), ("b", "Brazil"), ("c", "Casablanca")]).await;
    /// let first = films.scan("").page(2).await?;
    /// let second = films.scan("").resume(first.cursor).page(2).await?;
    /// assert_eq!(second.items[0].values, ["Casablanca"]);
    /// assert_eq!(second.cursor, None);
    /// # Ok(()) }
    /// ```
    pub async fn page(mut self, size: usize) -> Result<ScanPage<ScanEntry<C::Item>>, HandleError> {
        self.limit_to_page(size)?;
        let mut items = Vec::new();
        while let Some(entry) = self.next().await? {
            items.push(entry);
        }
        Ok(ScanPage { items, cursor: self.cursor.map(|cursor| cursor.0) })
    }
}

impl<C> fmt::Debug for Scan<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { handle, prefix, range, .. } = self;
        f.debug_struct("Scan")
            .field("bucket", &handle.bucket)
            .field("prefix", prefix)
            .field("range", range)
            .finish_non_exhaustive()
    }
}
