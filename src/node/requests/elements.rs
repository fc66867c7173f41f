//! Validates requests for the elements of a collection, and converts their results.

use std::time::Duration;

use super::atomic::AtomicRequests;
use super::describe;
use super::observation::observe;
use crate::datatypes::atomic::{Action, Applied, Entry, Operation, Rejection};
use crate::datatypes::btree::Pages;
use crate::datatypes::redis::{ValueType, is_summary, parts};
use crate::kv::atomic::value_of;
use crate::kv::transaction::not_linearizable_error;
use crate::kv::usage::{Effect, Request};
use crate::kv::wire::{from_base64, to_base64};
use crate::kv::{ElementPage, Error, ErrorCode, Value};
use crate::node::Node;
use crate::node::buckets::locks;
use crate::protocol::ring::BucketKind;
use crate::protocol::types::ObjectId;

impl Node {
    /// Reads a page of the Redis collection under a key of a linearizable bucket, starting at the cursor of an earlier page.
    /// The pages have every element that is present throughout. If the key has no collection, it fails with
    /// [`ErrorCode::PreconditionFailed`].
    pub async fn elements(
        &self,
        id: ObjectId,
        cursor: Option<String>,
        timeout: Duration,
    ) -> Result<ElementPage, Error> {
        self.with_services(move |services| {
            let request = describe::on_key("elements", Effect::Read, &id);
            observe(&services.state, request, None, false, move |_| {
                Box::pin(read(&services.requests.atomic, id, cursor, timeout))
            })
        })
        .await
    }

    /// Adds the elements of an [`ElementPage`] to an existing collection of their type. A list must have `offset` elements,
    /// so that a retry adds them once.
    pub async fn append_elements(
        &self,
        id: ObjectId,
        value: Value,
        offset: u64,
        timeout: Duration,
    ) -> Result<(), Error> {
        self.with_services(move |services| {
            let request = describe::on_key("append elements", Effect::Write, &id);
            let request = Request { sent: request.sent + value.bytes.len(), ..request };
            observe(&services.state, request, None, false, move |_| {
                Box::pin(append(&services.requests.atomic, id, value, offset, timeout))
            })
        })
        .await
    }
}

/// Converts the result of a linearizable read to what a client sees.
pub(super) async fn assemble(
    atomic: &AtomicRequests,
    id: &ObjectId,
    read: Applied,
    timeout: Duration,
) -> Result<Applied, Error> {
    let max_value = || atomic.catalog.rules_of(&id.bucket).max_value;
    atomic.node.collections.assemble(&atomic.locks, id, timeout, read, max_value).await
}

fn check_bucket(atomic: &AtomicRequests, id: &ObjectId) -> Result<u64, Error> {
    atomic.node.ensure_serving()?;
    if atomic.catalog.kind_of(&id.bucket) != Some(BucketKind::Linearizable) {
        let detail = format!("bucket {} is not linearizable, so its collections are single values", id.bucket);
        return Err(Error { detail, ..not_linearizable_error(&id.bucket) });
    }
    Ok(atomic.catalog.rules_of(&id.bucket).max_value)
}

async fn read(
    atomic: &AtomicRequests,
    id: ObjectId,
    cursor: Option<String>,
    timeout: Duration,
) -> Result<ElementPage, Error> {
    let max_value = check_bucket(atomic, &id)?;
    let invalid = || Error::bad_parameter("the cursor is not one that a page of elements returned");
    let position = cursor.map(|cursor| from_base64(&cursor).ok_or_else(invalid)).transpose()?;

    let gone = || {
        let detail = format!("{id} has no Redis collection, or no longer the one of the cursor");
        Error::refused(ErrorCode::PreconditionFailed, detail)
    };
    let deadline = atomic.node.env.deadline_in(timeout);
    let found = atomic.apply_at_quorum(&id, Operation::new(Action::Read), timeout).await?;
    let read_part = |entry: &Entry, pages: &Pages| parts::read(entry, position.as_deref(), pages, max_value);
    let entry = found.entry.as_ref().ok_or_else(gone)?;
    let (part, _) =
        atomic.node.collections.read(&atomic.locks, &id, deadline.left(), entry, found.version, read_part).await?;
    let part = part.flatten().ok_or_else(gone)?;

    let value = Value { meta: Default::default(), ..value_of(part.entry) };
    Ok(ElementPage { value, count: part.count as u64, cursor: part.next.map(|next| to_base64(&next)) })
}

async fn append(
    atomic: &AtomicRequests,
    id: ObjectId,
    value: Value,
    offset: u64,
    timeout: Duration,
) -> Result<(), Error> {
    let max_value = check_bucket(atomic, &id)?;

    let content_type = value.content_type.as_deref();
    locks::check_available(&atomic.node, &id.bucket)?;
    let value_type = ValueType::of(content_type);
    if is_summary(content_type) || !parts::is_valid(value_type, &value.bytes) {
        let detail = "the elements must be a Redis collection in JSON, with the content type of its type";
        return Err(Error::bad_parameter(detail));
    }

    let part = (value_type, &value.bytes[..]);
    let offset = usize::try_from(offset).unwrap_or(usize::MAX);
    atomic.node.collections.append(&atomic.locks, &id, part, offset, max_value, timeout).await?.map_err(|rejection| {
        match rejection {
            Rejection::ValueTooLarge => Error::refused(
                ErrorCode::ValueTooLarge,
                format!(
                    "one request can add at most {max_value} bytes to {id}; with an element above 3 MiB, that also \
                 limits the whole collection"
                ),
            ),
            _ => {
                let length =
                    if value_type == ValueType::List { format!(" with {offset} elements") } else { String::new() };
                Error::refused(ErrorCode::PreconditionFailed, format!("{id} is not a {}{length}", value_type.name()))
            }
        }
    })
}
