//! The requests and responses that clients see, and a search for an order that explains them. It knows nothing of the
//! protocol.

/// A GC epoch and a counter.
pub(super) type Version = (u8, u8);

/// The value that a key starts with, unless it is absent.
pub(super) const INITIAL_VALUE: u32 = 9;
pub(super) const INITIAL_VERSION: Version = (0, 1);
pub(super) const MAX_CALLS: usize = 7;

/// A request. A value is a number whose decimal digits name the requests that wrote it, and 0 means absent.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) enum Op {
    Read,
    /// Appends a digit, and removes the expiry.
    Append(u32),
    /// Like `Append`, with an idempotency key that all such requests share.
    AppendOnce(u32),
    /// Like `Append`, if the key is absent.
    Create(u32),
    /// Like `Append`, if the key still has its initial version.
    Renew(u32),
    Delete,
    /// The expiry of the initial value. It starts when the fastest clock reaches that time, and never returns.
    Expire,
    Purge,
}

/// The key's value and version just after a request.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub(super) struct Reply {
    pub(super) value: u32,
    pub(super) version: Version,
    pub(super) changed: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) enum Outcome {
    /// The request is in flight or ended as `unknown`. It may take effect at any later time.
    Unknown,
    NotApplied,
    Returned(Reply),
}

#[derive(Clone, Copy, Hash, Debug)]
struct Call {
    op: Op,
    /// Bit set of the calls that had returned when this one started.
    after: u8,
    outcome: Outcome,
}

#[derive(Clone, Hash, Debug, Default)]
pub(super) struct History {
    calls: [Option<Call>; MAX_CALLS],
}

/// A single copy of the key.
#[derive(Clone, Copy)]
struct Key {
    value: u32,
    /// The highest version that a client has seen.
    version: Version,
    /// Whether `version` belongs to the current value.
    is_version_current: bool,
    /// The value after the first `AppendOnce`.
    first_result: Option<u32>,
}

impl Key {
    /// Applies a call, or returns `None` if its reply contradicts this state.
    fn apply(mut self, call: Call) -> Option<Self> {
        let reply = if let Outcome::Returned(reply) = call.outcome { Some(reply) } else { None };
        let written = match call.op {
            Op::AppendOnce(_) if self.first_result.is_some() => {
                return reply.is_none_or(|reply| Some(reply.value) == self.first_result).then_some(self);
            }
            Op::Read => None,
            Op::Append(digit) | Op::AppendOnce(digit) => Some(self.value * 10 + digit),
            Op::Create(digit) => (self.value == 0).then_some(digit),
            Op::Renew(digit) => (self.value == INITIAL_VALUE).then_some(self.value * 10 + digit),
            Op::Delete | Op::Purge => Some(0),
            Op::Expire => (self.value == INITIAL_VALUE).then_some(0),
        };
        if let Some(value) = written {
            (self.value, self.is_version_current) = (value, false);
        }
        if let Op::AppendOnce(_) = call.op {
            self.first_result = written;
        }
        let Some(reply) = reply.filter(|_| call.op != Op::Purge) else { return Some(self) };
        if (reply.value, reply.changed) != (self.value, written.is_some()) {
            return None;
        }
        if self.value == 0 && !reply.changed {
            return Some(self);
        }
        let fits = if self.is_version_current { reply.version == self.version } else { reply.version > self.version };
        fits.then_some(Self { version: reply.version, is_version_current: true, ..self })
    }
}

impl History {
    pub(super) fn has_started(&self, id: usize) -> bool {
        self.calls[id].is_some()
    }

    pub(super) fn start(&mut self, id: usize, op: Op) {
        self.calls[id] = Some(Call { op, after: self.returned(), outcome: Outcome::Unknown });
    }

    pub(super) fn finish(&mut self, id: usize, outcome: Outcome) {
        self.calls[id].as_mut().unwrap().outcome = outcome;
    }

    /// Removes a read that returned nothing.
    pub(super) fn cancel(&mut self, id: usize) {
        self.calls[id] = None;
    }

    fn returned(&self) -> u8 {
        let has_returned = |id: &usize| matches!(self.calls[*id], Some(Call { outcome: Outcome::Returned(_), .. }));
        (0..MAX_CALLS).filter(has_returned).map(|id| 1 << id).sum()
    }

    /// Returns whether some order respects real time, explains every reply, omits the requests that were reported as
    /// not applied, and has rising versions.
    pub(super) fn is_linearizable(&self, value: u32) -> bool {
        let version = if value == 0 { Version::default() } else { INITIAL_VERSION };
        self.can_complete(Key { value, version, is_version_current: true, first_result: None }, 0)
    }

    fn can_complete(&self, key: Key, ordered: u8) -> bool {
        let can_be_next = |id: usize, call: Call| {
            ordered & 1 << id == 0
                && call.after & !ordered == 0
                && call.outcome != Outcome::NotApplied
                && key.apply(call).is_some_and(|key| self.can_complete(key, ordered | 1 << id))
        };
        self.returned() & !ordered == 0
            || self.calls.iter().enumerate().any(|(id, call)| call.is_some_and(|call| can_be_next(id, call)))
    }

    pub(super) fn describe(&self) -> String {
        let calls = self.calls.iter().flatten().map(|call| format!("{:?}: {:?}", call.op, call.outcome));
        calls.collect::<Vec<_>>().join("; ")
    }
}
