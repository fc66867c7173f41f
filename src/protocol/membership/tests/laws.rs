//! Property test of gossip under reordering, loss, duplication, restarts, rollbacks and removals. Views must contain
//! only published values, never regress, and converge.

use std::collections::BTreeMap;

use proptest::collection::vec;

use super::*;

const NAMES: [&str; 4] = ["address", "load", "layout", "large"];

#[derive(Clone, Debug)]
enum Message {
    Hash(ViewHash),
    Digest(Digest),
    Push(Push),
    Delta(Delta),
}

/// The (version, name, value) entries a node published in one run.
type Published = Vec<(u64, Name, Bytes)>;

struct World {
    views: Vec<GossipView>,
    /// Per node: the stored generation, and the generation in its backup.
    persisted: Vec<(u64, u64)>,
    restored: Vec<bool>,
    removed: Vec<bool>,
    history: BTreeMap<(NodeId, ProcessRun), Published>,
    network: Vec<(usize, usize, Message)>,
    boots: u64,
    now: Mono,
}

impl World {
    fn new(nodes: usize) -> Self {
        let mut world = Self {
            views: (0..nodes).map(view).collect(),
            persisted: vec![(0, 0); nodes],
            restored: vec![false; nodes],
            removed: vec![false; nodes],
            history: BTreeMap::new(),
            network: Vec::new(),
            boots: 100,
            now: Mono(0),
        };
        (0..nodes).for_each(|n| world.start(n));
        world
    }

    /// Starts a node with the next generation and publishes its address.
    fn start(&mut self, n: usize) {
        self.persisted[n].0 = next_generation(self.persisted[n].0, None);
        self.boots += 1;
        // Removals survive restarts, because they are stored in the layout history.
        let removed: Vec<NodeId> = self.views[n].removed().collect();
        self.views[n] = GossipView::new(node(n), life(self.persisted[n].0, self.boots), self.now);
        removed.into_iter().for_each(|id| assert!(self.views[n].remove(id)));
        self.publish(n, 0, 1);
    }

    fn publish(&mut self, n: usize, what: usize, number: u8) {
        let what = what % NAMES.len();
        let size = if what == 3 { VALUE_MAX - 1 - usize::from(number) } else { 1 };
        let bytes = Bytes::from(vec![number; size]);
        if self.views[n].set(name(NAMES[what]), bytes).unwrap() {
            self.record(n);
        }
    }

    /// Appends a node's new values to the reference history.
    fn record(&mut self, n: usize) {
        let state = self.views[n].get(node(n)).unwrap();
        let published = self.history.entry((node(n), state.process_run())).or_default();
        let news = state.entries().iter().map(|entry| (entry.version, entry.name.clone(), entry.value.clone()));
        published.extend(
            news.filter(|(version, ..)| published.last().is_none_or(|last| *version > last.0)).collect::<Published>(),
        );
    }

    fn handle_events(&mut self, n: usize, events: Vec<GossipEvent>) {
        for event in events {
            match event {
                GossipEvent::Surpassed { raise_to, .. } => {
                    assert!(self.restored[n], "node {n} reported a rollback that never happened");
                    self.persisted[n].0 = raise_to.max(self.persisted[n].0);
                    self.views[n].start_new_run(self.persisted[n].0);
                    self.record(n);
                }
                GossipEvent::Twins { node: duplicate, lives } => {
                    let index = (0..self.views.len()).find(|n| node(*n) == duplicate).unwrap();
                    assert!(self.restored[index], "node {index} has duplicate runs {lives:?} without a rollback");
                }
                GossipEvent::Malformed(subject) => panic!("node {n} received malformed state for {subject}"),
                GossipEvent::Changed(_) | GossipEvent::Removed(_) => {}
            }
        }
    }

    fn deliver(&mut self, from: usize, to: usize, message: Message, random: u64) {
        let own = self.views[to].get(node(to)).cloned();
        let (answer, events) = match message {
            Message::Hash(hash) => {
                (self.views[to].answer_hash(hash, random, self.now).map(Message::Digest), Vec::new())
            }
            Message::Digest(digest) => {
                let (push, events) = self.views[to].answer_digest(&digest, random, self.now);
                (Some(Message::Push(push)), events)
            }
            Message::Push(push) => {
                assert!(push.delta.weight() <= DELTA_MAX);
                let (delta, events) = self.views[to].answer_push(&push, random, self.now);
                (Some(Message::Delta(delta)), events)
            }
            Message::Delta(delta) => {
                assert!(delta.weight() <= DELTA_MAX);
                (None, self.views[to].apply(&delta, self.now))
            }
        };
        assert_eq!(self.views[to].get(node(to)), own.as_ref(), "gossip must not change a node's own state");
        self.network.extend(answer.map(|answer| (to, from, answer)));
        self.handle_events(to, events);
        self.check(to);
    }

    fn step(&mut self, what: u8, choice: prop::sample::Index, random: u64) {
        let n = choice.index(self.views.len());
        match what % 64 {
            0 => self.start(n),
            1 => self.persisted[n].1 = self.persisted[n].0,
            2 => {
                self.persisted[n].0 = self.persisted[n].1;
                self.restored[n] = true;
                self.start(n);
            }
            3 => {
                let by = usize::try_from(random % self.views.len() as u64).unwrap();
                let _ = self.views[by].remove(node(n));
                self.removed[n] = true;
            }
            4..=15 => self.publish(n, usize::from(what), random.to_le_bytes()[0]),
            16..=27 => {
                let to = usize::try_from(random % self.views.len() as u64).unwrap();
                let hash = self.views[n].hash();
                self.network.push((n, to, Message::Hash(hash)));
            }
            outcome if !self.network.is_empty() => {
                let at = choice.index(self.network.len());
                let (from, to, message) = self.network[at].clone();
                if outcome % 4 != 0 {
                    self.network.swap_remove(at);
                }
                if outcome % 8 != 1 {
                    self.deliver(from, to, message, random);
                }
            }
            _ => {}
        }
    }

    /// Returns, for each view, the newest run and version of every node.
    fn known_versions(&self) -> Vec<BTreeMap<NodeId, (ProcessRun, u64)>> {
        let position =
            |view: &GossipView| view.states().map(|(n, state)| (n, (state.process_run(), state.version()))).collect();
        self.views.iter().map(position).collect()
    }

    /// Asserts that view `n` matches the values each node published.
    fn check(&self, n: usize) {
        let view = &self.views[n];
        for (subject, state) in view.states() {
            assert!(subject == view.me() || !view.is_removed(subject), "a removed node is back");
            let published = self.history.get(&(subject, state.process_run())).unwrap();
            for known in NAMES.map(name) {
                let upto: Vec<_> = published.iter().filter(|(v, n, _)| *v <= state.version() && *n == known).collect();
                let later = published.iter().any(|(v, n, _)| *v > state.version() && *n == known);
                let stored = state.get(&known);
                if later {
                    // The value may have been overwritten before it was relayed, leaving an older one or none.
                    assert!(stored.is_none_or(|stored| upto.iter().any(|(.., value)| value == stored)));
                } else {
                    assert_eq!(
                        stored,
                        upto.last().map(|(.., value)| value),
                        "{known:?} of {subject} with {}",
                        view.me()
                    );
                }
            }
        }
    }

    /// Runs lossless all-to-all exchanges until the views converge.
    fn converge(&mut self) {
        self.network.clear();
        for round in 0..60 {
            let stay: Vec<&GossipView> = self.views.iter().filter(|view| !view.is_removed(view.me())).collect();
            let all_informed =
                self.removed.iter().zip(&self.views).all(|(removed, view)| *removed == view.is_removed(view.me()));
            if all_informed && stay.windows(2).all(|pair| pair[0].hash() == pair[1].hash()) {
                return;
            }
            let nodes = self.views.len();
            for (a, b) in (0..nodes * nodes).map(|pair| (pair / nodes, pair % nodes)).filter(|(a, b)| a != b) {
                self.network.push((a, b, Message::Hash(self.views[a].hash())));
                while let Some((from, to, message)) = self.network.pop() {
                    self.deliver(from, to, message, round);
                }
            }
        }
        panic!("views did not converge in 60 rounds");
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    #[test]
    fn views_are_accurate_monotonic_and_convergent(
        nodes in 2usize..6, steps in vec((any::<u8>(), any::<prop::sample::Index>(), any::<u64>()), 0..200),
    ) {
        let mut world = World::new(nodes);
        let mut starts: Vec<ProcessRun> = world.views.iter().map(GossipView::process_run).collect();
        for (what, choice, random) in steps {
            let before = world.known_versions();
            world.step(what, choice, random);
            for (n, (previous, current)) in before.iter().zip(world.known_versions()).enumerate() {
                // A restart legitimately clears the view.
                if world.views[n].process_run().boot == starts[n].boot {
                    let mut known = previous.iter().filter(|(subject, _)| !world.views[n].is_removed(**subject));
                    let back = known.find(|(subject, position)| current.get(*subject).is_none_or(|now| now < *position));
                    prop_assert!(back.is_none(), "{back:?} regressed in view {n}");
                }
                starts[n] = world.views[n].process_run();
            }
        }
        world.converge();
        for view in world.views.iter().filter(|view| !view.is_removed(view.me())) {
            for n in (0..nodes).filter(|n| !world.removed[*n]) {
                prop_assert_eq!(view.get(node(n)), world.views[n].get(node(n)), "the view has the node's complete state");
            }
        }
    }
}
