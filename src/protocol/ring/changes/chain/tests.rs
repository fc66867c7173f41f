use proptest::prelude::*;

use super::*;
use crate::protocol::ring::layout::tests::member;
use crate::protocol::ring::planning::planner;
use crate::protocol::ring::{Grid, LayoutSpec, Member, Mode};
use crate::protocol::types::Bucket;

/// Creates numbered members. Number `100 + k` is node `k` with a new store.
pub(in crate::protocol::ring) fn members(numbers: &[u128]) -> Vec<Member> {
    let member_for = |number: &u128| match number.checked_sub(100) {
        None => member(*number, "home", "", 1),
        Some(node) => Member { store: StoreId::from_bits(5000 - number), ..member(node, "home", "", 1) },
    };
    numbers.iter().map(member_for).collect()
}

pub(in crate::protocol::ring) fn store(number: u128) -> StoreId {
    members(&[number])[0].store
}

pub(in crate::protocol::ring) fn founded(numbers: &[u128]) -> Chain {
    let grid = Grid::new(4).unwrap();
    let settings = BucketSettings::default();
    Chain::bootstrapped(planner::initial_layout("test", grid, 5, settings, members(numbers)).unwrap())
}

/// Builds a history with one layout per member list.
pub(in crate::protocol::ring) fn chain(lists: &[&[u128]]) -> Chain {
    let mut chain = founded(lists[0]);
    for list in &lists[1..] {
        chain.push(planner::plan(chain.newest(), members(list)).unwrap()).unwrap();
    }
    chain
}

/// Builds a successor of the newest layout with `change` applied.
pub(in crate::protocol::ring) fn changed(chain: &Chain, change: impl FnOnce(&mut LayoutSpec)) -> Layout {
    let mut spec = planner::plan(chain.newest(), chain.newest().members().to_vec()).unwrap().spec().clone();
    change(&mut spec);
    Layout::new(spec).unwrap()
}

#[test]
fn invalid_successors_are_rejected() {
    let fixture = chain(&[&[1, 2, 3], &[1, 2, 3, 4], &[1, 2, 4]]);
    let assert_error = |next: Layout, reason: &str| {
        let error = fixture.check_successor(&next).expect_err(reason).to_string();
        assert!(error.contains(reason), "{error:?} does not say {reason:?}");
    };
    assert_error(fixture.newest().clone(), "does not follow layout 3");
    assert_error(changed(&fixture, |spec| spec.version = 5), "layout 5 does not follow layout 3");
    assert_error(changed(&fixture, |spec| spec.parent.0[0] ^= 1), "differs from this node's copy");
    let other_cluster = changed(&fixture, |spec| spec.cluster = founded(&[9]).newest().cluster().into());
    assert_error(other_cluster, "differs from this node's copy");
    assert_error(planner::plan(fixture.newest(), members(&[1, 2, 3, 4])).unwrap(), "was permanently removed");
    assert_error(changed(&fixture, |spec| spec.replicas_max = 7), "fixed when a cluster is created");
    let taken = |spec: &mut LayoutSpec| spec.members[0].node = NodeId::from_bits(0);
    assert_error(changed(&fixture, taken), "belongs to another node");
    assert_error(changed(&fixture, |spec| spec.default_bucket.mode = Mode::Lww), "mode and role are fixed");
    assert_eq!(fixture.check_successor(&changed(&fixture, |spec| spec.default_bucket.n = 2)), Ok(()), "n may change");
    assert_eq!(fixture.removed_stores(), &BTreeSet::from([store(3)]));
}

#[test]
fn generation_cannot_decrease_but_recreated_bucket_may_change_mode() {
    let mut fixture = founded(&[1, 2]);
    let bucket = Bucket::new("b").unwrap();
    let settings = BucketSettings { id: 7, generation: 3, ..BucketSettings::default() };
    let build = |chain: &Chain, settings: BucketSettings| {
        changed(chain, |spec| drop(spec.buckets.insert(bucket.clone(), settings)))
    };
    fixture.push(build(&fixture, settings.clone())).unwrap();
    let older = BucketSettings { generation: 2, ..settings.clone() };
    assert!(fixture.check_successor(&build(&fixture, older)).unwrap_err().to_string().contains("cannot decrease"));
    let renamed = BucketSettings { id: 8, generation: 4, mode: Mode::Lww, ..settings };
    assert_eq!(fixture.check_successor(&build(&fixture, renamed)), Ok(()));
}

#[test]
fn inconsistent_history_is_rejected() {
    let whole = chain(&[&[1, 2, 3], &[1, 2, 3, 4], &[1, 2, 4]]);
    let [first, second, third] = whole.layouts() else { panic!() };
    let ended = BTreeSet::from([store(3)]);
    let new = |layouts: &[&Layout], live_from, ended: &BTreeSet<StoreId>| {
        Chain::new(layouts.iter().copied().cloned().collect(), live_from, ended.clone())
    };
    assert_eq!(new(&[first, second, third], 1, &ended).as_ref(), Ok(&whole));
    assert!(new(&[second, third], 3, &ended).is_ok());
    for (layouts, live_from, ended) in [
        (&[][..], 1, &ended),
        (&[third][..], 3, &ended),
        (&[first, third][..], 1, &ended),
        (&[second, third][..], 1, &ended),
        (&[second, third][..], 4, &ended),
        (&[second, third][..], 2, &BTreeSet::new()),
        (&[second, third][..], 2, &BTreeSet::from([store(3), store(4)])),
    ] {
        assert!(new(layouts, live_from, ended).is_err(), "{layouts:?} {live_from} {ended:?}");
    }
}

#[test]
fn new_members_are_not_voters() {
    let deciders = |lists: &[&[u128]]| -> Vec<u128> {
        let chain = chain(lists);
        let all: Vec<_> = chain.voters().iter().map(|(node, _)| node.bits()).collect();
        assert_eq!(chain.has_non_voters(), all.len() < chain.newest().members().len());
        all
    };
    assert_eq!(deciders(&[&[1, 2, 3]]), [1, 2, 3]);
    assert_eq!(deciders(&[&[1, 2, 3], &[1, 2, 3, 4]]), [1, 2, 3]);
    assert_eq!(deciders(&[&[1, 2, 3], &[1, 2, 3, 4], &[1, 2, 3, 4]]), [1, 2, 3, 4], "the same again");
    assert_eq!(deciders(&[&[1, 2, 3], &[1, 2, 103]]), [1, 2], "a new store is a new member");
    assert_eq!(deciders(&[&[1], &[101]]), [1], "without overlap, all members vote");
    let mut long = chain(&[&[1, 2, 3], &[1, 2, 3, 4]]);
    long.drop_before(2);
    assert_eq!(long.voters().len(), 3, "the parent is kept for it");
}

#[test]
fn merging_a_forked_history_fails_without_changes() {
    let mut mine = chain(&[&[1, 2, 3], &[1, 2, 3, 4]]);
    let theirs = chain(&[&[1, 2, 3], &[1, 2, 3, 5]]);
    let before = mine.clone();
    assert_eq!(mine.merge(&theirs), Err(ChainError::Fork { version: 2 }));
    assert_eq!(mine, before);
}

fn histories() -> impl Strategy<Value = Chain> {
    proptest::collection::vec(proptest::collection::btree_set(1u128..9, 1..6), 1..6).prop_map(|lists| {
        // A number that left comes back as a new store, as its node would.
        let mut chain: Option<Chain> = None;
        for list in lists {
            let fresh = |number: u128, ended: &BTreeSet<StoreId>| {
                (0..2).map(|run| number + 100 * run).find(|id| !ended.contains(&store(*id)))
            };
            let none = BTreeSet::new();
            let ended = chain.as_ref().map_or(&none, Chain::removed_stores);
            let ids: Vec<u128> = list.into_iter().filter_map(|number| fresh(number, ended)).collect();
            chain = match chain {
                _ if ids.is_empty() => chain,
                None => Some(founded(&ids)),
                Some(mut chain) => {
                    chain.push(planner::plan(chain.newest(), members(&ids)).unwrap()).unwrap();
                    Some(chain)
                }
            };
        }
        chain.unwrap_or_else(|| founded(&[1]))
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn a_node_catches_up_from_wherever_it_was(whole in histories(), behind in 1u64..6, live_from in 1u64..6) {
        let newest = whole.newest().version();
        let behind = behind.min(newest);
        let mut node = Chain::bootstrapped(whole.layouts()[0].clone());
        for layout in &whole.layouts()[1..behind as usize] {
            node.push(layout.clone()).unwrap();
        }
        let mut advertised = whole.clone();
        advertised.drop_before(live_from.min(behind));
        let part = advertised.since(behind);
        prop_assert!(part.get(behind).is_some(), "the link is there");
        prop_assert_eq!(node.merge(&part), Ok(behind < newest || advertised.live_from() > 1));
        prop_assert_eq!(node.newest(), whole.newest());
        prop_assert_eq!((node.live(), node.removed_stores()), (advertised.live(), advertised.removed_stores()));
        prop_assert_eq!(node.merge(&advertised), Ok(false));
        let same = node.clone();
        prop_assert_eq!(node.merge(&Chain::bootstrapped(whole.layouts()[0].clone())), Ok(false), "merging an older history changes nothing");
        prop_assert_eq!(node, same);
    }

    #[test]
    fn dropping_layouts_keeps_the_newest_layouts_parent(whole in histories(), live_from in 1u64..7) {
        let mut chain = whole.clone();
        chain.drop_before(live_from);
        prop_assert_eq!(chain.live_from(), live_from.min(whole.newest().version()));
        prop_assert_eq!(chain.live().first().map(Layout::version), Some(chain.live_from()));
        prop_assert_eq!(chain.voters(), whole.voters());
        prop_assert_eq!(chain.removed_stores(), whole.removed_stores());
        let kept = Chain::new(chain.layouts().to_vec(), chain.live_from(), chain.removed_stores().clone());
        prop_assert_eq!(kept, Ok(chain.clone()), "it is still sound");
        chain.drop_before(1);
        prop_assert_eq!(chain.live_from(), live_from.min(whole.newest().version()), "live_from never decreases");
        prop_assert!(chain.newest().members().iter().all(|member| !chain.removed_stores().contains(&member.store)));
    }
}
