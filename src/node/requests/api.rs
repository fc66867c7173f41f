//! Implements [`Kv`] and [`AtomicKv`] for a node: observes each request, and passes it to its service.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::fleet_gate::StoreAccess;
use super::observation::{Metric, Observation, observe};
use super::transactions::{self, TransactionOptions};
use super::{describe, list};
use crate::datatypes::atomic::{Applied, Operation};
use crate::datatypes::btree::Pages;
use crate::features::transactions::Timing;
use crate::kv::atomic::{AtomicKv, Backlog, Body, Output};
use crate::kv::cache::{Lease, LeaseUpdate, OnMiss};
use crate::kv::keyspace::Keyspace as _;
use crate::kv::transaction::{TransactionAnswer, TransactionRequest};
use crate::kv::usage::{Effect, Request, Target};
use crate::kv::{
    BucketChange, BucketDefaults, ChangeOptions, ChangePage, Confirmation, Error, IndexKv, KeyPage, Kv, ListOptions,
    ReadAnswer, ReadOptions, WatchKv, WriteAnswer, WriteRequest,
};
use crate::node::Node;
use crate::node::buckets::api::{ensure_settings, replace_settings, request_defaults};
use crate::node::buckets::confirmation;
use crate::node::buckets::locks;
use crate::platform::env::{BoxFuture, Env};
use crate::platform::request::RequestContext;
use crate::protocol::causality::clock_verdict::ClusterTime;
use crate::protocol::ring::Release;
use crate::protocol::types::retry::FirstAttempt;
use crate::protocol::types::{Bucket, ObjectId, Trace};

impl Kv for Node {
    fn get(&self, id: ObjectId, options: ReadOptions) -> BoxFuture<'_, Result<ReadAnswer, Error>> {
        self.with_services(move |services| match options.on_miss {
            OnMiss::Report => services.requests.dispatch_read(id, options),
            OnMiss::Lease => services.requests.read_or_lease(id, options),
        })
    }

    fn submit(&self, request: WriteRequest) -> BoxFuture<'_, Result<WriteAnswer, Error>> {
        self.with_services(move |services| services.requests.submit(request))
    }

    fn list(&self, bucket: Bucket, options: ListOptions) -> BoxFuture<'_, Result<KeyPage, Error>> {
        self.with_services(move |services| {
            let request = describe::list(&services.state, &bucket, &options);
            observe(&services.state, request, Some(Metric::Listing), false, move |trace| {
                Box::pin(async move { list::page(&services.requests, &bucket, ListOptions { trace, ..options }).await })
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

    fn change_bucket(&self, bucket: Bucket, change: BucketChange) -> BoxFuture<'_, Result<Confirmation, Error>> {
        match change {
            BucketChange::Ensure(named) => Box::pin(async move { ensure_settings(self, &bucket, &named).await }),
            BucketChange::Replace(settings) => Box::pin(replace_settings(self, bucket, settings)),
        }
    }

    fn update_lease(&self, id: ObjectId, lease: Lease, update: LeaseUpdate) -> BoxFuture<'static, Result<(), Error>> {
        let services = Arc::clone(&self.services());
        Box::pin(async move { services.requests.update_lease(id, lease, update).await })
    }

    fn as_watch(&self) -> Option<&dyn WatchKv> {
        Some(self)
    }

    fn as_indexes(&self) -> Option<&dyn IndexKv> {
        Some(self)
    }

    fn local_hit(&self, bucket: &Bucket, key: &[u8]) -> Option<Bytes> {
        self.local_hit_if(bucket, key, |_| true)
    }

    fn environment(&self) -> Env {
        self.env().clone()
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
