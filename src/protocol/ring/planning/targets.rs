//! Target load per member, used by the planner and the placement report.
//!
//! For each n, a region's n × Q replicas are divided by weight under two constraints: a member stores a partition at
//! most once, and a partition's replicas are spread evenly over zones. Any excess goes to the other members by weight.
//! Targets never shrink as n grows, because the first n owners are among the first n + 1.

use std::collections::BTreeMap;

/// Weights and zones of a region's members, by their index within the region.
pub(in crate::protocol::ring) struct RegionTopology {
    /// Number of partitions.
    pub(in crate::protocol::ring) q: usize,
    /// Weight per member.
    pub(in crate::protocol::ring) weights: Vec<u32>,
    total: f64,
    /// Zone index of each member.
    pub(in crate::protocol::ring) zones: Vec<usize>,
    /// Members per zone.
    pub(super) zone_sizes: Vec<usize>,
}

/// Tolerance for floating point sums that should be integers.
const EPSILON: f64 = 1e-6;
/// Tolerance for a zone's sum, which may have a thousand terms.
const ZONE_EPSILON: f64 = 1e-2;

impl RegionTopology {
    /// Builds the topology from (weight, zone label) pairs.
    pub(in crate::protocol::ring) fn new<'a>(q: usize, members: impl Iterator<Item = (u32, &'a str)>) -> Self {
        let mut shape = Self { q, weights: Vec::new(), total: 0.0, zones: Vec::new(), zone_sizes: Vec::new() };
        let mut labels = BTreeMap::new();
        for (weight, label) in members {
            let next = labels.len();
            let zone = *labels.entry(label).or_insert(next);
            if zone == next {
                shape.zone_sizes.push(0);
            }
            shape.zone_sizes[zone] += 1;
            shape.weights.push(weight);
            shape.total += f64::from(weight);
            shape.zones.push(zone);
        }
        shape
    }

    /// Returns the number of members.
    pub(in crate::protocol::ring) fn len(&self) -> usize {
        self.weights.len()
    }

    /// Returns how many of a partition's first `n` owners may share a zone: 1 if there are at least `n` zones.
    pub(in crate::protocol::ring) fn zone_cap(&self, n: usize) -> usize {
        let capacity = |cap: usize| self.zone_sizes.iter().map(|size| cap.min(*size)).sum::<usize>();
        (1..=n).find(|cap| capacity(*cap) >= n).unwrap_or(n)
    }

    /// Returns a member's load at `n` by weight, ignoring constraints.
    pub(super) fn share(&self, member: usize, n: usize) -> f64 {
        (n * self.q) as f64 * f64::from(self.weights[member]) / self.total
    }

    /// Returns each member's target load for each n from 1 to `width`.
    pub(in crate::protocol::ring) fn targets(&self, width: usize) -> Vec<Vec<f64>> {
        let mut targets = Vec::with_capacity(width);
        let mut before = vec![0.0; self.len()];
        for n in 1..=width {
            before = self.targets_at(n, &before);
            targets.push(before.clone());
        }
        targets
    }

    fn targets_at(&self, n: usize, before: &[f64]) -> Vec<f64> {
        let q = self.q as f64;
        let cap = self.zone_cap(n);
        let bounds: Vec<(f64, f64)> =
            self.zone_sizes.iter().map(|size| (q * (cap - 1).min(*size) as f64, q * cap.min(*size) as f64)).collect();

        let level =
            |member: usize, by_weight: f64| (by_weight * f64::from(self.weights[member])).max(before[member]).min(q);
        let zone_sums = |by_weight: f64| {
            let mut sums = vec![0.0; bounds.len()];
            (0..self.len()).for_each(|member| sums[self.zones[member]] += level(member, by_weight));
            sums
        };
        let clamped = |by_weight: f64| {
            let sums = zone_sums(by_weight).into_iter().zip(&bounds);
            sums.map(|(sum, (low, high))| sum.max(*low).min(*high)).collect::<Vec<f64>>()
        };

        let everywhere = bisect((n * self.q) as f64, q, |by_weight| clamped(by_weight).iter().sum());
        let wanted = clamped(everywhere);
        let free = zone_sums(everywhere);

        let per_zone: Vec<f64> = (0..bounds.len())
            .map(|zone| {
                if (wanted[zone] - free[zone]).abs() < EPSILON {
                    return everywhere;
                }
                let members: Vec<usize> = (0..self.len()).filter(|member| self.zones[*member] == zone).collect();
                bisect(wanted[zone], q, |by_weight| members.iter().map(|m| level(*m, by_weight)).sum())
            })
            .collect();
        (0..self.len()).map(|member| level(member, per_zone[self.zones[member]])).collect()
    }
}

/// Integer load ranges obtained by rounding the targets.
pub(in crate::protocol::ring) struct Bounds {
    /// Minimum and maximum load per member.
    pub(in crate::protocol::ring) loads: Vec<(usize, usize)>,
    /// Lower bound on the highest ratio of a member's load to its weighted share.
    pub(super) ratio: f64,
}

impl RegionTopology {
    /// Rounds the targets at `n` down, and up where needed for the members least affected relative to their weight. A
    /// zone whose total is fixed by the constraints is rounded separately.
    pub(in crate::protocol::ring) fn bounds(&self, targets: &[f64], n: usize) -> Bounds {
        let ratio = |member: usize, load: usize| load as f64 / self.share(member, n);
        let whole: Vec<(usize, usize)> =
            targets.iter().map(|t| ((t + EPSILON).floor() as usize, (t - EPSILON).ceil() as usize)).collect();

        let cap = self.zone_cap(n);
        let mut sums = vec![0.0; self.zone_sizes.len()];
        targets.iter().zip(&self.zones).for_each(|(target, zone)| sums[*zone] += target);
        let numbered = |zone: usize| {
            [cap - 1, cap].iter().any(|each| (sums[zone] - (each * self.q) as f64).abs() < ZONE_EPSILON)
                || self.zone_sizes[zone] <= cap
                    && (sums[zone] - (self.zone_sizes[zone] * self.q) as f64).abs() < ZONE_EPSILON
        };
        let mut groups = BTreeMap::<Option<usize>, Vec<usize>>::new();
        for (member, zone) in self.zones.iter().enumerate() {
            groups.entry(numbered(*zone).then_some(*zone)).or_default().push(member);
        }

        let mut max = (0..self.len()).map(|m| ratio(m, whole[m].0)).fold(0.0, f64::max);
        for members in groups.values() {
            let sum = members.iter().map(|m| targets[*m]).sum::<f64>().round() as usize;
            let raised_count = sum.saturating_sub(members.iter().map(|m| whole[*m].0).sum());
            let mut raised: Vec<f64> =
                members.iter().filter(|m| whole[**m].1 > whole[**m].0).map(|m| ratio(*m, whole[*m].1)).collect();
            raised.sort_by(f64::total_cmp);
            let last = raised_count.checked_sub(1).and_then(|last| raised.get(last));
            max = max.max(last.copied().unwrap_or(0.0));
        }

        let fits = |m: usize| ratio(m, whole[m].1) <= max + EPSILON;
        let loads = (0..self.len()).map(|m| if fits(m) { whole[m] } else { (whole[m].0, whole[m].0) }).collect();
        Bounds { loads, ratio: max }
    }
}

/// Finds where the non-decreasing function `f` reaches `value` between 0 and `high`.
fn bisect(value: f64, mut high: f64, f: impl Fn(f64) -> f64) -> f64 {
    let mut low = 0.0;
    for _ in 0..64 {
        let middle = (low + high) / 2.0;
        if f(middle) < value { low = middle } else { high = middle }
    }
    high
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rounded(shape: &RegionTopology, width: usize) -> Vec<Vec<i64>> {
        let targets = shape.targets(width);
        targets.iter().map(|row| row.iter().map(|target| target.round() as i64).collect()).collect()
    }

    #[test]
    fn load_follows_weight_until_a_member_holds_everything() {
        let shape = RegionTopology::new(1024, [(1, ""), (1, ""), (2, "")].into_iter());
        assert_eq!(rounded(&shape, 3), [[256, 256, 512], [512, 512, 1024], [1024, 1024, 1024]]);
    }

    #[test]
    fn a_zone_holds_one_replica_while_zones_suffice_and_shares_it_by_weight() {
        let shape = RegionTopology::new(1024, [(1, "a"), (3, "a"), (1, "b")].into_iter());
        assert_eq!(rounded(&shape, 3), [[205, 614, 205], [256, 768, 1024], [1024, 1024, 1024]]);
        assert_eq!((1..=3).map(|n| shape.zone_cap(n)).collect::<Vec<_>>(), [1, 1, 2]);
    }
}
