//! Cluster bootstrap: which node creates layout 1, and how the others learn it.
//!
//! Accidentally creating two clusters loses data, so the rules are strict:
//!
//! - Only the first seed, or a node without seeds, creates the cluster. It does so from the first `bootstrap_expect` seeds,
//!   and only if *every* seed answers, is empty and has the same seed list. A fleet is created from all of them.
//! - One or two empty seeds may be all that is reachable of a cluster that has lost their disks. They also need an
//!   operator's `init` on one of them, unless the [`FoundingRule`] waives that (I-ONE).
//! - The other nodes wait. Once the cluster exists, one reply is enough to learn its layouts.
//! - A layout is flushed before it is sent to any peer.
//! - A node with data never creates a cluster.
//! - Nor does a node that knows that its cluster exists, and it does not count as empty for the first seed (I-ONE).
//!
//! Replies count only in the probe round that requested them. A node starts a new round after telling the first seed
//! that it is empty, because an earlier reply may carry the layout of a first seed that has since been wiped. Without
//! this rule the model checker finds two clusters.
//!
//! [`Bootstrap`] is a state machine; the caller probes, flushes and waits.

use std::collections::{BTreeMap, BTreeSet};

use crate::protocol::ring::layout::MEMBERS_MAX;
use crate::protocol::ring::planning::planner;
use crate::protocol::ring::{BucketSettings, Chain, Grid, Layout, Member};
use crate::protocol::types::Wall;

/// Number of empty seeds that create a cluster without an operator.
const SEEDS_WITHOUT_INIT: usize = 3;

/// The consent that empty seeds need to create a cluster.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub enum FoundingRule {
    /// That of any number of seeds. A cluster on loopback has no members on other machines, and fleets merge.
    #[default]
    AnySeeds,
    /// That of three seeds, or of an operator.
    ThreeSeedsOrInit,
}

/// Contents of a data directory at startup.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum DirectoryContents {
    /// No data and no layout.
    Fresh,
    /// Data, but no layout.
    DataOnly,
    /// A layout history.
    Ring(Chain),
}

/// Parameters for creating a cluster. They must be equal on all nodes.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct BootstrapParams {
    /// The cluster's display name.
    pub cluster_name: String,
    /// The division of the ring into partitions.
    pub grid: Grid,
    /// Maximum number of replicas per partition and region.
    pub replicas_max: u8,
    /// Settings of unconfigured buckets.
    pub default_bucket: BucketSettings,
    /// The seeds' advertised peer addresses, in the same order on all nodes. May include this node.
    pub seeds: Vec<String>,
    /// Number of initial members, including the first seed. Defaults to the number of seeds.
    pub bootstrap_expect: Option<usize>,
}

/// Result of probing a seed.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum ProbeResult {
    /// The seed is empty and in no cluster.
    Fresh {
        /// The seed's member entry.
        member: Member,
        /// The seed's own seed list.
        seeds: Vec<String>,
        /// Whether an operator's `init` is in progress there.
        has_init: bool,
    },
    /// The seed is in a cluster with this layout history.
    Ring(Chain),
    /// The seed is flushing a layout, or has data but no layout.
    Busy,
    /// No usable reply arrived, for the given reason.
    Silent(String),
}

/// This node's reply to a probe.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ProbeAnswer {
    /// This node is empty.
    Fresh {
        /// Its seed list.
        seeds: Vec<String>,
        /// Whether an operator's `init` is in progress here.
        has_init: bool,
    },
    /// This node is in a cluster with the given layout history.
    Ring(Chain),
    /// This node is neither empty nor a member.
    Busy,
}

/// The caller's next action during bootstrap.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum BootstrapStep {
    /// Probe these seeds and pass each result to [`Bootstrap::on_probe_result`].
    Probe {
        /// The round that the answers belong to.
        round: u64,
        /// The addresses to probe.
        seeds: Vec<String>,
    },
    /// Flush this newly created layout 1, then call [`Bootstrap::on_flushed`].
    Found(Chain),
    /// Flush this received history, which lists this node, then call [`Bootstrap::on_flushed`].
    Adopt(Chain),
    /// Serve as a member of the newest of these layouts.
    Serve(Chain),
    /// Report the reason, and call [`Bootstrap::begin_round`] after a delay.
    Wait {
        /// Human-readable reason for waiting.
        why: String,
    },
    /// Report the reason and stop trying to join.
    Refuse {
        /// The problem and how to fix it.
        why: String,
    },
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
enum State {
    Fresh,
    Flushing,
    Member,
    Refused,
}

/// State machine that takes a node from startup to cluster membership.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Bootstrap {
    me: Member,
    params: BootstrapParams,
    state: State,
    /// The layouts being flushed, or served.
    chain: Option<Chain>,
    round: u64,
    probe_results: BTreeMap<String, ProbeResult>,
    /// The time at which this round began, if the cluster is a fleet.
    fleet_time: Option<Wall>,
    rule: FoundingRule,
    cluster_exists: bool,
    has_init: bool,
}

/// The circumstances of a start that [`BootstrapParams`] does not describe.
#[derive(Clone, Copy, Debug, Default)]
pub struct StartOptions {
    /// The current time, if a cluster that this node creates is a fleet.
    pub fleet_time: Option<Wall>,
    /// The consent that a new cluster needs.
    pub rule: FoundingRule,
    /// Whether the node may only join.
    pub cluster_exists: bool,
}

impl Bootstrap {
    /// Creates the state machine from the data directory's contents and returns the first step.
    #[must_use]
    pub fn start(
        me: Member,
        params: BootstrapParams,
        directory: DirectoryContents,
        StartOptions { fleet_time, rule, cluster_exists }: StartOptions,
    ) -> (Self, BootstrapStep) {
        let mut this = Self {
            me,
            params,
            state: State::Fresh,
            chain: None,
            round: 0,
            probe_results: BTreeMap::new(),
            fleet_time,
            rule,
            cluster_exists,
            has_init: false,
        };

        let step = match directory {
            DirectoryContents::DataOnly => this.refuse(
                "the data directory holds data but no layout, so its cluster is unknown. Move the directory \
                 away and start with an empty one; the node then rejoins as its own replacement",
            ),
            DirectoryContents::Ring(chain) if chain.newest().has_member(this.me.node, this.me.store) => {
                this.state = State::Member;
                this.chain = Some(chain.clone());
                BootstrapStep::Serve(chain)
            }
            DirectoryContents::Ring(chain) => {
                let reason = this.non_member_reason(&chain);
                this.refuse(reason)
            }
            DirectoryContents::Fresh => match this.config_error() {
                Some(reason) => this.refuse(reason),
                None => this.begin_round(),
            },
        };
        (this, step)
    }

    fn config_error(&self) -> Option<String> {
        let seeds = &self.params.seeds;
        let expect = self.params.bootstrap_expect;
        if seeds.iter().collect::<BTreeSet<_>>().len() < seeds.len() {
            return Some("seeds: an address is listed twice".into());
        }
        match expect {
            Some(0) => Some("bootstrap_expect must be at least 1, because it includes the first seed".into()),
            Some(n) if n > max_initial_members(seeds) => Some(format!(
                "bootstrap_expect is {n}, but there are {} seeds; all initial members must be seeds, so lower \
                 it or add seeds",
                seeds.len()
            )),
            _ => None,
        }
    }

    fn refuse(&mut self, reason: impl Into<String>) -> BootstrapStep {
        self.state = State::Refused;
        BootstrapStep::Refuse { why: reason.into() }
    }

    /// Records whether this node knows that its cluster exists.
    pub fn set_cluster_exists(&mut self, exists: bool) {
        self.cluster_exists = exists;
    }

    /// Records whether an operator's `init` is in progress.
    pub fn set_init(&mut self, has_init: bool) {
        self.has_init = has_init;
    }

    /// Returns a cluster that a reply of this round has reported, and that does not list this node.
    pub(crate) fn reported_cluster(&self) -> Option<&Chain> {
        self.probe_results.values().find_map(|result| match result {
            ProbeResult::Ring(chain) => Some(chain),
            _ => None,
        })
    }

    /// Starts a new probe round with the seeds spelled as their nodes advertise them.
    pub(crate) fn begin_round_with(&mut self, seeds: Vec<String>, now: Wall) -> BootstrapStep {
        self.params.seeds = seeds;
        self.fleet_time = self.fleet_time.and(Some(now));
        self.begin_round()
    }

    /// Starts a new probe round. Results of earlier rounds no longer count.
    pub fn begin_round(&mut self) -> BootstrapStep {
        if self.state != State::Fresh {
            return self.current_step();
        }

        self.round += 1;
        self.probe_results.clear();
        let others =
            self.params.seeds.iter().filter(|seed| **seed != self.me.peer_address).cloned().collect::<Vec<_>>();
        if others.is_empty() && !self.cluster_exists {
            self.try_create_cluster()
        } else {
            BootstrapStep::Probe { round: self.round, seeds: others }
        }
    }

    fn current_step(&self) -> BootstrapStep {
        match (&self.state, &self.chain) {
            (State::Member, Some(chain)) => BootstrapStep::Serve(chain.clone()),
            (State::Flushing, _) => BootstrapStep::Wait { why: "flushing the layout".into() },
            _ => BootstrapStep::Wait { why: "refusing to join".into() },
        }
    }

    /// Handles the result of probing `seed` in `round`.
    pub fn on_probe_result(&mut self, round: u64, seed: &str, result: ProbeResult) -> BootstrapStep {
        if self.state != State::Fresh {
            return self.current_step();
        }

        // Any member can report the cluster.
        let counts = matches!(result, ProbeResult::Ring(_)) || self.params.seeds.iter().any(|listed| listed == seed);
        if round != self.round || !counts {
            return BootstrapStep::Wait { why: format!("the reply from seed {seed} arrived too late; probing again") };
        }

        if let ProbeResult::Ring(chain) = &result
            && chain.removed_stores().contains(&self.me.store)
        {
            // This store was admitted and removed again before it learned of either.
            let reason = self.non_member_reason(chain);
            return self.refuse(reason);
        }
        if let ProbeResult::Ring(chain) = &result
            && chain.newest().has_member(self.me.node, self.me.store)
        {
            return self.begin_flush(chain.clone(), BootstrapStep::Adopt(chain.clone()));
        }

        self.probe_results.insert(seed.to_owned(), result);
        self.try_create_cluster()
    }

    /// Completes joining once the created or adopted layout is on disk. Probes now receive it.
    pub fn on_flushed(&mut self) -> BootstrapStep {
        if self.state == State::Flushing {
            self.state = State::Member;
        }
        self.current_step()
    }

    /// Returns the reply to a probe from the node that advertises the address `caller`.
    pub fn on_probe(&mut self, caller: &str) -> ProbeAnswer {
        match (&self.state, &self.chain) {
            (State::Member, Some(chain)) => ProbeAnswer::Ring(chain.clone()),
            (State::Fresh, _) if !self.cluster_exists => {
                if self.params.seeds.first().is_some_and(|first| first == caller) {
                    // The first seed may create the cluster based on this reply, so ignore probe results still in
                    // flight.
                    self.round += 1;
                    self.probe_results.clear();
                }
                ProbeAnswer::Fresh { seeds: self.params.seeds.clone(), has_init: self.has_init }
            }
            _ => ProbeAnswer::Busy,
        }
    }

    fn begin_flush(&mut self, chain: Chain, step: BootstrapStep) -> BootstrapStep {
        self.state = State::Flushing;
        self.chain = Some(chain);
        self.probe_results.clear();
        step
    }

    fn create_cluster(&mut self, members: Vec<Member>) -> BootstrapStep {
        let BootstrapParams { cluster_name, grid, replicas_max, default_bucket, .. } = &self.params;
        let layout = planner::initial_layout(cluster_name, *grid, *replicas_max, default_bucket.clone(), members);
        let layout = layout.and_then(|layout| match self.fleet_time {
            Some(now) => layout.into_fleet(now),
            None => layout.into_format_5(),
        });

        match layout {
            Ok(layout) => {
                let chain = Chain::bootstrapped(layout);
                self.begin_flush(chain.clone(), BootstrapStep::Found(chain))
            }
            Err(error) => BootstrapStep::Wait { why: format!("cannot create a cluster from these nodes: {error}") },
        }
    }

    /// Creates the cluster if all conditions hold, and otherwise reports the unmet one.
    fn try_create_cluster(&mut self) -> BootstrapStep {
        let wait = |why: String| BootstrapStep::Wait { why };
        if let Some(chain) = self.reported_cluster() {
            return wait(self.non_member_reason(chain));
        }
        if self.cluster_exists {
            return wait(self.no_member_reason());
        }

        let seeds = &self.params.seeds;
        if let Some(expected) = self.params.bootstrap_expect.filter(|expected| *expected > seeds.len().max(1)) {
            let listed = seeds.join(", ");
            return wait(format!("waiting for {expected} nodes (node.bootstrap_expect); the seeds lead to [{listed}]"));
        }

        for (seed, result) in &self.probe_results {
            match result {
                ProbeResult::Fresh { seeds: theirs, .. } if theirs != seeds => {
                    return wait(format!(
                        "seed lists differ: {seed} has [{}], this node [{}]; give all nodes the same node.seeds \
                         to bootstrap the cluster",
                        theirs.join(", "),
                        seeds.join(", ")
                    ));
                }
                ProbeResult::Silent(reason) => return wait(format!("waiting for seed {seed}: {reason}")),
                ProbeResult::Busy => {
                    return wait(format!(
                        "waiting for seed {seed}: it is neither empty nor a cluster member, or it knows that its \
                         cluster exists; its status gives the reason"
                    ));
                }
                ProbeResult::Fresh { .. } | ProbeResult::Ring(_) => {}
            }
        }

        let me = &self.me.peer_address;
        let mut members = vec![self.me.clone()];
        let mut has_init = self.has_init;
        for seed in seeds.iter().filter(|seed| *seed != me) {
            let Some(ProbeResult::Fresh { member, has_init: theirs, .. }) = self.probe_results.get(seed) else {
                return wait(format!("waiting for seed {seed}"));
            };
            members.push(member.clone());
            has_init |= theirs;
        }

        // Two names of one node are one seed.
        let agreeing = members.iter().map(|member| member.store).collect::<BTreeSet<_>>().len();
        if self.rule == FoundingRule::ThreeSeedsOrInit && agreeing < SEEDS_WITHOUT_INIT && !has_init {
            return wait(
                "waiting for a member of its cluster, or for `quorate init`: fewer than three empty seeds cannot tell a \
                 new cluster from one that they cannot reach. Run that command only to create a new one"
                    .into(),
            );
        }
        if let Some(first) = seeds.first().filter(|first| *first != me) {
            return wait(format!("waiting for {first}, the first seed, to bootstrap the cluster"));
        }

        let expected = if self.fleet_time.is_none() { self.params.bootstrap_expect } else { None };
        members.truncate(expected.unwrap_or(members.len()));
        self.create_cluster(members)
    }

    fn no_member_reason(&self) -> String {
        let failure = self.probe_results.iter().find_map(|(seed, result)| match result {
            ProbeResult::Silent(reason) => Some(format!("waiting for seed {seed}: {reason}")),
            _ => None,
        });
        failure.unwrap_or_else(|| "no seed is a member".into())
    }

    fn non_member_reason(&self, chain: &Chain) -> String {
        let layout = chain.newest();
        let name = &layout.spec().cluster_name;
        let known = layout.members().iter().find(|member| {
            member.node == self.me.node || member.name == self.me.name || member.peer_address == self.me.peer_address
        });
        if chain.removed_stores().contains(&self.me.store) {
            return format!(
                "this directory's store {} was removed from cluster {name} ({}) permanently, and its data is \
                 stale. Empty the directory and restart to join as a new node",
                self.me.store,
                layout.cluster()
            );
        }

        match known {
            Some(known) => format!(
                "cluster {name} ({}) lists {} at {} with store {}, but this directory is store {}: it was \
                 wiped, restored or replaced. The node cannot serve until a layout change replaces the old \
                 store",
                layout.cluster(),
                known.name,
                known.peer_address,
                known.store,
                self.me.store
            ),
            None => format!("not a member of cluster {name} ({}) yet", layout.cluster()),
        }
    }
}

/// Returns the `status` warning for a node that created a single-node cluster because it had no seeds.
#[must_use]
pub(crate) fn single_node_warning(layout: &Layout, seeds: &[String]) -> Option<&'static str> {
    (seeds.is_empty() && layout.version() == 1 && layout.members().len() == 1).then_some(
        "this node was started without seeds and created a single-node cluster; set node.seeds on nodes that \
         should form one cluster",
    )
}

/// Returns whether a seed has a host name, which may have several addresses.
pub(crate) fn is_name(seed: &str) -> bool {
    let host = seed.rsplit_once(':').map_or(seed, |(host, _)| host);
    !host.starts_with('[') && host.contains(|char: char| !char.is_ascii_digit() && char != '.')
}

/// Returns the highest number of nodes that these seeds can stand for.
pub(crate) fn max_initial_members(seeds: &[String]) -> usize {
    if seeds.iter().any(|seed| is_name(seed)) { MEMBERS_MAX } else { seeds.len().max(1) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::types::{NodeId, StoreId};

    fn member(number: u128) -> Member {
        Member {
            node: NodeId::from_bits(number),
            store: StoreId::from_bits(number + 100),
            name: format!("n{number}"),
            region: "home".into(),
            zone: String::new(),
            weight: 1,
            peer_address: format!("n{number}:1"),
            client_address: format!("n{number}:2"),
        }
    }

    fn terms(seeds: &[&str]) -> BootstrapParams {
        BootstrapParams {
            cluster_name: "test".into(),
            grid: Grid::new(8).unwrap(),
            replicas_max: 5,
            default_bucket: BucketSettings::default(),
            seeds: seeds.iter().map(|seed| (*seed).to_owned()).collect(),
            bootstrap_expect: None,
        }
    }

    fn fresh(number: u128, seeds: &[&str]) -> ProbeResult {
        ProbeResult::Fresh { member: member(number), seeds: terms(seeds).seeds, has_init: false }
    }

    #[track_caller]
    fn assert_reason(step: &BootstrapStep, part: &str) {
        let (BootstrapStep::Wait { why } | BootstrapStep::Refuse { why }) = step else { panic!("{step:?}") };
        assert!(why.contains(part), "{why:?} does not say {part:?}");
    }

    const ALL: &[&str] = &["n1:1", "n2:1", "n3:1"];

    #[test]
    fn node_without_seeds_bootstraps_alone_and_serves_after_flush() {
        let (mut node, step) =
            Bootstrap::start(member(1), terms(&[]), DirectoryContents::Fresh, StartOptions::default());
        let BootstrapStep::Found(chain) = step else { panic!("{step:?}") };
        let layout = chain.newest().clone();
        assert_eq!(layout.members(), [member(1)]);
        assert_eq!(node.on_probe("n2:1"), ProbeAnswer::Busy, "the layout is not sent before it is flushed");
        assert_eq!(node.on_flushed(), BootstrapStep::Serve(Chain::bootstrapped(layout.clone())));
        assert_eq!(node.on_probe("n2:1"), ProbeAnswer::Ring(Chain::bootstrapped(layout.clone())));
        assert!(
            single_node_warning(&layout, &[]).is_some() && single_node_warning(&layout, &["n1:1".into()]).is_none()
        );
    }

    #[test]
    fn first_seed_bootstraps_when_all_seeds_are_empty() {
        let (mut node, step) =
            Bootstrap::start(member(1), terms(ALL), DirectoryContents::Fresh, StartOptions::default());
        assert_eq!(step, BootstrapStep::Probe { round: 1, seeds: vec!["n2:1".into(), "n3:1".into()] });
        assert_reason(&node.on_probe_result(1, "n2:1", fresh(2, ALL)), "waiting for seed n3:1");
        let BootstrapStep::Found(chain) = node.on_probe_result(1, "n3:1", fresh(3, ALL)) else { panic!() };
        assert_eq!(chain.newest().members(), [member(1), member(2), member(3)]);
        assert_eq!((chain.newest().encode()[0], chain.voters().len()), (5, 3));
    }

    #[test]
    fn bootstrap_expect_takes_the_first_ones_but_all_must_answer() {
        let terms = BootstrapParams { bootstrap_expect: Some(2), ..terms(ALL) };
        let (mut node, _) = Bootstrap::start(member(1), terms, DirectoryContents::Fresh, StartOptions::default());
        assert_reason(&node.on_probe_result(1, "n2:1", fresh(2, ALL)), "waiting for seed n3:1");
        assert_reason(
            &node.on_probe_result(1, "n3:1", ProbeResult::Silent("refused".into())),
            "waiting for seed n3:1: refused",
        );
        let BootstrapStep::Found(chain) = node.on_probe_result(1, "n3:1", fresh(3, ALL)) else { panic!() };
        assert_eq!(chain.newest().members(), [member(1), member(2)]);
    }

    #[test]
    fn answers_of_an_earlier_round_do_not_count() {
        let (mut node, _) = Bootstrap::start(member(1), terms(ALL), DirectoryContents::Fresh, StartOptions::default());
        node.on_probe_result(1, "n2:1", fresh(2, ALL));
        node.begin_round();
        assert_reason(&node.on_probe_result(2, "n3:1", fresh(3, ALL)), "waiting for seed n2:1");
        assert_reason(&node.on_probe_result(1, "n2:1", fresh(2, ALL)), "too late");
    }

    #[test]
    fn unmet_bootstrap_conditions_are_reported() {
        let (mut second, _) =
            Bootstrap::start(member(2), terms(ALL), DirectoryContents::Fresh, StartOptions::default());
        second.on_probe_result(1, "n1:1", fresh(1, ALL));
        assert_reason(&second.on_probe_result(1, "n3:1", fresh(3, ALL)), "waiting for n1:1, the first");

        let (mut first, _) = Bootstrap::start(member(1), terms(ALL), DirectoryContents::Fresh, StartOptions::default());
        assert_reason(&first.on_probe_result(1, "n2:1", fresh(2, &["n2:1"])), "seed lists differ: n2:1 has [n2:1]");

        let (mut data, step) =
            Bootstrap::start(member(1), terms(&[]), DirectoryContents::DataOnly, StartOptions::default());
        assert_reason(&step, "start with an empty one");
        assert_reason(&data.begin_round(), "refusing to join");
        assert_eq!(data.on_probe("n2:1"), ProbeAnswer::Busy);

        let too_many = BootstrapParams { bootstrap_expect: Some(4), ..terms(&["[::1]:1", "[::2]:1", "[::3]:1"]) };
        assert_reason(
            &Bootstrap::start(member(1), too_many, DirectoryContents::Fresh, StartOptions::default()).1,
            "bootstrap_expect is 4, but there are 3 seeds",
        );
        assert_reason(
            &Bootstrap::start(member(1), terms(&["a:1", "a:1"]), DirectoryContents::Fresh, StartOptions::default()).1,
            "listed twice",
        );
    }

    #[test]
    fn duplicate_store_id_blocks_bootstrap() {
        let (mut node, _) = Bootstrap::start(member(1), terms(ALL), DirectoryContents::Fresh, StartOptions::default());
        let copy = Member { node: NodeId::from_bits(3), name: "n3".into(), peer_address: "n3:1".into(), ..member(2) };
        node.on_probe_result(1, "n2:1", fresh(2, ALL));
        let result = ProbeResult::Fresh { member: copy, seeds: terms(ALL).seeds, has_init: false };
        assert_reason(&node.on_probe_result(1, "n3:1", result), "duplicate store id");
    }

    #[test]
    fn listed_node_joins_from_one_reply_and_wiped_node_waits() {
        let layout = planner::initial_layout(
            "test",
            Grid::default(),
            5,
            BucketSettings::default(),
            (1..4).map(member).collect(),
        )
        .unwrap();
        let (mut node, _) = Bootstrap::start(member(3), terms(ALL), DirectoryContents::Fresh, StartOptions::default());
        assert_eq!(
            node.on_probe_result(1, "n2:1", ProbeResult::Ring(Chain::bootstrapped(layout.clone()))),
            BootstrapStep::Adopt(Chain::bootstrapped(layout.clone()))
        );
        assert_eq!(node.on_flushed(), BootstrapStep::Serve(Chain::bootstrapped(layout.clone())));

        // A wiped first seed must not bootstrap again, even though all seeds answer.
        let wiped = Member { node: NodeId::from_bits(77), store: StoreId::from_bits(78), ..member(1) };
        let (mut node, _) =
            Bootstrap::start(wiped.clone(), terms(ALL), DirectoryContents::Fresh, StartOptions::default());
        assert_reason(
            &node.on_probe_result(1, "n2:1", ProbeResult::Ring(Chain::bootstrapped(layout.clone()))),
            "The node cannot serve",
        );
        assert_reason(&node.on_probe_result(1, "n3:1", fresh(3, ALL)), "The node cannot serve");
        assert_reason(
            &Bootstrap::start(
                wiped,
                terms(ALL),
                DirectoryContents::Ring(Chain::bootstrapped(layout.clone())),
                StartOptions::default(),
            )
            .1,
            "The node cannot serve",
        );

        let (mut non_member, _) =
            Bootstrap::start(member(9), terms(ALL), DirectoryContents::Fresh, StartOptions::default());
        assert_reason(
            &non_member.on_probe_result(1, "n2:1", ProbeResult::Ring(Chain::bootstrapped(layout))),
            "not a member of cluster",
        );
    }

    #[test]
    fn two_names_of_one_node_count_as_one_seed() {
        let terms = BootstrapParams { bootstrap_expect: Some(2), ..terms(ALL) };
        let options = StartOptions { rule: FoundingRule::ThreeSeedsOrInit, ..StartOptions::default() };
        let (mut node, _) = Bootstrap::start(member(1), terms, DirectoryContents::Fresh, options);
        node.on_probe_result(1, "n2:1", fresh(2, ALL));
        assert_reason(&node.on_probe_result(1, "n3:1", fresh(2, ALL)), "quorate init");
    }
}
