//! One node's part of a rate limit that holds for the whole cluster (I-RATE in `docs/internals/usage.md`).
//!
//! Each node has a token bucket of one second's requests, and tells the others its demand: the requests per second that
//! it receives, admitted or not. While the sum exceeds the limit, the nodes divide the limit in proportion to demand.

use std::collections::VecDeque;
use std::time::Duration;

use crate::protocol::types::Mono;

/// Time over which demand is measured.
const DEMAND_WINDOW: Duration = Duration::from_secs(1);
/// Age after which another node's demand no longer counts.
pub(crate) const DEMAND_LIFETIME: Duration = Duration::from_secs(1);

#[derive(Clone, Debug)]
pub(crate) struct SharedRate {
    /// Requests per second in the whole cluster, and the capacity of the token bucket.
    limit: f64,
    /// Requests per second on this node.
    share: f64,
    tokens: f64,
    refilled: Mono,
    /// The start of each recent interval between two rebalances, and the requests in it.
    intervals: VecDeque<(Mono, u64)>,
    /// The number of requests that may pass those that wait. Each that has waited adds one.
    passes: f64,
}

impl SharedRate {
    pub(crate) fn new(limit: u64, now: Mono) -> Self {
        let limit = limit as f64;
        Self { limit, share: limit, tokens: limit, refilled: now, intervals: [(now, 0)].into(), passes: 0.0 }
    }

    pub(crate) fn has_limit(&self, limit: u64) -> bool {
        self.limit as u64 == limit
    }

    /// Admits a request, or returns the time until one could be admitted.
    pub(crate) fn take(&mut self, now: Mono) -> Result<(), Duration> {
        self.take_one_of(now, 1.0)
    }

    fn take_one_of(&mut self, now: Mono, needed: f64) -> Result<(), Duration> {
        self.refill(now);
        self.intervals.back_mut().into_iter().for_each(|(_, requests)| *requests += 1);
        if self.tokens < needed {
            let seconds = (needed - self.tokens) / self.share;
            return Err(Duration::from_secs_f64(seconds.min(DEMAND_WINDOW.as_secs_f64())));
        }
        self.tokens -= 1.0;
        Ok(())
    }

    /// Like [`Self::take`], for a request that has waited, and must leave a token for each of those `ahead`.
    pub(crate) fn take_after_wait(&mut self, now: Mono, ahead: usize) -> Result<(), Duration> {
        self.take_one_of(now, 1.0 + ahead as f64)
            .inspect(|()| self.passes = (self.passes + 1.0).min((self.share / 2.0).max(1.0)))
    }

    /// Admits a request that cannot wait, if it has a pass. It borrows its token, since waiting requests leave none.
    pub(crate) fn pass(&mut self) -> bool {
        let has_pass = self.passes >= 1.0;
        if has_pass {
            self.passes -= 1.0;
            self.tokens -= 1.0;
        }
        has_pass
    }

    /// Like [`Self::rebalance`], while requests wait here. Their clients send no more meanwhile, so the measured demand
    /// would lose against clients that keep being refused.
    pub(crate) fn rebalance_with_waiters(&mut self, now: Mono, others: &[f64]) -> f64 {
        let least = others.iter().fold(self.limit, |least, other| least.max(other / 2.0));
        let own = self.measure_demand(now).max(least);
        self.set_share(own, own + others.iter().sum::<f64>());
        own
    }

    /// Adjusts this node's share to the demand of the `others`, and returns its own. Call it a few times a second.
    pub(crate) fn rebalance(&mut self, now: Mono, others: f64) -> f64 {
        let own = self.measure_demand(now);
        self.set_share(own, own + others);
        self.shrink_burst(own + others);
        own
    }

    /// Returns whether a new limiter would behave like this one.
    pub(crate) fn is_idle(&self) -> bool {
        self.tokens >= self.limit && self.intervals.iter().all(|(_, requests)| *requests == 0)
    }

    fn refill(&mut self, now: Mono) {
        self.tokens = self.limit.min(self.tokens + self.share * now.since(self.refilled).as_secs_f64());
        self.refilled = self.refilled.max(now);
    }

    fn measure_demand(&mut self, now: Mono) -> f64 {
        self.refill(now);
        self.intervals.push_back((now, 0));
        while self.intervals.get(1).is_some_and(|(ended, _)| now.since(*ended) >= DEMAND_WINDOW) {
            self.intervals.pop_front();
        }
        let requests: u64 = self.intervals.iter().map(|(_, requests)| requests).sum();
        requests as f64 / now.since(self.intervals[0].0).max(DEMAND_WINDOW).as_secs_f64()
    }

    fn set_share(&mut self, own: f64, total: f64) {
        self.share = if total > self.limit { self.limit * own / total } else { self.limit };
    }

    /// Without this, each node would first spend a burst of the whole limit. It is gradual, because a client that moves
    /// to another node briefly counts on both.
    fn shrink_burst(&mut self, total: f64) {
        if total > self.limit {
            let kept = self.tokens * (self.limit / total).powi(2);
            self.tokens = self.tokens.min(kept.max(self.share / 2.0).max(1.0));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: u64 = 200;
    const NODES: usize = 12;
    const REBALANCE_MS: u64 = 250;

    #[derive(Clone, Copy, PartialEq, Debug)]
    enum Rule {
        DivideLimit,
        ShrinkBurst,
        ForgetOldDemand,
    }

    /// A cluster in steps of a millisecond. Nodes rebalance at different times, and a report takes one step.
    struct Model {
        without: Option<Rule>,
        nodes: Vec<SharedRate>,
        /// The latest demand that each node has received from each peer, and its time.
        heard: Vec<[(Mono, f64); NODES]>,
        is_linked: fn(usize, usize) -> bool,
        owed: [f64; NODES],
        ms: u64,
    }

    impl Model {
        fn new(without: Option<Rule>) -> Self {
            Self {
                without,
                nodes: vec![SharedRate::new(LIMIT, Mono(0)); NODES],
                heard: vec![[(Mono(0), 0.0); NODES]; NODES],
                is_linked: |_, _| true,
                owed: [0.0; NODES],
                ms: 0,
            }
        }

        fn rebalance(&mut self, node: usize, now: Mono) {
            let counts = |at: Mono| self.without == Some(Rule::ForgetOldDemand) || now.since(at) < DEMAND_LIFETIME;
            let others: f64 = self.heard[node].iter().filter(|(at, _)| counts(*at)).map(|(_, demand)| demand).sum();
            let rate = &mut self.nodes[node];
            let own = match self.without {
                Some(Rule::DivideLimit) => rate.rebalance(now, 0.0),
                Some(Rule::ShrinkBurst) => {
                    let own = rate.measure_demand(now);
                    rate.set_share(own, own + others);
                    own
                }
                _ => rate.rebalance(now, others),
            };
            for peer in (0..NODES).filter(|peer| *peer != node && (self.is_linked)(node, *peer)) {
                self.heard[peer][node] = (now, own);
            }
        }

        /// Sends each node a multiple of the limit. Returns the admitted and refused requests, in seconds of the limit.
        fn run(&mut self, seconds: u64, load: impl Fn(usize) -> f64) -> (f64, f64) {
            let mut results = [0.0; 2];
            for _ in 0..seconds * 1000 {
                self.ms += 1;
                let now = Mono(self.ms * 1000);
                for node in 0..NODES {
                    if (self.ms + 20 * node as u64).is_multiple_of(REBALANCE_MS) {
                        self.rebalance(node, now);
                    }
                    self.owed[node] += load(node) * LIMIT as f64 / 1000.0;
                    while self.owed[node] >= 1.0 {
                        self.owed[node] -= 1.0;
                        results[usize::from(self.nodes[node].take(now).is_err())] += 1.0 / LIMIT as f64;
                    }
                }
            }
            results.into()
        }
    }

    fn only(wanted: usize, load: f64) -> impl Fn(usize) -> f64 {
        move |node| if node == wanted { load } else { 0.0 }
    }

    /// Returns the first guarantee that does not hold.
    fn broken_guarantee(without: Option<Rule>) -> Option<&'static str> {
        for excess in [1.1, 1.2, 1.5, 3.0, 10.0, 100.0] {
            let mut model = Model::new(without);
            model.run(3, |_| excess / NODES as f64);
            if !(9.0..=11.0).contains(&model.run(10, |_| excess / NODES as f64).0) {
                return Some("in ten seconds of a steady overload, the cluster admits the limit within a tenth");
            }
        }
        let mut model = Model::new(without);
        model.run(5, |_| 1.0);
        model.is_linked = |_, _| false;
        model.run(3, only(0, 0.9));
        (model.run(3, only(0, 0.9)).1 > 0.0).then_some("a node that is down or cut off keeps no share")
    }

    #[test]
    fn guarantees_hold_and_need_each_rule() {
        assert_eq!(broken_guarantee(None), None);
        for rule in [Rule::DivideLimit, Rule::ShrinkBurst, Rule::ForgetOldDemand] {
            assert!(broken_guarantee(Some(rule)).is_some(), "{rule:?}");
        }
    }

    #[test]
    fn client_below_the_limit_is_never_refused_even_as_it_moves() {
        let mut model = Model::new(None);
        for node in [0, 7, 3, 4, 0, 11] {
            assert_eq!(model.run(2, only(node, 0.9)).1, 0.0, "{node}");
        }
        assert_eq!(model.run(5, |_| 0.9 / NODES as f64).1, 0.0);
    }

    #[test]
    fn each_side_of_a_cut_admits_the_limit_until_it_heals() {
        let mut model = Model::new(None);
        model.is_linked = |from, to| from % 2 == to % 2;
        model.run(3, |_| 1.0);
        assert!((9.0..=11.0).contains(&model.run(5, |_| 1.0).0));
        model.is_linked = |_, _| true;
        assert!((4.5..=6.0).contains(&model.run(5, |_| 1.0).0));
    }

    #[test]
    fn restarted_node_adds_at_most_one_burst() {
        let mut model = Model::new(None);
        model.run(3, |_| 1.0);
        model.nodes[0] = SharedRate::new(LIMIT, Mono(model.ms * 1000));
        assert!((4.5..=6.5).contains(&model.run(5, |_| 1.0).0));
    }
}
