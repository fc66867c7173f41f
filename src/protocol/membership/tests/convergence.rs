//! Tests of gossip convergence time and message sizes.

use super::choosing::TestRng;
use super::*;

/// Nodes that gossip in lockstep, as if all latencies were equal. Each node starts one exchange per round.
struct Cluster {
    views: Vec<GossipView>,
    rng: TestRng,
    /// Total bytes sent in the last round.
    weight: usize,
    heaviest: usize,
}

impl Cluster {
    fn new(views: Vec<GossipView>, seed: u64) -> Self {
        Self { views, rng: TestRng::new(seed), weight: 0, heaviest: 0 }
    }

    fn record_message_size(&mut self, weight: usize) {
        self.weight += weight;
        self.heaviest = self.heaviest.max(weight);
    }

    /// Runs one round, in which each node contacts a known node or a seed.
    fn round(&mut self, seeds: &[usize]) {
        self.weight = 0;
        self.heaviest = 0;
        let mut opened = Vec::new();
        for a in 0..self.views.len() {
            let index = |id: NodeId| usize::try_from(id.bits()).unwrap() - 1;
            let live: Vec<usize> = self.views[a].states().map(|(id, _)| index(id)).filter(|b| *b != a).collect();
            let seeds: Vec<usize> = seeds.iter().copied().filter(|seed| *seed != a).collect();
            let Some(&b) = choose(&live, &[], &seeds, 1, |n| self.rng.below(n)).first() else { continue };
            opened.push((a, b, self.views[a].hash()));
        }
        let mut digests = Vec::new();
        for (a, b, hash) in opened {
            self.record_message_size(hash.0.len());
            if let Some(digest) = self.views[b].answer_hash(hash, self.rng.next(), Mono(0)) {
                digests.push((a, b, digest));
            }
        }
        let mut pushes = Vec::new();
        for (a, b, digest) in digests {
            self.record_message_size(digest.weight());
            let (push, events) = self.views[a].answer_digest(&digest, self.rng.next(), Mono(0));
            assert_eq!(events, []);
            pushes.push((a, b, push));
        }
        let mut deltas = Vec::new();
        for (a, b, push) in pushes {
            self.record_message_size(push.weight());
            assert!(push.delta.weight() <= DELTA_MAX);
            let (delta, _) = self.views[b].answer_push(&push, self.rng.next(), Mono(0));
            deltas.push((a, delta));
        }
        for (a, delta) in deltas {
            self.record_message_size(delta.weight());
            assert!(delta.weight() <= DELTA_MAX);
            self.views[a].apply(&delta, Mono(0));
        }
    }

    fn has_converged(&self) -> bool {
        self.views.windows(2).all(|pair| pair[0].hash() == pair[1].hash())
    }

    /// Returns the number of rounds until all views are equal. Panics after `max`.
    fn converge(&mut self, max: usize, seeds: &[usize]) -> usize {
        for round in 0..=max {
            if self.has_converged() {
                return round;
            }
            self.round(seeds);
        }
        panic!("views did not converge in {max} rounds");
    }
}

fn three_log2(n: usize) -> usize {
    (3.0 * (n as f64).log2()).floor() as usize
}

/// Creates `n` views that each contain all nodes.
fn converged_views(n: usize) -> Vec<GossipView> {
    let mut all = view(0);
    let _ = all.set(name("address"), value("0"));
    let others: Vec<Delta> = (1..n)
        .map(|other| {
            let entry = Entry { name: name("address"), value: value(format!("{other}")), version: 1 };
            let id = node(other);
            let life = life(1, other as u64);
            let delta = NodeDelta { node: id, life, base: 0, age: std::time::Duration::ZERO, entries: vec![entry] };
            Delta { nodes: vec![delta], removed: Vec::new() }
        })
        .collect();
    others.iter().for_each(|delta| assert_eq!(all.apply(delta, Mono(0)).len(), 1));
    (0..n).map(|me| all.seen_by(node(me))).collect()
}

#[test]
fn thousand_nodes_converge_in_three_log_n_rounds_then_idle() {
    let n = 1_000;
    let mut cluster = Cluster::new(converged_views(n), 1);
    assert!(cluster.has_converged());
    for changed in [3, 500, 999] {
        assert_eq!(cluster.views[changed].set(name("load"), value("0.7")), Ok(true));
    }
    let rounds = cluster.converge(three_log2(n), &[0, 1, 2]);
    println!("{n} nodes, 3 changes: one view after {rounds} rounds, at most {}", three_log2(n));
    // On average an informed node starts one exchange and answers one, so it informs two nodes per round.
    assert!(rounds > 6, "an update cannot spread more than threefold per round; rounds are miscounted");
    cluster.round(&[0, 1, 2]);
    assert_eq!((cluster.weight, cluster.heaviest), (16 * n, 16), "an idle exchange is sixteen bytes");
}

#[test]
fn nodes_discover_each_other_through_seeds() {
    let n = 150;
    let fresh = |me| {
        let mut view = view(me);
        for what in ["address", "zone", "layout"] {
            let _ = view.set(name(what), value(format!("{what} of {me}")));
        }
        view
    };
    let mut cluster = Cluster::new((0..n).map(fresh).collect(), 2);
    let rounds = cluster.converge(three_log2(n), &[0, 1, 2]);
    println!("{n} nodes, all new: one view after {rounds} rounds, at most {}", three_log2(n));
    assert!(cluster.views.iter().all(|view| view.states().len() == n));
}

#[test]
fn large_state_arrives_completely_over_several_deltas() {
    // 40 nodes with 64 KiB each: 2.5 MiB, through deltas of 48 KiB.
    let mut a = view(0);
    let mut b = view(1);
    for other in 2..42 {
        let mut source = view(other);
        for n in 0..8 {
            let _ = source.set(name(&format!("{n}")), Bytes::from(vec![n; 8 * 1024]));
        }
        while exchange(&mut source, &mut a, 0, Mono(0)) != (Vec::new(), Vec::new()) {}
    }
    let mut exchanges = 0_u64;
    while a.hash() != b.hash() {
        exchange(&mut b, &mut a, exchanges, Mono(0));
        exchanges += 1;
        assert!(exchanges < 80, "{} of 40 known after {exchanges}", b.states().len() - 2);
    }
    assert!(exchanges > 50, "{exchanges}: it did not all fit at once");
    assert!((2..42).all(|other| a.get(node(other)) == b.get(node(other))));
}

#[test]
fn busy_nodes_do_not_starve_quiet_ones() {
    // A delta fits two maximum-size values. Three nodes update one before each exchange; six never update theirs.
    let mut a = view(0);
    let mut b = view(1);
    exchange(&mut a, &mut b, 0, Mono(0));
    let mut rng = TestRng::new(3);
    let large = |byte| Bytes::from(vec![byte; VALUE_MAX]);
    for quiet in 5..11 {
        let mut source = view(quiet);
        let _ = source.set(name("x"), large(0));
        exchange(&mut source, &mut a, 0, Mono(0));
    }
    let mut busy: Vec<GossipView> = (2..5).map(view).collect();
    for round in 0..40 {
        for view in &mut busy {
            let _ = view.set(name("x"), large(round));
            exchange(view, &mut a, 0, Mono(0));
        }
        let digest = b.digest(0, Mono(0));
        let (push, _) = a.answer_digest(&digest, rng.next(), Mono(0));
        let (_, events) = b.answer_push(&push, 0, Mono(0));
        assert_eq!(events.len(), 2, "the delta is full");
    }
    assert!((5..11).all(|quiet| b.get(node(quiet)) == a.get(node(quiet))), "every quiet node's value arrived");
    assert!(
        (2..5).all(|busy| b.get(node(busy)).is_some_and(|state| state.version() > 20)),
        "the busy nodes' updates kept arriving"
    );
}

#[test]
fn views_larger_than_a_digest_are_compared_piece_by_piece() {
    let n = KNOWN_MAX + 300;
    let mut views = converged_views(n);
    let mut a = views.swap_remove(0);
    let mut b = views.swap_remove(7);
    let mine = a.me();
    let theirs = b.me();
    let _ = (a.set(name("load"), value("a")), b.set(name("load"), value("b")));
    assert!(a.remove(node(1_200)));
    let mut rng = TestRng::new(4);
    let mut exchanges = 0;
    while a.hash() != b.hash() {
        assert!(a.digest(rng.next(), Mono(0)).known.len() == KNOWN_MAX);
        exchange(&mut a, &mut b, rng.next(), Mono(0));
        exchanges += 1;
        assert!(exchanges < 20);
    }
    assert!(a.get(theirs) == b.get(theirs) && a.get(mine) == b.get(mine) && b.is_removed(node(1_200)));
    for _ in 0..20 {
        let digest = b.digest(rng.next(), Mono(0));
        let (push, _) = a.answer_digest(&digest, 0, Mono(0));
        assert_eq!(
            (push.delta, push.wants),
            (Delta::default(), Vec::new()),
            "nodes outside the digest's scope are not sent"
        );
    }
    assert_eq!(a.states().len(), n - 1, "nodes outside the digest's scope are kept");
}
