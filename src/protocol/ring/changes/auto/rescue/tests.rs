use super::*;
use crate::protocol::ring::changes::auto::idle_members;
use crate::protocol::ring::changes::chain::tests::{members, store};
use crate::protocol::ring::planning::planner;
use crate::protocol::ring::trailer::tests::admitting;
use crate::protocol::ring::{BucketSettings, Chain, Grid, Trackers};

type Rule = fn(ChainView<'_>, &AutoChangeInputs<'_>) -> Option<(Rescue, Layout)>;

const ABORT: Rule = |view, seen| abort_if_harmful(view, seen, &BTreeSet::new());

fn joining(old: u128, all: u128) -> Chain {
    let numbered = |count| members(&(1..=count).collect::<Vec<_>>());
    let first = planner::initial_layout("test", Grid::new(64).unwrap(), 5, BucketSettings::default(), numbered(old));
    let mut chain = Chain::bootstrapped(first.unwrap());
    chain.push(planner::plan(chain.newest(), numbered(all)).unwrap()).unwrap();
    chain
}

fn apply(rule: Rule, chain: &Chain, down: &[u128], time: Duration) -> Option<(Rescue, Layout)> {
    let down_for = |member| down.iter().any(|number| store(*number) == member).then_some(time);
    let seen =
        AutoChangeInputs { joiners: &[], auto_join: true, in_doubt: &BTreeSet::new(), pledged: 0, down_for: &down_for };
    let view = ChainView { chain, trackers: &Trackers::default(), me: store(1) };
    let result = rule(view, &seen);
    if let Some((_, layout)) = &result {
        change::classify_successor(chain, view.is_complete(), layout).expect("the layout may be proposed");
    }
    result
}

#[test]
fn a_join_is_aborted_only_if_it_takes_a_quorum_away() {
    let chain = joining(6, 7);
    assert_eq!(apply(ABORT, &chain, &[7], ABORT_AFTER), None);
    assert_eq!(apply(ABORT, &chain, &[2, 7], Duration::ZERO), None);
    let (reason, layout) = apply(ABORT, &chain, &[2, 7], ABORT_AFTER).unwrap();
    assert_eq!(reason, Rescue::NoQuorum);
    assert!(has_same_owners(&chain.live()[0], &layout));
    assert_eq!(idle_members(&layout).len(), 1, "the joiner can be admitted again");
}

#[test]
fn a_failed_joiner_that_would_vote_is_removed_if_the_voters_need_that() {
    let (_, layout) = apply(ABORT, &joining(3, 4), &[2, 4], ABORT_AFTER).unwrap();
    assert_eq!(layout.member_by_store(store(4)), None);
    assert!(layout.has_store(store(2)));
}

#[test]
fn joiners_without_a_vote_stay_members() {
    for (joiners, region, down) in [(&[4][..], None, &[2, 4][..]), (&[4, 5, 6], Some("far"), &[4, 5, 6])] {
        let (_, layout) = apply(ABORT, &admitting(joiners, region), down, ABORT_AFTER).unwrap();
        assert!(joiners.iter().all(|number| layout.awaits_partitions(store(*number))));
    }
}

#[test]
fn a_stalled_joiner_is_given_up_unless_its_source_is_down() {
    let stalled: Rule = |view, seen| abort_if_harmful(view, seen, &[store(7)].into());
    assert!(matches!(apply(stalled, &joining(6, 7), &[], Duration::ZERO), Some((Rescue::Stalled(_), _))));
    assert_eq!(apply(stalled, &joining(6, 7), &[2], ABORT_AFTER), None);
}

#[test]
fn a_join_continues_without_a_down_source_which_is_relieved_when_it_returns() {
    let mut chain = joining(6, 7);
    assert_eq!(apply(replan, &chain, &[2], ABORT_AFTER), None);
    let (_, layout) = apply(replan, &chain, &[2], GIVE_UP_AFTER).unwrap();
    let movers = Movers::between(&chain.live()[0], &layout, &BTreeSet::new());
    assert!(!movers.all.contains(&store(2)) && movers.gainers.contains(&store(7)));
    chain.push(layout).unwrap();
    chain.drop_before(3);
    let (_, layout) = apply(rebalance, &chain, &[], Duration::ZERO).unwrap();
    chain.push(layout).unwrap();
    chain.drop_before(4);
    assert_eq!(apply(rebalance, &chain, &[], Duration::ZERO), None);
}
