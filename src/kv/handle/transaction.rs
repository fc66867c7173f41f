//! Transactions that a closure describes. The closure's reads become the conditions of its writes.

use std::collections::BTreeMap;
use std::sync::{Arc, MutexGuard};

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::atomic::{CONFLICT_BACKOFF, Versioned};
use super::{BucketHandle, Codec, HandleError, Json};
use crate::kv::inheritance::Inheritance;
use crate::kv::{KeyOperation, Outcome, TransactionRequest, Value};
use crate::protocol::types::Key;
use crate::protocol::types::sync::Mutex;

/// One run of the closure of [`BucketHandle::transaction`]. Its writes are sent when the closure returns.
pub struct Transaction<C = Bytes> {
    bucket: BucketHandle<C>,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    reads: BTreeMap<Key, Option<Versioned>>,
    writes: BTreeMap<Key, KeyOperation>,
}

impl<C> std::fmt::Debug for Transaction<C> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Transaction").field("bucket", &self.bucket.bucket).finish_non_exhaustive()
    }
}

impl<C> BucketHandle<C> {
    /// Runs `body`, and applies all its writes at one instant at which its reads were current. The bucket must be
    /// linearizable.
    ///
    /// If another client changes a key that `body` has read, it runs again, without a limit. A run that will be repeated
    /// may see a state that never existed, so `body` should have no other effects. If it returns an error, nothing is
    /// written. A commit whose [outcome](HandleError::outcome) is unknown is never repeated.
    ///
    /// A put of a key that `body` has read keeps its expiry and metadata, as in [`update`](Self::update).
    ///
    /// ```
    /// use quorate::{BucketHandle, HandleError, MockKv};
    ///
    /// # #[tokio::main] async fn main() -> Result<(), HandleError> {
    /// let accounts = BucketHandle::new(MockKv::default(), "accounts")?.json::<u64>();
    /// accounts.ensure(serde_json::json!({"mode": "linearizable"})).await?;
    /// accounts.put("ada", &100).await?;
    /// let transfer = accounts.transaction(|tx| async move {
    ///     let Some(left) = tx.get("ada").await?.unwrap_or(0).checked_sub(30) else { return Ok(false) };
    ///     tx.put("ada", &left)?;
    ///     tx.put("bob", &(tx.get("bob").await?.unwrap_or(0) + 30))?;
    ///     Ok::<_, HandleError>(true)
    /// });
    /// assert!(transfer.await?);
    /// assert_eq!(accounts.get("bob").await?, Some(30));
    /// # Ok(()) }
    /// ```
    pub async fn transaction<T, E, F>(&self, mut body: impl FnMut(Transaction<C>) -> F) -> Result<T, E>
    where
        F: Future<Output = Result<T, E>>,
        E: From<HandleError>,
    {
        self.reject_idempotency_key("a transaction").map_err(HandleError::from)?;
        let mut conflicts = 0;
        loop {
            let state = Arc::<Mutex<State>>::default();
            let result = body(Transaction { bucket: self.with(self.overrides), state: Arc::clone(&state) }).await;
            let State { reads, writes } = std::mem::take(&mut *lock(&state));
            // An error too may be the result of reads that do not belong together.
            let writes = if result.is_ok() { writes } else { BTreeMap::new() };
            if self.commit(State { reads, writes }).await? {
                return result;
            }
            let env = self.kv.environment();
            env.clock.sleep(env.backoff(CONFLICT_BACKOFF, conflicts)).await;
            conflicts = conflicts.saturating_add(1);
        }
    }

    /// Returns `false` if a read is no longer current.
    async fn commit(&self, State { reads, writes }: State) -> Result<bool, HandleError> {
        if reads.is_empty() && writes.is_empty() {
            return Ok(true);
        }
        // A commit needs none of the defaults, but it does need the preparation of a write.
        self.write_defaults().await?;
        let empty = TransactionRequest::new(self.bucket.clone());
        let request = TransactionRequest {
            conditions: reads.into_iter().map(|(key, read)| (key, Versioned::unchanged(read.as_ref()))).collect(),
            operations: writes.into_iter().collect(),
            timeout: self.overrides.timeout.unwrap_or(empty.timeout),
            ..empty
        };
        match self.kv.transact(request).await {
            Err(error) if error.failed_condition().is_some() && error.outcome == Outcome::NotApplied => Ok(false),
            result => Ok(result.map(|_| true)?),
        }
    }
}

impl<C: Codec> Transaction<C> {
    /// Returns the key's value, or the one that this transaction has written.
    pub async fn get(&self, key: &str) -> Result<Option<C::Item>, HandleError> {
        let id = self.bucket.id(key)?;
        let is_known = |state: &State| state.writes.contains_key(&id.key) || state.reads.contains_key(&id.key);
        if !is_known(&lock(&self.state)) {
            let read = self.bucket.read_versioned(key).await?;
            lock(&self.state).reads.entry(id.key.clone()).or_insert(read);
        }

        let state = lock(&self.state);
        let bytes = match state.writes.get(&id.key) {
            Some(written) => written.value().map(|value| value.bytes.clone()),
            None => state.reads.get(&id.key).and_then(Option::as_ref).map(|read| read.bytes.clone()),
        };
        bytes.map(|bytes| BucketHandle::<C>::decode(key, bytes)).transpose()
    }
}

impl Transaction {
    /// Stores a value.
    pub fn put(&self, key: &str, value: impl Into<Value>) -> Result<(), HandleError> {
        let value = value.into();
        self.store(key, |inherited| inherited.describe(value))
    }
}

impl<T: Serialize + DeserializeOwned> Transaction<Json<T>> {
    /// Stores `value` as JSON.
    pub fn put(&self, key: &str, value: &T) -> Result<(), HandleError> {
        let value = Json::<T>::encode(value).map_err(HandleError::Encode)?;
        self.store(key, |inherited| inherited.describe_encoded(value))
    }
}

impl<C> Transaction<C> {
    /// Removes the key's value.
    pub fn delete(&self, key: &str) -> Result<(), HandleError> {
        let key = self.bucket.id(key)?.key;
        let mut state = lock(&self.state);
        // A later put creates a new value.
        if let Some(Some(read)) = state.reads.get_mut(&key) {
            read.inherited = Inheritance::default();
        }
        state.writes.insert(key, KeyOperation::Delete);
        Ok(())
    }

    /// Returns the same transaction for keys that hold JSON of type `T`.
    #[must_use]
    pub fn json<T: Serialize + DeserializeOwned>(&self) -> Transaction<Json<T>> {
        Transaction { bucket: self.bucket.with(self.bucket.overrides), state: Arc::clone(&self.state) }
    }

    fn store(&self, key: &str, describe: impl FnOnce(&Inheritance) -> Value) -> Result<(), HandleError> {
        let key = self.bucket.id(key)?.key;
        let mut state = lock(&self.state);
        let read = state.reads.get(&key).and_then(Option::as_ref);
        let inherited = read.map(|read| read.inherited.clone()).unwrap_or_default();

        state.writes.insert(key, inherited.operation(describe(&inherited), self.bucket.overrides.ttl));
        Ok(())
    }
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock()
}
