//! Tests of the limits on message size, memory and request count.

use super::*;
use crate::protocol::merkle::messages::{REPLY_MAX, REQUEST_MAX};

fn name(len: usize, n: u32) -> Vec<u8> {
    let mut name = vec![b'k'; len - 4];
    name.extend(n.to_be_bytes());
    name
}

#[test]
fn comparison_with_empty_replica_finds_all_keys_in_bounded_messages() {
    for (len, keys, leaves) in [(1100, 3000, 1), (1100, 3000, 256), (30, 20_000, 1), (30, 20_000, 256)] {
        for side in [A, B] {
            let mut maps = Maps::default();
            for n in 0..keys {
                maps.put(side, 0, (n % leaves) as u8, &name(len, n), 1);
            }
            let report = round(&mut maps, 1, &terms(5, FingerprintWidth::Full));
            let exchange = if side == A { Exchange::Send } else { Exchange::Fetch };
            assert_eq!(report.found.len(), keys as usize);
            assert!(report.found.values().all(|found| *found == exchange));
            assert!(report.largest.0 <= REQUEST_MAX && report.largest.1 <= REPLY_MAX, "{:?}", report.largest);
            let names = if side == A { 0 } else { len + 6 };
            assert!(report.walk_bytes < keys as usize * (names + 60), "{} bytes for {keys} keys", report.walk_bytes);
        }
    }
}

#[test]
fn pending_nodes_stay_bounded_when_everything_differs() {
    let partitions = 16;
    let keys = 100_000_u32;
    let mut maps = Maps::default();
    for n in 0..keys {
        maps.put(A, n % partitions, (n / partitions) as u8, &n.to_be_bytes(), 1);
    }
    let report = round(&mut maps, partitions, &terms(5, FingerprintWidth::Full));
    assert_eq!(report.found.len(), keys as usize);
    println!(
        "{} requests, at most {} nodes open, {} bytes a key",
        report.requests,
        report.max_open,
        report.walk_bytes as u32 / keys
    );
    assert!(report.max_open < 4 * NODES_MAX * 7, "{}", report.max_open);
}

#[test]
fn scan_flags_nodes_that_exceed_its_memory_budget() {
    let terms = terms(1, FingerprintWidth::Short);
    let nodes: Vec<(MerkleNode, usize)> = (256..512).map(|number| (MerkleNode::new(number).unwrap(), 4)).collect();
    let mut maps = Maps::default();
    for n in 0..2000_u32 {
        // Leaf 0 has one key, 1 has six, the others eight.
        let leaf = if n == 0 {
            0
        } else if n < 7 {
            1
        } else {
            2 + (n % 250) as u8
        };
        maps.put(B, 0, leaf, &name(36, n), 1);
    }
    let mut survey = MerkleScan::new(&terms, &nodes, 300);
    maps.each(B, PartitionId(0), &mut |entry| survey.offer(entry));
    let key_lists: Vec<&super::super::scan::Keys> =
        nodes.iter().map(|(node, _)| &survey.node(*node).unwrap().keys).collect();
    use super::super::scan::Keys;
    assert!(key_lists.iter().filter(|keys| matches!(keys, Keys::Listed(keys) if !keys.is_empty())).count() >= 1);
    assert!(key_lists.iter().filter(|keys| matches!(keys, Keys::OverBudget)).count() > 200);
    let listed: usize = key_lists.iter().map(|keys| if let Keys::Listed(keys) = keys { keys.len() } else { 0 }).sum();
    assert!(listed * 104 <= 300, "{listed}");
    // With enough memory, only the per-node key limit applies.
    let mut survey = MerkleScan::new(&terms, &nodes, 1 << 20);
    maps.each(B, PartitionId(0), &mut |entry| survey.offer(entry));
    let keys = |number| &survey.node(MerkleNode::new(number).unwrap()).unwrap().keys;
    assert!(matches!(keys(256), Keys::Listed(keys) if keys.len() == 1));
    assert!(matches!(keys(257), Keys::TooMany));
}

#[test]
fn queries_that_overflow_a_reply_are_retried() {
    let mut maps = Maps::default();
    // 200 leaves with 4 KiB of key names each, far more than fits in one reply.
    for n in 0..800 {
        maps.put(B, 0, (n % 200) as u8, &name(1100, n), 1);
    }
    let report = round(&mut maps, 1, &terms(9, FingerprintWidth::Short));
    assert_eq!(report.found.len(), 800);
    assert!(report.requests > 14 && report.requests < 40, "{}", report.requests);
    assert!(report.largest.1 <= REPLY_MAX);
}
