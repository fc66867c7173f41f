//! Macros for types that wrap a [`Kv`].
//!
//! Most methods of [`Kv`] have a default that rejects the request, so a wrapper that omits one still compiles. Every
//! wrapper therefore denies `clippy::missing_trait_methods`, which a repository test checks.

use std::sync::Arc;

use super::Kv;

/// Implements the listed methods of [`Kv`] by calling them on another implementation.
///
/// `forward!([this => this.kv] get, list)` calls `self.kv`. With `[this => this.kv, delay]`, each request's future is
/// passed to `self.delay`.
macro_rules! forward {
    ($to:tt $($method:ident),+) => {
        $(forward!(@$method $to);)+
    };
    (@get $to:tt) => {
        forward!(@request $to get(
            id: $crate::protocol::types::ObjectId, options: $crate::kv::ReadOptions
        ) -> $crate::kv::ReadAnswer);
    };
    (@put $to:tt) => {
        forward!(@request $to put(
            id: $crate::protocol::types::ObjectId, value: $crate::kv::Value, options: $crate::kv::WriteOptions
        ) -> $crate::kv::WriteAnswer);
    };
    (@put_until $to:tt) => {
        forward!(@request $to put_until(
            id: $crate::protocol::types::ObjectId, value: $crate::kv::Value,
            expires_at: $crate::protocol::types::Wall, options: $crate::kv::WriteOptions
        ) -> $crate::kv::WriteAnswer);
    };
    (@delete $to:tt) => {
        forward!(@request $to delete(
            id: $crate::protocol::types::ObjectId, options: $crate::kv::WriteOptions
        ) -> $crate::kv::WriteAnswer);
    };
    (@submit $to:tt) => {
        forward!(@request $to submit(request: $crate::kv::WriteRequest) -> $crate::kv::WriteAnswer);
    };
    (@list $to:tt) => {
        forward!(@request $to list(
            bucket: $crate::protocol::types::Bucket, options: $crate::kv::ListOptions
        ) -> $crate::kv::KeyPage);
    };
    (@list_range $to:tt) => {
        forward!(@request $to list_range(
            bucket: $crate::protocol::types::Bucket, range: $crate::kv::ListRange, options: $crate::kv::ListOptions
        ) -> $crate::kv::RangePage);
    };
    (@changes $to:tt) => {
        forward!(@request $to changes(
            bucket: $crate::protocol::types::Bucket, options: $crate::kv::ChangeOptions
        ) -> $crate::kv::ChangePage);
    };
    (@transact $to:tt) => {
        forward!(@request $to transact(request: $crate::kv::TransactionRequest) -> $crate::kv::TransactionAnswer);
    };
    (@elements $to:tt) => {
        forward!(@request $to elements(
            id: $crate::protocol::types::ObjectId, cursor: Option<String>, timeout: std::time::Duration
        ) -> $crate::kv::ElementPage);
    };
    (@append_elements $to:tt) => {
        forward!(@request $to append_elements(
            id: $crate::protocol::types::ObjectId, value: $crate::kv::Value, offset: u64, timeout: std::time::Duration
        ) -> ());
    };
    (@bucket_defaults $to:tt) => {
        forward!(@request $to bucket_defaults(
            bucket: $crate::protocol::types::Bucket, timeout: std::time::Duration
        ) -> $crate::kv::BucketDefaults);
    };
    (@ensure_bucket $to:tt) => {
        forward!(@request $to ensure_bucket(bucket: $crate::protocol::types::Bucket, settings: serde_json::Value) -> ());
    };
    (@ensure_and_confirm_bucket $to:tt) => {
        forward!(@request $to ensure_and_confirm_bucket(
            bucket: $crate::protocol::types::Bucket, settings: serde_json::Value
        ) -> $crate::kv::Confirmation);
    };
    (@configure_bucket $to:tt) => {
        forward!(@request $to configure_bucket(bucket: $crate::protocol::types::Bucket, settings: serde_json::Value) -> ());
    };
    (@as_cache [$this:ident => $kv:expr $(, $wrap:ident)?]) => {
        fn as_cache(&self) -> Option<&dyn $crate::kv::cache::CacheKv> {
            let $this = self;
            $kv.as_cache()
        }
    };
    (@as_indexes [$this:ident => $kv:expr $(, $wrap:ident)?]) => {
        fn as_indexes(&self) -> Option<&dyn $crate::kv::IndexKv> {
            let $this = self;
            $kv.as_indexes()
        }
    };
    (@as_watch [$this:ident => $kv:expr $(, $wrap:ident)?]) => {
        fn as_watch(&self) -> Option<&dyn $crate::kv::WatchKv> {
            let $this = self;
            $kv.as_watch()
        }
    };
    (@request [$this:ident => $kv:expr $(, $wrap:ident)?] $method:ident($($name:ident: $type:ty),+) -> $answer:ty) => {
        fn $method(&self, $($name: $type),+) -> $crate::platform::env::BoxFuture<'_, Result<$answer, $crate::kv::Error>> {
            let $this = self;
            let request = $kv.$method($($name),+);
            $(let request = Box::pin(self.$wrap(request));)?
            request
        }
    };
}
pub(crate) use forward;

/// Implements `put`, `put_until` and `delete` for a [`Kv`] that implements `submit`.
macro_rules! writes_through_submit {
    () => {
        fn put(
            &self,
            id: $crate::protocol::types::ObjectId,
            value: $crate::kv::Value,
            options: $crate::kv::WriteOptions,
        ) -> $crate::platform::env::BoxFuture<'_, Result<$crate::kv::WriteAnswer, $crate::kv::Error>> {
            self.submit($crate::kv::WriteRequest::put(id, value).with_options(options))
        }

        fn put_until(
            &self,
            id: $crate::protocol::types::ObjectId,
            value: $crate::kv::Value,
            expires_at: $crate::protocol::types::Wall,
            options: $crate::kv::WriteOptions,
        ) -> $crate::platform::env::BoxFuture<'_, Result<$crate::kv::WriteAnswer, $crate::kv::Error>> {
            self.submit($crate::kv::WriteRequest::put(id, value).with_options(options).with_expiry(expires_at))
        }

        fn delete(
            &self,
            id: $crate::protocol::types::ObjectId,
            options: $crate::kv::WriteOptions,
        ) -> $crate::platform::env::BoxFuture<'_, Result<$crate::kv::WriteAnswer, $crate::kv::Error>> {
            self.submit($crate::kv::WriteRequest::delete(id).with_options(options))
        }
    };
}
pub(crate) use writes_through_submit;

/// Implements `list` with the type's own `list_range`.
macro_rules! lists_through_range {
    () => {
        fn list(
            &self,
            bucket: $crate::protocol::types::Bucket,
            options: $crate::kv::ListOptions,
        ) -> $crate::platform::env::BoxFuture<'_, Result<$crate::kv::KeyPage, $crate::kv::Error>> {
            let page = self.list_range(bucket, $crate::kv::ListRange::default(), options);
            Box::pin(async move { page.await.map(Into::into) })
        }
    };
}
pub(crate) use lists_through_range;

#[deny(clippy::missing_trait_methods)]
impl<K: Kv + ?Sized> Kv for Arc<K> {
    forward!([this => **this] get, put, put_until, delete, submit, list, list_range, changes, transact);
    forward!([this => **this] elements, append_elements, ensure_and_confirm_bucket);
    forward!([this => **this] bucket_defaults, configure_bucket, ensure_bucket, as_cache, as_watch, as_indexes);
}
