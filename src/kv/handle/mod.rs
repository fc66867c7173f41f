//! The convenient API for one bucket, built on [`Kv`].

mod atomic;
mod codec;
mod error;
mod expiry;
mod explain;
mod idempotency;
mod index;
mod load;
mod lock;
mod many;
mod mergeable;
mod miss;
mod options;
mod range;
mod restore;
mod shared_loads;
mod suspension;
mod transaction;
mod update;
mod watch;

use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

pub use codec::{Codec, Counter, Json, Map, Set};
pub use error::{BoxError, HandleError};
pub use lock::LockGuard;
use options::{DefaultsCache, Overrides};
pub use range::{Scan, ScanEntry, ScanPage};
use restore::ExpectedCache;
use shared_loads::SharedLoads;
use suspension::Suspension;
pub use transaction::Transaction;
pub use update::KeyEntry;

use super::batch::BatchKv;
use super::cache::{CacheProblem, CacheProblemKind};
use super::context_read::{ContextRead, readable, uncached};
use super::ensure::Confirmation;
use super::near_cache::{NearCache, is_single_replica};
use super::{
    BucketChange, BucketDefaults, Error, ErrorCode, Kv, Lifetime, ReadAnswer, Session, Value, WriteOptions,
    WriteRequest,
};
use crate::protocol::quorum::Level;
use crate::protocol::types::{Bucket, Key, ObjectId};

/// A handle to one bucket of an embedded node, a remote cluster or a mock.
///
/// Clones are cheap.
///
/// Requests use the bucket's own consistency levels. Methods such as [`level`](Self::level) and [`ttl`](Self::ttl)
/// return an adjusted handle, to keep or to use for one call.
///
/// ```
/// use quorate::{BucketHandle, Level, MockKv};
///
/// # #[tokio::main] async fn main() -> Result<(), quorate::HandleError> {
/// let scores = BucketHandle::new(MockKv::default(), "high-scores")?.json::<u32>();
/// scores.put("ada", &7).await?;
/// scores.update("ada", |siblings| siblings.into_iter().fold(9, u32::max)).await?;
/// assert_eq!(scores.level(Level::One).get("ada").await?, Some(9));
/// # Ok(()) }
/// ```
pub struct BucketHandle<C = Bytes> {
    kv: Arc<dyn Kv>,
    bucket: Bucket,
    defaults: Arc<DefaultsCache>,
    cache_state: Arc<CacheState>,
    on_cache_problem: Option<Arc<ProblemHook>>,
    overrides: Overrides,
    /// The near cache inside `kv`, for hits that need no allocation.
    near: Option<NearCache>,
    /// Whether `kv` must see every read, because it is a session or explains them.
    skips_local_hits: bool,
    /// Whether `kv` gives every write the same idempotency key.
    has_idempotency_key: bool,
    /// The remote client that `kv` is, which sends many keys in one request.
    batches: Option<Arc<dyn BatchKv>>,
    codec: PhantomData<fn() -> C>,
}

type ProblemHook = dyn Fn(&CacheProblem) + Send + Sync;

/// The state with which a handle and its clones work around a failing cache.
#[derive(Default)]
struct CacheState {
    loads: SharedLoads,
    suspension: Suspension,
    expected: ExpectedCache,
}

impl BucketHandle {
    /// Opens a bucket of any [`Kv`]. Buckets need no creation, so this only validates the name.
    pub fn new(kv: impl Kv + 'static, bucket: &str) -> Result<Self, HandleError> {
        Ok(Self {
            kv: Arc::new(kv),
            bucket: Bucket::new(bucket)?,
            defaults: Arc::default(),
            cache_state: Arc::default(),
            on_cache_problem: None,
            overrides: Overrides::default(),
            near: None,
            skips_local_hits: false,
            has_idempotency_key: false,
            batches: None,
            codec: PhantomData,
        })
    }

    /// Returns a handle that stores values of type `T` as JSON.
    #[must_use]
    pub fn json<T: Serialize + DeserializeOwned>(&self) -> BucketHandle<Json<T>> {
        self.with(self.overrides)
    }

    /// Replaces the key's value. If the bucket keeps siblings, a concurrent write can survive as one.
    pub async fn put(&self, key: &str, value: impl Into<Value>) -> Result<(), HandleError> {
        self.replace(key, Some(value.into())).await.map(drop)
    }

    /// Like [`put`](Self::put), for a bucket with `order_by`. Returns `false` if the key has a higher value or is deleted,
    /// so that nothing has changed.
    pub async fn advance(&self, key: &str, value: impl Into<Value>) -> Result<bool, HandleError> {
        self.replace(key, Some(value.into())).await
    }
}

impl<T: Serialize + DeserializeOwned> BucketHandle<Json<T>> {
    /// Replaces the key's value with `value` as JSON.
    pub async fn put(&self, key: &str, value: &T) -> Result<(), HandleError> {
        self.replace(key, Some(Json::<T>::encode(value).map_err(HandleError::Encode)?)).await.map(drop)
    }

    /// Like [`put`](Self::put), for a bucket with `order_by`. Returns `false` if the key has a higher value or is deleted,
    /// so that nothing has changed.
    pub async fn advance(&self, key: &str, value: &T) -> Result<bool, HandleError> {
        self.replace(key, Some(Json::<T>::encode(value).map_err(HandleError::Encode)?)).await
    }
}

impl<C: Codec> BucketHandle<C> {
    /// Returns the key's value, or [`HandleError::Conflict`] if concurrent writes left different ones. A value
    /// concurrent with a delete is returned, and [`entry`](Self::entry) shows that delete.
    pub async fn get(&self, key: &str) -> Result<Option<C::Item>, HandleError> {
        let bytes = match self.local_hit(key).await {
            Some(bytes) => Some(bytes),
            None => sole_value(key, Box::pin(self.read(key)).await?)?,
        };
        bytes.map(|bytes| Self::decode(key, bytes)).transpose()
    }

    /// Returns all concurrent values of the key, newest first.
    pub async fn siblings(&self, key: &str) -> Result<Vec<C::Item>, HandleError> {
        values(self.read(key).await?).map(|bytes| Self::decode(key, bytes)).collect()
    }

    fn decode(key: &str, bytes: Bytes) -> Result<C::Item, HandleError> {
        C::decode(bytes).map_err(|source| HandleError::Decode { key: key.into(), source })
    }
}

impl<C> BucketHandle<C> {
    /// Deletes the key. Deleting a missing key succeeds.
    ///
    /// It removes every value that a read through this handle is certain to see, and so fails if the read level is
    /// unavailable. A handle that sets only its [write level](Self::write_level) then removes what that level sees.
    pub async fn delete(&self, key: &str) -> Result<(), HandleError> {
        self.replace(key, None).await.map(drop)
    }

    /// Creates the bucket if needed, and changes only the given settings, such as `json!({"role": "cache", "ttl": "5m"})`.
    /// Call this at startup: it keeps an operator's other settings, and if the node already has the given values, it
    /// writes nothing and needs neither a majority nor the manage right. A null resets a setting, and may write each time.
    ///
    /// After `"role": "cache"`, this handle and its clones never write to a store bucket of that name. If the cluster
    /// loses the cache, their next write or [`get_or_load`](Self::get_or_load) creates it again.
    ///
    /// If the node has the values but reaches no majority, which may have changed them, this logs a warning and succeeds.
    pub async fn ensure(&self, settings: serde_json::Value) -> Result<(), HandleError> {
        let result = self.kv.ensure_bucket(self.bucket.clone(), settings.clone()).await;
        self.record_ensure(&settings, result)
    }

    /// Like [`ensure`](Self::ensure), but returns whether a majority has confirmed the settings, instead of logging.
    pub async fn ensure_and_confirm(&self, settings: serde_json::Value) -> Result<Confirmation, HandleError> {
        let result = self.kv.change_bucket(self.bucket.clone(), BucketChange::Ensure(settings.clone())).await;
        self.record_ensure(&settings, result)
    }

    fn record_ensure<T>(&self, settings: &serde_json::Value, result: Result<T, Error>) -> Result<T, HandleError> {
        if restore::are_acceptable(&result) {
            self.cache_state.expected.add(settings);
        }
        self.defaults.clear();
        Ok(result?)
    }

    /// Replaces the bucket's settings: unlike with [`ensure`](Self::ensure), most omitted ones revert to their defaults.
    /// A change needs a majority of the members; repeating the settings that the node already has does not, unless they name
    /// `protected`. Such a call changes nothing on the other side of a cut.
    pub async fn configure(&self, settings: serde_json::Value) -> Result<(), HandleError> {
        let attempt = || self.kv.configure_bucket(self.bucket.clone(), settings.clone());
        let result = match attempt().await {
            // Another instance created the bucket at the same moment.
            Err(error) if error.code == ErrorCode::PreconditionRequired => attempt().await,
            result => result,
        };
        if restore::are_acceptable(&result) {
            self.cache_state.expected.replace(&settings);
        }
        self.defaults.clear();
        Ok(result?)
    }

    /// Returns a handle that reads and writes at `level`.
    #[must_use]
    pub fn level(&self, level: Level) -> Self {
        self.with(Overrides { r: Some(readable(level)), w: Some(level), ..self.overrides })
    }

    /// Returns a handle that reads at `level`.
    #[must_use]
    pub fn read_level(&self, level: Level) -> Self {
        self.with(Overrides { r: Some(level), ..self.overrides })
    }

    /// Returns a handle that writes at `level`.
    #[must_use]
    pub fn write_level(&self, level: Level) -> Self {
        self.with(Overrides { w: Some(level), ..self.overrides })
    }

    /// Returns a handle whose reads and writes of single keys let fallback nodes stand in for owners that are down, or do
    /// not, whatever the bucket's `sloppy`.
    #[must_use]
    pub fn sloppy(&self, sloppy: bool) -> Self {
        self.with(Overrides { sloppy: Some(sloppy), ..self.overrides })
    }

    /// Returns a handle whose writes, including updates, expire after `ttl`.
    #[must_use]
    pub fn ttl(&self, ttl: Duration) -> Self {
        self.with(Overrides { ttl: Lifetime::For(ttl), ..self.overrides })
    }

    /// Returns a handle whose writes through a remote client take one round trip in every kind of bucket; see
    /// [`WriteRequest::in_one_round_trip`] for the risk.
    #[must_use]
    pub fn one_round_trip(&self) -> Self {
        self.with(Overrides { one_round_trip: true, ..self.overrides })
    }

    /// Returns a handle that allows `timeout` for each request, instead of one second, or five for a transaction. It also
    /// limits the wait for another caller's lease in [`get_or_load`](Self::get_or_load), which is otherwise a minute.
    #[must_use]
    pub fn timeout(&self, timeout: Duration) -> Self {
        self.with(Overrides { timeout: Some(timeout), ..self.overrides })
    }

    /// Returns a handle that calls `hook` for each failure that [`get_or_load`](Self::get_or_load) works around, and
    /// when it finds its cache's settings lost. The hook must not block. Without one, a process logs a warning for each
    /// kind of problem at most every ten seconds.
    #[must_use]
    pub fn on_cache_problem(&self, hook: impl Fn(&CacheProblem) + Send + Sync + 'static) -> Self {
        Self { on_cache_problem: Some(Arc::new(hook)), ..self.clone() }
    }

    /// Returns a handle in a new [`Session`]: at any level, it reads its own writes and never sees a key go back in
    /// time. Its clones share the session.
    #[must_use]
    pub fn session(&self) -> Self {
        Self { kv: Arc::new(Session::new(Arc::clone(&self.kv))), skips_local_hits: true, batches: None, ..self.clone() }
    }

    fn with<D>(&self, overrides: Overrides) -> BucketHandle<D> {
        BucketHandle {
            kv: Arc::clone(&self.kv),
            bucket: self.bucket.clone(),
            defaults: Arc::clone(&self.defaults),
            cache_state: Arc::clone(&self.cache_state),
            on_cache_problem: self.on_cache_problem.clone(),
            overrides,
            near: self.near.clone(),
            skips_local_hits: self.skips_local_hits,
            has_idempotency_key: self.has_idempotency_key,
            batches: self.batches.clone(),
            codec: PhantomData,
        }
    }

    fn id(&self, key: &str) -> Result<ObjectId, HandleError> {
        Ok(ObjectId::new(self.bucket.clone(), Key::new(key.to_owned())?))
    }

    async fn defaults(&self) -> Result<BucketDefaults, Error> {
        self.defaults.get(&*self.kv, &self.bucket, self.overrides.timeout()).await
    }

    /// Returns the near cache if this handle may read it directly.
    fn readable_near_cache(&self) -> Option<&NearCache> {
        if self.skips_local_hits {
            return None;
        }

        let near = self.near.as_ref()?;
        let level = self.overrides.r.or_else(|| Some(self.defaults.last()?.r))?;
        is_single_replica(level).then_some(near)
    }

    /// Looks the key up in this process, without allocating: in the near cache, or else in an embedded node's cache bucket.
    /// Every read that can be a local hit starts here.
    async fn local_hit(&self, key: &str) -> Option<Bytes> {
        // A loop of hits would otherwise keep the invalidations on its thread from ever running.
        tokio::task::coop::consume_budget().await;
        match self.readable_near_cache() {
            Some(near) => near.hit(&self.bucket, key.as_bytes()),
            None if self.skips_local_hits || self.overrides.r.is_some_and(|r| !r.is_one()) => None,
            None => self.kv.local_hit(&self.bucket, key.as_bytes()),
        }
    }

    async fn read(&self, key: &str) -> Result<ReadAnswer, HandleError> {
        let id = self.id(key)?;
        let defaults = self.defaults().await?;
        Ok(self.kv.get(id, self.overrides.read(defaults)).await?)
    }

    fn report(&self, kind: CacheProblemKind, key: Option<&str>, cause: impl Into<BoxError>) {
        let problem = CacheProblem { kind, bucket: self.bucket.clone(), key: key.map(Into::into), cause: cause.into() };
        match &self.on_cache_problem {
            Some(hook) => hook(&problem),
            None => problem.log(),
        }
    }

    /// Begins a write, and returns the bucket's defaults for it.
    async fn write_defaults(&self) -> Result<BucketDefaults, Error> {
        self.cache_state.loads.record_write();
        let defaults = self.defaults().await?;
        if defaults.is_store && self.cache_state.expected.is_set() {
            return Box::pin(restore::before_write(self)).await;
        }
        Ok(defaults)
    }

    /// Sends a write without a condition. A node refuses it if the handle's cache is gone, which restores the cache.
    /// Returns `false` if the write is superseded.
    fn put_or_delete(&self, request: WriteRequest) -> impl Future<Output = Result<bool, Error>> {
        let mut request = self.overrides.apply_to(request);
        request.requires_cache = self.cache_state.expected.is_set();
        // Requests stay out of the future, which every caller's own future contains.
        let retry = request.requires_cache.then(|| Box::new(request.clone()));
        let first = self.kv.submit(request);
        async move {
            let result = first.await.map(|answer| !answer.superseded);
            let retry = match retry {
                Some(retry) if result.as_ref().is_err_and(restore::is_refusal) => retry,
                _ => return result,
            };
            drop(result);
            Box::pin(restore::before_write(self)).await?;
            self.kv.submit(*retry).await.map(|answer| !answer.superseded)
        }
    }

    /// Writes a value, or a tombstone for `None`, over the key's current values. Returns `false` if it is superseded.
    async fn replace(&self, key: &str, value: Option<Value>) -> Result<bool, HandleError> {
        let id = self.id(key)?;
        let defaults = self.write_defaults().await?;
        let result = match self.write(id.clone(), value.clone(), defaults).await {
            // The bucket's settings have changed, or it is a cache whose backing bucket rejects blind writes.
            Err(error)
                if error.code == ErrorCode::ContextRequired
                    && (!defaults.needs_context || defaults.accepts_overwrite) =>
            {
                self.write(id, value, BucketDefaults { needs_context: true, accepts_overwrite: false, ..defaults })
                    .await
            }
            result => result,
        };
        Ok(result?)
    }

    async fn write(&self, id: ObjectId, value: Option<Value>, defaults: BucketDefaults) -> Result<bool, Error> {
        let mut write = self.overrides.write(defaults);
        let overwrites = defaults.should_overwrite(&write);
        let defaults = BucketDefaults { needs_context: defaults.needs_context && !overwrites, ..defaults };
        if defaults.needs_context {
            self.reject_idempotency_key("a write that needs a context, as below a quorum or with sloppy,")?;
        }
        if defaults.needs_context || defaults.replaces_only_seen {
            let mut reads = self.overrides.context_read(defaults);
            if value.is_some() {
                reads = reads.may_miss_if(true);
            }
            match Box::pin(self.read_before_write(&id, reads, &mut write, defaults)).await {
                // A put at `any` must succeed with every owner down. It becomes a sibling.
                Err(_) if write.w == Level::Any && value.is_some() => {}
                result => result?,
            }
        }

        let mut request = match value {
            Some(value) => WriteRequest { overwrites, ..WriteRequest::put(id, value).with_options(write) },
            None => WriteRequest::delete(id).with_options(WriteOptions { ttl: Lifetime::default(), ..write }),
        };
        if self.overrides.keep_ttl && !request.is_delete() {
            Box::pin(self.read_current_expiry(&mut request, defaults)).await?;
        }
        self.put_or_delete(request).await
    }

    /// Gives a write the context or floor with which it replaces every version that this handle is certain to read.
    async fn read_before_write(
        &self,
        id: &ObjectId,
        reads: ContextRead,
        write: &mut WriteOptions,
        defaults: BucketDefaults,
    ) -> Result<(), Error> {
        let options = self.overrides.read(defaults);

        if defaults.needs_context {
            write.context = Some(reads.read(&*self.kv, id, options).await?.context);
        } else if defaults.replaces_only_seen {
            match reads.read_at_r(&*self.kv, id, options).await {
                Ok(found) => write.floor = found.map(|found| found.floor),
                // A client that may only write has no read to agree with.
                Err(error) if error.code == ErrorCode::Unauthorized => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

impl<C> Clone for BucketHandle<C> {
    fn clone(&self) -> Self {
        self.with(self.overrides)
    }
}

impl<C> fmt::Debug for BucketHandle<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BucketHandle")
            .field("bucket", &self.bucket)
            .field("overrides", &self.overrides)
            .finish_non_exhaustive()
    }
}

impl NearCache {
    /// Returns a handle to a bucket. All handles of a near cache share its entries.
    pub fn open_bucket(&self, name: &str) -> Result<BucketHandle, HandleError> {
        Ok(BucketHandle { near: Some(self.clone()), ..BucketHandle::new(self.clone(), name)? })
    }
}

fn values(answer: ReadAnswer) -> impl Iterator<Item = Bytes> {
    answer.siblings.into_iter().filter_map(|sibling| Some(sibling.value?.bytes))
}

fn sole_value(key: &str, answer: ReadAnswer) -> Result<Option<Bytes>, HandleError> {
    sole_of(key, values(answer).collect())
}

fn sole_of(key: &str, mut values: Vec<Bytes>) -> Result<Option<Bytes>, HandleError> {
    if values.windows(2).any(|pair| pair[0] != pair[1]) {
        return Err(HandleError::Conflict { key: key.into(), siblings: values.len() });
    }
    Ok(values.pop())
}
