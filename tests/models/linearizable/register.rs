//! The content of a proposal, and the rule for retries. This follows `src/datatypes/atomic/`.

use super::bug::Bug;
use super::history::{INITIAL_VALUE, INITIAL_VERSION, Op, Reply, Version};

/// A batch and one of its rounds.
pub(super) type AttemptId = (u8, u8);
/// The replies to a batch, which has at most two requests.
pub(super) type Replies = [Reply; 2];

#[derive(Clone, Hash, Default)]
pub(super) struct Register {
    pub(super) value: u32,
    pub(super) version: Version,
    /// The latest changing attempt of each proposer, oldest first.
    attempts: Vec<(usize, AttemptId, Version)>,
    /// The highest version among the evicted attempts.
    evicted: Version,
    /// The result of the request with the idempotency key.
    remembered: Option<Reply>,
}

/// A proposal that executed the batch and changed the key.
#[derive(Clone, Copy, Hash)]
pub(super) struct Attempt {
    id: AttemptId,
    version: Version,
    epoch: u8,
    replies: Replies,
}

/// The proposer's surroundings when it executes a batch.
#[derive(Clone, Copy)]
pub(super) struct Moment {
    pub(super) proposer: usize,
    pub(super) attempt: AttemptId,
    pub(super) epoch: u8,
    /// Whether the proposer's clock has reached the initial value's expiry time.
    pub(super) is_late: bool,
    /// Number of proposers that the history holds.
    pub(super) capacity: usize,
    pub(super) bug: Bug,
}

#[derive(Clone, Hash)]
pub(super) struct Execution {
    pub(super) register: Register,
    pub(super) replies: Replies,
    /// Set if this execution changed the key.
    pub(super) attempt: Option<Attempt>,
}

impl Register {
    pub(super) fn initial(value: u32) -> Self {
        Self { value, version: INITIAL_VERSION, ..Self::default() }
    }

    pub(super) fn is_expired(&self, is_late: bool) -> bool {
        is_late && self.value == INITIAL_VALUE
    }

    /// Decides what to propose on top of this state, after the attempts `made`. `None` means an unknown outcome.
    pub(super) fn next(mut self, ops: &[Op], made: &[Attempt], moment: Moment) -> Option<Execution> {
        let Moment { proposer, attempt: id, epoch, bug, .. } = moment;
        let made = if bug == Bug::RetryIgnoresHistory { &[] } else { made };
        let latest = self.attempts.iter().find(|known| known.0 == proposer).map(|known| known.1);
        let is_included = |attempt: &&Attempt| match bug {
            Bug::HistoryOmitsAttemptId => latest.is_some(),
            _ => latest == Some(attempt.id),
        };
        if let Some(earlier) = made.iter().find(is_included) {
            return Some(Execution { register: self, replies: earlier.replies, attempt: None });
        }
        let is_untraceable = |attempt: &Attempt| {
            attempt.version <= self.evicted && bug != Bug::RetryIgnoresEviction
                || attempt.epoch < epoch && bug != Bug::RetryIgnoresEpoch
        };
        if made.iter().any(is_untraceable) {
            return None;
        }
        let (before, mut replies) = (self.version, Replies::default());
        for (reply, op) in replies.iter_mut().zip(ops) {
            *reply = self.execute(*op, moment);
        }
        let attempt = (self.version != before).then_some(Attempt { id, version: self.version, epoch, replies });
        if attempt.is_some() {
            self.attempts.retain(|known| known.0 != proposer);
            self.attempts.push((proposer, id, self.version));
            if self.attempts.len() > moment.capacity {
                self.evicted = self.evicted.max(self.attempts.remove(0).2);
            }
        }
        Some(Execution { register: self, replies, attempt })
    }

    fn execute(&mut self, op: Op, moment: Moment) -> Reply {
        let value = if self.is_expired(moment.is_late) { 0 } else { self.value };
        if value != self.value && moment.bug != Bug::ProposalKeepsExpired {
            self.replace(0, moment);
        }
        if let (Op::AppendOnce(_), Some(reply)) = (op, self.remembered) {
            return reply;
        }
        let written = match op {
            Op::Append(digit) | Op::AppendOnce(digit) => Some(value * 10 + digit),
            Op::Create(digit) => (value == 0).then_some(digit),
            Op::Renew(digit) => (value != 0 && self.version == INITIAL_VERSION).then_some(value * 10 + digit),
            Op::Delete => Some(0),
            Op::Read | Op::Expire | Op::Purge => None,
        };
        if let Some(written) = written {
            self.replace(written, moment);
        }
        let reply = Reply { value: written.unwrap_or(value), version: self.version, changed: written.is_some() };
        if matches!(op, Op::AppendOnce(_)) && moment.bug != Bug::ForgetsIdempotencyKeys {
            self.remembered = Some(reply);
        }
        reply
    }

    fn replace(&mut self, value: u32, moment: Moment) {
        let epoch = if moment.bug == Bug::VersionOmitsEpoch { 0 } else { moment.epoch };
        let (epoch, counter) = self.version.max((epoch, 0));
        (self.value, self.version) = (value, (epoch, counter + 1));
    }
}
