//! Writes to buckets of counters, sets and maps.

use bytes::Bytes;

use super::database::{Database, check_expiry, newest_entry};
use super::failure::Failure;
use super::session::Call;
use crate::datatypes::atomic::{Change, Entry, Version};
use crate::datatypes::btree::Pages;
use crate::datatypes::redis::{CommandError, Context, Merging, Program, Reply, sum_reply, to_redis_type};
use crate::kv::{ErrorReason, Lifetime, Outcome, ReadOptions, Update, WriteAnswer, WriteOptions, WriteRequest};
use crate::platform::env::compute::compute;
use crate::protocol::causality::mergeable::DataType;
use crate::protocol::quorum::Level;
use crate::protocol::types::{ObjectId, Wall};

impl Database<'_> {
    /// Fails if a bucket of `data_type` cannot serve the command.
    pub(super) fn check_merges(&self, data_type: DataType, call: &Call) -> Result<(), Failure> {
        let command = call.command.name;
        let bucket = self.bucket.clone();
        let merging = call.command.merging(&call.args);
        match (merging, merging.data_type()) {
            (Merging::Never, _) => Err(Failure::NotMergeable { command, bucket, data_type }),
            (Merging::ConditionalExpiry, _) => Err(Failure::ConditionalExpiry(bucket)),
            (_, Some(needed)) if needed != data_type => Err(Failure::WrongMode { command, bucket, data_type, needed }),
            _ => Ok(()),
        }
    }

    pub(super) async fn write_mergeable(&self, data_type: DataType, key: &Bytes, call: Call) -> Result<Reply, Failure> {
        let id = self.id(key)?;
        let args = &call.args[2..];
        match call.command.merging(&call.args) {
            Merging::Increment(_, plan) => {
                let answer =
                    self.submit(WriteRequest::update(id, plan(args)?).with_options(self.write_options())).await?;
                let value = answer.siblings.into_iter().flatten().find_map(|sibling| sibling.value);
                let value = value.ok_or_else(|| Failure::Unknown("the response to the increment has no sum".into()))?;
                Ok(sum_reply(data_type, &value.bytes, args))
            }
            Merging::Edit(_, plan) => {
                let request = WriteRequest::update(id.clone(), plan(args)?);
                self.write_after_read(data_type, id, call, |_| Some(request)).await
            }
            Merging::Delete => {
                self.write_after_read(data_type, id.clone(), call, |_| Some(WriteRequest::delete(id))).await
            }
            Merging::Expiry => {
                let request = |change| match change {
                    Change::Keep | Change::Invalidate => None,
                    Change::Delete => Some(WriteRequest::delete(id.clone())),
                    Change::Put(Entry { expires_at, .. }) => Some(set_expiry(id.clone(), expires_at)),
                };
                self.write_after_read(data_type, id.clone(), call, request).await
            }
            Merging::Never | Merging::ConditionalExpiry | Merging::Always | Merging::Read(_) => Err(Failure::SYNTAX),
        }
    }

    /// Reads the key, runs the command on that value for its reply, and sends the request for the resulting change.
    ///
    /// The write builds on what the read saw. If the read level is unavailable, a command that only adds goes ahead.
    async fn write_after_read(
        &self,
        data_type: DataType,
        id: ObjectId,
        call: Call,
        request_for: impl FnOnce(Change) -> Option<WriteRequest>,
    ) -> Result<Reply, Failure> {
        let only_adds = match call.command.merging(&call.args) {
            Merging::Edit(_, plan) => !plan(&call.args[2..])?.removes(),
            _ => false,
        };
        let write = self.write_options();
        let reads = if only_adds { self.context_read().may_miss_if(true) } else { self.context_read() };
        let sloppy = write.sloppy || write.w == Level::Any;
        let read = ReadOptions { sloppy, timeout: write.timeout, ..ReadOptions::default() };
        let seen = reads.read(&self.server.node, &id, read).await.map_err(Failure::of_read)?;

        let entry = newest_entry(&seen).and_then(|entry| to_redis_type(data_type, entry));
        let program = Program::single(call.args, self.protocol, 0);
        let now = self.time_of_write();
        let run = || program.run(entry.as_ref(), Version::default(), Context::unlimited(now, &Pages::default()));
        let ran = compute(program.is_heavy(entry.as_ref()), run).await;
        let (change, reply) = ran.map_err(|rejection| self.failure_of(rejection))?;
        check_expiry(&change, now)?;
        // A write that changes nothing here must still replace concurrent states, such as a shorter expiry.
        let change = match (change, entry) {
            _ if reply.starts_with(b"-") => return Ok(Reply::Encoded(reply)),
            (Change::Keep, Some(entry)) => Change::Put(entry),
            (change, _) => change,
        };
        if let Some(request) = request_for(change) {
            let ttl = request.options.ttl;
            let context = Some(seen.context);
            let floor = Some(seen.floor);
            self.submit(request.with_options(WriteOptions { ttl, context, floor, ..write })).await?;
        }
        Ok(Reply::Encoded(reply))
    }

    async fn submit(&self, request: WriteRequest) -> Result<WriteAnswer, Failure> {
        self.submit_once(request).await.map_err(|error| match error.reason() {
            _ if error.outcome != Outcome::NotApplied => Failure::of_write(error),
            Some(ErrorReason::NotAnInteger) => CommandError::HashNotAnInteger.into(),
            Some(ErrorReason::Overflow) => CommandError::Overflow.into(),
            Some(ErrorReason::ContextOutdated) => {
                Failure::TryAgain("the key changed too often during the command".into())
            }
            _ => Failure::of_write(error),
        })
    }
}

/// Returns a request that changes only the expiry. It does not recreate a key that was deleted meanwhile.
fn set_expiry(id: ObjectId, expires_at: Option<Wall>) -> WriteRequest {
    let request = WriteRequest::update(id, Update::new().deleting_if_empty());
    match expires_at {
        Some(at) => request.with_expiry(at),
        None => request.with_options(WriteOptions { ttl: Lifetime::Forever, ..WriteOptions::default() }),
    }
}
