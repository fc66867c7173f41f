//! The pages in a node's memory, and those that one request uses or lacks.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use quick_cache::Weighter;
use quick_cache::sync::Cache;

use super::page::{Child, Page, PageRef, TreeId};
use crate::protocol::types::sync::Mutex;

/// Maximum size of the pages that one request reads.
pub(crate) const MAX_READ_BYTES: usize = 32 << 20;
/// Number of missing pages that a request's first run records. A search may end before it needs them all.
const FIRST_LOADS: usize = 64;
/// Size of the missing leaves from which a run records no more, for the same reason.
const MAX_MISSING_BYTES: usize = 4 << 20;
const CURSOR_CACHE_BYTES: u64 = 4 << 20;
/// Memory that a cache needs for an entry, in addition to its contents.
const ENTRY_BYTES: u64 = 128;

#[derive(Clone)]
struct BySize;

impl Weighter<(TreeId, usize), Arc<Page>> for BySize {
    fn weight(&self, _: &(TreeId, usize), page: &Arc<Page>) -> u64 {
        ENTRY_BYTES + page.weight as u64
    }
}

impl Weighter<(TreeId, u64), Bytes> for BySize {
    fn weight(&self, _: &(TreeId, u64), key: &Bytes) -> u64 {
        ENTRY_BYTES + key.len() as u64
    }
}

/// A node's recently used pages. It needs no invalidation, because a reference names the stamp.
pub(crate) struct PageCache {
    pages: Cache<(TreeId, usize), Arc<Page>, BySize>,
    /// The key at which each recent scan continues.
    cursors: Cache<(TreeId, u64), Bytes, BySize>,
}

impl PageCache {
    pub(crate) fn new(bytes: usize) -> Arc<Self> {
        let pages = Cache::with_weighter(64, bytes as u64, BySize);
        Arc::new(Self { pages, cursors: Cache::with_weighter(64, CURSOR_CACHE_BYTES, BySize) })
    }

    pub(crate) fn clear(&self) {
        self.pages.clear();
        self.cursors.clear();
    }
}

/// The pages of one request. Clones share them.
///
/// A missing page reads as empty items, so that one run finds all the pages that it can name. The result of such a run
/// must be discarded.
#[derive(Clone, Default)]
pub(crate) struct Pages(Arc<Shared>);

#[derive(Default)]
struct Shared {
    cache: Option<Arc<PageCache>>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The pages that the request has used. It keeps them, so each run gets further than the last.
    held: BTreeMap<PageRef, Arc<Page>>,
    bytes: usize,
    missing: Vec<PageRef>,
    missing_bytes: usize,
    is_incomplete: bool,
    is_exhausted: bool,
    is_flush: bool,
}

impl std::fmt::Debug for Pages {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Pages").field("bytes", &self.held_bytes()).finish_non_exhaustive()
    }
}

impl State {
    fn hold(&mut self, wanted: PageRef, page: &Arc<Page>) -> bool {
        self.is_exhausted |= self.bytes + page.weight > MAX_READ_BYTES;
        if !self.is_exhausted && self.held.insert(wanted, Arc::clone(page)).is_none() {
            self.bytes += page.weight;
        }
        !self.is_exhausted
    }
}

impl Pages {
    pub(crate) fn new(cache: &Arc<PageCache>) -> Self {
        Self(Arc::new(Shared { cache: Some(Arc::clone(cache)), state: Mutex::default() }))
    }

    /// Returns a page, or records that it is missing.
    pub(super) fn get(&self, tree: TreeId, child: &Child) -> Option<Arc<Page>> {
        let mut state = self.0.state.lock();
        let wanted = child.in_tree(tree);
        if let Some(page) = state.held.get(&wanted) {
            return Some(Arc::clone(page));
        }
        let cached = self.0.cache.as_ref().and_then(|cache| cache.pages.get(&(wanted.tree, wanted.number)));
        let page = cached.filter(|page| page.stamp == wanted.stamp && state.hold(wanted, page));
        state.is_incomplete |= page.is_none();
        let has_room =
            state.missing.len() < FIRST_LOADS.max(state.held.len()) && state.missing_bytes < MAX_MISSING_BYTES;
        if page.is_none() && has_room && !state.missing.contains(&wanted) {
            state.missing.push(wanted);
            state.missing_bytes += if child.height == 0 { child.bytes } else { 0 };
        }
        page
    }

    /// Adds a stored page, and returns whether it is the wanted one.
    pub(crate) fn insert(&self, wanted: PageRef, stored: &[u8]) -> bool {
        let Some(page) = Page::decode(stored).filter(|page| page.stamp == wanted.stamp).map(Arc::new) else {
            return false;
        };
        self.0.state.lock().hold(wanted, &page);
        self.0.cache.iter().for_each(|cache| cache.pages.insert((wanted.tree, wanted.number), Arc::clone(&page)));
        true
    }

    /// Returns whether the current run has lacked a page.
    pub(crate) fn is_incomplete(&self) -> bool {
        self.0.state.lock().is_incomplete
    }

    /// Returns whether the request needs more than [`MAX_READ_BYTES`].
    pub(crate) fn is_exhausted(&self) -> bool {
        self.0.state.lock().is_exhausted
    }

    pub(crate) fn held_bytes(&self) -> usize {
        self.0.state.lock().bytes
    }

    pub(super) fn begin_flush(&self) {
        self.0.state.lock().is_flush = true;
    }

    pub(crate) fn is_flush(&self) -> bool {
        self.0.state.lock().is_flush
    }

    /// Ends a run, and returns the pages to load before the next.
    pub(crate) fn take_missing(&self) -> Vec<PageRef> {
        let mut state = self.0.state.lock();
        state.is_incomplete = false;
        state.missing_bytes = 0;
        std::mem::take(&mut state.missing)
    }

    pub(super) fn remember_cursor(&self, cursor: (TreeId, u64), key: &[u8]) {
        self.0.cache.iter().for_each(|cache| cache.cursors.insert(cursor, Bytes::copy_from_slice(key)));
    }

    pub(super) fn recall_cursor(&self, cursor: (TreeId, u64)) -> Option<Bytes> {
        self.0.cache.as_ref()?.cursors.get(&cursor)
    }
}
