//! Shares a loader's failure with the callers that were waiting for it.
//!
//! Otherwise each would take over the lease in turn, and the last would wait for all the others to fail.

use std::collections::BTreeMap;
use std::sync::MutexGuard;

use super::HandleError;
use crate::protocol::types::sync::Mutex;

/// The keys for which calls are in progress, shared by the clones of a handle.
#[derive(Default)]
pub(super) struct LoadFailures(Mutex<BTreeMap<String, KeyState>>);

#[derive(Default)]
struct KeyState {
    callers: usize,
    failures: u64,
    last_message: String,
}

impl LoadFailures {
    /// Registers a call until the returned guard is dropped.
    pub(super) fn watch<'a>(&'a self, key: &'a str) -> FailureWatch<'a> {
        let mut keys = self.keys();
        let state = keys.entry(key.to_owned()).or_default();
        state.callers += 1;
        FailureWatch { all: self, key, earlier_failures: state.failures }
    }

    fn keys(&self) -> MutexGuard<'_, BTreeMap<String, KeyState>> {
        self.0.lock()
    }
}

/// One call's view of the failures on its key.
pub(super) struct FailureWatch<'a> {
    all: &'a LoadFailures,
    key: &'a str,
    earlier_failures: u64,
}

impl FailureWatch<'_> {
    /// Returns a copy of the latest failure since this call began.
    pub(super) fn failure(&self) -> Option<HandleError> {
        let keys = self.all.keys();
        let state = keys.get(self.key).filter(|state| state.failures > self.earlier_failures)?;
        Some(HandleError::Loader(state.last_message.as_str().into()))
    }

    /// Runs `loader` and publishes its failure, unless another loader has failed since this call began.
    pub(super) async fn run<T>(&self, loader: impl Future<Output = Result<T, HandleError>>) -> Result<T, HandleError> {
        if let Some(failure) = self.failure() {
            return Err(failure);
        }
        let result = loader.await;
        if let Err(HandleError::Loader(error)) = &result {
            let message = error.to_string();
            if let Some(state) = self.all.keys().get_mut(self.key) {
                state.failures += 1;
                state.last_message = message;
            }
        }
        result
    }
}

impl Drop for FailureWatch<'_> {
    fn drop(&mut self) {
        let mut keys = self.all.keys();
        match keys.get_mut(self.key) {
            Some(state) if state.callers > 1 => state.callers -= 1,
            _ => drop(keys.remove(self.key)),
        }
    }
}
