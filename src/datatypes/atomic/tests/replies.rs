//! Writes of Redis listeners whose replies are lost, or whose first attempts arrive late.

use bytes::Bytes;
use prost::Message;

use super::*;
use crate::datatypes::atomic::register::REPLIES;
use crate::datatypes::atomic::replies::{LARGE_OUTPUT_BYTES, LARGE_OUTPUT_TIME, MAX_OUTPUT_BYTES};
use crate::datatypes::redis::{Program, Protocol};

const REFUSED: Result<Bytes, Rejection> = Err(Rejection::RetryTooOld);

fn command(text: &str) -> Operation {
    let args = text.split(' ').map(|arg| Bytes::from(arg.to_owned())).collect();
    Operation::new(Action::Redis(Program::single(args, Protocol::Resp2, 0)))
}

fn first(text: &str, sequence: u64, lane: u32, oldest_pending: u64) -> Operation {
    let id = WriteId { listener: 9, sequence, lane, oldest_pending, began: FirstAttempt(START.now) };
    Operation { write_id: Some(id), ..command(text) }
}

fn repeat(write: &Operation) -> Operation {
    Operation { first_attempt: write.write_id.map(|id| id.began), ..write.clone() }
}

/// Returns the state as the next proposer adopts it, after `edit` has changed a proposal of time `START`.
fn adopted(register: Register, edit: impl FnOnce(&mut Payload)) -> Register {
    let mut payload = register.into_proposal(Stamp(1));
    edit(&mut payload);
    let added = Write { payload, supersedes: Supersedes::Covered(VersionVector::new()), request: None };
    let written = write(&Object::new(), added, ActorId(1), Stamp::at(START.now), Stamp(0), &MergeRules::default());
    Register::of(&written.object).unwrap()
}

#[test]
fn repeat_gets_its_reply_or_applies_however_busy_the_key_is() {
    let mut register = Register::default();
    let job = "j".repeat(1000);
    run(&mut register, &command(&format!("RPUSH k {job} b c")), START);
    let (lost_reply, lost_request) = (first("LPOP k", 1, 0, 1), first("LPOP k", 2, 1, 1));
    let batch = [(&lost_reply, 0), (&first("RPUSH k d", 3, 2, 1), 0)];
    let popped = register.execute_all(batch, START, &Pages::default()).remove(0).output;
    assert_eq!(popped, Ok(format!("$1000\r\n{job}\r\n").into()));

    for sequence in 4..2_000 {
        assert!(run(&mut register, &first("LSET k -1 e", sequence, 2, 1), START).output.is_ok());
    }
    assert!(register.replies.encoded_len() < job.len() + 100, "a slow write must not make the record grow");

    let mut register = adopted(register, |_| {});
    assert_eq!(run(&mut register, &repeat(&lost_reply), START).output, popped);
    assert_eq!(run(&mut register, &repeat(&lost_request), START).output, Ok("$1\r\nb\r\n".into()));
    assert_eq!(run(&mut register, &first("LLEN k", 2_000, 0, 2_000), START).output, Ok(":2\r\n".into()));
    assert!(register.replies.encoded_len() < 30, "finished writes are dropped");
}

#[test]
fn late_first_attempt_takes_nothing_after_its_repeat_has_found_nothing() {
    let late = first("LPOP k", 2, 1, 1);
    // The listener has sent nothing since, or a write in the same lane, or one with no other in flight.
    for next in [command("RPUSH k job"), first("RPUSH k job", 3, 1, 1), first("RPUSH k job", 3, 0, 3)] {
        let mut register = Register::default();
        assert_eq!(run(&mut register, &repeat(&late), START).output, Ok("$-1\r\n".into()));
        let pushed = run(&mut register, &next, START);

        let shared = register.execute_all([(&late, 0), (&command("LLEN k"), 0)], START, &Pages::default());
        assert_eq!((&shared[1].output, register.version), (&Ok(":1\r\n".into()), pushed.version));
    }
}

#[test]
fn repeat_is_refused_once_its_reply_is_dropped() {
    let after = |time: Duration| Moment { now: START.now + time + Duration::from_millis(1), ..START };
    for (bytes, moment, is_kept) in [
        (MAX_OUTPUT_BYTES / 2, START, true),
        (MAX_OUTPUT_BYTES, START, false),
        (LARGE_OUTPUT_BYTES / 2, after(LARGE_OUTPUT_TIME), true),
        (LARGE_OUTPUT_BYTES, after(LARGE_OUTPUT_TIME), false),
        (1, after(START.idempotency_window), false),
    ] {
        let mut register = Register::default();
        run(&mut register, &command(&format!("SET k {}", "v".repeat(bytes))), START);
        let swap = first("GETSET k new", 1, 0, 1);
        let original = run(&mut register, &swap, START);

        let repeated = run(&mut register, &repeat(&swap), moment);
        assert!(repeated.output == if is_kept { original.output } else { REFUSED }, "{bytes} bytes");
        assert_eq!(repeated.version, original.version);
        assert!(is_kept || register.replies.encoded_len() < 50);
    }
}

#[test]
fn writes_before_a_proposal_of_the_previous_release_are_refused() {
    let mut register = Register::default();
    let write = first("INCR k", 1, 0, 1);
    run(&mut register, &write, START);
    let mut register = adopted(register, |payload| drop(payload.meta.remove(REPLIES)));

    let later = Moment { now: START.now + Duration::from_secs(1), ..START };
    let id = WriteId { listener: 9, sequence: 2, lane: 1, oldest_pending: 1, began: FirstAttempt(later.now) };
    let next = Operation { write_id: Some(id), ..command("INCR k") };
    assert_eq!(run(&mut register, &repeat(&next), later).output, Ok(":2\r\n".into()));

    let mut register = adopted(register, |_| {});
    for attempt in [repeat(&write), write] {
        assert_eq!(run(&mut register, &attempt, later).output, REFUSED);
    }
}

#[test]
fn stored_form_is_stable() {
    let mut register = Register::default();
    assert_eq!(register.clone().into_proposal(Stamp(1)).meta["\0replies"], "");

    run(&mut register, &first("INCR k", 5, 2, 4), START);
    let hex: String = register.replies.encode_to_vec().iter().map(|byte| format!("{byte:02x}")).collect();
    let lane = "1a0c 0802 1208 0805 1204 3a310d0a";
    assert_eq!(hex, format!("0a1e 09 0900000000000000 1213 0804 10e807 {lane}").replace(' ', ""));
}
