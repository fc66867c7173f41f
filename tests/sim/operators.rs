//! Behaviour that operators rely on: status reports unhealthy peers, and metrics count each failure once.

use std::time::Duration;

use futures_util::future::{Either, join, select};
use quorate::dynamo::cluster::ProposalOutcome;
use quorate::dynamo::replica::Reserve;
use quorate::kv::{ReadOptions, WriteOptions};
use quorate::node::StartError;
use quorate::platform::metrics::OutcomeLabel;
use quorate::platform::storage::Durability;
use quorate::protocol::quorum::Level;
use quorate::protocol::ring::change;
use quorate::protocol::types::{Bucket, Key, ObjectId};
use quorate::sim::cluster::{Cluster, Setup};
use quorate::sim::net::CrashKind;
use quorate::sim::time::{self, SimTime};

const SECOND: Duration = Duration::from_secs(1);

fn sim<F: Future<Output = ()>>(seed: u64, body: impl FnOnce(SimTime) -> F) {
    time::run(seed, body).unwrap();
}

fn id(key: usize) -> ObjectId {
    ObjectId::new(Bucket::new("told").unwrap(), Key::new(format!("k{key}")).unwrap())
}

#[test]
fn status_reports_too_few_writable_replicas() {
    sim(1, |time| async move {
        let cluster = Cluster::bootstrapped(time, Setup::new(1, 3)).await;
        assert!(cluster.wait_until_healthy(60 * SECOND).await, "{:?}", cluster.health_problems());
        assert_eq!(cluster.node(0).unwrap().status().health, "ok");
        (1..3).for_each(|node| cluster.disk(node, |disk| disk.fail()));
        let options = WriteOptions { w: Level::All, ..WriteOptions::default() };
        assert!(cluster.kv(0).unwrap().put(id(0), "v".into(), options).await.is_err());
        let has_warning = |code: &str, what: &str| {
            let warnings = cluster.node(0).unwrap().status().attention;
            warnings.iter().any(|item| item.code == code && item.text.contains(what))
        };
        let seen = || {
            has_warning("read_only", "n1 is read-only")
                && has_warning("read_only", "n2 is read-only")
                && has_warning("too_few_live", "1 of 3 replicas are up, writable")
        };
        assert!(cluster.until(10 * SECOND, seen).await, "{:?}", cluster.node(0).unwrap().status().attention);
        assert_eq!(cluster.node(0).unwrap().status().health, "degraded");
        cluster.end();
    });
}

#[test]
fn cancelled_request_is_counted_once_with_its_latency() {
    sim(2, |time| async move {
        let cluster = Cluster::bootstrapped(time, Setup::new(2, 3)).await;
        assert!(cluster.wait_until_healthy(60 * SECOND).await, "{:?}", cluster.health_problems());
        let (node, kv) = (cluster.node(0).unwrap(), cluster.kv(0).unwrap());
        let (metrics, patient) = (node.metrics(), 20 * SECOND);
        let write = || WriteOptions { w: Level::All, timeout: patient, ..WriteOptions::default() };
        let read = || ReadOptions { r: Level::All, timeout: patient, ..ReadOptions::default() };
        kv.put(id(0), "v".into(), write()).await.unwrap();
        kv.get(id(0), read()).await.unwrap();
        assert_eq!((metrics.writes.all(), metrics.reads.all()), (1, 1), "each completed request must be counted once");

        let slow = metrics.quorum.slow.get();
        cluster.net().partition(&[&cluster.address(0)], &[&cluster.address(1), &cluster.address(2)]);
        // Wait long enough to count as slow, but not for the peers to be marked down.
        let requested = join(kv.put(id(0), "w".into(), write()), kv.get(id(0), read()));
        let timeout = time.sleep(Duration::from_millis(700));
        assert!(
            matches!(select(Box::pin(requested), Box::pin(timeout)).await, Either::Right(_)),
            "the requests must still be pending"
        );
        let unknown =
            [&metrics.writes, &metrics.reads].map(|counters| counters.count(Level::All, OutcomeLabel::Unknown));
        assert_eq!((unknown, metrics.writes.all(), metrics.reads.all()), ([1, 1], 2, 2));
        assert_eq!(metrics.quorum.slow.get() - slow, 2, "both requests must count as slow");
        cluster.end();
    });
}

#[test]
fn transfer_backs_off_while_disk_is_full() {
    sim(3, |time| async move {
        let cluster = Cluster::bootstrapped(time, Setup::new(3, 4)).await;
        for key in 0..60 {
            cluster.kv(0).unwrap().put(id(key), "v".into(), WriteOptions::default()).await.unwrap();
        }
        cluster.stop(3).await.unwrap();
        // Reserve more space than the disk has.
        cluster.disk(3, |disk| disk.limit(Some(1 << 40)));
        cluster.configure(3, |config| config.node.disk_reserve = Reserve::Bytes(1 << 42));
        cluster.start(3).await.unwrap();
        let is_short = || cluster.node(3).unwrap().replica().health().disk_space().is_below_reserve();
        assert!(cluster.until(30 * SECOND, is_short).await, "{:?}", cluster.health_problems());

        let (node, leaver) = (cluster.node(0).unwrap(), cluster.node(1).unwrap().replica().identity().store());
        let leaving = change::leave(&node.layouts().snapshot().unwrap().chain, &[leaver].into()).unwrap();
        assert!(matches!(node.layouts().propose(leaving, 10 * SECOND).await.unwrap(), ProposalOutcome::Won { .. }));
        let failures = || cluster.node(3).unwrap().metrics().layout.transfer_failures.get();
        assert!(cluster.until(30 * SECOND, || failures() > 0).await, "{:?}", cluster.health_problems());
        time.sleep(10 * SECOND).await;
        let before = failures();
        time.sleep(20 * SECOND).await;
        let more = failures() - before;
        assert!((1..=30).contains(&more), "{more} in 20 seconds");

        cluster.disk(3, |disk| disk.limit(None));
        let complete = || cluster.node(3).unwrap().layout().complete;
        assert!(cluster.until(60 * SECOND, complete).await, "{:?}", cluster.health_problems());
        cluster.end();
    });
}

/// After a power cut, partitions stay unsynced until they are resynced, even across misconfigured starts.
#[test]
fn start_with_wrong_partition_count_keeps_partitions_unsynced() {
    sim(4, |time| async move {
        let setup = Setup { durability: Durability::Os, ..Setup::new(4, 3) };
        let partitions = setup.partitions;
        let cluster = Cluster::bootstrapped(time, setup).await;
        cluster.kv(2).unwrap().put(id(0), "v".into(), WriteOptions::default()).await.unwrap();
        (0..3).for_each(|at| cluster.crash(at, CrashKind::PowerCut));
        for invalid in [partitions / 2, 2 * partitions] {
            cluster.configure(2, move |config| config.cluster.partitions = invalid);
            let refused = cluster.start(2).await;
            assert!(matches!(refused, Err(StartError::Config(_))), "{refused:?}");
        }
        cluster.configure(2, move |config| config.cluster.partitions = partitions);
        cluster.start(2).await.unwrap();
        let unsynced = cluster.node(2).unwrap().replica().health().unsynced();
        assert_eq!(unsynced.len(), partitions as usize, "{unsynced:?}");
        cluster.end();
    });
}
