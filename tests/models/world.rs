//! Shared causality model: one key, two nodes (three if a directory is cloned) and their clients. The network may lose,
//! duplicate and reorder messages, and deliver them to any node.
//!
//! Nodes run the real code and accept no messages for the key during their own commit. The clock is frozen, so
//! correctness cannot depend on time: each timestamp is one above the newest that the coordinator knows. A write counts
//! as acknowledged once it is stored on node 1, which never loses its disk.

use bytes::Bytes;
use quorate::protocol::causality::{
    Horizon, MergeRules, Object, Payload, PeerRunRecord, PreviousRun, StartupDecision, Supersedes, VersionVector,
    Write, on_start, rollback_proof, write,
};
use quorate::protocol::types::{ActorId, Stamp, Wall};

use super::explore::{Model, Shared};

/// A deliberate violation of one causality rule.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Bug {
    /// Every PUT is answered with the whole object's context.
    PutReturnsContext,
    /// A blind PUT supersedes values.
    BlindSupersedesValues,
    /// Only the new sibling is replicated, with a context that also covers earlier writes.
    OnlyTheSiblingTravels,
    /// I-MINT: the local object is misread as absent.
    Holds,
    /// I-MINT: a deleted key is treated as never written.
    Superseded,
    /// I-MINT: new timestamps ignore the GC watermark.
    Collected,
    /// I-MINT: dropping an expired object does not raise the watermark.
    Dropped,
    /// The actor ID is reused after an unclean shutdown.
    Unclean,
    /// The actor ID is reused after a wipe.
    Wiped,
    /// The actor ID is reused after a restore.
    Restored,
    /// The actor ID is kept after an incoming object proves a rollback.
    ProofByState,
    /// The actor ID is kept after a client's context proves a rollback.
    ProofByContext,
    /// The actor ID is kept although a peer has seen a newer generation.
    NewerGeneration,
    /// The actor ID is kept although a peer has seen this generation with another boot nonce.
    OtherBoot,
}

/// A fault that may hit node 0 once.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Fault {
    /// The node crashes during a commit.
    Crash,
    /// The data directory is lost.
    Wipe,
    /// The node is restored from a snapshot by the supported procedure.
    Restore,
    /// The directory is silently replaced by a copy from a clean shutdown. The node consults node 1 at startup.
    RollBack,
    /// A rollback that the peer cannot detect at startup. Proof of it arrives before the node's next write.
    UnnoticedRollBack,
    /// A clone of the directory starts as node 2, after one run elsewhere without writes.
    Copy,
}

/// Bounds, fault and injected bug of one run.
#[derive(Clone, Debug)]
pub(crate) struct World {
    pub(crate) bug: Option<Bug>,
    pub(crate) fault: Option<Fault>,
    pub(crate) clients: usize,
    pub(crate) writes: usize,
    pub(crate) verbs: &'static [Verb],
    /// Whether tombstones are collected, and expired objects dropped.
    pub(crate) collects: bool,
    /// Actions applied before the search starts.
    pub(crate) before: &'static [Action],
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Verb {
    Blind,
    /// A PUT with the client's context.
    Put,
    /// A DELETE with the client's context.
    Delete,
    /// A blind PUT with a TTL. Allowed only as the first write.
    Expiring,
}

#[derive(Clone, Hash)]
struct Node {
    object: Shared<Object>,
    /// An object sent to peers but not yet committed locally.
    pending: Option<Shared<Object>>,
    actor: u64,
    floor: Stamp,
    generation: u64,
    boot: u64,
}

#[derive(Clone, Hash)]
struct Client {
    context: Shared<VersionVector>,
    /// Bitmask of the writes that the client has seen, and their causal past.
    shown: u16,
}

#[derive(Clone, Hash)]
struct Written {
    /// Bitmask of this write's causal past.
    past: u16,
    acknowledged: bool,
    /// Whether this is a value without a TTL, which must not disappear.
    lasts: bool,
    state: Option<Shared<Object>>,
}

#[derive(Clone, Hash)]
pub(crate) struct State {
    nodes: Vec<Node>,
    clients: Vec<Client>,
    written: Vec<Written>,
    copy: Option<Node>,
    faulted: bool,
    /// Whether node 0 must receive proof of its rollback before it writes.
    awaits_proof: bool,
    /// Node 0's generation and boot nonce as last seen by node 1.
    memory: (u64, u64),
    fresh: u64,
}

#[derive(Clone, Debug)]
pub(crate) enum Action {
    Get {
        client: usize,
        node: usize,
    },
    Write {
        client: usize,
        node: usize,
        verb: Verb,
    },
    Commit {
        node: usize,
    },
    Deliver {
        write: usize,
        node: usize,
    },
    Collect,
    Drop {
        node: usize,
    },
    /// Node 0 stops cleanly, its directory is copied, it starts again.
    CleanStop,
    Fault(Fault),
}

/// Returns whether merging `sent` would change the node's object.
fn changes_object(at: &Node, sent: &Object) -> bool {
    !at.object.context().covers_all(sent.context()) || (*at.object).clone().merge(sent, &RULES()).changed
}

const RULES: fn() -> MergeRules = MergeRules::default;
const EXPIRES: Wall = Wall(10);

impl World {
    fn is(&self, bug: Bug) -> bool {
        self.bug == Some(bug)
    }

    fn held(object: &Object) -> u16 {
        let payloads = object.siblings().iter().flat_map(|sibling| &sibling.payloads);
        // The model stores each write's index in `written_at`.
        payloads.fold(0, |mask, payload| mask | 1 << payload.written_at.0)
    }

    fn shown_by(state: &State, object: &Object) -> u16 {
        let stored = Self::held(object);
        let followed = state.written.iter().enumerate().filter(|(n, _)| stored & 1 << n != 0);
        followed.fold(stored, |mask, (_, written)| mask | written.past)
    }

    fn new_actor(state: &mut State, node: usize) {
        state.fresh += 1;
        state.nodes[node].actor = state.fresh;
    }

    /// Changes the node's actor ID if `incoming` proves a rollback by naming a write that the node has forgotten
    /// making.
    fn detect_rollback(&self, state: &mut State, node: usize, incoming: &VersionVector, respected: bool) {
        let at = &state.nodes[node];
        let local = at.pending.as_ref().unwrap_or(&at.object);
        if rollback_proof(local, at.floor, ActorId(at.actor), incoming).is_some() {
            state.awaits_proof &= node != 0;
            if respected {
                Self::new_actor(state, node);
            }
        }
    }

    fn write(&self, state: &mut State, client: usize, node: usize, verb: Verb) {
        let number = state.written.len();
        let client_context = (*state.clients[client].context).clone();
        if matches!(verb, Verb::Put | Verb::Delete) {
            self.detect_rollback(state, node, &client_context, !self.is(Bug::ProofByContext));
        }
        let at = &state.nodes[node];
        let reads_as_absent = !at.object.is_live(Wall(0));
        let absent = self.is(Bug::Holds) || self.is(Bug::Superseded) && reads_as_absent;
        let base = if absent { Shared::new(Object::new()) } else { at.object.clone() };
        let (supersedes, past) = match verb {
            Verb::Put | Verb::Delete => (Supersedes::Covered(client_context), state.clients[client].shown),
            Verb::Blind | Verb::Expiring if self.is(Bug::BlindSupersedesValues) => (Supersedes::Seen, 0),
            Verb::Blind | Verb::Expiring => (Supersedes::Tombstones, 0),
        };
        let payload = Payload {
            value: (verb != Verb::Delete).then(Bytes::new),
            written_at: Wall(number as u64),
            expires_at: (verb == Verb::Expiring).then_some(EXPIRES),
            ..Payload::default()
        };
        let floor = if self.is(Bug::Collected) { Stamp::default() } else { at.floor };
        let actor = ActorId(at.actor);
        let request = Write { payload: payload.clone(), supersedes, request: None };
        let minted = write(&base, request, actor, Stamp::default(), floor, &RULES());
        let sent = if self.is(Bug::OnlyTheSiblingTravels) {
            let alone = Write { payload, supersedes: Supersedes::Seen, request: None };
            write(&Object::new(), alone, actor, minted.dot.stamp, floor, &RULES()).object
        } else {
            minted.object.clone()
        };
        let lasts = matches!(verb, Verb::Blind | Verb::Put);
        state.written.push(Written { past, acknowledged: false, lasts, state: Some(Shared::new(sent)) });
        if let Some(context) = minted.context(self.is(Bug::PutReturnsContext)) {
            state.clients[client] = Client { context: Shared::new(context.clone()), shown: past | 1 << number };
        }
        state.nodes[node].pending = Some(Shared::new(minted.object));
    }

    fn merge(state: &mut State, node: usize, incoming: &Object) {
        let at = &mut state.nodes[node];
        for stored in at.pending.iter_mut().chain([&mut at.object]) {
            let mut merged = (**stored).clone();
            if merged.merge(incoming, &RULES()).changed {
                *stored = Shared::new(merged);
            }
        }
        if node == 1 {
            let stored = Self::held(&state.nodes[1].object);
            let stored = state.written.iter_mut().enumerate().filter(|(n, _)| stored & 1 << n != 0);
            stored.for_each(|(_, written)| written.acknowledged = true);
        }
    }

    /// Starts `node` from a directory whose previous run is `last`.
    fn start_node(&self, state: &mut State, node: usize, last: PreviousRun, memory: PeerRunRecord) {
        let named = Some((last.generation, last.boot));
        let shown = match memory.latest {
            // These bugs ignore peer evidence that contradicts the directory.
            Some((generation, _)) if generation > last.generation && self.is(Bug::NewerGeneration) => named,
            Some((generation, boot))
                if generation == last.generation && boot != last.boot && self.is(Bug::OtherBoot) =>
            {
                named
            }
            seen => seen,
        };
        let ended_clean = last.ended_clean || self.is(Bug::Unclean);
        if on_start(PreviousRun { ended_clean, ..last }, &[PeerRunRecord { latest: shown, ..memory }])
            != StartupDecision::SameIncarnation
        {
            Self::new_actor(state, node);
        }
        state.fresh += 1;
        (state.nodes[node].generation, state.nodes[node].boot) = (last.generation + 1, state.fresh);
        if node == 0 && memory.latest.is_some() {
            state.memory = (state.nodes[0].generation, state.nodes[0].boot);
        }
    }

    fn fault(&self, state: &mut State, fault: Fault) {
        state.faulted = true;
        let peer_record = PeerRunRecord { latest: Some(state.memory), alive: false };
        let run_of =
            |node: &Node, ended_clean| PreviousRun { ended_clean, generation: node.generation, boot: node.boot };
        match fault {
            Fault::Crash => {
                state.nodes[0].pending = None;
                self.start_node(state, 0, run_of(&state.nodes[0], false), peer_record);
            }
            Fault::Wipe => {
                let actor = state.nodes[0].actor;
                state.nodes[0] = Node {
                    pending: None,
                    object: Shared::new(Object::new()),
                    floor: Stamp::default(),
                    ..state.nodes[0].clone()
                };
                if !self.is(Bug::Wiped) {
                    Self::new_actor(state, 0);
                } else {
                    state.nodes[0].actor = actor;
                }
            }
            Fault::Restore | Fault::RollBack | Fault::UnnoticedRollBack => {
                let Some(copy) = state.copy.clone() else { return };
                state.nodes[0] = copy.clone();
                match fault {
                    Fault::Restore if !self.is(Bug::Restored) => Self::new_actor(state, 0),
                    Fault::RollBack => self.start_node(state, 0, run_of(&copy, true), peer_record),
                    Fault::UnnoticedRollBack => {
                        // The only responding peer knows the copied run but no later one.
                        let latest = Some((copy.generation, copy.boot));
                        self.start_node(state, 0, run_of(&copy, true), PeerRunRecord { latest, alive: false });
                        state.awaits_proof = true;
                    }
                    _ => {}
                }
            }
            Fault::Copy => {
                let Some(copy) = state.copy.clone() else { return };
                state.nodes.push(copy.clone());
                let lived_once = PreviousRun { ended_clean: true, generation: copy.generation + 1, boot: u64::MAX };
                self.start_node(state, 2, lived_once, peer_record);
            }
        }
    }
}

impl Model for World {
    type State = State;
    type Action = Action;

    fn start(&self) -> State {
        let node = |actor| Node {
            object: Shared::new(Object::new()),
            pending: None,
            actor,
            floor: Stamp::default(),
            generation: 1,
            boot: 1,
        };
        let start = State {
            nodes: vec![node(1), node(2)],
            clients: vec![Client { context: Shared::new(VersionVector::new()), shown: 0 }; self.clients],
            written: Vec::new(),
            copy: None,
            faulted: false,
            awaits_proof: false,
            memory: (1, 1),
            fresh: 2,
        };
        self.before.iter().fold(start, |state, action| self.step(&state, action))
    }

    fn actions(&self, state: &State) -> Vec<Action> {
        let mut actions = Vec::new();
        for (node, index) in state.nodes.iter().enumerate() {
            for client in 0..self.clients {
                actions.push(Action::Get { client, node });
                if index.pending.is_none() && state.written.len() < self.writes {
                    let verbs = self.verbs.iter().copied();
                    actions.extend(verbs.map(|verb| Action::Write { client, node, verb }).filter(|action| {
                        // The client's context may itself be the awaited proof.
                        let Action::Write { verb, .. } = action else { return false };
                        let proof = rollback_proof(
                            &index.object,
                            index.floor,
                            ActorId(index.actor),
                            &state.clients[client].context,
                        );
                        let proves = proof.is_some() && matches!(verb, Verb::Put | Verb::Delete);
                        let first = *verb != Verb::Expiring || state.written.is_empty();
                        first && (node != 0 || !state.awaits_proof || proves)
                    }));
                }
            }
            if index.pending.is_some() {
                actions.push(Action::Commit { node });
            }
            let sent = state.written.iter().enumerate();
            let sent = sent.filter(|(_, w)| {
                w.state.as_ref().is_some_and(|sent| index.pending.is_none() && changes_object(index, sent))
            });
            actions.extend(sent.map(|(write, _)| Action::Deliver { write, node }));
            let horizon = index.object.horizon();
            if self.collects && index.pending.is_none() && !index.object.is_empty() && horizon != Horizon::INFINITE {
                actions.push(Action::Drop { node });
            }
        }
        let first = &state.nodes[0].object;
        let gone = first.siblings().iter().all(|sibling| sibling.is_tombstone()) && !first.is_empty();
        let settled = state.nodes.iter().all(|node| *node.object == **first && node.pending.is_none());
        if self.collects && gone && settled {
            actions.push(Action::Collect);
        }
        let idle = state.nodes[0].pending.is_none();
        match self.fault.filter(|_| !state.faulted) {
            Some(fault @ (Fault::Crash | Fault::Wipe)) => actions.push(Action::Fault(fault)),
            Some(fault) if state.copy.is_some() => actions.push(Action::Fault(fault)),
            Some(_) if idle => actions.push(Action::CleanStop),
            _ => {}
        }
        actions
    }

    fn step(&self, state: &State, action: &Action) -> State {
        let mut next = state.clone();
        match *action {
            Action::Get { client, node } => {
                let object = &state.nodes[node].object;
                next.clients[client] =
                    Client { context: Shared::new(object.context().clone()), shown: Self::shown_by(state, object) };
            }
            Action::Write { client, node, verb } => self.write(&mut next, client, node, verb),
            Action::Commit { node } => {
                if let Some(pending) = next.nodes[node].pending.take() {
                    Self::merge(&mut next, node, &pending);
                }
            }
            Action::Deliver { write, node } => {
                if let Some(object) = &state.written[write].state {
                    self.detect_rollback(&mut next, node, object.context(), !self.is(Bug::ProofByState));
                    Self::merge(&mut next, node, object);
                    next.written[write].acknowledged |= node == 1;
                }
            }
            Action::Collect => {
                for node in &mut next.nodes {
                    node.floor = node.floor.max(node.object.greatest_stamp().unwrap_or_default());
                    node.object = Shared::new(Object::new());
                }
                // After the seal, objects from the previous epoch are rejected.
                next.written.iter_mut().for_each(|written| written.state = None);
            }
            Action::Drop { node } => {
                let node = &mut next.nodes[node];
                if !self.is(Bug::Dropped) {
                    node.floor = node.floor.max(node.object.greatest_stamp().unwrap_or_default());
                }
                node.object = Shared::new(Object::new());
            }
            Action::CleanStop => {
                let node = state.nodes[0].clone();
                let last = PreviousRun { ended_clean: true, generation: node.generation, boot: node.boot };
                next.copy = Some(node);
                self.start_node(&mut next, 0, last, PeerRunRecord { latest: Some(state.memory), alive: false });
            }
            Action::Fault(fault) => self.fault(&mut next, fault),
        }
        next
    }

    fn violation(&self, state: &State) -> Option<String> {
        let mut all = Object::new();
        state.nodes.iter().for_each(|node| {
            all.merge(&node.object, &RULES());
        });
        let stored = Self::held(&all);
        let followed = state.written.iter().fold(0, |mask, written| mask | written.past);
        let lost = state
            .written
            .iter()
            .enumerate()
            .find(|(n, written)| written.acknowledged && written.lasts && (stored | followed) & 1 << n == 0);
        lost.map(|(n, _)| format!("acknowledged write {n} was lost without being superseded"))
    }
}
