mod replies;

use std::time::Duration;

use proptest::prelude::*;

use super::history::{History, MAX_PROPOSERS, MAX_REQUESTS, MAX_REQUESTS_PER_ROUTE};
use super::*;
use crate::datatypes::btree::Pages;
use crate::protocol::causality::{MergeRules, Object, Payload, Supersedes, VersionVector, Write, write};
use crate::protocol::types::retry::FirstAttempt;
use crate::protocol::types::{ActorId, Stamp, Wall};

const START: Moment = Moment {
    now: Wall(1_000),
    gc_epoch: 1,
    version_floor: 0,
    idempotency_window: Duration::from_secs(600),
    is_time_known: true,
    keeps_expired: false,
};

fn put(value: &'static str, expiry: Expiry) -> Operation {
    Operation::new(Action::Put(Entry { value: value.into(), ..Entry::default() }, expiry))
}

fn increment(amount: i64) -> Operation {
    Operation::new(Action::Increment(amount, Expiry::Keep))
}

fn keyed(id: u64, operation: Operation) -> Operation {
    Operation { idempotency: Some(Idempotency { id, fingerprint: 7 }), ..operation }
}

fn run(register: &mut Register, operation: &Operation, moment: Moment) -> Applied {
    register.execute_all([(operation, 0)], moment, &Pages::default()).remove(0)
}

fn propose(attempts: &mut Attempts, adopted: &Register, id: u64, moment: Moment) -> Option<(Register, Applied)> {
    let (state, mut results) = attempts.next(adopted.clone(), [(&increment(1), 0)], id, moment, &Pages::default())?;
    Some((state, results.remove(0)))
}

/// Adds a promise or proposal to an acceptor's state.
fn add(object: &Object, payload: Payload, actor: u64) -> Object {
    let added = Write { payload, supersedes: Supersedes::Covered(VersionVector::new()), request: None };
    write(object, added, ActorId(actor), Stamp(1), Stamp(0), &MergeRules::default()).object
}

#[test]
fn rejected_operation_changes_nothing() {
    let conditional = |condition| Operation { condition: Some(condition), ..Operation::new(Action::Delete) };
    for (value, operation, rejection) in [
        ("abc", increment(1), Rejection::NotAnInteger),
        ("1.5", increment(1), Rejection::NotAnInteger),
        ("", increment(1), Rejection::NotAnInteger),
        ("9223372036854775807", increment(1), Rejection::Overflow),
        ("-9223372036854775809", increment(1), Rejection::Overflow),
        ("9", Operation { max_value: 1, ..increment(1) }, Rejection::ValueTooLarge),
        ("1", conditional(Condition::Absent), Rejection::ConditionFailed),
        ("1", conditional(Condition::Version(Version(5))), Rejection::ConditionFailed),
    ] {
        let mut register = Register::default();
        run(&mut register, &put(value, Expiry::Never), START);
        let before = register.clone();
        assert_eq!(run(&mut register, &operation, START).output, Err(rejection), "{value}");
        assert_eq!(register, before);
    }
}

#[test]
fn expiry_is_a_delete_that_a_slower_clock_cannot_undo() {
    let mut register = Register::default();
    let written = run(&mut register, &put("7\n", Expiry::After(Duration::from_secs(1))), START);
    let sum = run(&mut register, &increment(1), START);
    assert_eq!((sum.output, sum.expires_at), (Ok("8".into()), written.expires_at));
    let read = Operation::new(Action::Read);
    let late = run(&mut register, &read, Moment { now: Wall(2_000), ..START });
    assert!(!late.exists && late.version > sum.version);
    assert_eq!(run(&mut register, &read, START), late);
}

#[test]
fn version_of_a_collected_key_continues_above_the_old_one() {
    let old = (0..3).fold(Version::default(), |version, _| version.next(4));
    let recreated = Version::default().next(5);
    assert!(recreated > old && recreated.to_string() > old.to_string());
    assert!(recreated.next(4) > recreated);
    assert_eq!(recreated.to_string().parse(), Ok(recreated));
    assert!("+0000000000000050000000000000001".parse::<Version>().is_err());
}

#[test]
fn retry_gets_the_first_result_until_its_own_route_evicts_it() {
    let mut register = Register::default();
    let first = run(&mut register, &keyed(0, increment(5)), START);
    let mut ids = 1..;
    let mut traffic = |register: &mut Register, route, count| {
        let operations: Vec<_> = ids.by_ref().take(count).map(|id| keyed(id, increment(1))).collect();
        register.execute_all(operations.iter().map(|operation| (operation, route)), START, &Pages::default());
    };
    traffic(&mut register, 1, 2 * MAX_REQUESTS);
    traffic(&mut register, 0, MAX_REQUESTS_PER_ROUTE - 1);
    assert_eq!(run(&mut register, &keyed(0, increment(5)), START), Applied { replayed: true, ..first });
    let other = Operation { idempotency: Some(Idempotency { id: 0, fingerprint: 8 }), ..increment(6) };
    assert_eq!(run(&mut register, &other, START).output, Err(Rejection::KeyReused));
    traffic(&mut register, 0, 1);
    assert!(register.history.request(0).is_none());

    (2..40).for_each(|route| traffic(&mut register, route, 100));
    assert_eq!((0..10_000).filter_map(|id| register.history.request(id)).count(), MAX_REQUESTS);
}

fn retried(id: u64, first_attempt: Wall, operation: Operation) -> Operation {
    Operation { first_attempt: Some(FirstAttempt(first_attempt)), ..keyed(id, operation) }
}

#[test]
fn late_first_attempt_finds_its_retry_on_a_busy_key() {
    let mut register = Register::default();
    let create = Operation { condition: Some(Condition::Absent), ..put("0", Expiry::Never) };
    let applied = run(&mut register, &retried(0, START.now, increment(5)), START);
    let rejected = run(&mut register, &retried(1, START.now, create.clone()), START);
    assert_eq!((&rejected.output, &rejected.entry), (&Err(Rejection::ConditionFailed), &register.entry));

    // A thousand writes a second, on more routes than fit, some of which hash to those of retries.
    let mut moment = START;
    for id in 2..3_000 {
        moment.now = START.now + Duration::from_millis(id);
        let route = u16::MAX - (id % 12) as u16;
        let results = register.execute_all([(&keyed(id, increment(1)), route)], moment, &Pages::default());
        assert!(results[0].output.is_ok() && !results[0].replayed, "write {id}");
    }
    run(&mut register, &Operation::new(Action::Delete), moment);

    assert_eq!(run(&mut register, &keyed(0, increment(5)), moment), Applied { replayed: true, ..applied });
    assert_eq!(run(&mut register, &keyed(1, create), moment), Applied { replayed: true, entry: None, ..rejected });
    let evicted = retried(2, START.now + Duration::from_millis(2), increment(1));
    assert_eq!(run(&mut register, &evicted, moment).output, Err(Rejection::RetryTooOld));
    assert!(register.entry.is_none());
}

#[test]
fn evicted_retry_is_refused() {
    let mut register = Register::default();
    let at = |id| Moment { now: START.now + Duration::from_millis(id), ..START };
    let retry = |id| retried(id, at(id).now, increment(1));
    let kept = 2 * MAX_REQUESTS_PER_ROUTE as u64;
    for id in 0..=kept {
        assert!(run(&mut register, &retry(id), at(id)).output.is_ok(), "retry {id}");
    }

    assert!((1..=kept).all(|id| run(&mut register, &retry(id), at(kept)).replayed));
    assert_eq!(run(&mut register, &retry(0), at(kept)).output, Err(Rejection::RetryTooOld));
}

#[test]
fn preempted_batch_applies_once_or_ends_unknown() {
    let start = Register::default();
    let after_rivals = |state: &Register, rivals: usize| {
        let rival = |state, proposer| propose(&mut Attempts::new(proposer), &state, 0, START).unwrap().0;
        (10..).take(rivals).fold(state.clone(), rival)
    };
    let first_attempt = || {
        let mut attempts = Attempts::new(1);
        let (state, result) = propose(&mut attempts, &start, 100, START).unwrap();
        (attempts, state, result)
    };
    let (mut attempts, mine, result) = first_attempt();
    let adopted = after_rivals(&mine, MAX_PROPOSERS - 1);
    assert_eq!(propose(&mut attempts, &adopted, 101, START), Some((adopted, result)), "rivals built on the attempt");
    assert_eq!(propose(&mut attempts, &after_rivals(&mine, MAX_PROPOSERS), 101, START), None, "evicted");
    assert_eq!(propose(&mut attempts, &start, 101, Moment { gc_epoch: 2, ..START }), None, "perhaps collected");

    let (_, again) = propose(&mut first_attempt().0, &after_rivals(&start, 2), 101, START).unwrap();
    assert_eq!(again.output, Ok("3".into()), "the attempt lost");
}

#[test]
fn stored_form_is_stable() {
    let mut attempts = Attempts::new(1);
    let operation = keyed(2, Operation::new(Action::Increment(5, Expiry::At(Wall(9_000)))));
    let (state, _) = attempts.next(Register::default(), [(&operation, 3)], 4, START, &Pages::default()).unwrap();
    let hex: String = state.history.encode().iter().map(|byte| format!("{byte:02x}")).collect();
    let version = "00000000000000010000000000000001";
    let attempt = format!("01 0000000000000001 0000000000000004 {version}");
    let request = format!("0000000000000002 00000007 0003 00000000000003e8 {version} 00 03 0000000000002328 01 35");
    assert_eq!(hex, format!("01 {} {attempt} {request}", Version::default()).replace(' ', ""));
    let payload = state.clone().into_proposal(Stamp(0xab));
    assert_eq!(payload.meta["\0ballot"], format!("00000000000000ab{version}"));
    assert_eq!(Register::of(&add(&Object::new(), payload, 1)), Ok(state));
}

proptest! {
    #[test]
    fn history_decoder_never_panics(bytes: Vec<u8>) {
        if let Ok(history) = History::decode([&[1][..], &bytes].concat().into()) {
            prop_assert_eq!(History::decode(history.encode().into()), Ok(history));
        }
    }

    /// Each step lets one of three acceptors promise, propose under its own highest sibling, or merge another's state.
    #[test]
    fn merge_order_does_not_matter_and_keeps_the_highest(steps in prop::collection::vec((0..3usize, 0..5usize), 1..24)) {
        let merged = |objects: [&Object; 3]| objects.into_iter().fold(Object::new(), |mut all, object| {
            all.merge(object, &MergeRules::default());
            all
        });
        let mut acceptors = [Object::new(), Object::new(), Object::new()];
        let mut proposals = vec![];
        let mut all = vec![];
        for (at, step) in steps {
            let own = acceptors[at].highest().filter(|sibling| sibling.dot.actor == ActorId(at as u64));
            acceptors[at] = match (step, own.and_then(|sibling| sibling.rank())) {
                (0..3, _) => merged([&acceptors[at], &acceptors[step], &Object::new()]),
                (3, Some(rank)) => add(&acceptors[at], Register::default().into_proposal(rank.ballot), at as u64),
                _ => add(&acceptors[at], Payload::promise(), at as u64),
            };
            proposals.extend(acceptors[at].proposal().and_then(|sibling| sibling.rank()));
            all.extend(acceptors[at].highest().and_then(|sibling| sibling.rank()));
        }
        let [a, b, c] = &acceptors;
        let result = merged([a, b, c]);
        prop_assert_eq!(&result, &merged([c, b, a]));
        prop_assert_eq!(&result, &merged([b, c, a]));
        prop_assert!(result.siblings().len() <= 2);
        prop_assert_eq!(result.proposal().and_then(|sibling| sibling.rank()), proposals.into_iter().max());
        prop_assert_eq!(result.highest().and_then(|sibling| sibling.rank()), all.into_iter().max());
    }
}

fn lock_of(version: u128) -> crate::protocol::types::lock::Lock {
    use crate::protocol::types::lock::{Age, AttemptId, Lock, SlotId};
    let slot = SlotId { store: crate::protocol::types::StoreId::from_bits(1), index: 2 };
    let attempt = AttemptId { slot, version: Version(version) };
    let age = Age { began: Wall(3), tiebreak: 4 };
    Lock { attempt, age, patience: Duration::from_millis(5), taken_at: Wall(0), next: Version(0) }
}

fn step(step: Step) -> Operation {
    Operation::new(step.into())
}

#[test]
fn locked_key_neither_changes_nor_expires_until_its_own_release() {
    let mut register = Register::default();
    let lock = lock_of(7);
    let brief = Action::Put(Entry::default(), Expiry::After(Duration::from_millis(1)));
    let before = run(&mut register, &Operation::new(brief), START).version;
    let next = run(&mut register, &step(Step::Lock { lock, known: None, yields: false }), START).lock.unwrap().next;
    let later = Moment { now: START.now + Duration::from_secs(1), gc_epoch: START.gc_epoch + 1, ..START };
    let release = |attempt| step(Step::Release { attempt, change: Change::Put(Entry::default()) });
    for blocked in
        [increment(1), Operation::new(Action::Read), step(Step::Lock { lock: lock_of(8), known: None, yields: false })]
    {
        assert_eq!(run(&mut register, &blocked, later).output, Err(Rejection::Locked));
    }
    run(&mut register, &release(lock_of(8).attempt), later);
    assert_eq!((register.version, register.entry.is_some(), register.lock.is_some()), (before, true, true));
    for _repeat in 0..2 {
        run(&mut register, &release(lock.attempt), later);
        assert_eq!((register.version, register.lock), (next, None));
    }
    assert!(!Step::Lock { lock, known: None, yields: false }.is_repeatable());
}

#[test]
fn proposer_recognises_its_own_lock_after_a_rival_has_adopted_it() {
    let mut attempts = Attempts::new(1);
    let lock = step(Step::Lock { lock: lock_of(7), known: None, yields: false });
    let (proposed, results) = attempts.next(Register::default(), [(&lock, 0)], 1, START, &Pages::default()).unwrap();
    assert_eq!(attempts.next(proposed.clone(), [(&lock, 0)], 2, START, &Pages::default()), Some((proposed, results)));
}

#[test]
fn lock_keeps_its_encoding() {
    let encoded = lock_of(7).encode();
    let nonzero: Vec<_> = encoded.iter().copied().enumerate().filter(|(_, byte)| *byte != 0).collect();
    assert_eq!((encoded.len(), nonzero), (81, vec![(15, 1), (16, 2), (32, 7), (40, 3), (48, 4), (56, 5)]));
    assert_eq!(crate::protocol::types::lock::Lock::decode(&encoded), Some(lock_of(7)));
}
