use proptest::prelude::*;

use super::*;
use crate::protocol::ring::changes::chain::tests::{chain, founded, store};
use crate::protocol::ring::changes::change::skip;
use crate::protocol::ring::settings::buckets::set;
use crate::protocol::ring::{BucketSettings, Role};

fn stores(numbers: &[u128]) -> BTreeSet<StoreId> {
    numbers.iter().map(|number| store(*number)).collect()
}

const NONE: BTreeSet<StoreId> = BTreeSet::new();

#[test]
fn partitions_without_a_live_quorum_are_reported() {
    let plan = founded(&[1, 2, 3]).newest().clone();
    assert_eq!(unavailable_partitions(&plan, |_| true), []);
    assert_eq!(unavailable_partitions(&plan, |owner| owner != store(1)), []);
    let short = unavailable_partitions(&plan, |owner| owner == store(1));
    let [ReplicaShortfall { left: 1, n: 3, quorum: 2, partitions: 4, region, .. }] = &short[..] else {
        panic!("{short:?}")
    };
    assert_eq!(region.as_deref(), Some("home"));
    let text = "layout 1: partition 0 and 3 more in region home: 1 of 3 replicas would be left, a quorum needs 2";
    assert_eq!(short[0].to_string(), text);
}

#[test]
fn single_replica_is_a_risk_for_a_store_but_not_for_a_cache() {
    let mut chain = founded(&[1, 2, 3]);
    // The cache sorts first, so it must not stand for the store either.
    for (name, role, expected) in [("a", Role::Cache, None), ("b", Role::Store, Some("b"))] {
        let wanted = BucketSettings { n: 1, role, ..BucketSettings::default() };
        let layout = set(chain.newest(), &Bucket::new(name).unwrap(), &wanted).unwrap().unwrap();
        chain.push(layout.clone()).unwrap();
        chain.drop_before(layout.version());
        let gone = replicas_of(&layout, PartitionId(0), None).stores().next().unwrap();
        let unavailable = unavailable_partitions(&layout, |owner| owner != gone);
        assert_eq!(unavailable.first().map(|short| short.bucket.as_ref().unwrap().as_str()), expected);
        assert_eq!(data_loss_risks(&chain, &BTreeSet::from([gone]), &NONE, &[]), unavailable);
    }
}

#[test]
fn skipping_one_of_three_replicas_is_safe_but_two_is_not() {
    let mut fixture = chain(&[&[1, 2, 3, 4]]);
    assert_eq!(data_loss_risks(&fixture, &stores(&[1]), &NONE, &[]), []);
    assert_ne!(data_loss_risks(&fixture, &stores(&[1, 2]), &NONE, &[]), []);
    assert_ne!(data_loss_risks(&fixture, &stores(&[1]), &stores(&[2]), &[]), [], "an unsynced replica counts as lost");
    fixture.push(skip(&fixture, &stores(&[1])).unwrap()).unwrap();
    let pledges = [(store(3), 1), (store(4), 1)];
    let short = data_loss_risks(&fixture, &stores(&[2]), &NONE, &pledges);
    assert!(short.iter().all(|short| short.version == 1) && !short.is_empty(), "since the last complete layout");
    fixture.drop_before(2);
    assert_eq!(data_loss_risks(&fixture, &stores(&[2]), &NONE, &[(store(3), 2), (store(4), 2)]), []);
}

#[test]
fn a_layout_counts_only_if_it_may_have_replaced_the_complete_one() {
    // Nodes 4 and 5 join, take many partitions and are then skipped.
    let chain = chain(&[&[1, 2, 3], &[1, 2, 3, 4, 5]]);
    let skipped = stores(&[4, 5]);
    assert_eq!(
        data_loss_risks(&chain, &skipped, &NONE, &[(store(1), 2), (store(2), 1)]),
        [],
        "2 never read in layout 2"
    );
    assert_ne!(data_loss_risks(&chain, &skipped, &NONE, &[(store(1), 2), (store(2), 2)]), []);
    assert_ne!(data_loss_risks(&chain, &skipped, &NONE, &[]), [], "without pledges, layout 2 is checked");
    let with_skipped_pledge = [(store(1), 2), (store(2), 2), (store(4), 1)];
    assert_ne!(
        data_loss_risks(&chain, &skipped, &NONE, &with_skipped_pledge),
        [],
        "pledges of skipped stores are ignored"
    );
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn data_loss_is_reported_exactly_when_a_majority_is_lost(
        joins in proptest::collection::btree_set(6u128..9, 0..3),
        skipped in proptest::collection::btree_set(1u128..9, 0..4),
        unsynced in proptest::collection::btree_set(1u128..9, 0..2),
        sync_acked in 1u64..3,
    ) {
        let all: Vec<u128> = (1..6).chain(joins).collect();
        let chain = chain(&[&[1, 2, 3, 4, 5], &all]);
        let set = |numbers: &BTreeSet<u128>| numbers.iter().map(|number| store(*number)).collect::<BTreeSet<_>>();
        let gone = set(&skipped);
        let unsynced = set(&unsynced);
        let pledges: Vec<_> = all.iter().map(|number| (store(*number), sync_acked)).collect();
        let counted = if all.iter().all(|number| skipped.contains(number)) { 2 } else { sync_acked };
        let lost = chain.layouts()[..counted as usize].iter().any(|layout| {
            layout.grid().partitions().any(|partition| {
                let owners: Vec<_> = replicas_of(layout, partition, None).stores().collect();
                let left = owners.iter().filter(|owner| !gone.contains(owner) && !unsynced.contains(owner)).count();
                // A write's majority may be exactly those that are gone.
                owners.len() - left > owners.len() / 2
            })
        });
        prop_assert_eq!(!data_loss_risks(&chain, &gone, &unsynced, &pledges).is_empty(), lost);
    }
}
