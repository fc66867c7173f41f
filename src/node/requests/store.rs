//! Quorum reads and writes: verifies and signs tokens, and converts objects to responses.

use std::sync::Arc;

use super::fleet_gate::StoreAccess;
use super::write::Attempt;
use crate::dynamo::coordinator::{CoordinatedRead, CoordinatedWrite, QuorumRead, QuorumWrite, SessionFloor};
use crate::kv::expiry::{StoredExpiry, mark_request};
use crate::kv::mergeable::tokens_of;
use crate::kv::{
    ContextToken, ETag, Error, ErrorCode, FloorToken, ReadAnswer, ReadOptions, SiblingView, Value, WriteAnswer,
    WriteRequest, check_write, expired, open_context, open_floor, payload_of, request_of, requested_lifetime, views,
    views_without_overwritten,
};
use crate::node::buckets::catalog::Catalog;
use crate::node::state::NodeState;
use crate::protocol::causality::{ExpiryChange, Object, Payload, Supersedes, TokenKeys};
use crate::protocol::pacing::Sampler;
use crate::protocol::quorum::{Explain, Level};
use crate::protocol::ring::BucketKind;
use crate::protocol::types::{ObjectId, TimeLimit, Trace, Wall};

/// The bucket that a client has written to.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Via {
    Store,
    /// A cache in front of a store of this kind.
    Cache(BucketKind),
}

/// The service for buckets of siblings, last writes and mergeable values.
pub(super) struct StoreRequests {
    pub(super) node: Arc<NodeState>,
    pub(super) catalog: Catalog,
    staleness_sampler: Sampler,
}

impl StoreRequests {
    pub(super) fn new(node: &Arc<NodeState>, catalog: &Catalog) -> Self {
        Self { node: Arc::clone(node), catalog: catalog.clone(), staleness_sampler: Sampler::default() }
    }

    /// Has the coordinator read an object, returns the siblings that `views` selects, and signs their context.
    pub(super) async fn read_and_sign(
        &self,
        id: &ObjectId,
        options: &ReadOptions,
        time: TimeLimit,
        views: fn(&Object, Wall) -> Vec<SiblingView>,
    ) -> Result<ReadAnswer, Error> {
        let keys = self.node.ensure_serving()?;
        let floor = decode_floor(&keys, id, options.floor.as_ref())?;
        let admitted = StoreAccess::read(options).admit_key(&self.node, id)?;

        let read = QuorumRead::with_options(options, time);
        let found = self.node.coordinator.admit_read(id, &read, floor.as_ref()).await?;
        admitted.confirm()?;
        self.sample_staleness(id, options, &found);

        let CoordinatedRead { object, digest, generation, counted, explain, .. } = found;
        let explain = with_trace_id(options.trace, explain);
        let now = self.node.peers.clock().time_to_read(object.as_deref(), time.deadline).await?;
        let siblings = object.as_ref().map_or_else(Vec::new, |object| views(object, now));
        if !siblings.is_empty() {
            self.node.metrics.quorum.siblings.observe(siblings.len() as f64);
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
            cache: None,
            explain,
        })
    }

    /// Turns a put or delete into a [`QuorumWrite`], has the coordinator write it, and signs the new context.
    pub(super) async fn write_and_sign(
        &self,
        mut request: WriteRequest,
        attempt: Attempt,
        via: Via,
    ) -> Result<WriteAnswer, Error> {
        let rules = &attempt.rules;
        request.check_touch_has_expiry(rules.ttl)?;
        if !request.ignores_limits {
            self.catalog.check_indexable(&request.id.bucket, request.value.as_ref())?;
        }

        let now = self.node.peers.clock().now().estimate();
        let StoredExpiry { change: expiry, ttl, at } = request.expiry_in_store(rules.ttl, now);
        // In an ordered bucket, a delete lasts as long as a value would.
        let ttl = if request.is_delete() && self.catalog.is_ordered(&request.id.bucket) { rules.ttl } else { ttl };
        // A touch is validated and routed like a put.
        let value = if request.is_touch() { Some(Value::default()) } else { request.value.take() };
        let WriteRequest { ref id, expires_at, ref options, .. } = request;

        let keys = self.node.ensure_serving()?;
        check_write(value.as_ref(), options, rules.max_value)?;
        let admitted = StoreAccess::write(options).admit_key(&self.node, id)?;

        let context = options.context.as_ref().map(|token| open_context(&keys, id, token)).transpose()?;
        let (shown_under, context) = context.unzip();
        let lifetime = requested_lifetime(options.ttl, expires_at);
        let identity = options
            .idempotency_key
            .as_ref()
            .map(|key| mark_request(request_of(key, id, value.as_ref(), lifetime, context.as_ref()), expiry));
        let supersedes = match value {
            _ if expiry == ExpiryChange::Touch => Ok(Supersedes::Tombstones),
            Some(_) => Supersedes::for_put(context, rules.blind_writes),
            None => Supersedes::for_delete(context, rules.blind_writes),
        };
        let supersedes = supersedes.map_err(|error| Error::refused(ErrorCode::ContextRequired, error.to_string()))?;

        let mut payload = Payload { expires_at: at, ..payload_of(value, now) };
        payload.set_overwrite_mark(via == Via::Cache(BucketKind::Siblings) && options.context.is_none());
        let write = quorum_write(&keys, &request, payload, expiry, &attempt)?;
        let write = QuorumWrite { ttl, supersedes, shown_under, request: identity, ..write };

        // The response must show the new value, even if that expires while the write is in flight.
        let began = self.node.peers.clock().now().earliest();
        let mut wrote = self.node.coordinator.admit_write(id, write).await?;
        admitted.confirm()?;
        wrote.explain = with_trace_id(options.trace, wrote.explain);

        // A touch shows what a read would.
        let views = if request.is_touch() && via != Via::Store { views_without_overwritten } else { views };
        Ok(Self::write_response(&keys, id, wrote, began, views))
    }

    fn write_response(
        keys: &TokenKeys,
        id: &ObjectId,
        wrote: CoordinatedWrite,
        now: Wall,
        views: fn(&Object, Wall) -> Vec<SiblingView>,
    ) -> WriteAnswer {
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
            superseded: wrote.superseded,
            counted: wrote.counted,
            explain: wrote.explain,
        }
    }

    /// Counts a read that falls in the sample, and checks it in the background if it is weak.
    fn sample_staleness(&self, id: &ObjectId, options: &ReadOptions, read: &CoordinatedRead) {
        let sampler = &self.staleness_sampler;
        let coordinator = &self.node.coordinator;
        let rate = self.node.options.load().staleness_sample;
        if !sampler.select(rate) {
            return;
        }

        let rules = self.catalog.rules_of(&id.bucket);
        let weak = options.sloppy || coordinator.is_weak_read(id, options.r, rules.w);
        match weak {
            // Both kinds share the allowance, or the strong reads would crowd the others out of the sample.
            _ if !sampler.admit(rate, self.node.env.clock.now()) => {}
            true => coordinator.check_staleness(id, options.r, read),
            false => coordinator.sample_fresh_read(id, read),
        }
    }
}

/// Creates a write with the options that every kind of bucket treats alike, and the bucket's limits.
pub(super) fn quorum_write(
    keys: &TokenKeys,
    request: &WriteRequest,
    payload: Payload,
    expiry: ExpiryChange,
    attempt: &Attempt,
) -> Result<QuorumWrite, Error> {
    let WriteRequest { id, options, .. } = request;

    // Fallbacks cannot count if the write needs the stored expiry. Otherwise, at level `any`, a hint alone is enough.
    let (w, sloppy) = match (options.w, expiry) {
        (w, _) if expiry == ExpiryChange::Replace || expiry.is_inherited() => (w, options.sloppy || w == Level::Any),
        (Level::Any, _) => (Level::One, false),
        (w, _) => (w, false),
    };

    Ok(QuorumWrite {
        expiry,
        floor: decode_floor(keys, id, options.floor.as_ref())?,
        durable: options.durable,
        sloppy,
        first_attempt: attempt.first,
        lookup: request.lookup,
        max_siblings: attempt.rules.max_siblings,
        max_object: attempt.rules.max_object,
        return_body: options.return_body,
        explain: options.explain,
        trace: options.trace.map(|trace| trace.id),
        ..QuorumWrite::new(payload, w, attempt.time)
    })
}

/// Adds the trace ID to an explain trace.
pub(super) fn with_trace_id(trace: Option<Trace>, explain: Option<Explain>) -> Option<Explain> {
    explain.map(|explain| Explain { trace: trace.map(|trace| trace.id.to_string()), ..explain })
}

fn decode_floor(keys: &TokenKeys, id: &ObjectId, token: Option<&FloorToken>) -> Result<Option<SessionFloor>, Error> {
    let Some(token) = token else { return Ok(None) };
    let (generation, seen) = open_floor(keys, id, token)?;
    Ok(Some(SessionFloor { generation, seen }))
}
