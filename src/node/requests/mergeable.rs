//! Patches and deletes in buckets of counters, sets and maps.

use super::fleet_gate::StoreAccess;
use super::store::{StoreRequests, quorum_write, with_trace_id};
use super::write::Attempt;
use crate::dynamo::coordinator::write_memory::WriteMemory;
use crate::dynamo::coordinator::{QuorumRead, QuorumWrite, SessionFloor};
use crate::kv::mergeable::tokens_of;
use crate::kv::{Error, ErrorCode, ErrorReason, Outcome, Patch, WriteAnswer, WriteRequest, open_context};
use crate::platform::env::Bug;
use crate::protocol::causality::mergeable::{DataType, floor_of_context, removal_context};
use crate::protocol::causality::{ExpiryChange, Payload, Sibling, Supersedes, VersionVector};
use crate::protocol::quorum::Level;
use crate::protocol::types::ObjectId;

impl StoreRequests {
    pub(super) async fn write_mergeable(
        &self,
        data_type: DataType,
        request: WriteRequest,
        attempt: Attempt,
    ) -> Result<WriteAnswer, Error> {
        let Attempt { time, ref rules, .. } = attempt;
        let bytes = if let Some(Patch::Update(update)) = &request.patch { update.size() as usize } else { 0 };
        let _memory = WriteMemory::of(&self.node.coordinator).reserve_update(bytes, time).await?;

        let keys = self.node.ensure_serving()?;
        let id = &request.id;
        let options = &request.options;
        let admitted = StoreAccess::write(options).admit_key(&self.node, id)?;
        let command = request.to_command(data_type, rules)?;
        let context = options.context.as_ref().map(|token| open_context(&keys, id, token)).transpose()?;

        // The command itself keeps an expiry.
        let expiry = if request.is_touch() { ExpiryChange::Touch } else { ExpiryChange::Replace };
        let payload = Payload { expires_at: request.expires_at, ..command.to_payload(self.node.estimated_time()) };
        let plan = QuorumWrite {
            ttl: if request.expires_at.is_none() { options.ttl.within(rules.ttl) } else { None },
            request: request.update_request(context.as_ref().map(|(_, context)| context)),
            return_body: true,
            ..quorum_write(&keys, &request, payload, expiry, &attempt)?
        };

        let write = |plan| self.node.coordinator.admit_write(id, plan);
        let wrote = match context {
            _ if !command.update.uses_context() => write(plan).await,
            Some((generation, context)) => write(self.covering(plan, generation, context)).await,
            None => loop {
                let (generation, context) = self.read_removal_context(&request.id, &plan).await?;
                let wrote = write(self.covering(plan.clone(), generation, context)).await;
                // A busy counter can outrun its log between the read and the write.
                let is_outdated = |error: &Error| error.reason() == Some(ErrorReason::ContextOutdated);
                if !wrote.as_ref().is_err_and(is_outdated) || self.node.env.time_left(time) < time.timeout() / 4 {
                    break wrote;
                }
            },
        }?;
        admitted.confirm()?;

        let Some(object) = &wrote.object else {
            return Err(Error::new(ErrorCode::Internal, Outcome::Applied, "the coordinator returned no value"));
        };
        // It has only completed a delete.
        if request.is_touch() && object.siblings().iter().all(Sibling::was_never_live) {
            return Err(Error::no_value());
        }

        let tokens = tokens_of(&keys, id, wrote.generation, object);
        let answer = request.update_answer(object, tokens, wrote.counted);
        Ok(WriteAnswer { replayed: wrote.replayed, explain: with_trace_id(options.trace, wrote.explain), ..answer })
    }

    /// Makes a write remove what `context` covers. The context is also a session floor, because a coordinator can
    /// remove only the entries that it has.
    fn covering(&self, plan: QuorumWrite, generation: u64, context: VersionVector) -> QuorumWrite {
        let mut floor = SessionFloor { generation, seen: floor_of_context(&context) };
        match plan.floor {
            Some(session) if session.generation > generation => floor = session,
            Some(session) if session.generation == generation => floor.seen.join(&session.seen),
            _ => {}
        }

        let floor = if self.node.env.buggify.injects(Bug::RemoveSkipsFloor) { None } else { Some(floor) };
        QuorumWrite { supersedes: Supersedes::Covered(context), shown_under: Some(generation), floor, ..plan }
    }

    /// Reads the key at a write's level, and returns the bucket's generation and the context of the result.
    async fn read_removal_context(&self, id: &ObjectId, plan: &QuorumWrite) -> Result<(u64, VersionVector), Error> {
        let coordinator = &self.node.coordinator;
        let r = if plan.w == Level::Any { Level::One } else { plan.w };
        let read = QuorumRead { sloppy: plan.sloppy, ..coordinator.read_before(plan, r) };

        let found = coordinator.admit_read(id, &read, plan.floor.as_ref()).await.map_err(|error| {
            let detail = format!("could not read what to remove or replace, so nothing was written: {}", error.detail);
            Error { outcome: Outcome::NotApplied, detail, ..error }
        })?;
        Ok((found.generation, found.object.as_deref().map(removal_context).unwrap_or_default()))
    }
}
