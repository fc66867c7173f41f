//! A comparison in slices finds what a plain walk finds, and scans each key about once.

use proptest::prelude::*;

use super::*;

const PARTITIONS: u32 = 3;

#[derive(Default)]
struct Outcome {
    found: BTreeMap<Bytes, Exchange>,
    scanned: [usize; 2],
    largest_slice: usize,
}

impl Outcome {
    fn scan(&mut self, maps: &Maps, side: usize, range: &SliceRange, budget: SliceBudget) -> Slice {
        let mut builder = SliceBuilder::new(&terms(1, FingerprintWidth::Full), range.clone(), budget);
        for partition in range.leaves.keys() {
            maps.each(side, *partition, &mut |entry| {
                let is_before_end = range.through.as_ref().is_none_or(|through| entry.stored <= through);
                if entry.stored > range.after && is_before_end && builder.advance(&entry.stored) {
                    self.scanned[side] += 1;
                    builder.offer(*partition, entry);
                }
            });
        }
        let slice = builder.finish();
        self.largest_slice = self.largest_slice.max(slice.bytes());
        slice
    }
}

/// Runs a walk to its end. `read` returns a side's data.
fn run(walk: &mut Walk, read: impl Fn(usize, &MerkleReadPlan) -> Option<MerkleReadResult>) -> Vec<Difference> {
    let mut found = Vec::new();
    loop {
        let plans = walk.next_reads(0);
        let local = plans.iter().map(|plan| (plan.partition, read(A, plan).unwrap())).collect();
        let Some(request) = walk.build_request(&local) else { return found };
        let mut responder = MerkleResponder::new(&request, 0).unwrap();
        while let Some(plan) = responder.next_read() {
            responder.read(read(B, &plan).as_ref());
        }
        found.extend(walk.handle_reply(responder.reply()).unwrap());
        assert!(walk.unfinished().is_empty());
    }
}

fn compare_in_slices(maps: &Maps, budget: SliceBudget) -> Outcome {
    let params = terms(1, FingerprintWidth::Full);
    let mut walk = Walk::new(params.clone(), (0..PARTITIONS).map(PartitionId));
    walk.stop_at_leaves();
    run(&mut walk, |side, plan| {
        assert!(plan.nodes.is_empty(), "no keys are scanned above the leaves");
        maps.read(side, &params, plan)
    });
    let mut outcome = Outcome::default();
    let mut rest = SliceRange::whole(walk.take_leaves());
    loop {
        let mut mine = outcome.scan(maps, A, &rest, budget);
        let twice = SliceBudget { bytes: 2 * budget.bytes, entries: 2 * budget.entries };
        let theirs = outcome.scan(maps, B, mine.range(), twice);
        if theirs.range() != mine.range() {
            let last = theirs.range().through.clone().unwrap();
            assert!(mine.range().can_end_at(&last));
            mine.end_at(last);
        }
        assert_eq!(theirs.range(), mine.range());
        let mut walk = Walk::below(params.clone(), &mine.range().leaves);
        for difference in run(&mut walk, |side, plan| [&mine, &theirs][side].read(plan)) {
            assert_eq!(outcome.found.insert(difference.stored, difference.exchange), None);
        }
        let Some(last) = mine.range().through.clone() else { return outcome };
        rest = rest.rest_after(last);
    }
}

#[test]
fn similar_replicas_scan_each_key_once_in_bounded_memory() {
    let mut maps = Maps::default();
    for key in 0..20_000_u32 {
        maps.put(A, 1, key as u8, &key.to_be_bytes(), 1);
        maps.put(B, 1, key as u8, &key.to_be_bytes(), 1 + u8::from(key % 19 == 0));
    }
    let outcome = compare_in_slices(&maps, SliceBudget { bytes: 100_000, entries: usize::MAX / 2 });
    assert_eq!(outcome.found.len(), 20_000_usize.div_ceil(19));
    assert_eq!(outcome.scanned, [20_000; 2]);
    assert!(outcome.largest_slice < 100_200, "{}", outcome.largest_slice);
}

#[test]
fn slice_ends_only_inside_its_range() {
    let key = |partition: u8, name: u8| Bytes::from(vec![0, 0, 0, partition, name]);
    let leaves = [1, 3].map(|partition| (PartitionId(partition), LeafSet::default())).into();
    let range = SliceRange { leaves, after: key(1, 5), through: Some(key(3, 5)) };
    assert!([key(1, 6), key(3, 4)].iter().all(|last| range.can_end_at(last)));
    assert!(![Bytes::new(), key(1, 5), key(2, 0), key(3, 5), key(4, 0)].iter().any(|last| range.can_end_at(last)));
}

proptest! {
    #[test]
    fn slices_of_any_size_find_every_difference(
        keys in proptest::collection::vec((0..PARTITIONS, 0..3_u8, 0..3_u8), 0..150),
        empty_side in 0..4_usize,
        bytes in 1..3000_usize,
        entries in 1..60_usize,
    ) {
        let mut maps = Maps::default();
        for (name, (partition, mine, theirs)) in (0_u8..).zip(keys) {
            for (side, version) in [(A, mine), (B, theirs)] {
                if version > 0 && side != empty_side {
                    maps.put(side, partition, name % 5, &[name], version);
                }
            }
        }
        let outcome = compare_in_slices(&maps, SliceBudget { bytes, entries });
        prop_assert!(outcome.scanned[B] <= maps.sides[B].len());
        prop_assert_eq!(outcome.found, round(&mut maps, PARTITIONS, &terms(1, FingerprintWidth::Full)).found);
    }
}
