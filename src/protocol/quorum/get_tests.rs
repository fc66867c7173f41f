use super::*;
use crate::protocol::quorum::testing::{digest, ids, includes, one_layout, overwrite, two_layouts};
use crate::protocol::quorum::{Level, ReplicaDescription, Role};

impl GetCore {
    /// Hashes all state that can affect later decisions, so that the model checker can skip equivalent states.
    pub(in super::super) fn hash_into(&self, hasher: &mut impl std::hash::Hasher) {
        use std::hash::Hash;
        self.base.as_ref().map(|(_, digest)| digest).hash(hasher);
        self.merged.as_deref().map(digest).hash(hasher);
        self.tally.hash(hasher);
        for member in &self.members {
            let (state, stored) = match &member.state {
                QueryState::NotSent => (0, None),
                QueryState::Sent { conditional } => (1 + u8::from(*conditional), None),
                QueryState::Failed { conditional, .. } => (3 + u8::from(*conditional), None),
                QueryState::Responded(stored) => (5, stored.as_deref().map(digest)),
            };
            (member.id, state, stored, member.sent.as_deref().map(digest), member.repairs).hash(hasher);
        }
        self.widened.hash(hasher);
        match &self.phase {
            Phase::Querying => 0.hash(hasher),
            Phase::Repairing { result, hold, divergent } => (1, digest(result), hold, divergent).hash(hasher),
            Phase::Decided => 2.hash(hasher),
        }
    }
}

const A: StoreId = StoreId::from_bits(0);
const B: StoreId = StoreId::from_bits(1);
const C: StoreId = StoreId::from_bits(2);
const NOW: Mono = Mono(7);

fn plan(level: Level, repair: Repair) -> ReadPlan {
    let votes = one_layout(level, 3);
    let hold = votes.clone();
    let rules = MergeRules::default();
    ReadPlan { votes, hold, candidates: ids([0, 1, 2]), beside: None, own: Some(A), rules, repair, floor: None, digest }
}

fn started(level: Level, repair: Repair) -> GetCore {
    let mut core = GetCore::new(plan(level, repair), None);
    assert_eq!(core.start(NOW), [ask(A, None)], "only the local replica is queried first");
    core
}

fn ask(to: StoreId, have: Option<&Object>) -> GetAction {
    GetAction::Ask { to, have: have.map(digest) }
}

fn read_repair(to: StoreId, object: &Object, awaited: bool) -> GetAction {
    GetAction::Repair { to, object: Arc::new(object.clone()), awaited }
}

fn answer(object: Option<&Object>, answered: u32, needed: u32, divergent: bool) -> GetAction {
    let counted = Counted { answered, needed, n: 3, layout: 1, sloppy: 0 };
    GetAction::Answer(QuorumRead { object: object.cloned().map(Arc::new), counted, divergent })
}

fn fail(why: GetFailure, answered: u32, needed: u32) -> GetAction {
    GetAction::Fail { why, counted: Counted { answered, needed, n: 3, layout: 1, sloppy: 0 } }
}

fn object(value: &str) -> Object {
    overwrite(&Object::new(), 1, value)
}

fn has(object: &Object) -> ReplicaReply {
    ReplicaReply::Record(object.clone(), digest(object))
}

fn failure(reason: NoVote) -> ReplicaReply {
    ReplicaReply::NoVote(reason)
}

#[test]
fn siblings_predating_lww_mode_resolve_to_the_last_write() {
    let x = object("x");
    let y = overwrite(&Object::new(), 2, "y");
    let mut both = x;
    both.merge(&y, &MergeRules::default());
    assert_eq!(both.siblings().len(), 2);
    let rules = MergeRules { last_write_wins: true, ..MergeRules::default() };
    let mut core = GetCore::new(ReadPlan { rules, ..plan(Level::Quorum, Repair::Sync) }, None);
    core.start(NOW);
    core.on_reply(NOW, A, has(&both));
    let actions = core.on_reply(NOW, B, ReplicaReply::Same);
    let [GetAction::Answer(QuorumRead { object: Some(found), divergent: false, .. })] = &actions[..] else {
        panic!("{actions:?}")
    };
    assert_eq!((found.siblings(), found.context()), (y.siblings(), both.context()));
}

#[test]
fn equal_copies_are_answered_after_one_conditional_read() {
    let x = object("x");
    let mut core = started(Level::Quorum, Repair::Sync);
    assert_eq!(core.on_reply(NOW, A, has(&x)), [ask(B, Some(&x))]);
    assert_eq!(core.on_reply(NOW, B, ReplicaReply::Same), [answer(Some(&x), 2, 2, false)]);
    assert!(core.is_finished());
    assert_eq!(core.on_reply(NOW, B, ReplicaReply::Same), []);
    assert_eq!(core.on_deadline(NOW), []);
}

#[test]
fn level_one_reads_only_the_local_replica() {
    let x = object("x");
    let mut core = started(Level::One, Repair::Sync);
    assert_eq!(core.on_reply(NOW, A, has(&x)), [answer(Some(&x), 1, 1, false)]);
}

#[test]
fn not_found_counts_toward_r_but_errors_do_not() {
    for reason in [NoVote::Failed, NoVote::Refused, NoVote::Syncing, NoVote::Unreachable, NoVote::TimedOut] {
        let mut core = started(Level::Quorum, Repair::Sync);
        assert_eq!(core.on_reply(NOW, A, ReplicaReply::Nothing), [ask(B, None)]);
        assert_eq!(core.on_reply(NOW, B, failure(reason)), [ask(C, None)], "the next candidate");
        let mut other = core.clone();
        assert_eq!(core.on_reply(NOW, C, ReplicaReply::Nothing), [answer(None, 2, 2, false)]);
        assert_eq!(other.on_reply(NOW, C, failure(reason)), [fail(GetFailure::TooFewVotes, 1, 2)]);
        let states: Vec<_> = other.states().map(|(_, state)| state).collect();
        assert_eq!(states, ["ok", reason.as_str(), reason.as_str()]);
    }
}

#[test]
fn empty_object_reads_as_not_found() {
    let mut core = started(Level::One, Repair::Sync);
    assert_eq!(core.on_reply(NOW, A, has(&Object::new())), [answer(None, 1, 1, false)]);
}

#[test]
fn blocking_repair_updates_local_replica_before_responding() {
    let old = object("old");
    let new = overwrite(&old, 2, "new");
    let mut core = started(Level::Quorum, Repair::Sync);
    core.on_reply(NOW, A, has(&old));
    assert_eq!(core.on_reply(NOW, B, has(&new)), [read_repair(A, &new, true)]);
    assert_eq!(core.on_repair_ack(NOW, B, true), [], "nothing was sent there");
    assert_eq!(core.on_repair_ack(NOW, A, true), [answer(Some(&new), 2, 2, true)]);
}

#[test]
fn siblings_are_merged_and_both_replicas_repaired() {
    let x = object("x");
    let y = overwrite(&Object::new(), 2, "y");
    let mut both = x.clone();
    both.merge(&y, &MergeRules::default());
    let mut core = started(Level::Quorum, Repair::Sync);
    core.on_reply(NOW, A, has(&x));
    assert_eq!(core.on_reply(NOW, B, has(&y)), [read_repair(A, &both, true), read_repair(B, &both, true)]);
    assert_eq!(core.on_repair_ack(NOW, A, true), []);
    assert_eq!(core.on_repair_ack(NOW, B, true), [answer(Some(&both), 2, 2, true)]);
}

#[test]
fn failed_read_repair_is_retried_on_another_owner() {
    let x = object("x");
    let mut core = started(Level::Quorum, Repair::Sync);
    core.on_reply(NOW, A, ReplicaReply::Nothing);
    assert_eq!(core.on_reply(NOW, B, has(&x)), [read_repair(A, &x, true)]);
    let mut other = core.clone();
    assert_eq!(core.on_repair_ack(NOW, A, false), [read_repair(C, &x, true)]);
    assert_eq!(core.on_repair_ack(NOW, C, true), [answer(Some(&x), 2, 2, true)]);
    other.on_repair_ack(NOW, A, false);
    assert_eq!(other.on_repair_ack(NOW, C, false), [fail(GetFailure::NotMended, 1, 2)]);
}

#[test]
fn read_fails_if_blocking_repair_times_out() {
    let x = object("x");
    let mut core = started(Level::Quorum, Repair::Sync);
    core.on_reply(NOW, A, ReplicaReply::Nothing);
    core.on_reply(NOW, B, has(&x));
    assert_eq!(core.on_hedge(NOW), [read_repair(C, &x, true)], "a slow repair is hedged, too");
    assert_eq!(core.on_deadline(NOW), [fail(GetFailure::NotMended, 1, 2)]);
    assert_eq!(core.on_repair_ack(NOW, A, true), []);
    assert!(!core.is_finished());
    core.on_repair_ack(NOW, C, true);
    assert!(core.is_finished());
}

#[test]
fn async_repair_follows_the_response_and_off_skips_it() {
    let x = object("x");
    let mut core = started(Level::Quorum, Repair::Async);
    core.on_reply(NOW, A, ReplicaReply::Nothing);
    assert_eq!(core.on_reply(NOW, B, has(&x)), [answer(Some(&x), 2, 2, true), read_repair(A, &x, false)]);
    let mut core = started(Level::Quorum, Repair::Off);
    core.on_reply(NOW, A, ReplicaReply::Nothing);
    assert_eq!(core.on_reply(NOW, B, has(&x)), [answer(Some(&x), 2, 2, true)]);
}

#[test]
fn damaged_local_copy_falls_back_to_full_remote_reads() {
    let x = object("x");
    let mut core = started(Level::Quorum, Repair::Sync);
    assert_eq!(core.on_reply(NOW, A, failure(NoVote::Failed)), [ask(B, None), ask(C, None)]);
    assert_eq!(core.on_reply(NOW, B, has(&x)), []);
    assert_eq!(core.on_reply(NOW, C, has(&x)), [answer(Some(&x), 2, 2, false)]);
}

#[test]
fn non_owner_coordinator_queries_r_replicas_in_parallel() {
    let mut core =
        GetCore::new(ReadPlan { own: None, candidates: ids([2, 9, 1]), ..plan(Level::Quorum, Repair::Sync) }, None);
    assert_eq!(core.start(NOW), [ask(C, None), ask(B, None)], "only members are queried, in the given order");
    assert_eq!(
        core.on_reply(NOW, C, ReplicaReply::Same),
        [ask(A, None)],
        "a digest match without a digest must not count"
    );
}

#[test]
fn hedge_queries_another_replica_and_late_stale_reply_is_repaired() {
    let old = object("old");
    let new = overwrite(&old, 2, "new");
    let mut core = GetCore::new(plan(Level::Quorum, Repair::Sync), Some(Recorder::new(Mono(0))));
    core.start(NOW);
    core.on_reply(NOW, A, has(&new));
    assert_eq!(core.on_hedge(NOW), [ask(C, Some(&new))]);
    assert_eq!(core.on_hedge(NOW), [], "all replicas have been queried");
    assert_eq!(core.on_reply(NOW, C, ReplicaReply::Same), [answer(Some(&new), 2, 2, false)]);
    assert!(!core.is_finished());
    assert_eq!(core.on_reply(Mono(99), B, has(&old)), [read_repair(B, &new, false)]);
    core.on_repair_ack(NOW, B, true);
    assert!(core.is_finished());
    let describe = |id: StoreId| ReplicaDescription { node: id.to_string(), zone: String::new(), role: Role::Owner };
    let explain = core.recorder().unwrap().explain(describe);
    assert_eq!((explain.late, explain.repaired), (vec![B.to_string()], vec![B.to_string()]));
    assert_eq!(
        explain.replicas.iter().map(|r| (r.counted, r.hedged)).collect::<Vec<_>>(),
        [(true, false), (false, false), (true, true)]
    );
    assert_eq!(explain.replicas[0].dots, [new.siblings()[0].dot.to_string()]);
}

#[test]
fn newer_late_reply_repairs_the_other_replicas() {
    let old = object("old");
    let new = overwrite(&old, 2, "new");
    let mut core = started(Level::Quorum, Repair::Async);
    core.on_reply(NOW, A, has(&old));
    core.on_hedge(NOW);
    assert_eq!(core.on_reply(NOW, C, ReplicaReply::Same), [answer(Some(&old), 2, 2, false)]);
    assert_eq!(core.on_reply(NOW, B, has(&new)), [read_repair(A, &new, false), read_repair(C, &new, false)]);
}

#[test]
fn hedge_bypasses_a_slow_local_disk() {
    let x = object("x");
    let mut core = started(Level::Quorum, Repair::Sync);
    assert_eq!(core.on_hedge(NOW), [ask(B, None), ask(C, None)]);
    core.on_reply(NOW, B, has(&x));
    assert_eq!(core.on_reply(NOW, C, has(&x)), [answer(Some(&x), 2, 2, false)]);
    assert_eq!(core.on_reply(NOW, A, ReplicaReply::Nothing), [read_repair(A, &x, false)]);
}

#[test]
fn response_after_rpc_timeout_still_counts() {
    let x = object("x");
    let mut core = started(Level::Quorum, Repair::Sync);
    core.on_reply(NOW, A, has(&x));
    assert_eq!(core.on_reply(NOW, B, failure(NoVote::TimedOut)), [ask(C, Some(&x))]);
    assert_eq!(core.on_reply(NOW, B, ReplicaReply::Same), [answer(Some(&x), 2, 2, false)]);
}

#[test]
fn replica_with_newer_data_satisfies_blocking_repair() {
    // B's newer copy arrives while A is being repaired. It includes the result, and A and C get the rest later.
    let x = object("x");
    let y = overwrite(&Object::new(), 2, "y");
    let mut core = started(Level::Quorum, Repair::Sync);
    core.on_reply(NOW, A, ReplicaReply::Nothing);
    core.on_hedge(NOW);
    assert_eq!(core.on_reply(NOW, C, has(&x)), [read_repair(A, &x, true)]);
    let mut more = x.clone();
    more.merge(&y, &MergeRules::default());
    let actions = core.on_reply(NOW, B, has(&more));
    assert_eq!(actions, [answer(Some(&x), 3, 2, true), read_repair(A, &more, false), read_repair(C, &more, false)]);
    assert!(includes(&more, &x));
}

/// Starts a read in layout 1 (stores 0, 1, 2) while layout 2 (1, 2, 3) is live. Stores 0 and 1 are no quorum in layout
/// 2.
fn read_during_layout_change() -> GetCore {
    let hold = two_layouts(Level::Quorum);
    let votes = hold.in_layout(1).unwrap();
    let mut core = GetCore::new(ReadPlan { votes, hold, ..plan(Level::Quorum, Repair::Sync) }, None);
    assert_eq!(core.start(NOW), [ask(A, None)]);
    core
}

#[test]
fn read_during_layout_change_queries_shared_owners_instead_of_repairing() {
    let x = object("x");
    let mut core = read_during_layout_change();
    assert_eq!(core.on_reply(NOW, A, has(&x)), [ask(B, Some(&x)), ask(C, Some(&x))]);
    assert_eq!(core.on_reply(NOW, B, ReplicaReply::Same), [], "2 have voted; layout 2 has one of two");
    assert_eq!(core.on_reply(NOW, C, ReplicaReply::Same), [answer(Some(&x), 3, 2, false)]);
    assert!(core.is_finished());
}

#[test]
fn read_during_layout_change_needs_r_copies_in_each_layout() {
    let x = object("x");
    let d = StoreId::from_bits(3);
    let mut core = read_during_layout_change();
    core.on_reply(NOW, A, has(&x));
    assert_eq!(core.on_reply(NOW, B, ReplicaReply::Same), []);
    assert_eq!(
        core.on_reply(NOW, C, failure(NoVote::Failed)),
        [read_repair(d, &x, true)],
        "the new owner is repaired instead"
    );
    assert_eq!(core.on_repair_ack(NOW, d, false), [read_repair(C, &x, true)]);
    assert_eq!(core.on_repair_ack(NOW, C, true), [answer(Some(&x), 2, 2, false)]);

    // A slow replica is hedged, and a stale one is repaired.
    let mut core = read_during_layout_change();
    core.on_reply(NOW, A, has(&x));
    core.on_reply(NOW, B, ReplicaReply::Same);
    assert_eq!(core.on_hedge(NOW), [read_repair(d, &x, true)]);
    assert_eq!(core.on_repair_ack(NOW, d, true), [answer(Some(&x), 2, 2, false)]);
    let mut core = read_during_layout_change();
    core.on_reply(NOW, A, has(&x));
    core.on_reply(NOW, B, ReplicaReply::Same);
    assert_eq!(core.on_reply(NOW, C, ReplicaReply::Nothing), [read_repair(C, &x, true)]);
    assert_eq!(core.on_repair_ack(NOW, C, true), [answer(Some(&x), 3, 2, false)]);
}

#[test]
fn hints_are_merged_into_the_result_but_do_not_count() {
    let old = overwrite(&Object::new(), 1, "old");
    let new = overwrite(&Object::new(), 2, "hinted");
    let plan = ReadPlan { beside: Some(Arc::new(new.clone())), ..plan(Level::Two, Repair::Async) };
    let mut core = GetCore::new(plan, None);
    core.start(NOW);
    assert!(core.on_reply(NOW, A, has(&old)).iter().all(|action| !matches!(action, GetAction::Answer(_))));
    let actions = core.on_reply(NOW, B, ReplicaReply::Same);
    let mut both = old.clone();
    both.merge(&new, &MergeRules::default());
    let Some(GetAction::Answer(found)) = actions.first() else { panic!("{actions:?}") };
    assert_eq!((found.object.as_deref(), found.divergent), (Some(&both), true));
    let repaired = actions.iter().filter(|action| matches!(action, GetAction::Repair { awaited: false, .. })).count();
    assert_eq!(repaired, 2, "both owners are repaired");
    let mut nothing =
        GetCore::new(ReadPlan { beside: Some(Arc::new(Object::new())), ..self::plan(Level::One, Repair::Off) }, None);
    nothing.start(NOW);
    assert!(matches!(
        &nothing.on_reply(NOW, A, ReplicaReply::Nothing)[..],
        [GetAction::Answer(QuorumRead { object: None, .. })]
    ));
}

#[test]
fn fallback_response_counts_for_its_owner() {
    let votes = one_layout(Level::All, 3).with_fallbacks(&[(C, StoreId::from_bits(7))]);
    assert_eq!(votes.members(), ids([0, 1, 7]));
    let plan = ReadPlan { votes, candidates: ids([0, 1, 7]), ..plan(Level::All, Repair::Async) };
    let mut core = GetCore::new(plan, None);
    core.start(NOW);
    core.on_reply(NOW, A, ReplicaReply::Nothing);
    core.on_reply(NOW, B, ReplicaReply::Nothing);
    assert_eq!(core.on_reply(NOW, C, ReplicaReply::Nothing), []);
    let actions = core.on_reply(NOW, StoreId::from_bits(7), ReplicaReply::Nothing);
    assert!(matches!(&actions[..], [GetAction::Answer(QuorumRead { object: None, .. })]), "{actions:?}");
}

/// Starts a read at level `one` on three owners, with `seen` as the session floor.
fn with_floor(seen: &Object) -> GetCore {
    let floor = Some(ReadFloor { seen: seen.context().clone(), owners: ids([0, 1, 2]) });
    let plan = ReadPlan { floor, ..plan(Level::One, Repair::Async) };
    let mut core = GetCore::new(plan, Some(Recorder::new(NOW)));
    assert_eq!(core.start(NOW), [ask(A, None)]);
    core
}

#[test]
fn floor_met_by_r_responses_needs_no_extra_queries() {
    let old = object("old");
    let new = overwrite(&old, 2, "new");
    for seen in [Object::new(), old, new.clone()] {
        let mut core = with_floor(&seen);
        assert_eq!(core.on_reply(NOW, A, has(&new)), [answer(Some(&new), 1, 1, false)]);
        assert!(!core.is_widened());
    }
    // An empty floor is met by a missing key.
    assert_eq!(with_floor(&Object::new()).on_reply(NOW, A, ReplicaReply::Nothing), [answer(None, 1, 1, false)]);
}

#[test]
fn unmet_floor_queries_all_owners_until_one_meets_it() {
    let old = object("old");
    let new = overwrite(&old, 2, "new");
    let mut core = with_floor(&new);
    assert_eq!(core.on_reply(NOW, A, has(&old)), [ask(B, Some(&old)), ask(C, Some(&old))]);
    assert_eq!(core.on_reply(NOW, B, ReplicaReply::Same), [], "R is reached but the floor is not met");
    let actions = core.on_reply(NOW, C, has(&new));
    assert_eq!(actions, [answer(Some(&new), 3, 1, true), read_repair(A, &new, false), read_repair(B, &new, false)]);
    assert!(core.is_widened());
    let described = |_| ReplicaDescription { node: "n".into(), zone: "z".into(), role: Role::Owner };
    assert!(core.recorder().unwrap().explain(described).widened, "explain must report the widening");
}

#[test]
fn floor_can_be_met_by_merging_replicas() {
    let x = object("x");
    let y = overwrite(&Object::new(), 2, "y");
    let mut both = x.clone();
    both.merge(&y, &MergeRules::default());
    let mut core = with_floor(&both);
    core.on_reply(NOW, A, has(&x));
    assert_eq!(core.on_reply(NOW, C, has(&y))[0], answer(Some(&both), 2, 1, true));
}

#[test]
fn floor_missing_from_all_owners_does_not_block_the_read() {
    let mut core = with_floor(&object("collected"));
    assert_eq!(core.on_reply(NOW, A, ReplicaReply::Nothing), [ask(B, None), ask(C, None)]);
    assert_eq!(core.on_reply(NOW, B, ReplicaReply::Nothing), []);
    assert_eq!(core.on_reply(NOW, C, ReplicaReply::Nothing), [answer(None, 3, 1, false)]);
    // The same applies if the key still has another value.
    let x = overwrite(&Object::new(), 2, "x");
    let mut core = with_floor(&object("collected"));
    core.on_reply(NOW, A, has(&x));
    core.on_reply(NOW, B, ReplicaReply::Same);
    assert_eq!(core.on_reply(NOW, C, ReplicaReply::Same), [answer(Some(&x), 3, 1, false)]);
}

#[test]
fn unmet_floor_fails_if_any_owner_does_not_respond() {
    let old = object("old");
    let new = overwrite(&old, 2, "new");
    for reason in [NoVote::Failed, NoVote::Refused, NoVote::Syncing, NoVote::Unreachable, NoVote::TimedOut] {
        let mut core = with_floor(&new);
        core.on_reply(NOW, A, has(&old));
        assert_eq!(core.on_reply(NOW, B, failure(reason)), []);
        let mut late = core.clone();
        assert_eq!(core.on_reply(NOW, C, ReplicaReply::Same), [fail(GetFailure::SessionUnmet, 2, 1)]);
        assert_eq!(late.on_deadline(NOW), [fail(GetFailure::SessionUnmet, 1, 1)], "C has not responded");
    }
}

#[test]
fn unmet_floor_also_queries_owners_replaced_by_fallbacks() {
    // A fallback counts for C, but C itself is queried when the floor is not met.
    let votes = one_layout(Level::Two, 3).with_fallbacks(&[(C, StoreId::from_bits(7))]);
    let new = object("new");
    let floor = Some(ReadFloor { seen: new.context().clone(), owners: ids([0, 1, 2]) });
    let own = ReadPlan { votes, candidates: ids([0, 7, 1]), floor, ..plan(Level::Two, Repair::Off) };
    let mut core = GetCore::new(own, None);
    core.start(NOW);
    assert_eq!(core.on_reply(NOW, A, ReplicaReply::Nothing), [ask(StoreId::from_bits(7), None)]);
    assert_eq!(core.on_reply(NOW, StoreId::from_bits(7), ReplicaReply::Nothing), [ask(B, None), ask(C, None)]);
    assert_eq!(core.on_reply(NOW, B, ReplicaReply::Nothing), [], "one owner has not responded");
    assert_eq!(core.on_reply(NOW, C, has(&new)), [answer(Some(&new), 3, 2, true)]);
}
