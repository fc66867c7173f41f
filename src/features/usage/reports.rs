//! Collects statistics and rankings from all members, when an operator asks.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use super::Usage;
use super::messages::{Query, QueryReply, Share};
use crate::dynamo::peers::Caller;
use crate::kv::usage::{BucketStatistics, Dimension, HotEntry, HotLists, HotRow, HotView, WINDOW};
use crate::kv::wire::to_base64;
use crate::platform::env::join::join_all;
use crate::platform::metrics::RequestTotals;
use crate::protocol::types::Bucket;

/// Number of rows that a node reports for each dimension and measure.
const HOT_ROWS: usize = 128;
/// Number of buckets whose size a node reports. It reports the largest.
const MAX_SIZES: usize = 10_000;

/// A member's answer to a query.
enum Answer {
    Reply(QueryReply),
    Silent,
    Down,
}

/// The answers of all members, by name.
struct Answers(Vec<(String, Answer)>);

impl Answers {
    fn replies(&self) -> impl Iterator<Item = &QueryReply> {
        self.0.iter().filter_map(|(_, answer)| if let Answer::Reply(reply) = answer { Some(reply) } else { None })
    }

    fn members(&self, select: impl Fn(&Answer) -> bool) -> Vec<String> {
        self.0.iter().filter(|(_, answer)| select(answer)).map(|(name, _)| name.clone()).collect()
    }

    /// Returns the mean time that the replies cover. Their slots begin at different times.
    fn seconds(&self) -> u64 {
        let sum: u64 = self.replies().map(|reply| reply.window_ms).sum();
        (sum / self.replies().count().max(1) as u64).div_ceil(1000).clamp(1, WINDOW.as_secs())
    }

    fn requests(&self) -> BTreeMap<&str, RequestTotals> {
        let mut sums = BTreeMap::<&str, RequestTotals>::new();
        for (bucket, totals) in self.replies().flat_map(|reply| &reply.requests) {
            sums.entry(bucket).or_default().add(totals);
        }
        sums
    }
}

impl Usage {
    pub(super) async fn serve_query(self: Arc<Self>, _: Caller, query: Query) -> QueryReply {
        self.answer(&query).await
    }

    async fn answer(&self, query: &Query) -> QueryReply {
        let only = query.only_bucket.as_deref();
        let (window, mut requests) = self.meter.recent_requests();
        requests.retain(|bucket, _| only.is_none_or(|only| only == bucket));
        let mut reply = QueryReply { window_ms: window.as_millis() as u64, requests, ..QueryReply::default() };
        if query.with_hot_rows {
            reply.hot_rows = self.meter.hot_rows(only, HOT_ROWS);
        }
        if query.with_sizes {
            let stores = self.measure_stores(|_| true);
            reply.is_counting = stores.is_counting;
            let mut shares: Vec<_> = stores.buckets.into_iter().map(|(bucket, size)| (bucket, size.share)).collect();
            for (bucket, size) in self.cache.measure().await {
                let own = size.as_first_owner;
                shares.push((bucket, Share { keys: own.keys as f64, bytes: own.bytes as f64 }));
            }
            shares.sort_by_key(|(_, share)| Reverse(share.bytes as u64));
            reply.shares =
                shares.into_iter().take(MAX_SIZES).map(|(bucket, share)| (bucket.to_string(), share)).collect();
        }
        reply
    }

    async fn ask_members(&self, query: &Query, timeout: Duration) -> Answers {
        let peers = &self.node.peers;
        let layout = self.node.layout_manager.newest();
        let members = layout.iter().flat_map(|layout| layout.members());
        let answers = members.map(|member| async move {
            let answer = if member.store == peers.hello().store {
                Answer::Reply(self.answer(query).await)
            } else if peers.up().is_up(member.store) {
                peers.call(member.store, query, timeout).await.map_or(Answer::Silent, Answer::Reply)
            } else {
                Answer::Down
            };
            (member.name.clone(), answer)
        });
        Answers(join_all(answers.collect::<Vec<_>>()).await)
    }

    /// Returns the statistics by bucket, and the members that are up and whose figures are missing or partial.
    pub(crate) async fn statistics(&self, timeout: Duration) -> (BTreeMap<String, BucketStatistics>, Vec<String>) {
        let answers = self.ask_members(&Query { with_sizes: true, ..Query::default() }, timeout).await;
        let mut sizes = BTreeMap::<&str, Share>::new();
        for (bucket, share) in answers.replies().flat_map(|reply| &reply.shares) {
            let size = sizes.entry(bucket).or_default();
            size.keys += share.keys;
            size.bytes += share.bytes;
        }
        let requests = answers.requests();
        let seconds = answers.seconds();
        let statistics = sizes.keys().chain(requests.keys()).map(|bucket| {
            let size = sizes.get(bucket).copied().unwrap_or_default();
            let totals = requests.get(bucket).cloned().unwrap_or_default();
            let quantile = |quantile| totals.latency_quantile(quantile).map(|time| time.as_micros() as u64);
            let statistics = BucketStatistics {
                keys: size.keys.round() as u64,
                bytes: size.bytes.round() as u64,
                seconds,
                reads: totals.reads,
                writes: totals.writes,
                errors: totals.errors,
                limited: totals.limited,
                p50_us: quantile(0.5),
                p99_us: quantile(0.99),
            };
            ((*bucket).to_owned(), statistics)
        });
        let partial = answers.members(|answer| match answer {
            Answer::Reply(reply) => reply.is_counting,
            Answer::Silent => true,
            Answer::Down => false,
        });
        (statistics.collect(), partial)
    }

    /// Returns rankings of one bucket or of all, which are not yet filtered by the caller's rights or cut to length.
    pub(crate) async fn hot(&self, only: Option<&Bucket>, timeout: Duration) -> HotView {
        let query = Query { only_bucket: only.map(Bucket::to_string), with_hot_rows: true, with_sizes: false };
        let answers = self.ask_members(&query, timeout).await;
        let mut lists = HotLists::default();
        let rows = HotRow::merge(answers.replies().flat_map(|reply| reply.hot_rows.clone()), usize::MAX);
        for row in rows.into_iter().filter(HotRow::is_significant) {
            match row.dimension() {
                Dimension::Key => lists.keys.push(key_entry(row)),
                Dimension::Group => lists.groups.push(key_entry(row)),
                Dimension::Client => lists.clients.push(client_entry(&row)),
            }
        }
        for (bucket, totals) in answers.requests() {
            let requests = totals.requests();
            let bytes = totals.bytes;
            lists.buckets.push(HotEntry { bucket: Some(bucket.to_owned()), requests, bytes, ..HotEntry::default() });
        }
        HotView {
            seconds: answers.seconds(),
            by_requests: lists.clone(),
            by_bytes: lists,
            incomplete: answers.members(|answer| !matches!(answer, Answer::Reply(_))),
            ..HotView::default()
        }
    }
}

fn key_entry(HotRow { bucket, name, requests, bytes, .. }: HotRow) -> HotEntry {
    let key = String::from_utf8(name.to_vec()).ok();
    HotEntry { bucket: Some(bucket), key, key_b64: Some(to_base64(&name)), requests, bytes, ..HotEntry::default() }
}

fn client_entry(row: &HotRow) -> HotEntry {
    let mut parts = row.name.splitn(2, |byte| *byte == b' ').map(|part| Some(part).filter(|part| !part.is_empty()));
    let token = parts.next().flatten().map(|token| String::from_utf8_lossy(token).into_owned());
    let address = parts.next().flatten().and_then(|octets| {
        let v4 = <[u8; 4]>::try_from(octets).map(IpAddr::from);
        Some(v4.or_else(|_| <[u8; 16]>::try_from(octets).map(IpAddr::from)).ok()?.to_string())
    });
    HotEntry { token, address, requests: row.requests, bytes: row.bytes, ..HotEntry::default() }
}
