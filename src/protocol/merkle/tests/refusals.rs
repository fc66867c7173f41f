//! Tests of hour rollover, unreadable partitions and invalid messages.

use super::*;
use crate::protocol::merkle::messages::REQUEST_MAX;

fn two_partitions() -> Maps {
    let mut maps = Maps::default();
    for n in 0..40_u8 {
        maps.put(A, u32::from(n % 2), n, &[n], 1);
        maps.put(B, u32::from(n % 2), n, &[n], 1 + u8::from(n < 10));
    }
    maps
}

struct Unreadable(Maps, usize);

impl Sides for Unreadable {
    fn each(&self, side: usize, partition: PartitionId, offer: &mut dyn FnMut(&MerkleEntry)) {
        self.0.each(side, partition, offer);
    }

    fn reads(&self, side: usize, partition: PartitionId) -> bool {
        side != self.1 || partition.0 != 1
    }
}

#[test]
fn unreadable_partition_does_not_block_others() {
    for side in [A, B] {
        let report = round(&mut Unreadable(two_partitions(), side), 2, &terms(3, FingerprintWidth::Short));
        assert_eq!(report.found.len(), 5);
        assert_eq!(report.unfinished, [PartitionId(1)].into());
    }
}

/// Replica pair in which one side's expiry hour advances after the root comparison.
struct HourRollover(Maps, usize, usize);

impl Sides for HourRollover {
    fn each(&self, side: usize, partition: PartitionId, offer: &mut dyn FnMut(&MerkleEntry)) {
        self.0.each(side, partition, offer);
    }

    fn before_read(&mut self) {
        self.2 = self.2.saturating_sub(1);
        if self.2 == 0 {
            self.0.first_hours[self.1] = 1;
        }
    }

    fn first(&self, side: usize) -> u32 {
        self.0.first(side)
    }
}

#[test]
fn hour_rollover_aborts_walk_and_next_round_excludes_it() {
    for side in [A, B] {
        for after in 3..9 {
            let mut maps = two_partitions();
            maps.put(A, 0, 77, b"expires", 1).hour = 0;
            let mut turning = HourRollover(maps, side, after);
            let report = round(&mut turning, 2, &terms(3, FingerprintWidth::Full));
            assert!(report.found.is_empty() && report.unfinished.len() == 2, "{report:?}");
            // If the request has the old hour, the responder reports the new one.
            let terms = CompareParams { first: turning.first(A), ..terms(4, FingerprintWidth::Full) };
            let report = round(&mut turning, 2, &terms);
            assert_eq!((report.found.len(), report.unfinished.len()), (10, 0));
        }
    }
}

/// Returns a walk and its first request.
fn started_walk() -> (Walk, MerkleRequest) {
    let maps = two_partitions();
    let mut walk = Walk::new(terms(3, FingerprintWidth::Short), [PartitionId(0), PartitionId(1)]);
    let wanted = walk.next_reads(0);
    let read = wanted.iter().map(|w| (w.partition, maps.read(A, walk.params(), w).unwrap())).collect();
    let request = walk.build_request(&read).unwrap();
    (walk, request)
}

#[test]
fn mismatched_reply_aborts_walk() {
    let keys = MerkleAnswer::Keys { marks: vec![], names: vec![] };
    let invalid = [
        MerkleReply::Malformed,
        MerkleReply::Later(0),
        MerkleReply::Answers(vec![]),
        MerkleReply::Answers(vec![None]),
        MerkleReply::Answers(vec![None, None, None]),
        MerkleReply::Answers(vec![None, Some(vec![])]),
        MerkleReply::Answers(vec![None, Some(vec![MerkleAnswer::Children(1), MerkleAnswer::Children(1)])]),
        MerkleReply::Answers(vec![None, Some(vec![keys])]),
        MerkleReply::Answers(vec![None, Some(vec![MerkleAnswer::Split])]),
        MerkleReply::Answers(vec![None, Some(vec![MerkleAnswer::NoRoom])]),
    ];
    for reply in invalid {
        let (mut walk, _) = started_walk();
        let shown = format!("{reply:?}");
        assert!(walk.handle_reply(reply).is_err(), "{shown}");
        assert!(walk.next_reads(0).is_empty(), "{shown}");
        assert!(walk.unfinished().contains(&PartitionId(1)), "{shown}");
    }
    let (mut walk, _) = started_walk();
    assert_eq!(walk.handle_reply(MerkleReply::Answers(vec![None, Some(vec![MerkleAnswer::Children(0)])])), Ok(vec![]));
    assert_eq!((walk.next_reads(0).len(), walk.unfinished().len()), (0, 1));
}

#[test]
fn key_listed_by_both_sides_is_exchanged_both_ways() {
    let mut maps = Maps::default();
    maps.put(A, 0, 9, b"asked", 1);
    let mut walk = Walk::new(terms(3, FingerprintWidth::Short), [PartitionId(0)]);
    let found = loop {
        let wanted = walk.next_reads(0);
        let read = wanted.iter().map(|w| (w.partition, maps.read(A, walk.params(), w).unwrap())).collect();
        let request = walk.build_request(&read).unwrap();
        let reply = match &request.parts[0].1[..] {
            [MerkleQuery::Keys { prints, .. }] => {
                assert_eq!(prints.len(), 1);
                let names = [&b"\0\0\0\0asked"[..], b"\0\0\0\0other"].map(Bytes::from_static).into();
                MerkleReply::Answers(vec![Some(vec![MerkleAnswer::Keys {
                    marks: vec![KeyComparison::Lacking],
                    names,
                }])])
            }
            _ => reply_of(&maps, &request),
        };
        let found = walk.handle_reply(reply).unwrap();
        if !found.is_empty() {
            break found;
        }
    };
    assert_eq!(found.iter().map(|found| found.exchange).collect::<Vec<_>>(), [Exchange::Both, Exchange::Fetch]);
    assert!(walk.next_reads(0).is_empty() && walk.unfinished().is_empty());
}

#[test]
fn invalid_requests_are_rejected_before_reading() {
    let children = |number| MerkleQuery::Children { node: MerkleNode::new(number).unwrap(), sums: [0; 4] };
    let keys = |number, count| MerkleQuery::Keys {
        node: MerkleNode::new(number).unwrap(),
        prints: vec![KeyFingerprint { key: 1, element: 1 }; count],
    };
    let request = |questions: Vec<MerkleQuery>| MerkleRequest {
        terms: terms(1, FingerprintWidth::Short),
        parts: vec![(PartitionId(0), questions)],
    };
    let invalid = [
        request(vec![]),
        request(vec![keys(1, 0)]),
        request(vec![keys(127, 0)]),
        request(vec![keys(256, 257)]),
        request(vec![children(1 << 40)]),
        request(vec![children(1); NODES_MAX + 1]),
    ];
    for request in &invalid {
        assert_eq!(MerkleResponder::new(request, 0).err(), Some(MerkleReply::Malformed));
    }
    let right = request([vec![keys(256, 256), keys(1 << 40, 0)], vec![children(1); NODES_MAX - 2]].concat());
    assert!(MerkleResponder::new(&right, 0).is_ok());
    assert_eq!(MerkleResponder::new(&right, 7).err(), Some(MerkleReply::Later(7)));
    let roots = Roots { terms: terms(1, FingerprintWidth::Short), roots: vec![(PartitionId(0), 0); ROOTS_MAX + 1] };
    assert_eq!(answer_roots(&roots, 0, |_| None), RootsReply::Malformed);
}

#[test]
fn walk_terminates_on_random_answers() {
    let mut random = 1_u64;
    let mut random = |below: u64| {
        random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (random >> 33) % below
    };
    for _ in 0..300 {
        let maps = two_partitions();
        let mut walk = Walk::new(terms(3, FingerprintWidth::Short), [PartitionId(0), PartitionId(1)]);
        let mut steps = 0;
        loop {
            let wanted = walk.next_reads(0);
            if wanted.is_empty() {
                break;
            }
            let read = wanted.iter().map(|w| (w.partition, maps.read(A, walk.params(), w).unwrap())).collect();
            let Some(request) = walk.build_request(&read) else { continue };
            assert!(request.size() <= REQUEST_MAX);
            let answers = request.parts.iter().map(|(_, questions)| {
                let answer = |question: &MerkleQuery| match question {
                    MerkleQuery::Children { .. } => MerkleAnswer::Children(1 << random(4) | 1 << random(8)),
                    MerkleQuery::Keys { .. } if random(2) == 0 => MerkleAnswer::Split,
                    MerkleQuery::Keys { prints, .. } => {
                        MerkleAnswer::Keys { marks: vec![KeyComparison::Differs; prints.len()], names: vec![] }
                    }
                };
                Some(questions.iter().map(answer).collect())
            });
            let reply = MerkleReply::Answers(answers.collect());
            if walk.handle_reply(reply).is_err() {
                break;
            }
            steps += 1;
            assert!(steps < 100_000, "the walk does not terminate");
        }
    }
}
