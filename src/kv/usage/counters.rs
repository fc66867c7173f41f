//! The request counts of one bucket. Requests add to atomic counters, which are moved into a window of a minute.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use super::Effect;
use super::hot::{SLOTS, slot_of};
use crate::platform::metrics::{LATENCY_CLASSES, RequestTotals};
use crate::protocol::types::Mono;
use crate::protocol::types::sync::Mutex;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    Served,
    Failed,
    Limited,
}

/// Some requests that ended alike.
pub(super) struct Counted {
    pub(super) requests: u64,
    pub(super) effect: Effect,
    pub(super) verdict: Verdict,
    pub(super) bytes: u64,
    /// `None` if the time says nothing about the cluster.
    pub(super) took_us: Option<u64>,
}

#[derive(Default)]
pub(super) struct Counters {
    reads: AtomicU64,
    writes: AtomicU64,
    errors: AtomicU64,
    limited: AtomicU64,
    bytes: AtomicU64,
    latency_sum_us: AtomicU64,
    latencies: [AtomicU64; LATENCY_CLASSES],
    /// The totals of each recent slot that had requests.
    window: Mutex<VecDeque<(u64, RequestTotals)>>,
}

impl Counters {
    pub(super) fn add(&self, counted: &Counted) {
        match counted.verdict {
            Verdict::Served => {}
            Verdict::Failed => drop(self.errors.fetch_add(counted.requests, Relaxed)),
            Verdict::Limited => drop(self.limited.fetch_add(counted.requests, Relaxed)),
        }
        if let Some(took_us) = counted.took_us {
            self.latency_sum_us.fetch_add(took_us, Relaxed);
            self.latencies[RequestTotals::latency_class(took_us)].fetch_add(counted.requests, Relaxed);
        }
        self.bytes.fetch_add(counted.bytes, Relaxed);
        let requests = if counted.effect == Effect::Read { &self.reads } else { &self.writes };
        requests.fetch_add(counted.requests, Relaxed);
    }

    /// Counts the wait of a request for a `max_rate`. The request itself is counted when it ends.
    pub(super) fn add_delayed(&self) {
        self.limited.fetch_add(1, Relaxed);
    }

    /// Moves the counts since the last call into the window, and returns them.
    pub(super) fn collect(&self, now: Mono) -> Option<RequestTotals> {
        if self.reads.load(Relaxed) == 0 && self.writes.load(Relaxed) == 0 {
            return None;
        }
        let take = |counter: &AtomicU64| counter.swap(0, Relaxed);
        let new = RequestTotals {
            reads: take(&self.reads),
            writes: take(&self.writes),
            errors: take(&self.errors),
            limited: take(&self.limited),
            bytes: take(&self.bytes),
            latency_sum_us: take(&self.latency_sum_us),
            latencies: self.latencies.iter().map(take).collect(),
        };
        let mut window = self.window.lock();
        window.retain(|(slot, _)| slot + SLOTS > slot_of(now));
        match window.back_mut().filter(|(slot, _)| *slot == slot_of(now)) {
            Some((_, totals)) => totals.add(&new),
            None => window.push_back((slot_of(now), new.clone())),
        }
        Some(new)
    }

    /// Returns the totals of the window, unless it has no request.
    pub(super) fn recent(&self, now: Mono) -> Option<RequestTotals> {
        let mut sum: Option<RequestTotals> = None;
        for (_, totals) in self.window.lock().iter().filter(|(slot, _)| slot + SLOTS > slot_of(now)) {
            sum.get_or_insert_default().add(totals);
        }
        sum
    }
}
