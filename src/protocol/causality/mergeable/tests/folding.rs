//! A fold changes no value, also beside removes, duplicates and old contexts.

use super::*;

/// A little more than the idempotency window of [`Replica::apply`], in milliseconds.
const WINDOW: u64 = 601_000;
const RETIRED: std::ops::Range<u64> = 10..20;

/// Takes the step that is due in the `number`th window.
fn step(folder: &mut Replica, number: u64) {
    let fold = Fold { folder: 1, retired: RETIRED.collect() };
    let command = Command { fold: Some(fold), ..Command::adopt_expiry(folder.data_type) };
    folder.apply(&command, at(number * WINDOW)).unwrap();
}

/// Returns two replicas of a counter at 55, which ten retired actors have incremented. One increment has a duplicate.
fn counter_with_retired_shares() -> (Replica, Replica) {
    let (mut folder, mut other) = pair(DataType::Counter);
    for (actor, amount) in RETIRED.zip(1..) {
        let mut retired = Replica::new(DataType::Counter, actor);
        if actor == 11 {
            retired.patch(json!({"increment": 1}), keyed(10, actor * 10 - 1));
        }
        retired.patch(json!({"increment": amount}), keyed(actor, actor * 10));
        folder.merge(&retired);
    }
    other.merge(&folder);
    (folder, other)
}

#[test]
fn third_step_leaves_one_retired_share_and_the_same_value() {
    let (mut folder, mut other) = counter_with_retired_shares();
    for (number, siblings) in [(1, 12), (2, 12), (3, 3), (4, 3)] {
        other.patch(json!({"increment": 100}), at(number * WINDOW - 1));
        step(&mut folder, number);
        other.merge(&folder);
        other.patch(json!({"increment": 0}), at(number * WINDOW + 1));
        folder.merge(&other);

        assert_eq!(folder.value(number * WINDOW + 1), json!(55 + 100 * number));
        assert_eq!(folder.object.siblings().len(), siblings, "after step {number}");
    }
}

#[test]
fn only_the_named_folder_takes_a_step() {
    let (_, mut other) = counter_with_retired_shares();
    (1..=3).for_each(|number| step(&mut other, number));
    assert_eq!(other.object.siblings().len(), 11);
}

#[test]
fn delete_that_is_concurrent_with_a_step_cancels_all_shares() {
    for concurrent in 1..=4 {
        let (mut folder, mut other) = counter_with_retired_shares();
        (1..concurrent).for_each(|number| step(&mut folder, number));
        other.merge(&folder);
        step(&mut folder, concurrent);

        other.patch(Value::Null, at(concurrent * WINDOW - 1));
        let object = merged(&folder.object, &other.object);
        let state = State::of(&object, Wall(START + 5 * WINDOW)).unwrap().unwrap();
        assert!(state.lifetime.is_none() || state.has_outlived_delete(), "a client would read {}", state.to_json());

        other.patch(json!({"increment": 3}), at(concurrent * WINDOW + 1));
        folder.merge(&other);
        assert_eq!(folder.value(5 * WINDOW), json!(3));
    }
}

#[test]
fn context_from_before_a_share_is_rejected_one_step_before_the_share_is_folded() {
    let mut first = Replica::new(DataType::Counter, RETIRED.start);
    first.patch(json!({"increment": 1}), keyed(10, 100));
    let old = client_context(&first.object);
    let delete = |replica: &Replica, context: &VersionVector| {
        let mut replica = replica.clone();
        let with = With { context: Some(context.clone()), ..at(4 * WINDOW) };
        replica.try_patch(Value::Null, with).map(|_| replica.value(4 * WINDOW))
    };

    let (mut folder, _) = counter_with_retired_shares();
    step(&mut folder, 1);
    assert!(matches!(delete(&folder, &old), Ok(Value::Number(_))));
    let recent = client_context(&folder.object);

    step(&mut folder, 2);
    assert_eq!(delete(&folder, &old), Err(Rejection::ContextOutdated));
    assert_eq!(delete(&folder, &recent), Ok(Value::Null));
}

#[test]
fn shares_do_not_count_as_fields() {
    let mut map = Replica::new(DataType::Map, 1);
    let fields: BTreeMap<String, u8> = (0..MAX_ENTRIES).map(|field| (field.to_string(), 1)).collect();
    map.patch(json!({"set": fields}), at(0));

    assert_eq!(map.try_patch(json!({"increment": {"0": 1}}), at(1)), Ok(true));
    assert_eq!(map.try_patch(json!({"increment": {"x": 1}}), at(2)), Err(Rejection::TooManyEntries(MAX_ENTRIES + 1)));
}
