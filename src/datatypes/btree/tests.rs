//! Compares sequences with plain collections, while their pages split and merge.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::page::{Content, Page};
use super::{Flush, Head, Item, PageCache, Pages, Root, Sequence, TreeId};

/// The stored pages of one tree.
#[derive(Default)]
pub(crate) struct Disk {
    pub(crate) pages: BTreeMap<usize, Bytes>,
    stamp: u64,
}

impl Disk {
    /// Runs `work` until it lacks no page. Also returns the number of pages that it read.
    pub(crate) fn read<T>(&self, mut work: impl FnMut(&Pages) -> T) -> (T, usize) {
        let pages = Pages::default();
        let mut count = 0;
        loop {
            let result = work(&pages);
            if !pages.is_incomplete() {
                return (result, count);
            }
            assert!(!pages.is_exhausted(), "the work reads too many pages");
            for wanted in pages.take_missing() {
                assert!(pages.insert(wanted, &self.pages[&wanted.number]), "{wanted:?} is outdated");
                count += 1;
            }
        }
    }

    pub(crate) fn write(&mut self, writes: Vec<(usize, Option<Bytes>)>) {
        for (number, page) in writes {
            match page {
                Some(page) => drop(self.pages.insert(number, page)),
                None => assert!(self.pages.remove(&number).is_some(), "page {number} is deleted twice"),
            }
        }
    }

    pub(crate) const fn next_flush(&mut self, page_bytes: usize) -> Flush {
        self.stamp += 1;
        Flush { stamp: self.stamp, page_bytes }
    }

    /// Returns the number of pages written or deleted.
    fn flush(&mut self, root: &mut Root, page_bytes: usize) -> usize {
        let flush = self.next_flush(page_bytes);
        let ((flushed, writes), _) = self.read(|pages| {
            let mut root = root.clone();
            let writes = root.flush(pages, flush);
            (root, writes)
        });
        let count = writes.len();
        self.write(writes);
        *root = flushed;
        count
    }

    /// Changes the sequence, and stores its root.
    fn change<T>(&self, root: &mut Root, change: impl Fn(&mut Sequence) -> T) -> T {
        let ((encoded, result), _) = self.read(|pages| {
            let mut root = root.clone();
            let mut sequence = root.open(pages).pop().unwrap_or_default();
            let result = change(&mut sequence);
            root.close(&[&sequence]);
            (root.encode(), result)
        });
        *root = Root::decode(encoded.into()).unwrap();
        result
    }

    /// Checks that the sequence has `expected`, and that every page is part of the tree.
    fn check(&self, root: &mut Root, expected: &[Item]) {
        assert_eq!(self.change(root, |sequence| sequence.iter().collect::<Vec<_>>()), expected);
        if root.backlog() == 0 {
            assert_eq!(root.paged_bytes(), expected.iter().map(Item::size).sum::<usize>());
        }
        let below = |page: &Bytes| match Page::decode(page).unwrap().content {
            Content::Branch(children) => children.iter().map(|child| child.number).collect(),
            Content::Leaf(_) => Vec::new(),
        };
        let children: BTreeSet<_> = self.pages.values().flat_map(below).collect();
        assert!(children.iter().all(|number| self.pages.contains_key(number)));
        assert_eq!(self.pages.len(), children.len() + usize::from(root.has_pages()));
    }

    /// Deletes the tree as a sweeper does.
    fn sweep(&mut self, root: &Root, page_bytes: usize) {
        let mut head = Head::new(None, root);
        while !self.pages.is_empty() {
            let mut root = Head::decode(head.encode()).unwrap().into_emptied();
            assert!(self.flush(&mut root, page_bytes) > 0, "{} pages are leaked", self.pages.len());
            head = Head::new(None, &root);
        }
    }
}

fn element(value: impl Into<Bytes>) -> Item {
    Item { key: Bytes::new(), value: value.into() }
}

fn member(number: usize) -> Item {
    Item { key: format!("{number:08}").into(), value: Bytes::new() }
}

fn seeds() -> impl Iterator<Item = (StdRng, usize)> {
    let count = if std::env::var_os("QUORATE_FULL").is_some() { 12 } else { 3 };
    (0..count).map(|seed| (StdRng::seed_from_u64(seed), [32, 100, 400][seed as usize % 3]))
}

#[test]
fn sequence_behaves_like_a_vector() {
    for (mut random, page_bytes) in seeds() {
        let mut disk = Disk::default();
        let mut root = Root::new(TreeId(1));
        let mut plain = Vec::new();
        for step in 0..400 {
            let start = [0, plain.len(), random.random_range(0..=plain.len())][random.random_range(0..3)];
            let range = start..plain.len().min(start + [1, 5, 300][random.random_range(0..9) / 4]);
            match random.random_range(0..8) {
                0..3 => {
                    let new = |n| element(format!("{step}/{n}").repeat(if n == 7 { 40 } else { 1 }));
                    let items: Vec<_> = (0..[1, 1, 10, 100][random.random_range(0..4)]).map(new).collect();
                    disk.change(&mut root, |own| items.iter().rev().for_each(|item| own.insert(start, item.clone())));
                    plain.splice(start..start, items);
                }
                3 => {
                    disk.change(&mut root, |sequence| sequence.remove(range.clone()));
                    plain.drain(range);
                }
                4 => {
                    disk.change(&mut root, |sequence| sequence.remove_each(range.clone().step_by(3)));
                    range.step_by(3).rev().for_each(|position| drop(plain.remove(position)));
                }
                5 => {
                    let read =
                        |own: &mut Sequence| (own.range(range.clone()).rev().collect(), own.min_bytes(range.clone()));
                    let (items, bytes): (Vec<_>, _) = disk.change(&mut root, read);
                    assert!(items.iter().rev().eq(&plain[range]) && bytes <= items.iter().map(Item::size).sum());
                }
                _ => {
                    disk.flush(&mut root, page_bytes);
                    disk.check(&mut root, &plain);
                }
            }
        }
        disk.check(&mut root, &plain);
        disk.sweep(&root, page_bytes);
    }
}

#[test]
fn sequence_behaves_like_a_sorted_map() {
    for (mut random, page_bytes) in seeds() {
        let mut disk = Disk::default();
        let mut root = Root::new(TreeId(1));
        let mut plain = BTreeMap::new();
        for step in 0..1200 {
            // A branch holds only the start of the long keys.
            let number = random.random_range(0..500);
            let key = Bytes::from(format!("{}{number}", "1".repeat(if number % 3 == 0 { 127 } else { 0 })));
            let rank = plain.range(..key.clone()).count();
            let expected = if plain.contains_key(&key) { Ok(rank) } else { Err(rank) };
            assert_eq!(disk.change(&mut root, |sequence| sequence.search(&key)), expected);
            if random.random_bool(if step < 700 { 0.8 } else { 0.1 }) {
                let item = Item { key: key.clone(), value: step.to_string().into() };
                assert_eq!(disk.change(&mut root, |own| own.put(item.clone())), plain.insert(key, item).is_none());
            } else {
                assert_eq!(disk.change(&mut root, |sequence| sequence.delete(&key)), plain.remove(&key).is_some());
            }
            if random.random_bool(0.03) {
                disk.flush(&mut root, page_bytes);
                disk.check(&mut root, &plain.values().cloned().collect::<Vec<_>>());
            }
        }
        disk.sweep(&root, page_bytes);
    }
}

/// Returns a tree of the even members below `2 * count`, with an empty buffer.
fn filled(count: usize, page_bytes: usize) -> (Disk, Root) {
    let mut disk = Disk::default();
    let mut root = Root::new(TreeId(1));
    root.close(&[&(0..count).map(|number| member(2 * number)).collect()]);
    while root.backlog() > 0 {
        // Only a buffer of many pages gets a larger flush.
        let max_pages = if root.buffered_bytes() > 64 * super::PAGE_BYTES { 420 } else { 100 };
        assert!(disk.flush(&mut root, page_bytes) < max_pages);
    }
    (disk, root)
}

#[test]
fn commands_touch_one_path_and_trimming_frees_the_pages() {
    let (mut disk, mut root) = filled(100_000, super::PAGE_BYTES);
    let (found, pages_read) = disk.read(|pages| root.clone().open(pages)[0].search(&member(77_770).key));
    assert_eq!((found, pages_read), (Ok(38_885), 2));
    disk.change(&mut root, |sequence| sequence.put(member(5)));
    assert!(disk.flush(&mut root, super::PAGE_BYTES) <= 3);
    let (bytes, pages_read) = disk.read(|pages| root.clone().open(pages)[0].min_bytes(1..100_000));
    assert!((780_000..800_000).contains(&bytes) && pages_read == 1, "{bytes} bytes in {pages_read} pages");
    disk.change(&mut root, |sequence| sequence.remove(10..sequence.len() - 10));
    while root.backlog() > 0 {
        assert!(disk.flush(&mut root, super::PAGE_BYTES) < 100);
    }
    assert_eq!(disk.pages.len(), 1);
}

#[test]
fn scattered_writes_share_page_writes() {
    const WRITES: usize = 12_000;
    let (mut disk, mut root) = filled(200_000, super::PAGE_BYTES);
    let mut random = StdRng::seed_from_u64(1);
    let mut plain: BTreeSet<_> = (0..200_000).map(|number| 2 * number).collect();
    let mut written = 0;
    for _ in 0..WRITES / 100 {
        let numbers: Vec<usize> = (0..100).map(|_| random.random_range(0..400_000)).collect();
        disk.change(&mut root, |own| {
            numbers.iter().for_each(|n| _ = own.delete(&member(*n).key) || own.put(member(*n)))
        });
        numbers.iter().for_each(|number| _ = plain.remove(number) || plain.insert(*number));
        while root.backlog() > 0 {
            written += disk.flush(&mut root, super::PAGE_BYTES);
        }
    }
    disk.check(&mut root, &plain.into_iter().map(member).collect::<Vec<_>>());
    assert!(written < WRITES / 10, "{written} pages were written");
}

#[test]
fn large_items_are_scanned_trimmed_and_swept_within_the_read_limit() {
    let mut disk = Disk::default();
    let mut root = Root::new(TreeId(1));
    let value = Bytes::from(vec![0; 600 << 10]);
    root.close(&[&(0..150).map(|number| Item { value: value.clone(), ..member(number) }).collect()]);
    let flush_all = |disk: &mut Disk, root: &mut Root| {
        while root.backlog() > 0 {
            disk.flush(root, super::PAGE_BYTES);
        }
    };
    flush_all(&mut disk, &mut root);
    let cursor = disk.change(&mut root, |sequence| sequence.cursor_at(100));
    for (removed, position) in [(0..0, 100), (0..2, 98), (98..99, 0)] {
        disk.change(&mut root, |sequence| sequence.remove(removed.clone()));
        assert_eq!(disk.change(&mut root, |sequence| sequence.position_of_cursor(cursor)), position);
    }
    assert!(disk.change(&mut root, |sequence| sequence.iter().any(|item| !item.value.is_empty())));
    disk.change(&mut root, |sequence| sequence.remove(70..sequence.len()));
    flush_all(&mut disk, &mut root);
    assert_eq!(disk.pages.len(), 71);
    disk.change(&mut root, |sequence| sequence.put(member(1000)));
    flush_all(&mut disk, &mut root);
    assert_eq!(disk.pages.len(), 72, "a small item gets a page of its own");
    disk.sweep(&root, super::PAGE_BYTES);
}

#[test]
fn cursor_far_into_a_sequence_continues_on_another_node() {
    let (disk, mut root) = filled(263_000, super::PAGE_BYTES);
    for position in [(1 << 18) - 1, 1 << 18, 262_999] {
        let cursor = disk.change(&mut root, |sequence| sequence.cursor_at(position));
        assert_eq!(disk.change(&mut root, |sequence| sequence.position_of_cursor(cursor)), position);
    }
}

#[test]
fn patch_has_a_stable_form_and_must_fit_its_leaf() {
    let branch = |kept: u8| {
        let child = [&[0][..], &[0; 8], b"\x80\x02\x04\x01k\x08\x01", &[kept], b"\0\x01\x01l\x01w"].concat();
        [&[1][..], &[0; 8], &[1, 1], &child].concat()
    };
    assert_eq!(Page::decode(&branch(1)).unwrap().to_node().encode(0), branch(1));
    assert!(Page::decode(&branch(2)).is_none());
}

#[test]
fn scan_continues_on_any_node_and_never_skips_a_key() {
    let (disk, mut root) = filled(20_000, super::PAGE_BYTES);
    let remembering = Pages::new(&PageCache::new(1 << 20));
    let on_first_node = |root: &Root, read: &dyn Fn(&Sequence) -> u64| loop {
        let result = read(&root.clone().open(&remembering)[0]);
        let missing = remembering.take_missing();
        if missing.is_empty() {
            return result;
        }
        missing.into_iter().for_each(|wanted| assert!(remembering.insert(wanted, &disk.pages[&wanted.number])));
    };
    let cursor = on_first_node(&root, &|sequence| sequence.cursor_at(10_000));
    assert!((1..1 << 53).contains(&cursor));
    disk.change(&mut root, |sequence| sequence.remove(0..3000));
    assert_eq!(disk.change(&mut root, |sequence| sequence.position_of_cursor(cursor)), 7000);
    disk.change(&mut root, |sequence| sequence.remove(6999..7001));
    assert_eq!(on_first_node(&root, &|sequence| sequence.position_of_cursor(cursor) as u64), 6999);
    assert_eq!(disk.change(&mut root, |sequence| sequence.position_of_cursor(cursor)), 0, "another node starts again");
}

#[test]
fn stored_forms_are_stable_and_truncated_ones_are_rejected() {
    let mut disk = Disk::default();
    let mut root = Root::new(TreeId(7));
    disk.change(&mut root, |sequence| sequence.put(Item { key: "k".into(), value: "v".into() }));
    disk.flush(&mut root, 100);
    disk.change(&mut root, |sequence| sequence.put(Item { key: "l".into(), value: "w".into() }));
    let stamp = 1_u64.to_be_bytes();
    let page = &disk.pages[&0];
    let encoded = root.encode();
    assert_eq!(page[..], [&[1][..], &stamp, b"\0\x01\x01k\x01v"].concat());
    let start = [&[1][..], &7_u128.to_be_bytes(), &[1], &[0; 8]].concat();
    let top = [&[1, 0][..], &stamp].concat();
    assert_eq!(encoded, [&start[..], &[1], &top, b"\0\x01\x02\x01k", b"\x01\x01\0\x01\x01l\x01w"].concat());
    assert!((0..page.len()).all(|len| Page::decode(&page[..len]).is_none()));
    assert!((0..encoded.len()).all(|len| Root::decode(encoded[..len].to_vec().into()).is_none()));
}
