//! Sequences of any length, stored as B+trees of pages with a buffer of recent changes (I-TREE).
//!
//! A key holds a [`Root`], which names the top pages and has the buffer. A command reads and changes a [`Sequence`], and
//! stores only a new root. [`Root::flush`] moves buffered changes into pages. [`Pages`] supplies the pages that are in
//! memory and records the others, which the caller loads before it tries again. `docs/internals/collections.md` describes
//! the protocol.

mod codec;
mod cursor;
mod editor;
mod page;
mod pages;
mod root;
mod sequence;
mod splice;
mod stored;

#[cfg(test)]
pub(crate) mod tests;

pub(crate) use page::{Item, PageRef, TreeId};
pub(crate) use pages::{MAX_READ_BYTES, PageCache, Pages};
pub(crate) use root::{Flush, Head, LARGE_BACKLOG, PAGE_BYTES, Root};
pub(crate) use sequence::{Items, Sequence};
