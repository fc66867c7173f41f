//! Cross-region replication: a record crosses once, relays can fail, and a cut-off region keeps serving.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use prost::Message as _;
use quorate::kv::admin::Reachability;
use quorate::kv::{Error, Kv, KvWrapper, ReadAnswer, ReadOptions, WriteAnswer, WriteOptions, WriteRequest};
use quorate::platform::env::{BoxFuture, Bug, Entropy};
use quorate::platform::transport::messages::ReplyBody;
use quorate::protocol::quorum::Level;
use quorate::protocol::types::ObjectId;
use quorate::sim::check::{lost, session};
use quorate::sim::cluster::{Cluster, NodeWrappers, Setup};
use quorate::sim::history::Event;
use quorate::sim::net::{CrashKind, Link};
use quorate::sim::time::SimTime;
use quorate::sim::workload::{self, Plan, Runner};
use quorate::sim::{drive, finish};

use crate::harness::{SECOND, id, owners_and_fallbacks, sim, start_cluster};
use crate::intercept::intercepting;
use crate::reply_rewriting::rewrite_replies;
use crate::sweep::scenario_seeds;

pub(crate) const EU: [usize; 3] = [0, 1, 2];
pub(crate) const US: [usize; 3] = [3, 4, 5];
const VALUE_BYTES: usize = 8 << 10;

/// Starts two regions that are 80 ms apart.
pub(crate) async fn two_regions(time: SimTime, seed: u64, wraps: NodeWrappers) -> Cluster {
    let setup = Setup { wraps, lag: 0.0, ..Setup::new(seed, 6) };
    let region = |at| if EU.contains(&at) { "eu" } else { "us" };
    let cluster = start_cluster(time, setup, move |at, config| config.node.region = region(at).into()).await;
    let wan = Link { delay_min: Duration::from_millis(38), delay_max: Duration::from_millis(42), ..Link::default() };
    wan_links(&cluster).for_each(|(from, to)| cluster.net().set_link(&from, &to, Some(wan.clone())));
    cluster
}

fn wan_links(cluster: &Cluster) -> impl Iterator<Item = (String, String)> {
    let pairs = EU.into_iter().flat_map(|eu| US.into_iter().flat_map(move |us| [(eu, us), (us, eu)]));
    pairs.map(|(from, to)| (cluster.address(from), cluster.address(to)))
}

async fn put(cluster: &Cluster, key: &str, w: Level) -> Result<WriteAnswer, Error> {
    let options = WriteOptions { w, ..WriteOptions::default() };
    cluster.kv(EU[0]).unwrap().put(id(key), "x".repeat(VALUE_BYTES).into(), options).await
}

/// Returns the `us` owners of the key `k`, the relay first.
fn us_owners(cluster: &Cluster) -> Vec<usize> {
    owners_and_fallbacks(cluster, "k").0.into_iter().filter(|at| US.contains(at)).collect()
}

/// Sums a counter over the running nodes.
fn counter(cluster: &Cluster, name: &str) -> u64 {
    let text: String = (0..6).filter_map(|machine| cluster.node(machine)).map(|node| node.metrics_text()).collect();
    let prefix = format!("quorate_{name}_total ");
    text.lines().filter_map(|line| line.strip_prefix(&prefix)).map(|value| value.parse::<u64>().unwrap()).sum()
}

#[derive(Default)]
struct Wan {
    /// Bytes of the requests and replies that crossed between regions.
    bytes: AtomicUsize,
}

impl Wan {
    fn wrappers(self: &Arc<Self>) -> NodeWrappers {
        let wan = Arc::clone(self);
        intercepting(None, move |call| {
            let sent = call.request.encoded_len();
            let sender = call.sender.clone();
            let wan = Arc::clone(&wan);
            let pending = call.send();
            Box::pin(async move {
                let response = pending.await?;
                if sender.is_some_and(|sender| sender.region != response.from.region) {
                    wan.bytes.fetch_add(sent + response.reply.encoded_len(), Ordering::Relaxed);
                }
                Ok(response)
            })
        })
    }

    /// Writes to all replicas and returns the bytes that crossed per byte written.
    async fn amplification(&self, cluster: &Cluster) -> f64 {
        let (before, writes) = (self.bytes.load(Ordering::Relaxed), 50);
        for key in 0..writes {
            put(cluster, &key.to_string(), Level::All).await.unwrap();
        }
        (self.bytes.load(Ordering::Relaxed) - before) as f64 / (writes * VALUE_BYTES) as f64
    }
}

#[test]
fn record_crosses_once() {
    sim(1, |time| async move {
        let wan = Arc::new(Wan::default());
        let cluster = two_regions(time, 1, wan.wrappers()).await;
        let amplification = wan.amplification(&cluster).await;
        assert!((1.0..1.3).contains(&amplification), "{amplification}");
        assert_eq!(counter(&cluster, "relay_fallbacks"), 0);
        cluster.end();
    });
}

#[test]
fn without_relays_the_record_crosses_once_for_each_replica() {
    sim(1, |time| async move {
        let wan = Arc::new(Wan::default());
        let cluster = two_regions(time, 1, NodeWrappers { broken: Some(Bug::SkipRelays), ..wan.wrappers() }).await;
        let amplification = wan.amplification(&cluster).await;
        assert!((3.0..3.3).contains(&amplification), "{amplification}");
        cluster.end();
    });
}

#[test]
fn each_quorum_survives_a_failed_relay_only_with_direct_sends() {
    for broken in [None, Some(Bug::SkipRelayFallback)] {
        sim(2, |time| async move {
            let cluster = two_regions(time, 2, NodeWrappers { broken, ..NodeWrappers::default() }).await;
            cluster.crash(us_owners(&cluster)[0], CrashKind::Killed);
            let written = put(&cluster, "k", Level::EachQuorum).await;
            assert_eq!(written.is_ok(), broken.is_none(), "{written:?}");
            cluster.end();
        });
    }
}

/// The failure detector has not noticed the fault yet, so the coordinator still includes the failed owner.
#[test]
fn each_replica_acknowledges_for_itself_whichever_owner_fails() {
    for (failed, crashes) in [(0, true), (0, false), (1, true), (1, false)] {
        sim(2, |time| async move {
            let cluster = two_regions(time, 2, NodeWrappers::default()).await;
            let owner = us_owners(&cluster)[failed];
            if crashes {
                cluster.crash(owner, CrashKind::Killed)
            } else {
                cluster.pause(owner)
            }
            let (five, all) = tokio::join!(put(&cluster, "k", Level::Count(5)), put(&cluster, "k", Level::All));
            five.unwrap();
            let error = all.unwrap_err();
            let report = error.replicas.iter().find(|replica| replica.node == format!("n{owner}")).unwrap();
            assert_ne!(report.state, "ok");
            assert_eq!(
                counter(&cluster, "relay_fallbacks") > 0,
                failed == 0,
                "only a failed relay causes direct sends"
            );
            cluster.end();
        });
    }
}

#[test]
fn owner_cut_off_from_the_relay_gets_the_record_directly() {
    sim(3, |time| async move {
        let cluster = two_regions(time, 3, NodeWrappers::default()).await;
        let owners = us_owners(&cluster);
        cluster.net().cut(&cluster.address(owners[0]), &cluster.address(owners[1]));
        put(&cluster, "k", Level::All).await.unwrap();
        assert_eq!((counter(&cluster, "relay_writes"), counter(&cluster, "relay_fallbacks")), (1, 1));
        cluster.end();
    });
}

#[test]
fn record_damaged_by_the_relay_is_not_stored() {
    let damage = rewrite_replies(|_, reply| {
        if let Some(ReplyBody::Named(record)) = &mut reply.tell
            && record.len() > VALUE_BYTES
        {
            let mut bytes = record.to_vec();
            bytes[VALUE_BYTES / 2] ^= 1;
            *record = bytes.into();
        }
    });
    sim(4, |time| async move {
        let cluster = two_regions(time, 4, damage).await;
        put(&cluster, "k", Level::All).await.unwrap();
        assert_eq!(counter(&cluster, "relay_fallbacks"), 2);
        assert!(replicas_agree(&cluster));
        cluster.end();
    });
}

fn replicas_agree(cluster: &Cluster) -> bool {
    let first = cluster.audit(0).records;
    (1..6).all(|at| cluster.audit(at).records == first)
}

/// Runs every operation at `local_quorum`, and pads values so that they are large enough to be relayed.
struct LocalQuorum(Arc<dyn Kv>);

impl KvWrapper for LocalQuorum {
    fn wrapped(&self) -> &(impl Kv + ?Sized) {
        &self.0
    }

    fn wrap_get(&self, id: ObjectId, options: ReadOptions) -> BoxFuture<'_, Result<ReadAnswer, Error>> {
        self.0.get(id, ReadOptions { r: Level::LocalQuorum, ..options })
    }

    fn wrap_submit(&self, mut request: WriteRequest) -> BoxFuture<'_, Result<WriteAnswer, Error>> {
        if let Some(value) = &mut request.value {
            value.meta.insert("padding".into(), "x".repeat(256));
        }
        request.options.w = Level::LocalQuorum;
        self.0.submit(request)
    }
}

/// Clients with lower numbers stay in one region. The others carry their sessions between the regions.
const RESIDENT_CLIENTS: u32 = 6;

/// Runs eight clients with sessions for about 13 minutes.
async fn run_clients(seed: u64, runner: &Runner) {
    let nodes = Arc::clone(&runner.nodes);
    let nodes = Arc::new(move |at| nodes(at).map(|kv| Arc::new(LocalQuorum(kv)) as Arc<dyn Kv>));
    let runner = Runner { nodes, sessions: true, ..runner.clone() };
    let options = workload::Options {
        clients: 8,
        nodes: 6,
        steps: 780,
        n: 3,
        strict: true,
        one: false,
        least_w: 2,
        least_r: 2,
        latest: false,
        think: SECOND,
    };
    let mut plan = Plan::generate(seed, &options);
    for (client, steps) in (0..RESIDENT_CLIENTS).zip(&mut plan.clients) {
        steps.iter_mut().for_each(|step| step.node = client % 2 * 3 + step.node % 3);
    }
    join_all((0..).zip(&plan.clients).map(|(client, steps)| runner.client(client, steps))).await;
}

/// Pauses and then kills each node in turn. Returns whether a relay failure forced a direct send.
async fn fail_relays(cluster: &Cluster) -> bool {
    let mut fell_back = false;
    for machine in 0..6 {
        cluster.pause(machine);
        cluster.time().sleep(2 * SECOND).await;
        cluster.resume(machine);
        cluster.time().sleep(2 * SECOND).await;
        fell_back |= counter(cluster, "relay_fallbacks") > 0;
        cluster.crash(machine, CrashKind::Killed);
        cluster.time().sleep(SECOND).await;
        cluster.start(machine).await.unwrap();
        cluster.time().sleep(5 * SECOND).await;
    }
    fell_back
}

async fn cut_for_ten_minutes(cluster: &Cluster, runner: &Runner) {
    let before = runner.recorder.lines().len();
    wan_links(cluster).for_each(|(from, to)| cluster.net().cut(&from, &to));
    cluster.time().sleep(600 * SECOND).await;

    let (mut residents, mut served) = (std::collections::BTreeMap::new(), [0, 0]);
    for line in &runner.recorder.lines()[before..] {
        match (&line.event, residents.get(&line.op).copied()) {
            (Event::Invoke(invoke), _) if invoke.client < RESIDENT_CLIENTS => {
                residents.insert(line.op, invoke.client as usize % 2);
            }
            (Event::Ok(_), Some(region)) => served[region] += 1,
            (failure, Some(_)) => panic!("a request failed during the cut: {failure:?}"),
            (_, None) => {}
        }
    }
    assert!(served.iter().all(|requests| *requests > 2000), "{served:?}");
    let us = cluster.node(EU[0]).unwrap().regions_view().regions.remove(1);
    assert!(us.state == Reachability::Down && us.backlog > 0, "{us:?}");
    assert!(!replicas_agree(cluster));
    cluster.net().heal();
}

#[test]
fn regions_serve_through_a_long_cut_and_relay_failures_then_converge() {
    for seed in scenario_seeds(8) {
        sim(seed, |time| async move {
            let cluster = two_regions(time, seed, NodeWrappers::default()).await;
            let runner = drive::runner(&cluster);
            let faults = async {
                assert!(fail_relays(&cluster).await, "seed {seed}: no relay failed");
                cut_for_ten_minutes(&cluster, &runner).await;
                fail_relays(&cluster).await;
            };
            tokio::join!(run_clients(seed, &runner), faults);
            // The final checks read every key, which would repair it, so check convergence first.
            time.sleep(60 * SECOND).await;
            assert!(replicas_agree(&cluster), "seed {seed}");
            assert!(counter(&cluster, "relay_writes") > 100, "seed {seed}");
            let mut violations = finish::finish(&cluster, &runner, &Entropy::seeded(seed)).await;
            let history = runner.recorder.lines();
            violations.extend(lost::check(&history));
            violations.extend(session::check(&history, session::Rules { n: 6, floors: true }));
            assert!(violations.is_empty(), "seed {seed}: {violations:#?}");
            cluster.end();
        });
    }
}
