//! A follower's state for one chain.

use std::time::Duration;

use super::name::{ChainName, SegmentName};
use super::segment::Header;
use crate::kv::Transactions;
use crate::kv::admin::archives::Stall;
use crate::protocol::types::{Mono, Wall};

/// A chain is not replaced for its size before it has this many bytes of changes.
const MIN_CHAIN_BYTES: u64 = 64 << 20;

/// A chain that this follower extends.
pub(super) struct OpenChain {
    pub(super) name: ChainName,
    /// The stored segments with their sizes, oldest first.
    pub(super) lineage: Vec<(SegmentName, u64)>,
    /// The rows after them.
    pub(super) rows: Vec<u8>,
    /// The header and times of the next segment. The header is `None` before the first page.
    pub(super) header: Option<Header>,
    pub(super) covers: Option<Wall>,
    pub(super) ends: Wall,
    pub(super) first_point: Option<Wall>,
    /// The stored bytes up to the first point, and after it.
    pub(super) scan_bytes: u64,
    pub(super) change_bytes: u64,
    /// The time at which the follower begins, or began, to catch up.
    pub(super) due: Mono,
    /// The reason that the last page was not complete.
    pub(super) stall: Option<Stall>,
    /// Whether the bucket's transactions should wait during the next page.
    pub(super) wants_pause: bool,
}

impl OpenChain {
    pub(super) fn new(name: ChainName, due: Mono) -> Self {
        Self {
            name,
            lineage: Vec::new(),
            rows: Vec::new(),
            header: None,
            covers: None,
            ends: Wall(0),
            first_point: None,
            scan_bytes: 0,
            change_bytes: 0,
            due,
            stall: None,
            wants_pause: false,
        }
    }

    pub(super) fn add_stored(&mut self, segment: SegmentName, bytes: u64) {
        if self.first_point.is_some() {
            self.change_bytes += bytes
        } else {
            self.scan_bytes += bytes
        }
        self.first_point = self.first_point.or(segment.covers);
        self.lineage.push((segment, bytes));
        self.covers = segment.covers;
        self.ends = segment.ends;
    }

    pub(super) fn head(&self) -> Option<SegmentName> {
        self.lineage.last().map(|(segment, _)| *segment)
    }

    /// Returns the `covers` of the newest stored point.
    pub(super) fn stored_covers(&self) -> Option<Wall> {
        self.lineage.iter().rev().find_map(|(segment, _)| segment.covers)
    }

    /// Returns whether a new scan is due: to shorten restores, so that old rows can be pruned, or to find the large
    /// collections that release 0.7.0 omitted without a record. After `least_age`, so is one that checks transactions.
    pub(super) fn needs_successor(&self, keep: Duration, least_age: Duration) -> bool {
        // Only a node that could check another chain reports this.
        let is_unchecked = self.header.as_ref().and_then(|header| header.transactions) == Some(Transactions::Unchecked);
        let max_age = if is_unchecked { least_age.min(keep) } else { keep };
        let may_omit = |header: &Header| header.omitted.is_none() && header.is_linearizable();
        self.change_bytes > self.scan_bytes.max(MIN_CHAIN_BYTES)
            || self.header.as_ref().is_some_and(may_omit)
            || self.first_point.is_some_and(|first| first + max_age < self.ends)
    }
}
