//! Selection of gossip partners.

/// Picks distinct partners for one gossip round: up to `fanout` live nodes, sometimes a dead node, and sometimes a
/// seed. The lists must not contain this node.
///
/// Contacting dead nodes finds those that have returned. Contacting seeds reunites a split cluster. A seed is always
/// picked if no node is live, and otherwise rarely enough not to overload it.
///
/// `random_below(n)` returns a random number below `n`, and is never called with 0.
pub fn choose<T: Clone + PartialEq>(
    live: &[T],
    dead: &[T],
    seeds: &[T],
    fanout: usize,
    mut random_below: impl FnMut(usize) -> usize,
) -> Vec<T> {
    let mut pool: Vec<&T> = live.iter().collect();
    let mut chosen: Vec<T> = Vec::with_capacity(fanout + 2);
    while chosen.len() < fanout && !pool.is_empty() {
        let at = random_below(pool.len());
        chosen.push(pool.swap_remove(at).clone());
    }

    let mut add = |from: &[T], random_below: &mut dyn FnMut(usize) -> usize| {
        let one = &from[random_below(from.len())];
        if !chosen.contains(one) {
            chosen.push(one.clone());
        }
    };
    // Probability: dead / (live + 1), at most 1.
    if !dead.is_empty() && random_below(live.len() + 1) < dead.len() {
        add(dead, &mut random_below);
    }
    // Probability: seeds / (live + dead), or 1 if no node is live.
    if !seeds.is_empty() && (live.is_empty() || random_below(live.len() + dead.len()) < seeds.len()) {
        add(seeds, &mut random_below);
    }
    chosen
}
