//! Compares random histories with a reference model, and checks the limits.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use serde_json::{Value, json};

use super::apply::MAX_ENTRIES;
use super::context::LISTED_ACTORS;
use super::ledger::{LOG_ITEMS, MAX_ORPHANS, RETENTION};
use super::*;
use crate::protocol::causality::{
    Fingerprint, MergeRules, Object, Payload, RequestId, Supersedes, VersionVector, Write, decode_object, encode_object,
};
use crate::protocol::types::{ActorId, Stamp, Wall};

mod folding;

const START: u64 = 1_800_000_000_000;

/// One replica of one key.
#[derive(Clone, Debug)]
struct Replica {
    data_type: DataType,
    actor: u64,
    object: Object,
}

/// The options of a test's update. `at` is in milliseconds after [`START`].
#[derive(Clone, Default)]
struct With {
    at: u64,
    key: Option<u64>,
    context: Option<VersionVector>,
    ttl_ms: Option<u64>,
}

fn at(at: u64) -> With {
    With { at, ..With::default() }
}

fn keyed(key: u64, at: u64) -> With {
    With { at, key: Some(key), ..With::default() }
}

impl Replica {
    fn new(data_type: DataType, actor: u64) -> Self {
        Self { data_type, actor, object: Object::new() }
    }

    /// Applies a `PATCH` body, or a delete for `null`. Returns whether it was new.
    fn try_patch(&mut self, body: Value, with: With) -> Result<bool, Rejection> {
        let deletes_if_empty = body.is_null();
        let update = if deletes_if_empty { Update::new().clear() } else { serde_json::from_value(body).unwrap() };
        update.check(self.data_type).unwrap();
        let data_type = self.data_type;
        let keeps_expiry = with.ttl_ms.is_none();
        let max_value = 1 << 20;
        let command =
            Command { data_type, update, keeps_expiry, deletes_if_empty, max_value, ignores_limits: false, fold: None };
        self.apply(&command, with)
    }

    fn apply(&mut self, command: &Command, with: With) -> Result<bool, Rejection> {
        let now = Wall(START + with.at);
        let payload = Payload { expires_at: with.ttl_ms.map(|ttl| Wall(now.0 + ttl)), ..command.to_payload(now) };
        let write = Write {
            supersedes: with.context.map_or(Supersedes::Tombstones, Supersedes::Covered),
            request: with.key.map(|key| (RequestId(u128::from(key).to_le_bytes()), Fingerprint([1; 16]))),
            payload,
        };
        let idempotency_window = Duration::from_secs(600);
        let writer = Writer {
            actor: ActorId(self.actor),
            stamp: Stamp::at(now),
            now,
            idempotency_window,
            first_attempt: None,
            below_attempts: Stamp(0),
            drops_expired_before: Wall(u64::MAX),
        };
        match Command::of(&write.payload).unwrap()?.apply(&self.object, &write, writer)? {
            Applied::Written(minted) => self.object = decode_object(encode_object(&minted.object))?,
            Applied::Replayed(_) => return Ok(false),
        }
        Ok(true)
    }

    fn patch(&mut self, body: Value, with: With) {
        self.try_patch(body, with).unwrap();
    }

    fn merge(&mut self, other: &Self) {
        self.object = merged(&self.object, &other.object);
    }

    /// Returns the value, or `null` if the key has none.
    fn value(&self, at: u64) -> Value {
        let now = Wall(START + at);
        let state = State::of(&self.object, now).map(Result::unwrap).filter(|state| state.lifetime.is_some());
        assert_eq!(state.is_some(), self.object.is_live(now));
        state.map_or(Value::Null, |state| serde_json::from_str(&state.to_json()).unwrap())
    }

    fn size(&self) -> usize {
        encode_object(&self.object).len()
    }
}

fn merged(a: &Object, b: &Object) -> Object {
    let mut merged = a.clone();
    assert_eq!(merged.merge(b, &MergeRules::default()).clashes, 0);
    merged
}

fn pair(data_type: DataType) -> (Replica, Replica) {
    (Replica::new(data_type, 1), Replica::new(data_type, 2))
}

/// One effect of an update in the reference model, which keeps every effect for ever.
#[derive(Clone, Debug)]
enum Effect {
    Store(String, Value),
    Increment { name: String, amount: i64, key: Option<u64>, actor: u64 },
    Cancel(BTreeSet<usize>),
}

/// The effects that a replica has received, by their position in the history.
type Known = BTreeSet<usize>;

fn expected(data_type: DataType, effects: &[Effect], known: &Known) -> Value {
    let is_cancelled =
        |at| known.iter().any(|other| matches!(&effects[*other], Effect::Cancel(them) if them.contains(&at)));
    let mut fields: BTreeMap<&str, (Option<&Value>, Option<i64>)> = BTreeMap::new();
    for &at in known.iter().filter(|at| !is_cancelled(**at)) {
        match &effects[at] {
            Effect::Store(name, value) => fields.entry(name).or_default().0 = Some(value),
            Effect::Increment { name, amount, key, actor } => {
                let is_retry = |later: &usize| {
                    matches!(&effects[*later], Effect::Increment { key: again, actor: other, .. }
                        if key.is_some() && again == key && other != actor)
                };
                let amount = if known.range(at + 1..).any(is_retry) { 0 } else { *amount };
                *fields.entry(name).or_default().1.get_or_insert(0) += amount;
            }
            Effect::Cancel(_) => {}
        }
    }
    let value = |(stored, sum): (Option<&Value>, Option<i64>)| match (stored.map_or(Some(0), Value::as_i64), sum) {
        (Some(base), Some(sum)) => json!(base + sum),
        _ => stored.cloned().unwrap_or(json!(0)),
    };
    match data_type {
        DataType::Counter => value(fields.remove("").unwrap_or_default()),
        DataType::Set => fields.into_keys().collect(),
        DataType::Map => fields.into_iter().map(|(name, field)| (name, value(field))).collect(),
    }
}

#[derive(Clone, Debug)]
enum Step {
    /// Adds a member, or sets a field to a number or to text.
    Store(usize, u8, Option<i64>),
    /// Increments; the key decides the field and the amount, so that equal keys are retries.
    Increment(usize, u8, bool),
    /// Removes a name or everything, with the context of some earlier state.
    Remove(usize, Option<u8>, Option<prop::sample::Index>),
    /// Delivers some earlier state.
    Deliver(usize, prop::sample::Index),
    Restart(usize),
    LoseDisk(usize),
}

fn step() -> impl Strategy<Value = Step> {
    use proptest::option::{of, weighted};
    prop_oneof![
        3 => (0..3_usize, 0..3_u8, weighted(0.8, 0..100_i64)).prop_map(|(at, name, value)| Step::Store(at, name, value)),
        6 => (0..3_usize, 0..9_u8, any::<bool>()).prop_map(|(at, key, keyed)| Step::Increment(at, key, keyed)),
        3 => (0..3_usize, weighted(0.7, 0..3_u8), of(any::<prop::sample::Index>())).prop_map(|(at, name, seen)| Step::Remove(at, name, seen)),
        6 => (0..3_usize, any::<prop::sample::Index>()).prop_map(|(at, from)| Step::Deliver(at, from)),
        1 => (0..3_usize).prop_map(Step::Restart),
        1 => (0..3_usize).prop_map(Step::LoseDisk),
    ]
}

/// Runs a history on three replicas and on the model, comparing them after each step. Returns every state.
fn run(data_type: DataType, steps: &[Step]) -> Vec<Object> {
    let mut replicas: Vec<_> = (1..=3).map(|actor| (Replica::new(data_type, actor), Known::new())).collect();
    let mut effects = Vec::<Effect>::new();
    let mut states = vec![(Object::new(), Known::new())];
    let name_of = |name: u8| if data_type == DataType::Counter { String::new() } else { format!("n{}", name % 3) };
    for (time, step) in (10..).zip(steps) {
        let (Step::Store(index, ..)
        | Step::Increment(index, ..)
        | Step::Remove(index, ..)
        | Step::Deliver(index, _)
        | Step::Restart(index)
        | Step::LoseDisk(index)) = *step;
        let (replica, known) = &mut replicas[index];
        let cancel = |seen: &Known, name: Option<&str>| {
            let matches = |at: &usize| match &effects[*at] {
                Effect::Store(other, _) | Effect::Increment { name: other, .. } => {
                    name.is_none_or(|name| name == other)
                }
                Effect::Cancel(_) => false,
            };
            Effect::Cancel(seen.iter().copied().filter(matches).collect())
        };
        let mut new = Vec::new();
        match (step, data_type) {
            (Step::Store(..), DataType::Counter) => {}
            (Step::Store(_, name, _) | Step::Increment(_, name, _), DataType::Set) => {
                replica.patch(json!({"add": [name_of(*name)]}), at(time));
                new.push(Effect::Store(name_of(*name), Value::Null));
            }
            (Step::Store(_, name, value), DataType::Map) => {
                let name = name_of(*name);
                let value = value.map_or(json!("text"), Value::from);
                replica.patch(json!({"set": {&name: value}}), at(time));
                new = vec![cancel(known, Some(&name)), Effect::Store(name, value)];
            }
            (Step::Increment(_, key, keyed), _) => {
                let name = name_of(*key);
                let amount = 7_i64.pow((*key).into()) - 50;
                let key = keyed.then_some((*key).into());
                let body = if data_type == DataType::Map { json!({&name: amount}) } else { json!(amount) };
                let is_retry =
                    |at: &usize| matches!(effects[*at], Effect::Increment { key: logged, .. } if logged == key);
                let wanted = match () {
                    () if key.is_some() && known.iter().any(is_retry) => Ok(false),
                    () if replica.value(time)[&name].is_string() => Err(Rejection::NotAnInteger(name.clone())),
                    () => Ok(true),
                };
                assert_eq!(replica.try_patch(json!({"increment": body}), With { key, ..at(time) }), wanted);
                new.extend((wanted == Ok(true)).then_some(Effect::Increment {
                    name,
                    amount,
                    key,
                    actor: replica.actor,
                }));
            }
            (Step::Remove(_, name, read), _) => {
                let (object, seen) = read.map_or((replica.object.clone(), known.clone()), |at| at.get(&states).clone());
                // The coordinator first fetches what the context covers.
                replica.object = merged(&replica.object, &object);
                known.extend(&seen);
                let name = if data_type == DataType::Counter { None } else { name.map(name_of) };
                let body = name.as_ref().map_or(Value::Null, |name| json!({"remove": [name]}));
                replica.patch(body, With { context: Some(client_context(&object)), ..at(time) });
                new.push(cancel(&seen, name.as_deref()));
            }
            (Step::Deliver(_, from), _) => {
                let (object, seen) = from.get(&states);
                replica.object = merged(&replica.object, object);
                known.extend(seen);
            }
            (Step::Restart(_), _) => replica.actor = time,
            (Step::LoseDisk(_), _) => (*replica, *known) = (Replica::new(data_type, time), Known::new()),
        }
        known.extend(effects.len()..effects.len() + new.len());
        effects.extend(new);
        let actual = Some(replica.value(time)).filter(|value| !value.is_null());
        let empty = expected(data_type, &effects, &Known::new());
        assert_eq!(actual.unwrap_or(empty), expected(data_type, &effects, known), "after {step:?}");
        states.push((replica.object.clone(), known.clone()));
    }
    states.into_iter().map(|(object, _)| object).collect()
}

fn data_type() -> impl Strategy<Value = DataType> {
    prop::sample::select(&[DataType::Counter, DataType::Set, DataType::Map][..])
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 600, rng_seed: RngSeed::Fixed(38), ..ProptestConfig::default() })]

    #[test]
    fn random_histories_match_the_reference_model(data_type in data_type(), steps in vec(step(), 1..60)) {
        run(data_type, &steps);
    }

    #[test]
    fn merge_is_commutative_associative_and_idempotent(
        data_type in data_type(),
        steps in vec(step(), 1..30),
        picks in any::<[prop::sample::Index; 3]>(),
    ) {
        let states = run(data_type, &steps);
        let [a, b, c] = picks.map(|pick| pick.get(&states));
        prop_assert_eq!(merged(a, b), merged(b, a));
        prop_assert_eq!(merged(&merged(a, b), c), merged(a, &merged(b, c)));
        prop_assert_eq!(merged(&merged(a, b), b), merged(a, b));
    }
}

#[test]
fn retry_at_another_replica_counts_once_if_the_attempts_meet_within_the_log() {
    for (updates_between, counted) in [(LOG_ITEMS as u64 - 1, 1), (LOG_ITEMS as u64, 2)] {
        let (mut a, mut b) = pair(DataType::Counter);
        a.patch(json!({"increment": 1_000_000}), keyed(0, 0));
        b.patch(json!({"increment": 1_000_000}), keyed(0, 1));
        (1..=updates_between).for_each(|key| b.patch(json!({"increment": 1}), keyed(key, 1 + key)));
        b.merge(&a);
        assert_eq!(b.value(999), json!(counted * 1_000_000 + updates_between));
        // The result stands after both attempts have left the log, and when the first one arrives again.
        (1000..1600).for_each(|key| b.patch(json!({"increment": 1}), keyed(key, key)));
        b.merge(&a);
        a.patch(json!({"increment": 1}), at(2000));
        a.merge(&b);
        assert_eq!(a.value(2000), json!(counted * 1_000_000 + updates_between + 601));
        a.patch(Value::Null, at(2001));
        b.patch(json!({"increment": 5}), at(2002));
        b.merge(&a);
        assert_eq!(b.value(2003), json!(5));
    }
}

#[test]
fn retry_after_its_request_left_the_log_counts_again() {
    let (mut a, _) = pair(DataType::Counter);
    let week = RETENTION.as_millis() as u64;
    a.patch(json!({"increment": 10}), keyed(0, 0));
    a.patch(json!({"increment": 1}), at(week));
    assert_eq!(a.try_patch(json!({"increment": 10}), keyed(0, week)), Ok(false));
    a.patch(json!({"increment": 1}), at(week + 1));
    assert_eq!(a.try_patch(json!({"increment": 10}), keyed(0, week + 1)), Ok(true));
    assert_eq!(a.value(week + 1), json!(22));
}

#[test]
fn delete_whose_context_is_older_than_the_log_is_refused() {
    for (later, result) in [(LOG_ITEMS as u64, Ok(true)), (LOG_ITEMS as u64 + 1, Err(Rejection::ContextOutdated))] {
        let (mut a, _) = pair(DataType::Counter);
        a.patch(json!({"increment": 1000}), at(0));
        let context = Some(client_context(&a.object));
        (1..=later).for_each(|time| a.patch(json!({"increment": 1}), at(time)));
        assert_eq!(a.try_patch(Value::Null, With { context, ..at(999) }), result);
        assert_eq!(a.value(999), json!(later + if result.is_ok() { 0 } else { 1000 }));
    }
}

#[test]
fn counter_keeps_working_after_a_thousand_actors() {
    let mut a = Replica::new(DataType::Counter, 0);
    for actor in 1..=1000 {
        a.actor = actor;
        a.patch(json!({"increment": 2}), keyed(actor, actor * 60_000));
    }
    let end = 1000 * 60_000;
    assert_eq!(a.value(end), json!(2000));
    assert!(a.size() < 64_000, "{} bytes", a.size());
    let context = client_context(&a.object);
    assert_eq!((context.len(), session_floor(&a.object).len()), (LISTED_ACTORS + 1, 1));

    // The abbreviated context covers exactly what was read, or is refused.
    let mut stale = a.clone();
    stale.actor = 1;
    stale.patch(json!({"increment": 1}), at(end + 1));
    let with_context = With { context: Some(context), ..at(end + 2) };
    assert_eq!(stale.try_patch(Value::Null, with_context.clone()), Err(Rejection::ContextOutdated));
    a.patch(json!({"increment": 7}), at(end + 1));
    a.patch(Value::Null, with_context);
    assert_eq!(a.value(end + 2), json!(7));
    a.merge(&stale);
    assert_eq!(a.value(end + 2), json!(8));
}

#[test]
fn removed_members_and_fields_leave_nothing_lasting() {
    let (mut set, _) = pair(DataType::Set);
    set.patch(json!({"add": ["kept"]}), at(0));
    let size = set.size();
    for time in 1..500 {
        set.patch(json!({"add": [format!("m{time}")]}), at(time));
        set.patch(json!({"remove": [format!("m{time}")]}), at(time));
    }
    assert!(set.size() <= size + 4, "{} bytes, from {size}", set.size());

    let (mut a, mut b) = pair(DataType::Map);
    a.patch(json!({"set": {"kept": 1}}), at(0));
    let size = a.size();
    for round in 0..2 * MAX_ORPHANS as u64 / 64 {
        let names = || (0..64).map(|name| format!("{round}/{name}"));
        a.patch(json!({"increment": names().map(|name| (name, 1)).collect::<BTreeMap<_, _>>()}), at(round));
        b.merge(&a);
        b.patch(json!({"remove": names().collect::<Vec<_>>()}), at(round));
    }
    assert!(b.size() < 45 * MAX_ORPHANS + 24 * LOG_ITEMS, "{} bytes", b.size());
    // Only the actor of the shares knows that none of them can return.
    a.merge(&b);
    a.patch(json!({}), at(RETENTION.as_millis() as u64 + 1000));
    assert!(a.size() <= size + 48, "{} bytes, from {size}", a.size());
}

#[test]
fn key_expires_as_a_whole() {
    let ttl = |ttl, time| With { ttl_ms: Some(ttl), ..at(time) };
    let (mut a, mut b) = pair(DataType::Set);
    a.patch(json!({"add": ["x"]}), ttl(100, 0));
    a.patch(json!({"add": ["y"]}), at(50));
    assert_eq!((a.value(99), a.value(100)), (json!(["x", "y"]), Value::Null));

    // A concurrent update before the expiry extends the whole key.
    let mut early = b.clone();
    early.patch(json!({"add": ["z"]}), ttl(100, 99));
    early.merge(&a);
    assert_eq!((early.value(198), early.value(199)), (json!(["x", "y", "z"]), Value::Null));

    // One after it does not bring the expired members back, although its replica never saw them.
    b.patch(json!({"add": ["z"]}), ttl(100, 100));
    b.merge(&a);
    assert_eq!(b.value(101), json!(["z"]));
    b.patch(json!({}), at(102));
    assert_eq!((b.value(103), b.object.siblings().len()), (json!(["z"]), 2));
}

#[test]
fn next_update_restores_a_ttl_that_a_concurrent_update_missed() {
    let (mut a, mut b) = pair(DataType::Counter);
    a.patch(json!({"increment": 1}), at(0));
    b.merge(&a);
    a.patch(json!({}), With { ttl_ms: Some(100), ..at(1) });
    b.patch(json!({"increment": 1}), at(2));
    b.merge(&a);
    b.patch(json!({"increment": 1}), at(3));
    assert_eq!((b.value(100), b.value(101)), (json!(3), Value::Null));
}

#[test]
fn invalid_updates_change_nothing() {
    let (mut a, mut b) = pair(DataType::Counter);
    a.patch(json!({"increment": i64::MAX}), at(0));
    assert_eq!(a.try_patch(json!({"increment": 1}), at(1)), Err(Rejection::Overflow));
    b.patch(json!({"increment": 2}), at(2));
    b.merge(&a);
    b.patch(json!({"increment": -1}), at(3));
    assert_eq!(b.value(3), json!(i64::MAX as u64 + 1));

    let (mut set, _) = pair(DataType::Set);
    set.patch(json!({"add": (0..MAX_ENTRIES).map(|n| n.to_string()).collect::<Vec<_>>()}), at(0));
    assert_eq!(set.try_patch(json!({"add": ["x"]}), at(1)), Err(Rejection::TooManyEntries(MAX_ENTRIES + 1)));
    assert_eq!(set.try_patch(json!({"add": ["x"], "remove": ["0"]}), at(1)), Ok(true));
}

#[test]
fn stored_form_is_stable() {
    let (mut a, mut b) = pair(DataType::Map);
    a.patch(json!({"set": {"f": [1]}, "increment": {"g": -3, "h": 4}}), keyed(9, 0));
    b.merge(&a);
    b.patch(json!({"remove": ["h"]}), keyed(10, 1));
    let hex: String = encode_object(&b.object).iter().map(|byte| format!("{byte:02x}")).collect();
    let golden = "\
        010102000000000000000101a3185c50000003000000000000000201a3185c50010000030003010980a0f1c2b13401070002010980a0\
        f1c2b134010d0100010581a0f1c2b13401050074797065036d61709c0100020166035b315d03016701a3185c50000001050080a0f1c2\
        b1340003000000000000000101a3185c50000001000000000000000101a3185c50000002000000000000000200000000000000000301\
        81808080c58bc6d101000000000000000901010101000500030100000000000000090101010100080005feff03000000000000000a01\
        01010101000000000000000101a3185c5000000201a3185c5000000201a3185c50000002080081a0f1c2b134";
    assert_eq!(hex, golden);
    assert_eq!(b.value(2), json!({"f": [1], "g": -3}));
}
