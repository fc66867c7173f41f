use proptest::prelude::*;

use super::*;
use crate::protocol::ring::changes::chain::tests::{changed, founded, members, store};
use crate::protocol::ring::changes::operations::progress::{LayoutChangeStage, stage, steps};
use crate::protocol::ring::changes::operations::report::PartitionMoves;
use crate::protocol::ring::settings::buckets::set;
use crate::protocol::ring::{BucketSettings, Chain, ChainError, Tracker, Trackers};
use crate::protocol::types::Bucket;

/// Mutable planning inputs of one node.
struct Fixture {
    chain: Chain,
    trackers: Trackers,
    me: u128,
    down: Vec<u128>,
    ahead: Vec<(u128, u64)>,
    silent: Vec<u128>,
    candidates: Vec<Member>,
    sized: bool,
}

fn fixture_of(numbers: &[u128]) -> Fixture {
    let chain = founded(numbers);
    let down = Vec::new();
    let ahead = Vec::new();
    let trackers = Trackers::default();
    let me = numbers[0];
    Fixture { chain, trackers, me, down, ahead, silent: Vec::new(), candidates: Vec::new(), sized: true }
}

impl Fixture {
    fn view(&self) -> ChainView<'_> {
        ChainView { chain: &self.chain, trackers: &self.trackers, me: store(self.me) }
    }

    fn with_inputs<T>(&self, operation: impl FnOnce(ChainView<'_>, &PlanInputs<'_>) -> T) -> T {
        let down: BTreeSet<StoreId> = self.down.iter().map(|number| store(*number)).collect();
        let has_reported = |store_id: StoreId| {
            self.ahead.iter().find(|(number, _)| store(*number) == store_id).map_or(1, |(_, version)| *version)
        };
        let up = |store_id: StoreId| !down.contains(&store_id);
        let bytes = |_| self.sized.then_some(1000);
        let silent = self.silent.iter().map(|number| store(*number)).collect();
        let candidates = &self.candidates[..];
        let unsynced = &BTreeSet::new();
        let facts = PlanInputs { candidates, up: &up, knows: &has_reported, bytes: &bytes, unsynced, silent: &silent };
        operation(self.view(), &facts)
    }

    fn plan(&self, changes: &Changes) -> Result<Plan, PlanError> {
        self.with_inputs(|view, facts| plan(view, facts, changes))
    }

    fn assert_rejected(&self, changes: &Changes, reason: &str) {
        let text = self.plan(changes).expect_err(reason).to_string();
        assert!(text.contains(reason), "{text:?} does not say {reason:?}");
    }

    /// Plans `changes` and appends the layout, leaving the change in progress.
    fn begin(&mut self, changes: &Changes) {
        let next = self.plan(changes).unwrap().next;
        self.chain.push(next).unwrap();
    }

    fn set_tracker(&mut self, number: u128, tracker: Tracker) {
        self.trackers.set_own(store(number), &tracker);
    }
}

fn names(numbers: &[u128]) -> Vec<String> {
    numbers.iter().map(|number| format!("n{number}")).collect()
}

fn adds(numbers: &[u128]) -> Changes {
    Changes { add: names(numbers), ..Changes::default() }
}

fn removes(numbers: &[u128]) -> Changes {
    Changes { remove: names(numbers), ..Changes::default() }
}

fn leaves(numbers: &[u128]) -> Changes {
    Changes { leave: names(numbers), ..Changes::default() }
}

fn sets_weight(name: &str, weight: u32) -> Changes {
    Changes { weights: [(name.to_owned(), weight)].into(), ..Changes::default() }
}

fn abort() -> Changes {
    Changes { abort: true, ..Changes::default() }
}

fn changes_of(plan: &Plan) -> Vec<(String, MemberTransition)> {
    let rows = plan.report.members.iter();
    rows.flat_map(|row| row.changes.iter().map(|change| (row.member.name.clone(), change.clone()))).collect()
}

#[test]
fn several_changes_are_one_layout() {
    let mut fixture = fixture_of(&[1, 2, 3, 4, 5]);
    fixture.candidates = members(&[6, 7]);
    fixture.down = vec![3];
    let labels = Labels { zone: Some("b".into()), region: None };
    let all = Changes {
        add: names(&[6]),
        leave: names(&[2]),
        replace: vec![Replace { old: "n3".into(), new: "n7".into() }],
        weights: [("n1".to_owned(), 3), ("n6".to_owned(), 2)].into(),
        labels: [("n4".to_owned(), labels)].into(),
        ..Changes::default()
    };
    let plan = fixture.plan(&all).unwrap();
    assert_eq!((plan.kind, plan.next.version()), (SuccessorKind::Change, 2));
    let expected = [
        ("n1", MemberTransition::Weight { from: 1, to: 3 }),
        ("n2", MemberTransition::Leaves),
        ("n3", MemberTransition::ReplacedBy("n7".into())),
        ("n4", MemberTransition::Zone { from: String::new(), to: "b".into() }),
        ("n6", MemberTransition::Joins),
        ("n7", MemberTransition::Replaces("n3".into())),
    ];
    assert_eq!(changes_of(&plan), expected.map(|(name, change)| (name.to_owned(), change)));
    let row_for = |name: &str| plan.report.members.iter().find(|row| row.member.name == name).unwrap();
    assert_eq!((row_for("n2").after, row_for("n2").gains, row_for("n3").after), (0, 0, 0));
    assert_eq!(
        (row_for("n6").before, row_for("n6").after, row_for("n6").gains),
        (0, row_for("n6").after, row_for("n6").after)
    );
    assert_eq!(row_for("n6").member.weight, 2);
    let moved: usize = plan.report.moved.iter().map(|moved| moved.partitions).sum();
    let copied: usize = plan.report.copied;
    assert_eq!((moved, plan.report.bytes), (copied, Some(1000 * copied as u64)));
    assert_eq!(plan.risks, Risks::default());
    let zones: Vec<_> = plan.report.zones.iter().map(|zone| (zone.zone.as_str(), zone.members)).collect();
    assert_eq!(zones, [("", 4), ("b", 1)]);
    assert_eq!(plan.report.zones.iter().map(|zone| zone.after).sum::<usize>(), 4 * 3, "every replica is in a zone");
    fixture.sized = false;
    assert_eq!(fixture.plan(&all).unwrap().report.bytes, None, "an unknown size is not reported as zero");
}

#[test]
fn invalid_requests_give_actionable_errors() {
    let mut fixture = fixture_of(&[1, 2, 3, 4]);
    fixture.candidates = [members(&[5, 6]), members(&[6, 104])].concat();
    fixture.down = vec![4];
    fixture.assert_rejected(&Changes::default(), "nothing would change");
    fixture.assert_rejected(&removes(&[44]), "no member is called \"n44\": did you mean n4?");
    fixture.assert_rejected(&adds(&[7]), "no node waiting to join is called \"n7\": did you mean n5?");
    fixture.assert_rejected(&adds(&[6]), "2 nodes are called \"n6\"");
    fixture.assert_rejected(&adds(&[4]), "a member is already called n4");
    fixture
        .assert_rejected(&adds(&[2]), "n2 is already a member; if it was meant to replace a dead member, remove that");
    fixture.assert_rejected(&removes(&[3]), "n3 is up");
    fixture.assert_rejected(&removes(&[1]), "n1 is up");
    fixture.assert_rejected(&leaves(&[4]), "n4 cannot leave while it is down");
    fixture.assert_rejected(&leaves(&[3, 3]), "n3 is named twice");
    fixture.assert_rejected(&Changes { leave: names(&[4]), ..removes(&[4]) }, "n4 is named twice");
    fixture.assert_rejected(&Changes { leave: names(&[3]), ..sets_weight("n3", 2) }, "n3 is named twice");
    fixture.assert_rejected(&sets_weight("n3", 0), "n3: the weight must be at least 1");
    fixture.assert_rejected(&sets_weight("n3", 1), "nothing would change");
    fixture.assert_rejected(
        &Changes { weights: sets_weight("n5", 0).weights, ..adds(&[5]) },
        "n5: the weight must be at least 1",
    );
    fixture.assert_rejected(&abort(), "layout 1 is complete");
    fixture.down.clear();
    fixture.assert_rejected(&leaves(&[1, 2, 3, 4]), "at least one must stay");
    fixture.down = vec![4];
    let by_id = fixture.chain.newest().members().iter().find(|member| member.name == "n4").unwrap().node.to_string();
    let plan = fixture.plan(&Changes { remove: vec![by_id], ..Changes::default() }).unwrap();
    assert_eq!(changes_of(&plan), [("n4".to_owned(), MemberTransition::Removed)]);
}

#[test]
fn wiped_node_gets_its_old_partitions() {
    let mut fixture = fixture_of(&[1, 2, 3]);
    fixture.candidates = members(&[103]);
    fixture.down = vec![3];
    let replace = Replace { old: "n3".into(), new: "n3".into() };
    let plan = fixture.plan(&Changes { replace: vec![replace], ..Changes::default() }).unwrap();
    let expected = [MemberTransition::ReplacedBy("n3".into()), MemberTransition::Replaces("n3".into())];
    assert_eq!(changes_of(&plan), expected.map(|change| ("n3".to_owned(), change)));
    assert_eq!(plan.next.partitions_of(store(103)), fixture.chain.newest().partitions_of(store(3)));
    let [PartitionMoves { from: Some(from), to, partitions: 4 }] = plan.report.moved[..] else {
        panic!("{:?}", plan.report)
    };
    assert_eq!((from, to), (store(3), store(103)));
}

#[test]
fn unavailability_needs_force_and_data_loss_needs_consent() {
    let mut fixture = fixture_of(&[1, 2, 3, 4]);
    fixture.candidates = members(&[5]);
    fixture.down = vec![3, 4];
    let all = Consent { force: true, accept_data_loss: true };
    let force = Consent { force: true, ..Consent::default() };
    let grown = fixture.plan(&adds(&[5])).unwrap();
    assert!(matches!(grown.risks.allow(Consent::default()), Err(PlanError::TooThin(_))), "{:?}", grown.risks);
    assert_eq!(grown.risks.allow(force), Ok(()));
    let without = fixture.plan(&removes(&[3, 4])).unwrap();
    assert!(matches!(without.risks.allow(force), Err(PlanError::MayLose(_))), "both may be a write's majority");
    assert_eq!(without.risks.allow(all), Ok(()));
    fixture.down = vec![4];
    assert_eq!(fixture.plan(&removes(&[4])).unwrap().risks, Risks::default(), "one of three is no majority");
}

#[test]
fn last_region_of_a_bucket_cannot_leave() {
    let mut fixture = fixture_of(&[1, 2, 3, 4, 5, 6]);
    fixture.me = 4;
    let us = Labels { region: Some("us".into()), zone: None };
    let moved = names(&[4, 5, 6]).into_iter().map(|name| (name, us.clone())).collect();
    fixture.begin(&Changes { labels: moved, ..Changes::default() });
    fixture.chain.drop_before(2);
    let orders = Bucket::new("orders").unwrap();
    let n_in_region = vec![("us".to_owned(), 0)];
    let wanted = BucketSettings { n: 3, n_in_region, ..BucketSettings::default() };
    fixture.chain.push(set(fixture.chain.newest(), &orders, &wanted).unwrap().unwrap()).unwrap();
    fixture.chain.drop_before(3);
    let first = "the data in orders would be lost, because no remaining region has a replica; add one first, for example \
     with `quorate bucket set orders regions.us=3`";
    fixture.assert_rejected(&leaves(&[1, 2, 3]), first);
    assert_eq!(fixture.plan(&leaves(&[1, 2])).unwrap().risks, Risks::default(), "one is left there");
    fixture.down = vec![1, 2, 3];
    fixture.assert_rejected(&removes(&[1, 2, 3]), first);
    // When the bucket cannot be reconfigured first, the plan is allowed and reports the risk.
    let names_it =
        |plan: &Plan| plan.risks.thin.iter().any(|short| short.n == 0 && short.bucket.as_ref() == Some(&orders));
    let forced = fixture.with_inputs(|view, facts| force(view, facts, &names(&[1, 2, 3]))).unwrap();
    assert!(names_it(&forced), "{:?}", forced.risks);
    fixture.begin(&sets_weight("n4", 2));
    let skip = fixture.plan(&removes(&[1, 2, 3])).unwrap();
    assert!(skip.kind == SuccessorKind::Skip && names_it(&skip), "{:?}", skip.risks);
    let text = skip.risks.thin.iter().find(|short| short.n == 0).unwrap().to_string();
    assert!(text.contains("no region holds bucket orders"), "{text}");
}

#[test]
fn only_abort_and_remove_are_allowed_during_a_change() {
    let mut fixture = fixture_of(&[1, 2, 3]);
    fixture.candidates = members(&[4, 5]);
    fixture.begin(&adds(&[4]));
    fixture.assert_rejected(&adds(&[5]), "layout 2 is not complete yet");
    fixture.assert_rejected(&sets_weight("n2", 2), "layout 2 is not complete yet");
    fixture.assert_rejected(&leaves(&[2]), "layout 2 is not complete yet");
    fixture.assert_rejected(&Changes { leave: names(&[2]), ..abort() }, "can only be combined with removing members");
    let reverted = fixture.plan(&abort()).unwrap();
    assert_eq!(
        (reverted.kind, reverted.next.members().len()),
        (SuccessorKind::Abort, 4),
        "the live joiner stays a member"
    );
    let mut aborted = fixture.chain.clone();
    aborted.push(reverted.next).unwrap();
    aborted.drop_before(3);
    let in_progress = std::mem::replace(&mut fixture.chain, aborted);
    let again = fixture.plan(&Changes { rebalance: true, ..Changes::default() }).unwrap();
    assert!(!again.next.partitions_of(store(4)).is_empty(), "a rebalance gives the joiner partitions");
    fixture.chain = in_progress;
    fixture.down = vec![4];
    let reverted = fixture.plan(&abort()).unwrap();
    assert_eq!(
        (reverted.kind, reverted.next.members().len()),
        (SuccessorKind::Abort, 3),
        "a dead joiner would hold it up"
    );
    assert_eq!(reverted.risks, Risks::default());
    let skip = fixture.plan(&removes(&[4])).unwrap();
    assert_eq!(
        (skip.kind, changes_of(&skip)),
        (SuccessorKind::Skip, vec![("n4".to_owned(), MemberTransition::Removed)])
    );
    fixture.down = vec![2];
    let reverted = fixture.plan(&Changes { remove: names(&[2]), ..abort() }).unwrap();
    assert_eq!(reverted.next.members().len(), 3);
    let still_down = fixture.plan(&abort()).unwrap();
    assert!(still_down.next.has_store(store(2)), "an existing member is only removed on request");
}

#[test]
fn removing_joiners_risks_data_only_after_sync_ack() {
    // n4 and n5 join and die before this node's `sync_ack`, so n1 to n3 still have all data.
    let mut fixture = fixture_of(&[1, 2, 3]);
    fixture.candidates = members(&[4, 5]);
    fixture.begin(&adds(&[4, 5]));
    fixture.down = vec![4, 5];
    assert_eq!(fixture.plan(&removes(&[4, 5])).unwrap().risks.loses, []);
    fixture.set_tracker(1, Tracker { ack: 2, synced: [2].into(), sync_ack: 2 });
    let loses = fixture.plan(&removes(&[4, 5])).unwrap().risks.loses;
    assert!(loses.iter().all(|short| short.version == 2) && !loses.is_empty(), "{loses:?}");
}

#[test]
fn change_progress_is_derived_from_history_and_trackers() {
    let mut fixture = fixture_of(&[1, 2, 3, 4]);
    let first = fixture.chain.newest().hash();
    assert_eq!(stage(fixture.view(), 1, Some(first)), LayoutChangeStage::Done);
    assert_eq!(stage(fixture.view(), 2, None), LayoutChangeStage::Unheard);
    fixture.begin(&leaves(&[4]));
    let hash = fixture.chain.newest().hash();
    assert_eq!(stage(fixture.view(), 2, Some(first)), LayoutChangeStage::Lost, "another one was decided");
    assert_eq!((stage(fixture.view(), 2, Some(hash)), steps(fixture.view())), (LayoutChangeStage::Running, (0, 12)));
    fixture.set_tracker(2, Tracker { ack: 2, synced: [2].into(), sync_ack: 1 });
    assert_eq!(steps(fixture.view()), (2, 12));
    for number in 1..=4 {
        fixture.set_tracker(number, Tracker { ack: 2, synced: [2].into(), sync_ack: 2 });
    }
    assert_eq!(steps(fixture.view()), (12, 12));
    assert_eq!(stage(fixture.view(), 2, Some(hash)), LayoutChangeStage::Running, "n4 is still a member");
    let without = change::follow_up(&fixture.chain).unwrap().unwrap();
    fixture.chain.push(without).unwrap();
    assert_eq!(stage(fixture.view(), 2, Some(hash)), LayoutChangeStage::Running, "a follow-up supersedes nothing");
    fixture.chain.drop_before(2);
    assert_eq!(
        stage(fixture.view(), 2, Some(hash)),
        LayoutChangeStage::Running,
        "the layout that removes n4 is not complete yet"
    );
    assert_eq!(stage(fixture.view(), 3, None), LayoutChangeStage::Running);
    let before = fixture.chain.clone();
    fixture.chain.drop_before(3);
    assert_eq!(
        (stage(fixture.view(), 2, Some(hash)), stage(fixture.view(), 3, None)),
        (LayoutChangeStage::Done, LayoutChangeStage::Done)
    );
    fixture.chain = before;
    fixture.down = vec![3];
    fixture.begin(&removes(&[3]));
    assert_eq!(stage(fixture.view(), 3, None), LayoutChangeStage::Superseded(4));
}

#[test]
fn outcome_of_a_dropped_layout_is_reported_as_forgotten() {
    let mut fixture = fixture_of(&[1, 2, 3]);
    for n in [2, 1, 2, 1, 2, 1, 2] {
        let next = changed(&fixture.chain, |spec| spec.default_bucket.n = n);
        fixture.chain.push(next).unwrap();
    }
    fixture.chain.drop_before(8);
    assert_eq!(fixture.chain.layouts().len(), 2);
    assert_eq!(stage(fixture.view(), 5, None), LayoutChangeStage::Forgotten, "another layout 5 may have been decided");
    assert_eq!(
        stage(fixture.view(), 7, None),
        LayoutChangeStage::Forgotten,
        "layout 8 may have come before it was complete"
    );
    assert_eq!(
        (stage(fixture.view(), 8, None), stage(fixture.view(), 9, None)),
        (LayoutChangeStage::Done, LayoutChangeStage::Unheard)
    );
}

#[test]
fn join_is_done_once_the_new_member_votes() {
    let mut fixture = fixture_of(&[1, 2, 3]);
    fixture.candidates = members(&[4]);
    fixture.begin(&adds(&[4]));
    fixture.chain.drop_before(2);
    assert_eq!(stage(fixture.view(), 2, None), LayoutChangeStage::Running, "the new member is not a voter yet");
    fixture.chain.push(change::follow_up(&fixture.chain).unwrap().unwrap()).unwrap();
    assert_eq!((stage(fixture.view(), 2, None), fixture.chain.voters().len()), (LayoutChangeStage::Running, 4));
    fixture.chain.drop_before(3);
    assert_eq!(stage(fixture.view(), 2, None), LayoutChangeStage::Done);
    let mut other = changed(&fixture.chain, |spec| spec.default_bucket.n = 2);
    fixture.chain.push(other.clone()).unwrap();
    assert_eq!(
        stage(fixture.view(), 3, None),
        LayoutChangeStage::Done,
        "a later operator change is a separate operation"
    );
    other = changed(&fixture.chain, |spec| spec.default_bucket.n = 1);
    assert!(!change::is_follow_up(fixture.chain.newest(), &other));
}

#[test]
fn force_needs_a_lost_majority_and_an_up_to_date_survivor() {
    let mut fixture = fixture_of(&[1, 2, 3, 4, 5]);
    fixture.down = vec![3, 4, 5];
    let force = |fixture: &Fixture, gone: &[u128]| fixture.with_inputs(|view, facts| force(view, facts, &names(gone)));
    assert!(
        matches!(force(&fixture, &[3, 4]), Err(PlanError::Unheard { name }) if name == "n5"),
        "all have to be named"
    );
    fixture.down = vec![3, 4];
    assert!(matches!(force(&fixture, &[3, 4]), Err(PlanError::MajorityLives { left: 3, deciders: 5 })));
    fixture.silent = vec![2];
    assert_eq!(
        force(&fixture, &[3, 4]).unwrap().next.members().len(),
        3,
        "a member that cannot vote is not counted, but stays"
    );
    fixture.silent.clear();
    fixture.down = vec![3, 4, 5];
    assert!(matches!(force(&fixture, &[2, 3, 4]), Err(PlanError::Up { .. })));
    let plan = force(&fixture, &[3, 4, 5]).unwrap();
    assert!(matches!(plan.risks.allow_force(Consent { force: true, ..Consent::default() }), Err(PlanError::Forced(_))));
    assert_eq!(plan.risks.allow_force(Consent { accept_data_loss: true, ..Consent::default() }), Ok(()));
    assert_eq!(plan.next.members().len(), 2);
    // The same command at another node makes the same layout.
    fixture.me = 2;
    assert_eq!(force(&fixture, &[5, 4, 3]).unwrap().next, plan.next);
    fixture.ahead = vec![(1, 2)];
    assert!(matches!(force(&fixture, &[3, 4, 5]), Err(PlanError::Ahead { version: 2, newest: 1, .. })));
    fixture.ahead.clear();
    // Unlisted members must be up. A different command yields a different layout, which is detected as a fork.
    fixture.down = vec![1, 3, 4, 5];
    assert!(matches!(force(&fixture, &[3, 4, 5]), Err(PlanError::Unheard { .. })));
    let other = force(&fixture, &[1, 3, 4, 5]).unwrap().next;
    let mut one = fixture.chain.clone();
    let mut two = fixture.chain.clone();
    one.push(plan.next).unwrap();
    two.push(other).unwrap();
    assert_eq!(one.merge(&two), Err(ChainError::Fork { version: 2 }));
    assert_eq!(one.voters().len(), 2, "the survivors are the new voters");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn every_plan_is_a_successor_and_its_report_adds_up(
        old in proptest::collection::btree_set(1u128..9, 2..7),
        joins in proptest::collection::btree_set(9u128..13, 0..3),
        gone in proptest::collection::btree_set(1u128..9, 0..3),
        leave in proptest::collection::btree_set(1u128..9, 0..2),
        weight in proptest::option::of((1u128..9, 1u32..5)),
    ) {
        let old: Vec<u128> = old.into_iter().collect();
        let mut fixture = fixture_of(&old);
        let both = |set: BTreeSet<u128>, without: &[u128]| -> Vec<u128> {
            set.into_iter().filter(|n| old.contains(n) && *n != old[0] && !without.contains(n)).collect()
        };
        let gone = both(gone, &[]);
        let leave = both(leave, &gone);
        let joins: Vec<u128> = joins.into_iter().collect();
        fixture.candidates = members(&joins);
        fixture.down = gone.clone();
        let heavy = weight.filter(|(n, _)| old.contains(n) && !gone.contains(n) && !leave.contains(n));
        let changes = Changes {
            add: names(&joins),
            remove: names(&gone),
            leave: names(&leave),
            weights: heavy.into_iter().map(|(n, weight)| (format!("n{n}"), weight)).collect(),
            ..Changes::default()
        };
        let Ok(plan) = fixture.plan(&changes) else {
            prop_assert!(heavy.is_none_or(|(_, weight)| weight == 1) && joins.len() + gone.len() + leave.len() == 0);
            return Ok(());
        };
        prop_assert_eq!(change::classify_successor(&fixture.chain, true, &plan.next), Ok(plan.kind));
        let report = &plan.report;
        let (before, after): (usize, usize) =
            report.members.iter().fold((0, 0), |(b, a), row| (b + row.before, a + row.after));
        let replicas = |count: usize| 4 * count.min(3);
        prop_assert_eq!(before, replicas(old.len()));
        prop_assert_eq!(after, replicas(old.len() + joins.len() - gone.len() - leave.len()));
        prop_assert_eq!(report.members.iter().map(|row| row.gains).sum::<usize>(), report.copied);
        prop_assert_eq!(report.moved.iter().map(|moved| moved.partitions).sum::<usize>(), report.copied);
        if let Some(min) = report.least_copied {
            prop_assert_eq!(report.after.unwrap().moves, report.copied, "the count matches the placement report");
            prop_assert!(min <= report.copied);
        }
        for row in &report.members {
            prop_assert!(row.gains <= row.after && row.before + row.gains >= row.after);
        }
        for name in gone.iter().chain(&leave) {
            let row = report.members.iter().find(|row| row.member.name == format!("n{name}")).unwrap();
            prop_assert_eq!(row.after, 0);
            prop_assert!(!row.changes.is_empty());
        }
    }
}
