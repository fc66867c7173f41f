//! Anti-entropy finds a write that a replica remembers without a scan, and any other with one.

use futures_util::future::try_join_all;
use quorate::dynamo::repair::Scope;
use quorate::options::WriteOptions;
use quorate::platform::env::Bug;
use quorate::platform::transport::messages::RequestBody;
use quorate::protocol::quorum::Level;
use quorate::sim::cluster::{Cluster, NodeWrappers, Setup};
use quorate::sim::net::CrashKind;
use quorate::sim::time::SimTime;

use crate::harness::{SECOND, sim};
use crate::intercept::intercepting;
use crate::world::id;

/// Two replicas of one partition. Their hints are never delivered, which also postpones their own comparisons.
struct Pair {
    cluster: Cluster,
}

impl Pair {
    async fn with_keys(time: SimTime, wraps: NodeWrappers, keys: u64) -> Self {
        let wraps = NodeWrappers { broken: Some(Bug::SkipHintReplay), ..wraps };
        let cluster = Cluster::new(time, Setup { partitions: 1, lag: 0.0, wraps, ..Setup::new(1, 2) });
        (0..2).for_each(|at| cluster.configure(at, |config| config.node.repair_interval = 3600 * SECOND));
        cluster.start_all().await;
        assert!(cluster.wait_until_healthy(60 * SECOND).await);

        let pair = Self { cluster };
        pair.put(0, 0..keys, Level::All).await;
        pair
    }

    async fn put(&self, machine: usize, keys: std::ops::Range<u64>, w: Level) {
        let kv = self.cluster.kv(machine).unwrap();
        for some in keys.collect::<Vec<_>>().chunks(20) {
            let put =
                |key: &u64| kv.put(id("b", &key.to_string()), "v".into(), WriteOptions { w, ..Default::default() });
            try_join_all(some.iter().map(put)).await.unwrap();
        }
    }

    /// Restarts a machine, which misses a write of each of the `keys`.
    async fn miss(&self, machine: usize, keys: std::ops::Range<u64>) {
        self.cluster.crash(machine, CrashKind::Killed);
        self.cluster.time().sleep(10 * SECOND).await;
        self.put(1 - machine, keys, Level::One).await;
        self.cluster.time().sleep(10 * SECOND).await;
        self.cluster.start(machine).await.unwrap();
        assert!(self.cluster.wait_until_healthy(60 * SECOND).await);
    }

    fn entries_read(&self) -> u64 {
        let of = |machine| -> u64 {
            let metrics = self.cluster.node(machine).unwrap().metrics_text();
            let value = metrics.lines().find_map(|line| line.strip_prefix("quorate_repair_scanned_keys_total "));
            value.unwrap().parse().unwrap()
        };
        of(0) + of(1)
    }

    /// Repairs exactly `keys` keys in one round, and returns the index entries that both replicas read for it.
    async fn repair(self, keys: u64) -> u64 {
        // Until then, anti-entropy skips the written keys.
        self.cluster.time().sleep(21 * SECOND).await;
        let before = self.entries_read();
        let done = self.cluster.node(0).unwrap().repair(Scope::default()).await;
        assert_eq!((done.keys, done.repaired, done.unfinished), (keys, keys, 0), "{done:?}");
        assert!(self.cluster.audit(0).records == self.cluster.audit(1).records);
        let read = self.entries_read() - before;
        self.cluster.end();
        read
    }
}

#[test]
fn entries_read_for_one_missed_write_do_not_grow_with_the_partition() {
    for machine in 0..2 {
        let [small, large] = [300, 3000].map(|keys| {
            sim(1, |time| async move {
                let pair = Pair::with_keys(time, NodeWrappers::default(), keys).await;
                pair.miss(machine, 7..8).await;
                pair.repair(1).await
            })
        });
        assert!(large <= 3 * small && large <= 10, "{small} entries among 300 keys, and {large} among 3,000");
    }
}

#[test]
fn missed_write_is_found_below_later_writes() {
    sim(1, |time| async move {
        let pair = Pair::with_keys(time, NodeWrappers::default(), 0).await;
        pair.miss(1, 0..1).await;
        pair.put(1, 1..3000, Level::All).await;
        let read = pair.repair(1).await;
        assert!(read < 100, "{read}");
    });
}

#[test]
fn forgotten_write_is_found_beside_a_remembered_one() {
    sim(1, |time| async move {
        let pair = Pair::with_keys(time, NodeWrappers::default(), 300).await;
        pair.miss(1, 0..1).await;
        pair.miss(0, 1..2).await;
        let read = pair.repair(2).await;
        assert!(read >= 600, "{read}");
    });
}

#[test]
fn peer_that_does_not_know_the_request_is_scanned() {
    let wraps = intercepting(None, |mut call| {
        if let Some(RequestBody::Named(named)) = &mut call.request.ask
            && named.name == "merkle.candidates"
        {
            named.name = "merkle.unknown".into();
        }
        call.send()
    });
    sim(1, |time| async move {
        let pair = Pair::with_keys(time, wraps, 300).await;
        pair.miss(1, 0..1).await;
        assert_eq!(pair.repair(1).await, 600);
    });
}
