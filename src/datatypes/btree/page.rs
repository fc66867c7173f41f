//! A page, which is a leaf with items or a branch with children.
//!
//! ```text
//! page    format u8, stamp u64, height u8, count, then the items or children
//! item    key and value, each after its length
//! child   number, stamp u64, height u8, count, bytes, start of the first key after its length
//!         If the height is 128, the child is a leaf, and the splices of its patch follow after their length.
//! ```

use bytes::{Buf, BufMut, Bytes};

use super::codec::{FORMAT, get_bytes, get_len, get_list, get_slice, put_bytes, put_len, put_list};
use super::splice::Splice;
use crate::protocol::types::{Bucket, Key, ObjectId};

/// Number of bytes of a child's first key that a branch holds.
pub(super) const KEY_START_BYTES: usize = 128;
/// The stored height of a leaf that has a patch.
const PATCHED_LEAF: u8 = 128;
/// Number of a patch's bytes that count as one in a branch's size. Wider branches take more changes with each write.
const PATCH_BYTES_PER_BYTE: usize = 8;

/// An element. A sequence is either ordered by key, or has only empty keys.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(crate) struct Item {
    pub(crate) key: Bytes,
    pub(crate) value: Bytes,
}

impl Item {
    pub(crate) const fn size(&self) -> usize {
        self.key.len() + self.value.len()
    }

    /// Returns about the size of the encoding.
    pub(super) const fn stored_size(&self) -> usize {
        self.size() + 2
    }

    pub(super) fn put(&self, out: &mut Vec<u8>) {
        put_bytes(out, &self.key);
        put_bytes(out, &self.value);
    }

    pub(super) fn get(from: &mut Bytes) -> Option<Self> {
        Some(Self { key: get_bytes(from)?, value: get_bytes(from)? })
    }
}

/// The name of a collection's pages. No two trees have the same one at once.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(crate) struct TreeId(pub(crate) u128);

impl TreeId {
    /// The start of every head's key in a hidden bucket.
    pub(crate) const HEAD_PREFIX: &str = "head/";

    pub(crate) fn head(self, bucket: &Bucket) -> ObjectId {
        hidden_id(bucket, format!("{}{:032x}", Self::HEAD_PREFIX, self.0))
    }

    pub(crate) fn page(self, bucket: &Bucket, number: usize) -> ObjectId {
        hidden_id(bucket, format!("{}{:032x}/{number:x}", Bucket::PAGE_PREFIX, self.0))
    }

    /// Returns whether a key of a hidden bucket is a head or a page.
    pub(crate) fn is_part(key: &Key) -> bool {
        [Self::HEAD_PREFIX, Bucket::PAGE_PREFIX].iter().any(|prefix| key.as_bytes().starts_with(prefix.as_bytes()))
    }
}

fn hidden_id(bucket: &Bucket, key: String) -> ObjectId {
    ObjectId::new(bucket.hidden(), Key::new(key).expect("the key is short"))
}

/// One state of a page. The stamp is that of the flush that wrote it, so any copy with the same stamp has the same contents.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct PageRef {
    pub(crate) tree: TreeId,
    pub(crate) number: usize,
    pub(crate) stamp: u64,
}

/// A reference to a page, with the totals of its subtree.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Child {
    pub(super) number: usize,
    pub(super) stamp: u64,
    /// 0 for a leaf.
    pub(super) height: u8,
    pub(super) count: usize,
    /// The size of all keys and values.
    pub(super) bytes: usize,
    pub(super) key_start: Bytes,
    /// A leaf's changes since it was written, as encoded splices, or empty. The totals include them.
    pub(super) patch: Bytes,
}

impl Child {
    /// Returns the child's share of a branch's size limit.
    pub(super) const fn size_in_branch(&self) -> usize {
        self.key_start.len() + 18 + self.patch.len() / PATCH_BYTES_PER_BYTE
    }

    /// Returns the number of items without the patch, and the patch. Returns `None` if that does not fit the leaf.
    pub(super) fn decode_patch(&self) -> Option<(usize, Vec<Splice>)> {
        let splices = if self.patch.is_empty() { Vec::new() } else { Splice::get_all(&mut self.patch.clone())? };
        let kept = self.count.checked_sub(splices.iter().map(|splice| splice.items.len()).sum())?;
        let count = kept.checked_add(splices.iter().map(|splice| splice.range.len()).sum())?;
        splices.last().is_none_or(|last| last.range.end <= count).then_some((count, splices))
    }

    pub(super) const fn in_tree(&self, tree: TreeId) -> PageRef {
        PageRef { tree, number: self.number, stamp: self.stamp }
    }

    pub(super) fn put(&self, out: &mut Vec<u8>) {
        put_len(out, self.number);
        out.put_u64(self.stamp);
        out.put_u8(if self.patch.is_empty() { self.height } else { PATCHED_LEAF });
        put_len(out, self.count);
        put_len(out, self.bytes);
        put_bytes(out, &self.key_start);
        if !self.patch.is_empty() {
            put_bytes(out, &self.patch);
        }
    }

    pub(super) fn get(from: &mut Bytes) -> Option<Self> {
        let number = get_len(from)?;
        let stamp = from.try_get_u64().ok()?;
        let height = from.try_get_u8().ok()?;
        let count = get_len(from)?;
        let bytes = get_len(from)?;
        let key_start = get_bytes(from)?;
        let (height, patch) = if height == PATCHED_LEAF { (0, get_bytes(from)?) } else { (height, Bytes::new()) };
        Some(Self { number, stamp, height, count, bytes, key_start, patch })
            .filter(|child| child.decode_patch().is_some())
    }
}

/// Returns the index of the child that has `position`, or of the last one, and the number of items before it.
pub(super) fn locate(children: &[Child], position: usize) -> (usize, usize) {
    let mut index = 0;
    let mut before = 0;
    while index + 1 < children.len() && before + children[index].count <= position {
        (index, before) = (index + 1, before + children[index].count);
    }
    (index, before)
}

/// A page that a flush is changing.
#[derive(Debug)]
pub(super) enum Node {
    Leaf(Vec<Item>),
    Branch(Vec<Child>),
}

impl Node {
    pub(super) fn height(&self) -> u8 {
        match self {
            Self::Leaf(_) => 0,
            Self::Branch(children) => children.first().map_or(1, |first| first.height + 1),
        }
    }

    pub(super) fn encode(&self, stamp: u64) -> Bytes {
        let mut out = vec![FORMAT];
        out.put_u64(stamp);
        out.put_u8(self.height());
        match self {
            Self::Leaf(items) => put_list(&mut out, items, Item::put),
            Self::Branch(children) => put_list(&mut out, children, Child::put),
        }
        out.into()
    }
}

/// A stored page in memory.
#[derive(Debug)]
pub(crate) struct Page {
    pub(crate) stamp: u64,
    /// The bytes of memory that it uses.
    pub(super) weight: usize,
    pub(super) content: Content,
}

#[derive(Debug)]
pub(super) enum Content {
    Leaf(Leaf),
    Branch(Vec<Child>),
}

/// Items in their encoding, which is several times smaller than a list of short ones.
#[derive(Debug)]
pub(super) struct Leaf {
    encoded: Bytes,
    starts: Vec<u32>,
}

impl Leaf {
    pub(super) fn item(&self, index: usize) -> Item {
        let encoded = self.starts.get(index).map(|start| self.encoded.slice(*start as usize..));
        encoded.and_then(|mut encoded| Item::get(&mut encoded)).unwrap_or_default()
    }

    pub(super) fn search(&self, key: &[u8]) -> Result<usize, usize> {
        self.starts.binary_search_by(|start| get_slice(&mut &self.encoded[*start as usize..]).cmp(&Some(key)))
    }
}

impl Page {
    /// Decodes a copy of `stored`, so that the page keeps no larger buffer alive.
    pub(crate) fn decode(stored: &[u8]) -> Option<Self> {
        let mut from = Bytes::copy_from_slice(stored);
        from.try_get_u8().ok().filter(|format| *format == FORMAT)?;
        let stamp = from.try_get_u64().ok()?;
        let height = from.try_get_u8().ok()?;
        let (content, overhead) = if height == 0 {
            let mut rest = &from[..];
            let count = get_len(&mut rest)?;
            let skip_item = |_| {
                let start = u32::try_from(from.len() - rest.len()).ok()?;
                get_slice(&mut rest).and_then(|_| get_slice(&mut rest)).map(|_| start)
            };
            let starts = (0..count).map(skip_item).collect::<Option<_>>()?;
            (Content::Leaf(Leaf { encoded: from, starts }), count * size_of::<u32>())
        } else {
            let is_below = |child: &Child| child.height == height - 1;
            let children = get_list(&mut from, |from| Child::get(from).filter(is_below))?;
            let count = Some(children.len()).filter(|count| *count > 0)?;
            (Content::Branch(children), count * size_of::<Child>())
        };
        Some(Self { stamp, weight: stored.len() + overhead, content })
    }

    pub(super) fn to_node(&self) -> Node {
        match &self.content {
            Content::Leaf(leaf) => Node::Leaf((0..leaf.starts.len()).map(|index| leaf.item(index)).collect()),
            Content::Branch(children) => Node::Branch(children.clone()),
        }
    }
}
