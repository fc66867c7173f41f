use super::*;
use crate::protocol::ring::changes::chain::tests::{chain, changed, founded, members, store};
use crate::protocol::ring::trailer::tests::admitting;
use crate::protocol::ring::{Chain, Tracker, Trackers};

/// Returns trackers in which every member has completed all of `chain`.
fn complete(chain: &Chain) -> Trackers {
    let mut trackers = Trackers::default();
    for layout in chain.layouts() {
        let version = layout.version();
        let done = Tracker { ack: version, synced: [version].into(), sync_ack: version };
        layout.members().iter().for_each(|member| trackers.set_own(member.store, &done));
    }
    trackers
}

fn auto_change(
    chain: &Chain,
    trackers: &Trackers,
    joiners: &[u128],
    auto_join: bool,
    down: &[(u128, u64)],
) -> (Option<(AutoChangeReason, Vec<StoreId>)>, Vec<JoinDeclined>) {
    let joiners = members(joiners);
    let down_for = |store_id: StoreId| {
        down.iter().find(|(number, _)| store(*number) == store_id).map(|(_, seconds)| Duration::from_secs(*seconds))
    };
    let seen =
        AutoChangeInputs { joiners: &joiners, auto_join, in_doubt: &BTreeSet::new(), pledged: 0, down_for: &down_for };
    let AutoChange { proposal, declined, .. } = next_auto_change(ChainView { chain, trackers, me: store(1) }, &seen);
    let stores = |layout: Layout| {
        chain.check_successor(&layout).expect("the proposed layout is a valid successor");
        layout.stores().collect()
    };
    (proposal.map(|(reason, layout)| (reason, stores(layout))), declined)
}

fn stores(numbers: &[u128]) -> Vec<StoreId> {
    let mut stores: Vec<_> = members(numbers).into_iter().map(|member| (member.node, member.store)).collect();
    stores.sort_unstable();
    stores.into_iter().map(|(_, store)| store).collect()
}

#[test]
fn joiners_are_admitted_together_only_with_auto_join() {
    let chain = founded(&[1, 2, 3]);
    let trackers = complete(&chain);
    let (proposal, declined) = auto_change(&chain, &trackers, &[4, 5], true, &[]);
    assert_eq!(proposal, Some((AutoChangeReason::Join(vec!["n4".into(), "n5".into()]), stores(&[1, 2, 3, 4, 5]))));
    assert_eq!(declined, []);
    assert_eq!(auto_change(&chain, &trackers, &[4, 5], false, &[]), (None, vec![]));
    assert_eq!(auto_change(&chain, &trackers, &[2], true, &[]), (None, vec![]), "it is a member");
    assert_eq!(auto_change(&chain, &trackers, &[], true, &[]), (None, vec![]));
}

#[test]
fn a_wiped_node_replaces_itself_once_the_old_one_is_down_one_at_a_time() {
    let chain = founded(&[1, 2, 3]);
    let trackers = complete(&chain);
    // The same name and address, another store.
    let up = auto_change(&chain, &trackers, &[102], true, &[]);
    assert_eq!(up, (None, vec![JoinDeclined::OldIsUp("n2".into())]));
    let (proposal, declined) = auto_change(&chain, &trackers, &[102, 103], true, &[(2, 1), (3, 1)]);
    assert_eq!(proposal, Some((AutoChangeReason::Replace(vec!["n2".into()]), stores(&[1, 102, 3]))));
    assert_eq!(declined, []);
    let mut clash = members(&[9]);
    clash[0].name = "n1".into();
    let seen = AutoChangeInputs {
        joiners: &clash,
        auto_join: true,
        in_doubt: &BTreeSet::new(),
        pledged: 0,
        down_for: &|_| None,
    };
    let AutoChange { proposal, declined, .. } =
        super::next_auto_change(ChainView { chain: &chain, trackers: &trackers, me: store(1) }, &seen);
    assert_eq!(proposal, None);
    assert_eq!(declined, [JoinDeclined::Clash { name: "n1".into(), with: "n1".into() }]);
}

#[test]
fn replacement_that_may_lose_data_is_not_automatic() {
    let mut chain = founded(&[1, 2, 3]);
    chain.push(changed(&chain, |spec| spec.default_bucket.n = 1)).unwrap();
    let (proposal, declined) = auto_change(&chain, &complete(&chain), &[102], true, &[(2, 99)]);
    assert_eq!(proposal, None, "with n = 1 the old store had the only copy");
    assert_eq!(declined, [JoinDeclined::MayLose("n2".into())]);
}

#[test]
fn during_a_change_only_a_dead_joiner_is_removed() {
    let chain = chain(&[&[1, 2, 3], &[1, 2, 3, 4, 5]]);
    let trackers = complete(&founded(&[1, 2, 3]));
    let (none, declined) = auto_change(&chain, &trackers, &[6], true, &[(4, 59), (2, 1000)]);
    assert_eq!((none, declined), (None, vec![]), "the joiner has not timed out, and owners never do");
    let (proposal, _) = auto_change(&chain, &trackers, &[6], true, &[(4, 60)]);
    assert_eq!(
        proposal,
        Some((AutoChangeReason::GiveUp(vec!["n4".into()]), stores(&[1, 2, 3, 5]))),
        "the other joiner stays a member"
    );
    let mut synced = trackers.clone();
    synced.set_own(store(4), &Tracker { ack: 2, synced: [2].into(), sync_ack: 1 });
    assert_eq!(auto_change(&chain, &synced, &[], true, &[(4, 600)]).0, None, "a synced joiner is not removed");
}

#[test]
fn dead_joiner_without_a_vote_stays_and_holds_up_no_other_change() {
    let mut chain = admitting(&[4], Some("far"));
    let (proposal, _) = auto_change(&chain, &complete(&founded(&[1, 2, 3])), &[], true, &[(4, 60)]);
    assert_eq!(proposal, Some((AutoChangeReason::GiveUp(vec!["n4".into()]), stores(&[1, 2, 3, 4]))));
    chain.push(change::abort(&chain, &BTreeSet::new()).unwrap()).unwrap();
    assert_eq!(auto_change(&chain, &complete(&founded(&[1, 2, 3])), &[], true, &[(4, 9999)]).0, None);
    let trackers = complete(&chain);
    assert_eq!(auto_change(&chain, &trackers, &[], true, &[(4, 9999)]).0, None);
    let (proposal, _) = auto_change(&chain, &trackers, &[5], true, &[(4, 9999)]);
    assert_eq!(proposal, Some((AutoChangeReason::Join(vec!["n5".into()]), stores(&[1, 2, 3, 4, 5]))));
    let (proposal, _) = auto_change(&chain, &trackers, &[], true, &[]);
    assert_eq!(proposal, Some((AutoChangeReason::Join(vec!["n4".into()]), stores(&[1, 2, 3, 4]))));
}

#[test]
fn new_members_become_voters_after_the_layout_completes() {
    let chain = chain(&[&[1, 2, 3], &[1, 2, 3, 4]]);
    let (proposal, _) = auto_change(&chain, &complete(&chain), &[], true, &[]);
    assert_eq!(proposal, Some((AutoChangeReason::Same, stores(&[1, 2, 3, 4]))));
}

#[test]
fn member_too_light_for_any_partition_triggers_no_change() {
    let mut weighed = members(&[1, 2, 3, 4, 5, 6]);
    weighed[..5].iter_mut().for_each(|member| member.weight = 1000);
    let mut chain = founded(&[1, 2, 3, 4, 5, 6]);
    chain.push(planner::plan(chain.newest(), weighed).unwrap()).unwrap();
    assert_eq!(chain.newest().partitions_of(store(6)), [], "five lists of four partitions are full without it");
    assert_eq!(auto_change(&chain, &complete(&chain), &[], true, &[]), (None, vec![]));
    // A member whose join was aborted also owns nothing, but must get partitions.
    let mut chain = self::chain(&[&[1, 2, 3], &[1, 2, 3, 4]]);
    chain.push(change::abort(&chain, &BTreeSet::new()).unwrap()).unwrap();
    let (proposal, _) = auto_change(&chain, &complete(&chain), &[], true, &[]);
    assert_eq!(proposal, Some((AutoChangeReason::Join(vec!["n4".into()]), stores(&[1, 2, 3, 4]))));
}

#[test]
fn member_wiped_during_a_change_is_replaced() {
    let chain = chain(&[&[1, 2, 3], &[1, 2, 3, 4]]);
    let trackers = complete(&founded(&[1, 2, 3]));
    assert_eq!(auto_change(&chain, &trackers, &[102], true, &[]).0, None, "the old one still answers");
    let (proposal, _) = auto_change(&chain, &trackers, &[102], true, &[(2, 1)]);
    assert_eq!(proposal, Some((AutoChangeReason::Skip([store(2)].into(), vec!["n2".into()]), stores(&[1, 102, 3, 4]))));
    let (proposal, _) = auto_change(&chain, &trackers, &[104], true, &[(4, 1)]);
    assert_eq!(
        proposal,
        Some((AutoChangeReason::GiveUp(vec!["n4".into()]), stores(&[1, 2, 3]))),
        "the joiner itself: no need to wait"
    );
}

#[test]
fn undecided_proposal_after_a_complete_layout_is_resolved() {
    let chain = founded(&[1, 2, 3]);
    let trackers = complete(&chain);
    let proposal_for = |pledged: u64, joiners: &[Member]| {
        let seen =
            AutoChangeInputs { joiners, auto_join: true, in_doubt: &BTreeSet::new(), pledged, down_for: &|_| None };
        next_auto_change(ChainView { chain: &chain, trackers: &trackers, me: store(1) }, &seen).proposal
    };
    assert_eq!(proposal_for(1, &[]), None);
    assert_eq!(proposal_for(2, &[]), Some((AutoChangeReason::Undecided, change::repeat_newest(&chain).unwrap())));
    let joins = proposal_for(2, &members(&[4]));
    assert!(matches!(joins, Some((AutoChangeReason::Join(_), _))), "any proposal resolves the open one: {joins:?}");
}

#[test]
fn undecided_proposal_blocking_a_change_is_resolved() {
    let chain = chain(&[&[1, 2, 3], &[1, 2, 3, 4]]);
    let mut trackers = complete(&founded(&[1, 2, 3]));
    let proposal_for = |trackers: &Trackers, pledged: u64| {
        let seen = AutoChangeInputs {
            joiners: &[],
            auto_join: true,
            in_doubt: &BTreeSet::new(),
            pledged,
            down_for: &|_| None,
        };
        next_auto_change(ChainView { chain: &chain, trackers, me: store(1) }, &seen).proposal.map(|(reason, layout)| {
            chain.check_successor(&layout).expect("the proposed layout is a valid successor");
            reason
        })
    };
    assert_eq!(proposal_for(&trackers, 3), None, "the change goes on");
    for number in [1, 2, 3, 4] {
        trackers.set_own(store(number), &Tracker { ack: 2, synced: [2].into(), sync_ack: 1 });
    }
    assert_eq!(proposal_for(&trackers, 2), None);
    assert_eq!(
        proposal_for(&trackers, 3),
        Some(AutoChangeReason::Undecided),
        "the pledge blocks the sync_ack of layout 2"
    );
    // An abort is repeated too.
    let mut chain = chain.clone();
    chain.push(change::abort(&chain, &BTreeSet::new()).unwrap()).unwrap();
    for number in [1, 2, 3, 4] {
        trackers.set_own(store(number), &Tracker { ack: 3, synced: [3].into(), sync_ack: 1 });
    }
    let seen =
        AutoChangeInputs { joiners: &[], auto_join: true, in_doubt: &BTreeSet::new(), pledged: 4, down_for: &|_| None };
    let view = ChainView { chain: &chain, trackers: &trackers, me: store(1) };
    let Some((AutoChangeReason::Undecided, next)) = next_auto_change(view, &seen).proposal else {
        panic!("expected a proposal that resolves the open one")
    };
    assert_eq!(change::classify_successor(&chain, false, &next), Ok(change::SuccessorKind::Same));
    // The layout is also repeated if an old owner has been skipped.
    let mut chain = self::chain(&[&[1, 2, 3, 4], &[1, 2, 3, 4, 5]]);
    chain.push(change::skip(&chain, &[store(2)].into()).unwrap()).unwrap();
    let mut trackers = complete(&founded(&[1, 2, 3, 4]));
    for number in [1, 3, 4, 5] {
        trackers.set_own(store(number), &Tracker { ack: 3, synced: [3].into(), sync_ack: 1 });
    }
    let view = ChainView { chain: &chain, trackers: &trackers, me: store(1) };
    let Some((AutoChangeReason::Undecided, next)) = next_auto_change(view, &seen).proposal else {
        panic!("expected a proposal that resolves the open one")
    };
    assert_eq!(change::classify_successor(&chain, false, &next), Ok(change::SuccessorKind::Same));
}
