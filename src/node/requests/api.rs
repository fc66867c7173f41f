//! Implements [`Kv`] and [`AtomicKv`] for a node: observes each request, and passes it to its service.

use std::time::Duration;

use super::list::list_range;
use super::observation::{Metric, Observation, observe};
use super::transactions::{self, TransactionOptions};
use super::{describe, elements};
use crate::datatypes::atomic::{Applied, Operation};
use crate::datatypes::btree::Pages;
use crate::dynamo::coordinator::ListMode;
use crate::features::transactions::Timing;
use crate::kv::atomic::{AtomicKv, Backlog, Body, Output};
use crate::kv::cache::{CacheKv, OnMiss};
use crate::kv::transaction::{TransactionAnswer, TransactionRequest};
use crate::kv::usage::{Effect, Request, Target};
use crate::kv::{
    BucketDefaults, ChangeOptions, ChangePage, ElementPage, Error, Kv, ListOptions, ListRange, RangePage, ReadAnswer,
    ReadOptions, Value, WriteAnswer, WriteRequest, writes_through_submit,
};
use crate::node::Node;
use crate::node::buckets::api::{ensure_settings, replace_settings, request_defaults};
use crate::node::buckets::confirmation;
use crate::node::buckets::locks;
use crate::platform::env::BoxFuture;
use crate::platform::request::RequestContext;
use crate::protocol::causality::clock_verdict::ClusterTime;
use crate::protocol::types::{Bucket, ObjectId, Trace};

#[deny(clippy::missing_trait_methods)]
impl Kv for Node {
    fn get(&self, id: ObjectId, options: ReadOptions) -> BoxFuture<'_, Result<ReadAnswer, Error>> {
        self.inner.requests.get(id, options, OnMiss::Report, |read| read.answer)
    }

    fn as_cache(&self) -> Option<&dyn CacheKv> {
        Some(self)
    }

    fn as_indexes(&self) -> Option<&dyn crate::kv::IndexKv> {
        Some(self)
    }

    fn as_watch(&self) -> Option<&dyn crate::kv::WatchKv> {
        Some(self)
    }

    fn submit(&self, mut request: WriteRequest) -> BoxFuture<'_, Result<WriteAnswer, Error>> {
        let metric = Some(Metric::Write(request.options.w));
        let clock = &self.inner.state.env.clock;
        let described = describe::write(&request);
        let max_delay = described.max_delay;
        let arrived = (!max_delay.is_zero()).then(|| clock.now());
        observe(&self.inner.state, described, metric, request.options.explain, move |trace| {
            if let Some(delay) = arrived.map(|at| clock.now().since(at)) {
                request.options.timeout -= delay.min(max_delay);
                request.add_delay(delay);
            }
            request.options.trace = trace;
            Box::pin(self.inner.requests.write(request))
        })
    }

    writes_through_submit!();

    crate::kv::lists_through_range!();

    fn list_range(
        &self,
        bucket: Bucket,
        range: ListRange,
        options: ListOptions,
    ) -> BoxFuture<'_, Result<RangePage, Error>> {
        let request = describe::list(&self.inner.state, &bucket, &range, &options);
        observe(&self.inner.state, request, Some(Metric::Listing), false, move |trace| {
            let options = ListOptions { trace, ..options };
            Box::pin(async move {
                let mode = if range.repairs_deletes { ListMode::WithDisputed } else { ListMode::WithoutExpired };
                list_range(&self.inner.requests, &bucket, &range, options, mode).await
            })
        })
    }

    fn changes(&self, bucket: Bucket, options: ChangeOptions) -> BoxFuture<'_, Result<ChangePage, Error>> {
        let request = Request::new("changes", Effect::Read, &bucket, Target::Bucket);
        let request = Request { wait: options.wait, trace: options.trace, ..request };
        observe(&self.inner.state, request, None, false, move |trace| {
            Box::pin(self.inner.requests.changes(bucket, ChangeOptions { trace, ..options }))
        })
    }

    fn elements(
        &self,
        id: ObjectId,
        cursor: Option<String>,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<ElementPage, Error>> {
        let request = describe::on_key("elements", Effect::Read, &id);
        observe(&self.inner.state, request, None, false, move |_| {
            Box::pin(elements::read(&self.inner.requests.atomic, id, cursor, timeout))
        })
    }

    fn append_elements(
        &self,
        id: ObjectId,
        value: Value,
        offset: u64,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<(), Error>> {
        let request = describe::on_key("append elements", Effect::Write, &id);
        let request = Request { sent: request.sent + value.bytes.len(), ..request };
        observe(&self.inner.state, request, None, false, move |_| {
            Box::pin(elements::append(&self.inner.requests.atomic, id, value, offset, timeout))
        })
    }

    fn transact(&self, request: TransactionRequest) -> BoxFuture<'_, Result<TransactionAnswer, Error>> {
        let described = describe::transaction(&request);
        let metric = Some(Metric::at_quorum(described.effect == Effect::Read));
        observe(&self.inner.state, described, metric, false, move |trace| {
            Box::pin(transactions::transact(&self.inner.requests.atomic, TransactionRequest { trace, ..request }))
        })
    }

    fn bucket_defaults(&self, bucket: Bucket, timeout: Duration) -> BoxFuture<'_, Result<BucketDefaults, Error>> {
        Box::pin(async move {
            if let Some(wait) = confirmation::wait(&self.inner.state, &bucket, timeout) {
                wait.await?;
            }
            request_defaults(self, &bucket)
        })
    }

    fn configure_bucket(&self, bucket: Bucket, settings: serde_json::Value) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(replace_settings(self, bucket, settings))
    }

    fn ensure_bucket(&self, bucket: Bucket, settings: serde_json::Value) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move { ensure_settings(self, &bucket, &settings).await })
    }
}

impl AtomicKv for Node {
    fn apply(&self, id: ObjectId, operation: Operation, timeout: Duration) -> BoxFuture<'_, Result<Applied, Error>> {
        Box::pin(async move { self.inner.requests.atomic.apply_at_quorum(&id, operation, timeout).await })
    }

    fn cluster_time(&self) -> ClusterTime {
        self.inner.state.peers.clock().now()
    }

    fn has_transactions(&self, bucket: &Bucket) -> bool {
        locks::check_available(&self.inner.state, bucket).is_ok()
    }

    fn run_transaction<'a>(
        &'a self,
        bucket: &'a Bucket,
        body: &'a dyn Body,
        timeout: Duration,
        step_timeout: Duration,
    ) -> BoxFuture<'a, Result<Output, Error>> {
        let trace = RequestContext::current_trace().map(Trace::from);
        let options = TransactionOptions { timeout, timing: Timing::Persistent(step_timeout), durable: 0, trace };
        Box::pin(async move {
            let mut observation = Observation::of_operation(&self.inner.state, Metric::at_quorum(body.is_read_only()));
            let mut result = transactions::run(&self.inner.requests.atomic, bucket, body, options).await;
            observation.end(&mut result, false);
            result
        })
    }

    fn with_pages<'a>(
        &'a self,
        request: (&'a Bucket, Duration),
        is_heavy: bool,
        evaluate: &'a mut (dyn FnMut(&Pages) + Send),
    ) -> BoxFuture<'a, bool> {
        Box::pin(self.inner.state.collections.with_pages(request, is_heavy, evaluate))
    }

    fn flush_collection<'a>(&'a self, id: &'a ObjectId, backlog: Backlog, timeout: Duration) -> BoxFuture<'a, bool> {
        let may_have_pages =
            backlog.is_due() && self.inner.catalog.is_linearizable(&id.bucket) && self.has_transactions(&id.bucket);
        match may_have_pages {
            true => {
                Box::pin(self.inner.state.collections.flush(&self.inner.requests.atomic.locks, id, backlog, timeout))
            }
            false => Box::pin(async { false }),
        }
    }
}
