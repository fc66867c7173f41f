//! A node's counters and limits for all buckets.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use arc_swap::ArcSwap;

use super::counters::{Counted, Counters, Verdict};
use super::hot::{HotRow, HotSpots, Sample, slot_of, window_start};
use super::limits::{Admitted, BucketLimits, Limited, Limiter, Queue, Quota};
use super::{Effect, Request, Target};
use crate::kv::Error;
use crate::platform::env::Env;
use crate::platform::metrics::{Metrics, RequestTotals, StoreMetrics};
use crate::platform::request::Client;
use crate::platform::transport::Hello;
use crate::protocol::causality::TokenKeys;
use crate::protocol::pacing::LogLimiter;
use crate::protocol::quorum::{ReplicaDescription, Role};
use crate::protocol::ring::Layout;
use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{Bucket, Mono, StoreId};

/// Maximum number of unconfigured buckets with counters of their own. One loses them after an idle minute.
const MAX_UNCONFIGURED: usize = 1024;

#[derive(Clone, Default)]
struct Entry {
    counters: Arc<Counters>,
    is_configured: bool,
    delimiter: Option<u8>,
    limits: BucketLimits,
}

#[derive(Clone, Default)]
struct Table {
    buckets: BTreeMap<Bucket, Entry>,
    unconfigured: usize,
}

pub(crate) struct Meter {
    pub(super) env: Env,
    pub(super) metrics: Arc<Metrics>,
    pub(super) me: Arc<Hello>,
    pub(super) slow_threshold: Box<dyn Fn() -> Duration + Send + Sync>,
    pub(super) slow_log: LogLimiter,
    /// The keys with which the log derives key IDs, once the node is in a cluster.
    pub(crate) token_keys: Arc<Mutex<Option<Arc<TokenKeys>>>>,
    /// Whether the log shows keys in plain text (`node.log.keys`).
    pub(crate) logs_keys: AtomicBool,
    table: ArcSwap<Table>,
    /// The counters of the buckets that the table has no room for.
    others: Counters,
    /// Whether any bucket has a limit.
    has_limits: AtomicBool,
    limiter: Limiter,
    hot: HotSpots,
    layout: Mutex<Option<Layout>>,
    started: Mono,
    /// The slot in which idle buckets were last dropped.
    swept: Mutex<u64>,
}

impl Meter {
    pub(crate) fn new(
        env: &Env,
        metrics: &Arc<Metrics>,
        me: Arc<Hello>,
        slow_threshold: impl Fn() -> Duration + Send + Sync + 'static,
    ) -> Self {
        let hot = HotSpots::default();
        let started = env.clock.now();
        hot.advance(started);
        Self {
            env: env.clone(),
            metrics: Arc::clone(metrics),
            me,
            slow_threshold: Box::new(slow_threshold),
            slow_log: LogLimiter::default(),
            token_keys: Arc::default(),
            logs_keys: AtomicBool::new(false),
            table: ArcSwap::default(),
            others: Counters::default(),
            has_limits: AtomicBool::new(false),
            limiter: Limiter::default(),
            hot,
            layout: Mutex::default(),
            started,
            swept: Mutex::default(),
        }
    }

    /// Returns `false` if [`Self::admit`] would admit any request of this client.
    pub(crate) fn may_refuse(&self, client: &Client) -> bool {
        self.has_limits.load(Relaxed) || client.token.as_ref().is_some_and(|token| token.max_rate.is_some())
    }

    /// Returns whether a `max_rate` applies to a client's reads of a bucket.
    pub(crate) fn is_limited(&self, client: &Client, bucket: &Bucket) -> bool {
        let has_rate = || self.table.load().buckets.get(bucket).is_some_and(|entry| entry.limits.max_rate.is_some());
        client.token.as_ref().is_some_and(|token| token.max_rate.is_some())
            || self.has_limits.load(Relaxed) && has_rate()
    }

    /// Checks the limits of a request, and counts it if it is refused.
    pub(crate) fn admit(&self, client: &Client, request: &Request) -> Result<(), Error> {
        if !self.may_refuse(client) {
            return Ok(());
        }
        let table = self.table.load();
        let limits = table.buckets.get(&request.bucket).map_or(const { &BucketLimits::NONE }, |entry| &entry.limits);
        let mut checks = limits.checks(client, &request.bucket, request.effect).into_iter().flatten();
        let admitted = checks.try_for_each(|rate| self.limiter.take(rate?, self.env.clock.now()));
        admitted.inspect_err(|_| self.record(client, request, Verdict::Limited, 0, None))
    }

    /// Like [`Self::admit`], but waits for a `max_rate` until `timeout` completes.
    pub(crate) async fn admit_or_wait(
        &self,
        client: &Client,
        request: &Request,
        queue: Queue,
        timeout: impl Future<Output = ()>,
    ) -> Result<Admitted, Error> {
        let limits = self.table.load().buckets.get(&request.bucket).map(|entry| entry.limits.clone());
        let limits = limits.unwrap_or_default();
        let count_refusal = |_: &Error| self.record(client, request, Verdict::Limited, 0, None);
        let mut timeout = std::pin::pin!(timeout);
        let mut admitted = Admitted::AtOnce;
        for check in limits.checks(client, &request.bucket, request.effect) {
            let Some(rate) = check.transpose().inspect_err(count_refusal)? else { continue };
            let taken = tokio::select! {
                biased;
                taken = self.limiter.take_in_order(rate, queue, &*self.env.clock) => Ok(taken),
                () = &mut timeout => Err(rate.error(Duration::ZERO)),
            };
            admitted = admitted.max(taken.inspect_err(count_refusal)?);
        }
        if admitted == Admitted::AfterWait {
            self.table.load().buckets.get(&request.bucket).map_or(&self.others, |entry| &entry.counters).add_delayed();
        }
        Ok(admitted)
    }

    /// Returns the `max_bytes` that a bucket has reached.
    pub(crate) fn reached_quota(&self, bucket: &Bucket) -> Option<Quota> {
        if !self.has_limits.load(Relaxed) {
            return None;
        }
        self.table.load().buckets.get(bucket)?.limits.reached.clone()
    }

    /// Counts a request whose response had `received` bytes.
    pub(super) fn record(
        &self,
        client: &Client,
        request: &Request,
        verdict: Verdict,
        received: usize,
        took_us: Option<u64>,
    ) {
        let bucket = &request.bucket;
        let bytes = (request.sent + received) as u64;
        self.count(bucket, &Counted { requests: 1, effect: request.effect, verdict, bytes, took_us });
        if let Some(weight) = self.hot.draw(bytes) {
            let group = if let Target::Group(group) = &request.target { Some(&group[..]) } else { None };
            let sample = Sample { weight, bytes, bucket, delimiter: self.delimiter(bucket), client };
            self.hot.record(&sample, request.target.keys(), group);
        }
    }

    /// Samples a hit in this node's cache, for the current client. [`Self::count_hits`] must count it too.
    #[inline]
    pub(crate) fn sample_hit(&self, bucket: &Bucket, key: &[u8], bytes: u64) {
        if let Some(weight) = self.hot.draw(bytes) {
            self.hot.record(
                &Sample { weight, bytes, bucket, delimiter: None, client: &Client::current() },
                &[key],
                None,
            );
        }
    }

    /// Counts hits in this node's cache. They are too fast to be worth timing.
    pub(crate) fn count_hits(&self, bucket: &Bucket, requests: u64, bytes: u64) {
        self.count(
            bucket,
            &Counted { requests, effect: Effect::Read, verdict: Verdict::Served, bytes, took_us: Some(0) },
        );
    }

    fn count(&self, bucket: &Bucket, counted: &Counted) {
        let table = self.table.load();
        match table.buckets.get(bucket) {
            Some(entry) => entry.counters.add(counted),
            None if table.unconfigured >= MAX_UNCONFIGURED => self.others.add(counted),
            None => {
                self.update_table(|buckets| {
                    buckets.entry(bucket.clone()).or_default();
                });
                let table = self.table.load();
                table.buckets.get(bucket).map_or(&self.others, |entry| &entry.counters).add(counted);
            }
        }
    }

    pub(crate) fn delimiter(&self, bucket: &Bucket) -> Option<u8> {
        self.table.load().buckets.get(bucket)?.delimiter
    }

    fn update_table(&self, change: impl Fn(&mut BTreeMap<Bucket, Entry>)) {
        self.table.rcu(|table| {
            let mut buckets = table.buckets.clone();
            change(&mut buckets);
            Table { unconfigured: buckets.values().filter(|entry| !entry.is_configured).count(), buckets }
        });
    }

    /// Adopts a layout, and the limits of its configured buckets.
    pub(crate) fn configure(&self, layout: &Layout, limits: &BTreeMap<Bucket, BucketLimits>) {
        *self.layout.lock() = Some(layout.clone());
        self.update_table(|buckets| {
            for entry in buckets.values_mut() {
                *entry = Entry { counters: Arc::clone(&entry.counters), ..Entry::default() };
            }
            for (bucket, limits) in limits {
                let entry = buckets.entry(bucket.clone()).or_default();
                entry.is_configured = true;
                entry.delimiter = layout.settings(bucket).delimiter().map(|delimiter| delimiter.byte());
                entry.limits = limits.clone();
            }
        });
        self.has_limits.store(limits.values().any(|limits| *limits != BucketLimits::NONE), Relaxed);
    }

    /// Adjusts each rate to the demand on the other nodes, and returns the demand on this one.
    pub(crate) fn rebalance(&self, others: impl Fn(Limited, &str) -> Vec<f64>) -> Vec<(Limited, String, f64)> {
        self.limiter.rebalance(self.env.clock.now(), others)
    }

    /// Moves the latest counts into the window and the metrics. Call it a few times a second.
    pub(crate) fn collect(&self) {
        let now = self.env.clock.now();
        let table = self.table.load_full();
        self.hot.advance(now);
        let named = table.buckets.iter().map(|(bucket, entry)| (bucket.as_str(), &*entry.counters));
        for (label, counters) in named.chain([(StoreMetrics::OTHERS, &self.others)]) {
            counters.collect(now).inspect(|new| self.metrics.buckets.add(label, new));
        }
        let is_idle = |entry: &Entry| !entry.is_configured && entry.counters.recent(now).is_none();
        if std::mem::replace(&mut *self.swept.lock(), slot_of(now)) != slot_of(now) {
            let idle: Vec<_> = table.buckets.iter().filter(|(_, entry)| is_idle(entry)).collect();
            if !idle.is_empty() {
                self.update_table(|buckets| idle.iter().for_each(|(bucket, _)| drop(buckets.remove(*bucket))));
            }
        }
    }

    /// Returns the time that the window covers, and the totals of each bucket that had requests in it.
    pub(crate) fn recent_requests(&self) -> (Duration, BTreeMap<String, RequestTotals>) {
        self.collect();
        let now = self.env.clock.now();
        let table = self.table.load_full();
        let named = table.buckets.iter().map(|(bucket, entry)| (bucket.as_str(), &*entry.counters));
        let all = named.chain([(StoreMetrics::OTHERS, &self.others)]);
        let recent = all.filter_map(|(label, counters)| Some((label.to_owned(), counters.recent(now)?)));
        (now.since(window_start(now).max(self.started)), recent.collect())
    }

    /// Returns this node's heaviest keys, groups and clients, in one bucket or in all.
    pub(crate) fn hot_rows(&self, only: Option<&str>, limit: usize) -> Vec<HotRow> {
        self.hot.advance(self.env.clock.now());
        self.hot.rows(only, limit)
    }

    pub(super) fn describe(&self, store: StoreId) -> ReplicaDescription {
        let layout = self.layout.lock();
        let member = layout.as_ref().and_then(|layout| Some(layout.member(layout.member_by_store(store)?)));
        let (node, zone) =
            member.map_or((store.to_string(), String::new()), |own| (own.name.clone(), own.zone.clone()));
        ReplicaDescription { node, zone, role: Role::Owner }
    }
}
