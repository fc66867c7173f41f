//! Builds request options from a bucket's defaults and a handle's overrides.

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwapOption;

use crate::kv::context_read::ContextRead;
use crate::kv::{BucketDefaults, Error, Kv, Lifetime, ReadOptions, WriteOptions, WriteRequest};
use crate::platform::env::{Moment, SystemClock};
use crate::protocol::quorum::Level;
use crate::protocol::types::Bucket;

/// Age at which a handle fetches its bucket's defaults again.
const REFRESH_INTERVAL: Duration = Duration::from_secs(5);

/// The options set on a handle.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Overrides {
    pub(super) r: Option<Level>,
    pub(super) w: Option<Level>,
    pub(super) sloppy: Option<bool>,
    pub(super) timeout: Option<Duration>,
    pub(super) ttl: Lifetime,
    pub(super) keep_ttl: bool,
    pub(super) one_round_trip: bool,
}

impl Overrides {
    pub(super) fn timeout(&self) -> Duration {
        self.timeout.unwrap_or_else(|| ReadOptions::default().timeout)
    }

    pub(super) fn read(&self, defaults: BucketDefaults) -> ReadOptions {
        let r = self.r.unwrap_or(defaults.r);
        let timeout = self.timeout.unwrap_or(self.timeout() + defaults.load_timeout);
        ReadOptions { r, sloppy: self.sloppy.unwrap_or(defaults.sloppy), timeout, ..ReadOptions::default() }
    }

    /// Plans the reads before a write. A caller that sets only the write level has asked for that level's availability.
    pub(super) fn context_read(&self, defaults: BucketDefaults) -> ContextRead {
        ContextRead::new(self.r.unwrap_or(defaults.r), self.w.unwrap_or(defaults.w))
            .may_miss_if(self.w.is_some() && self.r.is_none())
    }

    pub(super) fn write(&self, defaults: BucketDefaults) -> WriteOptions {
        let w = self.w.unwrap_or(defaults.w);
        WriteOptions {
            w,
            sloppy: self.sloppy.unwrap_or(defaults.sloppy),
            timeout: self.timeout(),
            ttl: self.ttl,
            ..WriteOptions::default()
        }
    }

    /// Adds the options that [`WriteOptions`] lacks.
    pub(super) fn apply_to(&self, mut request: WriteRequest) -> WriteRequest {
        let sets_time = request.expires_at.is_some() && !request.inherits_expiry;
        let can_keep_ttl = !request.is_delete() && !request.is_touch() && !sets_time;
        request.keep_ttl = self.keep_ttl && can_keep_ttl;
        if self.one_round_trip { request.in_one_round_trip() } else { request }
    }
}

/// A bucket's most recently fetched defaults, shared by the clones of a handle.
#[derive(Default)]
pub(super) struct DefaultsCache {
    fetched: ArcSwapOption<(BucketDefaults, Moment)>,
    clock: SystemClock,
}

impl DefaultsCache {
    pub(super) fn last(&self) -> Option<BucketDefaults> {
        self.fetched.load().as_deref().map(|(defaults, _)| *defaults)
    }

    pub(super) fn set(&self, defaults: BucketDefaults) {
        self.fetched.store(Some(Arc::new((defaults, Moment::now(&self.clock)))));
    }

    pub(super) fn clear(&self) {
        self.fetched.store(None);
    }

    /// Returns the defaults, refreshing them if due. A failed refresh keeps the previous ones.
    pub(super) async fn get(&self, kv: &dyn Kv, bucket: &Bucket, timeout: Duration) -> Result<BucketDefaults, Error> {
        let store = |defaults: &BucketDefaults| self.set(*defaults);
        let previous = self.fetched.load().as_deref().copied();
        match previous {
            Some((defaults, at)) if at.elapsed(&self.clock) < REFRESH_INTERVAL => Ok(defaults),
            Some((defaults, _)) => {
                // Other callers keep using the previous defaults during the refresh.
                store(&defaults);
                Ok(kv.bucket_defaults(bucket.clone(), timeout).await.inspect(store).unwrap_or(defaults))
            }
            None => kv.bucket_defaults(bucket.clone(), timeout).await.inspect(store),
        }
    }
}
