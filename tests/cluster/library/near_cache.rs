//! The near cache's guarantees, over a mock and in virtual time.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use quorate::kv::mock::{MockRules, write_timeout};
use quorate::options::{ReadOptions, WriteOptions, WriteRequest};
use quorate::platform::env::{BoxFuture, Clock};
use quorate::protocol::types::{Mono, Wall};
use quorate::{BucketHandle, Bytes, Error, Kv, KvWrapper, Level, MockKv, NearCache, ObjectId, ReadAnswer, WriteAnswer};
use tokio::time::{Instant, sleep, timeout};

use super::handle::id;

const MAX_BYTES: u64 = 1 << 20;
const STALENESS: Duration = Duration::from_secs(10);
const LATENCY: Duration = Duration::from_millis(100);

struct VirtualClock(Instant);

impl Clock for VirtualClock {
    fn now(&self) -> Mono {
        Mono(0) + self.0.elapsed()
    }

    fn wall(&self) -> Wall {
        Wall(0) + self.0.elapsed()
    }

    fn sleep(&self, time: Duration) -> BoxFuture<'static, ()> {
        Box::pin(sleep(time))
    }
}

/// A mock that executes requests at once and delays their responses.
struct Remote(Arc<MockKv>);

fn delayed<'a, T: Send + 'a>(request: BoxFuture<'a, T>) -> BoxFuture<'a, T> {
    Box::pin(async { (request.await, sleep(LATENCY).await).0 })
}

impl KvWrapper for Remote {
    fn wrapped(&self) -> &(impl Kv + ?Sized) {
        &self.0
    }

    fn wrap_get(&self, id: ObjectId, options: ReadOptions) -> BoxFuture<'_, Result<ReadAnswer, Error>> {
        delayed(self.0.get(id, options))
    }

    fn wrap_submit(&self, request: WriteRequest) -> BoxFuture<'_, Result<WriteAnswer, Error>> {
        delayed(self.0.submit(request))
    }
}

/// Returns a mock in which key `k` is `old`, a near cache over it, and a handle at level `one`.
async fn set_up() -> (Arc<MockKv>, NearCache, BucketHandle) {
    let mock = Arc::new(MockKv::default());
    write_elsewhere(&mock, "old").await;
    let clock = Arc::new(VirtualClock(Instant::now()));
    let near = NearCache::with_clock(Remote(Arc::clone(&mock)), MAX_BYTES, STALENESS, clock);
    let cached = near.open_bucket("b").unwrap().level(Level::One);
    (mock, near, cached)
}

async fn write_elsewhere(mock: &Arc<MockKv>, value: &'static str) {
    mock.open_bucket("b").unwrap().put("k", value).await.unwrap();
}

async fn read(bucket: &BucketHandle) -> Bytes {
    bucket.get("k").await.unwrap().unwrap_or("missing".into())
}

#[tokio::test(start_paused = true)]
async fn staleness_counts_from_the_start_of_the_request() {
    let (mock, _, cached) = set_up().await;
    read(&cached).await;
    write_elsewhere(&mock, "new").await;
    sleep(STALENESS - 2 * LATENCY).await;
    assert_eq!(read(&cached).await, "old");
    sleep(LATENCY).await;
    assert_eq!(read(&cached).await, "new");
}

#[tokio::test(start_paused = true)]
async fn quorum_reads_and_updates_bypass_the_cache() {
    for level in [Level::Two, Level::Quorum, Level::LocalQuorum, Level::EachQuorum, Level::All] {
        let (mock, near, cached) = set_up().await;
        read(&cached).await;
        write_elsewhere(&mock, "new").await;
        assert_eq!(read(&cached.level(level)).await, "new");
        assert_eq!(read(&cached).await, "new");
        write_elsewhere(&mock, "newer").await;
        assert_eq!(cached.update("k", |siblings| siblings[0].clone()).await.unwrap(), "newer");
        read(&cached).await;
        read(&near.open_bucket("b").unwrap()).await;
        assert_eq!(near.stats().hits, 0, "the bucket's default level is a quorum too");
    }
}

#[tokio::test(start_paused = true)]
async fn own_write_is_visible_despite_an_overlapping_read_and_a_lagging_replica() {
    let (mock, near, cached) = set_up().await;
    mock.lag(&id("b", "k"));
    let (before, deleted) = tokio::join!(read(&cached), near.delete(id("b", "k"), WriteOptions::default()));
    deleted.unwrap();
    assert_eq!([before, read(&cached).await], ["old", "missing"]);
}

#[tokio::test(start_paused = true)]
async fn failed_and_cancelled_writes_invalidate() {
    for wait in [LATENCY / 2, LATENCY * 2] {
        let (mock, near, cached) = set_up().await;
        read(&cached).await;
        mock.fail_next_after_applying(write_timeout());
        let result = timeout(wait, near.delete(id("b", "k"), WriteOptions::default())).await;
        assert!(!matches!(result, Ok(Ok(_))));
        assert_eq!(read(&cached).await, "missing");
    }
}

#[tokio::test(start_paused = true)]
async fn session_hits_only_entries_that_meet_its_token() {
    let (mock, near, cached) = set_up().await;
    let session = cached.session();
    assert_eq!([read(&session).await, read(&session).await], ["old", "old"]);
    assert_eq!(near.stats().hits, 1);
    mock.lag(&id("b", "k"));
    let floor = Some(mock.delete(id("b", "k"), WriteOptions::default()).await.unwrap().floor);
    let found = near.get(id("b", "k"), ReadOptions { r: Level::One, floor, ..ReadOptions::default() }).await;
    assert_eq!(found.unwrap().siblings, []);
}

#[tokio::test(start_paused = true)]
async fn concurrent_misses_share_a_request_and_survive_its_cancellation() {
    let (mock, _, cached) = set_up().await;
    let before = mock.calls();
    let (first, rest) = tokio::join!(timeout(LATENCY / 2, read(&cached)), join_all((0..100).map(|_| read(&cached))));
    assert!(first.is_err() && rest.iter().all(|value| value == "old"));
    assert_eq!(mock.calls() - before, 2);
}

#[tokio::test(start_paused = true)]
async fn size_stays_within_the_limit() {
    let (_, near, cached) = set_up().await;
    for key in (0..200).map(|number| number.to_string()) {
        cached.put(&key, vec![0; 32 << 10]).await.unwrap();
        cached.get(&key).await.unwrap();
    }
    let stats = near.stats();
    assert!(stats.bytes <= MAX_BYTES && (16..32).contains(&stats.entries), "{stats:?}");
}

#[tokio::test]
async fn entry_may_fill_most_of_the_cache_on_any_number_of_cores() {
    for (max_bytes, value_bytes) in [(MAX_BYTES, 900 << 10), (16 << 20, 14 << 20), (256 << 20, 16 << 20)] {
        let mock = MockKv::new(MockRules { max_value: value_bytes, ..MockRules::default() });
        let near = NearCache::new(mock, max_bytes, Duration::MAX);
        let cached = near.open_bucket("b").unwrap().level(Level::One);
        cached.put("k", vec![0; value_bytes]).await.unwrap();
        read(&cached).await;
        assert_eq!(near.stats().entries, 1, "{value_bytes} of {max_bytes} bytes");
    }
}

#[tokio::test]
async fn entry_expires_with_its_value() {
    let _cpu = crate::support::cpu::shared().await;
    let nodes = crate::support::embedded::cluster(1).await;
    let near = NearCache::new(nodes[0].clone(), MAX_BYTES, Duration::MAX);
    let cached = near.open_bucket("b").unwrap().level(Level::One).timeout(STALENESS);
    cached.ttl(5 * LATENCY).put("k", "brief").await.unwrap();
    let expiry = async {
        while read(&cached).await == "brief" {
            sleep(LATENCY).await;
        }
    };
    timeout(Duration::from_secs(60), expiry).await.unwrap();
    crate::support::embedded::stop(nodes).await;
}
