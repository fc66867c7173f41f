//! A circuit breaker, so that `get_or_load` does not wait on every miss for a cluster that hangs.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;

use super::{BucketHandle, uncached};
use crate::kv::cache::{LEASE_TIME, is_outage};
use crate::kv::{Error, ErrorCode};
use crate::platform::env::Env;
use crate::protocol::types::ObjectId;
use crate::protocol::types::sync::Mutex;

/// A request that fails sooner costs its caller too little to avoid it.
const SLOW_FAILURE: Duration = Duration::from_millis(100);
/// Pause after a background request, before the next may start.
pub(super) const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The state of the circuit breaker.
#[derive(Default)]
pub(super) struct Suspension {
    /// The error since which calls bypass the cache.
    cause: Mutex<Option<Error>>,
    responses: AtomicU64,
    /// Locked while a probe runs.
    probe: Arc<tokio::sync::Mutex<()>>,
}

impl Suspension {
    pub(super) fn cause(&self) -> Option<Error> {
        self.cause.lock().clone()
    }

    /// Records a response from the cluster, which ends a suspension.
    pub(super) fn record_response(&self) {
        self.responses.fetch_add(1, Relaxed);
        *self.cause.lock() = None;
    }

    /// Runs a step whose requests have this `timeout`, and suspends the cache if the step fails slowly. A response to
    /// another caller meanwhile shows that the failure concerns only some keys.
    pub(super) async fn observe<T>(
        &self,
        env: &Env,
        timeout: Duration,
        step: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let began = env.clock.now();
        let responses = self.responses.load(Relaxed);
        // A step has up to two requests. A paused node ignores their timeouts, and a fill has its own.
        let limit = timeout.saturating_mul(2).saturating_add(LEASE_TIME);
        let result = env.timeout(limit, step).await.unwrap_or_else(|_| {
            Err(Error::refused(ErrorCode::Unreachable, format!("the cache did not respond within {limit:?}")))
        });
        if let Err(error) = &result {
            let is_slow = env.clock.now().since(began) >= SLOW_FAILURE;
            if is_outage(error) && is_slow && self.responses.load(Relaxed) == responses {
                *self.cause.lock() = Some(error.clone());
            }
        }
        result
    }
}

/// Reads a key in the background, to find out whether the suspension can end.
pub(super) fn start_probe<C>(handle: &BucketHandle<C>, env: &Env, id: ObjectId) {
    let Ok(running) = Arc::clone(&handle.cache_state.suspension.probe).try_lock_owned() else { return };
    let handle = handle.with::<Bytes>(handle.overrides);
    let env = env.clone();
    env.tasks.clone().spawn(async move {
        let suspension = &handle.cache_state.suspension;
        let read = handle.overrides.read(handle.defaults.last().unwrap_or_default());
        match suspension.observe(&env, read.timeout, handle.kv.get(id, uncached(read.r, read))).await {
            Err(error) if is_outage(&error) => env.clock.sleep(RETRY_DELAY).await,
            _ => suspension.record_response(),
        }
        drop(running);
    });
}
