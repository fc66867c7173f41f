//! Changes that are not yet in the leaves: a root's buffer, or the patch that a branch has for one leaf.
//!
//! ```text
//! splices   count, then for each: items kept before it, items removed, count, new items
//! ```

use std::ops::Range;

use bytes::Bytes;

use super::codec::{get_len, get_list, put_len, put_list};
use super::page::Item;

/// A change to the stored items: `items` replace those at `range`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Splice {
    pub(super) range: Range<usize>,
    pub(super) items: Vec<Item>,
}

impl Splice {
    pub(super) fn is_empty(&self) -> bool {
        self.range.is_empty() && self.items.is_empty()
    }

    /// Returns about the size of the encoding.
    pub(super) fn stored_size(&self) -> usize {
        4 + self.items.iter().map(Item::stored_size).sum::<usize>()
    }

    /// `splices` must be in order of position.
    pub(super) fn put_all(splices: &[Self], out: &mut Vec<u8>) {
        put_len(out, splices.len());
        let mut next = 0;
        for Self { range, items } in splices {
            put_len(out, range.start - std::mem::replace(&mut next, range.end));
            put_len(out, range.len());
            put_list(out, items, Item::put);
        }
    }

    pub(super) fn get_all(from: &mut Bytes) -> Option<Vec<Self>> {
        let mut next = 0_usize;
        get_list(from, |from| {
            let start = next.checked_add(get_len(from)?)?;
            next = start.checked_add(get_len(from)?)?;
            Some(Self { range: start..next, items: get_list(from, Item::get)? })
        })
    }
}
