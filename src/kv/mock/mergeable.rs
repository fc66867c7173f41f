//! The mock's counters, sets and maps.

use super::{ACTOR, MockKv, State, quorum_counts};
use crate::kv::admin::BucketRules;
use crate::kv::mergeable::tokens_of;
use crate::kv::{Error, WriteAnswer, WriteRequest};
use crate::protocol::causality::mergeable::{Applied, DataType, Writer};
use crate::protocol::causality::{BlindWrites, MergeRules, Payload, Supersedes, Write};
use crate::protocol::types::Wall;

impl MockKv {
    pub(super) fn write_mergeable(
        &self,
        state: &mut State,
        data_type: DataType,
        request: &WriteRequest,
    ) -> Result<WriteAnswer, Error> {
        let WriteRequest { id, options, .. } = request;
        let blind_writes = if self.rules.reject_blind { BlindWrites::Reject } else { BlindWrites::Sibling };
        let rules = BucketRules { max_value: self.rules.max_value as u64, blind_writes, ..BucketRules::BUILT_IN };
        let command = request.to_command(data_type, &rules)?;
        let counted = quorum_counts(options.w)?;
        let context = self.open_tokens(id, options)?;

        state.wall = Wall(state.wall.0 + 1);
        let now = state.wall;
        let expires_at = request.expires_at.or(options.ttl.within(state.buckets.ttl(&id.bucket)).map(|ttl| now + ttl));
        let write = Write {
            payload: Payload { expires_at, ..Payload::default() },
            request: request.update_request(context.as_ref()),
            supersedes: context.map_or(Supersedes::Seen, Supersedes::Covered),
        };
        let idempotency_window = MergeRules::default().idempotency_window;
        let writer = Writer {
            actor: ACTOR,
            stamp: state.clock.next(now),
            now,
            idempotency_window,
            first_attempt: None,
            below_attempts: Default::default(),
            drops_expired_before: Wall(u64::MAX),
        };

        let local = state.objects.get(id).cloned().unwrap_or_default();
        if request.is_touch() && !local.is_live(now) {
            return Err(Error::no_value());
        }
        let (object, replayed) = match command.apply(&local, &write, writer)? {
            Applied::Written(minted) => (minted.object, false),
            Applied::Replayed(_) => (local, true),
        };

        let answer = request.update_answer(&object, tokens_of(&self.keys, id, 0, &object), counted);
        state.objects.insert(id.clone(), object);
        Ok(WriteAnswer { replayed, explain: options.explain.then(Default::default), ..answer })
    }
}
