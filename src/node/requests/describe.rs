//! Describes requests and their responses for the node's [`Meter`](crate::kv::usage::Meter).

use std::time::Duration;

use bytes::Bytes;

use crate::datatypes::atomic::Applied;
use crate::kv::admin::ReplicasView;
use crate::kv::atomic::Output;
use crate::kv::transaction::{KeyOperation, TransactionAnswer, TransactionRequest};
use crate::kv::usage::{Effect, Request, Target};
use crate::kv::{
    ChangePage, Condition, ElementPage, KeyPage, KeyView, ListCursor, ListOptions, Patch, ReadAnswer, ReadOptions,
    SiblingView, WriteAnswer, WriteRequest,
};
use crate::node::state::NodeState;
use crate::platform::metrics::OutcomeLabel;
use crate::protocol::quorum::Explain;
use crate::protocol::types::{Bucket, ObjectId};

/// Longest wait of a compare-and-set for a `max_rate`. Refusing it at once would let other clients' load end a lock.
const MAX_DELAY: Duration = Duration::from_secs(1);

/// The result of a request, as the meter sees it.
pub(crate) trait Response: Send + 'static {
    /// Returns the bytes of its keys and values.
    fn bytes(&self) -> usize {
        0
    }

    fn outcome(&self) -> OutcomeLabel {
        OutcomeLabel::Ok
    }

    fn explain(&mut self) -> Option<&mut Option<Explain>> {
        None
    }
}

pub(crate) fn on_key(verb: &'static str, effect: Effect, id: &ObjectId) -> Request {
    Request::new(verb, effect, &id.bucket, Target::Key(id.key.as_bytes().clone()))
}

pub(crate) fn read(id: &ObjectId, options: &ReadOptions) -> Request {
    Request { level: Some(options.r), trace: options.trace, ..on_key("get", Effect::Read, id) }
}

pub(crate) fn write(request: &WriteRequest) -> Request {
    let has_version = matches!(request.condition, Some(Condition::Version(_)));
    let max_delay = if has_version { MAX_DELAY.min(request.options.timeout / 2) } else { Duration::ZERO };

    let (verb, effect, bytes) = match (&request.patch, &request.value) {
        (Some(Patch::Update(update)), _) => {
            ("patch", if update.adds() { Effect::Write } else { Effect::Remove }, update.size() as usize)
        }
        (Some(Patch::Increment(_)), _) => ("patch", Effect::Write, 0),
        // A full bucket accepts it, because it stores nothing more.
        (Some(Patch::Touch), _) => ("patch", Effect::Replace, 0),
        (None, Some(value)) => ("put", if has_version { Effect::Replace } else { Effect::Write }, value.bytes.len()),
        (None, None) => ("delete", Effect::Remove, 0),
    };

    let on_key = on_key(verb, effect, &request.id);
    Request {
        sent: on_key.sent + bytes,
        level: Some(request.options.w),
        max_delay,
        trace: request.options.trace,
        ..on_key
    }
}

pub(crate) fn list(node: &NodeState, bucket: &Bucket, options: &ListOptions) -> Request {
    let group =
        node.usage.meter.delimiter(bucket).and_then(|delimiter| options.range.common_group(&options.prefix, delimiter));
    let target = group.map_or(Target::Bucket, |group| Target::Group(Bytes::copy_from_slice(group)));
    Request { level: Some(options.r), trace: options.trace, ..Request::new("list", Effect::Read, bucket, target) }
}

pub(crate) fn transaction(request: &TransactionRequest) -> Request {
    let mut effect = Effect::Read;
    let mut sent = 0;
    for (key, operation) in &request.operations {
        let (own, bytes) = match operation {
            KeyOperation::Get => (Effect::Read, 0),
            KeyOperation::Delete => (Effect::Remove, 0),
            KeyOperation::Put(value, _) | KeyOperation::PutUntil(value, _) | KeyOperation::Update(value, _) => {
                (Effect::Replace, value.bytes.len())
            }
            KeyOperation::Increment(..) => (Effect::Replace, 0),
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

impl Response for WriteAnswer {
    fn bytes(&self) -> usize {
        bytes_of(self.siblings.iter().flatten())
    }

    fn explain(&mut self) -> Option<&mut Option<Explain>> {
        Some(&mut self.explain)
    }
}

impl Response for KeyPage {
    fn bytes(&self) -> usize {
        let folders = self.folders.iter().map(|folder| folder.as_bytes().len());
        self.keys.iter().map(KeyView::bytes).chain(folders).sum()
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

impl Response for ReplicasView {}

impl Response for Applied {}

impl Response for Output {}

impl Response for () {}
