//! Locks in linearizable buckets.
//!
//! A lock is a key with a TTL whose value is its holder's random ID. The holder creates it if it is absent, and renews
//! and deletes it by compare-and-set. After a write with an unknown outcome, the ID shows whether the lock is still its
//! own.
//!
//! The holder trusts a write for the TTL less `max_clock_drift`, counted from before the request was sent. It therefore
//! considers the lock lost before any node considers it expired, and needs no response to find out.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{oneshot, watch};

use super::{BucketHandle, HandleError, Overrides};
use crate::kv::cache::is_outage;
use crate::kv::{Condition, Error, ErrorCode, ErrorReason, Outcome, Version};
use crate::platform::env::{Clock, Env, Moment};
use crate::protocol::pacing::Backoff;

/// Delay between a waiter's reads, and between failed renewals.
const BACKOFF: Backoff = Backoff { base: Duration::from_millis(20), cap: Duration::from_millis(250) };
/// Longest sleep of a task that waits for the lock's loss. Timers stand still while the machine is suspended.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Deletes to try on release. One fails if a renewal that was in flight applies first.
const RELEASE_ATTEMPTS: usize = 3;

impl<C> BucketHandle<C> {
    /// Waits until the key has no value, and takes it as a lock that expires `ttl` after its last renewal.
    ///
    /// The bucket must be linearizable, and `ttl` at least twice the cluster's `max_clock_drift`. Waiters poll, in no
    /// order. An outage fails the first attempt; once the lock has been found taken, the wait outlasts outages.
    ///
    /// ```
    /// use quorate::{BucketHandle, MockKv};
    /// # use std::time::Duration;
    /// # async fn work(_: quorate::Version) {}
    ///
    /// # #[tokio::main] async fn main() -> Result<(), quorate::HandleError> {
    /// let locks = BucketHandle::new(MockKv::default(), "locks")?;
    /// locks.ensure(serde_json::json!({"mode": "linearizable"})).await?;
    /// let guard = locks.lock("leader", Duration::from_secs(10)).await?;
    /// tokio::select! {
    ///     biased;
    ///     () = guard.lost() => eprintln!("no longer the leader"),
    ///     () = work(guard.fencing_token()) => {}
    /// }
    /// guard.release().await?;
    /// # Ok(()) }
    /// ```
    pub async fn lock(&self, key: &str, ttl: Duration) -> Result<LockGuard, HandleError> {
        let lock = Lock::open(self, key, ttl).await?;
        let mut guard = lock.try_acquire().await?;
        let mut attempts = 0;
        loop {
            if let Some(guard) = guard {
                return Ok(guard);
            }
            lock.back_off(&mut attempts).await;
            guard = match lock.try_acquire_if_free().await {
                Err(HandleError::Kv(error)) if is_outage(&error) => None,
                result => result?,
            };
        }
    }

    /// Like [`lock`](Self::lock), but returns `None` if the lock is taken.
    pub async fn try_lock(&self, key: &str, ttl: Duration) -> Result<Option<LockGuard>, HandleError> {
        Lock::open(self, key, ttl).await?.try_acquire().await
    }
}

/// A held lock, which a background task renews. Dropping the guard releases the lock in the background.
///
/// A process can be paused right after it has checked the guard. A resource is safe from such a holder only if it
/// rejects a [fencing token](Self::fencing_token) lower than one that it has seen.
#[must_use = "dropping the guard releases the lock"]
pub struct LockGuard {
    key: String,
    fencing_token: Version,
    lease: Arc<Lease>,
    /// Makes the background task release the lock, also when it is dropped.
    release: oneshot::Sender<()>,
    released: oneshot::Receiver<Result<(), HandleError>>,
}

impl LockGuard {
    /// Returns a token that is higher than that of every earlier holder. Renewals do not change it.
    #[must_use]
    pub const fn fencing_token(&self) -> Version {
        self.fencing_token
    }

    /// Returns the time for which the lock is held even if no renewal succeeds, or zero if it is lost.
    #[must_use]
    pub fn remaining(&self) -> Duration {
        self.lease.remaining()
    }

    /// Returns whether the lock may have passed to another client. A lost lock stays lost.
    #[must_use]
    pub fn is_lost(&self) -> bool {
        self.remaining().is_zero()
    }

    /// Completes when the lock is lost, because no renewal succeeded in time or a renewal found the key changed.
    pub async fn lost(&self) {
        self.lease.expiring(Duration::ZERO).await;
    }

    /// Completes when at most `margin` remains, which leaves time to stop before the lock is lost. Renewals begin when
    /// two thirds of the first [`remaining`](Self::remaining) time are left, so use a smaller margin.
    pub async fn expiring(&self, margin: Duration) {
        self.lease.expiring(margin).await;
    }

    /// Releases the lock. Fails with [`HandleError::LockLost`] if it was lost before. After any other error, the lock
    /// expires by itself.
    pub async fn release(self) -> Result<(), HandleError> {
        let is_lost = self.is_lost();
        let Self { key, release, released, .. } = self;
        drop(release);
        let stopped = || Error::not_serving("cannot release the lock, because the node has stopped");
        let result = released.await.unwrap_or_else(|_| Err(stopped().into()));
        if is_lost { Err(HandleError::LockLost { key }) } else { result }
    }
}

impl fmt::Debug for LockGuard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LockGuard")
            .field("key", &self.key)
            .field("fencing_token", &self.fencing_token)
            .finish_non_exhaustive()
    }
}

/// The time for which a holder may rely on its lock.
struct Lease {
    /// When the last successful write was sent, or `None` once the lock is lost.
    renewed_at: watch::Sender<Option<Moment>>,
    duration: Duration,
    clock: Arc<dyn Clock>,
}

impl Lease {
    fn remaining(&self) -> Duration {
        self.update(Some)
    }

    /// Applies `change` unless the lease has ended, and returns the time that then remains.
    fn update(&self, change: impl FnOnce(Moment) -> Option<Moment>) -> Duration {
        let left = |at: &Moment| self.duration.saturating_sub(at.elapsed(&*self.clock));
        let mut remaining = Duration::ZERO;
        self.renewed_at.send_if_modified(|renewed_at| {
            let Some(before) = *renewed_at else { return false };
            let after = Some(before).filter(|at| !left(at).is_zero()).and_then(change);
            remaining = after.as_ref().map(left).unwrap_or_default();
            *renewed_at = if remaining.is_zero() { None } else { after };
            remaining.is_zero()
        });
        remaining
    }

    async fn expiring(&self, margin: Duration) {
        let mut ended = self.renewed_at.subscribe();
        while let Some(wait) = self.remaining().checked_sub(margin).filter(|wait| !wait.is_zero()) {
            tokio::select! {
                biased;
                _ = ended.changed() => {}
                () = self.clock.sleep(wait.min(CHECK_INTERVAL)) => {}
            }
        }
    }
}

/// A lock's key and settings.
#[derive(Clone)]
struct Lock {
    /// A handle whose writes have the lock's TTL.
    bucket: BucketHandle,
    key: String,
    lease_duration: Duration,
    env: Env,
}

impl Lock {
    async fn open<C>(bucket: &BucketHandle<C>, key: &str, ttl: Duration) -> Result<Self, HandleError> {
        let Some(drift) = bucket.defaults().await?.max_clock_drift else {
            bucket.defaults.clear();
            let detail = format!("a lock needs a bucket with mode=linearizable, and {} is not one", bucket.bucket);
            return Err(Error::bad_parameter(detail).with_reason(ErrorReason::NotLinearizable).into());
        };
        bucket.reject_idempotency_key("a lock")?;
        if ttl < 2 * drift {
            let detail = format!("a lock's TTL must be at least {:?}, twice cluster.max_clock_drift", 2 * drift);
            return Err(Error::bad_parameter(detail).into());
        }
        // The holder's clock may also run slower than those of the nodes.
        let lease_duration = ttl - drift - ttl / 100;
        Ok(Self {
            bucket: bucket.with(Overrides { keep_ttl: false, ..bucket.overrides }).ttl(ttl),
            key: key.into(),
            lease_duration,
            env: bucket.kv.environment(),
        })
    }

    async fn back_off(&self, attempts: &mut u32) {
        self.env.clock.sleep(self.env.backoff(BACKOFF, *attempts)).await;
        *attempts = attempts.saturating_add(1);
    }

    /// Reads first, because a failed condition costs a consensus round and delays the holder's renewals.
    async fn try_acquire_if_free(&self) -> Result<Option<LockGuard>, HandleError> {
        match self.bucket.get_with_version(&self.key).await? {
            Some(_) => Ok(None),
            None => self.try_acquire().await,
        }
    }

    async fn try_acquire(&self) -> Result<Option<LockGuard>, HandleError> {
        let id = Bytes::from(format!("{:032x}", self.env.entropy.u128()));
        let sent = Moment::now(&*self.env.clock);
        let version = match self.bucket.put_if(&self.key, Condition::Absent, id.clone().into()).await {
            Ok(version) => version,
            Err(HandleError::ConditionFailed { .. }) => return Ok(None),
            Err(error) if error.outcome() == Outcome::NotApplied => return Err(error),
            Err(error) => match version_if_held_by(&self.bucket, &self.key, &id).await {
                Ok(Some(version)) => version,
                Ok(None) if matches!(&error, HandleError::Kv(cause) if cause.code == ErrorCode::PreconditionFailed) => {
                    return Ok(None);
                }
                _ => return Err(error),
            },
        };

        let renewed_at = watch::Sender::new(Some(sent));
        let clock = Arc::clone(&self.env.clock);
        let lease = Arc::new(Lease { renewed_at, duration: self.lease_duration, clock });

        let (release, stop) = oneshot::channel();
        let (report, released) = oneshot::channel();
        let holder = Holder { lock: self.clone(), id, version, lease: Arc::clone(&lease) };
        self.env.tasks.spawn(async move { drop(report.send(holder.run(stop).await)) });

        let guard = LockGuard { key: self.key.clone(), fencing_token: version, lease, release, released };
        if guard.is_lost() {
            let detail = "taking the lock took longer than its TTL allows; use a longer TTL";
            return Err(Error::new(ErrorCode::WriteTimeout, Outcome::Applied, detail).into());
        }
        Ok(Some(guard))
    }
}

async fn version_if_held_by(bucket: &BucketHandle, key: &str, id: &Bytes) -> Result<Option<Version>, HandleError> {
    let found = bucket.get_with_version(key).await?;
    Ok(found.filter(|(holder, _)| holder == id).map(|(_, version)| version))
}

/// The background task of a guard.
struct Holder {
    lock: Lock,
    id: Bytes,
    /// The last version that this holder is known to have written.
    version: Version,
    lease: Arc<Lease>,
}

impl Holder {
    async fn run(mut self, mut stop: oneshot::Receiver<()>) -> Result<(), HandleError> {
        tokio::select! {
            biased;
            _ = &mut stop => {}
            // The application may still be stopping its work, so the key stays until it drops the guard.
            () = self.renew_until_lost() => drop(stop.await),
        }
        self.release().await
    }

    async fn renew_until_lost(&mut self) {
        let mut failures = 0;
        loop {
            self.lease.expiring(self.lease.duration * 2 / 3).await;
            let remaining = self.lease.remaining();
            if remaining.is_zero() {
                return;
            }
            match self.renew(remaining).await {
                Ok(()) => failures = 0,
                Err(_) => {
                    // The error's message names the key.
                    tracing::debug!("cannot renew a lock");
                    self.lock.back_off(&mut failures).await;
                }
            }
        }
    }

    async fn renew(&mut self, remaining: Duration) -> Result<(), HandleError> {
        let Lock { bucket, key, env, .. } = &self.lock;
        // Leave time to try another node if this one is paused.
        let bucket = bucket.timeout(bucket.overrides.timeout().min(remaining / 3));
        let sent = Moment::now(&*env.clock);
        match bucket.put_if(key, Condition::Version(self.version), self.id.clone().into()).await {
            Ok(version) => {
                self.version = version;
                self.lease.update(|_| Some(sent));
            }
            // The newer version may be an earlier renewal whose response was lost.
            Err(HandleError::ConditionFailed { .. }) => match version_if_held_by(&bucket, key, &self.id).await? {
                Some(version) => self.version = version,
                None => drop(self.lease.update(|_| None)),
            },
            Err(error) => return Err(error),
        }
        Ok(())
    }

    async fn release(self) -> Result<(), HandleError> {
        let Lock { bucket, key, .. } = &self.lock;
        let mut version = self.version;
        let mut result = bucket.compare_and_delete(key, version).await;
        for _ in 1..RELEASE_ATTEMPTS {
            let Err(HandleError::ConditionFailed { .. }) = result else { break };
            let lost = || HandleError::LockLost { key: key.clone() };
            version = version_if_held_by(&self.lock.bucket, &self.lock.key, &self.id).await?.ok_or_else(lost)?;
            result = bucket.compare_and_delete(key, version).await;
        }
        result
    }
}
