//! Key listing: results are complete and ordered during joins and crashes, unavailable partitions are reported as gaps,
//! and quorum listings omit keys deleted at quorum.

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use quorate::kv::{
    Error, ErrorCode, KeyPage, Kv, Lifetime, ListCursor, ListOptions, Pages, ReadOptions, RepairMode, WriteOptions,
};
use quorate::platform::env::Bug;
use quorate::protocol::quorum::Level;
use quorate::protocol::ring::Layout;
use quorate::protocol::types::{Bucket, Key, ObjectId};
use quorate::sim::cluster::{Cluster, NodeWrappers, Setup};
use quorate::sim::net::CrashKind;
use quorate::sim::time::{self, SimTime};

use crate::sweep::scenario_seeds;

const SECOND: Duration = Duration::from_secs(1);

fn sim<T, F: Future<Output = T>>(seed: u64, body: impl FnOnce(SimTime) -> F) -> T {
    time::run(seed, body).unwrap()
}

fn bucket() -> Bucket {
    Bucket::new("listed").unwrap()
}

fn id(key: &str) -> ObjectId {
    ObjectId::new(bucket(), Key::new(key.as_bytes().to_vec()).unwrap())
}

fn key_name(number: usize) -> String {
    format!("{}/{number:05}", ["a", "b", "c"][number % 3])
}

async fn put_all(kv: &Arc<dyn Kv>, keys: impl IntoIterator<Item = String>, w: Level) {
    let keys: Vec<String> = keys.into_iter().collect();
    for some in keys.chunks(64) {
        let put = |key: &String| {
            let options = WriteOptions { w, timeout: 5 * SECOND, ..WriteOptions::default() };
            kv.put(id(key), "v".into(), options)
        };
        for put in join_all(some.iter().map(put)).await {
            put.unwrap();
        }
    }
}

/// Keys and gaps accumulated over the pages of a listing.
#[derive(Debug, Default, PartialEq)]
struct Listing {
    keys: Vec<String>,
    gaps: BTreeSet<u32>,
}

impl Listing {
    fn add(&mut self, page: &KeyPage) {
        self.keys.extend(page.keys.iter().map(|key| String::from_utf8_lossy(key.key.as_bytes()).into_owned()));
        self.gaps.extend(page.gaps.iter().flat_map(|gap| &gap.partitions));
    }

    /// Asserts that the keys are unique and in byte order.
    fn check_order(&self) {
        for pair in self.keys.windows(2) {
            assert!(pair[0] < pair[1], "{} comes before {}", pair[0], pair[1]);
        }
    }
}

async fn list(kv: &Arc<dyn Kv>, options: ListOptions) -> Listing {
    let mut listing = Listing::default();
    let mut pages = Pages::new(&**kv, bucket(), options);
    while let Some(page) = pages.next().await {
        listing.add(&page.unwrap());
    }
    listing.check_order();
    listing
}

fn at(r: Level) -> ListOptions {
    ListOptions { r, limit: 70, allow_gaps: true, ..ListOptions::default() }
}

/// Clients write and delete throughout, and successive pages are requested from different nodes.
#[test]
fn a_list_is_complete_and_in_order_while_a_node_joins_and_another_dies() {
    for seed in scenario_seeds(4) {
        sim(seed, |time| async move {
            let cluster = Cluster::bootstrapped(time, Setup::new(seed, 3)).await;
            let kv = cluster.kv(0).unwrap();
            let stays: Vec<String> = (0..3000).filter(|number| number % 4 != 0).map(key_name).collect();
            let added: Vec<String> = (0..3000).filter(|number| number % 4 == 0).map(key_name).collect();
            put_all(&kv, stays.iter().cloned(), Level::All).await;
            let writes = async {
                for (index, some) in added.chunks(25).enumerate() {
                    let kv = cluster.kv(index % 2).unwrap();
                    let write = async |key: &String, delete: bool| {
                        let options = WriteOptions { timeout: 2 * SECOND, ..WriteOptions::default() };
                        // The write may fail during the crash.
                        let _ = match delete {
                            true => kv.delete(id(key), options).await,
                            false => kv.put(id(key), "w".into(), options).await,
                        };
                    };
                    join_all(some.iter().map(|key| write(key, false))).await;
                    join_all(some.iter().step_by(2).map(|key| write(key, true))).await;
                    let again = stays.iter().skip(index * 7).step_by(97);
                    join_all(again.map(|key| write(key, false))).await;
                    time.sleep(Duration::from_millis(100)).await;
                }
            };
            let lists = async {
                let (mut listing, mut cursor, mut pages) = (Listing::default(), None::<ListCursor>, 0);
                loop {
                    let coordinator =
                        [0, 1, 3].into_iter().cycle().skip(pages).find_map(|node| cluster.kv(node)).unwrap();
                    let options = ListOptions { limit: 100, cursor: cursor.clone(), ..ListOptions::default() };
                    let page = match coordinator.list(bucket(), options).await {
                        Ok(page) => page,
                        // The joining node is not serving yet.
                        Err(error) if error.code == ErrorCode::NotServing => {
                            time.sleep(Duration::from_millis(20)).await;
                            pages += 1;
                            continue;
                        }
                        Err(error) => panic!("page {pages}: {error}"),
                    };
                    assert_eq!(page.gaps, [], "page {pages}: two of three owners are always there");
                    listing.add(&page);
                    cursor = page.cursor;
                    pages += 1;
                    match pages {
                        4 => {
                            let machine = cluster.add_machine(None);
                            cluster.start(machine).await.unwrap();
                        }
                        12 => cluster.crash(2, CrashKind::PowerCut),
                        _ => time.sleep(Duration::from_millis(200)).await,
                    }
                    if cursor.is_none() {
                        break;
                    }
                }
                listing.check_order();
                listing
            };
            let (listing, ()) = futures_util::future::join(lists, writes).await;
            let keys: BTreeSet<&String> = listing.keys.iter().collect();
            let missing: Vec<&String> = stays.iter().filter(|key| !keys.contains(key)).collect();
            assert_eq!(missing, Vec::<&String>::new(), "seed {seed}: keys that existed throughout were not listed");
            let all: BTreeSet<&String> = stays.iter().chain(&added).collect();
            assert!(keys.is_subset(&all));
            cluster.end();
        });
    }
}

/// Returns the partitions with fewer than `need` owners in `alive`.
fn unavailable_partitions(layout: &Layout, cluster: &Cluster, alive: &[usize], need: usize) -> BTreeSet<u32> {
    let alive: BTreeSet<_> =
        alive.iter().map(|node| cluster.node(*node).unwrap().replica().identity().store()).collect();
    let settings = layout.settings(&bucket());
    let grid = layout.grid();
    let live = |partition| {
        let owners = layout.owners(partition, settings).flat_map(|(_, owners)| owners);
        owners.filter(|owner| alive.contains(&layout.member(**owner).store)).count()
    };
    grid.partitions().filter(|partition| live(*partition) < need).map(|partition| partition.0).collect()
}

/// Lists keys with three of five nodes down. Returns a description of each wrong result.
fn gap_report_errors(seed: u64, wraps: NodeWrappers) -> Vec<String> {
    sim(seed, |time| async move {
        let cluster = Cluster::bootstrapped(time, Setup { wraps, ..Setup::new(seed, 5) }).await;
        let kv = cluster.kv(0).unwrap();
        let keys: BTreeSet<String> = (0..400).map(key_name).collect();
        put_all(&kv, keys.iter().cloned(), Level::All).await;
        let layout = cluster.node(0).unwrap().layouts().newest().unwrap();
        (2..5).for_each(|node| cluster.crash(node, CrashKind::Killed));
        let down = |node: usize| {
            let members = cluster.node(node).unwrap().status().members;
            members.iter().filter(|member| member.state == "down").count()
        };
        assert!(cluster.until(30 * SECOND, || [0, 1].into_iter().all(|node| down(node) == 3)).await);
        let mut problems = Vec::new();
        for (r, need) in [(Level::One, 1), (Level::Quorum, 2), (Level::All, 3)] {
            let gaps = unavailable_partitions(&layout, &cluster, &[0, 1], need);
            assert!(!gaps.is_empty(), "seed {seed}: every partition has {need} live owners");
            let present: BTreeSet<String> = keys
                .iter()
                .filter(|key| !gaps.contains(&layout.grid().partition(id(key).token()).0))
                .cloned()
                .collect();
            for node in [0, 1] {
                let listing = list(&cluster.kv(node).unwrap(), at(r)).await;
                if listing.gaps != gaps {
                    problems
                        .push(format!("at {r} through n{node}: expected gaps {gaps:?}, reported {:?}", listing.gaps));
                }
                if listing.keys.iter().cloned().collect::<BTreeSet<_>>() != present {
                    problems.push(format!("at {r} through n{node} {} keys, not {}", listing.keys.len(), present.len()));
                }
            }
        }
        // Restarting the nodes makes the listing complete again.
        for node in 2..5 {
            cluster.start(node).await.unwrap();
        }
        assert!(cluster.wait_until_healthy(60 * SECOND).await, "{:?}", cluster.health_problems());
        let listing = list(&cluster.kv(1).unwrap(), at(Level::Quorum)).await;
        if listing != (Listing { keys: keys.into_iter().collect(), gaps: BTreeSet::new() }) {
            problems.push(format!("after recovery: {} keys listed, gaps {:?}", listing.keys.len(), listing.gaps));
        }
        cluster.end();
        problems
    })
}

#[test]
fn gaps_are_exactly_the_partitions_with_too_few_live_owners() {
    for seed in scenario_seeds(3) {
        assert_eq!(gap_report_errors(seed, NodeWrappers::default()), Vec::<String>::new(), "seed {seed}");
    }
}

#[test]
fn unreported_gap_is_caught() {
    let bug = NodeWrappers { broken: Some(Bug::ListHidesGaps), ..NodeWrappers::default() };
    let problems = gap_report_errors(1, bug);
    assert!(problems.iter().any(|problems| problems.contains("reported {}")), "injected bug not caught: {problems:?}");
}

#[test]
fn single_survivor_lists_all_keys_at_one_and_none_at_quorum() {
    sim(7, |time| async move {
        let cluster = Cluster::bootstrapped(time, Setup::new(7, 3)).await;
        put_all(&cluster.kv(0).unwrap(), (0..60).map(key_name), Level::All).await;
        [1, 2].into_iter().for_each(|node| cluster.crash(node, CrashKind::Killed));
        let kv = cluster.kv(0).unwrap();
        let one = list(&kv, at(Level::One)).await;
        assert_eq!((one.keys.len(), one.gaps.len()), (60, 0));
        let quorum = list(&kv, at(Level::Quorum)).await;
        assert_eq!((quorum.keys.len(), quorum.gaps.len()), (0, 16));
        let page = kv.list(bucket(), at(Level::Quorum)).await.unwrap();
        assert_eq!(page.gaps.len(), 1, "partitions that lack the same replicas must share one gap");
        let names: Vec<&str> = page.gaps[0].replicas.iter().map(|replica| replica.node.as_str()).collect();
        assert_eq!(names, ["n1", "n2"]);
        assert_eq!(kv.list(bucket(), ListOptions::default()).await.unwrap_err().code, ErrorCode::QuorumUnavailable);
        cluster.end();
    });
}

/// One owner missed the deletes. A quorum listing omits those keys and describes the rest as GET does.
#[test]
fn quorum_listing_omits_keys_deleted_at_quorum() {
    for seed in scenario_seeds(3) {
        sim(seed, |time| async move {
            let cluster = Cluster::bootstrapped(time, Setup { hints: false, ..Setup::new(seed, 3) }).await;
            let kv = cluster.kv(0).unwrap();
            put_all(&kv, (0..60).map(key_name), Level::All).await;
            cluster.crash(2, CrashKind::Killed);
            let options = || WriteOptions { timeout: 5 * SECOND, ..WriteOptions::default() };
            for number in 0..20 {
                kv.delete(id(&key_name(number)), options()).await.unwrap();
            }
            for number in 20..30 {
                // Add a sibling, with a TTL for every second key.
                let ttl = if number % 2 == 0 { Lifetime::For(20 * SECOND) } else { Lifetime::Unsaid };
                kv.put(id(&key_name(number)), "w".into(), WriteOptions { ttl, ..options() }).await.unwrap();
            }
            cluster.start(2).await.unwrap();
            let present: BTreeSet<String> = (20..60).map(key_name).collect();
            for node in 0..3 {
                let kv = cluster.kv(node).unwrap();
                let is_serving =
                    async || kv.list(bucket(), at(Level::Quorum)).await.is_ok_and(|page| page.gaps.is_empty());
                while !is_serving().await {
                    cluster.time().sleep(Duration::from_millis(50)).await;
                }
                let mut listed = BTreeMap::new();
                let mut pages = Pages::new(&*kv, bucket(), ListOptions { values: node == 1, ..at(Level::Quorum) });
                while let Some(page) = pages.next().await {
                    for key in page.unwrap().keys {
                        listed.insert(String::from_utf8(key.key.as_bytes().to_vec()).unwrap(), key);
                    }
                }
                assert_eq!(listed.keys().cloned().collect::<BTreeSet<_>>(), present, "seed {seed}, n{node}");
                for (key, listed) in listed {
                    let read =
                        ReadOptions { repair: Some(RepairMode::Off), timeout: 5 * SECOND, ..ReadOptions::default() };
                    let read = ReadOptions { r: Level::All, ..read };
                    let read = loop {
                        match kv.get(id(&key), read.clone()).await {
                            Ok(found) => break found,
                            // The restarted node may still be starting or discovering its peers.
                            Err(error) => assert!(error.code != ErrorCode::BadParameter, "{error}"),
                        }
                        cluster.time().sleep(Duration::from_millis(50)).await;
                    };
                    assert_eq!(read.siblings.len(), listed.siblings as usize, "seed {seed}, n{node}, {key}");
                    let etag = read.etag.unwrap();
                    assert_eq!(listed.etag, etag, "seed {seed}, n{node}, {key}");
                    if let Some(values) = listed.values {
                        assert_eq!(values, read.siblings);
                    }
                }
            }
            // Expired siblings stop being counted without any further write.
            cluster.time().sleep(21 * SECOND).await;
            let page = kv.list(bucket(), ListOptions::default()).await.unwrap();
            let listed = page.keys.iter().find(|key| key.key.as_bytes()[..] == *key_name(20).as_bytes()).unwrap();
            assert_eq!((listed.siblings, listed.etag.expired), (1, 1));
            cluster.end();
        });
    }
}

/// The node reads a few disputed keys one by one, and merges the replicas' objects if there are many.
#[test]
fn default_listing_through_a_stale_node_has_the_writes_and_deletes_that_it_missed() {
    for missed in [20, 200] {
        sim(1, |time| async move {
            let cluster = Cluster::bootstrapped(time, Setup { hints: false, ..Setup::new(1, 3) }).await;
            let kv = cluster.kv(0).unwrap();
            put_all(&kv, (0..missed).map(key_name), Level::All).await;
            cluster.crash(2, CrashKind::Killed);
            put_all(&kv, (missed..2 * missed).map(key_name), Level::Quorum).await;
            for number in 0..missed {
                kv.delete(id(&key_name(number)), WriteOptions::default()).await.unwrap();
            }

            cluster.start(2).await.unwrap();
            cluster.node(2).unwrap().wait_until_ready().await.unwrap();
            let stale = cluster.kv(2).unwrap();
            let expected = Vec::from_iter((missed..2 * missed).map(key_name).collect::<BTreeSet<_>>());
            assert_ne!(list(&stale, at(Level::One)).await.keys, expected, "repair has already reached the node");
            assert_eq!(list(&stale, ListOptions::default()).await.keys, expected);
            cluster.end();
        });
    }
}

#[test]
fn listing_falls_back_to_another_owner_on_corruption() {
    for seed in scenario_seeds(3) {
        sim(seed, |time| async move {
            let cluster = Cluster::bootstrapped(time, Setup::new(seed, 3)).await;
            let kv = cluster.kv(0).unwrap();
            put_all(&kv, (0..60).map(key_name), Level::All).await;
            assert!(cluster.damage(0, seed).is_some());
            let listing = list(&kv, ListOptions { values: true, ..at(Level::One) }).await;
            assert_eq!((listing.keys.len(), listing.gaps), (60, BTreeSet::new()), "seed {seed}");
            cluster.end();
        });
    }
}

#[test]
fn prefixes_and_cursors_follow_byte_order() {
    sim(1, |time| async move {
        let cluster = Cluster::bootstrapped(time, Setup::new(1, 4)).await;
        let kv = cluster.kv(1).unwrap();
        let odd: [&[u8]; 7] = [b"a", b"a\0", b"a\xff", b"a\xff\xff", b"b", b"\xff", b"\xff\xff\xff"];
        for key in odd {
            let id = ObjectId::new(bucket(), Key::new(key.to_vec()).unwrap());
            kv.put(id, "v".into(), WriteOptions { w: Level::All, ..WriteOptions::default() }).await.unwrap();
        }
        // Keys of other buckets must not be listed.
        let other = ObjectId::new(Bucket::new("listed2").unwrap(), Key::new("a").unwrap());
        kv.put(other, "v".into(), WriteOptions::default()).await.unwrap();
        for prefix in [&b""[..], b"a", b"a\xff", b"\xff", b"a\xff\xff", b"c", b"\xff\xff\xff\xff"] {
            for limit in [1, 2, 100] {
                let options = ListOptions { prefix: prefix.to_vec().into(), limit, ..ListOptions::default() };
                let mut pages = Pages::new(&*kv, bucket(), options);
                let mut found = Vec::new();
                while let Some(page) = pages.next().await {
                    let page = page.unwrap();
                    assert!(page.keys.len() <= limit);
                    found.extend(page.keys.into_iter().map(|key| key.key.as_bytes().to_vec()));
                }
                let expected: Vec<&[u8]> = odd.into_iter().filter(|key| key.starts_with(prefix)).collect();
                assert_eq!(found, expected, "{prefix:?}, {limit} a page");
            }
        }
        let refused = |error: Error| error.code == ErrorCode::BadParameter;
        let cursor = Some(ListCursor::after(&bucket(), b"a", b"a"));
        assert!(refused(kv.list(bucket(), ListOptions { cursor, ..ListOptions::default() }).await.unwrap_err()));
        assert!(refused(kv.list(bucket(), at(Level::Any)).await.unwrap_err()));
        assert!(refused(kv.list(bucket(), at(Level::Count(4))).await.unwrap_err()));
        cluster.end();
    });
}
