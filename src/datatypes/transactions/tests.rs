use super::*;
use crate::datatypes::redis::MAX_KEYS;
use crate::protocol::types::entry::Entry;
use crate::protocol::types::version::Version;
use crate::protocol::types::{Bucket, Key, ObjectId, Wall};

fn id(key: &str) -> ObjectId {
    ObjectId::new(Bucket::new("b").unwrap(), Key::new(key.to_owned()).unwrap())
}

fn entry(len: usize) -> Option<Entry> {
    Some(Entry { value: vec![0; len].into(), ..Entry::default() })
}

fn state(version: u128, gc_epoch: u64) -> KeyState {
    KeyState { entry: if version > 0 { entry(1) } else { None }, version: Version(version), gc_epoch }
}

/// Returns the next step other than a run, for a body that copies `from` to `to`.
fn copy(view: &mut View) -> Need {
    if view.next() == Ok(Need::Run) {
        view.begin_run();
        let value = view.get(&id("from")).cloned();
        view.set(id("to"), value);
        return view.next().unwrap();
    }
    view.next().unwrap()
}

#[test]
fn changed_key_is_locked_and_the_body_runs_again() {
    let mut view = View::new(Wall(0), Isolation::Validate);
    assert_eq!(copy(&mut view), Need::Load(vec![id("from"), id("to")]));
    view.loaded(id("from"), state(1, 0)).unwrap();
    view.loaded(id("to"), state(0, 0)).unwrap();
    assert_eq!(copy(&mut view), Need::Lock(vec![id("to")]));
    view.locked(id("to"), state(0, 0), Version(1)).unwrap();
    assert_eq!(view.next(), Ok(Need::Validate(vec![id("from")])));
    assert!(!view.validated(id("from"), &state(2, 0), false));
    assert_eq!(view.next(), Ok(Need::Lock(vec![id("from")])));
    view.locked(id("from"), KeyState { entry: entry(2), ..state(2, 0) }, Version(3)).unwrap();
    assert_eq!(copy(&mut view), Need::Commit);
    assert_eq!(view.into_writes(), Writes::from([(id("to"), entry(2))]));
}

#[test]
fn key_without_a_version_is_valid_only_within_one_gc_epoch() {
    for (version, gc_epoch, is_valid) in [(0, 1, true), (0, 2, false), (5, 2, true)] {
        let mut view = View::new(Wall(0), Isolation::Validate);
        view.loaded(id("k"), state(version, 1)).unwrap();
        assert_eq!(view.validated(id("k"), &state(version, gc_epoch), false), is_valid);
    }
}

#[test]
fn body_learns_the_version_of_its_write_before_the_commit() {
    let mut view = View::new(Wall(0), Isolation::Validate);
    let run = |view: &mut View| {
        view.begin_run();
        view.set(id("k"), entry(1));
        view.version(&id("k"))
    };
    run(&mut view);
    view.locked(id("k"), state(0, 0), Version(7)).unwrap();
    assert_eq!((view.next(), run(&mut view), view.next()), (Ok(Need::Run), Version(7), Ok(Need::Commit)));
}

#[test]
fn limits_are_checked_before_any_lock() {
    for (keys, len, result) in
        [(MAX_KEYS, 1, Ok(())), (MAX_KEYS + 1, 1, Err(TooLarge::Keys)), (15, 1 << 20, Err(TooLarge::Writes))]
    {
        let mut view = View::new(Wall(0), Isolation::Validate);
        view.begin_run();
        (0..keys).for_each(|key| view.set(id(&key.to_string()), entry(len)));
        assert_eq!(view.next().map(drop), result);
    }
}

#[test]
fn commit_record_keeps_its_encoding() {
    let receipt = ObjectId { bucket: id("k").bucket.hidden(), ..id("r") };
    let bucket = id("k").bucket;
    let record = CommitRecord { attempt: Version(3), writes: [(id("k"), None), (receipt, entry(1))].into() };
    assert_eq!(record.encode(), &b"\x0a\x02\x10\x03\x12\x03\x0a\x01k\x12\x0a\x0a\x01r\x10\x01\x1a\x03\x0a\x01\x00"[..]);
    assert_eq!(CommitRecord::decode(&bucket, record.encode()), Some(record));
    assert_eq!(CommitRecord::decode(&bucket, "".into()), Some(CommitRecord::default()));
}

/// Runs a script on keys `k1` to `k1000`, each of which holds the next number. Returns its output and its number of runs.
#[cfg(feature = "redis")]
fn count_runs(script: &str, declares: bool, can_fetch: bool) -> (bytes::Bytes, usize) {
    use crate::datatypes::redis::{Program, Protocol};

    let read = |id: &ObjectId| {
        let number =
            std::str::from_utf8(&id.key.as_bytes()[1..]).unwrap().parse::<u32>().ok().filter(|number| *number <= 1000);
        let entry = number.map(|number| Entry { value: (number + 1).to_string().into(), ..Entry::default() });
        KeyState { version: Version(entry.is_some().into()), entry, gc_epoch: 0 }
    };
    let declared = if declares { 1000 } else { 0 };
    let keys = Vec::from_iter((1..=declared).map(|number| format!("k{number}")));
    let args = ["EVAL".to_owned(), script.to_owned(), keys.len().to_string()].into_iter().chain(keys);
    let bound = BoundProgram {
        program: Program::single(args.map(Into::into).collect(), Protocol::Resp2, 0),
        bucket: &id("k").bucket,
        is_cache: false,
        max_value: 100,
        default_ttl: None,
        listings: &Default::default(),
        tree_seed: None,
    };
    let mut view = View::new(Wall(0), Isolation::Validate);
    let mut outputs = Vec::new();
    loop {
        match view.next().unwrap() {
            Need::Run => {
                view.begin_run();
                if can_fetch && view.wants_fetch() {
                    view.set_fetch(Some(Box::new(move |id| Some(read(id)))));
                }
                outputs.push(bound.run(&mut view, &mut Findings::default(), |_, _| ()).unwrap());
            }
            Need::Load(keys) => keys.into_iter().for_each(|id| view.loaded(id.clone(), read(&id)).unwrap()),
            _ => return (outputs.last().unwrap().clone(), outputs.len()),
        }
    }
}

#[cfg(feature = "redis")]
#[test]
fn script_does_not_run_again_for_each_key() {
    let sum = "local sum = 0 for key = 1, 1000 do sum = sum + redis.call('GET', 'k' .. key) end return sum";
    let count = "local key = 1 while redis.call('EXISTS', 'k' .. key) == 1 do key = key + 1 end return key";
    let chain = "local key, last = 1 while key do last, key = key, redis.call('GET', 'k' .. key) end return last + 0";
    for (script, declares, can_fetch, expected, max_runs) in [
        (sum, true, false, ":501500\r\n", 2),
        (sum, false, false, ":501500\r\n", 16),
        (count, false, false, ":1001\r\n", 16),
        (chain, false, true, ":1001\r\n", 16),
    ] {
        let (output, runs) = count_runs(script, declares, can_fetch);
        assert!(output == expected && runs <= max_runs, "{script}: {output:?} after {runs} runs");
    }
}
