use super::*;
use crate::protocol::index::OrderBy;
use crate::protocol::ring::changes::chain::tests::{founded, members, store};
use crate::protocol::ring::changes::change::{SuccessorKind, abort, classify_successor, follow_up};
use crate::protocol::ring::changes::restored::restored;
use crate::protocol::ring::planning::planner;
use crate::protocol::ring::settings::buckets::{delete, purge, set};
use crate::protocol::ring::{BucketSettings, Chain, Mode, Trackers};
use crate::protocol::types::Bucket;

/// Returns a cluster of three that admits `joiners` in `region`.
pub(in crate::protocol::ring) fn admitting(joiners: &[u128], region: Option<&str>) -> Chain {
    let mut chain = founded(&[1, 2, 3]);
    let mut joiners = members(joiners);
    for joiner in &mut joiners {
        joiner.region = region.map_or(joiner.region.clone(), str::to_owned);
    }
    let planned = planner::plan(chain.newest(), [members(&[1, 2, 3]), joiners].concat()).unwrap();
    let view = ChainView { chain: &chain, trackers: &Trackers::default(), me: store(1) };
    chain.push(prepare(view, planned).unwrap()).unwrap();
    chain
}

fn voters(chain: &Chain) -> BTreeSet<StoreId> {
    chain.voters().into_iter().map(|(_, store)| store).collect()
}

#[test]
fn admission_appends_a_trailer_to_the_first_encoding() {
    let chain = admitting(&[4], None);
    let encoded = chain.newest().encode();
    let without = Layout::with_trailer(chain.newest().spec().clone(), None).unwrap().encode();
    assert_eq!((without[0], encoded[0]), (1, 5));
    assert_eq!(encoded[1..without.len()], without[1..]);
    assert_eq!(encoded[without.len()..], [&[0, 0, 0, 6, 0, 0, 0, 1], &store(4).as_bytes()[..]].concat());
    assert_eq!(Chain::decode(&chain.encode()).unwrap(), chain);
}

#[test]
fn layout_of_a_later_release_is_rejected() {
    let Release(major, minor) = Release::current();
    let trailer = Trailer { lowest_release: Release(major, minor + 1), ..Trailer::new() };
    let encoded = Layout::with_trailer(founded(&[1]).newest().spec().clone(), Some(trailer)).unwrap().encode();
    assert!(Layout::decode(&encoded).unwrap_err().to_string().contains("upgrade this node"));
}

#[test]
fn joiner_votes_only_after_its_partitions_are_complete() {
    let mut chain = admitting(&[4, 5, 6], None);
    let wanted = BucketSettings { n: 3, mode: Mode::Lww, ..BucketSettings::default() };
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
    let mut chain = admitting(&[4, 5, 6], Some("far"));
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
fn upgrade_waits_for_a_running_change() {
    let upgraded = |chain: &Chain| upgrade(ChainView { chain, trackers: &Trackers::default(), me: store(1) });
    let chain = founded(&[1, 2, 3]);
    let mut joining = chain.clone();
    joining.push(planner::plan(chain.newest(), members(&[1, 2, 3, 4])).unwrap()).unwrap();
    assert_eq!(upgraded(&joining), None);

    let next = upgraded(&chain).unwrap();
    assert_eq!(next.encode()[0], 5);
    assert_eq!(classify_successor(&chain, true, &next), Ok(SuccessorKind::Same));
}

#[test]
fn ordered_bucket_ends_the_trailer_and_needs_its_release() {
    let bucket = Bucket::new("a").unwrap();
    let lww = BucketSettings { mode: Mode::Lww, ..BucketSettings::default() };
    let wanted = BucketSettings { order_by: Some(OrderBy::parse("/s").unwrap()), ..lww.clone() };
    let ordered = set(founded(&[1, 2, 3]).newest(), &bucket, &wanted).unwrap().unwrap();
    assert!(ordered.settings(&bucket).hides(&BucketSettings::default()));
    assert!(set(&ordered, &bucket, &lww).unwrap_err().to_string().starts_with("order_by is fixed"));

    // Release 0.8.0 refuses the trailer at its first field.
    let encoded = ordered.encode();
    let trailer = [&[0, 0, 0, 9][..], &[0; 8 + 4 + 4], &[0, 0, 0, 1], b"\x01a\x02/s"].concat();
    assert!(encoded.ends_with(&trailer), "{encoded:?}");
    assert_eq!(Layout::decode(&encoded).unwrap().settings(&bucket), ordered.settings(&bucket));

    assert_eq!(purge(&ordered, &bucket).unwrap().settings(&bucket).order_by, wanted.order_by);
    assert_eq!(delete(&ordered, &bucket).unwrap().settings(&bucket).order_by, None);
}
