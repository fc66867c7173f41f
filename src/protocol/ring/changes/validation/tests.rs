use super::*;
use crate::protocol::ring::changes::chain::tests::{chain, store};
use crate::protocol::ring::{Chain, Tracker, Trackers};

/// Builds a history with owners 1, 2, 3 in layout 2 and owners 1, 2, 4 in layout 3. Node 3 stays a member.
fn chain_with_moved_replica() -> Chain {
    let mut chain = chain(&[&[1, 2, 3, 4]]);
    for owners in [[0u16, 1, 2], [0, 1, 3]] {
        let next = crate::protocol::ring::changes::chain::tests::changed(&chain, |spec| {
            spec.regions[0].width = 3;
            spec.regions[0].owners = owners.repeat(4).into_iter().map(crate::protocol::ring::MemberIndex).collect();
        });
        chain.push(next).unwrap();
    }
    chain.drop_before(2);
    chain
}

const P: PartitionId = PartitionId(0);

fn write(
    chain: &Chain,
    me: u128,
    sender: u128,
    newest: u64,
    counted: &[u64],
) -> Result<Vec<u64>, LayoutRejectionReason> {
    let trackers = Trackers::default();
    let view = ChainView { chain, trackers: &trackers, me: store(me) };
    let validation = view.validate_write(RequestLayouts { sender: store(sender), newest, counted }, P, None);
    validation.map_err(|refusal| {
        assert_eq!(refusal.live, chain.live().iter().map(crate::protocol::ring::Layout::version).collect::<Vec<_>>());
        refusal.why
    })
}

fn read(chain: &Chain, me: u128, own: &Tracker, newest: u64, layout: u64) -> Result<u64, LayoutRejectionReason> {
    let mut trackers = Trackers::default();
    trackers.set_own(store(me), own);
    let view = ChainView { chain, trackers: &trackers, me: store(me) };
    let named = RequestLayouts { sender: store(1), newest, counted: &[layout] };
    view.validate_read(named, &FinishedTransfers::default(), P, None).map_err(|refusal| refusal.why)
}

#[test]
fn write_counts_in_requested_live_layouts_where_node_is_owner() {
    let chain = chain_with_moved_replica();
    assert_eq!(write(&chain, 1, 2, 3, &[2, 3]), Ok(vec![2, 3]));
    assert_eq!(write(&chain, 1, 2, 3, &[3]), Ok(vec![3]), "not in one that was not named");
    assert_eq!(write(&chain, 3, 2, 3, &[2, 3]), Ok(vec![2]));
    assert_eq!(write(&chain, 4, 2, 3, &[2, 3]), Ok(vec![3]));
    assert_eq!(
        write(&chain, 1, 2, 3, &[2]),
        Err(LayoutRejectionReason::Behind),
        "begun before its sender knew the newest"
    );
    assert_eq!(write(&chain, 1, 2, 2, &[2]), Err(LayoutRejectionReason::Behind));
    assert_eq!(write(&chain, 1, 2, 3, &[1]), Err(LayoutRejectionReason::NotLive));
    assert_eq!(write(&chain, 1, 2, 5, &[3, 4, 5]), Ok(vec![3]), "not in one that is not known here yet");
    assert_eq!(write(&chain, 1, 2, 5, &[4, 5]), Err(LayoutRejectionReason::NotLive));
    let mut dropped = chain.clone();
    dropped.drop_before(3);
    assert_eq!(write(&dropped, 1, 2, 3, &[2, 3]), Ok(vec![3]));
    assert_eq!(write(&dropped, 3, 2, 3, &[2, 3]), Err(LayoutRejectionReason::NotOwner));
}

#[test]
fn removed_store_is_always_rejected() {
    let chain = chain(&[&[1, 2, 3], &[1, 2, 4], &[1, 2, 4]]);
    assert_eq!(write(&chain, 1, 3, 3, &[3]), Err(LayoutRejectionReason::Ended));
    assert_eq!(
        write(&chain, 1, 3, 9, &[1, 2, 3, 9]),
        Err(LayoutRejectionReason::Ended),
        "regardless of its layout version"
    );
}

#[test]
fn read_needs_a_synced_owner_and_no_later_sync_ack() {
    let chain = chain_with_moved_replica();
    let none = Tracker::default();
    let synced = Tracker { ack: 3, synced: [3].into(), sync_ack: 2 };
    assert_eq!(read(&chain, 1, &none, 3, 2), Ok(2));
    assert_eq!(read(&chain, 1, &none, 3, 3), Ok(3), "it keeps what it had");
    assert_eq!(read(&chain, 4, &none, 3, 3), Err(LayoutRejectionReason::Syncing));
    assert_eq!(read(&chain, 4, &none, 3, 2), Err(LayoutRejectionReason::NotOwner));
    assert_eq!(read(&chain, 4, &synced, 3, 3), Ok(3));
    assert_eq!(read(&chain, 3, &synced, 3, 2), Ok(2));
    let superseded = Tracker { sync_ack: 3, ..synced };
    assert_eq!(read(&chain, 3, &superseded, 3, 2), Err(LayoutRejectionReason::Superseded));
    assert_eq!(read(&chain, 1, &superseded, 3, 3), Ok(3));
    assert_eq!(read(&chain, 1, &none, 2, 2), Err(LayoutRejectionReason::Behind));
    assert_eq!(read(&chain, 1, &none, 4, 4), Err(LayoutRejectionReason::NotLive));
}

#[test]
fn only_fallbacks_accept_hints_which_count_in_the_owners_layouts() {
    let mut chain = chain_with_moved_replica();
    let hint = |chain: &Chain, me: u128, newest: u64, counted: &[u64], owner: u128| {
        let trackers = Trackers::default();
        let view = ChainView { chain, trackers: &trackers, me: store(me) };
        view.validate_hint(RequestLayouts { sender: store(1), newest, counted }, P, None, store(owner))
            .map_err(|refusal| refusal.why)
    };
    assert_eq!(hint(&chain, 3, 3, &[2, 3], 4), Err(LayoutRejectionReason::NotFallback), "it owns it in layout 2");
    chain.drop_before(3);
    assert_eq!(hint(&chain, 3, 3, &[2, 3], 4), Ok(vec![3]));
    assert_eq!(hint(&chain, 3, 3, &[3], 3), Err(LayoutRejectionReason::NotOwner), "the hint's target must be an owner");
    assert_eq!(hint(&chain, 4, 3, &[3], 1), Err(LayoutRejectionReason::NotFallback));
    assert_eq!(hint(&chain, 3, 2, &[2], 1), Err(LayoutRejectionReason::Behind));
    assert_eq!(hint(&chain, 3, 4, &[4], 1), Err(LayoutRejectionReason::NotLive));
    // Two live layouts with identical owners.
    let chain = crate::protocol::ring::changes::chain::tests::chain(&[&[1, 2, 3, 4, 5, 6], &[1, 2, 3, 4, 5, 6]]);
    let layout = chain.newest();
    let owns = |number: u128| replicas_of(chain.newest(), P, None).contains(store(number));
    let is_fallback =
        |number: &u128| chain.fallback_stores(P, settings_of(layout, None)).any(|(_, one)| one == store(*number));
    let me = (1..=6).find(is_fallback).unwrap();
    let owner = (1..=6).find(|number| owns(*number)).unwrap();
    assert_eq!(hint(&chain, me, 2, &[1, 2], owner), Ok(vec![1, 2]));
    assert_eq!(
        hint(&chain, me, 2, &[1], owner),
        Err(LayoutRejectionReason::Behind),
        "begun before its sender knew the newest"
    );
}

#[test]
fn joiner_is_not_a_fallback_until_the_change_completes() {
    let mut chain = crate::protocol::ring::changes::chain::tests::chain(&[&[1, 2, 3, 4], &[1, 2, 3, 4, 5]]);
    let newest = chain.newest().clone();
    let settings = settings_of(&newest, None);
    let joiner = newest.member_by_store(store(5)).unwrap();
    let partitions = newest.grid().partitions();
    let at: Vec<PartitionId> =
        partitions.filter(|at| newest.fallbacks("home", *at, settings.n).contains(&joiner)).collect();
    assert!(!at.is_empty(), "it is listed behind the owners somewhere");
    for complete in [false, true] {
        if complete {
            chain.drop_before(2);
        }
        let trackers = Trackers::default();
        let counted = if complete { &[2][..] } else { &[1, 2] };
        for partition in &at {
            let owner = replicas_of(&newest, *partition, None).stores().next().unwrap();
            let view = ChainView { chain: &chain, trackers: &trackers, me: store(5) };
            let named = RequestLayouts { sender: store(1), newest: 2, counted };
            let validation = view.validate_hint(named, *partition, None, owner).map_err(|refusal| refusal.why);
            assert_eq!(validation.is_ok(), complete, "{validation:?}");
            let is_fallback = chain.fallback_stores(*partition, settings).any(|(_, one)| one == store(5));
            assert_eq!(is_fallback, complete);
        }
    }
}
