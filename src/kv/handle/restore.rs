//! Creates a handle's cache again after the cluster has lost it.
//!
//! A name without settings is a store bucket. It would keep cached values permanently, and could then not become a cache.

use std::sync::Arc;

use bytes::Bytes;

use super::BucketHandle;
use super::suspension::RETRY_DELAY;
use crate::kv::cache::{CacheProblemKind, is_outage, not_a_cache_error};
use crate::kv::defaults::CONFIGURE_TIMEOUT;
use crate::kv::ensure::{Settings, merge};
use crate::kv::{BucketDefaults, Error, ErrorCode, Outcome};
use crate::platform::env::Env;
use crate::protocol::types::sync::Mutex;

/// The settings that a handle and its clones have given their bucket.
#[derive(Default)]
pub(super) struct ExpectedCache {
    settings: Mutex<Settings>,
    /// Locked while the settings are checked or restored.
    restoring: Arc<tokio::sync::Mutex<()>>,
}

impl ExpectedCache {
    /// Returns whether the settings make the bucket a cache.
    pub(super) fn is_set(&self) -> bool {
        self.settings.lock().get("role").is_some_and(|role| role == "cache")
    }

    pub(super) fn add(&self, named: &serde_json::Value) {
        let mut settings = self.settings.lock();
        if let Ok(merged) = merge(settings.clone(), named) {
            *settings = merged;
        }
    }

    /// Replaces the settings. The role stays unless it is named, as on a node.
    pub(super) fn replace(&self, named: &serde_json::Value) {
        self.settings.lock().retain(|name, _| name == "role");
        self.add(named);
    }
}

/// Returns whether settings that were sent with this result may be sent again. An outage does not show them invalid.
pub(super) fn are_acceptable<T>(result: &Result<T, Error>) -> bool {
    result.as_ref().err().is_none_or(|error| is_outage(error) || error.code == ErrorCode::Undecided)
}

/// Returns whether a write without a condition was refused because its bucket is not a cache.
pub(super) fn is_refusal(error: &Error) -> bool {
    error.code == ErrorCode::PreconditionFailed && error.outcome == Outcome::NotApplied
}

/// Restores the cache if it is gone, and returns its defaults. Any error is that of a write that was not applied.
pub(super) async fn before_write<C>(handle: &BucketHandle<C>) -> Result<BucketDefaults, Error> {
    let in_turn = async {
        let _restoring = handle.cache_state.expected.restoring.lock().await;
        restore_if_lost(handle).await
    };
    let result = handle.kv.environment().timeout(CONFIGURE_TIMEOUT, in_turn).await;
    let result = result.unwrap_or_else(|_| Err(not_a_cache_error(&handle.bucket)));
    result.map_err(|error| Error { outcome: Outcome::NotApplied, ..error })
}

/// Restores the cache in the background, if the handle has set one up and it is gone.
pub(super) fn start<C>(handle: &BucketHandle<C>, env: &Env) {
    let expected = &handle.cache_state.expected;
    if !expected.is_set() {
        return;
    }
    let Ok(restoring) = Arc::clone(&expected.restoring).try_lock_owned() else { return };
    let handle = handle.with::<Bytes>(handle.overrides);
    let clock = Arc::clone(&env.clock);
    env.tasks.spawn(async move {
        // A later call tries again.
        let _ = restore_if_lost(&handle).await;
        clock.sleep(RETRY_DELAY).await;
        drop(restoring);
    });
}

/// Leaves an existing cache alone, because an operator may have changed its settings.
async fn restore_if_lost<C>(handle: &BucketHandle<C>) -> Result<BucketDefaults, Error> {
    let fetch = || handle.kv.bucket_defaults(handle.bucket.clone(), handle.overrides.timeout());
    let mut defaults = fetch().await?;
    if defaults.is_store {
        handle.report(CacheProblemKind::SettingsLost, None, not_a_cache_error(&handle.bucket));
        let settings = handle.cache_state.expected.settings.lock().clone();
        let restored = handle.kv.ensure_bucket(handle.bucket.clone(), settings.into()).await;
        restored.inspect_err(|error| handle.report(CacheProblemKind::SettingsLost, None, error.clone()))?;
        defaults = fetch().await?;
    }
    if defaults.is_store {
        return Err(not_a_cache_error(&handle.bucket));
    }
    handle.defaults.set(defaults);
    Ok(defaults)
}
