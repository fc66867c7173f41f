//! I/O for cluster bootstrap and joining: probes the seeds, stores the first layout and answers probes.

mod init;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tracing::{error, info};

pub(crate) use self::init::{InitError, InitOutcome};
use super::fleet::Discovery;
use super::joiners::{Joiners, member_entry};
use super::replacement::ReplacementGuard;
use super::seed_lookup::SeedLookup;
use super::seeds::Seeds;
use super::{
    DirectoryContents, Fleet, FleetMemory, JoinState, LayoutManager, LayoutSnapshot, NodeContext, joiner_space,
    reachability,
};
use crate::dynamo::peers::{Caller, Peers};
use crate::platform::env::Env;
use crate::platform::transport::Hello;
use crate::platform::transport::messages::layouts::{AbortProposalsRequest, Layouts, LayoutsReply, WirePaxosRequest};
use crate::platform::transport::messages::membership::{QueryFreeSpace, QueryReachability, Reachability};
use crate::platform::transport::messages::{Probe, ProbeReply, RefusalCode, RefusalReply};
use crate::protocol::ring::bootstrap::{
    Bootstrap, BootstrapParams, BootstrapStep, FoundingRule, ProbeAnswer, ProbeResult, StartOptions,
};
use crate::protocol::ring::{Chain, Layout, Member};
use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{ClusterId, Setting};

/// Timeout of one probe to a seed.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);
/// Delay between rounds of seed probes.
const PROBE_INTERVAL: Duration = Duration::from_millis(250);

/// Options for bootstrapping or joining a cluster.
#[derive(Clone, Debug)]
pub(crate) struct BootstrapOptions {
    /// This node's member entry for the layout.
    pub(crate) me: Member,
    /// Parameters for creating a new cluster.
    pub(crate) terms: BootstrapParams,
    /// Whether to join an existing cluster automatically, instead of waiting for an operator's layout plan.
    pub(crate) auto_join: Setting<bool>,
}

/// The settings that keep a node from serving in a second cluster (I-ONE).
pub(crate) struct Precautions {
    pub(crate) rule: FoundingRule,
    /// With this, the node creates no cluster, and also asks the members that call it for admission.
    pub(crate) cluster_exists: Option<ClusterEvidence>,
    /// An older cluster that this one is meant to replace.
    pub(crate) replaces: Option<ClusterId>,
}

/// The source from which a node knows that its cluster exists.
#[derive(Clone, Debug)]
pub(crate) enum ClusterEvidence {
    Setting,
    File(PathBuf),
    /// The member at this address, which is no seed, has connected to this node.
    Caller(String),
}

impl ClusterEvidence {
    /// Returns the step that lets this node create a cluster after its next start.
    fn remedy(&self) -> String {
        match self {
            Self::Setting => "turn off node.membership.cluster_exists".to_owned(),
            Self::File(path) => format!("delete {}", path.display()),
            Self::Caller(address) => format!("stop the member at {address}"),
        }
    }

    fn explain_wait(&self, why: &str) -> String {
        format!(
            "this node knows that its cluster exists, and has reached no member yet ({why}). Start a member, or add one \
             to node.seeds. Only if no member has data any more, {} and restart to create a new cluster",
            self.remedy()
        )
    }
}

/// Service that bootstraps or joins a cluster, and handles peers' probe, layout and Paxos requests.
#[derive(Clone)]
pub(crate) struct ClusterService {
    inner: Arc<Inner>,
}

struct Inner {
    env: Env,
    peers: Peers,
    manager: LayoutManager,
    bootstrap: Mutex<Option<Bootstrap>>,
    joiners: Joiners,
    seeds: Mutex<Seeds>,
    seed_lookup: SeedLookup,
    rule: FoundingRule,
    /// Number of calls of `init` in progress.
    inits: AtomicUsize,
    /// Whether a call of `init` has reported that it created the cluster.
    has_reported_init: AtomicBool,
    cluster_exists: Option<ClusterEvidence>,
    replacement_guard: ReplacementGuard,
    is_fleet: bool,
    /// Former fellow members, through which a fleet's member can also rejoin.
    contacts: Vec<String>,
    /// Whether a seed has answered with a layout.
    has_found_cluster: AtomicBool,
    options: BootstrapOptions,
}

impl std::fmt::Debug for ClusterService {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ClusterService").field("me", &self.inner.options.me.name).finish_non_exhaustive()
    }
}

impl ClusterService {
    /// Creates the service, which is idle until [`Self::enter`] is called. With `fleet`, the node founds or joins a fleet.
    pub(crate) fn new(
        env: &Env,
        peers: Peers,
        manager: LayoutManager,
        options: BootstrapOptions,
        fleet: Option<&FleetMemory>,
        Precautions { rule, cluster_exists, replaces }: Precautions,
    ) -> Self {
        peers.register(manager.clone(), reachability::serve);
        peers.register(manager.inner.replica.clone(), |replica, _, _: QueryFreeSpace| async move {
            joiner_space::free_space(&replica)
        });

        let inner = Inner {
            replacement_guard: ReplacementGuard::new(NodeContext::of(&manager), replaces),
            cluster_exists,
            env: env.clone(),
            peers,
            manager,
            bootstrap: Mutex::new(None),
            joiners: Joiners::new(env),
            seeds: Mutex::new(Seeds::new(&options.terms.seeds, &options.me.peer_address)),
            seed_lookup: SeedLookup::new(&options.terms.seeds),
            rule,
            inits: AtomicUsize::new(0),
            has_reported_init: AtomicBool::new(false),
            is_fleet: fleet.is_some(),
            contacts: fleet.map(|memory| memory.contacts.clone()).unwrap_or_default(),
            has_found_cluster: AtomicBool::new(false),
            options,
        };
        Self { inner: Arc::new(inner) }
    }

    pub(super) fn seed_lookup(&self) -> &SeedLookup {
        &self.inner.seed_lookup
    }

    /// Returns whether a seed name stands for all its addresses. In a list with one seed per node, further addresses are
    /// those of the same machine, and need not all answer.
    fn resolves_seeds(&self) -> bool {
        let BootstrapParams { seeds, bootstrap_expect, .. } = &self.inner.options.terms;
        self.inner.is_fleet || seeds.len() == 1 || *bootstrap_expect > Some(seeds.len())
    }

    fn current_seeds(&self) -> Vec<String> {
        let mut seeds = self.inner.seeds.lock();
        if self.resolves_seeds() {
            seeds.set_resolved(&self.inner.seed_lookup.addresses());
        }
        seeds.advertised()
    }

    /// Returns the seeds that must all be empty for a new cluster. A fleet does without vacant addresses, if enough are left.
    fn founders(&self, discovery: Option<&Discovery<'_>>) -> Vec<String> {
        let all = self.current_seeds();
        let Some(discovery) = discovery else { return all };
        let vacant = discovery.vacant(&self.inner.seed_lookup.addresses());
        let seeds = self.inner.seeds.lock();
        let running: Vec<String> =
            all.iter().filter(|seed| !vacant.contains(&seeds.configured(seed))).cloned().collect();
        if Some(running.len()) >= self.inner.options.terms.bootstrap_expect { running } else { all }
    }

    /// Returns the reason that this node may only join. The first seed does not probe members that are no seeds, so a seed
    /// that has met one must remember it.
    fn evidence(&self) -> Option<ClusterEvidence> {
        let Inner { peers, seeds, options, cluster_exists, is_fleet, .. } = &*self.inner;
        let seeds = seeds.lock().advertised();
        // A fleet finds all its members through DNS, and any other node joins only the cluster of its seeds.
        let may_found = !is_fleet && (seeds.is_empty() || seeds.contains(&options.me.peer_address));
        let caller = peers.handshakes().member_addresses().into_iter().find(|address| !seeds.contains(address));
        cluster_exists.clone().or(caller.filter(|_| may_found).map(ClusterEvidence::Caller))
    }

    /// Returns whether a seed has turned out to be a member of an existing cluster.
    pub(crate) fn has_found_cluster(&self) -> bool {
        self.inner.has_found_cluster.load(Ordering::Acquire)
    }

    /// Returns the register of nodes waiting to join.
    #[must_use]
    pub(crate) fn joiners(&self) -> &Joiners {
        &self.inner.joiners
    }

    /// Runs until this node is a member, or a guest of `fleet`, and returns the newest layout. Returns `None` if it cannot
    /// join without operator action.
    pub(crate) async fn enter(&self, fleet: Option<&Fleet>) -> Option<Layout> {
        let inner = &self.inner;
        let discovery = fleet.map(Discovery::new);
        let discovery = discovery.as_ref();
        let directory = match inner.manager.directory() {
            Ok(directory) => directory,
            Err(error) => return self.refuse_to_serve(format!("the data directory cannot be read: {error}")),
        };

        let BootstrapOptions { me, terms, .. } = inner.options.clone();
        let is_fresh = directory == DirectoryContents::Fresh;
        if is_fresh && self.resolves_seeds() {
            inner.seed_lookup.start(&inner.manager);
        }
        let seeds = self.current_seeds();
        let terms = BootstrapParams { seeds, ..terms };

        let options = StartOptions {
            fleet_time: inner.is_fleet.then(|| inner.env.clock.wall()),
            rule: inner.rule,
            cluster_exists: self.evidence().is_some(),
        };
        let (bootstrap, mut step) = Bootstrap::start(me, terms, directory, options);
        *inner.bootstrap.lock() = Some(bootstrap);

        loop {
            step = match step {
                BootstrapStep::Serve(chain) => return self.become_member(chain).await,
                BootstrapStep::Found(chain) | BootstrapStep::Adopt(chain) => match inner.manager.flush(&chain).await {
                    Ok(()) => self.advance(Bootstrap::on_flushed),
                    Err(error) => return self.refuse_to_serve(format!("the layout could not be stored: {error}")),
                },
                BootstrapStep::Probe { round, seeds } => self.probe_seeds(round, &seeds, discovery).await,
                BootstrapStep::Wait { why } => {
                    if let Some(chain) = discovery.and_then(Discovery::end_round) {
                        return self.become_guest(chain).await;
                    }
                    self.wait(why).await;
                    let seeds = self.founders(discovery);
                    self.advance(|bootstrap| bootstrap.begin_round_with(seeds, inner.env.clock.wall()))
                }
                BootstrapStep::Refuse { why } => return self.refuse_to_serve(why),
            };
        }
    }

    /// Publishes why this node is in no cluster, and sleeps until the next round.
    async fn wait(&self, why: String) {
        let Inner { env, manager, .. } = &*self.inner;
        if manager.join_state() != JoinState::Waiting(why.clone()) {
            info!(why = why, "not in a cluster yet");
        }
        manager.set_join_state(JoinState::Waiting(why));
        env.clock.sleep(PROBE_INTERVAL).await;
    }

    async fn become_member(&self, chain: Chain) -> Option<Layout> {
        let Inner { manager, peers, replacement_guard, .. } = &*self.inner;
        let layout = chain.newest().clone();
        let begun = async {
            replacement_guard.start(&chain).await?;
            manager.begin(chain).await
        };
        if let Err(error) = begun.await {
            return self.refuse_to_serve(format!("the data directory cannot be read: {error}"));
        }

        let cluster = layout.cluster();
        info!(%cluster, version = layout.version(), members = layout.members().len(), "this node is a member of the cluster");
        peers.update_hello(|hello| hello.cluster = Some(layout.handshake_id()));
        Some(layout)
    }

    async fn become_guest(&self, chain: Chain) -> Option<Layout> {
        let Inner { manager, peers, options, .. } = &*self.inner;
        let layout = chain.newest().clone();
        *self.inner.bootstrap.lock() = None;
        if let Err(error) = manager.begin_as_guest(chain, &options.me.region).await {
            return self.refuse_to_serve(format!("the layout could not be stored: {error}"));
        }
        peers.update_hello(|hello| hello.cluster = Some(layout.handshake_id()));
        Some(layout)
    }

    /// Renews a guest's join request at the members that are up. Their heartbeats tell it of its admission.
    pub(crate) fn ask_for_admission(&self, snapshot: &LayoutSnapshot, is_stopping: bool) {
        let Inner { env, peers, .. } = &*self.inner;
        for member in snapshot.newest().members().iter().filter(|member| peers.up().is_up(member.store)) {
            let call = peers.call_address(
                &member.peer_address,
                Some(member.store),
                &self.join_request(is_stopping),
                PROBE_TIMEOUT,
            );
            env.tasks.spawn(async move { drop(call.await) });
        }
    }

    /// An instance that is stopping withdraws its request, by asking for an operator's plan.
    fn join_request(&self, is_stopping: bool) -> Probe {
        let BootstrapOptions { me, auto_join, .. } = &self.inner.options;
        Probe { weight: me.weight, by_plan: is_stopping || !auto_join.get() }
    }

    fn refuse_to_serve(&self, reason: String) -> Option<Layout> {
        error!(why = reason, "this node refuses to serve requests");
        self.inner.manager.set_join_state(JoinState::Refused(reason));
        None
    }

    fn advance(&self, event: impl FnOnce(&mut Bootstrap) -> BootstrapStep) -> BootstrapStep {
        self.with_bootstrap(event).unwrap_or_else(|| BootstrapStep::Wait { why: "starting".into() })
    }

    /// Passes an event to the state machine, if it has started, after the facts that can change between events.
    fn with_bootstrap<T>(&self, event: impl FnOnce(&mut Bootstrap) -> T) -> Option<T> {
        let cluster_exists = self.evidence().is_some();
        self.inner.bootstrap.lock().as_mut().map(|bootstrap| {
            bootstrap.set_cluster_exists(cluster_exists);
            bootstrap.set_init(self.inner.inits.load(Ordering::Acquire) > 0);
            event(bootstrap)
        })
    }

    /// Runs one probe round. It ends as soon as a seed reports this node's admission, since requests then wait for it.
    async fn probe_seeds(&self, round: u64, seeds: &[String], discovery: Option<&Discovery<'_>>) -> BootstrapStep {
        let mut others: BTreeSet<String> = self.inner.contacts.iter().cloned().collect();
        others
            .extend(discovery.into_iter().flat_map(|discovery| discovery.vacant(&self.inner.seed_lookup.addresses())));
        if self.evidence().is_some() && !self.inner.is_fleet {
            others.extend(self.inner.peers.handshakes().member_addresses());
        }

        let mut probes = FuturesUnordered::new();
        for seed in seeds.iter().chain(others.iter().filter(|other| !seeds.contains(other))) {
            let address = self.inner.seeds.lock().configured(seed);
            probes.push(async move { (seed, self.probe(&address, discovery).await, address) });
        }

        let mut members = Vec::new();
        let unanswered = if seeds.is_empty() { "it has no other seed" } else { "waiting for the seeds to answer" };
        let mut next = BootstrapStep::Wait { why: unanswered.into() };

        while let Some((seed, result, address)) = probes.next().await {
            let is_member = matches!(result, ProbeResult::Ring(_));
            if !is_member && !seeds.contains(seed) {
                continue;
            }

            if is_member {
                self.inner.has_found_cluster.store(true, Ordering::Release);
                members.push(address);
            }
            next = self.advance(|bootstrap| bootstrap.on_probe_result(round, seed, result));
            if !matches!(next, BootstrapStep::Wait { .. }) {
                return next;
            }
        }

        if members.is_empty()
            && let (Some(evidence), BootstrapStep::Wait { why }) = (self.evidence(), &next)
        {
            return BootstrapStep::Wait { why: evidence.explain_wait(why) };
        }

        // Always query the same member, so that the reported reason is stable.
        let Some(member) = members.iter().min() else { return next };
        let answer = self.inner.peers.call_address(member, None, &QueryReachability {}, PROBE_TIMEOUT).await;
        let Reachability { problem, waits_for } = answer.ok().and_then(|answer| answer.reply.ok()).unwrap_or_default();
        match (problem, next) {
            (Some(problem), _) => BootstrapStep::Wait { why: format!("this node cannot join: {problem}") },
            (None, BootstrapStep::Wait { why }) => {
                let remedy = waits_for.as_deref().unwrap_or("`quorate status` on a member shows what that waits for");
                BootstrapStep::Wait { why: format!("{why}; {remedy}") }
            }
            (None, next) => next,
        }
    }

    async fn probe(&self, seed: &str, discovery: Option<&Discovery<'_>>) -> ProbeResult {
        let call = async {
            if let Some(discovery) = discovery {
                discovery.check(seed, PROBE_TIMEOUT).await?;
            }
            let request = self.join_request(discovery.is_some_and(Discovery::is_stopping));
            self.inner.peers.call_address(seed, None, &request, PROBE_TIMEOUT).await
        };
        let answer = match call.await {
            Ok(answer) => answer,
            Err(error) => {
                if error.reached_self() {
                    self.inner.seeds.lock().reached_self(seed);
                }
                return ProbeResult::Silent(error.to_string());
            }
        };
        self.inner.seeds.lock().reached_peer(seed, &answer.from.peer_address);

        let result = answer.reply.map_or(ProbeResult::Busy, |probed| self.interpret_probe_reply(&answer.from, probed));
        if let (Some(discovery), ProbeResult::Ring(chain)) = (discovery, &result) {
            discovery.record_chain(answer.from.store, chain);
        }
        result
    }

    fn interpret_probe_reply(&self, from: &Hello, probed: ProbeReply) -> ProbeResult {
        match probed.chain.map(|chain| Chain::decode(&chain)) {
            Some(Ok(chain)) => ProbeResult::Ring(chain),
            Some(Err(bad)) => ProbeResult::Silent(format!("its layouts cannot be decoded: {bad}")),
            None if probed.fresh => {
                if let Some((local, remote)) = self.inner.peers.hello().other_defaults(from) {
                    // These settings are fixed by layout 1, so all initial members must agree on them.
                    return ProbeResult::Silent(format!(
                        "its [cluster] settings differ: it has {remote}; this node has {local}"
                    ));
                }
                ProbeResult::Fresh {
                    member: member_entry(from, probed.weight),
                    seeds: probed.seeds,
                    has_init: probed.has_init,
                }
            }
            None => ProbeResult::Busy,
        }
    }

    fn handle_probe(&self, from: &Hello, probe: Probe) -> ProbeReply {
        let weight = self.inner.options.me.weight;
        let answer = match self.inner.manager.snapshot() {
            Some(snapshot) if snapshot.is_guest() => None,
            // A node that has been reset must find the older cluster instead.
            _ if self.inner.peers.handshakes().older_cluster.get().is_some() => None,
            // The history may have grown since bootstrap.
            Some(snapshot) => Some(ProbeAnswer::Ring((*snapshot.chain).clone())),
            None => self.with_bootstrap(|bootstrap| bootstrap.on_probe(&from.peer_address)),
        };

        let nothing = ProbeReply { fresh: false, chain: None, seeds: Vec::new(), weight, has_init: false };
        match answer {
            Some(ProbeAnswer::Ring(chain)) => {
                self.register_joiner(from, &probe);
                ProbeReply { chain: Some(chain.encode()), ..nothing }
            }
            Some(ProbeAnswer::Fresh { seeds, has_init }) => ProbeReply { fresh: true, seeds, has_init, ..nothing },
            Some(ProbeAnswer::Busy) | None => nothing,
        }
    }

    /// Records a join request, and checks in the background that the members can connect to its sender, and that
    /// it has room for its share.
    fn register_joiner(&self, from: &Hello, probe: &Probe) {
        let Some(layout) = self.inner.manager.newest() else { return };
        let is_empty = from.cluster.is_none() || self.inner.peers.guests().contains(from.store);
        if layout.member_by_store(from.store).is_some() {
            self.inner.joiners.forget(from.store);
        } else if is_empty && self.inner.joiners.record_probe(from, probe) {
            let inner = Arc::clone(&self.inner);
            let joiner = from.clone();
            let weight = probe.weight;
            self.inner.env.tasks.spawn(async move {
                let replica = &inner.manager.inner.replica;
                let problem = match reachability::check(&inner.peers, &layout, &joiner).await {
                    Ok(()) => joiner_space::check(&inner.peers, replica, &layout, &joiner, weight).await,
                    Err(problem) => Some(problem),
                };
                inner.joiners.record_check(&joiner, problem);
            });
        }
    }

    async fn serve_layouts(self, caller: Caller, request: Layouts) -> Result<LayoutsReply, RefusalReply> {
        if self.inner.peers.hello().cluster != caller.hello.cluster {
            return Err(RefusalReply::new(RefusalCode::NotOwner, "layouts are only sent to nodes of the same cluster"));
        }
        Ok(self.inner.manager.layouts_since(request.since))
    }

    /// Registers the handlers for probe, layout and Paxos requests.
    pub(crate) fn serve(&self) {
        let Inner { peers, manager, .. } = &*self.inner;
        peers.register(
            self.clone(),
            |this, caller, probe: Probe| async move { this.handle_probe(&caller.hello, probe) },
        );
        peers.register_fallible(self.clone(), Self::serve_layouts);

        // An acceptor needs the parent layout, so it catches up with the proposer first.
        peers.register_fallible(manager.clone(), |manager, caller, request: WirePaxosRequest| async move {
            manager.catch_up_with_sender(&caller.hello, caller.newest_layout).await;
            manager.serve_decide(&request).await.map_err(RefusalReply::from)
        });
        peers.register_fallible(manager.clone(), |manager, caller, request: AbortProposalsRequest| async move {
            manager.catch_up_with_sender(&caller.hello, caller.newest_layout).await;
            manager.handle_abort_request(&request).map_err(RefusalReply::from)
        });
    }
}
