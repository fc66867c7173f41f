//! Layout changes: joins, leaves and replacements.

use std::collections::BTreeSet;
use std::future::Future;
use std::time::Duration;

use quorate::dynamo::cluster::{JoinState, ProposalOutcome, ProposeError};
use quorate::kv::admin::WorkerCommand;
use quorate::kv::admin::layouts::{AbortRequest, CommitRequest, PlanRequest, SkipRequest};
use quorate::kv::{ErrorCode, Outcome, ReadOptions, WriteOptions};
use quorate::platform::env::Entropy;
use quorate::platform::storage::Durability;
use quorate::protocol::quorum::Level;
use quorate::protocol::ring::auto::JoinDeclined;
use quorate::protocol::ring::{Layout, change, planner};
use quorate::protocol::types::{Bucket, Key, ObjectId, StoreId};
use quorate::sim::cluster::{Cluster, Setup};
use quorate::sim::layouts::settled;
use quorate::sim::net::CrashKind;
use quorate::sim::time::{self, SimTime};

use crate::sweep::{is_full, quick_or_full, scenario_seeds};

const SECOND: Duration = Duration::from_secs(1);

fn sim<T, F: Future<Output = T>>(seed: u64, body: impl FnOnce(SimTime) -> F) -> T {
    time::run(seed, body).unwrap()
}

fn id(key: usize) -> ObjectId {
    ObjectId::new(Bucket::new("moved").unwrap(), Key::new(format!("k{key}")).unwrap())
}

async fn put_all(cluster: &Cluster, node: usize, keys: std::ops::Range<usize>) {
    for key in keys {
        let kv = cluster.kv(node).unwrap();
        kv.put(id(key), "v".into(), WriteOptions { w: Level::Quorum, ..WriteOptions::default() }).await.unwrap();
    }
}

/// Asserts that every key is readable at `level` through every node not in `out`.
async fn assert_readable(cluster: &Cluster, keys: std::ops::Range<usize>, level: Level, out: &BTreeSet<usize>) {
    assert!(
        cluster.until(60 * SECOND, || cluster.health_problems_excluding(out).is_empty()).await,
        "{:?}",
        cluster.health_problems_excluding(out)
    );
    for node in (0..cluster.len()).filter(|node| !out.contains(node)) {
        for key in keys.clone() {
            let options = ReadOptions { r: level, ..ReadOptions::default() };
            let found = cluster.kv(node).unwrap().get(id(key), options).await;
            // A retried write may have created siblings.
            assert!(!found.unwrap().siblings.is_empty(), "k{key} through n{node}");
        }
    }
}

async fn await_stable_layout(cluster: &Cluster) -> BTreeSet<usize> {
    settled(cluster, 120 * SECOND).await.unwrap_or_else(|reason| panic!("{reason}"))
}

fn newest(cluster: &Cluster, node: usize) -> Layout {
    cluster.node(node).unwrap().layouts().newest().unwrap()
}

fn names(layout: &Layout) -> BTreeSet<String> {
    layout.members().iter().map(|member| member.name.clone()).collect()
}

fn store(cluster: &Cluster, node: usize) -> StoreId {
    cluster.node(node).unwrap().replica().identity().store()
}

#[test]
fn nodes_join_automatically_and_former_owners_clean_up() {
    for seed in scenario_seeds(5) {
        sim(seed, |time| async move {
            let cluster = Cluster::bootstrapped(time, Setup::new(seed, 3)).await;
            put_all(&cluster, 0, 0..40).await;
            for _ in 0..2 {
                let machine = cluster.add_machine(None);
                cluster.start(machine).await.unwrap();
            }
            let joined = || cluster.node(3).is_some_and(|node| node.join_state() == JoinState::Serving);
            assert!(cluster.until(30 * SECOND, joined).await, "{:?}", cluster.health_problems());
            put_all(&cluster, 3, 40..60).await;
            let out = await_stable_layout(&cluster).await;
            assert_eq!(out, BTreeSet::new());
            assert_eq!(newest(&cluster, 0).members().len(), 5);
            assert_readable(&cluster, 0..60, Level::Quorum, &out).await;
            let stored: usize = (0..5).map(|node| cluster.audit(node).records.len()).sum();
            let forgotten: u64 = (0..5).map(|node| cluster.node(node).unwrap().metrics().replica.forgotten.get()).sum();
            assert!((60 * 2..=60 * 3).contains(&stored), "{stored} copies of 60 objects");
            assert!(forgotten > 0, "former owners did not clean up");
            cluster.end();
        });
    }
}

#[test]
fn a_wiped_node_comes_back_as_its_own_replacement() {
    for seed in scenario_seeds(5) {
        sim(seed, |time| async move {
            let cluster = Cluster::bootstrapped(time, Setup::new(seed, 3)).await;
            put_all(&cluster, 0, 0..30).await;
            let old = store(&cluster, 1);
            cluster.crash(1, CrashKind::PowerCut);
            cluster.disk(1, |disk| disk.wipe());
            cluster.start(1).await.unwrap();
            let is_serving = || cluster.node(1).is_some_and(|node| node.join_state() == JoinState::Serving);
            assert!(cluster.until(60 * SECOND, is_serving).await, "{:?}", cluster.health_problems());
            let out = await_stable_layout(&cluster).await;
            assert_eq!(out, BTreeSet::new());
            let layout = newest(&cluster, 0);
            assert_eq!(names(&layout), BTreeSet::from(["n0", "n1", "n2"].map(str::to_owned)));
            assert!(layout.member_by_store(old).is_none() && layout.member_by_store(store(&cluster, 1)).is_some());
            assert_readable(&cluster, 0..30, Level::All, &out).await;
            cluster.end();
        });
    }
}

#[test]
fn leaving_node_transfers_data_before_removal() {
    sim(1, |time| async move {
        let cluster = Cluster::bootstrapped(time, Setup::new(1, 5)).await;
        put_all(&cluster, 0, 0..40).await;
        let node = cluster.node(0).unwrap();
        let snapshot = node.layouts().snapshot().unwrap();
        let leaving = change::leave(&snapshot.chain, &[store(&cluster, 4)].into()).unwrap();
        let won = node.layouts().propose(leaving, 10 * SECOND).await.unwrap();
        assert!(matches!(won, ProposalOutcome::Won { .. }));
        let out = await_stable_layout(&cluster).await;
        assert_eq!(out, BTreeSet::from([4]), "the next layout must remove the node automatically");
        let join_state = cluster.node(4).unwrap().join_state();
        assert!(
            matches!(&join_state, JoinState::Refused(reason) if reason.contains("removed from the cluster")),
            "{join_state:?}"
        );
        assert_readable(&cluster, 0..40, Level::All, &out).await;
        // A removed node is still refused after a restart.
        cluster.crash(4, CrashKind::Killed);
        cluster.start(4).await.unwrap();
        let reported = || matches!(cluster.node(4).unwrap().join_state(), JoinState::Refused(_));
        assert!(cluster.until(30 * SECOND, reported).await, "{:?}", cluster.node(4).unwrap().join_state());
        cluster.end();
    });
}

/// With `Durability::Os`, a leaving node still coordinates but counts only in the old layout. Another replica must
/// provide the flushed copy that the new layout needs.
#[test]
fn a_durable_write_is_acknowledged_while_its_coordinator_leaves() {
    sim(1, |time| async move {
        let cluster = Cluster::bootstrapped(time, Setup { durability: Durability::Os, ..Setup::new(1, 4) }).await;
        for machine in 0..4 {
            cluster.node(machine).unwrap().steer("transfers", WorkerCommand::Pause).unwrap();
        }
        let node = cluster.node(0).unwrap();
        let snapshot = node.layouts().snapshot().unwrap();
        let leaving = change::leave(&snapshot.chain, &[store(&cluster, 3)].into()).unwrap();
        let won = node.layouts().propose(leaving, 10 * SECOND).await.unwrap();
        assert!(matches!(won, ProposalOutcome::Won { .. }));
        let both = |machine: usize| cluster.node(machine).unwrap().layouts().snapshot().unwrap().live().len() == 2;
        assert!(
            cluster.until(30 * SECOND, || (0..4).all(both)).await,
            "both layouts must stay live while transfers are paused"
        );
        let options = WriteOptions { durable: 1, timeout: 5 * SECOND, ..WriteOptions::default() };
        for key in 0..20 {
            let wrote = cluster.kv(3).unwrap().put(id(key), "v".into(), options.clone()).await;
            assert!(wrote.is_ok(), "k{key}: {wrote:?}");
        }
        cluster.end();
    });
}

#[test]
fn concurrent_commits_agree_on_one_winner() {
    for seed in scenario_seeds(20) {
        sim(seed, |time| async move {
            let cluster = Cluster::bootstrapped(time, Setup { auto_join: false, ..Setup::new(seed, 5) }).await;
            let weighing = |node: usize, weight: u32| {
                let snapshot = cluster.node(node).unwrap().layouts().snapshot().unwrap();
                let mut members = snapshot.newest().members().to_vec();
                members[node].weight = weight;
                planner::plan(snapshot.newest(), members).unwrap()
            };
            let plans = [weighing(0, 50), weighing(1, 200)];
            let nodes = [cluster.node(0).unwrap(), cluster.node(1).unwrap()];
            let (one, other) = futures_util::future::join(
                nodes[0].layouts().propose(plans[0].clone(), 20 * SECOND),
                nodes[1].layouts().propose(plans[1].clone(), 20 * SECOND),
            )
            .await;
            let winner = match (one.unwrap(), other.unwrap()) {
                (ProposalOutcome::Won { layout, .. }, ProposalOutcome::Conflict { winner })
                | (ProposalOutcome::Conflict { winner }, ProposalOutcome::Won { layout, .. }) => {
                    assert_eq!(layout, winner);
                    winner
                }
                both => panic!("{both:?}"),
            };
            assert!(plans.contains(&winner));
            await_stable_layout(&cluster).await;
            assert_eq!(newest(&cluster, 3), winner);
            // A plan whose parent is no longer current is refused.
            let late = nodes[0].layouts().propose(plans[0].clone(), SECOND).await;
            assert!(matches!(late, Err(ProposeError::NotNow(_))), "{late:?}");
            cluster.end();
        });
    }
}

/// Writes each key at quorum, retrying up to ten times.
async fn put_with_retries(cluster: &Cluster, node: usize, keys: std::ops::Range<usize>) {
    for key in keys {
        let kv = cluster.kv(node).unwrap();
        let mut tries = 0;
        loop {
            match kv.put(id(key), "v".into(), WriteOptions { w: Level::Quorum, ..WriteOptions::default() }).await {
                Ok(_) => break,
                Err(error) => assert!(tries < 10, "k{key}: {error}"),
            }
            tries += 1;
            cluster.time().sleep(SECOND).await;
        }
    }
}

#[test]
fn join_of_a_dead_node_is_aborted_while_writes_continue() {
    for seed in scenario_seeds(5) {
        sim(seed, |time| async move {
            let cluster = Cluster::bootstrapped(time, Setup::new(seed, 3)).await;
            put_all(&cluster, 0, 0..30).await;
            let machine = cluster.add_machine(None);
            cluster.start(machine).await.unwrap();
            let members = |number: usize| newest(&cluster, 0).members().len() == number;
            assert!(cluster.until(30 * SECOND, || members(4)).await);
            cluster.crash(machine, CrashKind::PowerCut);
            put_with_retries(&cluster, 0, 30..50).await;
            // A joiner that finished syncing before the crash keeps its partitions.
            let synced =
                newest(&cluster, 0).version() == cluster.node(0).unwrap().layouts().snapshot().unwrap().live()[0];
            let is_aborted = || !quorate::protocol::ring::auto::idle_members(&newest(&cluster, 0)).is_empty();
            assert!(synced || cluster.until(120 * SECOND, is_aborted).await, "given up after a minute");
            put_with_retries(&cluster, 1, 50..60).await;
            cluster.disk(machine, |disk| disk.wipe());
            cluster.start(machine).await.unwrap();
            let out = await_stable_layout(&cluster).await;
            assert_eq!((out.len(), newest(&cluster, 0).members().len()), (0, 4), "it comes back as a new node");
            assert_readable(&cluster, 0..60, Level::All, &out).await;
            cluster.end();
        });
    }
}

/// Starts a fourth node whose join stalls because it cannot reach n0, one of its transfer sources.
async fn start_stalled_join(time: SimTime, seed: u64) -> Cluster {
    let cluster = Cluster::bootstrapped(time, Setup::new(seed, 3)).await;
    put_all(&cluster, 0, 0..20).await;
    let joiner = cluster.add_machine(None);
    cluster.start(joiner).await.unwrap();
    // An unreachable node is not admitted, so cut the link right after the admission.
    for _ in 0..30_000 {
        if (0..3).any(|member| newest(&cluster, member).members().len() == 4) {
            break;
        }
        time.sleep(Duration::from_millis(1)).await;
    }
    cluster.net().partition(&[&cluster.address(0)[..]], &[&cluster.address(joiner)[..]]);
    let up =
        |node: usize| cluster.node(node).unwrap().status().members.iter().filter(|member| member.state == "up").count();
    let joins = || newest(&cluster, 0).members().len() == 4 && up(1) == 4 && up(2) == 4;
    assert!(cluster.until(30 * SECOND, joins).await, "seed {seed}: {:?}", cluster.health_problems());
    cluster
}

#[test]
fn isolated_member_does_not_remove_joiner() {
    for seed in scenario_seeds(3) {
        sim(seed, |time| async move {
            let cluster = start_stalled_join(time, seed).await;
            let names: Vec<String> = (0..3).map(|machine| cluster.address(machine)).collect();
            cluster.net().partition(&[&names[0][..]], &[&names[1][..], &names[2][..]]);
            // A faulty n0 would start proposing the removal after 60 seconds.
            time.sleep(80 * SECOND).await;
            cluster.net().heal();
            assert_eq!(
                await_stable_layout(&cluster).await,
                BTreeSet::new(),
                "seed {seed}: the joiner was up for everybody else"
            );
            assert_eq!(newest(&cluster, 0).members().len(), 4, "seed {seed}");
            cluster.end();
        });
    }
}

#[test]
fn abort_warns_that_live_joiner_will_rejoin() {
    sim(1, |time| async move {
        let cluster = start_stalled_join(time, 1).await;
        let started = cluster.node(1).unwrap().abort(AbortRequest::default()).await.unwrap();
        assert!(
            started.warnings.iter().any(|text| text.contains("`quorate layout skip n3`")),
            "{:?}",
            started.warnings
        );
        cluster.net().heal();
        assert_eq!(await_stable_layout(&cluster).await, BTreeSet::new());
        let layout = newest(&cluster, 0);
        assert!(
            !layout.partitions_of(store(&cluster, 3)).is_empty(),
            "the running joiner must be assigned partitions again"
        );
        cluster.end();
    });
}

/// The change and its abort can both pass between two periodic checks, and no client asks about them meanwhile.
#[test]
fn every_node_reports_an_immediately_aborted_change_as_superseded() {
    // The seed shifts the change within the period of the checks. With 15 and 17, it fits between two of them.
    for seed in if is_full() { 0..25 } else { 15..18 } {
        sim(seed, |time| async move {
            let cluster = Cluster::bootstrapped(time, Setup { auto_join: false, ..Setup::new(seed, 3) }).await;
            let joiner = cluster.add_machine(None);
            cluster.start(joiner).await.unwrap();
            let node = cluster.node(0).unwrap();
            assert!(cluster.until(30 * SECOND, || !node.layout().candidates.is_empty()).await, "seed {seed}");
            time.sleep(Duration::from_millis(10 * seed)).await;
            let plan = node.plan(PlanRequest { add: vec!["n3".into()], ..PlanRequest::default() }).await.unwrap();
            cluster.stop(joiner).await.unwrap();
            let commit = CommitRequest { version: plan.version, force: true, ..CommitRequest::default() };
            let started = node.commit(plan.id, commit).await.unwrap();
            node.abort(AbortRequest { remove: vec!["n3".into()], force: true, ..AbortRequest::default() })
                .await
                .unwrap();
            time.sleep(10 * SECOND).await;
            for machine in 0..3 {
                let operation = cluster.node(machine).unwrap().operation(&started.id).unwrap();
                assert_eq!(operation.state, "superseded", "seed {seed}, n{machine}: {operation:?}");
            }
            cluster.end();
        });
    }
}

#[test]
fn dead_source_is_reported_and_blocks_change_until_skipped() {
    sim(3, |time| async move {
        let cluster = Cluster::bootstrapped(time, Setup::new(3, 3)).await;
        put_all(&cluster, 0, 0..30).await;
        let machine = cluster.add_machine(None);
        cluster.start(machine).await.unwrap();
        assert!(cluster.until(30 * SECOND, || newest(&cluster, 0).members().len() == 4).await);
        cluster.crash(2, CrashKind::PowerCut);
        put_with_retries(&cluster, 0, 30..40).await;
        let waits = || cluster.node(0).unwrap().layouts().snapshot().unwrap().view().pending_steps();
        let dead = store_of(&cluster, "n2");
        assert!(waits().iter().any(|(store, _)| *store == dead), "{:?}", waits());
        // Act as the operator and run the command that status suggests.
        let node = cluster.node(0).unwrap();
        let reported = || {
            let mut warnings = node.status().attention.into_iter();
            warnings.find(|warning| warning.code == "change_waits" && warning.text.contains("n2"))
        };
        assert!(cluster.until(120 * SECOND, || reported().is_some()).await, "{:?}", node.status().attention);
        let reported = reported().unwrap();
        assert!(reported.command == "quorate layout skip n2", "{reported:?}");
        let request = SkipRequest { members: vec!["n2".into()], ..SkipRequest::default() };
        let started = node.skip(request).await.unwrap();
        let done = || node.operation(&started.id).unwrap().state == "done";
        assert!(cluster.until(120 * SECOND, done).await, "{:?}", node.operation(&started.id));
        put_with_retries(&cluster, 1, 40..50).await;
        cluster.disk(2, |disk| disk.wipe());
        cluster.start(2).await.unwrap();
        let out = await_stable_layout(&cluster).await;
        assert_eq!((out.len(), newest(&cluster, 0).members().len()), (0, 4));
        assert_readable(&cluster, 0..50, Level::All, &out).await;
        cluster.end();
    });
}

/// While the dead owner still counts in the old layout, a read that needs it fails immediately instead of timing out.
#[test]
fn read_at_all_fails_fast_while_dead_owner_is_removed() {
    sim(4, |time| async move {
        let cluster = Cluster::bootstrapped(time, Setup::new(4, 3)).await;
        put_all(&cluster, 0, 0..30).await;
        cluster.crash(2, CrashKind::Killed);
        let down = || cluster.node(0).unwrap().status().members.iter().any(|member| member.state == "down");
        assert!(cluster.until(30 * SECOND, down).await);
        let node = cluster.node(0).unwrap();
        let plan = node.plan(PlanRequest { remove: vec!["n2".into()], ..PlanRequest::default() }).await.unwrap();
        let commit = CommitRequest { version: plan.version, ..CommitRequest::default() };
        node.commit(plan.id, commit).await.unwrap();
        let options = ReadOptions { r: Level::All, timeout: 20 * SECOND, hedge: false, ..ReadOptions::default() };
        let (mut refused, mut found_in_a_row) = (0, 0);
        while found_in_a_row < 60 {
            for (key, reader) in (0..30).zip([0, 1].into_iter().cycle()) {
                let began = time.now();
                match cluster.kv(reader).unwrap().get(id(key), options.clone()).await {
                    Ok(_) => found_in_a_row += 1,
                    Err(error) => {
                        assert_eq!((error.code, error.outcome), (ErrorCode::QuorumUnavailable, Outcome::NotApplied));
                        (refused, found_in_a_row) = (refused + 1, 0);
                    }
                }
                let took = Duration::from_micros(time.now() - began);
                assert!(took < SECOND, "k{key} through n{reader} took {took:?}");
            }
        }
        assert!(refused > 0, "the old layout was in force for a while");
        assert_eq!(names(&newest(&cluster, 1)), BTreeSet::from(["n0", "n1"].map(str::to_owned)));
        cluster.end();
    });
}

/// A copied directory has an old layout that lists a since-removed node. That node must not be able to admit the copy.
#[test]
fn removed_node_cannot_admit_copied_directory() {
    sim(5, |time| async move {
        let cluster = Cluster::bootstrapped(time, Setup::new(5, 4)).await;
        put_all(&cluster, 0, 0..10).await;
        let copy = cluster.disk(0, |disk| disk.snapshot());
        let node = cluster.node(0).unwrap();
        let leaving = change::leave(&node.layouts().snapshot().unwrap().chain, &[store(&cluster, 3)].into()).unwrap();
        node.layouts().propose(leaving, 10 * SECOND).await.unwrap();
        assert_eq!(await_stable_layout(&cluster).await, BTreeSet::from([3]));
        cluster.stop(3).await.unwrap();
        cluster.start(3).await.unwrap();
        let clone = cluster.add_machine(Some(&copy));
        cluster.start(clone).await.unwrap();
        let join_state = || cluster.node(clone).unwrap().join_state();
        let let_in =
            || join_state() == JoinState::Serving || cluster.node(clone).unwrap().replica().identity().may_vote();
        assert!(!cluster.until(30 * SECOND, let_in).await, "{:?}", join_state());
        assert!(
            matches!(&join_state(), JoinState::Waiting(reason) if reason.contains("is a copy")),
            "{:?}",
            join_state()
        );
        cluster.end();
    });
}

/// A directory rolled back by several layouts cannot catch up. The node refuses to join, reports the remedy, blocks no
/// requests, and rejoins once wiped.
#[test]
fn directory_several_layouts_old_is_refused_with_advice() {
    sim(6, |time| async move {
        let cluster = Cluster::bootstrapped(time, Setup::new(6, 3)).await;
        put_all(&cluster, 0, 0..20).await;
        cluster.disk(1, |disk| disk.keep_copy());
        for _ in 0..2 {
            let machine = cluster.add_machine(None);
            cluster.start(machine).await.unwrap();
            assert_eq!(await_stable_layout(&cluster).await, BTreeSet::new());
        }
        put_all(&cluster, 3, 20..30).await;
        cluster.crash(1, CrashKind::PowerCut);
        cluster.disk(1, |disk| disk.roll_back());
        cluster.start(1).await.unwrap();
        let join_state = || cluster.node(1).unwrap().join_state();
        let out = |join_state: &JoinState| matches!(join_state, JoinState::Refused(reason) if reason.contains("with an empty one"));
        assert!(cluster.until(30 * SECOND, || out(&join_state())).await, "{:?}", join_state());
        for at in [0, 2, 3, 4] {
            for key in 0..30 {
                let options = ReadOptions { r: Level::Quorum, ..ReadOptions::default() };
                let found = cluster.kv(at).unwrap().get(id(key), options).await;
                assert!(!found.unwrap().siblings.is_empty(), "k{key} through n{at}");
            }
        }
        assert!(
            cluster.kv(1).unwrap().get(id(0), ReadOptions::default()).await.is_err(),
            "the refused node served a read"
        );
        cluster.crash(1, CrashKind::Killed);
        cluster.disk(1, |disk| disk.wipe());
        cluster.start(1).await.unwrap();
        assert!(cluster.until(60 * SECOND, || join_state() == JoinState::Serving).await, "{:?}", join_state());
        let out = await_stable_layout(&cluster).await;
        assert_eq!(out, BTreeSet::new());
        assert_readable(&cluster, 0..30, Level::All, &out).await;
        cluster.end();
    });
}

fn store_of(cluster: &Cluster, name: &str) -> StoreId {
    newest(cluster, 0).members().iter().find(|member| member.name == name).unwrap().store
}

/// Acts as an operator who skips a wiped member that automatic replacement declined to remove for risk of data loss.
async fn accept_loss(cluster: &Cluster) {
    let nodes = (0..cluster.len()).filter_map(|machine| cluster.node(machine));
    for node in nodes {
        let declined = node.auto_layout().map(|auto_layout| auto_layout.declined_joins()).unwrap_or_default();
        let Some(snapshot) = node.layouts().snapshot() else { continue };
        let lost = declined.into_iter().find_map(|declined| {
            let JoinDeclined::MayLose(name) = declined else { return None };
            snapshot.newest().members().iter().find(|member| member.name == name).map(|member| member.store)
        });
        if let Some(layout) = lost.and_then(|store| change::skip(&snapshot.chain, &[store].into()).ok()) {
            drop(node.layouts().propose(layout, 10 * SECOND).await);
            return;
        }
    }
}

/// Four to six nodes start with `bootstrap_expect = 3`, in random order, with delays, crashes and wiped founders.
#[test]
fn concurrent_bootstrap_forms_one_cluster() {
    for seed in 1..=quick_or_full(8, 200) {
        sim(seed, |time| async move {
            let entropy = Entropy::seeded(seed);
            let count = 4 + usize::try_from(entropy.below(3)).unwrap();
            let seeds = 3 + usize::try_from(entropy.below(2)).unwrap();
            let cluster = Cluster::new(time, Setup { expect: Some(3), ..Setup::new(seed, seeds) });
            while cluster.len() < count {
                let _ = cluster.add_machine(None);
            }
            let mut order: Vec<usize> = (0..count).collect();
            for at in (1..count).rev() {
                order.swap(at, usize::try_from(entropy.below(at as u64 + 1)).unwrap());
            }
            for machine in order {
                time.sleep(Duration::from_millis(entropy.below(1500))).await;
                cluster.start(machine).await.unwrap();
                if entropy.chance(0.3) {
                    let victim = usize::try_from(entropy.below(count as u64)).unwrap();
                    time.sleep(Duration::from_millis(entropy.below(2000))).await;
                    cluster.crash(victim, CrashKind::Killed);
                    // Wiping is safe here because no data has been written.
                    if entropy.chance(0.3) {
                        cluster.disk(victim, |disk| disk.wipe());
                    }
                    time.sleep(Duration::from_millis(entropy.below(2000))).await;
                    cluster.start(victim).await.unwrap();
                }
            }
            cluster.start_all().await;
            let all = || {
                let nodes = (0..count).filter_map(|machine| cluster.node(machine));
                nodes.filter(|node| node.join_state() == JoinState::Serving).count() == count
            };
            for _ in 0..20 {
                if cluster.until(30 * SECOND, all).await {
                    break;
                }
                accept_loss(&cluster).await;
            }
            assert!(all(), "seed {seed}: {:?}", cluster.health_problems());
            await_stable_layout(&cluster).await;
            let clusters: BTreeSet<_> = (0..count).map(|machine| newest(&cluster, machine).cluster()).collect();
            assert_eq!(clusters.len(), 1, "seed {seed}");
            assert_eq!(newest(&cluster, 0).members().len(), count, "seed {seed}");
            cluster.end();
        });
    }
}
