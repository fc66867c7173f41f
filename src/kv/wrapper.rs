//! Stores that pass requests on to another.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::cache::{Lease, LeaseUpdate};
use super::{
    BucketChange, BucketDefaults, ChangeOptions, ChangePage, Confirmation, Error, IndexKv, KeyPage, Kv, ListOptions,
    ReadAnswer, ReadOptions, TransactionAnswer, TransactionRequest, WatchKv, WriteAnswer, WriteRequest,
};
use crate::platform::env::{BoxFuture, Env};
use crate::protocol::types::{Bucket, ObjectId};

/// A [`Kv`] that intercepts some reads or writes of keys, and passes every other request on unchanged.
///
/// ```
/// use quorate::options::WriteRequest;
/// use quorate::{BoxFuture, Error, Kv, KvWrapper, Node, WriteAnswer};
///
/// struct Logged(Node);
///
/// impl KvWrapper for Logged {
///     fn wrapped(&self) -> &(impl Kv + ?Sized) {
///         &self.0
///     }
///
///     fn wrap_submit(&self, request: WriteRequest) -> BoxFuture<'_, Result<WriteAnswer, Error>> {
///         println!("writing {}", request.id);
///         self.0.submit(request)
///     }
/// }
/// ```
pub trait KvWrapper: Send + Sync {
    /// Returns the store that gets the requests.
    fn wrapped(&self) -> &(impl Kv + ?Sized);

    /// Handles [`Kv::get`].
    fn wrap_get(&self, id: ObjectId, options: ReadOptions) -> BoxFuture<'_, Result<ReadAnswer, Error>> {
        self.wrapped().get(id, options)
    }

    /// Handles [`Kv::submit`], and so every put and delete outside a transaction.
    fn wrap_submit(&self, request: WriteRequest) -> BoxFuture<'_, Result<WriteAnswer, Error>> {
        self.wrapped().submit(request)
    }

    /// Handles [`Kv::transact`].
    fn wrap_transact(&self, request: TransactionRequest) -> BoxFuture<'_, Result<TransactionAnswer, Error>> {
        self.wrapped().transact(request)
    }

    /// Handles [`Kv::local_hit`]. By default there are none, so that `wrap_get` sees every read.
    #[doc(hidden)]
    fn wrap_local_hit(&self, _bucket: &Bucket, _key: &[u8]) -> Option<Bytes> {
        None
    }
}

impl<W: KvWrapper> Kv for W {
    fn get(&self, id: ObjectId, options: ReadOptions) -> BoxFuture<'_, Result<ReadAnswer, Error>> {
        self.wrap_get(id, options)
    }

    fn submit(&self, request: WriteRequest) -> BoxFuture<'_, Result<WriteAnswer, Error>> {
        self.wrap_submit(request)
    }

    fn list(&self, bucket: Bucket, options: ListOptions) -> BoxFuture<'_, Result<KeyPage, Error>> {
        self.wrapped().list(bucket, options)
    }

    fn transact(&self, request: TransactionRequest) -> BoxFuture<'_, Result<TransactionAnswer, Error>> {
        self.wrap_transact(request)
    }

    fn changes(&self, bucket: Bucket, options: ChangeOptions) -> BoxFuture<'_, Result<ChangePage, Error>> {
        self.wrapped().changes(bucket, options)
    }

    fn bucket_defaults(&self, bucket: Bucket, timeout: Duration) -> BoxFuture<'_, Result<BucketDefaults, Error>> {
        self.wrapped().bucket_defaults(bucket, timeout)
    }

    fn change_bucket(&self, bucket: Bucket, change: BucketChange) -> BoxFuture<'_, Result<Confirmation, Error>> {
        self.wrapped().change_bucket(bucket, change)
    }

    fn update_lease(&self, id: ObjectId, lease: Lease, update: LeaseUpdate) -> BoxFuture<'static, Result<(), Error>> {
        self.wrapped().update_lease(id, lease, update)
    }

    fn as_watch(&self) -> Option<&dyn WatchKv> {
        self.wrapped().as_watch()
    }

    fn as_indexes(&self) -> Option<&dyn IndexKv> {
        self.wrapped().as_indexes()
    }

    fn local_hit(&self, bucket: &Bucket, key: &[u8]) -> Option<Bytes> {
        self.wrap_local_hit(bucket, key)
    }

    fn environment(&self) -> Env {
        self.wrapped().environment()
    }
}

impl<K: Kv + ?Sized> KvWrapper for Arc<K> {
    fn wrapped(&self) -> &(impl Kv + ?Sized) {
        &**self
    }

    fn wrap_local_hit(&self, bucket: &Bucket, key: &[u8]) -> Option<Bytes> {
        K::local_hit(self, bucket, key)
    }
}
