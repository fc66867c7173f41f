//! Enforces `max_rate` and `max_bytes` on one node.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::Effect;
use crate::datatypes::redis::Fullness;
use crate::kv::{Error, ErrorCode, ErrorReason};
use crate::platform::env::Clock;
use crate::platform::request::Client;
use crate::protocol::pacing::SharedRate;
use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{Bucket, Mono};

/// The shortest delay that a refusal asks for. Other requests compete for the next token.
pub(crate) const MIN_RETRY_DELAY: Duration = Duration::from_millis(100);

/// The scope of a `max_rate`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, prost::Enumeration)]
#[repr(i32)]
pub(crate) enum Limited {
    Bucket = 0,
    Token = 1,
}

/// A bucket's `max_bytes`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Quota {
    pub(crate) bucket: Bucket,
    pub(crate) max_bytes: u64,
    pub(crate) fullness: Fullness,
}

impl Quota {
    pub(crate) fn error(&self) -> Error {
        let Self { bucket, max_bytes, .. } = self;
        let detail = format!(
            "bucket {bucket} has reached its max_bytes of {max_bytes}, so nothing was written; delete keys or raise \
             the limit"
        );
        Error::refused(ErrorCode::DiskFull, detail).with_reason(ErrorReason::BucketFull)
    }
}

/// The limits that apply to a bucket's requests now.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct BucketLimits {
    pub(crate) max_rate: Option<u64>,
    /// The bucket that backs this cache and its `max_rate`, which the writes through the cache count against.
    pub(crate) backing_rate: Option<(Bucket, u64)>,
    /// The quota that the bucket, or the one that backs it, has reached.
    pub(crate) reached: Option<Quota>,
}

impl BucketLimits {
    pub(super) const NONE: Self = Self { max_rate: None, backing_rate: None, reached: None };

    /// Returns the checks of a request in order. A full bucket is an error.
    pub(super) fn checks<'a>(
        &'a self,
        client: &'a Client,
        bucket: &'a Bucket,
        effect: Effect,
    ) -> [Option<Result<Rate<'a>, Error>>; 4] {
        let of_bucket = |bucket: &'a Bucket, limit| Ok(Rate { limited: Limited::Bucket, name: bucket.as_str(), limit });
        let of_token = client
            .token
            .as_ref()
            .and_then(|token| Some(Rate { limited: Limited::Token, name: &token.name, limit: token.max_rate?.get() }));
        let backing = if effect == Effect::Read { None } else { self.backing_rate.as_ref() };
        let quota = if effect == Effect::Write { self.reached.as_ref() } else { None };
        [
            // The token comes first, so that its excess does not use up the rate of a bucket that others share.
            of_token.map(Ok),
            quota.map(|quota| Err(quota.error())),
            self.max_rate.map(|limit| of_bucket(bucket, limit)),
            backing.map(|(backing, limit)| of_bucket(backing, *limit)),
        ]
    }
}

/// The `max_rate` of one token or bucket.
#[derive(Clone, Copy)]
pub(super) struct Rate<'a> {
    limited: Limited,
    name: &'a str,
    limit: u64,
}

impl Rate<'_> {
    pub(super) fn error(self, wait: Duration) -> Error {
        let Self { limited, name, limit } = self;
        let kind = if limited == Limited::Token { "token" } else { "bucket" };
        let detail = format!("{kind} {name} is over its max_rate of {limit} requests per second; retry later");
        let error = Error::overloaded(detail).with_reason(ErrorReason::RateLimited);
        Error { retry_after: Some(wait.max(MIN_RETRY_DELAY)), ..error }
    }
}

/// A kind of waiting request. The kinds take turns, so that a long queue of one does not hold up the others.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Queue {
    /// Writes that require a version, such as the renewal of a lock.
    Conditional,
    Commands,
    /// The rest of a pipeline. A client that times out in the middle may send all of it again.
    Pipelines,
}

struct RateState {
    shared: SharedRate,
    /// A fair lock for each [`Queue`]. Each waiting request has a reference, and the first has the lock.
    queues: [Arc<tokio::sync::Mutex<()>>; 3],
    /// The queues, from the one that was served longest ago.
    turns: [Queue; 3],
}

impl RateState {
    fn is_waiting(&self, queue: Queue) -> bool {
        Arc::strong_count(&self.queues[queue as usize]) > 1
    }

    fn has_waiters(&self) -> bool {
        self.turns.iter().any(|queue| self.is_waiting(*queue))
    }

    /// Takes a token for the first request of a queue. Without the turn, it must leave one for each queue before it.
    fn take_for(&mut self, queue: Queue, now: Mono) -> Result<(), Duration> {
        let turn = self.turns.iter().position(|other| *other == queue).unwrap_or_default();
        let ahead = self.turns[..turn].iter().filter(|other| self.is_waiting(**other)).count();
        self.shared.take_after_wait(now, ahead).inspect(|()| self.turns[turn..].rotate_left(1))
    }

    fn take(&mut self, now: Mono) -> Result<(), Duration> {
        if self.has_waiters() { Err(MIN_RETRY_DELAY) } else { self.shared.take(now) }
    }
}

/// The rate limits that have had requests lately, by [`Limited`] and name.
#[derive(Default)]
pub(super) struct Limiter([Mutex<BTreeMap<String, RateState>>; 2]);

impl Limiter {
    fn with_state<T>(&self, rate: Rate<'_>, now: Mono, apply: impl FnOnce(&mut RateState) -> T) -> T {
        let mut states = self.0[rate.limited as usize].lock();
        if let Some(state) = states.get_mut(rate.name).filter(|state| state.shared.has_limit(rate.limit)) {
            return apply(state);
        }
        let queues = states.remove(rate.name).map(|state| state.queues).unwrap_or_default();
        let state = RateState {
            shared: SharedRate::new(rate.limit, now),
            queues,
            turns: [Queue::Conditional, Queue::Pipelines, Queue::Commands],
        };
        apply(states.entry(rate.name.to_owned()).or_insert(state))
    }

    /// Admits or refuses a request that cannot wait.
    pub(super) fn take(&self, rate: Rate<'_>, now: Mono) -> Result<(), Error> {
        let taken = self.with_state(rate, now, |state| match state.take(now) {
            Err(wait) if !state.shared.pass() => Err(wait),
            _ => Ok(()),
        });
        taken.map_err(|wait| rate.error(wait))
    }

    /// Admits a request after those that already wait in its queue.
    pub(super) async fn take_in_order(&self, rate: Rate<'_>, kind: Queue, clock: &dyn Clock) -> Admitted {
        let now = clock.now();
        let taken =
            self.with_state(rate, now, |state| state.take(now).map_err(|_| Arc::clone(&state.queues[kind as usize])));
        let Err(queue) = taken else { return Admitted::AtOnce };

        let _first = queue.lock().await;
        // A later request may have brought a new limit, which this one must not replace.
        let states = &self.0[rate.limited as usize];
        let time_to_wait = || states.lock().get_mut(rate.name)?.take_for(kind, clock.now()).err();
        while let Some(wait) = time_to_wait() {
            clock.sleep(wait.clamp(Duration::from_millis(1), MIN_RETRY_DELAY)).await;
        }
        Admitted::AfterWait
    }

    /// Adjusts each rate to the demands on the other nodes, and returns the demand on this one.
    pub(super) fn rebalance(
        &self,
        now: Mono,
        others: impl Fn(Limited, &str) -> Vec<f64>,
    ) -> Vec<(Limited, String, f64)> {
        let mut demands = Vec::new();
        for limited in [Limited::Bucket, Limited::Token] {
            self.0[limited as usize].lock().retain(|name, state| {
                let others = others(limited, name);
                let own = if state.has_waiters() {
                    state.shared.rebalance_with_waiters(now, &others)
                } else {
                    state.shared.rebalance(now, others.iter().sum())
                };
                demands.extend((own > 0.0).then(|| (limited, name.clone(), own)));
                state.has_waiters() || !state.shared.is_idle()
            });
        }
        demands
    }
}

/// The way in which a request has passed its rate limits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Admitted {
    AtOnce,
    AfterWait,
}
