//! `quorate layout force` (decision 0016): recovery after a majority of layout voters is permanently lost.

use std::collections::BTreeSet;
use std::future::Future;
use std::time::Duration;

use quorate::dynamo::cluster::JoinState;
use quorate::dynamo::replica::name_of;
use quorate::kv::admin::layouts::{ForceRequest, SkipRequest};
use quorate::kv::{Error, ErrorCode, Outcome, ReadOptions, WriteOptions};
use quorate::platform::env::Entropy;
use quorate::protocol::quorum::Level;
use quorate::protocol::types::{Bucket, Key, ObjectId};
use quorate::sim::cluster::{Cluster, Setup};
use quorate::sim::layouts::settled;
use quorate::sim::net::CrashKind;
use quorate::sim::time::{self, SimTime};

use crate::sweep::quick_or_full;

const SECOND: Duration = Duration::from_secs(1);
const KEYS: usize = 60;
/// The three of five machines that are lost.
const GONE: [usize; 3] = [2, 3, 4];

fn sim<F: Future<Output = ()>>(seed: u64, body: impl FnOnce(SimTime) -> F) {
    time::run(seed, body).unwrap();
}

fn id(key: &str) -> ObjectId {
    ObjectId::new(Bucket::new("forced").unwrap(), Key::new(key.to_owned()).unwrap())
}

async fn put(cluster: &Cluster, machine: usize, key: &str, value: &str) -> Result<(), Error> {
    let options = WriteOptions { w: Level::Quorum, ..WriteOptions::default() };
    cluster.kv(machine).unwrap().put(id(key), value.to_owned().into(), options).await.map(|_| ())
}

async fn get(cluster: &Cluster, machine: usize, key: &str, r: Level) -> Result<Vec<String>, Error> {
    let answer = cluster.kv(machine).unwrap().get(id(key), ReadOptions { r, ..ReadOptions::default() }).await?;
    let values = answer.siblings.iter().filter_map(|sibling| sibling.value.as_ref());
    Ok(values.map(|value| String::from_utf8(value.bytes.to_vec()).unwrap()).collect())
}

fn named(gone: &[usize]) -> Vec<String> {
    gone.iter().map(|machine| format!("n{machine}")).collect()
}

fn force(accept_data_loss: bool, gone: &[usize]) -> ForceRequest {
    ForceRequest { gone: named(gone), accept_data_loss }
}

fn standing(cluster: &Cluster, machine: usize) -> JoinState {
    cluster.node(machine).unwrap().join_state()
}

/// Three of five nodes are lost, in even seeds during a layout change. After a forced layout, the survivors keep their
/// data, serve all keys and can change layouts again. A lost node that returns is refused and serves no requests.
#[test]
fn forced_layout_restores_service_and_excludes_lost_nodes() {
    for seed in 1..=quick_or_full(2, 8) {
        sim(seed, |time| async move {
            let cluster = Cluster::bootstrapped(time, Setup::new(seed, 5)).await;
            let entropy = Entropy::seeded(seed);
            for key in 0..KEYS {
                put(&cluster, key % 5, &format!("k{key}"), "kept").await.unwrap();
            }
            let joins = seed % 2 == 0;
            if joins {
                let machine = cluster.add_machine(None);
                cluster.start(machine).await.unwrap();
                let started = || cluster.node(0).unwrap().layouts().newest().unwrap().version() > 1;
                assert!(cluster.until(30 * SECOND, started).await, "seed {seed}: the new node was not admitted");
                time.sleep(Duration::from_millis(entropy.below(3000))).await;
                cluster.crash(machine, CrashKind::PowerCut);
            }
            GONE.iter().for_each(|machine| cluster.crash(*machine, CrashKind::PowerCut));
            // Let any cleanup that was approved before the crash finish.
            time.sleep(10 * SECOND).await;
            let gone: Vec<usize> = GONE.into_iter().chain(joins.then_some(5)).collect();
            let stored = |key: &usize| {
                let stored = |index: usize| {
                    cluster.audit(index).records.into_keys().filter_map(|stored| Some(name_of(&stored)?.0))
                };
                (0..2).any(|at| stored(at).any(|found| found == id(&format!("k{key}"))))
            };
            let kept: BTreeSet<usize> = (0..KEYS).filter(stored).collect();
            assert!(kept.len() > KEYS / 2, "seed {seed}: only {} of {KEYS} keys are on a surviving node", kept.len());

            // Layout changes and some writes now fail. Forcing requires `accept_data_loss`.
            let (one, other) = (cluster.node(0).unwrap(), cluster.node(1).unwrap());
            let sees_all = |machine: usize| {
                let members = cluster.node(machine).unwrap().status().members;
                members.iter().all(|member| !named(&gone).contains(&member.name) || member.state != "up")
            };
            assert!(
                cluster.until(60 * SECOND, || sees_all(0) && sees_all(1)).await,
                "seed {seed}: lost nodes are still reported up"
            );
            let skip = SkipRequest { members: named(&gone), force: true, accept_data_loss: true };
            let skipped = one.skip(skip).await.unwrap_err();
            assert_ne!(skipped.outcome, Outcome::Applied, "seed {seed}: a minority decided: {skipped}");
            let mut short = 0;
            for key in 0..KEYS {
                short += usize::from(put(&cluster, 0, &format!("k{key}"), "early").await.is_err());
            }
            assert!(short > 0, "seed {seed}: two of five have a quorum of everything");
            let refused = one.force(force(false, &gone)).await.unwrap_err();
            assert_eq!((refused.code, refused.outcome), (ErrorCode::LayoutRefused, Outcome::NotApplied), "{refused}");

            let started = one.force(force(true, &gone)).await.unwrap();
            if seed % 4 < 2 {
                // Forcing on the other survivor yields the same layout, or is refused if it already has it.
                match other.force(force(true, &gone)).await {
                    Ok(again) => assert_eq!((again.version, again.hash), (started.version, started.hash)),
                    Err(known) => assert_eq!(known.code, ErrorCode::LayoutRefused, "seed {seed}: {known}"),
                }
            }
            // A node reports a change as complete a moment before it stops using the old layout.
            let complete =
                || [&one, &other].iter().all(|node| node.layouts().snapshot().unwrap().live() == [started.version]);
            assert!(cluster.until(120 * SECOND, complete).await, "seed {seed}: {:?}", one.layout());
            for key in 0..KEYS {
                let name = format!("k{key}");
                for index in 0..2 {
                    let found = get(&cluster, index, &name, Level::All).await.unwrap();
                    assert!(!kept.contains(&key) || !found.is_empty(), "seed {seed}: {name} is gone at n{index}");
                }
                put(&cluster, key % 2, &name, "after").await.unwrap();
            }

            // Consensus works again, so a new node can join.
            let machine = cluster.add_machine(None);
            cluster.start(machine).await.unwrap();
            let is_serving = || standing(&cluster, machine) == JoinState::Serving;
            assert!(cluster.until(60 * SECOND, is_serving).await, "seed {seed}: {:?}", standing(&cluster, machine));

            // Restart each lost node with its old disk.
            for machine in gone.iter().copied() {
                cluster.start(machine).await.unwrap();
                let refused = || matches!(standing(&cluster, machine), JoinState::Refused(_));
                assert!(cluster.until(60 * SECOND, refused).await, "seed {seed}: {:?}", standing(&cluster, machine));
                let error = put(&cluster, machine, "k0", "late").await.unwrap_err();
                assert_eq!(error.outcome, Outcome::NotApplied, "seed {seed}: {error}");
                assert!(get(&cluster, machine, "k0", Level::One).await.is_err(), "seed {seed}: n{machine} answers");
            }
            let out = settled(&cluster, 120 * SECOND).await.unwrap_or_else(|reason| panic!("seed {seed}: {reason}"));
            assert_eq!(out, gone.iter().copied().collect(), "seed {seed}: excluded nodes");
            for key in 0..KEYS {
                for at in [0, 1, machine] {
                    let found = get(&cluster, at, &format!("k{key}"), Level::All).await.unwrap();
                    assert!(found.contains(&"after".to_owned()), "seed {seed}: k{key} at n{at}: {found:?}");
                    assert!(!found.contains(&"late".to_owned()), "seed {seed}: k{key} at n{at}: {found:?}");
                }
            }
            cluster.end();
        });
    }
}
