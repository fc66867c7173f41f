//! Conversions between write requests and atomic operations, shared by nodes and the mock.
//!
//! In a linearizable bucket a key's [`Version`] is its ETag and its context. Writing with a context is therefore a
//! compare-and-set.

use std::time::Duration;

use bytes::Bytes;

use super::admin::BucketRules;
use super::expiry::mark_request;
use super::{
    ContextToken, Counted, ETag, Error, ErrorCode, ErrorReason, FloorToken, Lifetime, Patch, ReadAnswer, SiblingView,
    Value, WriteAnswer, WriteRequest, check_write, request_of, requested_lifetime,
};
use crate::datatypes::atomic::{Action, Applied, Condition, Entry, Expiry, Idempotency, Operation, Rejection, Version};
use crate::datatypes::btree::{PAGE_BYTES, Pages};
use crate::datatypes::transactions::{TooLarge, View};
use crate::platform::env::BoxFuture;
use crate::protocol::causality::clock_verdict::ClusterTime;
use crate::protocol::causality::{BlindWrites, Dot, ROOT_META};
use crate::protocol::quorum::Explain;
use crate::protocol::types::retry::FirstAttempt;
use crate::protocol::types::{ActorId, Bucket, Digest, ObjectId, Stamp, Wall};

/// The context of a key without a value.
const ABSENT: &str = "absent";
/// The start of a context that also names the version at which the key had no value.
const ABSENT_AT: &str = "absent-";
/// The context of a read below a majority, which no write accepts.
const UNCONFIRMED: &str = "unconfirmed";
/// The session floor of every response. A read that carries it is linearizable at any level.
const FLOOR: &str = "linearizable";
/// The session floor with which any `Kv` can ask for the context of a load.
const LOAD_FLOOR: &str = "load";

/// A node's atomic operation, on which conditions, increments and client protocols are built.
#[cfg_attr(not(feature = "redis"), allow(dead_code, reason = "only the Redis listener calls it"))]
pub(crate) trait AtomicKv: Send + Sync {
    /// Applies a pure function to a key's current value and expiry, in a linearizable bucket or a cache without a
    /// source. In any other bucket it fails with [`ErrorReason::NotLinearizable`].
    fn apply(&self, id: ObjectId, operation: Operation, timeout: Duration) -> BoxFuture<'_, Result<Applied, Error>>;

    fn cluster_time(&self) -> ClusterTime;

    /// Returns whether no member is known to run a release that refuses an operation with a write ID.
    fn accepts_write_ids(&self) -> bool;

    /// Returns the bound for the repeats of a write that begins now.
    fn first_attempt_now(&self) -> FirstAttempt;

    /// Returns whether the bucket has atomic operations, and every member can take part in a transaction.
    fn has_transactions(&self, bucket: &Bucket) -> bool;

    /// Runs `body` as a transaction on a bucket that has atomic operations.
    ///
    /// `timeout` grows with the number of keys, and restarts at the commit. A step is tried again after `step_timeout`.
    fn run_transaction<'a>(
        &'a self,
        bucket: &'a Bucket,
        body: &'a dyn Body,
        timeout: Duration,
        step_timeout: Duration,
    ) -> BoxFuture<'a, Result<Output, Error>>;

    /// Calls `evaluate` until it lacks no page. Returns `false` if one cannot be had, in which case a transaction must do it.
    fn with_pages<'a>(
        &'a self,
        bucket: &'a Bucket,
        timeout: Duration,
        is_heavy: bool,
        evaluate: &'a mut (dyn FnMut(&Pages) + Send),
    ) -> BoxFuture<'a, bool>;

    /// Moves a collection's backlog into pages if that is due, and returns whether this may have made room for a write.
    fn flush_collection<'a>(&'a self, id: &'a ObjectId, backlog: Backlog, timeout: Duration) -> BoxFuture<'a, bool>;
}

/// The part of a collection that a write has found outside its pages.
#[derive(Clone, Copy)]
pub(crate) struct Backlog {
    pub(crate) bytes: usize,
    pub(crate) max_value: u64,
    /// Whether the write was refused for lack of room.
    pub(crate) is_full: bool,
}

impl Backlog {
    /// Number of times that a refused write is repeated after a flush.
    pub(crate) const RETRIES: u32 = 3;
    /// A bucket with a small `max_value` has this many pages per value.
    const PAGES_PER_VALUE: u64 = 32;
    const MIN_PAGE_BYTES: u64 = 64;

    pub(crate) fn page_bytes(&self) -> usize {
        (self.max_value / Self::PAGES_PER_VALUE).clamp(Self::MIN_PAGE_BYTES, PAGE_BYTES as u64) as usize
    }

    /// Returns the size from which the backlog is flushed.
    pub(crate) fn threshold(&self) -> usize {
        if self.is_full { 1 } else { self.page_bytes() }
    }

    pub(crate) fn is_due(&self) -> bool {
        self.bytes >= self.threshold()
    }
}

pub(crate) type Output = Result<Bytes, Rejection>;

/// The work of a transaction, as a pure function of the keys that it reads. It may run many times.
pub(crate) trait Body: Sync {
    fn run(&self, view: &mut View) -> Output;

    fn is_read_only(&self) -> bool;

    /// Returns whether a run can take long even on small values.
    fn is_heavy(&self) -> bool {
        false
    }
}

impl From<TooLarge> for Error {
    fn from(limit: TooLarge) -> Self {
        Self::refused(ErrorCode::ValueTooLarge, format!("{limit}; split it"))
            .with_reason(ErrorReason::TransactionTooLarge)
    }
}

impl From<Version> for ETag {
    fn from(version: Version) -> Self {
        Self { digest: Digest(version.0.to_be_bytes()), expired: 0 }
    }
}

impl ETag {
    /// Returns the version that the entity tag stands for. It has a meaning only in a linearizable bucket.
    #[must_use]
    pub const fn version(self) -> Version {
        Version(u128::from_be_bytes(self.digest.0))
    }
}

#[cfg(feature = "http")]
impl Condition {
    /// A condition that cannot hold, because no value has the initial version.
    pub(crate) const NEVER: Self = Self::Version(Version(0));

    /// Returns the condition of an `If-Match`. `None` stands for a weak or foreign tag.
    pub(crate) fn of(etag: Option<ETag>) -> Self {
        etag.filter(|etag| etag.expired == 0).map_or(Self::NEVER, |etag| Self::Version(etag.version()))
    }
}

impl FloorToken {
    /// Returns the token that makes a read of a linearizable bucket use a majority at any level.
    pub(crate) fn latest() -> Self {
        Self(FLOOR.to_owned())
    }

    /// Returns whether the token is from a linearizable bucket, where it demands the latest state.
    pub(crate) fn demands_latest(&self) -> bool {
        self.0 == FLOOR
    }

    /// Returns the token that makes a read of a linearizable bucket [the read before a load](Applied::into_load_answer).
    pub(crate) fn before_load() -> Self {
        Self(LOAD_FLOOR.to_owned())
    }

    pub(crate) fn is_before_load(&self) -> bool {
        self.0.split(',').any(|part| part == LOAD_FLOOR)
    }
}

impl ContextToken {
    /// Returns whether the context is that of [a load](Applied::into_load_answer) into a linearizable bucket.
    pub(crate) fn is_for_load(&self) -> bool {
        self.0.starts_with(ABSENT_AT)
    }
}

impl WriteAnswer {
    /// Returns the result of an increment.
    pub(crate) fn sum(&self) -> Option<i64> {
        std::str::from_utf8(&self.siblings.as_ref()?.first()?.value.as_ref()?.bytes).ok()?.parse().ok()
    }
}

impl Error {
    /// Returns the version of the key's value after a failed [`Condition`], or `None` if it has no value.
    #[must_use]
    pub fn current_version(&self) -> Option<Version> {
        if self.code != ErrorCode::PreconditionFailed {
            return None;
        }
        self.context.as_ref()?.0.parse().ok()
    }

    /// Returns the value that has [that version](Self::current_version). It can be missing although the key has one: above
    /// 16 KiB, without the read right, in a batch or transaction, or on a retry. Read the key then.
    #[must_use]
    pub fn current_value(&self) -> Option<&SiblingView> {
        self.current.as_ref().map(|current| &*current.0)
    }
}

pub(super) fn context_of(applied: &Applied) -> ContextToken {
    ContextToken(if applied.exists { applied.version.to_string() } else { ABSENT.to_owned() })
}

impl WriteRequest {
    /// Validates the request and converts it to an operation under the bucket's rules.
    pub(crate) fn to_operation(&self, rules: &BucketRules, now: Wall) -> Result<Operation, Error> {
        let Self { id, value, options, expires_at, patch, .. } = self;
        // A patch is validated like a put, so that it may have a TTL.
        let placeholder = patch.as_ref().map(|_| Value::default());
        check_write(value.as_ref().or(placeholder.as_ref()), options, rules.max_value)?;

        let absent_at = self.absent_at();
        let condition = absent_at.map_or_else(|| self.effective_condition(), |at| Ok(Some(Condition::Version(at))))?;
        if condition.is_none() && patch.is_none() && rules.blind_writes == BlindWrites::Reject {
            let detail = "this bucket rejects unconditional writes; send If-Match or If-None-Match";
            return Err(Error::refused(ErrorCode::ContextRequired, detail));
        }

        self.check_touch_has_expiry(rules.ttl)?;
        let expiry = match (expires_at, options.ttl) {
            (Some(at), _) => Expiry::At(*at),
            (None, _) if self.keep_ttl => Expiry::Keep,
            (None, Lifetime::UNSPECIFIED) if patch.is_some() && !self.is_touch() => Expiry::Keep,
            (None, ttl) => ttl.within(rules.ttl).map_or(Expiry::Never, Expiry::After),
        };
        let expiry = self.inherited_expiry(rules.ttl, now).unwrap_or(expiry);

        let action = match (patch, value.clone()) {
            (Some(Patch::Increment(amount)), _) => Action::Increment(*amount, expiry),
            (Some(Patch::Touch), _) => Action::Touch(expiry),
            (Some(Patch::Update(_)), _) => return Err(super::mergeable::not_mergeable_error(id)),
            (None, Some(Value { bytes, content_type, meta })) => {
                Action::Put(Entry { value: bytes, content_type, meta, ..Entry::default() }, expiry)
            }
            (None, None) => Action::Delete,
        };

        let idempotency = options.idempotency_key.as_ref().map(|key| self.idempotency(key, id, condition));
        Ok(Operation {
            action,
            condition,
            expects_absence: absent_at.is_some(),
            idempotency,
            write_id: None,
            first_attempt: None,
            max_value: rules.max_value,
            default_ttl: if self.keep_ttl { options.ttl.within(rules.ttl) } else { rules.ttl },
        })
    }

    /// Returns the version in the context of a load, unless a condition takes precedence.
    fn absent_at(&self) -> Option<Version> {
        let context = self.options.context.as_ref().filter(|_| self.condition.is_none())?;
        context.0.strip_prefix(ABSENT_AT)?.parse().ok()
    }

    /// Returns the request's condition if that names one state, and otherwise the one that its context stands for.
    fn effective_condition(&self) -> Result<Option<Condition>, Error> {
        let (None | Some(Condition::Exists), Some(ContextToken(context))) = (self.condition, &self.options.context)
        else {
            return Ok(self.condition);
        };
        if context == ABSENT {
            let contradiction = "the context is of a missing key, but the condition requires a value";
            return self.condition.map_or(Ok(Some(Condition::Absent)), |_| Err(Error::bad_parameter(contradiction)));
        }
        let foreign = "the context is not from a linearizable read; read the key at quorum to get a new one";
        let version = context.parse().map_err(|_| Error::refused(ErrorCode::BadContext, foreign))?;
        Ok(Some(Condition::Version(version)))
    }

    fn idempotency(&self, key: &[u8], id: &ObjectId, condition: Option<Condition>) -> Idempotency {
        let lifetime = requested_lifetime(self.options.ttl, self.expires_at);
        let touched = Value::default();
        let value = if self.is_touch() { Some(&touched) } else { self.value.as_ref() };
        let (request, contents) = mark_request(request_of(key, id, value, lifetime, None), self.expiry_change());
        let mut hasher = blake3::Hasher::new();
        hasher.update(&contents.0);
        match condition {
            None => hasher.update(b"-"),
            Some(Condition::Absent) => hasher.update(b"a"),
            Some(Condition::Exists) => hasher.update(b"e"),
            Some(Condition::Version(version)) => hasher.update(b"v").update(&version.0.to_be_bytes()),
        };
        if let Some(Patch::Increment(amount)) = self.patch {
            hasher.update(&amount.to_be_bytes()).update(lifetime.to_string().as_bytes());
        }
        let [a, b, c, d, ..] = *hasher.finalize().as_bytes();
        Idempotency { id: u128::from_le_bytes(request.0) as u64, fingerprint: u32::from_le_bytes([a, b, c, d]) }
    }

    /// Builds the response to this request, or the error if the operation was rejected.
    pub(crate) fn into_answer(
        self,
        applied: Applied,
        counted: Counted,
        explain: Option<Explain>,
        now: Wall,
    ) -> Result<WriteAnswer, Error> {
        if self.is_touch() && applied.output == Err(Rejection::ConditionFailed) && !applied.exists {
            return Err(Error::no_value());
        }

        let output = applied.output.clone().map_err(|rejection| rejection_error(&self.id, rejection, &applied))?;
        let returns_body = self.returns_value();
        let view = |value| sibling_view(value, applied.version, now, applied.expires_at);
        let shown = match self.patch {
            Some(Patch::Touch) => applied.entry_view(),
            Some(_) => Some(view(counter(output))),
            None => self.value.map(view),
        };
        Ok(WriteAnswer {
            context: Some(context_of(&applied)),
            floor: FloorToken(FLOOR.to_owned()),
            etag: applied.version.into(),
            sibling_count: 1,
            siblings: returns_body.then(|| shown.into_iter().collect()),
            expires_at: applied.expires_at,
            replayed: applied.replayed,
            superseded: false,
            counted,
            explain,
        })
    }
}

/// Returns what a client may see of an entry.
pub(crate) fn value_of(Entry { value, content_type, mut meta, .. }: Entry) -> Value {
    meta.remove(ROOT_META);
    Value { bytes: value, content_type, meta }
}

fn counter(bytes: Bytes) -> Value {
    Value { bytes, content_type: Some("text/plain".to_owned()), ..Value::default() }
}

fn sibling_view(value: Value, version: Version, written_at: Wall, expires_at: Option<Wall>) -> SiblingView {
    let dot = Dot::new(ActorId((version.0 >> 64) as u64), Stamp(version.0 as u64));
    SiblingView { dot, value: Some(value), written_at, expires_at }
}

impl Applied {
    fn entry_view(&self) -> Option<SiblingView> {
        let entry = self.entry.as_ref()?;
        Some(sibling_view(value_of(entry.clone()), self.version, entry.written_at, entry.expires_at))
    }

    /// Returns whether the operation was evaluated and rejected, which a linearizable key records under an idempotency key.
    pub(crate) fn is_recorded_rejection(&self) -> bool {
        use Rejection::{ConditionFailed, NotAnInteger, Overflow, ValueTooLarge};
        matches!(self.output, Err(ConditionFailed | NotAnInteger | Overflow | ValueTooLarge))
    }

    /// Builds the response to the read before a load. Its context fails even if the key gets a value and loses it again,
    /// because the loaded value may be older than that delete. GC can erase the delete, but raises `gc_epoch` first.
    pub(crate) fn into_load_answer(self, counted: Counted, explain: Option<Explain>) -> ReadAnswer {
        let absent_at = self.version.or_epoch(self.gc_epoch);
        let context = if self.exists { context_of(&self) } else { ContextToken(format!("{ABSENT_AT}{absent_at}")) };
        ReadAnswer { context, ..self.into_read_answer(counted, explain) }
    }

    /// Builds the response to a read.
    pub(crate) fn into_read_answer(self, counted: Counted, explain: Option<Explain>) -> ReadAnswer {
        let context = context_of(&self);
        let version = self.version;
        let view = |entry @ Entry { written_at, expires_at, .. }| {
            sibling_view(value_of(entry), version, written_at, expires_at)
        };
        ReadAnswer {
            etag: self.exists.then(|| version.into()),
            siblings: self.entry.map(view).into_iter().collect(),
            context,
            floor: FloorToken(FLOOR.to_owned()),
            counted,
            cache: None,
            explain,
        }
    }
}

impl ReadAnswer {
    /// Removes the version of a value that may not be chosen. A rival proposal can have the same one, so a condition on
    /// it could replace a value that the client never saw.
    pub(crate) fn without_version(self) -> Self {
        Self { etag: None, context: ContextToken(UNCONFIRMED.to_owned()), ..self }
    }
}

pub(super) fn rejection_error(id: &ObjectId, rejection: Rejection, applied: &Applied) -> Error {
    let invalid = |detail: String, reason| Error::bad_parameter(detail).with_reason(reason);
    match rejection {
        Rejection::ConditionFailed => {
            let detail = if applied.exists {
                format!("the condition does not hold: {id} has version {}", applied.version)
            } else {
                format!("the condition does not hold: {id} has no value")
            };
            let context = Some(Box::new(context_of(applied)));
            let current = applied.entry_view().map(|view| super::Redacted(Box::new(view)));
            Error { context, current, ..Error::refused(ErrorCode::PreconditionFailed, detail) }
        }
        Rejection::NotAnInteger => {
            invalid(format!("cannot increment {id}: its value is not a decimal integer"), ErrorReason::NotAnInteger)
        }
        Rejection::Overflow => invalid(
            format!("cannot increment {id}: the result does not fit in a signed 64-bit integer"),
            ErrorReason::Overflow,
        ),
        Rejection::ValueTooLarge => Error::refused(
            ErrorCode::ValueTooLarge,
            format!("the new value of {id} would exceed the bucket's max_value"),
        ),
        Rejection::Locked => Error::refused(ErrorCode::WriteTimeout, format!("a transaction has locked {id}; retry")),
        Rejection::RetryTooOld => Error::retry_too_old(),
        Rejection::KeyReused => Error::refused(
            ErrorCode::IdempotencyReused,
            "this Idempotency-Key was used for another request; use a new key",
        ),
    }
}

/// Returns the error for a condition or patch in a bucket that has no atomic operations.
pub(crate) fn not_atomic_error(id: &ObjectId) -> Error {
    let detail = format!(
        "bucket {} has no atomic operations; use a bucket with mode=linearizable, or mode=counter for increments",
        id.bucket
    );
    Error::bad_parameter(detail).with_reason(ErrorReason::NotLinearizable)
}
