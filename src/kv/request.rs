//! The extensible form of a write.
//!
//! Programs build [`WriteOptions`] as a struct literal, and reuse it for many writes. [`WriteRequest`] adds what belongs to
//! one write, and takes every new option: wrappers pass it on whole, and need no change.

use std::time::Duration;

use super::admin::{BucketRules, LARGEST_MERGED_OBJECT, LARGEST_OBJECT};
use super::{Condition, Error, Update, Value, WriteOptions, check_expiry};
use crate::protocol::causality::BlindWrites;
use crate::protocol::types::retry::AttemptLookup;
use crate::protocol::types::{ObjectId, Wall};

/// A change that the cluster computes from a key's current value.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Patch {
    /// Adds to a decimal integer or a counter. A key without a value counts as 0.
    Increment(i64),
    /// Changes a counter, set or map.
    Update(Box<Update>),
    /// Changes only the expiry; see [`WriteRequest::touch`].
    Touch,
}

impl From<Update> for Patch {
    fn from(update: Update) -> Self {
        update.as_increment().map_or_else(|| Self::Update(Box::new(update)), Self::Increment)
    }
}

impl From<Patch> for Update {
    fn from(patch: Patch) -> Self {
        match patch {
            Patch::Increment(amount) => Self::new().increment(amount),
            Patch::Update(update) => *update,
            Patch::Touch => Self::new(),
        }
    }
}

/// A put, delete or patch with all its options, for [`Kv::submit`](super::Kv::submit).
///
/// ```
/// use quorate::options::WriteRequest;
/// use quorate::types::Wall;
/// use quorate::{Bucket, Key, Kv, MockKv, ObjectId, Session};
///
/// # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let (offer, end_of_2026) = (ObjectId::new(Bucket::new("offers")?, Key::new("tea")?), Wall(1_798_761_600_000));
/// let session = Session::new(MockKv::default());
/// let written = session.submit(WriteRequest::put(offer, "half price").with_expiry(end_of_2026)).await?;
/// assert_eq!(written.expires_at, Some(end_of_2026));
/// # Ok(()) }
/// ```
#[derive(Clone, PartialEq, Debug)]
#[non_exhaustive]
pub struct WriteRequest {
    /// The object to write.
    pub id: ObjectId,
    /// The value to store, or `None` for a delete or patch.
    pub value: Option<Value>,
    /// The options that every write has.
    pub options: WriteOptions,
    /// Fixed time at which the value expires, which may have passed. It excludes a TTL in `options`.
    pub expires_at: Option<Wall>,
    /// The state that the key must be in, in a linearizable bucket. A version or absence takes precedence over a context.
    pub condition: Option<Condition>,
    /// The change to apply instead of a put or delete. Except for a touch, the response has the new value.
    pub patch: Option<Patch>,
    /// Whether a key that has a value keeps its expiry; see [`WriteRequest::keeping_ttl`].
    pub keep_ttl: bool,
    /// The time since the first attempt, if that may have been applied; see [`WriteRequest::with_retry_age`].
    pub retry_age: Option<Duration>,
    /// Whether the key may exceed its bucket's limits, as concurrent writes can make it. Imports and restores need that.
    pub(crate) ignores_limits: bool,
    /// Whether a node must refuse the write unless the bucket is a cache.
    pub(crate) requires_cache: bool,
    pub(crate) lookup: AttemptLookup,
    /// Whether the put is an update of a value that expired at `expires_at`, or never, when its client read it.
    pub(crate) inherits_expiry: bool,
    /// Whether a put without a context replaces the current values, as under `blind_writes=overwrite`.
    pub(crate) overwrites: bool,
}

impl WriteRequest {
    /// Creates a write of `value`, or without one a delete, with default options.
    pub(crate) fn new(id: ObjectId, value: Option<Value>) -> Self {
        Self {
            id,
            value,
            options: WriteOptions::default(),
            expires_at: None,
            condition: None,
            patch: None,
            keep_ttl: false,
            retry_age: None,
            ignores_limits: false,
            requires_cache: false,
            lookup: AttemptLookup::Always,
            inherits_expiry: false,
            overwrites: false,
        }
    }

    /// Creates a put with default options.
    #[must_use]
    pub fn put(id: ObjectId, value: impl Into<Value>) -> Self {
        Self::new(id, Some(value.into()))
    }

    /// Returns the rules that apply to this write in a bucket that has `rules`.
    pub(crate) fn rules(&self, rules: BucketRules) -> BucketRules {
        let overwrites = self.overwrites && rules.blind_writes == BlindWrites::Sibling;
        let rules = if overwrites { BucketRules { blind_writes: BlindWrites::Overwrite, ..rules } } else { rules };

        let max_value = if self.patch.is_some() { LARGEST_MERGED_OBJECT } else { LARGEST_OBJECT };
        let lifted = BucketRules { max_value, max_object: LARGEST_MERGED_OBJECT, max_siblings: u32::MAX, ..rules };
        if self.ignores_limits { lifted } else { rules }
    }

    /// Creates a delete with default options.
    #[must_use]
    pub fn delete(id: ObjectId) -> Self {
        Self::new(id, None)
    }

    /// Creates an increment with default options. Without a TTL it keeps the key's expiry.
    #[must_use]
    pub fn increment(id: ObjectId, amount: i64) -> Self {
        Self { patch: Some(Patch::Increment(amount)), ..Self::new(id, None) }
    }

    /// Creates an update of a counter, set or map with default options. Without a TTL it keeps the key's expiry.
    #[must_use]
    pub fn update(id: ObjectId, update: Update) -> Self {
        Self { patch: Some(update.into()), ..Self::new(id, None) }
    }

    /// Makes the write fail with [`PreconditionFailed`](super::ErrorCode::PreconditionFailed) unless the condition holds.
    #[must_use]
    pub fn with_condition(self, condition: Condition) -> Self {
        Self { condition: Some(condition), ..self }
    }

    /// Returns whether the request removes the key's value.
    #[must_use]
    pub const fn is_delete(&self) -> bool {
        self.value.is_none() && self.patch.is_none()
    }

    /// Returns whether the request needs a bucket with atomic operations.
    pub(crate) const fn is_atomic(&self) -> bool {
        self.condition.is_some() || self.patch.is_some() && !self.is_touch()
    }

    /// Returns whether the response has the key's value.
    pub(crate) const fn returns_value(&self) -> bool {
        self.options.return_body || self.patch.is_some() && !self.is_touch()
    }

    /// Returns whether the request needs a bucket of counters, sets or maps.
    pub(crate) const fn is_update(&self) -> bool {
        matches!(self.patch, Some(Patch::Update(_)))
    }

    /// Sets the level, timeout, context and other common options.
    #[must_use]
    pub fn with_options(self, options: WriteOptions) -> Self {
        Self { options, ..self }
    }

    /// Makes the value expire at a fixed time.
    #[must_use]
    pub fn with_expiry(self, expires_at: Wall) -> Self {
        Self { expires_at: Some(expires_at), ..self }
    }

    /// Marks the write as the repeat of one that began `age` ago, had the same idempotency key and an unknown outcome.
    /// If its key cannot remember that far back, it fails with [`RetryTooOld`](super::ErrorReason::RetryTooOld)
    /// instead of applying twice.
    #[must_use]
    pub fn with_retry_age(self, age: Duration) -> Self {
        Self { retry_age: Some(age), ..self }
    }

    /// Skips the read with which a node looks for another attempt of a write that has an idempotency key. A retry that
    /// has its age is still recognised. But if the network or a proxy delivers a copy of the first attempt late, a lagging
    /// node can apply that again, and so undo a later write. A write to a default bucket never needs this.
    #[must_use]
    pub fn in_one_round_trip(self) -> Self {
        Self { lookup: AttemptLookup::Never, ..self }
    }

    /// Marks the write as a client does with a new idempotency key. A put without a context then overwrites.
    #[cfg(feature = "unstable")]
    #[doc(hidden)]
    #[must_use]
    pub fn like_a_client(self) -> Self {
        let overwrites = self.value.is_some() && self.options.context.is_none();
        Self { lookup: AttemptLookup::UnlessMerged, overwrites, ..self }
    }

    /// Adds the time for which the request has waited to its age, if it is a retry.
    pub(crate) fn add_delay(&mut self, delay: Duration) {
        self.retry_age = self.retry_age.map(|age| age.saturating_add(delay));
    }

    /// Rejects fields that contradict each other.
    pub(crate) fn check_fields(&self) -> Result<(), Error> {
        if self.value.is_some() && self.patch.is_some() {
            return Err(Error::bad_parameter("a write has either a value or a patch, not both"));
        }
        if self.overwrites && (self.options.context.is_some() || self.value.is_none()) {
            return Err(Error::bad_parameter("overwrite applies only to a put without a context; remove it"));
        }
        self.check_expiry_change()
    }

    /// Validates the options that [`WriteOptions`] lacks. `now` reads the wall clock.
    pub(crate) fn check(&self, now: impl FnOnce() -> Wall) -> Result<(), Error> {
        self.check_fields()?;
        match self.expires_at {
            Some(_) if self.is_delete() => Err(Error::bad_parameter("a delete cannot expire; omit expires_at")),
            Some(expires_at) => check_expiry(expires_at, self.options.ttl, now()),
            None => Ok(()),
        }
    }
}
