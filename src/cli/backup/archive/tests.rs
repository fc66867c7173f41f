//! Tests of the segment format and of the choice of points.

use super::name::{self, ChainName, SegmentName};
use super::segment::{self, Segment};
use super::*;
use crate::kv::{Change, ChangeCursor};
use crate::protocol::types::{Bucket, Key, Wall};

fn bucket() -> Bucket {
    Bucket::new("b").unwrap()
}

/// Builds a chain with one point for each of the times in seconds. It ends a second later.
fn chain(cluster: &str, number: u32, covers: &[u64]) -> Chain {
    let name = ChainName { bucket: bucket(), cluster: cluster.to_owned(), number, id: 7, repeats_time: false };
    let segment = |(sequence, covers): (u32, &u64)| {
        let parent = u64::from(sequence);
        (
            SegmentName {
                sequence,
                id: parent + 1,
                parent,
                covers: Some(Wall(covers * 1000)),
                ends: Wall(covers * 1000 + 1000),
            },
            1,
        )
    };
    Chain { name, segments: (0..).zip(covers).map(segment).collect() }
}

fn covers_at(catalog: &Catalog, seconds: u64) -> Result<u64, ArchiveError> {
    let time = Wall(seconds * 1000);
    let point = catalog.point_before(&bucket(), Moment::At(time))?;
    point.check_near(time).map(|()| point.covers.0 / 1000)
}

#[test]
fn time_gets_the_newest_point_that_had_ended() {
    let catalog = Catalog { chains: vec![chain("c", 1, &[10, 20, 200])] };
    assert!(matches!(covers_at(&catalog, 10), Err(ArchiveError::TooEarly { .. })));
    assert_eq!([11, 20, 21, 80].map(|time| covers_at(&catalog, time).unwrap()), [10, 10, 20, 20]);
    assert!(matches!(covers_at(&catalog, 81), Err(ArchiveError::Gap { .. })));
    assert_eq!(catalog.chains[0].periods(), [(Wall(11_000), Wall(21_000)), (Wall(201_000), Wall(201_000))]);
}

#[test]
fn period_ends_with_the_last_complete_page() {
    let mut chain = chain("c", 1, &[10, 20]);
    let last = chain.head();
    chain.segments.insert(SegmentName { sequence: 2, id: 3, parent: last.id, ends: Wall(79_000), ..last }, 1);
    assert_eq!(chain.periods(), [(Wall(11_000), Wall(21_000))]);
}

#[test]
fn missing_point_is_not_replaced_by_an_older_one() {
    let mut catalog = Catalog { chains: vec![chain("c", 1, &[10, 20, 30, 40])] };
    catalog.chains[0].segments.retain(|segment, _| segment.sequence != 2);
    assert_eq!([15, 21].map(|time| covers_at(&catalog, time).unwrap()), [10, 20]);
    assert!(matches!(covers_at(&catalog, 35), Err(ArchiveError::Missing(name)) if name.contains("/0000000002-")));
    assert!(catalog.chains[0].lineage(catalog.chains[0].head()).is_err());
}

#[test]
fn second_follower_stands_in_for_a_chain_with_an_empty_segment() {
    let mut catalog = Catalog { chains: vec![chain("c", 1, &[10, 20, 30]), chain("c", 2, &[5, 25])] };
    assert_eq!(covers_at(&catalog, 35).unwrap(), 30);
    *catalog.chains[0].segments.first_entry().unwrap().get_mut() = 0;
    assert_eq!(covers_at(&catalog, 35).unwrap(), 25);
    assert!(matches!(covers_at(&catalog, 22), Err(ArchiveError::Missing(_))));
}

#[test]
fn time_of_two_clusters_or_of_a_clock_that_was_set_back_is_ambiguous() {
    let clusters = Catalog { chains: vec![chain("c", 1, &[10, 20]), chain("d", 1, &[15, 200])] };
    assert_eq!([12, 210].map(|time| covers_at(&clusters, time).unwrap()), [10, 200]);
    assert!(matches!(covers_at(&clusters, 18), Err(ArchiveError::SeveralClusters(_))));
    assert!(matches!(clusters.point_before(&bucket(), Moment::Latest), Err(ArchiveError::SeveralClusters(_))));

    let mut overlapping = Catalog { chains: vec![chain("c", 1, &[10, 50]), chain("c", 2, &[30, 70])] };
    assert_eq!(covers_at(&overlapping, 40).unwrap(), 30);
    overlapping.chains[1].name.repeats_time = true;
    assert!(matches!(covers_at(&overlapping, 40), Err(ArchiveError::RepeatedTime(_))));
    assert_eq!([20, 80].map(|time| covers_at(&overlapping, time).unwrap()), [10, 70]);
}

#[test]
fn point_of_another_cluster_does_not_fill_an_outage() {
    let check = |catalog: &Catalog, own| {
        catalog.check_cluster(&catalog.point_before(&bucket(), Moment::At(Wall(210_000))).unwrap(), own).is_ok()
    };
    let shared = Catalog { chains: vec![chain("production", 1, &[10, 300]), chain("staging", 1, &[15, 200])] };
    assert_eq!(
        [Some("production"), Some("other"), None, Some("staging")].map(|own| check(&shared, own)),
        [false, false, false, true]
    );

    let replaced = Catalog { chains: vec![chain("new", 1, &[300]), chain("old", 1, &[15, 200])] };
    assert!(check(&replaced, Some("new")));
}

#[test]
fn pruning_keeps_the_newest_whole_chain() {
    let mut catalog = Catalog { chains: vec![chain("c", 1, &[10]), chain("c", 2, &[20]), chain("c", 3, &[30, 40])] };
    let expired =
        |catalog: &Catalog, oldest| catalog.expired(Wall(oldest)).map(|chain| chain.name.number).collect::<Vec<_>>();
    assert!(expired(&catalog, 15_000).is_empty(), "only the first chain has the state at that time");
    assert_eq!(expired(&catalog, 25_000), [1]);
    assert_eq!(expired(&catalog, 99_000), [1, 2]);
    catalog.chains[2].segments.pop_first();
    assert_eq!(expired(&catalog, 99_000), [1]);
}

#[test]
fn every_changed_byte_and_another_name_are_detected() {
    let chain = chain("c", 1, &[10]);
    let path = chain.name.path_of(&chain.head());
    assert_eq!(name::parse(&path), Some((chain.name.clone(), chain.head())));
    let mut rows = Vec::new();
    segment::append_row(&mut rows, Change::deleted(Key::new("k").unwrap()), true);
    let header = Header {
        cursor: ChangeCursor::new("c"),
        prefix: String::new(),
        bucket: serde_json::Value::Null,
        keep_ms: None,
        omitted: None,
        transactions: None,
    };
    let bytes = segment::encode(&path, &header, &rows);
    let is_damaged =
        |bytes| matches!(Segment { path: path.clone(), bytes }.decode(), Err(ArchiveError::Damaged { .. }));
    assert!(!is_damaged(bytes.clone()));
    for at in 0..bytes.len() {
        let mut changed = bytes.clone();
        changed[at] ^= 1;
        assert!(is_damaged(changed) && is_damaged(bytes[..at].to_vec()), "{at}");
    }
    assert!(Segment { path: format!("{path}0").into(), bytes }.decode().is_err());
}

#[test]
fn version_1_stays_readable() {
    const GOLDEN: &str = "cXVvcmF0ZSBhcmNoaXZlCtbh02M-Ipn_YMAo2WEAUrPbcCIOSfHp5m03A4lySk5tAR-LCAAAAAAAAgNtzLEKhDAQhO\
        Hex5jaRuGavIrIoWFPQnJRNonnEfbdXUvB8mN-psIWTivDwKLFxvRxh8Ir5mI9ZZhYQpCmgo5tZXWFp__VdBolNwcX\
        lwQzVOxTKKTLDhmlBeVpUZFmP3Y5U3x_NXw9nvX3s1GkOQHy2yptnQAAAA";
    let path = "archive/c/b/1-00000007/0000000000-0000000000000001-0000000000000000-10000-11000".into();
    assert_eq!(name::parse(&path).unwrap().1, chain("c", 1, &[10]).head());
    let bytes = crate::kv::wire::from_base64(GOLDEN).unwrap().to_vec();
    let (header, rows) = Segment { path, bytes }.decode().unwrap();
    assert_eq!((header.cursor.as_str(), header.prefix.as_str()), ("c", "k"));
    let states: Vec<_> = rows.iter().map(|(_, line)| KeyState::decode(line).unwrap()).collect();
    let written = KeyState {
        key: Key::new("k1").unwrap(),
        values: vec![("v".into(), None)],
        etag: Some("e".into()),
        written: Some(Wall(5)),
        assigned: None,
    };
    assert_eq!(states, [written, KeyState::absent(Key::new("k2").unwrap())]);
}
