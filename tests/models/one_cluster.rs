//! Wiped seeds beside a survivor leave one serving cluster, the older one (I-ONE).
//!
//! Machines 0 and 1 are the seeds of the older cluster, and may lose their disks or get them back. Machine 2 survives, and
//! may be paused. Machine 3 is new. Every message may take any time, so a surviving member can always be too late to
//! prevent a bootstrap. Founders judge claims with the production rule.

use std::collections::BTreeSet;

use quorate::protocol::ring::replacement::{Claim, Founder};
use quorate::protocol::types::{ClusterId, Wall};

use crate::explore::{Model, assert_finds_bug, assert_safe};

const SURVIVOR: usize = 2;
const NEWCOMER: usize = 3;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Bug {
    ToldNodeCreates,
    ToldNodeAnswersAsEmpty,
    IgnoresClaims,
    StopsOnAnyClaim,
    JoinersJudge,
    TrustsOnlyClocks,
    IgnoresClocks,
    StopIsNotStored,
    StopIsNotSpread,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
enum Cluster {
    Older,
    Second,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct Store {
    cluster: Cluster,
    since: u64,
    is_founder: bool,
    has_restarted: bool,
    is_stopped: bool,
    /// History for the check, which no rule reads.
    was_stopped: bool,
}

impl Store {
    const fn new(cluster: Cluster, since: u64, is_founder: bool) -> Self {
        Self { cluster, since, is_founder, has_restarted: false, is_stopped: false, was_stopped: false }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
enum Message {
    /// The second seed's reply to the first.
    Empty,
    /// A handshake with an address that the caller's layout lists.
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
    Resume,
    Join(usize, Cluster),
    Send(Message),
    Deliver(Message),
}

#[derive(Clone, Hash)]
struct State {
    stores: [Option<Store>; 4],
    is_paused: bool,
    has_second_cluster: bool,
    network: BTreeSet<Message>,
    wipes_left: u8,
    restarts_left: u8,
}

#[derive(Clone, Copy)]
struct Scenario {
    /// Which seeds know that their cluster exists.
    told: [bool; 2],
    /// Whether the seeds' clocks have gone back before the older cluster's creation. No process restarts then.
    has_slow_clocks: bool,
    bug: Option<Bug>,
}

const UNTOLD: Scenario = Scenario { told: [false; 2], has_slow_clocks: false, bug: None };
const SLOW_CLOCKS: Scenario = Scenario { has_slow_clocks: true, ..UNTOLD };
const FIRST_TOLD: Scenario = Scenario { told: [true, false], ..UNTOLD };
const SECOND_TOLD: Scenario = Scenario { told: [false, true], ..UNTOLD };

const OLDER_FOUNDER: Store = Store::new(Cluster::Older, 10, true);

impl State {
    fn members(&self, cluster: Cluster) -> impl Iterator<Item = (usize, Store)> {
        let stores = self.stores.into_iter().enumerate();
        stores.filter_map(move |(machine, store)| Some((machine, store.filter(|store| store.cluster == cluster)?)))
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

    /// Returns the messages that the running nodes keep sending. Both clusters list the seeds' addresses.
    fn messages(self, state: &State) -> BTreeSet<Message> {
        let mut messages = BTreeSet::new();
        if state.stores[1].is_none() && (!self.told[1] || self.has(Bug::ToldNodeAnswersAsEmpty)) {
            messages.insert(Message::Empty);
        }

        for (machine, store) in state.stores.into_iter().enumerate() {
            let Some(Store { cluster, since, is_stopped, .. }) = store else { continue };
            if machine == SURVIVOR && state.is_paused {
                continue;
            }

            let is_foreign = |to: &usize| *to != machine && state.stores[*to].is_none_or(|it| it.cluster != cluster);
            messages.extend((0..2).filter(is_foreign).map(|to| Message::Claim { to, cluster, since }));
            if is_stopped && !self.has(Bug::StopIsNotSpread) {
                let serving = state.members(cluster).filter(|(_, member)| !member.is_stopped);
                messages.extend(serving.map(|(to, _)| Message::Stop { to }));
            }
        }
        messages
    }

    fn has_replaced(self, store: Store, cluster: Cluster, since: u64) -> bool {
        let has_restarted = store.has_restarted || self.has(Bug::TrustsOnlyClocks);
        let founder = Founder { address: "seed".into(), since: Wall(store.since), has_restarted };
        let cluster = ClusterId::from_bits(cluster as u128);
        let claim = Claim { cluster, address: "seed".into(), member_since: Some(Wall(since)) };

        match self.bug {
            _ if !store.is_founder && !self.has(Bug::JoinersJudge) => false,
            Some(Bug::IgnoresClaims) => false,
            Some(Bug::IgnoresClocks) => !has_restarted,
            Some(Bug::StopsOnAnyClaim) => true,
            _ => founder.has_replaced(&claim),
        }
    }

    fn deliver(self, state: &mut State, message: Message) {
        match message {
            Message::Empty => {
                let may_create = !self.told[0] || self.has(Bug::ToldNodeCreates);
                if may_create && !state.has_second_cluster && state.stores[..2] == [None, None] {
                    let now = if self.has_slow_clocks { 0 } else { 20 };
                    state.stores[..2].fill(Some(Store::new(Cluster::Second, now, true)));
                    state.has_second_cluster = true;
                }
            }
            Message::Claim { to, cluster, since } => {
                let store = state.stores[to].filter(|store| store.cluster != cluster);
                if store.is_some_and(|store| self.has_replaced(store, cluster, since)) {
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
            for message in self.messages(&state).into_iter().filter(|message| *message != Message::Empty) {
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
        let founder = Some(OLDER_FOUNDER);
        State {
            stores: [founder, founder, founder, None],
            is_paused: true,
            has_second_cluster: false,
            network: BTreeSet::new(),
            wipes_left: 3,
            restarts_left: if self.has_slow_clocks { 0 } else { 2 },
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

        for machine in [0, 1, NEWCOMER] {
            let store = state.stores[machine];
            if store.is_some() && state.restarts_left > 0 {
                actions.push(Action::Restart(machine));
            }

            if machine == NEWCOMER {
                if store.is_none() && state.members(Cluster::Second).any(|(_, member)| !member.is_stopped) {
                    actions.push(Action::Join(machine, Cluster::Second));
                }
                continue;
            }

            if store.is_some() && state.wipes_left > 0 {
                actions.push(Action::Wipe(machine));
            }
            if store.is_none() && !state.is_paused {
                actions.push(Action::Join(machine, Cluster::Older));
            }
            if store.is_none_or(|store| store.cluster == Cluster::Second) && state.restarts_left > 0 {
                actions.push(Action::Remount(machine));
            }
        }
        actions
    }

    fn step(&self, state: &State, action: &Action) -> State {
        let mut next = state.clone();
        match *action {
            Action::Wipe(machine) => {
                next.stores[machine] = None;
                next.wipes_left -= 1;
            }
            Action::Remount(machine) => {
                next.stores[machine] = Some(Store { has_restarted: true, ..OLDER_FOUNDER });
                next.restarts_left -= 1;
            }
            Action::Restart(machine) => {
                let store = next.stores[machine].as_mut().unwrap();
                store.has_restarted = true;
                store.is_stopped &= !self.has(Bug::StopIsNotStored);
                next.restarts_left -= 1;
            }
            Action::Resume => next.is_paused = false,
            Action::Join(machine, cluster) => next.stores[machine] = Some(Store::new(cluster, 30, false)),
            Action::Send(message) => _ = next.network.insert(message),
            Action::Deliver(message) => {
                next.network.remove(&message);
                self.deliver(&mut next, message);
            }
        }
        next
    }

    fn violation(&self, state: &State) -> Option<String> {
        if state.has_second_cluster && self.told.contains(&true) {
            return Some("a seed that was told of its cluster has founded another".into());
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
        ("untold", UNTOLD),
        ("slow clocks", SLOW_CLOCKS),
        ("first seed told", FIRST_TOLD),
        ("second seed told", SECOND_TOLD),
    ] {
        assert!(assert_safe(&format!("one cluster, {name}"), &scenario) > 100);
    }
}

#[test]
fn each_rule_against_a_second_cluster_is_needed() {
    for (bug, scenario) in [
        (Bug::ToldNodeCreates, FIRST_TOLD),
        (Bug::ToldNodeAnswersAsEmpty, SECOND_TOLD),
        (Bug::IgnoresClaims, UNTOLD),
        (Bug::StopsOnAnyClaim, UNTOLD),
        (Bug::JoinersJudge, UNTOLD),
        (Bug::TrustsOnlyClocks, SLOW_CLOCKS),
        (Bug::IgnoresClocks, UNTOLD),
        (Bug::StopIsNotStored, UNTOLD),
        (Bug::StopIsNotSpread, UNTOLD),
    ] {
        assert_finds_bug(&format!("one cluster, {bug:?}"), &Scenario { bug: Some(bug), ..scenario });
    }
}
