//! Reads and writes of many keys in one call.

use futures_util::{StreamExt as _, stream};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{BucketHandle, Codec, HandleError, Json, sole_value, uncached};
use crate::kv::batch::{BatchItem, BatchResult, MAX_BATCH_BYTES, MAX_BATCH_OPS};
use crate::kv::context_read::without_waiting_for_repair;
use crate::kv::{BucketDefaults, Outcome, ReadAnswer, ReadOptions, Value, WriteRequest};

/// Bytes of values in one batch. The rest of its limit is for base64, keys and contexts.
const MAX_VALUE_BYTES: usize = MAX_BATCH_BYTES / 2;

/// Number of single requests that one call runs at once.
const CONCURRENT_REQUESTS: usize = 16;

async fn run_all<F: Future>(requests: Vec<F>) -> Vec<F::Output> {
    stream::iter(requests).buffered(CONCURRENT_REQUESTS).collect().await
}

impl BucketHandle {
    /// Like [`put`](Self::put) for each entry, and returns their results in order. It is not atomic. Entries with the same
    /// key are written one after another.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> Result<(), quorate::HandleError> {
    /// let users = quorate::BucketHandle::new(quorate::MockKv::default(), "users")?;
    /// for result in users.put_many([("ada", "London"), ("kofi", "Accra")]).await {
    ///     result?;
    /// }
    /// let cities: Result<Vec<_>, _> = users.get_many(["kofi", "lena"]).await.into_iter().collect();
    /// assert_eq!(cities?, [Some("Accra".into()), None]);
    /// # Ok(()) }
    /// ```
    pub async fn put_many(
        &self,
        entries: impl IntoIterator<Item = (impl AsRef<str>, impl Into<Value>)>,
    ) -> Vec<Result<(), HandleError>> {
        discard_flags(self.advance_many(entries).await)
    }

    /// Like [`put_many`](Self::put_many), with the results of [`advance`](Self::advance).
    pub async fn advance_many(
        &self,
        entries: impl IntoIterator<Item = (impl AsRef<str>, impl Into<Value>)>,
    ) -> Vec<Result<bool, HandleError>> {
        let entries = entries.into_iter().map(|(key, value)| (key.as_ref().to_owned(), Ok(value.into()))).collect();
        self.replace_many(entries).await
    }
}

impl<T: Serialize + DeserializeOwned> BucketHandle<Json<T>> {
    /// Like [`put`](Self::put) for each entry, and returns their results in order. It is not atomic. Entries with the same
    /// key are written one after another.
    pub async fn put_many<'a>(
        &self,
        entries: impl IntoIterator<Item = (impl AsRef<str>, &'a T)>,
    ) -> Vec<Result<(), HandleError>>
    where
        T: 'a,
    {
        discard_flags(self.advance_many(entries).await)
    }

    /// Like [`put_many`](Self::put_many), with the results of [`advance`](Self::advance).
    pub async fn advance_many<'a>(
        &self,
        entries: impl IntoIterator<Item = (impl AsRef<str>, &'a T)>,
    ) -> Vec<Result<bool, HandleError>>
    where
        T: 'a,
    {
        let encode = |value| Json::<T>::encode(value).map_err(HandleError::Encode);
        let entries = entries.into_iter().map(|(key, value)| (key.as_ref().to_owned(), encode(value))).collect();
        self.replace_many(entries).await
    }
}

impl<C: Codec> BucketHandle<C> {
    /// Like [`get`](Self::get) for each key, and returns their results in order. It is not a snapshot.
    pub async fn get_many(
        &self,
        keys: impl IntoIterator<Item = impl AsRef<str>>,
    ) -> Vec<Result<Option<C::Item>, HandleError>> {
        let keys: Vec<String> = keys.into_iter().map(|key| key.as_ref().to_owned()).collect();
        let mut results = Vec::with_capacity(keys.len());
        for keys in keys.chunks(MAX_BATCH_OPS) {
            let answers = match self.defaults().await {
                Ok(defaults) => self.read_batch(keys, &self.overrides.read(defaults)).await,
                Err(error) => {
                    results.extend(keys.iter().map(|_| Err(error.clone().into())));
                    continue;
                }
            };
            let reads: Vec<_> = keys.iter().zip(answers).map(|(key, answer)| self.finish_get(key, answer)).collect();
            results.extend(run_all(reads).await);
        }
        results
    }

    async fn finish_get(&self, key: &str, batched: Option<ReadAnswer>) -> Result<Option<C::Item>, HandleError> {
        let Some(answer) = batched else { return self.get(key).await };
        sole_value(key, answer)?.map(|bytes| Self::decode(key, bytes)).transpose()
    }
}

impl<C> BucketHandle<C> {
    #[cfg(feature = "client")]
    pub(crate) fn with_batches(self, client: impl crate::kv::batch::BatchKv + 'static) -> Self {
        Self { batches: Some(std::sync::Arc::new(client)), ..self }
    }

    async fn replace_many(&self, entries: Vec<(String, Result<Value, HandleError>)>) -> Vec<Result<bool, HandleError>> {
        let mut results = Vec::with_capacity(entries.len());
        let mut batch = Puts::default();
        for (key, value) in entries {
            if !value.as_ref().is_ok_and(|value| batch.can_take(&key, value)) {
                results.extend(self.replace_batch(std::mem::take(&mut batch)).await);
            }
            match value {
                Ok(value) => batch.add(key, value),
                Err(error) => results.push(Err(error)),
            }
        }
        results.extend(self.replace_batch(batch).await);
        results
    }

    async fn replace_batch(&self, puts: Puts) -> Vec<Result<bool, HandleError>> {
        let mut batched = self.write_batch(&puts).await.into_iter();
        let writes: Vec<_> = puts
            .keys
            .iter()
            .zip(puts.values)
            .map(|(key, value)| self.finish_put(key, value, batched.next().flatten()))
            .collect();
        run_all(writes).await
    }

    async fn finish_put(&self, key: &str, value: Value, batched: Option<BatchResult>) -> Result<bool, HandleError> {
        match batched {
            Some(BatchResult::Wrote(Ok(answer))) => Ok(!answer.superseded),
            Some(BatchResult::Wrote(Err(error))) if error.outcome != Outcome::NotApplied => Err(error.into()),
            _ => self.replace(key, Some(value)).await,
        }
    }

    /// Returns the results of the puts that a batch could carry.
    async fn write_batch(&self, puts: &Puts) -> Vec<Option<BatchResult>> {
        // A batch can neither require that a bucket is still a cache, nor first read a key's expiry.
        let needs_single_writes = self.cache_state.expected.is_set() || self.overrides.keep_ttl;
        if puts.keys.len() < 2 || self.batches.is_none() || needs_single_writes {
            return Vec::new();
        }
        let Ok(defaults) = self.write_defaults().await else { return Vec::new() };
        let write = self.overrides.write(defaults);
        let overwrites = defaults.should_overwrite(&write);
        let needs_context = defaults.needs_context && !overwrites;
        let needs_floor = defaults.replaces_only_seen && self.overrides.context_read(defaults).r.is_some();
        let mut found = Vec::new().into_iter();
        if needs_context || needs_floor {
            found = self.read_contexts(&puts.keys, defaults).await.into_iter();
        }

        let put = |(key, value): (&String, &Value)| {
            let mut options = write.clone();
            if needs_context {
                options.context = Some(found.next()??.context);
            } else if needs_floor {
                options.floor = Some(found.next()??.floor);
            }
            let request = WriteRequest { overwrites, options, ..WriteRequest::put(self.id(key).ok()?, value.clone()) };
            Some(BatchItem::Write(self.overrides.apply_to(request)))
        };
        let operations = puts.keys.iter().zip(&puts.values).map(put).collect();
        self.send_batch(operations).await
    }

    /// Returns the read before each put. The list is empty if one level is not enough, so that each key is read alone.
    async fn read_contexts(&self, keys: &[String], defaults: BucketDefaults) -> Vec<Option<ReadAnswer>> {
        let reads = self.overrides.context_read(defaults);
        let options = self.overrides.read(defaults);

        match reads.r {
            None => self.read_batch(keys, &uncached(reads.w, options)).await,
            Some(r) if reads.r_is_enough() => self.read_batch(keys, &without_waiting_for_repair(r, options)).await,
            Some(_) => Vec::new(),
        }
    }

    /// Returns the answer for each key that a batch has read.
    async fn read_batch(&self, keys: &[String], options: &ReadOptions) -> Vec<Option<ReadAnswer>> {
        let operations = keys.iter().map(|key| Some(BatchItem::Read(self.id(key).ok()?, options.clone()))).collect();
        let answer = |result| if let Some(BatchResult::Read(answer)) = result { answer.ok() } else { None };
        self.send_batch(operations).await.into_iter().map(answer).collect()
    }

    /// Returns the result of each operation that was sent. An embedded node needs no batch, because it combines
    /// concurrent requests itself.
    async fn send_batch(&self, operations: Vec<Option<BatchItem>>) -> Vec<Option<BatchResult>> {
        let Some(remote) = &self.batches else { return vec![None; operations.len()] };
        let are_sent: Vec<bool> = operations.iter().map(Option::is_some).collect();
        let operations = operations.into_iter().flatten().collect();
        let results = remote.send_batch(operations).await;
        let mut results =
            results.unwrap_or_else(|error| vec![BatchResult::Wrote(Err(error)); are_sent.len()]).into_iter();
        are_sent.into_iter().map(|is_sent| if is_sent { results.next() } else { None }).collect()
    }
}

fn discard_flags(results: Vec<Result<bool, HandleError>>) -> Vec<Result<(), HandleError>> {
    results.into_iter().map(|result| result.map(drop)).collect()
}

/// Puts of different keys that fit in one batch.
#[derive(Default)]
struct Puts {
    keys: Vec<String>,
    values: Vec<Value>,
    bytes: usize,
}

impl Puts {
    fn can_take(&self, key: &str, value: &Value) -> bool {
        self.keys.len() < MAX_BATCH_OPS
            && self.bytes + value.bytes.len() <= MAX_VALUE_BYTES
            && self.keys.iter().all(|other| other != key)
    }

    fn add(&mut self, key: String, value: Value) {
        self.bytes += value.bytes.len();
        self.keys.push(key);
        self.values.push(value);
    }
}
