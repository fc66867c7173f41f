//! The busiest keys, groups and clients of the last minute on one node.
//!
//! The minute consists of slots, each with a [`Sketch`] per dimension. A slot counts its first requests exactly, and then
//! samples half as many whenever their number doubles, so that a busy node pays almost nothing per request.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;

use super::sketch::{Load, Sketch};
use crate::platform::request::Client;
use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{Bucket, MAX_KEY_LEN, Mono};

pub(crate) const WINDOW: Duration = Duration::from_secs(60);
const SLOT_US: u64 = 10_000_000;
/// Number of slots that are kept, including the current one.
pub(super) const SLOTS: u64 = WINDOW.as_micros() as u64 / SLOT_US;
/// Number of a slot's requests that are all counted.
const EXACT_REQUESTS: u64 = 512;
/// Size from which a request is sampled more often, in proportion to its bytes.
const LARGE_BYTES: u64 = 4096;

pub(super) const fn slot_of(now: Mono) -> u64 {
    now.0 / SLOT_US
}

/// Returns the time at which the oldest slot of the window began.
pub(super) const fn window_start(now: Mono) -> Mono {
    Mono(slot_of(now).saturating_sub(SLOTS - 1) * SLOT_US)
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, prost::Enumeration)]
#[repr(i32)]
pub(crate) enum Dimension {
    Key = 0,
    Group = 1,
    Client = 2,
}

impl Dimension {
    pub(crate) const ALL: [Self; 3] = [Self::Key, Self::Group, Self::Client];
}

/// The load on a key or group, or from a client. It is also part of a peer message.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct HotRow {
    #[prost(enumeration = "Dimension", tag = "1")]
    pub(crate) dimension: i32,
    /// Empty for a client.
    #[prost(string, tag = "2")]
    pub(crate) bucket: String,
    /// The key or group, or the client's token name, a space and the octets of its IP address.
    #[prost(bytes = "bytes", tag = "3")]
    pub(crate) name: Bytes,
    #[prost(uint64, tag = "4")]
    pub(crate) requests: u64,
    #[prost(uint64, tag = "5")]
    pub(crate) bytes: u64,
    #[prost(uint64, tag = "6")]
    pub(crate) samples: u64,
}

impl HotRow {
    /// Sums the rows with equal names, and keeps the first `limit` of each dimension by requests and by bytes.
    pub(crate) fn merge(rows: impl IntoIterator<Item = Self>, limit: usize) -> Vec<Self> {
        let mut sums = BTreeMap::<_, Load>::new();
        for Self { dimension, bucket, name, requests, bytes, samples } in rows {
            sums.entry((dimension, bucket, name)).or_default().add(Load { requests, bytes, samples });
        }
        let mut merged = Vec::new();
        for wanted in Dimension::ALL {
            let mut rows: Vec<_> = sums.iter().filter(|((dimension, ..), _)| *dimension == wanted as i32).collect();
            rows.sort_by_key(|(_, load)| Reverse(load.requests));
            let mut rest = rows.split_off(limit.min(rows.len()));
            rest.sort_by_key(|(_, load)| Reverse(load.bytes));
            rows.extend(rest.into_iter().take(limit));
            merged.extend(rows.into_iter().map(|((dimension, bucket, name), &Load { requests, bytes, samples })| {
                Self { dimension: *dimension, bucket: bucket.clone(), name: name.clone(), requests, bytes, samples }
            }));
        }
        merged
    }

    /// Returns `false` if the figures could come from a rare request that happened to be sampled.
    pub(crate) const fn is_significant(&self) -> bool {
        self.samples >= 3 || self.samples == self.requests
    }
}

/// A sampled request.
pub(super) struct Sample<'a> {
    /// The number of requests that it stands for.
    pub(super) weight: u64,
    pub(super) bytes: u64,
    pub(super) bucket: &'a Bucket,
    pub(super) delimiter: Option<u8>,
    pub(super) client: &'a Client,
}

#[derive(Default)]
struct Slot {
    number: u64,
    sketches: [Sketch; 3],
}

#[derive(Default)]
struct State {
    slots: VecDeque<Slot>,
    /// A buffer for names, which start with the bucket and a slash.
    name: Vec<u8>,
}

#[derive(Default)]
pub(super) struct HotSpots {
    /// The number of requests in the current slot.
    requests: AtomicU64,
    state: Mutex<State>,
}

impl HotSpots {
    /// Decides whether to sample a request, and returns its weight if so.
    #[inline]
    pub(super) fn draw(&self, bytes: u64) -> Option<u64> {
        let bits = |number: u64| u64::BITS - number.leading_zeros();
        let count = self.requests.fetch_add(1, Relaxed);
        let weight = 1 << bits(count / EXACT_REQUESTS).saturating_sub(bits(bytes / LARGE_BYTES));
        // A hash instead of every nth request, which could always miss a key that clients request in turn.
        let mixed = count.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let random = (mixed ^ mixed >> 32).wrapping_mul(0xd6e8_feb8_6659_fd93) >> 32;
        (random & (weight - 1) == 0).then_some(weight)
    }

    /// Records a request for some keys, or else for a whole `group`.
    pub(super) fn record(&self, sample: &Sample<'_>, keys: &[impl AsRef<[u8]>], group: Option<&[u8]>) {
        let State { slots, name } = &mut *self.state.lock();
        let Some(slot) = slots.back_mut() else { return };
        name.clear();
        name.extend_from_slice(sample.bucket.as_str().as_bytes());
        name.push(b'/');
        let prefix = name.len();

        let total = Load { requests: sample.weight, bytes: sample.weight.saturating_mul(sample.bytes), samples: 1 };
        let per_key = Load { bytes: total.bytes / keys.len().max(1) as u64, ..total };
        let mut add = |dimension: Dimension, own: &[u8], load| {
            name.truncate(prefix);
            // A refused command can name a longer one.
            name.extend_from_slice(&own[..own.len().min(MAX_KEY_LEN)]);
            slot.sketches[dimension as usize].add(name, load);
        };

        keys.iter().for_each(|key| add(Dimension::Key, key.as_ref(), per_key));
        if let Some(delimiter) = sample.delimiter {
            for key in keys.iter().map(AsRef::as_ref).chain(group) {
                add(Dimension::Group, key.split(|byte| *byte == delimiter).next().unwrap_or(key), per_key);
            }
        }

        name.truncate(prefix);
        name.extend_from_slice(sample.client.token.as_ref().map_or("", |token| &token.name).as_bytes());
        name.push(b' ');
        match sample.client.address.map(|address| address.ip().to_canonical()) {
            Some(IpAddr::V4(address)) => name.extend(address.octets()),
            Some(IpAddr::V6(address)) => name.extend(address.octets()),
            None => {}
        }
        slot.sketches[Dimension::Client as usize].add(name, total);
    }

    /// Starts a new slot if that is due, and drops those that have left the window.
    pub(super) fn advance(&self, now: Mono) {
        let slots = &mut self.state.lock().slots;
        let number = slot_of(now);
        if slots.back().is_none_or(|slot| slot.number < number) {
            slots.retain(|slot| slot.number + SLOTS > number);
            slots.push_back(Slot { number, ..Slot::default() });
            self.requests.store(0, Relaxed);
        }
    }

    /// Returns the heaviest rows, in one bucket or in all.
    pub(super) fn rows(&self, only: Option<&str>, limit: usize) -> Vec<HotRow> {
        let mut rows = Vec::new();
        for slot in &self.state.lock().slots {
            for (dimension, sketch) in Dimension::ALL.into_iter().zip(&slot.sketches) {
                for (name, Load { requests, bytes, samples }) in sketch.iter() {
                    let (bucket, name) = name.split_at(memchr::memchr(b'/', name).unwrap_or_default());
                    if only.is_none_or(|only| only.as_bytes() == bucket) {
                        let bucket = String::from_utf8_lossy(if dimension == Dimension::Client { &[] } else { bucket });
                        let name = Bytes::copy_from_slice(&name[1..]);
                        let dimension = dimension as i32;
                        rows.push(HotRow { dimension, bucket: bucket.into_owned(), name, requests, bytes, samples });
                    }
                }
            }
        }
        HotRow::merge(rows, limit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(hot: &HotSpots, bucket: &Bucket, key: &[u8], bytes: u64) {
        if let Some(weight) = hot.draw(bytes) {
            hot.record(
                &Sample { weight, bytes, bucket, delimiter: Some(b':'), client: &Client::default() },
                &[key],
                None,
            );
        }
    }

    fn first(hot: &HotSpots, dimension: Dimension, measure: fn(&HotRow) -> u64) -> Option<HotRow> {
        let rows = hot.rows(None, 10).into_iter();
        rows.filter(|row| row.dimension() == dimension && row.is_significant()).max_by_key(measure)
    }

    #[test]
    fn key_with_a_tenth_of_the_traffic_is_first_among_a_million_others() {
        let hot = HotSpots::default();
        let bucket = Bucket::new("b").unwrap();
        for other in 0..1_000_000_u32 {
            if other % 10_000 == 0 {
                hot.advance(Mono(u64::from(other) * 59));
            }
            request(&hot, &bucket, &other.to_be_bytes(), 100);
            if other % 9 == 0 {
                request(&hot, &bucket, b"room:hot", 100);
            }
            if other % 20_000 == 0 {
                request(&hot, &bucket, b"large", 1 << 20);
            }
        }
        let hottest = first(&hot, Dimension::Key, |row| row.requests).unwrap();
        assert_eq!(hottest.name, "room:hot");
        assert!((89_000..133_000).contains(&hottest.requests), "{hottest:?}");
        assert_eq!(first(&hot, Dimension::Group, |row| row.requests).unwrap().name, "room");
        assert_eq!(first(&hot, Dimension::Key, |row| row.bytes).unwrap().name, "large");
    }

    #[test]
    fn few_requests_are_counted_exactly_and_forgotten_after_a_minute() {
        let hot = HotSpots::default();
        let bucket = Bucket::new("b").unwrap();
        hot.advance(Mono(0));
        (0..300).for_each(|_| request(&hot, &bucket, b"a/b", 7));
        hot.advance(Mono(59_000_000));
        let row = first(&hot, Dimension::Key, |row| row.requests).unwrap();
        assert_eq!((&*row.bucket, &row.name[..], row.requests, row.bytes), ("b", &b"a/b"[..], 300, 2100));
        assert_eq!(hot.rows(Some("other"), 10), []);
        hot.advance(Mono(60_000_000));
        assert_eq!(hot.rows(None, 10), []);
    }
}
