//! Implements [`CacheKv`] for a node.

use bytes::Bytes;
use futures_util::FutureExt as _;

use super::describe;
use super::observation::observe;
use crate::kv::cache::{CacheKv, CacheRead, Lease, LeaseUpdate, OnMiss};
use crate::kv::keyspace::{KeyRange, Keys, Keyspace as _};
use crate::kv::usage::{Effect, Request, Target};
use crate::kv::{Error, ListCursor, ListOptions, ListRange, ReadOptions, WriteOptions, check_write};
use crate::node::Node;
use crate::platform::env::{BoxFuture, Env};
use crate::platform::request::{Metering, RequestContext};
use crate::protocol::types::{Bucket, ObjectId};

impl CacheKv for Node {
    fn local_hit(&self, bucket: &Bucket, key: &[u8]) -> Option<Bytes> {
        self.local_hit_if(bucket, key, |_| true)
    }

    fn read_or(&self, id: ObjectId, options: ReadOptions, on_miss: OnMiss) -> BoxFuture<'_, Result<CacheRead, Error>> {
        self.with_services(move |services| {
            let cache = &services.state.cache;
            let leased_from = if on_miss == OnMiss::Lease { cache.bucket(&id.bucket) } else { None };
            let Some(bucket) = leased_from.filter(|bucket| bucket.backing().is_some()) else {
                return services.requests.dispatch_read(id, options, on_miss, |read| read);
            };

            // The caller's loader runs only if the backing bucket has no value.
            Box::pin(async move {
                let read = services.requests.dispatch_read(id.clone(), options.clone(), on_miss, |read| read).await?;
                if !read.answer.siblings.is_empty() {
                    return Ok(read);
                }
                cache.lease_missing_key(&bucket, &id.key, &options, read).await
            })
        })
    }

    fn update_lease(&self, id: ObjectId, lease: Lease, update: LeaseUpdate) -> BoxFuture<'static, Result<(), Error>> {
        let services = std::sync::Arc::clone(&self.services());
        Box::pin(async move {
            let Some(bucket) = services.state.cache.bucket(&id.bucket) else { return Ok(()) };
            if let LeaseUpdate::Fill(value, ttl) = &update {
                let options = WriteOptions { ttl: *ttl, ..WriteOptions::default() };
                check_write(Some(value), &options, services.catalog.rules_of(&id.bucket).max_value)?;
            }

            let bytes = if let LeaseUpdate::Fill(value, _) = &update { value.bytes.len() } else { 0 };
            let request = describe::on_key("update lease", Effect::Write, &id);
            let request = Request { sent: request.sent + bytes, ..request };
            let run = |_| services.state.cache.update_lease(&bucket, &id.key, lease, update).boxed();
            // A refused fill would keep the cache from ever taking load off the origin.
            let context = RequestContext { metering: Metering::Admitted, ..RequestContext::current() };
            context.scope(observe(&services.state, request, None, false, run)).await
        })
    }

    fn cached_range(
        &self,
        bucket: Bucket,
        bounds: ListRange,
        options: ListOptions,
    ) -> BoxFuture<'_, Result<(Vec<Bytes>, Option<ListCursor>), Error>> {
        self.with_services(move |services| {
            let request =
                Request { trace: options.trace, ..Request::new("cached keys", Effect::Read, &bucket, Target::Bucket) };

            let list = async move {
                if bounds.delimiter.is_some() {
                    return Err(Error::bad_parameter("cached keys have no folders; remove delimiter"));
                }

                let after = bounds.resume_after(&bucket, &options)?;
                services.state.wait_while_paused().await;
                services.state.ensure_serving()?;
                let Some(cache) = services.state.cache.bucket(&bucket) else {
                    let detail = format!("{bucket} is not a cache; list /v1/buckets/{bucket}/keys instead");
                    return Err(Error::bad_parameter(detail));
                };

                let range = KeyRange { after, prefix: options.prefix, limit: options.limit };
                let Keys { mut keys, mut resume_after } =
                    services.state.cache.list(&cache, &range, &bounds, options.timeout).await?;
                // Each member replies with up to a page.
                if keys.len() > range.limit {
                    keys.truncate(range.limit);
                    resume_after = keys.last().cloned();
                }

                let cursor = resume_after.map(|position| bounds.cursor_after(&bucket, &range.prefix, position));
                Ok((keys.into_iter().map(|position| bounds.key_at(position)).collect(), cursor))
            };
            observe(&services.state, request, None, false, |_| Box::pin(list))
        })
    }

    fn lease_env(&self) -> &Env {
        &self.host().env
    }
}
