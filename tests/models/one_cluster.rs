//! Wiped seeds beside a survivor leave one serving cluster, the older one (I-ONE).
//!
//! The first one to three machines are the seeds of the older cluster, and may lose their disks or get them back. Another
//! member survives, and may be paused. One machine is new. Every message may take any time, so the survivor can always be
//! too late to prevent a bootstrap. A stray cluster may list the first seed's address. The production rules decide whether
//! the seeds found a cluster, and whether a claim stops one.

use std::collections::BTreeSet;

use quorate::protocol::ring::bootstrap::{
    Bootstrap, BootstrapParams, BootstrapStep, DirectoryContents, FoundingRule, ProbeAnswer, ProbeResult, StartOptions,
};
use quorate::protocol::ring::replacement::{Claim, Founder};
use quorate::protocol::ring::{BucketSettings, Grid, Member};
use quorate::protocol::types::{NodeId, StoreId, Wall};

use crate::explore::{Model, assert_finds_bug, assert_safe};

const SURVIVOR: usize = 3;
const NEWCOMER: usize = 4;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Bug {
    FewSeedsNeedNoInit,
    InitOutlastsItsCall,
    ToldNodeCreates,
    ToldNodeAnswersAsEmpty,
    ForgetsCaller,
    IgnoresClaims,
    IgnoresAge,
    ClaimsUnreachedAddress,
    ReachedIsNotStored,
    JoinersJudge,
    StopIsNotStored,
    StopIsNotSpread,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
enum Cluster {
    Older,
    Second,
    Stray,
}

/// The reason that the stray cluster lists the first seed's address.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stray {
    /// It is the younger, and that name once led to a member of its own.
    ReusedName,
    /// It is the oldest of all, and one of its members advertises a wrong address.
    WrongAdvertise,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct Store {
    cluster: Cluster,
    since: u64,
    is_founder: bool,
    /// Whether it knows that it has reached the seeds' addresses.
    has_reached: bool,
    is_stopped: bool,
    /// History for the check, which no rule reads.
    was_stopped: bool,
}

impl Store {
    const fn new(cluster: Cluster, since: u64, is_founder: bool) -> Self {
        Self { cluster, since, is_founder, has_reached: true, is_stopped: false, was_stopped: false }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
enum Message {
    /// A handshake with an address at which the caller has reached a member.
    Claim {
        to: usize,
        cluster: Cluster,
        since: u64,
    },
    Stop {
        to: usize,
    },
}

#[derive(Clone, Copy, Debug)]
enum Action {
    Wipe(usize),
    /// The machine restarts with the disk that it had in the older cluster.
    Remount(usize),
    Restart(usize),
    /// The survivor calls an empty seed.
    Meet(usize),
    Resume,
    /// An operator's call of `init` on this seed begins.
    Init(usize),
    EndInit,
    /// The first seed runs a round of probes.
    Probe,
    Join(usize, Cluster),
    Send(Message),
    Deliver(Message),
}

#[derive(Clone, Hash)]
struct State {
    stores: [Option<Store>; 5],
    /// Which empty seeds the survivor has called.
    has_met_member: [bool; 3],
    is_paused: bool,
    /// The seed that consents to a new cluster.
    consent: Option<usize>,
    is_operator_waiting: bool,
    has_second_cluster: bool,
    /// The rule that the second cluster's bootstrap has broken.
    breach: Option<&'static str>,
    network: BTreeSet<Message>,
    wipes_left: u8,
    restarts_left: u8,
}

#[derive(Clone, Copy)]
struct Scenario {
    seeds: usize,
    /// The seed that knows that its cluster exists.
    told: Option<usize>,
    /// Whether an operator runs `init` by mistake.
    has_operator: bool,
    stray: Option<Stray>,
    bug: Option<Bug>,
}

const ONE_SEED: Scenario = Scenario { seeds: 1, told: None, has_operator: false, stray: None, bug: None };
const TWO_SEEDS: Scenario = Scenario { seeds: 2, ..ONE_SEED };
const THREE_SEEDS: Scenario = Scenario { seeds: 3, ..ONE_SEED };
const MISTAKEN_INIT: Scenario = Scenario { has_operator: true, ..TWO_SEEDS };
const FIRST_TOLD: Scenario = Scenario { told: Some(0), ..THREE_SEEDS };
const SECOND_TOLD: Scenario = Scenario { told: Some(1), ..MISTAKEN_INIT };
const REUSED_NAME: Scenario = Scenario { stray: Some(Stray::ReusedName), ..TWO_SEEDS };
const WRONG_ADVERTISE: Scenario = Scenario { stray: Some(Stray::WrongAdvertise), ..TWO_SEEDS };

const OLDER_FOUNDER: Store = Store::new(Cluster::Older, 10, true);

fn member(seed: usize) -> Member {
    Member {
        node: NodeId::from_bits(1 + seed as u128),
        store: StoreId::from_bits(101 + seed as u128),
        name: format!("n{seed}"),
        region: "home".into(),
        zone: String::new(),
        weight: 1,
        peer_address: format!("n{seed}:1"),
        client_address: format!("n{seed}:2"),
    }
}

impl State {
    fn members(&self, cluster: Cluster) -> impl Iterator<Item = (usize, Store)> {
        let stores = self.stores.into_iter().enumerate();
        stores.filter_map(move |(machine, store)| Some((machine, store.filter(|store| store.cluster == cluster)?)))
    }

    /// Starts a new process on a machine.
    fn boot(&mut self, machine: usize, store: Option<Store>) {
        self.stores[machine] = store;
        if let Some(has_met_member) = self.has_met_member.get_mut(machine) {
            *has_met_member = false;
        }
        self.consent = self.consent.filter(|seed| *seed != machine);
    }

    fn stop(&mut self, machine: usize) {
        if let Some(store) = &mut self.stores[machine] {
            store.is_stopped = true;
            store.was_stopped = true;
        }
    }
}

impl Scenario {
    fn has(self, bug: Bug) -> bool {
        self.bug == Some(bug)
    }

    fn empty_seed(self, state: &State, seed: usize) -> Bootstrap {
        let params = BootstrapParams {
            cluster_name: "model".into(),
            grid: Grid::new(1).unwrap(),
            replicas_max: 3,
            default_bucket: BucketSettings::default(),
            seeds: (0..self.seeds).map(|seed| member(seed).peer_address).collect(),
            bootstrap_expect: None,
        };
        let rule =
            if self.has(Bug::FewSeedsNeedNoInit) { FoundingRule::AnySeeds } else { FoundingRule::ThreeSeedsOrInit };
        // Only the round that follows may create a cluster.
        let options = StartOptions { rule, cluster_exists: true, fleet_time: None };
        let (mut process, _) = Bootstrap::start(member(seed), params, DirectoryContents::Fresh, options);

        let is_told = self.told == Some(seed)
            && !self.has(if seed == 0 { Bug::ToldNodeCreates } else { Bug::ToldNodeAnswersAsEmpty });
        process.set_cluster_exists(is_told || state.has_met_member[seed] && !self.has(Bug::ForgetsCaller));
        process.set_init(state.consent == Some(seed));
        process
    }

    /// Returns whether the empty seeds create a cluster. `tests/contracts/bootstrap_model.rs` interleaves such rounds.
    fn founds(self, state: &State) -> bool {
        let mut first = self.empty_seed(state, 0);
        let mut step = first.begin_round();
        if let BootstrapStep::Probe { round, .. } = step {
            for seed in 1..self.seeds {
                let result = match self.empty_seed(state, seed).on_probe(&member(0).peer_address) {
                    ProbeAnswer::Fresh { seeds, has_init } => {
                        ProbeResult::Fresh { member: member(seed), seeds, has_init }
                    }
                    _ => ProbeResult::Busy,
                };
                step = first.on_probe_result(round, &member(seed).peer_address, result);
            }
        }
        matches!(step, BootstrapStep::Found(_))
    }

    fn breach(self, state: &State) -> Option<&'static str> {
        if self.told.is_some() || state.has_met_member.contains(&true) {
            return Some("a seed that knew of its cluster has founded another");
        }
        (self.seeds < 3 && !state.is_operator_waiting).then_some("too few seeds have founded a cluster by themselves")
    }

    /// Returns the messages that the running nodes keep sending. Both clusters list the seeds' addresses.
    fn messages(self, state: &State) -> BTreeSet<Message> {
        let mut messages = BTreeSet::new();
        if let Some(stray) = self.stray {
            let (since, has_reached) = if stray == Stray::ReusedName { (40, true) } else { (1, false) };
            if has_reached || self.has(Bug::ClaimsUnreachedAddress) {
                messages.insert(Message::Claim { to: 0, cluster: Cluster::Stray, since });
            }
        }

        for (machine, store) in state.stores.into_iter().enumerate() {
            let Some(Store { cluster, since, has_reached, is_stopped, .. }) = store else { continue };
            if machine == SURVIVOR && state.is_paused {
                continue;
            }

            let is_foreign = |to: &usize| has_reached && state.stores[*to].is_some_and(|it| it.cluster != cluster);
            messages.extend((0..self.seeds).filter(is_foreign).map(|to| Message::Claim { to, cluster, since }));
            if is_stopped && !self.has(Bug::StopIsNotSpread) {
                let serving = state.members(cluster).filter(|(_, member)| !member.is_stopped);
                messages.extend(serving.map(|(to, _)| Message::Stop { to }));
            }
        }
        messages
    }

    fn has_replaced(self, store: Store, since: u64) -> bool {
        let founder = Founder { address: "seed".into(), since: Wall(store.since) };
        match self.bug {
            _ if !store.is_founder && !self.has(Bug::JoinersJudge) => false,
            Some(Bug::IgnoresClaims) => false,
            Some(Bug::IgnoresAge) => true,
            _ => founder.has_replaced(&Claim { address: "seed".into(), member_since: Some(Wall(since)) }),
        }
    }

    fn deliver(self, state: &mut State, message: Message) {
        match message {
            Message::Claim { to, cluster, since } => {
                let store = state.stores[to].filter(|store| store.cluster != cluster);
                if store.is_some_and(|store| self.has_replaced(store, since)) {
                    state.stop(to);
                }
            }
            // The handshake keeps the message within its cluster.
            Message::Stop { to } if state.stores[to].is_some_and(|store| store.cluster == Cluster::Second) => {
                state.stop(to)
            }
            Message::Stop { .. } => {}
        }
    }

    /// Resumes the survivor, and delivers what the members send.
    fn settle(self, state: &State) -> State {
        let mut state = State { is_paused: false, ..state.clone() };
        for _ in 0..2 {
            for message in self.messages(&state) {
                self.deliver(&mut state, message);
            }
        }
        state
    }
}

impl Model for Scenario {
    type State = State;
    type Action = Action;

    fn start(&self) -> State {
        State {
            stores: std::array::from_fn(|machine| {
                (machine < self.seeds || machine == SURVIVOR).then_some(OLDER_FOUNDER)
            }),
            has_met_member: [false; 3],
            is_paused: true,
            consent: None,
            is_operator_waiting: false,
            has_second_cluster: false,
            breach: None,
            network: BTreeSet::new(),
            wipes_left: 3,
            restarts_left: if self.seeds < 3 { 2 } else { 1 },
        }
    }

    fn actions(&self, state: &State) -> Vec<Action> {
        let mut actions: Vec<Action> = state.network.iter().copied().map(Action::Deliver).collect();
        if state.network.len() < 2 {
            actions.extend(self.messages(state).difference(&state.network).copied().map(Action::Send));
        }
        if state.is_paused {
            actions.push(Action::Resume);
        }
        if state.is_operator_waiting {
            actions.push(Action::EndInit);
        }
        if !state.has_second_cluster && state.stores[..self.seeds].iter().all(Option::is_none) {
            actions.push(Action::Probe);
        }
        if state.stores[NEWCOMER].is_none() && state.members(Cluster::Second).any(|(_, member)| !member.is_stopped) {
            actions.push(Action::Join(NEWCOMER, Cluster::Second));
        }
        if state.restarts_left > 0 {
            actions.extend((0..=NEWCOMER).filter(|machine| state.stores[*machine].is_some()).map(Action::Restart));
        }

        for (seed, store) in state.stores.into_iter().enumerate().take(self.seeds) {
            if store.is_some() && state.wipes_left > 0 {
                actions.push(Action::Wipe(seed));
            }
            if store.is_none() && !state.is_paused {
                actions.push(Action::Join(seed, Cluster::Older));
            }
            if store.is_none() && !state.has_second_cluster {
                actions.extend((!state.is_paused).then_some(Action::Meet(seed)));
                actions.extend((self.has_operator && !state.is_operator_waiting).then_some(Action::Init(seed)));
            }
            if store.is_none_or(|store| store.cluster == Cluster::Second) && state.restarts_left > 0 {
                actions.push(Action::Remount(seed));
            }
        }
        actions
    }

    fn step(&self, state: &State, action: &Action) -> State {
        let mut next = state.clone();
        match *action {
            Action::Wipe(machine) => {
                next.boot(machine, None);
                next.wipes_left -= 1;
            }
            Action::Remount(machine) => {
                next.boot(machine, Some(OLDER_FOUNDER));
                next.restarts_left -= 1;
            }
            Action::Restart(machine) => {
                let store = next.stores[machine].as_mut().unwrap();
                store.has_reached &= !self.has(Bug::ReachedIsNotStored);
                store.is_stopped &= !self.has(Bug::StopIsNotStored);
                next.restarts_left -= 1;
            }
            Action::Meet(seed) => next.has_met_member[seed] = true,
            Action::Resume => next.is_paused = false,
            Action::Init(seed) => (next.consent, next.is_operator_waiting) = (Some(seed), true),
            Action::EndInit => {
                next.is_operator_waiting = false;
                next.consent = next.consent.filter(|_| self.has(Bug::InitOutlastsItsCall));
            }
            Action::Probe if self.founds(state) => {
                (0..self.seeds).for_each(|seed| next.boot(seed, Some(Store::new(Cluster::Second, 20, true))));
                next.breach = self.breach(state);
                next.has_second_cluster = true;
                next.is_operator_waiting = false;
            }
            Action::Probe => {}
            Action::Join(machine, cluster) => next.boot(machine, Some(Store::new(cluster, 30, false))),
            Action::Send(message) => _ = next.network.insert(message),
            Action::Deliver(message) => {
                next.network.remove(&message);
                self.deliver(&mut next, message);
            }
        }
        next
    }

    fn violation(&self, state: &State) -> Option<String> {
        if let Some(breach) = state.breach {
            return Some(breach.into());
        }
        if state.members(Cluster::Older).any(|(_, store)| store.is_stopped) {
            return Some("the older cluster has stopped".into());
        }
        if state.members(Cluster::Second).any(|(_, store)| store.was_stopped && !store.is_stopped) {
            return Some("a stopped node serves again".into());
        }

        let can_learn = state.members(Cluster::Second).any(|(_, store)| store.is_founder || store.is_stopped);
        if can_learn && self.settle(state).members(Cluster::Second).any(|(_, store)| !store.is_stopped) {
            return Some("the second cluster keeps serving".into());
        }
        None
    }
}

#[test]
fn only_the_older_cluster_keeps_serving() {
    for (name, scenario) in [
        ("one seed", ONE_SEED),
        ("two seeds", TWO_SEEDS),
        ("three seeds", THREE_SEEDS),
        ("mistaken init", MISTAKEN_INIT),
        ("first seed told", FIRST_TOLD),
        ("second seed told", SECOND_TOLD),
        ("reused name", REUSED_NAME),
        ("wrong advertise", WRONG_ADVERTISE),
    ] {
        assert!(assert_safe(&format!("one cluster, {name}"), &scenario) > 20);
    }
}

#[test]
fn each_rule_against_a_second_cluster_is_needed() {
    for (bug, scenario) in [
        (Bug::FewSeedsNeedNoInit, ONE_SEED),
        (Bug::FewSeedsNeedNoInit, TWO_SEEDS),
        (Bug::InitOutlastsItsCall, MISTAKEN_INIT),
        (Bug::ToldNodeCreates, FIRST_TOLD),
        (Bug::ToldNodeAnswersAsEmpty, SECOND_TOLD),
        (Bug::ForgetsCaller, THREE_SEEDS),
        (Bug::IgnoresClaims, THREE_SEEDS),
        (Bug::IgnoresClaims, MISTAKEN_INIT),
        (Bug::IgnoresAge, REUSED_NAME),
        (Bug::IgnoresAge, MISTAKEN_INIT),
        (Bug::ClaimsUnreachedAddress, WRONG_ADVERTISE),
        (Bug::ReachedIsNotStored, MISTAKEN_INIT),
        (Bug::JoinersJudge, MISTAKEN_INIT),
        (Bug::StopIsNotStored, MISTAKEN_INIT),
        (Bug::StopIsNotSpread, MISTAKEN_INIT),
    ] {
        assert_finds_bug(&format!("one cluster, {bug:?}"), &Scenario { bug: Some(bug), ..scenario });
    }
}
