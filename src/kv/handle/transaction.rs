//! Transactions that a closure describes. The closure's reads become the conditions of its writes.

use std::collections::BTreeMap;
use std::sync::{Arc, MutexGuard};

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::atomic::CONFLICT_BACKOFF;
use super::{BucketHandle, Codec, HandleError, Json, sole_value};
use crate::kv::{Condition, ETag, KeyOperation, Outcome, ReadOptions, TransactionRequest, Value, Version};
use crate::protocol::quorum::Level;
use crate::protocol::types::Key;
use crate::protocol::types::sync::Mutex;

/// One run of the closure of [`BucketHandle::transaction`]. Its writes are sent when the closure returns.
pub struct Transaction<C = Bytes> {
    bucket: BucketHandle<C>,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    reads: BTreeMap<Key, Option<(Bytes, Version)>>,
    writes: BTreeMap<Key, Option<Value>>,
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
            let env = self.env();
            env.clock.sleep(CONFLICT_BACKOFF.delay(conflicts, env.entropy.u64())).await;
            conflicts = conflicts.saturating_add(1);
        }
    }

    /// Returns `false` if a read is no longer current.
    async fn commit(&self, State { reads, writes }: State) -> Result<bool, HandleError> {
        if reads.is_empty() && writes.is_empty() {
            return Ok(true);
        }
        let options = self.overrides.write(self.write_defaults().await?);
        let condition = |read: Option<_>| read.map_or(Condition::Absent, |(_, version)| Condition::Version(version));
        let operation =
            |value: Option<_>| value.map_or(KeyOperation::Delete, |new| KeyOperation::Put(new, options.ttl));
        let request = TransactionRequest {
            conditions: reads.into_iter().map(|(key, read)| (key, condition(read))).collect(),
            operations: writes.into_iter().map(|(key, value)| (key, operation(value))).collect(),
            timeout: options.timeout,
            ..TransactionRequest::new(self.bucket.clone())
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
        let bucket = &self.bucket;
        let id = self.bucket.id(key)?;
        let is_known = |state: &State| state.writes.contains_key(&id.key) || state.reads.contains_key(&id.key);
        if !is_known(&lock(&self.state)) {
            let options = ReadOptions { r: Level::Quorum, ..bucket.overrides.read(bucket.defaults().await?) };
            let found = bucket.kv.get(id.clone(), options).await?;
            let version = found.etag.map(ETag::version);
            let read = sole_value(key, found)?.zip(version);
            lock(&self.state).reads.entry(id.key.clone()).or_insert(read);
        }
        let state = lock(&self.state);
        let bytes = match state.writes.get(&id.key) {
            Some(written) => written.as_ref().map(|value| value.bytes.clone()),
            None => state.reads.get(&id.key).cloned().flatten().map(|(bytes, _)| bytes),
        };
        bytes.map(|bytes| BucketHandle::<C>::decode(key, bytes)).transpose()
    }
}

impl Transaction {
    /// Stores a value.
    pub fn put(&self, key: &str, value: impl Into<Value>) -> Result<(), HandleError> {
        self.write(key, Some(value.into()))
    }
}

impl<T: Serialize + DeserializeOwned> Transaction<Json<T>> {
    /// Stores `value` as JSON.
    pub fn put(&self, key: &str, value: &T) -> Result<(), HandleError> {
        self.write(key, Some(Json::<T>::encode(value).map_err(HandleError::Encode)?))
    }
}

impl<C> Transaction<C> {
    /// Removes the key's value.
    pub fn delete(&self, key: &str) -> Result<(), HandleError> {
        self.write(key, None)
    }

    /// Returns the same transaction for keys that hold JSON of type `T`.
    #[must_use]
    pub fn json<T: Serialize + DeserializeOwned>(&self) -> Transaction<Json<T>> {
        Transaction { bucket: self.bucket.with(self.bucket.overrides), state: Arc::clone(&self.state) }
    }

    fn write(&self, key: &str, value: Option<Value>) -> Result<(), HandleError> {
        lock(&self.state).writes.insert(self.bucket.id(key)?.key, value);
        Ok(())
    }
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock()
}
