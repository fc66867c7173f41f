//! An application that uses every kind of bucket through the ready pods, and checks each result.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use quorate::changes::ChangeCursor;
use quorate::errors::ErrorReason;
use quorate::options::BucketOptions;
use quorate::{BucketHandle, ChangeOptions, HandleError, Kv as _, Level};

use super::REGIONS;
use crate::fleet::Checked;
use crate::fleet::harness::{Fleet, Instance};
use crate::harness::SECOND;

const REQUEST_INTERVAL: Duration = Duration::from_millis(200);
/// The cache keys that are loaded and never written.
const PAGES: u64 = 50;
const MIN_HIT_RATE: f64 = 0.9;
const SESSION_TTL: Duration = Duration::from_secs(3);
/// Time by which the guides allow a value to outlive its expiry or a write, in microseconds.
const SLACK: u64 = 2_000_000;

/// A client that sends one request at a time. Each region has one of every kind.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Kind {
    Store,
    CacheFill,
    CacheWrite,
    Session,
    Counter,
    Map,
    Lock,
    Feed,
}

const KINDS: [Kind; 8] =
    [Kind::Store, Kind::CacheFill, Kind::CacheWrite, Kind::Session, Kind::Counter, Kind::Map, Kind::Lock, Kind::Feed];

#[derive(Default)]
struct Log {
    has_fault: bool,
    /// The clients that have succeeded in this step.
    succeeded: BTreeSet<(Kind, &'static str)>,
    failures: Vec<String>,
    wrong_results: Vec<String>,
    hits: u32,
    misses: u32,
    /// The time until which the lock's latest holder may use it.
    locked_until: u64,
}

/// The running clients. Clones share them.
#[derive(Clone)]
pub(super) struct Application {
    fleet: Fleet,
    log: Arc<Mutex<Log>>,
}

impl Application {
    pub(super) async fn start(fleet: &Fleet) -> Checked<Self> {
        let in_region = |options: BucketOptions| options.level(Level::LocalQuorum);
        for (name, options) in [
            ("store", in_region(BucketOptions::siblings()).changes(true)),
            ("sessions", in_region(BucketOptions::siblings()).ttl(SESSION_TTL)),
            ("counters", in_region(BucketOptions::counter())),
            ("maps", in_region(BucketOptions::map())),
            ("locks", BucketOptions::linearizable()),
        ] {
            open(&fleet.instances()[0], name)
                .ensure(options.into())
                .await
                .map_err(|error| format!("{name}: {error}"))?;
        }
        fleet.time.sleep(2 * SECOND).await;
        fleet.settle().await?;

        let application = Self { fleet: fleet.clone(), log: Arc::default() };
        for (kind, region) in KINDS.into_iter().flat_map(|kind| REGIONS.map(|region| (kind, region))) {
            let client = Client {
                application: application.clone(),
                kind,
                region,
                round: 0,
                keys: BTreeMap::new(),
                cursor: None,
            };
            fleet.tasks.spawn(Box::pin(client.run()));
        }
        application.fill_caches().await?;
        Ok(application)
    }

    fn log(&self) -> MutexGuard<'_, Log> {
        self.log.lock().unwrap()
    }

    pub(super) fn begin_step(&self, has_fault: bool) {
        let mut log = self.log();
        let wrong_results = std::mem::take(&mut log.wrong_results);
        *log = Log { has_fault, wrong_results, locked_until: log.locked_until, ..Log::default() };
    }

    /// Checks the results since the step began, and that every client works again.
    pub(super) async fn end_step(&self) -> Checked {
        {
            let mut log = self.log();
            ensure!(log.wrong_results.is_empty(), "wrong result: {}", log.wrong_results[0]);
            if !log.has_fault {
                ensure!(log.failures.is_empty(), "{} requests failed, first {}", log.failures.len(), log.failures[0]);
                let hit_rate = f64::from(log.hits) / f64::from(log.hits + log.misses);
                ensure!(hit_rate >= MIN_HIT_RATE, "{} hits and {} misses", log.hits, log.misses);
            }
            log.succeeded.clear();
        }

        let all = KINDS.len() * REGIONS.len();
        let working = self.fleet.until("every client succeeds", || self.log().succeeded.len() == all).await;
        working.map_err(|failure| format!("{failure}; the last failure was {:?}", self.log().failures.last()))?;
        if self.log().has_fault { self.fill_caches().await } else { Ok(()) }
    }

    async fn fill_caches(&self) -> Checked {
        for region in REGIONS {
            let pod = self.choose_pod(region).ok_or("no pod is ready")?;
            for page in 0..PAGES {
                load_page(&pod, page).await.map_err(|error| error.to_string())?;
            }
        }
        Ok(())
    }

    fn choose_pod(&self, region: &str) -> Option<Instance> {
        let mut pods = self.fleet.instances();
        pods.retain(|pod| pod.region == region && pod.is_active() && pod.is_ready());
        pods.get(self.fleet.entropy.below(pods.len().max(1) as u64) as usize).cloned()
    }
}

fn open(pod: &Instance, bucket: &str) -> BucketHandle {
    pod.node.open_bucket(bucket).unwrap().timeout(2 * SECOND)
}

/// Returns whether the page was in the cache.
async fn load_page(pod: &Instance, page: u64) -> Result<bool, HandleError> {
    let mut is_hit = true;
    let loader = async {
        is_hit = false;
        Ok::<_, Infallible>(Some("page".into()))
    };
    Box::pin(pod.cache.get_or_load(&format!("page-{page}"), loader)).await?;
    Ok(is_hit)
}

/// The values that one of a client's keys may have. Only that client writes it, and its values only grow.
#[derive(Clone, Copy, Default)]
struct Bounds {
    acknowledged: i64,
    attempted: i64,
    /// The time of the last attempt.
    written_at: u64,
}

struct Client {
    application: Application,
    kind: Kind,
    region: &'static str,
    round: u64,
    keys: BTreeMap<String, Bounds>,
    cursor: Option<ChangeCursor>,
}

impl Client {
    async fn run(mut self) {
        let application = self.application.clone();
        loop {
            application.fleet.time.sleep(REQUEST_INTERVAL).await;
            self.round += 1;
            let Some(pod) = application.choose_pod(self.region) else {
                application.log().failures.push(format!("no pod in {} is ready", self.region));
                continue;
            };

            pod.in_flight.fetch_add(1, Ordering::Relaxed);
            let result = pod.crashed.run_until_cancelled(Box::pin(self.send(&pod))).await;
            pod.in_flight.fetch_sub(1, Ordering::Relaxed);

            match result {
                Some(Ok(())) => drop(application.log().succeeded.insert((self.kind, self.region))),
                Some(Err(error)) => application.log().failures.push(self.describe(&pod, &error.to_string())),
                None => {}
            }
        }
    }

    fn now(&self) -> u64 {
        self.application.fleet.time.now()
    }

    fn describe(&self, pod: &Instance, what: &str) -> String {
        format!("{:?} through {} at {} us: {what}", self.kind, pod.address, self.now())
    }

    fn expect(&self, pod: &Instance, holds: bool, what: impl FnOnce() -> String) {
        if !holds {
            self.application.log().wrong_results.push(self.describe(pod, &what()));
        }
    }

    async fn send(&mut self, pod: &Instance) -> Result<(), HandleError> {
        match self.kind {
            Kind::Store | Kind::CacheWrite | Kind::Session | Kind::Counter | Kind::Map => {
                self.read_and_write(pod).await
            }
            Kind::CacheFill => {
                let is_hit = load_page(pod, self.round % PAGES).await?;
                let mut log = self.application.log();
                *if is_hit { &mut log.hits } else { &mut log.misses } += 1;
                Ok(())
            }
            Kind::Lock => self.hold_lock(pod).await,
            Kind::Feed => self.follow_feed(pod).await,
        }
    }

    /// Checks one of twenty keys, and raises its value.
    async fn read_and_write(&mut self, pod: &Instance) -> Result<(), HandleError> {
        let key = format!("{}-{}", self.region, self.round % 20);
        let Bounds { acknowledged, attempted, written_at } = *self.keys.entry(key.clone()).or_default();
        let age = self.now() - written_at;
        let found = self.read(pod, &key).await?;

        let is_current = (acknowledged..=attempted).contains(&found.unwrap_or(0));
        let is_right = match self.kind {
            // Each side of a cut keeps serving its hits.
            Kind::CacheWrite => found.is_none() || is_current || self.application.log().has_fault,
            Kind::Session => found.is_none() || is_current && age < SESSION_TTL.as_micros() as u64 + SLACK,
            _ => is_current,
        };
        self.expect(pod, is_right, || format!("{key} is {found:?} after {age} us, not {acknowledged} to {attempted}"));

        let mut bounds = Bounds { acknowledged, attempted: attempted + 1, written_at: self.now() };
        self.keys.insert(key.clone(), bounds);
        self.write(pod, &key, bounds.attempted).await?;
        bounds.acknowledged =
            if matches!(self.kind, Kind::Counter | Kind::Map) { acknowledged + 1 } else { bounds.attempted };
        self.keys.insert(key, bounds);
        Ok(())
    }

    fn bucket(&self, pod: &Instance) -> BucketHandle {
        let name = match self.kind {
            Kind::CacheWrite => "cache",
            Kind::Session => "sessions",
            Kind::Counter => "counters",
            Kind::Map => "maps",
            _ => "store",
        };
        open(pod, name)
    }

    async fn read(&self, pod: &Instance, key: &str) -> Result<Option<i64>, HandleError> {
        let bucket = self.bucket(pod);
        Ok(match self.kind {
            Kind::Counter => bucket.counters().get(key).await?,
            Kind::Map => bucket.maps::<BTreeMap<String, i64>>().get("map").await?.and_then(|map| map.get(key).copied()),
            _ => bucket.json::<i64>().siblings(key).await?.into_iter().max(),
        })
    }

    async fn write(&self, pod: &Instance, key: &str, value: i64) -> Result<(), HandleError> {
        let bucket = self.bucket(pod);
        match self.kind {
            Kind::Counter => bucket.counters().increment(key, 1).await.map(drop),
            Kind::Map => bucket.maps::<BTreeMap<String, i64>>().increment_field("map", key, 1).await.map(drop),
            _ => bucket.json::<i64>().put(key, &value).await,
        }
    }

    async fn hold_lock(&self, pod: &Instance) -> Result<(), HandleError> {
        const WORK: Duration = Duration::from_millis(100);
        let Some(lock) = Box::pin(open(pod, "locks").try_lock("job", 5 * SECOND)).await? else { return Ok(()) };

        if lock.remaining() > WORK {
            let other_until =
                std::mem::replace(&mut self.application.log().locked_until, self.now() + WORK.as_micros() as u64);
            self.expect(pod, other_until <= self.now(), || {
                format!("another client has the lock until {other_until} us")
            });
            self.application.fleet.time.sleep(WORK).await;
        }
        Box::pin(lock.release()).await
    }

    async fn follow_feed(&mut self, pod: &Instance) -> Result<(), HandleError> {
        let options = ChangeOptions::default().with_cursor(self.cursor.clone());
        let page = pod.node.changes(quorate::Bucket::new("store")?, options).await;

        let has_expired = page.as_ref().is_err_and(|error| error.reason() == Some(ErrorReason::CursorExpired));
        self.expect(pod, !has_expired, || format!("{page:?}"));
        self.cursor = Some(page?.cursor);
        Ok(())
    }
}
