//! A transaction with a fixed list of conditions and operations, and its result.

mod plan;
mod receipt;

use std::time::Duration;

use bytes::Bytes;

pub(crate) use self::plan::{TransactionPlan, not_linearizable_error};
use super::{Condition, Error, Lifetime, Value, Version, WriteOptions, check_expiry};
use crate::protocol::types::{Bucket, Key, ObjectId, Trace, Wall};

/// Maximum number of the operations of a request, and of its conditions.
pub(crate) const MAX_OPERATIONS: usize = 1024;

/// A transaction's default timeout, as a multiple of a write's. It has up to five steps in series, each like a write.
pub(crate) const TIMEOUT_FACTOR: u32 = 5;

/// Conditions and operations on the keys of one linearizable bucket, for [`Kv::transact`](super::Kv::transact).
///
/// If all conditions hold, the operations run in order at one instant. Otherwise none runs, and
/// [`Error::failed_condition`] names the first that failed.
///
/// ```
/// use quorate::transactions::TransactionRequest;
/// use quorate::{Bucket, Condition, Key, Kv, MockKv};
///
/// # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let kv = MockKv::default();
/// let users = Bucket::new("users")?;
/// kv.ensure_bucket(users.clone(), serde_json::json!({"mode": "linearizable"})).await?;
/// let sign_up = TransactionRequest::new(users)
///     .require(Key::new("email/ada@example.com")?, Condition::Absent)
///     .put(Key::new("email/ada@example.com")?, "ada")
///     .increment(Key::new("count")?, 1);
/// kv.transact(sign_up.clone()).await?;
/// assert_eq!(kv.transact(sign_up).await.unwrap_err().failed_condition(), Some(0));
/// # Ok(()) }
/// ```
#[derive(Clone, PartialEq, Debug)]
#[non_exhaustive]
pub struct TransactionRequest {
    /// The bucket, which must be linearizable.
    pub bucket: Bucket,
    /// The state that each key must be in before the first operation.
    pub conditions: Vec<(Key, Condition)>,
    /// The operations. Each sees the writes of those before it.
    pub operations: Vec<(Key, KeyOperation)>,
    /// Makes a retry return the first result instead of applying again. A client generates one.
    pub idempotency_key: Option<Bytes>,
    /// The time since the first attempt, if that may have been applied; see
    /// [`WriteRequest::with_retry_age`](super::WriteRequest::with_retry_age).
    pub retry_age: Option<Duration>,
    /// Number of replicas that must flush. If it is above zero, all do.
    pub durable: u32,
    /// Time limit, including any wait for other transactions.
    pub timeout: Duration,
    /// Trace context of the request.
    pub trace: Option<Trace>,
}

/// An operation on one key of a transaction.
#[derive(Clone, PartialEq, Debug)]
#[non_exhaustive]
pub enum KeyOperation {
    /// Returns the value.
    Get,
    /// Stores a value with a time to live.
    Put(Value, Lifetime),
    /// Removes the value.
    Delete,
    /// Adds to a decimal value, starting from 0, and returns the sum. With [`Lifetime::Unsaid`] it keeps the expiry.
    Increment(i64, Lifetime),
    /// Stores a value that expires at a fixed time.
    PutUntil(Value, Wall),
    /// Replaces a value that expires at this time, or never. The new one does too, unless the bucket's TTL ends later.
    Update(Value, Option<Wall>),
}

impl KeyOperation {
    /// Returns the fixed expiry time of a put.
    pub(crate) const fn expires_at(&self) -> Option<Wall> {
        match self {
            Self::PutUntil(_, at) => Some(*at),
            Self::Update(_, at) => *at,
            Self::Get | Self::Put(..) | Self::Delete | Self::Increment(..) => None,
        }
    }

    /// Returns the value of a put.
    pub(crate) const fn value(&self) -> Option<&Value> {
        match self {
            Self::Put(value, _) | Self::PutUntil(value, _) | Self::Update(value, _) => Some(value),
            Self::Get | Self::Delete | Self::Increment(..) => None,
        }
    }
}

/// The result of a transaction that was applied.
#[derive(Clone, PartialEq, Debug)]
#[non_exhaustive]
pub struct TransactionAnswer {
    /// The result of each operation, in order.
    pub results: Vec<KeyResult>,
    /// Whether an earlier request with the same idempotency key had applied the transaction.
    pub replayed: bool,
}

/// A key's state after an operation.
#[derive(Clone, PartialEq, Debug)]
#[non_exhaustive]
pub struct KeyResult {
    /// The version, or `None` if the key has no value. All writes to a key report the version of the last.
    pub version: Option<Version>,
    /// The value, after a get or an increment.
    pub value: Option<Value>,
    /// The time at which the value expires.
    pub expires_at: Option<Wall>,
}

impl TransactionRequest {
    /// Rejects a fixed expiry that is too far ahead. `now` reads the wall clock.
    pub(crate) fn check_expiries(&self, now: impl Fn() -> Wall) -> Result<(), Error> {
        for (_, operation) in &self.operations {
            if let Some(expires_at) = operation.expires_at() {
                check_expiry(expires_at, Lifetime::UNSPECIFIED, now())?;
            }
        }
        Ok(())
    }

    /// Creates an empty transaction with a timeout of five seconds.
    #[must_use]
    pub fn new(bucket: Bucket) -> Self {
        let conditions = Vec::new();
        let operations = Vec::new();
        let timeout = WriteOptions::default().timeout * TIMEOUT_FACTOR;
        Self {
            bucket,
            conditions,
            operations,
            idempotency_key: None,
            retry_age: None,
            durable: 0,
            timeout,
            trace: None,
        }
    }

    /// Adds a condition.
    #[must_use]
    pub fn require(mut self, key: Key, condition: Condition) -> Self {
        self.conditions.push((key, condition));
        self
    }

    /// Adds an operation.
    #[must_use]
    pub fn then(mut self, key: Key, operation: KeyOperation) -> Self {
        self.operations.push((key, operation));
        self
    }

    /// Adds a get.
    #[must_use]
    pub fn get(self, key: Key) -> Self {
        self.then(key, KeyOperation::Get)
    }

    /// Adds a put with the bucket's time to live.
    #[must_use]
    pub fn put(self, key: Key, value: impl Into<Value>) -> Self {
        self.then(key, KeyOperation::Put(value.into(), Lifetime::UNSPECIFIED))
    }

    /// Adds a delete.
    #[must_use]
    pub fn delete(self, key: Key) -> Self {
        self.then(key, KeyOperation::Delete)
    }

    /// Adds an increment that keeps the key's expiry.
    #[must_use]
    pub fn increment(self, key: Key, amount: i64) -> Self {
        self.then(key, KeyOperation::Increment(amount, Lifetime::UNSPECIFIED))
    }

    pub(crate) fn id(&self, key: &Key) -> ObjectId {
        ObjectId::new(self.bucket.clone(), key.clone())
    }

    /// Returns the keys that an operation writes.
    pub(crate) fn written(&self) -> impl Iterator<Item = ObjectId> {
        self.operations.iter().filter(|(_, operation)| *operation != KeyOperation::Get).map(|(key, _)| self.id(key))
    }
}
