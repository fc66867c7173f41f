//! Transactions on two keys (I-SERIAL), with the races that random simulations do not reach: GC or expiry in the middle
//! of an attempt, a late lock, and a retry during the releases.
//!
//! Keys and slots are atomic registers. Each transaction makes one attempt in its own slot, and may stall anywhere. Any
//! node may settle any lock at any time.
//!
//! The model fails without the GC epoch of rule 3 in `docs/internals/transactions.md`, the single delivery of a lock,
//! the order of receipts, or the rules that a locked key is neither expired nor collected.

use super::explore::{Model, assert_finds_bug, assert_safe};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Bug {
    None,
    /// Validation compares only the versions of a key that has none.
    IgnoresGcEpoch,
    /// The lock of key X is sent twice, and one copy arrives at any later time.
    ResendsLock,
    /// A receipt is released together with the other keys.
    ReleasesReceiptEarly,
    ExpiresLockedKey,
    CollectsLockedKey,
}

const X: usize = 0;
const Y: usize = 1;
const RECEIPT: usize = 2;
const KEYS: usize = 3;

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
enum Value {
    #[default]
    Absent,
    /// An initial value that may expire at any time.
    Expiring,
    Number(u8),
}

struct Transaction {
    /// A client begins a transaction once its earlier ones are acknowledged.
    client: u8,
    reads: &'static [usize],
    writes: &'static [(usize, Value)],
}

impl Transaction {
    fn write_to(&self, key: usize) -> Option<Value> {
        self.writes.iter().find(|(written, _)| *written == key).map(|(_, value)| *value)
    }
}

/// A GC epoch and a counter.
type Version = (u8, u8);

#[derive(Clone, Copy, Hash)]
struct Lock {
    attempt: usize,
    next: Version,
}

#[derive(Clone, Copy, Hash, Default)]
struct Register {
    value: Value,
    version: Version,
    lock: Option<Lock>,
}

#[derive(Clone, Copy, Hash)]
struct Loaded {
    value: Value,
    version: Version,
    gc_epoch: u8,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Default)]
enum Phase {
    #[default]
    Unstarted,
    Undecided,
    Aborted,
    Committed,
    Acknowledged,
}

#[derive(Clone, Hash, Default)]
struct Attempt {
    phase: Phase,
    /// The transactions that were acknowledged before this one began.
    follows: Vec<usize>,
    loaded: [Option<Loaded>; KEYS],
    validated: [bool; KEYS],
    released: [bool; KEYS],
    late_locks: [bool; KEYS],
}

#[derive(Clone, Hash)]
struct State {
    registers: [Register; KEYS],
    gc_epoch: u8,
    attempts: Vec<Attempt>,
}

impl State {
    fn next_version(&self, key: usize) -> Version {
        let register = self.registers[key];
        register.lock.map_or((self.gc_epoch, register.version.1 + 1), |lock| lock.next)
    }

    fn write(&mut self, key: usize, value: Value) {
        self.registers[key] = Register { value, version: self.next_version(key), ..self.registers[key] };
    }

    fn lock(&mut self, attempt: usize, key: usize) {
        self.registers[key].lock = Some(Lock { attempt, next: self.next_version(key) });
    }

    fn holder(&self, key: usize) -> Option<usize> {
        self.registers[key].lock.map(|lock| lock.attempt)
    }

    fn is_committed(&self, attempt: usize) -> bool {
        matches!(self.attempts[attempt].phase, Phase::Committed | Phase::Acknowledged)
    }
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Begin {
        attempt: usize,
    },
    /// Loads a key, and locks it if the transaction writes it.
    Load {
        attempt: usize,
        key: usize,
    },
    LateLock {
        attempt: usize,
        key: usize,
    },
    Validate {
        attempt: usize,
        key: usize,
    },
    Commit {
        attempt: usize,
    },
    /// The coordinator replies, or a retry that has found the receipt does.
    Reply {
        attempt: usize,
    },
    /// The coordinator releases a lock, or another node settles it.
    Release {
        attempt: usize,
        key: usize,
    },
    Expire {
        key: usize,
    },
    Collect {
        key: usize,
    },
}

struct Scenario {
    initial: [Value; KEYS],
    transactions: Vec<Transaction>,
    bug: Bug,
}

impl Scenario {
    fn coordinator_steps(&self, state: &State, attempt: usize) -> Vec<Step> {
        let (transaction, own) = (&self.transactions[attempt], &state.attempts[attempt]);
        let is_written = |key: usize| transaction.write_to(key).is_some();
        match own.phase {
            Phase::Unstarted => {
                let mut earlier = (0..attempt).filter(|other| self.transactions[*other].client == transaction.client);
                let is_due = earlier.all(|other| state.attempts[other].phase == Phase::Acknowledged);
                Vec::from_iter(is_due.then_some(Step::Begin { attempt }))
            }
            Phase::Undecided => {
                let used = (0..KEYS).filter(|key| is_written(*key) || transaction.reads.contains(key));
                let missing = Vec::from_iter(used.clone().filter(|key| own.loaded[*key].is_none()));
                if !missing.is_empty() {
                    let free = missing.into_iter().filter(|key| !is_written(*key) || state.holder(*key).is_none());
                    return free.map(|key| Step::Load { attempt, key }).collect();
                }
                let unchecked = used.filter(|key| !is_written(*key) && !own.validated[*key]);
                let steps = Vec::from_iter(unchecked.map(|key| Step::Validate { attempt, key }));
                if steps.is_empty() { vec![Step::Commit { attempt }] } else { steps }
            }
            Phase::Committed if own.released[RECEIPT] || (0..KEYS).all(|key| state.holder(key) != Some(attempt)) => {
                vec![Step::Reply { attempt }]
            }
            Phase::Committed | Phase::Aborted | Phase::Acknowledged => Vec::new(),
        }
    }

    fn steps_on_key(&self, state: &State, key: usize) -> Vec<Step> {
        let (Register { value, version, lock }, mut steps) = (state.registers[key], Vec::new());
        if let Some(Lock { attempt, .. }) = lock {
            let is_last = [X, Y].iter().all(|other| state.holder(*other) != Some(attempt));
            if key != RECEIPT || is_last || self.bug == Bug::ReleasesReceiptEarly {
                steps.push(Step::Release { attempt, key });
            }
        } else {
            let senders = (0..state.attempts.len()).filter(|attempt| state.attempts[*attempt].late_locks[key]);
            steps.extend(senders.map(|attempt| Step::LateLock { attempt, key }));
        }
        if value == Value::Expiring && (lock.is_none() || self.bug == Bug::ExpiresLockedKey) {
            steps.push(Step::Expire { key });
        }
        let is_deleted = value == Value::Absent && version != Version::default();
        if is_deleted && (lock.is_none() || self.bug == Bug::CollectsLockedKey) {
            steps.push(Step::Collect { key });
        }
        steps
    }

    /// Returns whether some order of the `remaining` transactions respects real time and explains their reads.
    fn has_serial_order(&self, state: &State, values: [Value; KEYS], remaining: &[usize]) -> bool {
        let can_be_next = |&next: &usize| {
            let (transaction, attempt, mut values) = (&self.transactions[next], &state.attempts[next], values);
            for &key in transaction.reads {
                let seen = attempt.loaded[key].unwrap().value;
                if seen != values[key] && (values[key], seen) != (Value::Expiring, Value::Absent) {
                    return false;
                }
                values[key] = seen;
            }
            transaction.writes.iter().for_each(|(key, value)| values[*key] = *value);
            let rest = Vec::from_iter(remaining.iter().copied().filter(|other| *other != next));
            !attempt.follows.iter().any(|earlier| rest.contains(earlier)) && self.has_serial_order(state, values, &rest)
        };
        remaining.is_empty() || remaining.iter().any(can_be_next)
    }
}

impl Model for Scenario {
    type State = State;
    type Action = Step;

    fn start(&self) -> State {
        let register = |value| Register { value, version: (0, u8::from(value != Value::Absent)), lock: None };
        let attempts = vec![Attempt::default(); self.transactions.len()];
        State { registers: self.initial.map(register), gc_epoch: 0, attempts }
    }

    fn actions(&self, state: &State) -> Vec<Step> {
        let coordinators = (0..state.attempts.len()).flat_map(|attempt| self.coordinator_steps(state, attempt));
        coordinators.chain((0..KEYS).flat_map(|key| self.steps_on_key(state, key))).collect()
    }

    fn step(&self, state: &State, step: &Step) -> State {
        let mut next = state.clone();
        match *step {
            Step::Begin { attempt } => {
                let ended =
                    (0..state.attempts.len()).filter(|other| state.attempts[*other].phase == Phase::Acknowledged);
                next.attempts[attempt] =
                    Attempt { phase: Phase::Undecided, follows: ended.collect(), ..Attempt::default() };
            }
            Step::Load { attempt, key } => {
                let Register { value, version, .. } = state.registers[key];
                next.attempts[attempt].loaded[key] = Some(Loaded { value, version, gc_epoch: state.gc_epoch });
                if self.transactions[attempt].write_to(key).is_some() {
                    next.lock(attempt, key);
                    next.attempts[attempt].late_locks[key] = key == X && self.bug == Bug::ResendsLock;
                }
            }
            Step::LateLock { attempt, key } => {
                next.lock(attempt, key);
                next.attempts[attempt].late_locks[key] = false;
            }
            Step::Validate { attempt, key } => {
                let (register, loaded) = (state.registers[key], state.attempts[attempt].loaded[key].unwrap());
                let may_be_collected = register.version == Version::default()
                    && loaded.gc_epoch != state.gc_epoch
                    && self.bug != Bug::IgnoresGcEpoch;
                if register.lock.is_some() || register.version != loaded.version || may_be_collected {
                    next.attempts[attempt].phase = Phase::Aborted;
                }
                next.attempts[attempt].validated[key] = true;
            }
            Step::Commit { attempt } => next.attempts[attempt].phase = Phase::Committed,
            Step::Reply { attempt } => next.attempts[attempt].phase = Phase::Acknowledged,
            Step::Release { attempt, key } => {
                if state.is_committed(attempt) {
                    next.write(key, self.transactions[attempt].write_to(key).unwrap());
                    next.attempts[attempt].released[key] = true;
                } else {
                    next.attempts[attempt].phase = Phase::Aborted;
                }
                next.registers[key].lock = None;
            }
            Step::Expire { key } => next.write(key, Value::Absent),
            Step::Collect { key } => (next.registers[key], next.gc_epoch) = (Register::default(), state.gc_epoch + 1),
        }
        next
    }

    fn violation(&self, state: &State) -> Option<String> {
        let lacks_write = |(transaction, attempt): (&Transaction, &Attempt)| {
            attempt.phase == Phase::Acknowledged && transaction.writes.iter().any(|(key, _)| !attempt.released[*key])
        };
        if self.transactions.iter().zip(&state.attempts).any(lacks_write) {
            return Some("an acknowledged write is not in its key".into());
        }
        let committed = Vec::from_iter((0..state.attempts.len()).filter(|attempt| state.is_committed(*attempt)));
        (!self.has_serial_order(state, self.initial, &committed)).then(|| "no serial order explains the reads".into())
    }
}

/// One client creates a key, deletes it and reads it, while another reads.
fn short_lived_key(bug: Bug) -> Scenario {
    use Value::{Absent, Number};
    let transactions = vec![
        Transaction { client: 0, reads: &[], writes: &[(X, Number(1)), (Y, Number(1)), (RECEIPT, Number(1))] },
        Transaction { client: 0, reads: &[], writes: &[(X, Absent), (Y, Number(2))] },
        Transaction { client: 0, reads: &[X], writes: &[] },
        Transaction { client: 1, reads: &[X, Y], writes: &[] },
    ];
    Scenario { initial: [Absent; KEYS], transactions, bug }
}

/// One client renews a key that is about to expire, while another makes a write depend on it.
fn expiring_key(bug: Bug) -> Scenario {
    use Value::{Absent, Expiring, Number};
    let transactions = vec![
        Transaction { client: 0, reads: &[X, Y], writes: &[(X, Number(1))] },
        Transaction { client: 1, reads: &[X], writes: &[(Y, Number(2))] },
        Transaction { client: 1, reads: &[X, Y], writes: &[] },
    ];
    Scenario { initial: [Expiring, Absent, Absent], transactions, bug }
}

#[test]
fn transactions_are_strictly_serializable_across_gc_and_expiry() {
    assert!(assert_safe("transactions, short-lived key", &short_lived_key(Bug::None)) > 1000);
    assert!(assert_safe("transactions, expiring key", &expiring_key(Bug::None)) > 1000);
}

#[test]
fn each_rule_for_gc_expiry_late_locks_and_receipts_is_needed() {
    let scenarios = [Bug::IgnoresGcEpoch, Bug::ResendsLock, Bug::ReleasesReceiptEarly].map(short_lived_key);
    for scenario in scenarios.into_iter().chain([Bug::ExpiresLockedKey, Bug::CollectsLockedKey].map(expiring_key)) {
        assert_finds_bug(&format!("transactions, {:?}", scenario.bug), &scenario);
    }
}
