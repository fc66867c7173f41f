//! Enforces `max_rate` and `max_bytes` on one node.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Effect;
use crate::kv::{Error, ErrorCode, ErrorReason};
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
}

/// The rate limits that have had requests lately, by [`Limited`] and name.
#[derive(Default)]
pub(super) struct Limiter([Mutex<BTreeMap<String, SharedRate>>; 2]);

impl Limiter {
    pub(super) fn admit(
        &self,
        client: &Client,
        bucket: &Bucket,
        limits: &BucketLimits,
        effect: Effect,
        now: Mono,
    ) -> Result<(), Error> {
        // The token comes first, so that its excess does not use up the rate of a bucket that others share.
        if let Some((token, limit)) = client.token.as_ref().and_then(|token| Some((token, token.max_rate?.get()))) {
            self.take(Limited::Token, &token.name, limit, now)?;
        }
        if let Some(Quota { bucket, max_bytes }) = limits.reached.as_ref().filter(|_| effect == Effect::Write) {
            let detail = format!(
                "bucket {bucket} has reached its max_bytes of {max_bytes}, so nothing was written; delete keys or raise \
                 the limit"
            );
            return Err(Error::refused(ErrorCode::DiskFull, detail).with_reason(ErrorReason::BucketFull));
        }
        limits.max_rate.map_or(Ok(()), |limit| self.take(Limited::Bucket, bucket.as_str(), limit, now))?;
        let backing = limits.backing_rate.as_ref().filter(|_| effect != Effect::Read);
        backing.map_or(Ok(()), |(backing, limit)| self.take(Limited::Bucket, backing.as_str(), *limit, now))
    }

    fn take(&self, limited: Limited, name: &str, limit: u64, now: Mono) -> Result<(), Error> {
        let mut rates = self.0[limited as usize].lock();
        let taken = match rates.get_mut(name).filter(|rate| rate.has_limit(limit)) {
            Some(rate) => rate.take(now),
            None => {
                let mut rate = SharedRate::new(limit, now);
                let taken = rate.take(now);
                rates.insert(name.to_owned(), rate);
                taken
            }
        };
        drop(rates);
        taken.map_err(|wait| {
            let kind = if limited == Limited::Token { "token" } else { "bucket" };
            let detail = format!("{kind} {name} is over its max_rate of {limit} requests per second; retry later");
            let error = Error::refused(ErrorCode::Overloaded, detail).with_reason(ErrorReason::RateLimited);
            Error { retry_after: Some(wait.max(MIN_RETRY_DELAY)), ..error }
        })
    }

    /// Adjusts each rate to the demand on the other nodes, and returns the demand on this one.
    pub(super) fn rebalance(&self, now: Mono, others: impl Fn(Limited, &str) -> f64) -> Vec<(Limited, String, f64)> {
        let mut demands = Vec::new();
        for limited in [Limited::Bucket, Limited::Token] {
            self.0[limited as usize].lock().retain(|name, rate| {
                let own = rate.rebalance(now, others(limited, name));
                demands.extend((own > 0.0).then(|| (limited, name.clone(), own)));
                !rate.is_idle()
            });
        }
        demands
    }
}
