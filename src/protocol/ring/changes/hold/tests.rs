use proptest::prelude::*;

use super::*;
use crate::protocol::ring::changes::movers::Movers;
use crate::protocol::ring::layout::tests::member;
use crate::protocol::ring::planning::planner;
use crate::protocol::ring::{BucketSettings, Grid};

fn members(count: u128, zones: u128) -> Vec<Member> {
    (1..=count).map(|number| member(number, "home", &format!("z{}", number % zones), 1)).collect()
}

fn founded(members: Vec<Member>) -> Layout {
    planner::initial_layout("test", Grid::new(128).unwrap(), 5, BucketSettings::default(), members).unwrap()
}

fn positions(layout: &Layout, store: StoreId) -> Vec<Option<usize>> {
    let position = |partition| {
        layout.owners_in("home", partition, u8::MAX).iter().position(|owner| layout.member(*owner).store == store)
    };
    layout.grid().partitions().map(position).collect()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn down_members_keep_their_positions_through_joins_and_leaves(
        count in 12_u128..20,
        zones in prop::sample::select(vec![1_u128, 3]),
        down in prop::collection::btree_set(0_usize..11, 1..3),
        leaves: bool,
    ) {
        let current = founded(members(count, zones));
        let down: BTreeSet<StoreId> = down.into_iter().map(|index| current.members()[index].store).collect();
        let mut next = members(count + u128::from(!leaves), zones);
        next.last_mut().unwrap().weight = u32::from(!leaves);
        let changed = next.last().unwrap().store;
        let layout = hold_positions(&current, planner::plan(&current, next).unwrap(), &down).unwrap();
        let movers = Movers::between(&current, &layout, &BTreeSet::new()).all;
        prop_assert!(movers.is_disjoint(&down) && movers.contains(&changed));
        if zones == 3 {
            for partition in layout.grid().partitions() {
                let used: BTreeSet<_> = layout.owners_in("home", partition, 3).iter().map(|at| &layout.member(*at).zone).collect();
                prop_assert_eq!(used.len(), 3);
            }
        }
        if zones == 1 {
            for store in down {
                prop_assert_eq!(positions(&layout, store), positions(&current, store));
            }
        }
    }
}

#[test]
fn a_small_cluster_grows_and_shrinks_around_a_down_member() {
    for (before, after) in [(3, 4), (4, 5), (5, 6), (5, 4), (6, 5)] {
        let current = founded(members(before, 1));
        let down = BTreeSet::from([current.members()[0].store]);
        let mut next = members(before.max(after), 1);
        next.last_mut().unwrap().weight = u32::from(after > before);
        let layout = hold_positions(&current, planner::plan(&current, next).unwrap(), &down).unwrap();
        let movers = Movers::between(&current, &layout, &BTreeSet::new());
        assert!(movers.all.is_disjoint(&down) && !movers.gainers.is_empty(), "{before} to {after}");
    }
}

#[test]
fn only_a_layout_with_held_positions_is_unbalanced() {
    let current = founded(members(6, 1));
    let planned = planner::plan(&current, members(8, 1)).unwrap();
    assert_eq!((imbalance(&current), imbalance(&planned)), (0, 0));
    let held = hold_positions(&current, planned, &[current.members()[0].store].into()).unwrap();
    assert!(imbalance(&held) > 0);
}
