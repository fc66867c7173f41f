//! Messages of linearizable buckets: requests for votes, and operations forwarded to a proposer.

use std::time::Duration;

use bytes::Bytes;
use prost::{Message, Oneof};

use super::step_messages::WireStep;
use crate::datatypes::atomic::{Action, Applied, Condition, Expiry, Idempotency, Operation, Rejection, WriteId};
use crate::datatypes::redis::{Program, Protocol};
use crate::kv::millis;
use crate::platform::transport::messages::rpc::{NamedRpc, forwarded_writes};
use crate::platform::transport::messages::{QuorumCounts, RefusalReply, Target};
use crate::protocol::types::Wall;
use crate::protocol::types::entry::WireEntry;
use crate::protocol::types::lock::Lock;
use crate::protocol::types::retry::FirstAttempt;
use crate::protocol::types::version::WireVersion;

/// Merges an object, and asks whether one of its siblings then ranks highest.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct VoteRequest {
    #[prost(message, required, tag = "1")]
    pub(crate) target: Target,
    #[prost(bytes = "bytes", tag = "2")]
    pub(crate) record: Bytes,
    /// The GC epoch in which the record was read.
    #[prost(uint64, tag = "3")]
    pub(crate) epoch: u64,
    /// The actor and timestamp of the promise or proposal.
    #[prost(fixed64, tag = "4")]
    pub(crate) actor: u64,
    #[prost(fixed64, tag = "5")]
    pub(crate) stamp: u64,
    #[prost(bool, tag = "6")]
    pub(crate) flush: bool,
    /// The layouts in which the sender counts votes.
    #[prost(uint64, repeated, tag = "7")]
    pub(crate) layouts: Vec<u64>,
    /// The sender's read layout, in which only a synced owner votes.
    #[prost(uint64, tag = "8")]
    pub(crate) read_layout: u64,
    /// Whether the record's proposal has a transaction's lock.
    #[prost(bool, tag = "9")]
    pub(crate) is_locked: bool,
    /// The IDs of the requests that the proposal applies.
    #[prost(fixed64, repeated, tag = "10")]
    pub(crate) requests: Vec<u64>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct VoteReply {
    #[prost(message, optional, tag = "1")]
    pub(crate) refusal: Option<RefusalReply>,
    /// The layouts in which the vote counts.
    #[prost(uint64, repeated, tag = "2")]
    pub(crate) layouts: Vec<u64>,
    /// If the sibling is outranked, the timestamp that the next ballot must exceed.
    #[prost(fixed64, optional, tag = "3")]
    pub(crate) outranked_by: Option<u64>,
    /// With a vote for a promise, the replica's object if it differs from the sender's.
    #[prost(bytes = "bytes", optional, tag = "4")]
    pub(crate) record: Option<Bytes>,
}

impl NamedRpc for VoteRequest {
    const NAME: &'static str = "atomic.vote";
    // The handler checks membership after it has fetched the sender's layouts.
    const MEMBERS_ONLY: bool = false;
    type Reply = VoteReply;
}

/// An operation for the receiver to propose. It must be delivered at most once.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct ForwardedOperation {
    #[prost(message, required, tag = "1")]
    pub(crate) target: Target,
    #[prost(message, required, tag = "2")]
    pub(crate) operation: WireOperation,
    #[prost(string, tag = "3")]
    pub(crate) level: String,
    #[prost(bool, tag = "4")]
    pub(crate) flush: bool,
    #[prost(bool, tag = "5")]
    pub(crate) explain: bool,
    /// The timestamp of a promise that the sender saw, which the proposer's ballot must not be below.
    #[prost(fixed64, tag = "6")]
    pub(crate) min_ballot: u64,
    /// Whether the sender has already tried to serve this read without a proposal.
    #[prost(bool, tag = "7")]
    pub(crate) needs_proposal: bool,
    /// For a request that may be sent again, the wall-clock time in milliseconds at which the sender stops waiting.
    #[prost(uint64, optional, tag = "8")]
    pub(crate) abandoned_at_ms: Option<u64>,
}

/// Either a refusal, a client error in JSON, or a result.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct OperationReply {
    #[prost(message, optional, tag = "1")]
    pub(crate) refusal: Option<RefusalReply>,
    #[prost(bytes = "bytes", optional, tag = "2")]
    pub(crate) error: Option<Bytes>,
    #[prost(message, optional, tag = "3")]
    pub(crate) applied: Option<WireApplied>,
    #[prost(message, required, tag = "4")]
    pub(crate) counted: QuorumCounts,
    /// The explain trace in JSON, or empty.
    #[prost(bytes = "bytes", tag = "5")]
    pub(crate) explain: Bytes,
    #[prost(bool, tag = "6")]
    pub(crate) was_contended: bool,
}

impl NamedRpc for ForwardedOperation {
    const NAME: &'static str = forwarded_writes::ATOMIC_OPERATION;
    const MEMBERS_ONLY: bool = false;
    type Reply = OperationReply;
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct WireOperation {
    #[prost(oneof = "WireAction", tags = "1, 2, 3, 4, 5, 6, 7, 8")]
    action: Option<WireAction>,
    /// Absent for [`Expiry::Keep`].
    #[prost(oneof = "WireExpiry", tags = "16, 17, 18")]
    expiry: Option<WireExpiry>,
    #[prost(oneof = "WireCondition", tags = "19, 20")]
    condition: Option<WireCondition>,
    #[prost(fixed64, optional, tag = "21")]
    request_id: Option<u64>,
    #[prost(fixed32, tag = "22")]
    fingerprint: u32,
    #[prost(uint64, tag = "23")]
    max_value: u64,
    #[prost(uint64, optional, tag = "24")]
    default_ttl_ms: Option<u64>,
    #[prost(uint64, optional, tag = "25")]
    first_attempt_ms: Option<u64>,
    /// Release 0.8.0 ignores this, and so fails the condition.
    #[prost(bool, tag = "26")]
    expects_absence: bool,
}

#[derive(Clone, PartialEq, Oneof)]
enum WireAction {
    #[prost(message, tag = "1")]
    Read(()),
    #[prost(message, tag = "2")]
    Put(WireEntry),
    #[prost(message, tag = "3")]
    Delete(()),
    #[prost(sint64, tag = "4")]
    Increment(i64),
    #[prost(message, tag = "5")]
    Redis(WireProgram),
    #[prost(message, tag = "6")]
    Step(WireStep),
    #[prost(message, tag = "7")]
    Touch(()),
    /// Release 0.8.0 would ignore an ID in a new field, but refuses a new action.
    #[prost(message, tag = "8")]
    RedisWithId(WireProgramWithId),
}

#[derive(Clone, PartialEq, Message)]
struct WireProgramWithId {
    #[prost(message, required, tag = "1")]
    program: WireProgram,
    #[prost(fixed64, tag = "2")]
    listener: u64,
    #[prost(uint64, tag = "3")]
    sequence: u64,
    #[prost(uint32, tag = "4")]
    lane: u32,
    #[prost(uint64, tag = "5")]
    oldest_pending: u64,
    #[prost(uint64, tag = "6")]
    began_ms: u64,
}

impl WireProgramWithId {
    fn new(program: Program, WriteId { listener, sequence, lane, oldest_pending, began }: WriteId) -> Self {
        Self { program: program.into(), listener, sequence, lane, oldest_pending, began_ms: began.0.0 }
    }

    const fn id(&self) -> WriteId {
        let Self { listener, sequence, lane, oldest_pending, began_ms, .. } = *self;
        WriteId { listener, sequence, lane, oldest_pending, began: FirstAttempt(Wall(began_ms)) }
    }
}

#[derive(Clone, PartialEq, Message)]
struct WireProgram {
    #[prost(message, repeated, tag = "1")]
    commands: Vec<WireCommand>,
    #[prost(bool, tag = "2")]
    resp3: bool,
    #[prost(message, optional, tag = "3")]
    watched: Option<WireVersion>,
    #[prost(fixed64, tag = "4")]
    seed: u64,
    #[prost(uint64, optional, tag = "5")]
    room: Option<u64>,
}

#[derive(Clone, PartialEq, Message)]
struct WireCommand {
    #[prost(bytes = "bytes", repeated, tag = "1")]
    args: Vec<Bytes>,
}

#[derive(Clone, PartialEq, Oneof)]
enum WireExpiry {
    #[prost(message, tag = "16")]
    Never(()),
    #[prost(uint64, tag = "17")]
    AfterMs(u64),
    #[prost(uint64, tag = "18")]
    AtMs(u64),
}

#[derive(Clone, PartialEq, Oneof)]
enum WireCondition {
    #[prost(bool, tag = "19")]
    Exists(bool),
    #[prost(message, tag = "20")]
    Version(WireVersion),
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct WireApplied {
    #[prost(bytes = "bytes", tag = "1")]
    output: Bytes,
    /// A [`Rejection::code`], or 0.
    #[prost(uint32, tag = "2")]
    rejection: u32,
    #[prost(message, required, tag = "3")]
    version: WireVersion,
    #[prost(bool, tag = "4")]
    exists: bool,
    #[prost(uint64, optional, tag = "5")]
    expires_at_ms: Option<u64>,
    #[prost(message, optional, tag = "6")]
    entry: Option<WireEntry>,
    #[prost(bool, tag = "7")]
    replayed: bool,
    #[prost(bytes = "vec", optional, tag = "8")]
    lock: Option<Vec<u8>>,
    #[prost(uint64, tag = "9")]
    gc_epoch: u64,
    #[prost(uint32, tag = "10")]
    backlog: u32,
}

impl From<Program> for WireProgram {
    fn from(Program { commands, protocol, watched, seed, room, fullness: _ }: Program) -> Self {
        let commands = commands.into_iter().map(|args| WireCommand { args }).collect();
        Self { commands, resp3: protocol == Protocol::Resp3, watched: watched.map(Into::into), seed, room }
    }
}

impl From<WireProgram> for Program {
    fn from(WireProgram { commands, resp3, watched, seed, room }: WireProgram) -> Self {
        let commands = commands.into_iter().map(|command| command.args).collect();
        let protocol = if resp3 { Protocol::Resp3 } else { Protocol::Resp2 };
        Self { commands, protocol, watched: watched.map(Into::into), seed, room, fullness: Default::default() }
    }
}

impl From<Operation> for WireOperation {
    fn from(
        Operation { action, condition, expects_absence, idempotency, write_id, first_attempt, max_value, default_ttl }: Operation,
    ) -> Self {
        let (action, expiry) = match action {
            Action::Read => (WireAction::Read(()), Expiry::Keep),
            Action::Put(entry, expiry) => (WireAction::Put(entry.into()), expiry),
            Action::Delete => (WireAction::Delete(()), Expiry::Keep),
            Action::Increment(amount, expiry) => (WireAction::Increment(amount), expiry),
            Action::Touch(expiry) => (WireAction::Touch(()), expiry),
            Action::Redis(program) => match write_id {
                Some(id) => (WireAction::RedisWithId(WireProgramWithId::new(program, id)), Expiry::Keep),
                None => (WireAction::Redis(program.into()), Expiry::Keep),
            },
            Action::Step(step) => (WireAction::Step((*step).into()), Expiry::Keep),
        };

        Self {
            action: Some(action),
            expiry: match expiry {
                Expiry::Keep => None,
                Expiry::Never => Some(WireExpiry::Never(())),
                Expiry::After(ttl) => Some(WireExpiry::AfterMs(millis(ttl))),
                Expiry::At(at) => Some(WireExpiry::AtMs(at.0)),
            },
            condition: condition.map(|condition| match condition {
                Condition::Absent => WireCondition::Exists(false),
                Condition::Exists => WireCondition::Exists(true),
                Condition::Version(version) => WireCondition::Version(version.into()),
            }),
            expects_absence,
            request_id: idempotency.map(|request| request.id),
            fingerprint: idempotency.map_or(0, |request| request.fingerprint),
            max_value,
            default_ttl_ms: default_ttl.map(millis),
            first_attempt_ms: first_attempt.map(|FirstAttempt(at)| at.0),
        }
    }
}

impl WireOperation {
    /// Returns the operation, or `None` if only a newer release knows its action.
    pub(crate) fn parse(self) -> Option<Operation> {
        let expiry = self.expiry.map_or(Expiry::Keep, |expiry| match expiry {
            WireExpiry::Never(()) => Expiry::Never,
            WireExpiry::AfterMs(ms) => Expiry::After(Duration::from_millis(ms)),
            WireExpiry::AtMs(ms) => Expiry::At(Wall(ms)),
        });

        Some(Operation {
            write_id: if let Some(WireAction::RedisWithId(write)) = &self.action { Some(write.id()) } else { None },
            action: match self.action? {
                WireAction::Read(()) => Action::Read,
                WireAction::Put(entry) => Action::Put(entry.into(), expiry),
                WireAction::Delete(()) => Action::Delete,
                WireAction::Increment(amount) => Action::Increment(amount, expiry),
                WireAction::Touch(()) => Action::Touch(expiry),
                WireAction::Redis(program) => Action::Redis(program.into()),
                WireAction::RedisWithId(write) => Action::Redis(write.program.into()),
                WireAction::Step(step) => step.parse()?.into(),
            },
            condition: self.condition.map(|condition| match condition {
                WireCondition::Exists(false) => Condition::Absent,
                WireCondition::Exists(true) => Condition::Exists,
                WireCondition::Version(version) => Condition::Version(version.into()),
            }),
            expects_absence: self.expects_absence,
            idempotency: self.request_id.map(|id| Idempotency { id, fingerprint: self.fingerprint }),
            first_attempt: self.first_attempt_ms.map(|at| FirstAttempt(Wall(at))),
            max_value: self.max_value,
            default_ttl: self.default_ttl_ms.map(Duration::from_millis),
        })
    }
}

impl From<Applied> for WireApplied {
    fn from(
        Applied { output, version, exists, expires_at, entry, replayed, lock, gc_epoch, backlog }: Applied,
    ) -> Self {
        Self {
            rejection: output.as_ref().err().map_or(0, |rejection| rejection.code().into()),
            output: output.unwrap_or_default(),
            version: version.into(),
            exists,
            expires_at_ms: expires_at.map(|at| at.0),
            entry: entry.map(Into::into),
            replayed,
            lock: lock.map(|lock| lock.encode()),
            gc_epoch,
            backlog: backlog.try_into().unwrap_or(u32::MAX),
        }
    }
}

impl WireApplied {
    /// Returns the result, or `None` if only a newer release knows its rejection.
    pub(crate) fn parse(self) -> Option<Applied> {
        let output = match self.rejection {
            0 => Ok(self.output),
            code => Err(Rejection::from_code(code.try_into().ok()?)?),
        };
        Some(Applied {
            output,
            version: self.version.into(),
            exists: self.exists,
            expires_at: self.expires_at_ms.map(Wall),
            entry: self.entry.map(Into::into),
            replayed: self.replayed,
            lock: self.lock.map_or(Some(None), |lock| Lock::decode(&lock).map(|lock| Some(Box::new(lock))))?,
            gc_epoch: self.gc_epoch,
            backlog: self.backlog as usize,
        })
    }
}
