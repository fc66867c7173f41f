//! Passes each request of the key-value API through the node's [`Meter`](crate::kv::usage::Meter).

use std::pin::pin;

use bytes::Bytes;
use futures_util::future::maybe_done;

use super::Node;
use crate::kv::admin::ReplicasView;
use crate::kv::cache::CacheRead;
use crate::kv::transaction::{KeyOperation, TransactionAnswer, TransactionRequest};
use crate::kv::usage::{Effect, Ended, Metered, Request, Target};
use crate::kv::{
    ChangePage, ElementPage, Error, ListCursor, ListOptions, ListRange, Patch, RangePage, ReadAnswer, ReadOptions,
    SiblingView, WriteAnswer, WriteRequest,
};
use crate::platform::env::BoxFuture;
use crate::platform::metrics::OutcomeLabel;
use crate::platform::request::{RequestContext, are_spans_enabled};
use crate::protocol::quorum::Explain;
use crate::protocol::types::{Bucket, ObjectId, Trace};

/// The result of a request, as the meter sees it.
pub(super) trait Response: Send + 'static {
    /// Returns the bytes of its keys and values.
    fn bytes(&self) -> usize;

    fn outcome(&self) -> OutcomeLabel {
        OutcomeLabel::Ok
    }

    fn explain(&mut self) -> Option<&mut Option<Explain>> {
        None
    }
}

/// Admits, runs and records a request. `run` gets the trace to continue. With `explains`, the response describes its replicas.
///
/// An operation that is part of another request just runs.
pub(super) fn metered<'a, T: Response>(
    node: &'a Node,
    request: Request,
    explains: bool,
    run: impl FnOnce(Option<Trace>) -> BoxFuture<'a, Result<T, Error>> + Send + 'a,
) -> BoxFuture<'a, Result<T, Error>> {
    if let Some(sampled) = RequestContext::read(|context| context.is_metered.then_some(context.trace)) {
        return run(request.trace.or(sampled.map(Trace::from)));
    }
    Box::pin(async move {
        let (meter, RequestContext { client, is_admitted, timeline: wanted, .. }) =
            (&*node.inner.usage.meter, RequestContext::current());
        if !is_admitted {
            meter.admit(&client, &request)?;
        }
        let mut metered = Metered::start(meter, client, request, wanted.clone().unwrap_or_default());
        // The response stays in `work`, because a scope copies its output several times in each poll.
        let mut work = pin!(maybe_done(run(metered.trace())));
        metered.scope(work.as_mut()).await;
        let mut result = work.take_output().expect("the work has finished");
        metered.finish(&match &result {
            Ok(response) => Ended { outcome: response.outcome(), ..Ended::served(response.bytes()) },
            Err(error) => Ended::failed(error),
        });
        if let Some(explain) = result.as_mut().ok().and_then(T::explain).filter(|_| explains) {
            explain.get_or_insert_with(|| metered.report().explain);
        }
        wanted.inspect(|timeline| timeline.set_report(metered.report()));
        result
    })
}

/// Answers a read from this node's cache, if counting it is all that the meter would do.
pub(super) fn quick_hit(node: &Node, id: &ObjectId, options: &ReadOptions) -> Option<CacheRead> {
    let meter = &node.inner.usage.meter;
    let cache = node.inner.cache.bucket(&id.bucket)?;
    let is_plain = |context: &RequestContext| !context.is_metered && !meter.is_limited(&context.client, &id.bucket);
    let is_plain =
        RequestContext::read(|own| Some(is_plain(own))).unwrap_or_else(|| is_plain(&RequestContext::default()));
    if !is_plain || options.explain || are_spans_enabled() {
        return None;
    }
    let read = node.read_cache_locally(&cache, id, options);
    if let Some(hit) = &read {
        let (key, bucket) = (id.key.as_bytes(), &id.bucket);
        let bytes = (key.len() + hit.bytes()) as u64;
        meter.count_hits(bucket, 1, bytes);
        meter.sample_hit(bucket, key, bytes);
    }
    read
}

pub(super) fn on_key(verb: &'static str, effect: Effect, id: &ObjectId) -> Request {
    Request::new(verb, effect, &id.bucket, Target::Key(id.key.as_bytes().clone()))
}

pub(super) fn read(id: &ObjectId, options: &ReadOptions) -> Request {
    Request { level: Some(options.r), trace: options.trace, ..on_key("get", Effect::Read, id) }
}

pub(super) fn write(request: &WriteRequest) -> Request {
    let (verb, effect, bytes) = match (&request.patch, &request.value) {
        (Some(Patch::Update(update)), _) => {
            ("patch", if update.adds() { Effect::Write } else { Effect::Remove }, update.size() as usize)
        }
        (Some(Patch::Increment(_)), _) => ("patch", Effect::Write, 0),
        (None, Some(value)) => ("put", Effect::Write, value.bytes.len()),
        (None, None) => ("delete", Effect::Remove, 0),
    };
    let on_key = on_key(verb, effect, &request.id);
    Request { sent: on_key.sent + bytes, level: Some(request.options.w), trace: request.options.trace, ..on_key }
}

pub(super) fn list(node: &Node, bucket: &Bucket, range: &ListRange, options: &ListOptions) -> Request {
    let group =
        node.inner.usage.meter.delimiter(bucket).and_then(|delimiter| range.common_group(&options.prefix, delimiter));
    let target = group.map_or(Target::Bucket, |group| Target::Group(Bytes::copy_from_slice(group)));
    Request { level: Some(options.r), trace: options.trace, ..Request::new("list", Effect::Read, bucket, target) }
}

pub(super) fn transaction(request: &TransactionRequest) -> Request {
    let (mut effect, mut sent) = (Effect::Read, 0);
    for (key, operation) in &request.operations {
        let (own, bytes) = match operation {
            KeyOperation::Get => (Effect::Read, 0),
            KeyOperation::Delete => (Effect::Remove, 0),
            KeyOperation::Put(value, _) => (Effect::Write, value.bytes.len()),
            KeyOperation::Increment(..) => (Effect::Write, 0),
        };
        effect = effect.max(own);
        sent += key.as_bytes().len() + bytes;
    }
    let keys = request.operations.iter().map(|(key, _)| key).chain(request.conditions.iter().map(|(key, _)| key));
    let target = Target::of_keys(keys.map(|key| key.as_bytes()));
    Request { sent, trace: request.trace, ..Request::new("transaction", effect, &request.bucket, target) }
}

fn bytes_of<'a>(siblings: impl IntoIterator<Item = &'a SiblingView>) -> usize {
    siblings.into_iter().filter_map(|sibling| Some(sibling.value.as_ref()?.bytes.len())).sum()
}

impl Response for ReadAnswer {
    fn bytes(&self) -> usize {
        bytes_of(&self.siblings)
    }

    fn outcome(&self) -> OutcomeLabel {
        if self.siblings.is_empty() { OutcomeLabel::NotFound } else { OutcomeLabel::Ok }
    }

    fn explain(&mut self) -> Option<&mut Option<Explain>> {
        Some(&mut self.explain)
    }
}

impl Response for CacheRead {
    fn bytes(&self) -> usize {
        self.answer.bytes()
    }

    fn outcome(&self) -> OutcomeLabel {
        self.answer.outcome()
    }

    fn explain(&mut self) -> Option<&mut Option<Explain>> {
        self.answer.explain()
    }
}

impl Response for WriteAnswer {
    fn bytes(&self) -> usize {
        bytes_of(self.siblings.iter().flatten())
    }

    fn explain(&mut self) -> Option<&mut Option<Explain>> {
        Some(&mut self.explain)
    }
}

impl Response for RangePage {
    fn bytes(&self) -> usize {
        self.keys.iter().map(|key| key.view.key.as_bytes().len() + bytes_of(key.view.values.iter().flatten())).sum()
    }
}

impl Response for ChangePage {
    fn bytes(&self) -> usize {
        self.changes.iter().map(|change| change.key.as_bytes().len() + bytes_of(change.values.iter().flatten())).sum()
    }
}

impl Response for TransactionAnswer {
    fn bytes(&self) -> usize {
        self.results.iter().filter_map(|result| Some(result.value.as_ref()?.bytes.len())).sum()
    }
}

impl Response for ElementPage {
    fn bytes(&self) -> usize {
        self.value.bytes.len()
    }
}

/// A page of cached keys.
impl Response for (Vec<Bytes>, Option<ListCursor>) {
    fn bytes(&self) -> usize {
        self.0.iter().map(Bytes::len).sum()
    }
}

/// The end of a wait for a key.
impl Response for Option<ReadAnswer> {
    fn bytes(&self) -> usize {
        self.as_ref().map_or(0, ReadAnswer::bytes)
    }
}

impl Response for ReplicasView {
    fn bytes(&self) -> usize {
        0
    }
}

impl Response for () {
    fn bytes(&self) -> usize {
        0
    }
}
