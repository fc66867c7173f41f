use super::*;
use crate::protocol::ring::changes::chain::tests::{founded, members, store};
use crate::protocol::ring::changes::change::{SuccessorKind, abort, classify_successor, follow_up};
use crate::protocol::ring::changes::restored::restored;
use crate::protocol::ring::planning::planner;
use crate::protocol::ring::settings::buckets::{BucketLayoutSpec, set};
use crate::protocol::ring::{Chain, Mode, Role, Trackers};
use crate::protocol::types::Bucket;

/// Returns a cluster of three that admits `joiners` in `region`, with `lowest` as its lowest release.
pub(in crate::protocol::ring) fn admitting(joiners: &[u128], region: Option<&str>, lowest: Release) -> Chain {
    let mut chain = founded(&[1, 2, 3]);
    let mut joiners = members(joiners);
    for joiner in &mut joiners {
        joiner.region = region.map_or(joiner.region.clone(), str::to_owned);
    }
    let planned = planner::plan(chain.newest(), [members(&[1, 2, 3]), joiners].concat()).unwrap();
    let view = ChainView { chain: &chain, trackers: &Trackers::default(), me: store(1) };
    chain.push(prepare(view, planned, Some(lowest)).unwrap()).unwrap();
    chain
}

fn voters(chain: &Chain) -> BTreeSet<StoreId> {
    chain.voters().into_iter().map(|(_, store)| store).collect()
}

#[test]
fn admission_records_the_release_only_if_every_member_can_read_it() {
    let older = admitting(&[4], None, Release::CONFIRMATIONS);
    assert_eq!((older.newest().lowest_release(), older.newest().encode()[0]), (None, 1));
    let chain = admitting(&[4], None, Release::TRAILERS);
    let encoded = chain.newest().encode();
    assert_eq!(encoded[0], 5);
    assert_eq!(encoded[1..older.newest().encode().len()], older.newest().encode()[1..]);
    assert_eq!(
        encoded[older.newest().encode().len()..],
        [&[0, 0, 0, 6, 0, 0, 0, 1], &store(4).as_bytes()[..]].concat()
    );
    assert_eq!(Chain::decode(&chain.encode()).unwrap(), chain);
}

#[test]
fn layout_of_a_later_release_is_rejected() {
    let Release(major, minor) = Release::current();
    let encoded = admitting(&[4], None, Release(major, minor + 1)).newest().encode();
    assert!(Layout::decode(&encoded).unwrap_err().to_string().contains("upgrade this node"));
}

#[test]
fn joiner_votes_only_after_its_partitions_are_complete() {
    let mut chain = admitting(&[4, 5, 6], None, Release::TRAILERS);
    let wanted = BucketLayoutSpec { n: 3, n_in_region: Vec::new(), mode: Mode::Lww, role: Role::Store };
    let with_bucket = set(chain.newest(), &Bucket::new("a").unwrap(), &wanted).unwrap().unwrap();
    assert_eq!(classify_successor(&chain, false, &with_bucket), Ok(SuccessorKind::Change));
    chain.push(with_bucket).unwrap();
    assert_eq!(voters(&chain), [1, 2, 3].map(store).into());
    chain.drop_before(3);
    chain.push(follow_up(&chain).unwrap().unwrap()).unwrap();
    assert_eq!(voters(&chain).len(), 6);
    assert_eq!(follow_up(&chain), Ok(None));
}

#[test]
fn abort_keeps_the_joiners_of_a_new_region_without_a_vote() {
    let mut chain = admitting(&[4, 5, 6], Some("far"), Release::TRAILERS);
    chain.push(abort(&chain, &BTreeSet::new()).unwrap()).unwrap();
    chain.drop_before(3);
    let aborted = chain.newest();
    assert!([4, 5, 6].iter().all(|number| aborted.awaits_partitions(store(*number))));
    assert_eq!((aborted.regions().count(), aborted.active_members().count()), (1, 3));
    assert_eq!(voters(&chain), [1, 2, 3].map(store).into());
    assert_eq!(follow_up(&chain), Ok(None));
    assert_eq!(Chain::decode(&chain.encode()).unwrap(), chain);
    let restored = restored(aborted, 3, b"seed", &Default::default()).unwrap();
    assert_eq!(restored.chain.voters().len(), 3);
}

#[test]
fn upgrade_waits_for_every_member_and_for_a_running_change() {
    let upgraded = |chain: &Chain, third: Option<Release>| {
        let view = ChainView { chain, trackers: &Trackers::default(), me: store(1) };
        upgrade(view, |member| if member == store(3) { third } else { Some(Release::TRAILERS) })
    };
    let chain = founded(&[1, 2, 3]);
    assert_eq!(upgraded(&chain, None), None);
    assert_eq!(upgraded(&chain, Some(Release::CONFIRMATIONS)), None);
    assert_eq!(upgraded(&admitting(&[4], None, Release::CONFIRMATIONS), Some(Release::TRAILERS)), None);
    let next = upgraded(&chain, Some(Release::TRAILERS)).unwrap();
    assert_eq!(next.encode()[0], 5);
    assert_eq!(classify_successor(&chain, true, &next), Ok(SuccessorKind::Same));
}
