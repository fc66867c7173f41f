//! Checks I-LINEAR for one key: some order explains everything that clients see, outcomes are honest, and versions rise.
//!
//! The protocol's code is private and asynchronous, so these files restate its rules; only `merge` calls real code. Each
//! test explores one [`Scenario`] completely. In all of them, any message may be lost, repeated or arbitrarily late,
//! repair may deliver any proposal to any owner, and a proposer may pause or give up between any two steps.

mod background;
mod bug;
mod history;
mod merge;
mod proposer;
mod reader;
mod register;
mod scenario;
mod state;

use self::bug::Bug;
use self::history::Op::{self, Append, AppendOnce, Create, Delete, Read, Renew};
use self::scenario::{Change, Requests, Scenario};
use crate::explore::{assert_finds_bug, assert_safe, quick_or_full};

/// Returns a scenario without faults or reads. Each batch is a proposer, its requests and its number of rounds.
fn scenario(prepares: u8, batches: &[(usize, &'static [Op], u8)]) -> Scenario {
    Scenario {
        bug: Bug::None,
        exists: true,
        batches: batches.iter().map(|&(proposer, ops, max_rounds)| Requests { proposer, ops, max_rounds }).collect(),
        prepares,
        reads: 0,
        readers: &[0, 1, 2, 3],
        crashes: 0,
        loses_data: None,
        change: Change::None,
        collects: false,
        expires: false,
        history_capacity: 8,
    }
}

impl Scenario {
    /// Asserts that the scenario is safe, and that it is not with any of the bugs. A full run checks the bounds that
    /// `enlarge` sets.
    fn check(&self, name: &str, enlarge: impl FnOnce(&mut Self), bugs: &[Bug]) {
        let mut larger = self.clone();
        enlarge(&mut larger);
        assert_safe(name, quick_or_full(self, &larger));
        for &bug in bugs {
            assert_finds_bug(&format!("{name}, {bug:?}"), &Self { bug, ..self.clone() });
        }
    }
}

fn add_crash(scenario: &mut Scenario) {
    scenario.crashes += 1;
}

fn add_read(scenario: &mut Scenario) {
    scenario.reads += 1;
}

#[test]
fn rival_proposers_agree() {
    let rivals = Scenario { exists: false, ..scenario(3, &[(0, &[Create(1)], 2), (1, &[Append(2)], 2)]) };
    let bugs = [Bug::VoteIgnoresRank, Bug::ProposalRanksByTimestamp, Bug::PrepareIgnoresReplies];
    rivals.check("voting", add_read, &bugs);
    let three = scenario(2, &[(0, &[Append(1)], 1), (1, &[Renew(2)], 1), (2, &[Read], 1)]);
    three.check("three proposers", add_read, &[Bug::RejectionSkipsVotes, Bug::DefeatMeansNotApplied]);
}

#[test]
fn reads_return_only_chosen_values() {
    let writes = Scenario { reads: 2, ..scenario(1, &[(0, &[Append(1)], 1), (1, &[Renew(2)], 1)]) };
    writes.check("reads", add_crash, &[Bug::ReadSkipsVotes, Bug::ReadIgnoresPromise]);
}

#[test]
fn restarted_proposer_uses_a_new_ballot() {
    let restart = Scenario { crashes: 1, reads: 1, ..scenario(2, &[(0, &[Append(1)], 1), (0, &[Append(2)], 1)]) };
    restart.check("restart", add_read, &[Bug::NewActorResumesBallot]);
    Scenario { exists: false, ..restart }.check("restart, new key", add_read, &[Bug::NewKeySkipsPrepare]);
}

#[test]
fn promise_blocks_lower_ballots_across_a_crash() {
    let rivals = Scenario { crashes: 1, ..scenario(2, &[(0, &[Append(1)], 2), (1, &[Append(2)], 1)]) };
    rivals.check("crash", add_read, &[Bug::CrashLosesPromise, Bug::AcceptSkipsRecheck]);
}

#[test]
fn retried_batch_applies_once() {
    let batches = scenario(2, &[(0, &[Append(1)], 1), (0, &[Append(2), Read], 2), (1, &[Renew(3), Append(4)], 1)]);
    batches.check("batches", add_crash, &[Bug::RetryIgnoresHistory, Bug::HistoryOmitsAttemptId]);
    Scenario { history_capacity: 1, ..batches }.check("eviction", add_read, &[Bug::RetryIgnoresEviction]);
}

#[test]
fn request_with_an_idempotency_key_applies_once() {
    let copies = scenario(2, &[(0, &[AppendOnce(1)], 2), (1, &[Append(2), AppendOnce(1)], 1)]);
    let copies = Scenario { reads: 1, history_capacity: 1, ..copies };
    copies.check("idempotency", add_crash, &[Bug::ForgetsIdempotencyKeys]);
}

#[test]
fn owner_that_lost_its_data_recovers_before_it_votes() {
    let rivals = Scenario { reads: 1, ..scenario(1, &[(0, &[Append(1)], 1), (1, &[Append(2)], 1)]) };
    for (node, bugs) in [(0, &[][..]), (1, &[]), (2, &[Bug::UnsyncedOwnerVotes])] {
        Scenario { loses_data: Some(node), ..rivals.clone() }.check(&format!("data loss on {node}"), add_crash, bugs);
    }
    let write = Scenario { loses_data: Some(1), reads: 2, crashes: 1, ..scenario(0, &[(0, &[Append(1)], 1)]) };
    write.check("data loss, reads", add_read, &[Bug::RecoverySkipsReads]);
}

/// Recovery copies from the proposer, which stores its sibling before it counts a vote. Only reads need the barrier.
#[test]
fn rounds_are_safe_without_the_recovery_barrier() {
    let rivals =
        Scenario { crashes: quick_or_full(0, 1), ..scenario(2, &[(0, &[Append(1)], 2), (1, &[Append(2)], 1)]) };
    for node in 0..3 {
        let unguarded = Scenario { bug: Bug::RecoverySkipsRounds, loses_data: Some(node), ..rivals.clone() };
        assert_safe(&format!("data loss on {node}, no barrier"), &unguarded);
    }
}

#[test]
fn rounds_count_in_every_live_layout() {
    let rivals = Scenario { change: Change::Move, ..scenario(1, &[(0, &[Append(1)], 1), (2, &[Append(2)], 1)]) };
    let bugs = [Bug::IgnoresOldLayout, Bug::IgnoresNewLayout, Bug::VotesOutlastLayouts];
    rivals.check("move", add_read, &bugs);
    Scenario { change: Change::Replace, ..rivals }.check("replace", add_read, &[Bug::VotesForOutdatedSender]);
}

#[test]
fn reads_count_in_every_live_layout() {
    let write = Scenario { change: Change::Move, reads: 2, ..scenario(0, &[(0, &[Append(1)], 1)]) };
    write.check("move, reads", add_crash, &[Bug::ReadCountsOneLayout]);
    let create = Scenario { change: Change::Move, reads: 1, exists: false, ..scenario(1, &[(2, &[Append(1)], 1)]) };
    create.check("move, new key", add_read, &[Bug::ReadsSupersededLayout]);
}

#[test]
fn gc_collects_only_a_chosen_delete() {
    let rivals = scenario(1, &[(0, &[Delete], 1), (1, &[Append(1)], 1)]);
    let rivals = Scenario { collects: true, reads: 1, readers: &[2], ..rivals };
    rivals.check("GC", add_read, &[Bug::VersionOmitsEpoch]);
    // One read sees the collected delete, and a second sees a proposal that ignores it.
    assert_finds_bug("GC, CollectsPromises", &Scenario { bug: Bug::CollectsPromises, reads: 2, ..rivals });
    let delete = Scenario { collects: true, reads: 1, loses_data: Some(1), ..scenario(0, &[(0, &[Delete], 1)]) };
    delete.check("GC, data loss", add_read, &[Bug::SealAcceptsLateMessages]);
}

#[test]
fn ballots_and_retries_outlast_gc() {
    let resumed = scenario(1, &[(0, &[Delete], 1), (0, &[Append(1)], 1), (1, &[Append(2)], 1)]);
    Scenario { collects: true, ..resumed }.check("GC, ballots", add_crash, &[Bug::DropKeepsWatermark]);
    let retried = scenario(2, &[(0, &[Append(1)], 2), (1, &[Read, Delete], 1)]);
    Scenario { collects: true, ..retried }.check("GC, retries", add_crash, &[Bug::RetryIgnoresEpoch]);
}

/// A node that recovers a record between seal and drop has neither the delete nor the watermark. The model lets
/// its clock be slower than the GC grace period.
#[test]
fn slow_node_that_recovers_during_gc_uses_no_collected_ballot() {
    let resumed = scenario(0, &[(0, &[Delete], 1), (0, &[Append(1)], 1), (1, &[Append(2)], 1)]);
    assert_safe("GC, ballots, data loss", &Scenario { collects: true, loses_data: Some(1), ..resumed });
}

#[test]
fn expired_lock_stays_expired() {
    let rivals = Scenario { expires: true, reads: 1, ..scenario(1, &[(0, &[Renew(1)], 1), (1, &[Create(2)], 1)]) };
    rivals.check("expiry", add_crash, &[Bug::ReadHidesExpired]);
    let read = Scenario { expires: true, reads: 1, ..scenario(1, &[(1, &[Read], 1)]) };
    read.check("expiry, reads", add_read, &[Bug::ProposalKeepsExpired]);
    let renewal = Scenario { expires: true, collects: true, reads: 1, ..scenario(0, &[(0, &[Renew(1)], 1)]) };
    renewal.check("expiry, GC", add_read, &[Bug::AcceptIgnoresEpoch]);
}

/// The model lets the renewal arrive after the GC grace period, when the owners have marked the expired value. Real owners
/// refuse it by its age, which the model lacks; `tests/sim/linearizable/late_renewal.rs` checks that.
#[test]
fn late_renewal_of_a_crashed_proposer_can_undo_the_collection_of_an_expired_value() {
    let renewal = Scenario { expires: true, collects: true, crashes: 1, ..scenario(0, &[(0, &[Renew(1)], 1)]) };
    assert_finds_bug("expiry, GC, crash", &Scenario { reads: 2, readers: &[2], ..renewal });
}

#[test]
fn versions_rise_across_a_purge() {
    let rivals = Scenario { change: Change::Purge, ..scenario(2, &[(0, &[Append(1)], 2), (1, &[Append(2)], 1)]) };
    rivals.check("purge", add_read, &[Bug::UsesEpochOfNewerLayout]);
}
