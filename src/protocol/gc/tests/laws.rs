//! Unit tests of GC epochs, state transitions, encoding and planning.

use super::*;
use crate::protocol::gc::codec::GcStateError;
use crate::protocol::gc::state::UnfinishedGcRound;

fn listed(keys: &[usize]) -> Vec<GcCandidate> {
    let dots = || vec![Dot::new(ActorId(1), Stamp(2))];
    keys.iter().map(|key| GcCandidate { stored: stored(*key), digest: Some(Digest([7; 16])), dots: dots() }).collect()
}

fn agrees(_: &GcCandidate) -> bool {
    true
}

fn epoch(number: u64) -> Epoch {
    Epoch(LAYOUT << 32 | number)
}

#[test]
fn epochs_of_a_later_layout_are_greater() {
    let first = Epoch::FIRST.next_in_layout(3).unwrap();
    assert_eq!((first.layout(), first.to_string()), (3, "3.1".into()));
    assert!(Epoch::of_layout(3) < first && Epoch::of_layout(3) > Epoch::FIRST.next_in_layout(2).unwrap());
    let second = first.next_in_layout(3).unwrap();
    assert!(second > first && second.next_in_layout(4).unwrap() > second);
    assert_eq!(
        Epoch(3 << 32 | u64::from(u32::MAX)).next_in_layout(3),
        None,
        "the counter must not overflow into the layout version"
    );
    assert_eq!(second.next_in_layout(2), None, "an older layout has no later epoch");
    assert_eq!(Epoch::FIRST.next_in_layout(1 << 32), None);
}

#[test]
fn round_id_depends_on_nonce_candidates_and_predecessors() {
    let round =
        |nonce, keys: &[usize], after: &[GcRoundId]| GcRound::new(epoch(1), nonce, listed(keys), after.to_vec()).id();
    let one = round(1, &[0], &[]);
    assert_eq!(one, round(1, &[0], &[]));
    for other in [round(2, &[0], &[]), round(1, &[1], &[]), round(1, &[0, 1], &[]), round(1, &[0], &[one])] {
        assert_ne!(one, other);
    }
}

#[test]
fn mark_requires_live_layout_higher_epoch_and_matching_objects() {
    let mut state = GcState::default();
    let round = |number, nonce| GcRound::new(epoch(number), nonce, listed(&[0]), Vec::new());
    assert_eq!(state.mark(&round(2, 0), Some(LAYOUT + 1), agrees), Err(GcMarkError::OtherLayout(LAYOUT)));
    assert_eq!(state.mark(&round(2, 0), None, agrees), Err(GcMarkError::OtherLayout(LAYOUT)));
    assert_eq!(state.mark(&round(2, 0), Some(LAYOUT), |_| false), Err(GcMarkError::Differs(vec![stored(0)])));
    assert_eq!(state, GcState::default(), "nothing was changed");
    assert_eq!(state.mark(&round(2, 0), Some(LAYOUT), agrees), Ok(()));
    assert_eq!(state.mark(&round(2, 1), Some(LAYOUT), agrees), Err(GcMarkError::Behind(epoch(2))));
    assert_eq!(state.mark(&round(1, 0), Some(LAYOUT), agrees), Err(GcMarkError::Behind(epoch(2))));
    assert_eq!(state.mark(&round(2, 0), None, |_| false), Ok(()), "marking must be idempotent");
    for number in 3..3 + MAX_GC_ROUNDS as u64 - 1 {
        assert_eq!(state.mark(&round(number, 0), Some(LAYOUT), agrees), Ok(()));
    }
    assert_eq!(state.mark(&round(99, 0), Some(LAYOUT), agrees), Err(GcMarkError::TooMany(MAX_GC_ROUNDS)));
}

#[test]
fn discarded_round_cannot_be_marked() {
    let mut state = GcState::default();
    let round = GcRound::new(epoch(2), 0, listed(&[0]), Vec::new());
    state.forget(round.id(), false);
    assert_eq!(state.mark(&round, Some(LAYOUT), agrees), Err(GcMarkError::Behind(epoch(2))));
}

#[test]
fn round_progresses_through_mark_drain_seal_and_drop() {
    let mut state = GcState::default();
    let round = GcRound::new(epoch(1), 0, listed(&[0]), Vec::new());
    let id = round.id();
    assert_eq!(state.seal(id), Err(NoSuchRound));
    state.mark(&round, Some(LAYOUT), agrees).unwrap();
    assert_eq!(state.drop_round(id), Err(NoSuchRound), "it is not sealed");
    assert_eq!(state.sealed(), Epoch::FIRST);
    state.drain(id.epoch);
    assert_eq!(state.check_new_hint(Epoch::FIRST), Err(StaleEpochError { read: Epoch::FIRST, sealed: id.epoch }));
    state.seal(id).unwrap();
    assert_eq!(state.sealed(), id.epoch);
    assert_eq!(state.to_transfer(), Err(UnfinishedGcRound(id)));
    let mut late = state.clone();
    late.forget(id, true);
    assert_eq!(late, state, "a late abort must not discard a sealed round");
    let mut restarted = state.clone();
    restarted.begin_ownership(LAYOUT + 1);
    assert_eq!((restarted.is_sealing(), restarted.sealed()), (false, id.epoch), "the sealed epoch must be kept");
    assert_eq!(restarted.epoch(), Epoch::of_layout(LAYOUT + 1), "a new owner starts at its layout's epoch");
    state.abandon();
    assert_eq!(state.status().rounds[&id], GcStage::Sealed, "a sealed round must not be abandoned");
    assert_eq!(state.drop_round(id).unwrap().len(), 1);
    state.forget(id, false);
    assert_eq!(state.status().rounds[&id], GcStage::Dropped);
    let mut new = GcState::default();
    new.apply_transfer(GcStateTransfer::decode(state.to_transfer().unwrap().encode()).unwrap());
    assert_eq!(new, state);
    let next = GcRound::new(epoch(2), 0, Vec::new(), vec![id]);
    state.mark(&next, Some(LAYOUT), agrees).unwrap();
    state.seal(next.id()).unwrap();
    assert_eq!(
        state.status().rounds.keys().collect::<Vec<_>>(),
        [&next.id()],
        "rounds dropped by all owners must be cleaned up"
    );
}

fn state_with_three_marked_rounds() -> GcState {
    let mut state = GcState::default();
    for number in 1..4 {
        let after = state.status().rounds.into_keys().collect();
        let round = GcRound::new(epoch(number), number, listed(&[0, 1]), after);
        state.mark(&round, Some(LAYOUT), agrees).unwrap();
    }
    state
}

#[test]
fn damaged_gc_state_fails_to_decode() {
    let state = state_with_three_marked_rounds();
    let bytes = state.encode();
    assert_eq!(GcState::decode(bytes.clone()), Ok(state));
    for len in 0..bytes.len() {
        assert!(GcState::decode(bytes.slice(..len)).is_err(), "truncated to {len} bytes");
    }
    assert_eq!(GcState::decode([&bytes[..], &[0]].concat().into()), Err(GcStateError::Malformed));
    assert_eq!(GcState::decode([&[9], &bytes[1..]].concat().into()), Err(GcStateError::Version(9)));
    assert_eq!(GcStateTransfer::decode(bytes.clone()), Ok(GcState::decode(bytes).unwrap().to_transfer().unwrap()));
    let last = *state_with_three_marked_rounds().status().rounds.last_key_value().unwrap().0;
    let mut sealed = state_with_three_marked_rounds();
    sealed.seal(last).unwrap();
    assert!(GcStateTransfer::decode(sealed.encode()).is_err(), "a transfer must not contain a sealed round");
}

#[test]
fn plan_finishes_or_discards_rounds_before_starting_one() {
    let id = |number| GcRound::new(epoch(number), 0, Vec::new(), Vec::new()).id();
    let status = |number, rounds: &[(u64, GcStage)]| GcStatus {
        epoch: epoch(number),
        rounds: rounds.iter().map(|(number, stage)| (id(*number), *stage)).collect(),
        ..GcStatus::default()
    };
    let marked = GcStage::Marked;
    let sealed = GcStage::Sealed;
    let dropped = GcStage::Dropped;
    let begin = |number, after: &[u64]| GcPlan::Begin {
        epoch: epoch(number),
        after: after.iter().map(|number| id(*number)).collect(),
    };
    let nothing = || status(0, &[]);
    for (what, owners, next) in [
        ("nothing", [nothing(), nothing()], begin(1, &[])),
        ("one that may still be marked", [status(1, &[(1, marked)]), nothing()], begin(2, &[])),
        ("one that cannot be marked any more", [status(1, &[(1, marked)]), status(2, &[])], GcPlan::Forget(id(1))),
        ("... though it is sealed", [status(1, &[(1, sealed)]), status(1, &[])], GcPlan::Forget(id(1))),
        ("one that all marked", [status(1, &[(1, marked)]), status(3, &[(1, marked)])], GcPlan::Finish(id(1))),
        ("one that is half dropped", [status(1, &[(1, dropped)]), status(1, &[(1, sealed)])], GcPlan::Finish(id(1))),
        ("one that is done with", [status(1, &[(1, dropped)]), status(1, &[(1, dropped)])], begin(2, &[1])),
        ("one that one has forgotten since", [status(2, &[]), status(1, &[(1, dropped)])], begin(3, &[1])),
        (
            "two, the earlier first",
            [status(2, &[(1, marked), (2, marked)]), status(2, &[(1, marked), (2, marked)])],
            GcPlan::Finish(id(1)),
        ),
    ] {
        assert_eq!(plan(&owners, LAYOUT), next, "{what}");
    }
    let last = GcStatus { epoch: Epoch(LAYOUT << 32 | u64::from(u32::MAX)), ..GcStatus::default() };
    assert_eq!(plan(&[last, nothing()], LAYOUT), GcPlan::Exhausted);
}

#[test]
fn driver_waits_for_all_participants_at_each_step() {
    let owners: BTreeSet<StoreId> = (0..2).map(store).collect();
    let holders: BTreeSet<StoreId> = owners.iter().copied().chain([fallback()]).collect();
    let id = GcRound::new(epoch(1), 0, Vec::new(), Vec::new()).id();
    let mut drive = GcDriver::begin(id, owners.clone(), holders.clone());
    for (step, targets) in
        [(GcStep::Mark, &owners), (GcStep::Drain, &holders), (GcStep::Seal, &owners), (GcStep::Drop, &owners)]
    {
        for store in targets {
            assert_eq!(drive.step(), Some(step));
            assert!(drive.pending_stores().contains(store));
            drive.done(*store, GcStep::Mark);
            drive.done(*store, step);
        }
    }
    assert_eq!(drive.step(), None);
    assert_eq!(GcDriver::resume(id, owners.clone(), holders).step(), Some(GcStep::Drain));
    assert_eq!(GcDriver::finish(id, owners).step(), Some(GcStep::Seal));
}
