//! Unit tests for the write state machine.

use super::*;
use crate::protocol::quorum::testing::{ids, one_layout, two_layouts};
use crate::protocol::quorum::{Level, ReplicaDescription, Role};

const A: StoreId = StoreId::from_bits(0);
const B: StoreId = StoreId::from_bits(1);
const C: StoreId = StoreId::from_bits(2);
const NOW: Mono = Mono(5);

fn core(level: Level, durable: usize) -> PutCore {
    let mut core = PutCore::new(one_layout(level, 3), [], durable, Some(A), Some(Recorder::new(Mono(0))));
    let sends: Vec<_> = [B, C].map(|to| PutAction::Send { to, layouts: vec![1] }).into();
    assert_eq!(core.start(Mono(1)), sends, "the write goes to all other owners in parallel");
    core
}

fn counted(answered: u32, needed: u32) -> Counted {
    Counted { answered, needed, n: 3, layout: 1, sloppy: 0 }
}

#[test]
fn write_succeeds_at_w_acks_and_records_late_acks() {
    let mut core = core(Level::Two, 0);
    assert_eq!(core.on_ack(NOW, A, &[1], false), None);
    assert_eq!(core.on_ack(NOW, A, &[1], false), None, "one owner counts once");
    assert_eq!(core.on_ack(NOW, StoreId::from_bits(9), &[1], false), None, "a non-owner must not count");
    assert_eq!(core.on_ack(NOW, B, &[1], true), Some(PutAction::Answer(counted(2, 2))));
    assert_eq!(core.missed().collect::<Vec<_>>(), [C]);
    assert!(!core.is_finished());
    assert_eq!(core.on_ack(Mono(90), C, &[1], false), None, "answered once");
    assert_eq!(core.missed().count(), 0);
    assert!(core.is_finished());
    let explain = core.recorder().unwrap().explain(|id| ReplicaDescription {
        node: id.bits().to_string(),
        zone: String::new(),
        role: Role::Owner,
    });
    assert_eq!((explain.late, explain.decided_us), (vec!["2".to_owned()], Some(5)));
    assert_eq!(explain.replicas.iter().map(|r| r.counted).collect::<Vec<_>>(), [true, true, false]);
}

#[test]
fn write_fails_once_quorum_is_impossible() {
    let mut core = core(Level::Two, 0);
    assert_eq!(core.on_failed(NOW, B, NoVote::Unreachable), None);
    let fail = PutAction::Fail { why: PutFailure::TooFewAcks, counted: counted(0, 2) };
    assert_eq!(core.failed().collect::<Vec<_>>(), [B]);
    assert_eq!(core.on_failed(NOW, C, NoVote::Refused), Some(fail));
    assert_eq!(core.on_ack(NOW, B, &[1], true), None);
    assert_eq!(core.states().collect::<Vec<_>>(), [(A, "timeout"), (B, "ok"), (C, "refused")]);
    assert_eq!((core.pending_owners().collect::<Vec<_>>(), core.failed().collect::<Vec<_>>()), (vec![A], vec![C]));
    assert_eq!(core.missed().collect::<Vec<_>>(), [A, C]);
}

#[test]
fn write_fails_at_deadline() {
    let mut core = core(Level::All, 0);
    core.on_ack(NOW, A, &[1], true);
    let fail = PutAction::Fail { why: PutFailure::DeadlinePassed, counted: counted(1, 3) };
    assert_eq!(core.on_deadline(NOW), Some(fail));
    assert_eq!(core.on_deadline(NOW), None);
}

#[test]
fn failure_does_not_revoke_an_earlier_ack() {
    let mut core = core(Level::Two, 0);
    core.on_ack(NOW, A, &[1], true);
    core.on_failed(NOW, A, NoVote::TimedOut);
    assert!(matches!(core.on_ack(NOW, B, &[1], false), Some(PutAction::Answer(_))));
}

#[test]
fn durable_waits_for_a_flush_beyond_w() {
    let mut core = core(Level::Two, 1);
    assert_eq!(core.on_ack(NOW, A, &[1], false), None);
    assert_eq!(core.on_ack(NOW, B, &[1], false), None, "two, but none flushed");
    assert_eq!(core.on_ack(NOW, C, &[1], true), Some(PutAction::Answer(counted(3, 2))));
    let mut core = self::core(Level::Two, 2);
    core.on_ack(NOW, A, &[1], false);
    assert!(core.on_ack(NOW, B, &[1], false).is_some_and(|a| matches!(a, PutAction::Fail { .. })));
}

#[test]
fn others_flush_where_the_coordinators_own_copy_is_not_enough() {
    let others = |requirement, durable| PutCore::new(requirement, [], durable, Some(A), None).needs_remote_flush(A);
    assert_eq!([0, 1, 2].map(|durable| others(one_layout(Level::Two, 3), durable)), [false, false, true]);
    // Layout 1 owned by 0..3, layout 2 by 1..4: A does not count in layout 2.
    assert_eq!([0, 1].map(|durable| others(two_layouts(Level::Two), durable)), [false, true]);
    let mut core = PutCore::new(two_layouts(Level::Two), [], 1, Some(B), None);
    assert!(!core.needs_remote_flush(B), "it counts in both");
    core = core.sloppy(Fallbacks::new([(ids(0..4), ids([7]))]), Some((A, store(7))));
    assert!(core.needs_remote_flush(store(7)), "it counts where A does");
}

#[test]
fn an_acknowledgement_counts_only_in_the_layouts_it_was_for() {
    // Layout 1 owned by 0..3, layout 2 by 1..4.
    let mut core = PutCore::new(two_layouts(Level::Quorum), [], 0, Some(B), None);
    let sends = core.start(NOW);
    assert!(sends.contains(&PutAction::Send { to: C, layouts: vec![2, 1] }));
    assert!(sends.contains(&PutAction::Send { to: A, layouts: vec![1] }));
    assert_eq!(core.on_ack(NOW, B, &[1, 2], true), None);
    assert_eq!(core.on_ack(NOW, C, &[1], true), None, "layout 2 has one of two");
    assert_eq!(core.on_ack(NOW, A, &[1], true), None);
    assert_eq!(core.missed().collect::<Vec<_>>(), ids([2, 3]));
    assert!(matches!(core.on_ack(NOW, C, &[2], true), Some(PutAction::Answer(_))));
}

#[test]
fn partial_ack_is_detected_and_resolved_by_newer_layouts() {
    // Layout 1 owned by 0..3, layout 2 by 1..4; B and C have dropped layout 1, and nothing is heard of A.
    let write = || {
        let mut core = PutCore::new(two_layouts(Level::Quorum), [], 0, Some(B), None);
        core.start(NOW);
        for from in [B, C] {
            assert_eq!(core.on_ack(NOW, from, &[2], true), None);
            assert!(core.is_partially_acked(from));
        }
        assert!(!core.is_partially_acked(A), "it has not acknowledged at all");
        core
    };
    let mut learnt = write();
    let actions = learnt.on_layouts(NOW, two_layouts(Level::Quorum).in_layout(2).unwrap(), [], Fallbacks::default());
    assert!(matches!(actions[..], [PutAction::Answer(_)]), "the acks for layout 2 form a quorum");
    assert!(!learnt.is_partially_acked(B));
    // Without a newer layout, the write must still terminate.
    let mut ends = write();
    assert_eq!(ends.on_failed(NOW, B, NoVote::Refused), None, "A and C may make layout 1's quorum");
    let ended = ends.on_failed(NOW, C, NoVote::Refused);
    assert!(matches!(ended, Some(PutAction::Fail { why: PutFailure::TooFewAcks, .. })), "{ended:?}");
}

#[test]
fn acks_survive_a_layout_change_only_for_their_own_layouts() {
    // Layout 1 owned by 0..3; then layout 2 by 1..4 as well.
    let mut core = PutCore::new(one_layout(Level::Quorum, 3), [], 0, Some(A), None);
    core.start(NOW);
    assert_eq!(core.on_ack(NOW, A, &[1], true), None);
    let sends = core.on_layouts(NOW, two_layouts(Level::Quorum), [], Fallbacks::default());
    let to = |id, layouts: &[u64]| PutAction::Send { to: id, layouts: layouts.to_vec() };
    let d = StoreId::from_bits(3);
    assert_eq!(sends, [to(B, &[2, 1]), to(C, &[2, 1]), to(d, &[2])], "A has already acknowledged in its only layout");
    assert_eq!(core.on_ack(NOW, B, &[1], true), None, "enough in layout 1, none in 2");
    assert_eq!(core.on_ack(NOW, d, &[2], true), None);
    assert!(matches!(core.on_ack(NOW, B, &[2, 1], true), Some(PutAction::Answer(_))), "the ack for the resend counts");
    assert_eq!(
        core.on_layouts(NOW, one_layout(Level::All, 3), [], Fallbacks::default()),
        [],
        "a decided write ignores layout changes"
    );

    let mut core = PutCore::new(two_layouts(Level::Quorum), [], 0, Some(B), None);
    core.start(NOW);
    core.on_failed(NOW, A, NoVote::Refused);
    core.on_ack(NOW, B, &[2, 1], true);
    core.on_ack(NOW, C, &[1], true);
    assert!(matches!(
        core.on_layouts(NOW, one_layout(Level::Quorum, 3), [], Fallbacks::default())[..],
        [PutAction::Answer(_)]
    ));
}

/// Starts a sloppy write with B down. Store 7 is its fallback; 8 and 9 are spare.
fn sloppy_write(level: Level) -> PutCore {
    let core = PutCore::new(one_layout(level, 3), [], 0, Some(A), Some(Recorder::new(Mono(0))));
    let mut core = core.sloppy(Fallbacks::new([(ids(0..3), ids(7..10))]), None);
    assert_eq!(core.start(NOW).len(), 2, "down owners are still sent the write");
    assert_eq!(core.assign_fallbacks(NOW, &[B]), [hint(7, B)]);
    assert_eq!(core.assign_fallbacks(NOW, &[B]), [], "an owner gets only one fallback");
    core
}

fn hint(to: u128, owner: StoreId) -> PutAction {
    PutAction::Hint { to: StoreId::from_bits(to), owner, layouts: vec![1] }
}

fn store(bits: u128) -> StoreId {
    StoreId::from_bits(bits)
}

#[test]
fn hint_and_owner_ack_count_as_one() {
    let mut core = sloppy_write(Level::All);
    assert_eq!(core.on_hinted(NOW, store(7), &[1], false), None);
    assert_eq!(core.on_hinted(NOW, store(7), &[1], false), None, "a duplicate ack must not count");
    assert_eq!(core.on_hinted(NOW, store(8), &[1], false), None, "an unassigned fallback must not count");
    assert_eq!(core.on_ack(NOW, B, &[1], true), None, "the owner and its fallback count once");
    assert_eq!(core.on_ack(NOW, A, &[1], true), None);
    let done = core.on_ack(NOW, C, &[1], true);
    assert_eq!(done, Some(PutAction::Answer(counted(3, 3))), "a fallback is not reported if its owner acknowledged");
    let mut core = sloppy_write(Level::Two);
    core.on_ack(NOW, A, &[1], true);
    let two = Counted { sloppy: 1, ..counted(2, 2) };
    assert_eq!(core.on_hinted(NOW, store(7), &[1], true), Some(PutAction::Answer(two)));
    assert_eq!(core.missed().collect::<Vec<_>>(), [B, C], "a hint is not the owner's copy");
    assert!(core.is_hinted(B) && !core.is_hinted(C));
    assert_eq!(core.on_failed(NOW, C, NoVote::TimedOut), None, "no fallback is assigned after the decision");
    let explain = core.recorder().unwrap().explain(|id| ReplicaDescription {
        node: id.bits().to_string(),
        zone: String::new(),
        role: if id.bits() > 6 { Role::Fallback } else { Role::Owner },
    });
    assert_eq!(explain.hinted, ["1"]);
    let fallback = explain.replicas.iter().find(|replica| replica.role == Role::Fallback).unwrap();
    assert!(fallback.counted && fallback.result == Some(ReplicaResult::Flushed) && fallback.sent_us == Some(5));
}

#[test]
fn failed_fallback_is_replaced_until_none_remain() {
    let mut core = sloppy_write(Level::All);
    assert_eq!(core.on_failed(NOW, B, NoVote::Unreachable), None, "B already has fallback 7");
    assert_eq!(core.on_hint_failed(NOW, store(7), NoVote::Refused), Some(hint(8, B)));
    assert_eq!(core.on_failed(NOW, C, NoVote::TimedOut), Some(hint(9, C)));
    assert_eq!(core.on_hint_failed(NOW, store(7), NoVote::Refused), None, "a repeated failure is ignored");
    assert_eq!(core.pending_fallbacks().collect::<Vec<_>>(), ids([8, 9]));
    core.on_ack(NOW, A, &[1], true);
    core.on_hinted(NOW, store(8), &[1], true);
    let fail = PutAction::Fail { why: PutFailure::TooFewAcks, counted: Counted { sloppy: 1, ..counted(2, 3) } };
    assert_eq!(core.on_hint_failed(NOW, store(9), NoVote::Refused), Some(fail));
    let states =
        [(A, "ok"), (B, "down"), (C, "timeout"), (store(7), "refused"), (store(8), "ok"), (store(9), "refused")];
    assert_eq!(core.states().collect::<Vec<_>>(), states);
}

#[test]
fn owner_ack_counts_after_its_fallback_failed() {
    let mut core = PutCore::new(one_layout(Level::All, 3), [], 0, Some(A), None);
    core = core.sloppy(Fallbacks::new([(ids(0..3), ids([7]))]), None);
    core.start(NOW);
    core.assign_fallbacks(NOW, &[B]);
    assert_eq!(core.on_hint_failed(NOW, store(7), NoVote::Refused), None, "B may still respond");
    core.on_ack(NOW, A, &[1], true);
    core.on_ack(NOW, B, &[1], true);
    assert_eq!(core.on_ack(NOW, C, &[1], true), Some(PutAction::Answer(counted(3, 3))));
}

#[test]
fn fallback_coordinator_counts_its_local_hint() {
    let core = PutCore::new(one_layout(Level::One, 3), [], 0, None, None);
    let mut core = core.sloppy(Fallbacks::new([(ids(0..3), ids([7, 8]))]), Some((C, store(8))));
    assert_eq!(core.start(NOW).len(), 3);
    assert_eq!(core.owner_replaced_by(store(8)), Some(C));
    assert_eq!(core.assign_fallbacks(NOW, &[A, B, C]), [hint(7, A)], "the coordinator must not replace a second owner");
    let one = Counted { sloppy: 1, ..counted(1, 1) };
    assert_eq!(core.on_hinted(NOW, store(8), &[1], true), Some(PutAction::Answer(one)));
}

#[test]
fn fallback_that_becomes_an_owner_stops_counting_as_fallback() {
    // Layout 1 is owned by 0..3, then layout 2 by 1..4 is added. Stores 3 and 7 were fallbacks.
    let mut core = PutCore::new(one_layout(Level::All, 3), [], 0, Some(A), None);
    core = core.sloppy(Fallbacks::new([(ids(0..3), ids([3, 7]))]), None);
    core.start(NOW);
    assert_eq!(core.assign_fallbacks(NOW, &[B, C]), [hint(3, B), hint(7, C)]);
    core.on_hinted(NOW, store(3), &[1], true);
    let now = Fallbacks::new([(ids(0..4), ids([7, 8]))]);
    let actions = core.on_layouts(NOW, two_layouts(Level::All), [], now);
    let again = PutAction::Hint { to: store(7), owner: C, layouts: vec![2, 1] };
    assert!(actions.contains(&again), "{actions:?}");
    assert!(actions.contains(&PutAction::Send { to: store(3), layouts: vec![2] }), "it is an owner now");
    assert_eq!(core.on_hinted(NOW, store(3), &[2, 1], true), None);
    let next = core.on_failed(NOW, B, NoVote::Unreachable);
    assert_eq!(next, Some(PutAction::Hint { to: store(8), owner: B, layouts: vec![2, 1] }));
    core.on_ack(NOW, store(3), &[2], true);
    core.on_hinted(NOW, store(7), &[2, 1], true);
    assert_eq!(core.on_ack(NOW, A, &[1], true), None, "layout 2 still lacks an ack for B");
    assert!(matches!(core.on_hinted(NOW, store(8), &[2], true), Some(PutAction::Answer(_))));
}

#[test]
fn partial_fallback_ack_is_detected_and_can_fail_the_write() {
    let mut core = PutCore::new(two_layouts(Level::All), [], 0, Some(A), None);
    core = core.sloppy(Fallbacks::new([(ids(0..4), ids([7]))]), None);
    core.start(NOW);
    core.assign_fallbacks(NOW, &[B]);
    for (owner, layouts) in [(A, &[1][..]), (C, &[2, 1]), (store(3), &[2])] {
        assert_eq!(core.on_ack(NOW, owner, layouts, true), None);
    }
    core.on_failed(NOW, B, NoVote::Unreachable);
    assert!(!core.is_partially_hinted(store(7)), "the fallback has not responded");
    assert_eq!(core.on_hinted(NOW, store(7), &[2], true), None);
    assert!(core.is_partially_hinted(store(7)), "layout 1 still lacks an ack for B");
    let undecided = core.on_hint_failed(NOW, store(7), NoVote::Refused);
    assert!(matches!(undecided, Some(PutAction::Fail { .. })), "{undecided:?}");
    assert!(!core.is_partially_hinted(store(7)));
}

#[test]
fn fallback_is_not_reused_across_layout_changes() {
    let mut core = PutCore::new(one_layout(Level::All, 3), [], 0, Some(A), None);
    core = core.sloppy(Fallbacks::new([(ids(0..3), ids([7]))]), None);
    core.start(NOW);
    assert_eq!(core.assign_fallbacks(NOW, &[B]), [hint(7, B)]);
    core.on_hinted(NOW, store(7), &[1], true);
    for free in [vec![8], vec![7, 8]] {
        core.on_layouts(NOW, two_layouts(Level::All), [], Fallbacks::new([(ids(0..4), ids(free))]));
    }
    let next = core.on_failed(NOW, C, NoVote::Unreachable);
    let instead = PutAction::Hint { to: store(8), owner: C, layouts: vec![2, 1] };
    assert_eq!(next, Some(instead), "7 already counted for B in layout 1");
}
