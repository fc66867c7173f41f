//! The requests that only cache buckets have: the leases of loads, and the listing of cached keys.

use bytes::Bytes;
use futures_util::FutureExt as _;

use super::describe;
use super::dispatch::Requests;
use super::observation::observe;
use crate::kv::cache::{Lease, LeaseUpdate};
use crate::kv::keyspace::{KeyRange, Keys};
use crate::kv::usage::{Effect, Request, Target};
use crate::kv::{Error, ListCursor, ListOptions, ReadAnswer, ReadOptions, WriteOptions, check_write};
use crate::node::Node;
use crate::platform::env::BoxFuture;
use crate::platform::request::{Metering, RequestContext};
use crate::protocol::types::{Bucket, ObjectId};

/// A page of the keys that have a fresh value in this region, and the cursor of the next.
type CachedKeys = (Vec<Bytes>, Option<ListCursor>);

impl Node {
    /// Lists a cache's keys. Of `options`, it uses the prefix, bounds, direction, cursor, limit and timeout.
    #[doc(hidden)]
    pub fn cached_keys(&self, bucket: Bucket, options: ListOptions) -> BoxFuture<'_, Result<CachedKeys, Error>> {
        self.with_services(move |services| {
            let request = Request::new("cached keys", Effect::Read, &bucket, Target::Bucket);
            let request = Request { trace: options.trace, ..request };
            observe(&services.state, request, None, false, move |_| {
                Box::pin(services.requests.list_cached(bucket, options))
            })
        })
    }
}

impl Requests {
    /// Answers a read that asks for a lease. A cache without a backing bucket grants it within the read.
    pub(super) fn read_or_lease(&self, id: ObjectId, options: ReadOptions) -> BoxFuture<'_, Result<ReadAnswer, Error>> {
        let Some(bucket) = self.node.cache.bucket(&id.bucket).filter(|bucket| bucket.backing().is_some()) else {
            return self.dispatch_read(id, options);
        };

        // The caller's loader runs only if the backing bucket has no value.
        Box::pin(async move {
            let answer = self.dispatch_read(id.clone(), options.clone()).await?;
            if !answer.siblings.is_empty() {
                return Ok(answer);
            }
            self.node.cache.lease_missing_key(&bucket, &id.key, &options, answer).await
        })
    }

    pub(super) async fn update_lease(&self, id: ObjectId, lease: Lease, update: LeaseUpdate) -> Result<(), Error> {
        let Some(bucket) = self.node.cache.bucket(&id.bucket) else { return Ok(()) };
        let mut request = describe::on_key("update lease", Effect::Write, &id);
        if let LeaseUpdate::Fill(value, ttl) = &update {
            let options = WriteOptions { ttl: *ttl, ..WriteOptions::default() };
            check_write(Some(value), &options, self.catalog.rules_of(&id.bucket).max_value)?;
            request.sent += value.bytes.len();
        }

        // A refused fill would keep the cache from ever taking load off the origin.
        let context = RequestContext { metering: Metering::Admitted, ..RequestContext::current() };
        let run = |_| self.node.cache.update_lease(&bucket, &id.key, lease, update).boxed();
        context.scope(observe(&self.node, request, None, false, run)).await
    }

    async fn list_cached(&self, bucket: Bucket, options: ListOptions) -> Result<CachedKeys, Error> {
        if options.range.delimiter.is_some() {
            return Err(Error::bad_parameter("cached keys have no folders; remove delimiter"));
        }
        let after = options.resume_after(&bucket)?;

        self.node.wait_while_paused().await;
        self.node.ensure_serving()?;
        let Some(cache) = self.node.cache.bucket(&bucket) else {
            let detail = format!("{bucket} is not a cache; list /v1/buckets/{bucket}/keys instead");
            return Err(Error::bad_parameter(detail));
        };

        let ListOptions { prefix, range: bounds, limit, timeout, .. } = options;
        let range = KeyRange { after, prefix, limit };
        let Keys { mut keys, mut resume_after } = self.node.cache.list(&cache, &range, &bounds, timeout).await?;
        // Each member replies with up to a page.
        if keys.len() > limit {
            keys.truncate(limit);
            resume_after = keys.last().cloned();
        }

        let cursor = resume_after.map(|position| bounds.cursor_after(&bucket, &range.prefix, position));
        Ok((keys.into_iter().map(|position| bounds.key_at(position)).collect(), cursor))
    }
}
