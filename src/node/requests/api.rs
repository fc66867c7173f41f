//! Implements [`Kv`] and [`AtomicKv`] for a node: observes each request, and passes it to its service.

use std::time::Duration;

use super::fleet_gate::StoreAccess;
use super::folders::list_with_folders;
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
use crate::protocol::ring::Release;
use crate::protocol::types::retry::FirstAttempt;
use crate::protocol::types::{Bucket, ObjectId, Trace};

#[deny(clippy::missing_trait_methods)]
impl Kv for Node {
    fn get(&self, id: ObjectId, options: ReadOptions) -> BoxFuture<'_, Result<ReadAnswer, Error>> {
        self.with_services(move |services| {
            services.requests.dispatch_read(id, options, OnMiss::Report, |read| read.answer)
        })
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

    fn submit(&self, request: WriteRequest) -> BoxFuture<'_, Result<WriteAnswer, Error>> {
        self.with_services(move |services| services.requests.submit(request))
    }

    writes_through_submit!();

    crate::kv::lists_through_range!();

    fn list_range(
        &self,
        bucket: Bucket,
        range: ListRange,
        options: ListOptions,
    ) -> BoxFuture<'_, Result<RangePage, Error>> {
        self.with_services(move |services| {
            let request = describe::list(&services.state, &bucket, &range, &options);
            observe(&services.state, request, Some(Metric::Listing), false, move |trace| {
                let options = ListOptions { trace, ..options };
                Box::pin(async move {
                    let mode = if range.repairs_deletes { ListMode::WithDisputed } else { ListMode::WithoutExpired };
                    list_with_folders(&services.requests, &bucket, &range, options, mode).await
                })
            })
        })
    }

    fn changes(&self, bucket: Bucket, options: ChangeOptions) -> BoxFuture<'_, Result<ChangePage, Error>> {
        self.with_services(move |services| {
            let request = Request::new("changes", Effect::Read, &bucket, Target::Bucket);
            let request = Request { wait: options.wait, trace: options.trace, ..request };
            observe(&services.state, request, None, false, move |trace| {
                Box::pin(services.requests.changes(bucket, ChangeOptions { trace, ..options }))
            })
        })
    }

    fn elements(
        &self,
        id: ObjectId,
        cursor: Option<String>,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<ElementPage, Error>> {
        self.with_services(move |services| {
            let request = describe::on_key("elements", Effect::Read, &id);
            observe(&services.state, request, None, false, move |_| {
                Box::pin(elements::read(&services.requests.atomic, id, cursor, timeout))
            })
        })
    }

    fn append_elements(
        &self,
        id: ObjectId,
        value: Value,
        offset: u64,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<(), Error>> {
        self.with_services(move |services| {
            let request = describe::on_key("append elements", Effect::Write, &id);
            let request = Request { sent: request.sent + value.bytes.len(), ..request };
            observe(&services.state, request, None, false, move |_| {
                Box::pin(elements::append(&services.requests.atomic, id, value, offset, timeout))
            })
        })
    }

    fn transact(&self, request: TransactionRequest) -> BoxFuture<'_, Result<TransactionAnswer, Error>> {
        self.with_services(move |services| {
            let described = describe::transaction(&request);
            let metric = Some(Metric::at_quorum(described.effect == Effect::Read));
            observe(&services.state, described, metric, false, move |trace| {
                Box::pin(transactions::transact(&services.requests.atomic, TransactionRequest { trace, ..request }))
            })
        })
    }

    fn bucket_defaults(&self, bucket: Bucket, timeout: Duration) -> BoxFuture<'_, Result<BucketDefaults, Error>> {
        Box::pin(async move {
            let node = &self.services().state;
            if let Some(wait) = confirmation::wait(node, &bucket, node.env.time_limit(timeout)) {
                wait.await?;
            }
            request_defaults(self, &bucket)
        })
    }

    fn configure_bucket(&self, bucket: Bucket, settings: serde_json::Value) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(replace_settings(self, bucket, settings))
    }

    fn ensure_bucket(&self, bucket: Bucket, settings: serde_json::Value) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move { ensure_settings(self, &bucket, &settings).await.map(|result| result.log(&bucket)) })
    }

    fn ensure_and_confirm_bucket(
        &self,
        bucket: Bucket,
        settings: serde_json::Value,
    ) -> BoxFuture<'_, Result<crate::kv::Confirmation, Error>> {
        Box::pin(async move { ensure_settings(self, &bucket, &settings).await })
    }
}

impl AtomicKv for Node {
    fn apply(&self, id: ObjectId, operation: Operation, timeout: Duration) -> BoxFuture<'_, Result<Applied, Error>> {
        Box::pin(async move { self.services().requests.atomic.apply_at_quorum(&id, operation, timeout).await })
    }

    fn cluster_time(&self) -> ClusterTime {
        self.services().state.peers.clock().now()
    }

    fn accepts_write_ids(&self) -> bool {
        self.services().state.gossiper.member_before(Release::WRITE_IDS).is_none()
    }

    fn first_attempt_now(&self) -> FirstAttempt {
        let state = &self.services().state;
        FirstAttempt::of_age(Duration::ZERO, state.estimated_time(), state.config.cluster.max_clock_drift)
    }

    fn has_transactions(&self, bucket: &Bucket) -> bool {
        locks::check_available(&self.services().state, bucket).is_ok()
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
            let services = self.services();
            let mut observation = Observation::of_operation(&services.state, Metric::at_quorum(body.is_read_only()));
            let mut result = transactions::run(&services.requests.atomic, bucket, body, options).await;
            observation.end(&mut result, false);
            result
        })
    }

    fn with_pages<'a>(
        &'a self,
        bucket: &'a Bucket,
        timeout: Duration,
        is_heavy: bool,
        evaluate: &'a mut (dyn FnMut(&Pages) + Send),
    ) -> BoxFuture<'a, bool> {
        Box::pin(async move { self.services().state.collections.with_pages(bucket, timeout, is_heavy, evaluate).await })
    }

    fn flush_collection<'a>(&'a self, id: &'a ObjectId, backlog: Backlog, timeout: Duration) -> BoxFuture<'a, bool> {
        let services = self.services();
        // Pages would close the rest of a bucket that a fleet's loss has partly closed.
        let is_open = || StoreAccess::at_majority(false, 0).admit(&services.state, &id.bucket, None).is_ok();

        if backlog.is_due()
            && services.catalog.is_linearizable(&id.bucket)
            && self.has_transactions(&id.bucket)
            && is_open()
        {
            Box::pin(async move {
                services.state.collections.flush(&services.requests.atomic.locks, id, backlog, timeout).await
            })
        } else {
            Box::pin(async { false })
        }
    }
}
