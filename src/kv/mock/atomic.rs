//! The mock's linearizable buckets and atomic cache writes. They execute operations with the same code as a node.

use super::{MockKv, State, quorum_counts, read_quorum};
use crate::datatypes::atomic::{Action, Applied, Entry, Moment, Operation, Register};
use crate::kv::admin::BucketRules;
use crate::kv::{
    ContextToken, Counted, ETag, Error, FloorToken, Lifetime, ReadAnswer, ReadOptions, SiblingView, Value, WriteAnswer,
    WriteOptions, WriteRequest, etag_of, views,
};
use crate::protocol::causality::{BlindWrites, MergeRules};
use crate::protocol::types::{Bucket, ObjectId, Wall};

impl State {
    pub(super) fn read_register(&mut self, id: &ObjectId, options: &ReadOptions) -> Result<ReadAnswer, Error> {
        let counted = read_quorum(options.r)?;
        reject_weak(options.sloppy, &id.bucket)?;
        let explain = options.explain.then(Default::default);

        if options.floor.as_ref().is_some_and(FloorToken::is_before_load) {
            // As on a node, an expiry becomes a delete, whose version the context must have.
            let read = |register| execute(register, &Operation::new(Action::Read), self.wall);
            let applied = self.registers.get_mut(id).map_or_else(|| Register::default().into_read(), read);
            return Ok(applied.into_load_answer(counted, explain));
        }

        let is_weak = counted.needed == 1 && options.floor.is_none();
        let stale = if is_weak { self.lagging_registers.get(id) } else { None };
        let register = stale.or(self.registers.get(id)).cloned().unwrap_or_default();
        let answer = read(register, self.wall).into_read_answer(counted, explain);
        Ok(if is_weak { answer.without_version() } else { answer })
    }
}

/// Returns the siblings and entity tag that a listing shows for a register, unless it has no value.
pub(super) fn listed(register: &Register, now: Wall) -> Option<(Vec<SiblingView>, ETag, crate::kv::ContextToken)> {
    let answer = read(register.clone(), now).into_read_answer(Counted::default(), None);
    Some((answer.siblings, answer.etag?, answer.context))
}

fn read(mut register: Register, now: Wall) -> Applied {
    register.entry.take_if(|entry| entry.is_expired(now));
    register.into_read()
}

impl MockKv {
    pub(super) fn write_register(&self, state: &mut State, request: WriteRequest) -> Result<WriteAnswer, Error> {
        let counted = quorum_counts(request.options.w)?;
        reject_weak(request.options.sloppy || counted.needed == 1, &request.id.bucket)?;
        let operation = self.operation(state, &request)?;
        state.wall = Wall(state.wall.0 + 1);
        let register = state.registers.entry(request.id.clone()).or_default();
        let mut applied = execute(register, &operation, state.wall);
        if request.needs_read_after(&applied) {
            applied = Applied { replayed: applied.replayed, ..read(register.clone(), state.wall) };
        }
        let explain = request.options.explain.then(Default::default);
        request.into_answer(applied, counted, explain, state.wall)
    }

    /// Evaluates a condition or patch on a cache entry, and stores the result as an ordinary write.
    pub(super) fn write_cache_entry(&self, state: &mut State, request: WriteRequest) -> Result<WriteAnswer, Error> {
        let id = &request.id;
        let now = state.wall;
        let object = state.objects.get(id).cloned().unwrap_or_default();
        let mut register = Register::default();
        register.version = etag_of(&object, now).version();
        register.entry =
            views(&object, now).into_iter().find_map(|SiblingView { value, written_at, expires_at, .. }| {
                let Value { bytes, content_type, meta } = value?;
                Some(Entry { value: bytes, content_type, meta, written_at, expires_at })
            });

        let applied = execute(&mut register, &self.operation(state, &request)?, now);
        let options = WriteOptions {
            context: Some(ContextToken(self.keys.sign(
                crate::protocol::causality::TokenKind::Context,
                id,
                object.context(),
            ))),
            ttl: if applied.exists && applied.expires_at.is_none() { Lifetime::Forever } else { Lifetime::UNSPECIFIED },
            return_body: request.returns_value(),
            ..request.options.clone()
        };

        let value =
            register.entry.map(|Entry { value, content_type, meta, .. }| Value { bytes: value, content_type, meta });
        let plain = WriteRequest { options, expires_at: applied.expires_at, ..WriteRequest::new(id.clone(), value) };
        request.into_answer(applied, Counted::default(), None, now)?;
        self.write_object(state, plain)
    }

    fn operation(&self, state: &State, request: &WriteRequest) -> Result<Operation, Error> {
        request.to_operation(&self.bucket_rules(state, &request.id.bucket), state.wall)
    }

    pub(super) fn bucket_rules(&self, state: &State, bucket: &Bucket) -> BucketRules {
        BucketRules {
            max_value: self.rules.max_value as u64,
            ttl: state.buckets.ttl(bucket),
            blind_writes: if self.rules.reject_blind { BlindWrites::Reject } else { BlindWrites::Overwrite },
            ..BucketRules::BUILT_IN
        }
    }
}

pub(super) fn execute(register: &mut Register, operation: &Operation, now: Wall) -> Applied {
    let moment = Moment {
        now,
        gc_epoch: 0,
        version_floor: 0,
        idempotency_window: MergeRules::default().idempotency_window,
        is_time_known: true,
        keeps_expired: false,
    };
    register.execute_all([(operation, 0)], moment, &crate::datatypes::btree::Pages::default()).swap_remove(0)
}

fn reject_weak(is_weak: bool, bucket: &Bucket) -> Result<(), Error> {
    if is_weak {
        let detail = format!("bucket {bucket} is linearizable and needs a majority of its replicas; omit sloppy and w");
        return Err(Error::bad_parameter(detail));
    }
    Ok(())
}
