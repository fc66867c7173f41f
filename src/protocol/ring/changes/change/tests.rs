use proptest::prelude::*;

use super::*;
use crate::protocol::ring::changes::chain::tests::{chain, changed, founded, members, store};
use crate::protocol::ring::changes::live::{ChainView, replicas_of};
use crate::protocol::ring::changes::risk::data_loss_risks;
use crate::protocol::ring::changes::sync::FinishedTransfers;
use crate::protocol::ring::{Tracker, Trackers};
use crate::protocol::types::{Bucket, PartitionId};

fn plan(chain: &Chain, numbers: &[u128]) -> Layout {
    planner::plan(chain.newest(), members(numbers)).unwrap()
}

fn stores(numbers: &[u128]) -> BTreeSet<StoreId> {
    numbers.iter().map(|number| store(*number)).collect()
}

fn owners(layout: &Layout) -> Vec<Vec<StoreId>> {
    layout.grid().partitions().map(|partition| replicas_of(layout, partition, None).stores().collect()).collect()
}

#[test]
fn complete_layout_allows_any_valid_successor() {
    let chain = chain(&[&[1, 2, 3]]);
    assert_eq!(classify_successor(&chain, true, &plan(&chain, &[1, 2, 3, 4, 5])), Ok(SuccessorKind::Change));
    assert_eq!(classify_successor(&chain, true, &plan(&chain, &[1, 2])), Ok(SuccessorKind::Change));
    assert_eq!(classify_successor(&chain, true, &repeat_newest(&chain).unwrap()), Ok(SuccessorKind::Same));
    let raised = changed(&chain, |spec| spec.default_bucket.n = 2);
    assert_eq!(classify_successor(&chain, true, &raised), Ok(SuccessorKind::Change));
    assert!(matches!(classify_successor(&chain, true, chain.newest()), Err(SuccessorError::Chain(_))));
}

#[test]
fn unfinished_layout_allows_no_further_join() {
    let chain = chain(&[&[1, 2, 3], &[1, 2, 3, 4]]);
    let judge = |next: Result<Layout, SuccessorError>| classify_successor(&chain, false, &next.unwrap());
    assert_eq!(judge(abort(&chain, &stores(&[]))), Ok(SuccessorKind::Abort));
    assert_eq!(judge(abort(&chain, &stores(&[4]))), Ok(SuccessorKind::Abort), "of a joiner that died");
    assert_eq!(judge(skip(&chain, &stores(&[2]))), Ok(SuccessorKind::Skip));
    assert_eq!(judge(repeat_newest(&chain)), Ok(SuccessorKind::Same));
    let joins = plan(&chain, &[1, 2, 3, 4, 5]);
    assert_eq!(judge(Ok(joins)), Err(SuccessorError::Joins { unfinished: 2, store: store(5) }));
    let replaced = plan(&chain, &[1, 2, 103, 4]);
    assert_eq!(judge(Ok(replaced)), Ok(SuccessorKind::Skip));
    let heavier = changed(&chain, |spec| spec.default_bucket.n = 2);
    assert_eq!(judge(Ok(heavier)), Err(SuccessorError::Unfinished { unfinished: 2 }));
}

#[test]
fn abort_can_be_repeated_or_skip_members_but_not_be_aborted() {
    let mut chain = chain(&[&[1, 2, 3], &[1, 2, 3, 4]]);
    chain.push(abort(&chain, &stores(&[])).unwrap()).unwrap();
    assert_eq!(abort(&chain, &stores(&[])), Err(SuccessorError::NothingToAbort { unfinished: 3 }));
    let again = repeat_newest(&chain).unwrap();
    assert_eq!(
        classify_successor(&chain, false, &again),
        Ok(SuccessorKind::Same),
        "an abort that cannot complete is repeated"
    );
    let mut moved = again.spec().clone();
    moved.members[0].client_address = "elsewhere:1".into();
    let moved = Layout::new(moved).unwrap();
    assert_eq!(classify_successor(&chain, false, &moved), Err(SuccessorError::NothingToAbort { unfinished: 3 }));
    let without = skip(&chain, &stores(&[2])).unwrap();
    assert_eq!(classify_successor(&chain, false, &without), Ok(SuccessorKind::Skip));
    let without_joiner = abort(&chain, &stores(&[4])).unwrap();
    assert_eq!(owners(&without_joiner), owners(&chain.layouts()[0]));
    assert_eq!(
        classify_successor(&chain, false, &without_joiner),
        Ok(SuccessorKind::Skip),
        "the joiner that stayed has died"
    );
}

#[test]
fn abort_restores_n_but_keeps_the_generation() {
    let bucket = Bucket::new("b").unwrap();
    let mut chain = founded(&[1, 2, 3]);
    let build = |n, generation| BucketSettings { id: 5, n, generation, ..BucketSettings::default() };
    chain.push(changed(&chain, |spec| drop(spec.buckets.insert(bucket.clone(), build(2, 1))))).unwrap();
    chain.drop_before(2);
    let next = changed(&chain, |spec| {
        spec.default_bucket.n = 1;
        spec.buckets.insert(bucket.clone(), build(3, 2));
    });
    chain.push(next).unwrap();
    let reverted = abort(&chain, &stores(&[])).unwrap();
    assert_eq!(reverted.spec().default_bucket.n, 3);
    assert_eq!(reverted.settings(&bucket), &build(2, 2), "what was purged stays purged");
    assert_eq!(classify_successor(&chain, false, &reverted), Ok(SuccessorKind::Abort));
}

#[test]
fn abort_reassigns_removed_owners_partitions_to_old_members() {
    let chain = chain(&[&[1, 2, 3, 4], &[1, 2, 3, 4, 5]]);
    let reverted = abort(&chain, &stores(&[2])).unwrap();
    let listed: BTreeSet<StoreId> = owners(&reverted).into_iter().flatten().collect();
    assert_eq!(listed, stores(&[1, 3, 4]));
    assert_eq!(reverted.members().len(), 4, "the live joiner stays a member");
    assert_eq!(classify_successor(&chain, false, &reverted), Ok(SuccessorKind::Skip));
}

#[test]
fn abort_removes_a_region_added_by_the_change() {
    let mut chain = founded(&[1, 2, 3]);
    let mut with_us = members(&[1, 2, 3, 4]);
    with_us[3].region = "us".into();
    chain.push(planner::plan(chain.newest(), with_us).unwrap()).unwrap();
    let reverted = abort(&chain, &stores(&[])).unwrap();
    assert_eq!(owners(&reverted), owners(&chain.layouts()[0]));
    assert_eq!(reverted.members().len(), 3);
}

#[test]
fn leaving_member_owns_nothing_and_is_a_transfer_source() {
    let mut chain = founded(&[1, 2, 3, 4]);
    let next = leave(&chain, &stores(&[2])).unwrap();
    assert_eq!(classify_successor(&chain, true, &next), Ok(SuccessorKind::Change));
    let listed: BTreeSet<StoreId> = owners(&next).into_iter().flatten().collect();
    assert_eq!(listed, stores(&[1, 3, 4]));
    chain.push(next).unwrap();
    assert!(chain.removed_stores().is_empty());
    let mut trackers = Trackers::default();
    let me = store(4);
    trackers.set_own(me, &Tracker { ack: 2, ..Tracker::default() });
    let gains = ChainView { chain: &chain, trackers: &trackers, me }.pending_transfers(&FinishedTransfers::default());
    assert!(!gains.is_empty() && gains.iter().all(|gain| gain.sources.contains(&store(2))));
    chain.drop_before(2);
    let without = follow_up(&chain).unwrap().unwrap();
    assert_eq!(classify_successor(&chain, true, &without), Ok(SuccessorKind::Change));
    assert_eq!((owners(&without), without.members().len()), (owners(chain.newest()), 3), "nothing else moves");
    assert_eq!(
        data_loss_risks(&chain, &stores(&[2]), &stores(&[]), &[]),
        [],
        "removing the member afterwards loses no data"
    );
    let all = leave(&chain, &stores(&[1, 2, 3, 4]));
    assert!(matches!(all, Err(SuccessorError::NoLayout(_))), "at least one member must stay");
    chain.push(without).unwrap();
    chain.drop_before(3);
    assert_eq!(chain.removed_stores(), &stores(&[2]));
    assert_eq!(follow_up(&chain), Ok(None), "all members vote and none is leaving");
}

#[test]
fn leave_can_be_aborted_or_the_leaving_member_skipped() {
    let mut chain = founded(&[1, 2, 3, 4]);
    chain.push(leave(&chain, &stores(&[2])).unwrap()).unwrap();
    let reverted = abort(&chain, &stores(&[])).unwrap();
    assert_eq!(classify_successor(&chain, false, &reverted), Ok(SuccessorKind::Abort));
    assert_eq!((owners(&reverted), reverted.leaving().count()), (owners(&chain.layouts()[0]), 0));
    let without = skip(&chain, &stores(&[2])).unwrap();
    assert_eq!(classify_successor(&chain, false, &without), Ok(SuccessorKind::Skip), "it died while it left");
    assert_eq!(owners(&without), owners(chain.newest()));
    let another = skip(&chain, &stores(&[3])).unwrap();
    let listed: BTreeSet<StoreId> = owners(&another).into_iter().flatten().collect();
    assert_eq!(listed, stores(&[1, 4]), "a leaving member gets no partitions");
}

#[test]
fn abort_restores_a_leaving_region() {
    let mut all = members(&[1, 2, 3, 4]);
    all[3].region = "us".into();
    let grid = crate::protocol::ring::Grid::new(4).unwrap();
    let settings = BucketSettings::default();
    let mut chain = Chain::bootstrapped(planner::initial_layout("test", grid, 5, settings, all).unwrap());
    let next = leave(&chain, &stores(&[4])).unwrap();
    assert_eq!(next.regions().collect::<Vec<_>>(), ["home"]);
    chain.push(next).unwrap();
    let reverted = abort(&chain, &stores(&[])).unwrap();
    assert_eq!(reverted.regions().collect::<Vec<_>>(), ["home", "us"]);
    assert_eq!(owners(&reverted), owners(&chain.layouts()[0]));
    // A member that was leaving before the aborted change keeps leaving, even if its region is gone.
    chain.drop_before(2);
    let heavier = changed(&chain, |spec| spec.default_bucket.n = 2);
    chain.push(heavier).unwrap();
    let reverted = abort(&chain, &stores(&[])).unwrap();
    assert_eq!((reverted.members().len(), reverted.leaving().count()), (4, 1));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn any_change_can_be_aborted_and_any_dead_member_skipped(
        before in proptest::collection::btree_set(1u128..9, 1..7),
        joins in proptest::collection::btree_set(9u128..13, 0..4),
        dies in proptest::collection::btree_set(1u128..13, 0..3),
        leaves in proptest::collection::btree_set(1u128..9, 0..3),
        n in 1u8..4,
    ) {
        let old: Vec<u128> = before.iter().copied().collect();
        let all: Vec<u128> = before.iter().chain(&joins).copied().collect();
        let mut chain = founded(&old);
        let mut then = members(&all);
        let leave = |number: &u128| leaves.contains(number) && leaves.len() < all.len();
        for (number, member) in all.iter().zip(&mut then) {
            member.weight = u32::from(!leave(number));
        }
        prop_assume!(then.iter().any(|member| member.weight > 0));
        let mut spec = planner::plan(chain.newest(), then).unwrap().spec().clone();
        spec.default_bucket.n = n;
        chain.push(Layout::new(spec).unwrap()).unwrap();
        let dead: BTreeSet<StoreId> = dies.iter().filter(|id| all.contains(id)).map(|id| store(*id)).collect();
        prop_assert!(owners(chain.newest()).iter().flatten().all(|owner| all.iter().any(|n| !leave(n) && store(*n) == *owner)));
        let old_live = old.iter().any(|id| !dead.contains(&store(*id)));
        let changed = owners(chain.newest()) != owners(&chain.layouts()[0]) || n != 3;
        if old_live && changed {
            let reverted = abort(&chain, &dead).unwrap();
            prop_assert!(classify_successor(&chain, false, &reverted).is_ok());
            prop_assert!(reverted.members().iter().all(|member| !dead.contains(&member.store)));
            if old.iter().all(|id| !dead.contains(&store(*id))) {
                prop_assert_eq!(owners(&reverted), owners(&chain.layouts()[0]));
            }
            // A member that dies during the abort can be skipped too.
            let mut extended = chain.clone();
            extended.push(reverted.clone()).unwrap();
            let last = reverted.members().last().map(|member| member.store).unwrap();
            if reverted.members().len() > 1 {
                prop_assert_eq!(classify_successor(&extended, false, &skip(&extended, &[last].into()).unwrap()), Ok(SuccessorKind::Skip));
            }
        }
        let stay = all.iter().any(|number| !leave(number) && !dead.contains(&store(*number)));
        if !dead.is_empty() && stay {
            let next = skip(&chain, &dead).unwrap();
            prop_assert!(matches!(classify_successor(&chain, false, &next), Ok(SuccessorKind::Skip | SuccessorKind::Abort)));
            let mut extended = chain.clone();
            extended.push(next).unwrap();
            prop_assert!(dead.is_subset(extended.removed_stores()));
            prop_assert!(extended.newest().owners_in("home", PartitionId(0), 3).len() <= 3);
        }
    }
}
