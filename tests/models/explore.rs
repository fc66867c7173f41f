//! Breadth-first state space search, which yields a shortest counterexample.

use std::fmt::Debug;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::Deref;
use std::sync::Arc;

/// Number of states after which the check of a large model stops by default.
pub(crate) const QUICK_STATES: usize = 20_000;

/// Returns `full` if `QUORATE_FULL=1` is set, otherwise `quick`.
pub(crate) fn quick_or_full<T>(quick: T, full: T) -> T {
    if std::env::var_os("QUORATE_FULL").is_some_and(|value| value == "1") { full } else { quick }
}

/// A state machine and its invariants.
pub(crate) trait Model {
    type State: Clone + Hash;
    type Action: Clone + Debug;
    /// Whether the default run checks only the first [`QUICK_STATES`] states.
    const LARGE: bool = false;
    fn start(&self) -> Self::State;
    fn actions(&self, state: &Self::State) -> Vec<Self::Action>;
    fn step(&self, state: &Self::State, action: &Self::Action) -> Self::State;
    /// Describes the invariant that `state` violates, if any.
    fn violation(&self, state: &Self::State) -> Option<String>;
    /// Returns the state limit. Exceeding it fails the test, unless `allows_partial_search` is true.
    fn max_states(&self) -> usize {
        150_000
    }
    /// Returns whether the search may stop at the state limit, for models too large to explore completely.
    fn allows_partial_search(&self) -> bool {
        false
    }
}

struct Explored {
    states: usize,
    /// Whether every reachable state was visited.
    all: bool,
    found: Option<String>,
}

fn explore<M: Model>(model: &M, quick: bool) -> Explored {
    let max = if quick { model.max_states().min(QUICK_STATES) } else { model.max_states() };
    let mut seen = VisitedSet::new();
    // The predecessor of each state and the action that led from it.
    let mut predecessors: Vec<(usize, Option<M::Action>)> = vec![(0, None)];
    let mut frontier = vec![(0, model.start())];
    seen.insert(fingerprint(&frontier[0].1));
    while !frontier.is_empty() {
        for (at, state) in std::mem::take(&mut frontier) {
            if let Some(what) = model.violation(&state) {
                return Explored {
                    states: predecessors.len(),
                    all: false,
                    found: Some(format!("{what}{}", trace(&predecessors, at))),
                };
            }
            for action in model.actions(&state) {
                let next = model.step(&state, &action);
                if seen.insert(fingerprint(&next)) {
                    if predecessors.len() >= max && (quick || model.allows_partial_search()) {
                        return Explored { states: predecessors.len(), all: false, found: None };
                    }
                    assert!(
                        predecessors.len() < max,
                        "the model has more than {max} states; reduce its bounds or raise its limit"
                    );
                    predecessors.push((at, Some(action)));
                    frontier.push((predecessors.len() - 1, next));
                }
            }
        }
    }
    Explored { states: predecessors.len(), all: true, found: None }
}

/// Open-addressing set of state fingerprints, kept compact because some models have tens of millions of states.
struct VisitedSet {
    /// Zero marks an empty slot.
    table: Vec<u64>,
    count: usize,
}

impl VisitedSet {
    fn new() -> Self {
        Self { table: vec![0; 1 << 12], count: 0 }
    }

    /// Adds a fingerprint and returns whether it is new.
    fn insert(&mut self, name: u64) -> bool {
        if 2 * self.count > self.table.len() {
            let larger = vec![0; 2 * self.table.len()];
            let before = std::mem::replace(&mut self.table, larger);
            before.into_iter().filter(|name| *name != 0).for_each(|name| self.put(name));
        }
        let name = name.max(1);
        if self.table[self.find_slot(name)] == name {
            return false;
        }
        self.put(name);
        self.count += 1;
        true
    }

    fn put(&mut self, name: u64) {
        let place = self.find_slot(name);
        self.table[place] = name;
    }

    /// Returns the slot that contains `name`, or the empty slot where it belongs.
    fn find_slot(&self, name: u64) -> usize {
        let mask = self.table.len() - 1;
        let mut at = name as usize & mask;
        while self.table[at] != 0 && self.table[at] != name {
            at = (at + 1) & mask;
        }
        at
    }
}

/// Hashes a state to 64 bits. Among ten million states, the probability of any collision is below 1 in 300,000.
pub(crate) fn fingerprint(state: &impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    state.hash(&mut hasher);
    hasher.finish()
}

/// A reference-counted value with a cached hash, which makes large states cheap to clone and fingerprint.
pub(crate) struct Shared<T>(Arc<(u64, T)>);

impl<T: Hash> Shared<T> {
    pub(crate) fn new(value: T) -> Self {
        Self(Arc::new((fingerprint(&value), value)))
    }
}

impl<T> Clone for Shared<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<T> Hash for Shared<T> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_u64(self.0.0);
    }
}

impl<T> Deref for Shared<T> {
    type Target = T;
    fn deref(&self) -> &T {
        &self.0.1
    }
}

fn trace<A: Debug>(predecessors: &[(usize, Option<A>)], mut at: usize) -> String {
    let mut steps = Vec::new();
    while let (before, Some(action)) = &predecessors[at] {
        steps.push(format!("{action:?}"));
        at = *before;
    }
    steps.iter().rev().enumerate().map(|(n, step)| format!("\n  {}. {step}", n + 1)).collect()
}

/// Asserts that no explored state violates an invariant, and returns the number of states.
pub(crate) fn assert_safe<M: Model>(name: &str, model: &M) -> usize {
    let explored = explore(model, quick_or_full(M::LARGE, false));
    let scope = if explored.all { "all" } else { "the first" };
    println!("{name}: {scope} {} states, no violation", explored.states);
    assert_eq!(explored.found, None, "{name}");
    explored.states
}

/// Asserts that the search finds a violation in a model with an injected bug.
pub(crate) fn assert_finds_bug<M: Model>(name: &str, model: &M) {
    let explored = explore(model, false);
    println!("{name}: found after {} states: {}", explored.states, explored.found.as_deref().unwrap_or("nothing"));
    assert!(explored.found.is_some(), "{name}: the injected bug was not found in {} states", explored.states);
}
