use super::*;
use crate::protocol::ring::Tracker;
use crate::protocol::ring::changes::chain::tests::{chain, changed, store};
use crate::protocol::ring::changes::change::abort;
use crate::protocol::ring::changes::sync::FinishedTransfers;
use crate::protocol::ring::{BucketSettings, Chain};
use crate::protocol::types::Bucket;

const OLD: [u128; 3] = [1, 2, 3];
const JOINER: u128 = 4;

fn joining() -> Chain {
    chain(&[&OLD, &[1, 2, 3, JOINER]])
}

/// Returns trackers in which all members are optional and have decided nothing.
fn undecided(chain: &Chain) -> Trackers {
    let mut trackers = Trackers::default();
    let stores: BTreeSet<StoreId> = chain.live().iter().flat_map(Layout::members).map(|member| member.store).collect();
    for store in &stores {
        Confirmations::default().merge_into(&mut trackers, *store, 1);
    }
    set_optional_members(&mut trackers, stores);
    trackers
}

fn sync(trackers: &mut Trackers, number: u128, version: u64) {
    trackers.set_own(store(number), &Tracker { ack: version, synced: [version].into(), sync_ack: 0 });
}

fn let_decide(chain: &Chain, trackers: &mut Trackers, number: u128) -> Confirmations {
    let decided = decide(ChainView { chain, trackers, me: store(number) }, 1);
    decided.merge_into(trackers, store(number), 1);
    decided
}

#[test]
fn reads_switch_once_a_majority_has_seen_the_gainer_synced() {
    let chain = joining();
    let mut trackers = undecided(&chain);
    let reads_in = |trackers: &Trackers| ChainView { chain: &chain, trackers, me: store(1) }.read_layout().version();
    assert_eq!(let_decide(&chain, &mut trackers, 1), Confirmations::default());
    sync(&mut trackers, JOINER, 2);
    let_decide(&chain, &mut trackers, JOINER);
    assert_eq!(let_decide(&chain, &mut trackers, 1).confirmed, [2].into());
    assert_eq!(reads_in(&trackers), 1, "the joiner is no voter");
    let_decide(&chain, &mut trackers, 2);
    assert_eq!(reads_in(&trackers), 2);
}

#[test]
fn a_fenced_abort_copies_nothing_and_waits_for_no_member() {
    let mut chain = joining();
    chain.push(abort(&chain, &BTreeSet::new()).unwrap()).unwrap();
    let mut trackers = undecided(&chain);
    let copies = |trackers: &Trackers| {
        let pending = |me| ChainView { chain: &chain, trackers, me }.pending_transfers(&FinishedTransfers::default());
        OLD.into_iter().map(store).flat_map(pending).count()
    };
    assert_eq!(let_decide(&chain, &mut trackers, 1).declined, [2].into());
    assert!(copies(&trackers) > 0, "two voters may still confirm the join");
    for number in [2, 1, 3, 2] {
        let_decide(&chain, &mut trackers, number);
    }
    assert_eq!(copies(&trackers), 0);
    assert_eq!(ChainView { chain: &chain, trackers: &trackers, me: store(1) }.may_drop_before(), Some(3));
}

#[test]
fn a_voter_never_declines_what_it_may_have_confirmed() {
    let mut chain = joining();
    chain.push(abort(&chain, &BTreeSet::new()).unwrap()).unwrap();
    let mut trackers = undecided(&chain);
    assert_eq!(decide(ChainView { chain: &chain, trackers: &trackers, me: store(1) }, 2).declined, BTreeSet::new());
    Confirmations { confirmed: [2].into(), ..Confirmations::default() }.merge_into(&mut trackers, store(2), 1);
    assert_eq!(let_decide(&chain, &mut trackers, 2).declined, BTreeSet::new());
}

#[test]
fn a_gainer_copies_once_and_a_bucket_change_keeps_its_transfers() {
    let mut chain = joining();
    let mut trackers = undecided(&chain);
    let mut merged = FinishedTransfers::default();
    let pending = |chain: &Chain, trackers: &Trackers, merged: &FinishedTransfers| {
        ChainView { chain, trackers, me: store(JOINER) }.pending_transfers(merged)
    };
    let transfers = pending(&chain, &trackers, &merged);
    assert_eq!(transfers.iter().map(|transfer| transfer.sources.len()).collect::<Vec<_>>(), [1; 3]);
    merged.record(transfers[0].partition, *transfers[0].sources.first().unwrap(), 2);
    let owners = chain.newest().spec().regions.clone();
    let bucket = (Bucket::new("orders").unwrap(), BucketSettings { id: 3, ..BucketSettings::default() });
    chain.push(changed(&chain, |spec| (spec.regions, spec.buckets) = (owners, [bucket].into()))).unwrap();
    OLD.into_iter().for_each(|number| drop(let_decide(&chain, &mut trackers, number)));
    assert_eq!(pending(&chain, &trackers, &merged), transfers[1..]);
}
