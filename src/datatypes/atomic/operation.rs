//! Operations on one key, as pure functions of its current value and expiry.

use std::time::Duration;

use bytes::Bytes;

use super::{Step, WriteId};
use crate::datatypes::btree::Pages;
use crate::datatypes::redis::{Context, Program};
use crate::protocol::causality::ROOT_META;
use crate::protocol::types::Wall;
use crate::protocol::types::entry::{Change, Entry, Rejection};
use crate::protocol::types::lock::Lock;
use crate::protocol::types::retry::FirstAttempt;
use crate::protocol::types::version::Version;

/// Maximum size of a value that comes with the result of a touch or of a failed condition.
const MAX_SHOWN_BYTES: usize = 16 << 10;

/// The state that a key must be in for a write to apply.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
#[non_exhaustive]
pub enum Condition {
    /// The key has no value (`If-None-Match: *`).
    Absent,
    /// The key has a value (`If-Match: *`).
    Exists,
    /// The key has a value with this version (`If-Match: "ETAG"`).
    Version(Version),
}

/// The expiry that a write gives to a value.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Expiry {
    /// The expiry of the replaced value. A new key gets [`Operation::default_ttl`].
    Keep,
    Never,
    After(Duration),
    At(Wall),
}

/// The function that an [`Operation`] applies.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Action {
    /// Returns the current entry.
    Read,
    /// Stores the entry. The proposer sets its times.
    Put(Entry, Expiry),
    Delete,
    /// Adds to a decimal value, starting from 0, and outputs the sum.
    Increment(i64, Expiry),
    /// Changes only the expiry. Without a value, it fails like a condition.
    Touch(Expiry),
    /// Runs Redis commands, and outputs their encoded replies.
    Redis(Program),
    /// Takes part in a transaction.
    Step(Box<Step>),
}

/// The identity of a request that has an idempotency key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Idempotency {
    /// Hash of the idempotency key.
    pub(crate) id: u64,
    /// Hash of the request's contents.
    pub(crate) fingerprint: u32,
}

/// An action with its condition and the bucket's limits.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Operation {
    pub(crate) action: Action,
    pub(crate) condition: Option<Condition>,
    /// Whether a [`Condition::Version`] names a version at which the key has no value; see [`Version::or_epoch`].
    pub(crate) expects_absence: bool,
    pub(crate) idempotency: Option<Idempotency>,
    /// Takes the place of an idempotency key in an [`Action::Redis`].
    pub(crate) write_id: Option<WriteId>,
    /// Set if the operation has an idempotency key or a write ID, and another attempt may have been applied.
    pub(crate) first_attempt: Option<FirstAttempt>,
    /// Maximum size of the resulting value in bytes.
    pub(crate) max_value: u64,
    /// The time to live of a new key whose write names none: usually the bucket's.
    pub(crate) default_ttl: Option<Duration>,
}

/// The result of an operation, and the key's state just after it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Applied {
    pub(crate) output: Result<Bytes, Rejection>,
    /// The version of the value, or of the delete that removed it.
    pub(crate) version: Version,
    pub(crate) exists: bool,
    pub(crate) expires_at: Option<Wall>,
    /// The value, if the operation [returns](Operation::returns_entry) or [shows](Operation::shown_entry) it.
    pub(crate) entry: Option<Entry>,
    /// Whether this is the result of an earlier request with the same idempotency key.
    pub(crate) replayed: bool,
    pub(crate) lock: Option<Box<Lock>>,
    /// The partition's GC epoch at the moment of the operation, for [`Step::Peek`].
    pub(crate) gc_epoch: u64,
    /// After Redis commands, the bytes of a collection that the caller should flush.
    pub(crate) backlog: usize,
}

impl Applied {
    /// Creates the result of an operation that left the key with `entry`. It does not include that.
    pub(crate) fn new(output: Result<Bytes, Rejection>, version: Version, entry: Option<&Entry>) -> Self {
        let exists = entry.is_some();
        let expires_at = entry.and_then(|entry| entry.expires_at);
        Self { output, version, exists, expires_at, entry: None, replayed: false, lock: None, gc_epoch: 0, backlog: 0 }
    }

    /// Returns the lock that kept the operation from being applied.
    pub(crate) fn blocker(&self) -> Option<&Lock> {
        if self.output == Err(Rejection::Locked) { self.lock.as_deref() } else { None }
    }
}

impl Operation {
    /// Creates an unconditional operation without limits.
    pub(crate) const fn new(action: Action) -> Self {
        Self {
            action,
            condition: None,
            expects_absence: false,
            idempotency: None,
            write_id: None,
            first_attempt: None,
            max_value: u64::MAX,
            default_ttl: None,
        }
    }

    /// Creates a read that also returns the partition's GC epoch, and does not wait for a lock.
    pub(crate) fn peek() -> Self {
        Self::new(Step::Peek { known: None }.into())
    }

    /// Returns whether the operation never changes the key.
    pub(crate) fn is_read(&self) -> bool {
        matches!(self.action, Action::Read) || matches!(self.step(), Some(Step::Peek { .. }))
    }

    /// Returns whether the key recognises another attempt of the operation.
    pub(crate) const fn has_id(&self) -> bool {
        self.idempotency.is_some() || self.write_id.is_some()
    }

    pub(crate) fn step(&self) -> Option<&Step> {
        if let Action::Step(step) = &self.action { Some(step) } else { None }
    }

    /// Returns whether the result includes an entry that has `version`.
    pub(crate) fn returns_entry(&self, version: Version) -> bool {
        self.step().map_or(matches!(self.action, Action::Read), |step| step.returns_entry(version))
    }

    /// Returns the key's `entry` after a touch or a failed condition, if it is small. That saves the client a read. A proposer
    /// of release 0.8.0 never does, so a caller must be able to do without.
    pub(crate) fn shown_entry(&self, applied: &Applied, entry: Option<&Entry>) -> Option<Entry> {
        let is_wanted = match applied.output {
            Ok(_) => matches!(self.action, Action::Touch(_)),
            Err(rejection) => rejection == Rejection::ConditionFailed && self.condition.is_some(),
        };
        // The entry of a collection with pages is only a part of its value.
        entry
            .filter(|entry| is_wanted && entry.value.len() <= MAX_SHOWN_BYTES && !entry.meta.contains_key(ROOT_META))
            .cloned()
    }

    /// Returns whether the operation should settle `lock` at once. An older transaction does not wait for a younger one,
    /// so no deadlock forms.
    pub(crate) fn outranks(&self, lock: &Lock) -> bool {
        matches!(self.step(), Some(Step::Lock { lock: own, yields: false, .. }) if own.age <= lock.age)
    }

    /// Like [`Operation::apply`], for a key that may be locked. `next` is the version that a change would get now.
    pub(crate) fn apply_with_lock(
        &self,
        current: Option<&Entry>,
        [version, next]: [Version; 2],
        lock: &mut Option<Lock>,
        now: Wall,
        pages: &Pages,
    ) -> Result<(Change, Bytes), Rejection> {
        match self.step() {
            Some(step) => step.apply(current, [version, next], lock, now).map(|change| (change, Bytes::new())),
            None if lock.is_some() => Err(Rejection::Locked),
            None => self.apply(current, version, now, pages),
        }
    }

    /// Returns whether applying the operation to `current` can take long.
    pub(crate) fn is_heavy(&self, current: Option<&Entry>) -> bool {
        matches!(&self.action, Action::Redis(program) if program.is_heavy(current))
    }

    /// Computes the change and the output. `current` is the key's unexpired value, and `version` its version.
    pub(crate) fn apply(
        &self,
        current: Option<&Entry>,
        version: Version,
        now: Wall,
        pages: &Pages,
    ) -> Result<(Change, Bytes), Rejection> {
        let holds = match self.condition {
            None => true,
            Some(Condition::Absent) => current.is_none(),
            Some(Condition::Exists) => current.is_some(),
            Some(Condition::Version(expected)) => current.is_none() == self.expects_absence && version == expected,
        };
        if !holds {
            return Err(Rejection::ConditionFailed);
        }
        let written = |entry: Entry, expiry| {
            Change::Put(Entry { written_at: now, expires_at: self.expires_at(expiry, current, now), ..entry })
        };
        let (change, output) = match &self.action {
            Action::Read | Action::Step(_) => (Change::Keep, Bytes::new()),
            Action::Put(entry, expiry) => (written(entry.clone(), *expiry), Bytes::new()),
            Action::Delete => (Change::Delete, Bytes::new()),
            Action::Increment(amount, expiry) => {
                let before = current.map_or(Ok(0), |entry| parse_integer(&entry.value))?;
                let sum = Bytes::from(before.checked_add(*amount).ok_or(Rejection::Overflow)?.to_string());
                let counter = || Entry { content_type: Some("text/plain".to_owned()), ..Entry::default() };
                (written(Entry { value: sum.clone(), ..current.cloned().unwrap_or_else(counter) }, *expiry), sum)
            }
            Action::Touch(expiry) => {
                let entry = current.ok_or(Rejection::ConditionFailed)?;
                return Ok((written(entry.clone(), *expiry), Bytes::new()));
            }
            // A program checks the size itself, because it may shrink a value that is already too large.
            Action::Redis(program) => return program.run(current, version, self.context(now, pages)),
        };
        match &change {
            Change::Put(entry) if entry.value.len() as u64 > self.max_value => Err(Rejection::ValueTooLarge),
            _ => Ok((change, output)),
        }
    }

    const fn context<'a>(&self, now: Wall, pages: &'a Pages) -> Context<'a> {
        Context { now, max_value: self.max_value, default_ttl: self.default_ttl, pages }
    }

    /// Returns the program, if its result depends on nothing but the key's value.
    fn unconditional_program(&self) -> Option<&Program> {
        let Action::Redis(program) = &self.action else { return None };
        let is_new = self.idempotency.is_none() && self.first_attempt.is_none();
        (program.watched.is_none() && self.condition.is_none() && is_new).then_some(program)
    }

    /// Returns whether the two operations can be [applied together](Operation::apply_together).
    pub(crate) fn can_share_run(&self, other: &Self) -> bool {
        self.unconditional_program().and(other.unconditional_program()).is_some()
            && (self.max_value, self.default_ttl) == (other.max_value, other.default_ttl)
    }

    /// Computes one change and each operation's output; see [`Program::run_together`].
    pub(crate) fn apply_together(
        operations: &[&Self],
        current: Option<&Entry>,
        now: Wall,
        pages: &Pages,
    ) -> Option<(Change, Vec<Bytes>)> {
        let programs: Vec<_> =
            operations.iter().map(|operation| operation.unconditional_program()).collect::<Option<_>>()?;
        Program::run_together(&programs, current, operations.first()?.context(now, pages))
    }

    fn expires_at(&self, expiry: Expiry, current: Option<&Entry>, now: Wall) -> Option<Wall> {
        match expiry {
            Expiry::Keep => current.map_or(self.default_ttl.map(|ttl| now + ttl), |entry| entry.expires_at),
            Expiry::Never => None,
            Expiry::After(ttl) => Some(now + ttl),
            Expiry::At(at) => Some(at),
        }
    }
}

/// Parses a decimal integer. Surrounding white space, such as the newline from `echo`, is ignored.
fn parse_integer(value: &[u8]) -> Result<i64, Rejection> {
    use std::num::IntErrorKind::{NegOverflow, PosOverflow};
    let text = std::str::from_utf8(value.trim_ascii()).map_err(|_| Rejection::NotAnInteger)?;
    text.parse().map_err(|error: std::num::ParseIntError| match error.kind() {
        PosOverflow | NegOverflow => Rejection::Overflow,
        _ => Rejection::NotAnInteger,
    })
}
