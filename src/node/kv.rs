//! Implements [`Kv`] for an embedded node: validates requests, verifies and signs tokens, and converts objects to
//! responses.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::TryFutureExt as _;

use super::metering::{self, metered};
use super::readiness::MISSES_LAYOUT;
use super::transactions::TransactionOptions;
use super::{Node, elements, transactions};
use crate::datatypes::atomic::{Applied, Operation};
use crate::datatypes::btree::Pages;
use crate::dynamo::cluster::JoinState;
use crate::dynamo::coordinator::ListMode;
use crate::dynamo::coordinator::{CoordinatedRead, CoordinatedWrite, SessionFloor, WritePlan};
use crate::dynamo::peers::trace::{RequestSpan, is_on};
use crate::features::atomic::AtomicPlan;
use crate::features::feed::FeedHost;
use crate::features::transactions::Timing;
use crate::kv::admin::{BucketAdmin, BucketRules};
use crate::kv::atomic::{AtomicKv, Backlog, Body, Output};
use crate::kv::cache::{CacheKv, OnMiss};
use crate::kv::mergeable::{not_mergeable_error, tokens_of};
use crate::kv::transaction::{TransactionAnswer, TransactionRequest};
use crate::kv::usage::{Effect, Request, Target};
use crate::kv::{
    BucketDefaults, ChangeOptions, ChangePage, ContextToken, ETag, ElementPage, Error, ErrorCode, FloorToken, Kv,
    ListOptions, ListRange, Outcome, RangePage, ReadAnswer, ReadOptions, Value, WriteAnswer, WriteOptions,
    WriteRequest, check_write, expired, open_context, open_floor, payload_of, request_of, requested_lifetime, views,
    writes_through_submit,
};
use crate::platform::env::BoxFuture;
use crate::platform::metrics::{OperationMetrics, OutcomeLabel};
use crate::platform::request::RequestContext;
use crate::protocol::causality::{Object, Payload, Supersedes, TokenKeys};
use crate::protocol::quorum::{Explain, Level};
use crate::protocol::ring::BucketKind;
use crate::protocol::types::{Bucket, Mono, ObjectId, Trace, Wall};

#[deny(clippy::missing_trait_methods)]
impl Kv for Node {
    fn get(&self, id: ObjectId, options: ReadOptions) -> BoxFuture<'_, Result<ReadAnswer, Error>> {
        if let Some(hit) = metering::quick_hit(self, &id, &options) {
            return Box::pin(std::future::ready(Ok(hit.answer)));
        }
        metered(self, metering::read(&id, &options), options.explain, move |trace| {
            let options = ReadOptions { trace, ..options };
            match self.inner.cache.bucket(&id.bucket) {
                Some(bucket) => {
                    Box::pin(self.read_cache(bucket, id, options, OnMiss::Report).map_ok(|read| read.answer))
                }
                None => self.read_store(id, options),
            }
        })
    }

    fn as_cache(&self) -> Option<&dyn CacheKv> {
        Some(self)
    }

    fn as_watch(&self) -> Option<&dyn crate::kv::WatchKv> {
        Some(self)
    }

    fn submit(&self, mut request: WriteRequest) -> BoxFuture<'_, Result<WriteAnswer, Error>> {
        let described = metering::write(&request);
        let verb = described.verb;
        metered(self, described, request.options.explain, move |trace| {
            request.options.trace = trace;
            self.logged(self.start_span(trace, verb, &request.id.bucket), || self.write_with_metrics(request))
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
        metered(self, metering::list(self, &bucket, &range, &options), false, move |trace| {
            let span = self.start_span(trace, "list", &bucket);
            self.logged(span, || {
                self.list_with_metrics(bucket, range, ListOptions { trace, ..options }, ListMode::Usual)
            })
        })
    }

    fn changes(&self, bucket: Bucket, options: ChangeOptions) -> BoxFuture<'_, Result<ChangePage, Error>> {
        let request = Request::new("changes", Effect::Read, &bucket, Target::Bucket);
        metered(self, Request { wait: options.wait, trace: options.trace, ..request }, false, move |trace| {
            let span = self.start_span(trace, "changes", &bucket);
            self.logged(span, || self.read_changes(bucket, ChangeOptions { trace, ..options }))
        })
    }

    fn elements(
        &self,
        id: ObjectId,
        cursor: Option<String>,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<ElementPage, Error>> {
        let request = metering::on_key("elements", Effect::Read, &id);
        metered(self, request, false, move |_| Box::pin(elements::read(self, id, cursor, timeout)))
    }

    fn append_elements(
        &self,
        id: ObjectId,
        value: Value,
        offset: u64,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<(), Error>> {
        let request = metering::on_key("append elements", Effect::Write, &id);
        let request = Request { sent: request.sent + value.bytes.len(), ..request };
        metered(self, request, false, move |_| Box::pin(elements::append(self, id, value, offset, timeout)))
    }

    fn transact(&self, request: TransactionRequest) -> BoxFuture<'_, Result<TransactionAnswer, Error>> {
        metered(self, metering::transaction(&request), false, move |trace| {
            let span = self.start_span(trace, "transaction", &request.bucket);
            self.logged(span, || transactions::transact(self, TransactionRequest { trace, ..request }))
        })
    }

    fn bucket_defaults(&self, bucket: Bucket, _timeout: Duration) -> BoxFuture<'_, Result<BucketDefaults, Error>> {
        Box::pin(async move { self.request_defaults(&bucket) })
    }

    fn configure_bucket(&self, bucket: Bucket, settings: serde_json::Value) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(self.replace_settings(bucket, settings))
    }

    fn ensure_bucket(&self, bucket: Bucket, settings: serde_json::Value) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move { self.ensure_settings(&bucket, &settings).await })
    }
}

impl AtomicKv for Node {
    fn apply(&self, id: ObjectId, operation: Operation, timeout: Duration) -> BoxFuture<'_, Result<Applied, Error>> {
        Box::pin(async move {
            self.wait_while_paused().await;
            let metrics = if operation.is_read() { &self.inner.metrics.reads } else { &self.inner.metrics.writes };
            let timer = OperationTimer::begin(self, metrics, Level::Quorum);
            let trace = RequestContext::current_trace();
            let plan = AtomicPlan { operation, level: Level::Quorum, durable: 0, timeout, explain: false, trace };
            let result = self.apply_atomically(&id, plan).await.map(|result| result.applied);
            timer.end(result.as_ref().map_or_else(error_outcome, |_| OutcomeLabel::Ok), None, result.as_ref().err());
            result
        })
    }

    fn has_transactions(&self, bucket: &Bucket) -> bool {
        transactions::check_available(self, bucket).is_ok()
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
        Box::pin(timed_transaction(self, bucket, body, options))
    }

    fn with_pages<'a>(
        &'a self,
        request: (&'a Bucket, Duration),
        is_heavy: bool,
        evaluate: &'a mut (dyn FnMut(&Pages) + Send),
    ) -> BoxFuture<'a, bool> {
        Box::pin(self.inner.collections.with_pages(request, is_heavy, evaluate))
    }

    fn flush_collection<'a>(&'a self, id: &'a ObjectId, backlog: Backlog, timeout: Duration) -> BoxFuture<'a, bool> {
        let may_have_pages = backlog.is_due() && self.is_linearizable(&id.bucket) && self.has_transactions(&id.bucket);
        match may_have_pages {
            true => Box::pin(self.inner.collections.flush(self, id, backlog, timeout)),
            false => Box::pin(async { false }),
        }
    }
}

/// Runs a transaction, and counts it as one read or write.
pub(super) async fn timed_transaction(
    node: &Node,
    bucket: &Bucket,
    body: &dyn Body,
    options: TransactionOptions,
) -> Result<Output, Error> {
    node.wait_while_paused().await;
    let metrics = if body.is_read_only() { &node.inner.metrics.reads } else { &node.inner.metrics.writes };
    let timer = OperationTimer::begin(node, metrics, Level::Quorum);
    let result = transactions::run(node, bucket, body, options).await;
    timer.end(result.as_ref().map_or_else(error_outcome, |_| OutcomeLabel::Ok), None, result.as_ref().err());
    result
}

impl FeedHost for Node {
    fn check_serving(&self) -> Result<(), Error> {
        self.ensure_serving().map(drop)
    }

    fn read_key<'a>(&'a self, id: &'a ObjectId, options: &'a ReadOptions) -> BoxFuture<'a, Result<ReadAnswer, Error>> {
        Box::pin(self.read(id, options))
    }

    fn assemble<'a>(
        &'a self,
        id: &'a ObjectId,
        read: Applied,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<Applied, Error>> {
        Box::pin(elements::assemble(self, id, read, timeout))
    }
}

impl Node {
    pub(super) fn read_store<T: From<ReadAnswer> + 'static>(
        &self,
        id: ObjectId,
        options: ReadOptions,
    ) -> BoxFuture<'_, Result<T, Error>> {
        self.logged(self.start_span(options.trace, "get", &id.bucket), || self.read_with_metrics(id, options))
    }

    /// Boxes an operation. It is created here, because moving its future would copy kilobytes.
    fn logged<'a, F>(&self, span: Option<RequestSpan>, work: impl FnOnce() -> F) -> BoxFuture<'a, F::Output>
    where
        F: Future + Send + 'a,
    {
        match span {
            None => Box::pin(work()),
            Some(span) => Box::pin(span.run(work())),
        }
    }

    /// Starts the span of the operation's log lines, if it belongs to a trace and those are enabled.
    fn start_span(&self, trace: Option<Trace>, verb: &'static str, bucket: &Bucket) -> Option<RequestSpan> {
        let trace = trace.filter(|_| is_on())?;
        Some(RequestSpan::to_client(&self.inner.env, trace.id, verb, bucket))
    }

    async fn read_with_metrics<T: From<ReadAnswer>>(&self, id: ObjectId, options: ReadOptions) -> Result<T, Error> {
        self.wait_while_paused().await;
        let counted = OperationTimer::begin(self, &self.inner.metrics.reads, options.r);
        let mut result = match self.is_linearizable(&id.bucket) {
            true => Box::pin(self.read_linearizable(&id, &options)).await,
            false => self.read(&id, &options).await,
        };
        let ended = match &result {
            Ok(answer) if answer.siblings.is_empty() => OutcomeLabel::NotFound,
            Ok(_) => OutcomeLabel::Ok,
            Err(error) => error_outcome(error),
        };
        counted.end(ended, result.as_ref().ok().and_then(|answer| answer.explain.as_ref()), result.as_ref().err());
        match &mut result {
            Ok(answer) => answer.explain = answer.explain.take().filter(|_| options.explain),
            Err(error) => error.explain = None,
        }
        result.map(T::from)
    }

    pub(super) async fn read(&self, id: &ObjectId, options: &ReadOptions) -> Result<ReadAnswer, Error> {
        let keys = self.ensure_serving()?;
        let floor = options.floor.as_ref().map(|token| decode_floor(&keys, id, token)).transpose()?;
        let found = self.inner.coordinator.get(id, options, floor.as_ref()).await?;
        self.sample_staleness(id, options, &found);
        let CoordinatedRead { object, digest, generation, counted, explain, .. } = found;
        let explain = with_trace_id(options.trace, explain);
        let now = self.inner.peers.corrected_wall_time();
        let siblings = object.as_ref().map_or_else(Vec::new, |object| views(object, now));
        if !siblings.is_empty() {
            self.inner.metrics.quorum.siblings.observe(siblings.len() as f64);
        }
        let (context, floor) = tokens_of(&keys, id, generation, object.as_deref().unwrap_or(&Object::new()));
        Ok(ReadAnswer {
            siblings,
            context,
            floor,
            etag: object.as_ref().map(|object| ETag {
                digest: digest.unwrap_or_else(|| object.digest()),
                expired: expired(object, now),
            }),
            counted,
            explain,
        })
    }

    async fn read_changes(&self, bucket: Bucket, options: ChangeOptions) -> Result<ChangePage, Error> {
        self.wait_while_paused().await;
        self.inner.feeds.changes(self, bucket, options).await
    }

    async fn write_with_metrics(&self, request: WriteRequest) -> Result<WriteAnswer, Error> {
        request.check(|| self.inner.peers.corrected_wall_time())?;
        self.wait_while_paused().await;
        let (id, explained) = (request.id.clone(), request.options.explain);
        let counted = OperationTimer::begin(self, &self.inner.metrics.writes, request.options.w);
        let kind = self.kind_of(&id.bucket);
        let mut result = if let Some(BucketKind::Mergeable(data_type)) = kind {
            Box::pin(self.write_mergeable(data_type, request)).await
        } else if request.is_update() {
            self.ensure_serving().and(Err(not_mergeable_error(&id)))
        } else if request.is_atomic() || kind == Some(BucketKind::Linearizable) {
            Box::pin(self.write_atomically(request)).await
        } else {
            let rules = request.rules(self.rules_of(&id.bucket));
            let WriteRequest { value, expires_at, options, .. } = request;
            match self.inner.cache.involves(&id.bucket) {
                true => Box::pin(self.write_cached(&id, value, expires_at, options, rules)).await,
                false => self.write(&id, value, expires_at, options, rules).await,
            }
        };
        let ended = result.as_ref().map_or_else(error_outcome, |_| OutcomeLabel::Ok);
        counted.end(ended, result.as_ref().ok().and_then(|answer| answer.explain.as_ref()), result.as_ref().err());
        match &mut result {
            Ok(answer) => answer.explain = answer.explain.take().filter(|_| explained),
            Err(error) => error.explain = None,
        }
        result
    }

    pub(super) fn rules_of(&self, bucket: &Bucket) -> BucketRules {
        self.default_rules().for_bucket(self, bucket)
    }

    pub(super) async fn write(
        &self,
        id: &ObjectId,
        value: Option<Value>,
        expires_at: Option<Wall>,
        options: WriteOptions,
        rules: BucketRules,
    ) -> Result<WriteAnswer, Error> {
        let keys = self.ensure_serving()?;
        check_write(value.as_ref(), &options, rules.max_value)?;
        let context = options.context.as_ref().map(|token| open_context(&keys, id, token)).transpose()?;
        let (context_generation, context) = context.unzip();
        let lifetime = requested_lifetime(options.ttl, expires_at);
        let request =
            options.idempotency_key.as_ref().map(|key| request_of(key, id, value.as_ref(), lifetime, context.as_ref()));
        let supersedes = match value {
            Some(_) => Supersedes::for_put(context, rules.blind_writes),
            None => Supersedes::for_delete(context, rules.blind_writes),
        };
        let supersedes = supersedes.map_err(|error| Error::refused(ErrorCode::ContextRequired, error.to_string()))?;
        let trace = options.trace;
        let plan = WritePlan {
            ttl: options.ttl.within(rules.ttl).filter(|_| value.is_some() && expires_at.is_none()),
            payload: Payload { expires_at, ..payload_of(value, self.inner.env.clock.wall()) },
            supersedes,
            shown_under: context_generation,
            floor: options.floor.as_ref().map(|token| decode_floor(&keys, id, token)).transpose()?,
            request,
            w: options.w,
            durable: options.durable,
            timeout: options.timeout,
            return_body: options.return_body,
            explain: options.explain,
            max_siblings: rules.max_siblings,
            max_object: rules.max_object,
            // At level `any`, a hint alone is enough.
            sloppy: options.sloppy || options.w == Level::Any,
            trace: trace.map(|trace| trace.id),
        };
        let mut wrote = self.inner.coordinator.put(id, plan).await?;
        wrote.explain = with_trace_id(trace, wrote.explain);
        Ok(self.write_response(&keys, id, wrote))
    }

    fn write_response(&self, keys: &TokenKeys, id: &ObjectId, wrote: CoordinatedWrite) -> WriteAnswer {
        let now = self.inner.peers.corrected_wall_time();
        // A context must cover only values that the client has seen.
        let shown = wrote.alone || wrote.object.is_some();
        let (context, floor) = keys.sign_both(id, wrote.generation, &wrote.context);
        WriteAnswer {
            context: shown.then_some(ContextToken(context)),
            floor: FloorToken(floor),
            etag: ETag {
                digest: wrote.digest,
                expired: wrote.object.as_ref().map_or(0, |object| expired(object, now)),
            },
            sibling_count: wrote.siblings,
            siblings: wrote.object.as_ref().map(|object| views(object, now)),
            expires_at: wrote.expires_at,
            replayed: wrote.replayed,
            counted: wrote.counted,
            explain: wrote.explain,
        }
    }

    /// Returns the token signing keys, or `not_serving` if the node is not accepting requests.
    pub(super) fn ensure_serving(&self) -> Result<Arc<TokenKeys>, Error> {
        let reason = match self.join_state() {
            _ if self.inner.draining.load(Ordering::Acquire) => "it is drained or shutting down".to_owned(),
            _ if self.inner.peers.degradation().misses_layout() => MISSES_LAYOUT.to_owned(),
            JoinState::Serving => match self.token_keys() {
                Some(keys) => return Ok(keys),
                None => "it is starting".to_owned(),
            },
            JoinState::Starting => "it is starting".to_owned(),
            JoinState::Waiting(reason) | JoinState::Refused(reason) => reason,
        };
        let mut error = Error::refused(ErrorCode::NotServing, format!("this node is not serving requests: {reason}"));
        error.retry_after = Some(Duration::from_millis(500 + self.inner.env.entropy.below(1000)));
        Err(error)
    }
}

/// Guard that records an operation's latency and outcome exactly once. It also records on drop, because requests whose
/// clients disconnect are often the slowest.
struct OperationTimer<'a> {
    node: &'a Node,
    metrics: &'a OperationMetrics,
    level: Level,
    began: Mono,
    is_finished: bool,
}

impl<'a> OperationTimer<'a> {
    fn begin(node: &'a Node, metrics: &'a OperationMetrics, level: Level) -> Self {
        Self { node, metrics, level, began: node.inner.env.clock.now(), is_finished: false }
    }

    fn end(mut self, ended: OutcomeLabel, explain: Option<&Explain>, error: Option<&Error>) {
        self.is_finished = true;
        self.count(ended);
        // A quorum describes its replicas if it was slow or the client asked.
        if let Some(explain) = explain.or_else(|| error?.explain.as_deref()) {
            RequestContext::current_timeline().inspect(|timeline| timeline.set_quorum(explain));
        }
    }

    fn count(&self, ended: OutcomeLabel) {
        self.metrics.record(self.level, ended, self.node.inner.env.clock.now().since(self.began));
    }
}

impl Drop for OperationTimer<'_> {
    fn drop(&mut self) {
        if !self.is_finished {
            // A cancelled write may have been applied, or may be applied later.
            self.count(OutcomeLabel::Unknown);
        }
    }
}

/// Adds the trace ID to an explain trace.
pub(super) fn with_trace_id(trace: Option<Trace>, explain: Option<Explain>) -> Option<Explain> {
    explain.map(|explain| Explain { trace: trace.map(|trace| trace.id.to_string()), ..explain })
}

pub(super) fn decode_floor(keys: &TokenKeys, id: &ObjectId, token: &FloorToken) -> Result<SessionFloor, Error> {
    let (generation, seen) = open_floor(keys, id, token)?;
    Ok(SessionFloor { generation, seen })
}

fn error_outcome(error: &Error) -> OutcomeLabel {
    match error.outcome {
        Outcome::NotApplied => OutcomeLabel::NotApplied,
        Outcome::Unknown | Outcome::Applied => OutcomeLabel::Unknown,
    }
}
