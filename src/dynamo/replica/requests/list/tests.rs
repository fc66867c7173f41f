//! Tests of local key listing.

use std::collections::BTreeSet;
use std::time::Duration;

use super::*;
use crate::dynamo::replica::tests::{TestReplica, disk, place, start_replica};
use crate::protocol::causality::{Payload, Supersedes, Write};

fn list_query(prefix: &'static str, after: &'static str, keys: usize) -> LocalListQuery {
    LocalListQuery {
        bucket: Bucket::new("b").unwrap(),
        generation: 0,
        prefix: prefix.into(),
        after: after.into(),
        now: Wall(1000),
        keys,
        bytes: 1 << 20,
        records: false,
        dead: false,
    }
}

fn all() -> Vec<PartitionId> {
    (0..8).map(PartitionId).collect()
}

impl TestReplica {
    async fn run_list(&self, wanted: &LocalListQuery) -> Listing {
        let deadline = self.env.clock.now() + Duration::from_secs(60);
        self.replica.list(&all(), wanted, deadline).await.unwrap()
    }

    async fn remove(&self, key: &str) {
        let write = Write { payload: Payload::default(), supersedes: Supersedes::Seen, request: None };
        self.mint(crate::dynamo::replica::LocalWrite { change: write, ..self.request(key, "") })
            .await
            .unwrap()
            .1
            .unwrap();
    }
}

fn names(listing: &Listing) -> Vec<&str> {
    listing.keys.iter().map(|(key, _)| std::str::from_utf8(key).unwrap()).collect()
}

#[tokio::test]
async fn listing_merges_partitions_in_order_within_limits() {
    let node = start_replica(&disk());
    let keys: Vec<String> = (0..60).map(|number| format!("k{number:02}")).collect();
    for key in &keys {
        node.put(key, "v").await;
    }
    node.remove("k07").await;
    let left: Vec<&str> = keys.iter().map(String::as_str).filter(|key| *key != "k07").collect();
    let listing = node.run_list(&list_query("", "", 1000)).await;
    assert_eq!((names(&listing), &listing.whole, listing.unable.len()), (left.clone(), &None, 0));
    let digest = digest_of_record(&node.replica.read(place("k00")).await.unwrap().unwrap());
    assert_eq!(listing.keys[0].1, LocalListEntry { digest, siblings: 1, expired: 0, record: None });

    let some = node.run_list(&list_query("k", "k05", 4)).await;
    assert_eq!((names(&some), some.whole.as_deref()), (vec!["k06", "k08", "k09", "k10"], Some(&b"k10"[..])));
    let rest = node.run_list(&list_query("k5", "k1", 100)).await;
    assert_eq!(names(&rest), left[left.len() - 10..]);
    assert_eq!(names(&node.run_list(&list_query("k5", "k6", 100)).await), Vec::<&str>::new());
    let other = LocalListQuery { generation: 1, ..list_query("", "", 100) };
    assert_eq!(node.run_list(&other).await, Listing::default());

    let few = LocalListQuery { records: true, bytes: 1, ..list_query("", "", 100) };
    let one = node.run_list(&few).await;
    assert_eq!(
        (one.keys.len(), one.whole.as_deref()),
        (1, Some(&b"k00"[..])),
        "one key is returned even if it exceeds the size limit"
    );
    assert!(one.keys[0].1.record.is_some());
}

#[tokio::test]
async fn listing_hides_expired_keys_and_includes_tombstones_on_request() {
    let node = start_replica(&disk());
    node.put("a", "v").await;
    node.remove("b").await;
    let mut brief = node.request("c", "v");
    brief.change.payload.expires_at = Some(Wall(2000));
    node.mint(brief).await.unwrap().1.unwrap();
    assert_eq!(names(&node.run_list(&list_query("", "", 9)).await), ["a", "c"]);
    let later = LocalListQuery { now: Wall(2000), ..list_query("", "", 9) };
    assert_eq!(names(&node.run_list(&later).await), ["a"]);
    let merges = LocalListQuery { records: true, dead: true, ..list_query("", "", 9) };
    let reported = node.run_list(&merges).await;
    let shown: Vec<(&str, u32)> =
        names(&reported).into_iter().zip(reported.keys.iter().map(|(_, key)| key.siblings)).collect();
    assert_eq!(shown[..2], [("a", 1), ("b", 0)]);
    assert!(reported.keys.iter().all(|(_, key)| key.record.is_some()));
}

#[tokio::test]
async fn unreadable_key_fails_only_its_partition() {
    let node = start_replica(&disk());
    let keys: Vec<String> = (0..40).map(|number| format!("k{number:02}")).collect();
    for key in &keys {
        node.put(key, "v").await;
    }
    let bad = place("k20");
    node.replica.quarantine_key(bad.clone()).await;
    let listing = node.run_list(&list_query("", "", 1000)).await;
    assert_eq!(listing.unable, [(bad.partition, ReplicaError::Damaged)]);
    let others: BTreeSet<&str> =
        keys.iter().map(String::as_str).filter(|key| place(key).partition != bad.partition).collect();
    assert_eq!(names(&listing).into_iter().collect::<BTreeSet<_>>(), others);
    // Ranges that exclude the damaged key are unaffected.
    for elsewhere in [list_query("", "k20", 1000), list_query("k1", "", 1000)] {
        assert_eq!(node.run_list(&elsewhere).await.unable, []);
    }
}

#[tokio::test]
async fn listing_skips_long_tombstone_runs_and_stops_at_deadline() {
    let node = start_replica(&disk());
    for number in 0..4 * SCANNED {
        node.remove(&format!("a{number}")).await;
    }
    node.put("b", "v").await;
    assert_eq!(names(&node.run_list(&list_query("", "", 5)).await), ["b"]);
    let past = node.env.clock.now();
    let late = node.replica.list(&all(), &list_query("", "", 5), past).await.unwrap();
    assert_eq!(
        (names(&late), late.whole.as_deref()),
        (Vec::new(), Some(&b""[..])),
        "the listing reports that it made no progress"
    );
}

#[tokio::test]
async fn small_pages_skip_partitions_and_miss_no_write_between_pages() {
    let node = start_replica(&disk());
    let mut ahead = BTreeSet::new();
    for key in (0..100).map(|number| format!("k{number:02}")) {
        node.put(&key, "v").await;
        ahead.insert(key);
    }
    let mut query = list_query("", "", 2);
    let mut skipped = 0;
    for page in 0.. {
        let mut read = all();
        node.replica.inner.next_keys.narrow(&mut read, &query);
        skipped += all().len() - read.len();
        let listing = node.run_list(&query).await;
        names(&listing).into_iter().for_each(|name| assert_eq!(ahead.pop_first().as_deref(), Some(name)));
        let Some(whole) = listing.whole else { break };
        if page % 3 == 0 {
            let next = format!("{}+", std::str::from_utf8(&whole).unwrap());
            node.put(&next, "v").await;
            ahead.insert(next);
        } else if let Some(deleted) = (page % 3 == 1).then(|| ahead.pop_first()).flatten() {
            node.remove(&deleted).await;
        }
        query.after = whole;
    }
    assert!(ahead.is_empty() && skipped > 100, "{ahead:?} are missing, and {skipped} partitions were skipped");
}
