//! Metrics by bucket. The set of buckets changes, so they are encoded from plain numbers at each scrape.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, MetricEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Registry;

use super::StoreMetrics;
use super::read_samples::{ReadSample, SampleHistory};
use crate::protocol::types::Mono;
use crate::protocol::types::sync::Mutex;

/// Number of latency classes. The first ends at [`FASTEST_US`], each later one at twice the one before, and the last never.
pub(crate) const LATENCY_CLASSES: usize = 20;
const FASTEST_US: u64 = 100;

/// Counts of the requests to one bucket. They are also part of a peer message.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct RequestTotals {
    #[prost(uint64, tag = "1")]
    pub(crate) reads: u64,
    #[prost(uint64, tag = "2")]
    pub(crate) writes: u64,
    /// The reads and writes that failed.
    #[prost(uint64, tag = "3")]
    pub(crate) errors: u64,
    /// The reads and writes that `max_rate` or `max_bytes` refused or delayed. They are no errors.
    #[prost(uint64, tag = "4")]
    pub(crate) limited: u64,
    /// Bytes of the keys and values in requests and responses.
    #[prost(uint64, tag = "5")]
    pub(crate) bytes: u64,
    #[prost(uint64, tag = "6")]
    pub(crate) latency_sum_us: u64,
    /// The requests in each latency class.
    #[prost(uint64, repeated, tag = "7")]
    pub(crate) latencies: Vec<u64>,
}

impl RequestTotals {
    pub(crate) fn latency_class(took_us: u64) -> usize {
        let bits = u64::BITS - (took_us.saturating_sub(1) / FASTEST_US).leading_zeros();
        (bits as usize).min(LATENCY_CLASSES - 1)
    }

    pub(crate) const fn requests(&self) -> u64 {
        self.reads + self.writes
    }

    pub(crate) fn add(&mut self, other: &Self) {
        self.reads += other.reads;
        self.writes += other.writes;
        self.errors += other.errors;
        self.limited += other.limited;
        self.bytes += other.bytes;
        self.latency_sum_us += other.latency_sum_us;
        self.latencies.resize(LATENCY_CLASSES, 0);
        self.latencies.iter_mut().zip(&other.latencies).for_each(|(own, more)| *own += more);
    }

    /// Estimates a quantile of the latencies, by interpolation within its class.
    #[cfg_attr(not(feature = "http"), allow(dead_code, reason = "only the listeners report it"))]
    pub(crate) fn latency_quantile(&self, quantile: f64) -> Option<Duration> {
        let mut rank = quantile * self.latencies.iter().sum::<u64>() as f64;
        for (class, count) in self.latencies.iter().enumerate().filter(|(_, count)| **count > 0) {
            if rank <= *count as f64 {
                let end = Duration::from_micros(FASTEST_US << class);
                let start = if class == 0 { Duration::ZERO } else { end / 2 };
                return Some(start + (end - start).mul_f64(rank / *count as f64));
            }
            rank -= *count as f64;
        }
        None
    }

    /// Returns the histogram's buckets, each of two latency classes.
    fn histogram(&self) -> Vec<(f64, u64)> {
        let count = |class: usize| self.latencies.get(class).copied().unwrap_or(0);
        let bound = |class: usize| {
            if class == LATENCY_CLASSES - 1 { f64::INFINITY } else { (FASTEST_US << class) as f64 / 1e6 }
        };
        (1..LATENCY_CLASSES).step_by(2).map(|class| (bound(class), count(class - 1) + count(class))).collect()
    }
}

/// The values of the series with one `bucket` label.
#[derive(Debug, Default)]
pub(crate) struct BucketSeries {
    pub(crate) requests: RequestTotals,
    /// For `GET /admin/staleness`.
    pub(crate) samples: SampleHistory,
    pub(crate) keys: u64,
    /// The bucket's size in the cluster as a share of its `max_bytes`, or zero without one.
    pub(crate) quota_used: f64,
}

type SeriesByLabel = BTreeMap<String, BucketSeries>;

#[derive(Clone, Debug)]
pub(crate) struct BucketMetrics(Arc<Mutex<SeriesByLabel>>);

impl BucketMetrics {
    /// Maximum number of buckets with series of their own.
    pub(crate) const MAX_NAMED: usize = 100;

    pub(super) fn new(registry: &mut Registry) -> Self {
        let this = Self(Arc::new(Mutex::new([(StoreMetrics::OTHERS.to_owned(), BucketSeries::default())].into())));
        registry.register_collector(Box::new(this.clone()));
        this
    }

    pub(crate) fn series(&self) -> MutexGuard<'_, SeriesByLabel> {
        self.0.lock()
    }

    pub(crate) fn add(&self, bucket: &str, requests: &RequestTotals) {
        self.update(bucket, |series| series.requests.add(requests));
    }

    pub(crate) fn add_sample(&self, bucket: &str, sample: ReadSample, now: Mono) {
        self.update(bucket, |series| series.samples.add(sample, now));
    }

    /// Changes a bucket's series, or those of the other buckets if too many have their own.
    fn update(&self, bucket: &str, change: impl FnOnce(&mut BucketSeries)) {
        let mut series = self.series();
        let is_named = series.len() <= Self::MAX_NAMED || series.contains_key(bucket);
        let label = if is_named { bucket } else { StoreMetrics::OTHERS };
        change(series.entry(label.to_owned()).or_default());
    }
}

type Encode = fn(&BucketSeries, MetricEncoder<'_>) -> fmt::Result;

fn counter(total: u64, mut encoder: MetricEncoder<'_>) -> fmt::Result {
    encoder.encode_counter::<NoLabelSet, u64, u64>(&total, None)
}

const FAMILIES: [(&str, &str, MetricType, Encode); 8] = [
    ("bucket_reads", "Reads that clients sent to this node, by bucket.", MetricType::Counter, |series, encoder| {
        counter(series.requests.reads, encoder)
    }),
    ("bucket_writes", "Writes that clients sent to this node, by bucket.", MetricType::Counter, |series, encoder| {
        counter(series.requests.writes, encoder)
    }),
    (
        "bucket_errors",
        "Reads and writes that failed, by bucket. A missing key, a failed condition and a limit are no errors.",
        MetricType::Counter,
        |series, encoder| counter(series.requests.errors, encoder),
    ),
    (
        "bucket_limited",
        "Reads and writes that `max_rate` or `max_bytes` refused or delayed, by bucket.",
        MetricType::Counter,
        |series, encoder| counter(series.requests.limited, encoder),
    ),
    (
        "bucket_traffic_bytes",
        "Bytes of the keys and values in requests and responses, by bucket.",
        MetricType::Counter,
        |series, encoder| counter(series.requests.bytes, encoder),
    ),
    (
        "bucket_request_duration_seconds",
        "Latency of reads and writes, by bucket. Those that wait for a change are left out.",
        MetricType::Histogram,
        |BucketSeries { requests, .. }, mut encoder| {
            let sum = requests.latency_sum_us as f64 / 1e6;
            let count = requests.latencies.iter().sum();
            encoder.encode_histogram::<NoLabelSet>(sum, count, &requests.histogram(), None)
        },
    ),
    ("bucket_keys", "Keys with a value on this node, by bucket.", MetricType::Gauge, |series, mut encoder| {
        encoder.encode_gauge(&i64::try_from(series.keys).unwrap_or(i64::MAX))
    }),
    (
        "bucket_quota_used_ratio",
        "A bucket's size in the cluster as a share of its `max_bytes`, or 0 without one.",
        MetricType::Gauge,
        |series, mut encoder| encoder.encode_gauge(&series.quota_used),
    ),
];

impl Collector for BucketMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let all = self.series();
        for (name, help, kind, encode) in FAMILIES {
            let mut family = encoder.encode_descriptor(name, help, None, kind)?;
            for (bucket, series) in &*all {
                encode(series, family.encode_family(&[("bucket", bucket.as_str())])?)?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn histogram_ends_with_the_bucket_that_prometheus_needs_for_quantiles() {
        let mut registry = Registry::default();
        let mut latencies = vec![0; LATENCY_CLASSES];
        latencies[0] = 2;
        latencies[LATENCY_CLASSES - 1] = 1;
        BucketMetrics::new(&mut registry).add("carts", &RequestTotals { latencies, ..RequestTotals::default() });
        let mut text = String::new();
        prometheus_client::encoding::text::encode(&mut text, &registry).unwrap();
        let is_last = |line: &str| line.contains(r#"le="+Inf""#) && line.contains("carts") && line.ends_with(" 3");
        assert!(text.lines().any(is_last), "{text}");
    }

    #[test]
    fn quantile_lies_in_the_class_of_the_true_one() {
        assert_eq!([0, 100, 101, 200, 201, u64::MAX].map(RequestTotals::latency_class), [0, 0, 1, 1, 2, 19]);
        let mut totals = RequestTotals { latencies: vec![0; LATENCY_CLASSES], ..RequestTotals::default() };
        assert_eq!(totals.latency_quantile(0.99), None);
        totals.latencies[RequestTotals::latency_class(300)] = 90;
        totals.latencies[RequestTotals::latency_class(1_200_000)] = 10;
        assert!((200..=400).contains(&totals.latency_quantile(0.5).unwrap().as_micros()));
        assert!((819..=1639).contains(&totals.latency_quantile(0.99).unwrap().as_millis()));
    }
}
