//! Detection of wall-clock drift.
//!
//! A node that has no fresh [verdict](super::clock_verdict) on its clock stops assigning versions if the clock is more than
//! half of `max_clock_drift` from the lower median of all reachable members, itself included. Each sample is uncertain by
//! half the heartbeat's round trip. A node stops only if it is out of bounds for every possible error, so slow links
//! cause no false alarms.

use std::time::Duration;

use crate::protocol::types::Wall;

/// Offset of a peer's wall clock, measured by a heartbeat.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ClockSample {
    /// Milliseconds by which the peer is ahead of this node; negative if it is behind.
    pub ahead_ms: i64,
    /// Maximum measurement error in either direction, in milliseconds.
    pub error_ms: i64,
}

impl ClockSample {
    /// Computes the offset from a heartbeat sent at local wall time `sent`. Assumes that the peer read its clock
    /// (`theirs`) halfway through the monotonic `round_trip`.
    #[must_use]
    pub fn new(sent: Wall, round_trip: Duration, theirs: Wall) -> Self {
        let half = round_trip / 2;
        let error_ms = i64::try_from(half.as_micros().div_ceil(1000)).unwrap_or(i64::MAX);
        Self { ahead_ms: difference(theirs, sent + half), error_ms }
    }
}

fn difference(a: Wall, b: Wall) -> i64 {
    let wide = i128::from(a.0) - i128::from(b.0);
    i64::try_from(wide).unwrap_or(if wide < 0 { i64::MIN } else { i64::MAX })
}

/// State of this node's clock relative to the cluster median.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Drift {
    /// Within bounds, allowing for measurement error.
    InTime,
    /// Ahead by at least this much. Once corrected, the node's clock restarts from wall time in a new incarnation.
    Ahead(Duration),
    /// Behind by at least this much.
    Behind(Duration),
}

/// Limit on clock drift.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct DriftRule {
    /// Maximum clock difference between any two nodes that assign versions.
    pub(crate) max_clock_drift: Duration,
}

impl Default for DriftRule {
    fn default() -> Self {
        Self { max_clock_drift: Duration::from_millis(500) }
    }
}

impl DriftRule {
    /// Evaluates this node's clock from one sample per reachable peer.
    #[must_use]
    pub(crate) fn evaluate(&self, peers: &[ClockSample]) -> Drift {
        // The true median is between the medians of the offsets' lower and upper bounds.
        let min = lower_median(peers, |peer| peer.ahead_ms.saturating_sub(peer.error_ms));
        let greatest = lower_median(peers, |peer| peer.ahead_ms.saturating_add(peer.error_ms));
        let limit = i64::try_from((self.max_clock_drift / 2).as_millis()).unwrap_or(i64::MAX);
        if min > limit {
            Drift::Behind(Duration::from_millis(min.unsigned_abs()))
        } else if greatest < -limit {
            Drift::Ahead(Duration::from_millis(greatest.unsigned_abs()))
        } else {
            Drift::InTime
        }
    }
}

/// Returns the lower median of the peers' offsets and this node's own offset of zero.
fn lower_median(peers: &[ClockSample], offset: impl Fn(&ClockSample) -> i64) -> i64 {
    let mut offsets: Vec<i64> = peers.iter().map(offset).chain([0]).collect();
    offsets.sort_unstable();
    offsets[(offsets.len() - 1) / 2]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn exact_samples(offsets: &[i64]) -> Vec<ClockSample> {
        offsets.iter().map(|&ahead_ms| ClockSample { ahead_ms, error_ms: 0 }).collect()
    }

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn drift_is_measured_against_lower_median_including_self() {
        let rule = DriftRule::default();
        for (offsets, verdict) in [
            (&[][..], Drift::InTime),
            (&[250, 250], Drift::InTime),
            (&[251, 251], Drift::Behind(ms(251))),
            (&[-250, -250], Drift::InTime),
            (&[-251, -251], Drift::Ahead(ms(251))),
            // With two nodes the median is the earlier clock, so only the node that is ahead stops.
            (&[-1000], Drift::Ahead(ms(1000))),
            (&[1000], Drift::InTime),
            // A minority of wrong clocks does not move the median.
            (&[0, 90_000], Drift::InTime),
            (&[-90_000, 0], Drift::InTime),
            (&[-5, 3, -90_000, -90_000], Drift::InTime),
            (&[-600, -600, -600, 1], Drift::Ahead(ms(600))),
            (&[600, 700, 800, 0], Drift::Behind(ms(600))),
        ] {
            assert_eq!(rule.evaluate(&exact_samples(offsets)), verdict, "{offsets:?}");
        }
    }

    #[test]
    fn offset_within_round_trip_error_is_tolerated() {
        let slow = ClockSample::new(Wall(10_000), ms(400), Wall(10_600));
        assert_eq!(slow, ClockSample { ahead_ms: 400, error_ms: 200 });
        assert_eq!(DriftRule::default().evaluate(&[slow, slow]), Drift::InTime);
        let sure = ClockSample::new(Wall(10_000), ms(20), Wall(10_410));
        assert_eq!(DriftRule::default().evaluate(&[sure, sure]), Drift::Behind(ms(390)));
    }

    #[test]
    fn accepted_clocks_are_pairwise_within_max_drift() {
        // Try every combination of five clocks on a coarse grid.
        let grid = [-600, -300, -200, 0, 200, 300, 600_i64];
        let mut detected = 0;
        for n in 0..7_usize.pow(5) {
            let clocks: Vec<i64> = (0..5).map(|i| grid[n / 7_usize.pow(i) % 7]).collect();
            let good = clocks.iter().enumerate().filter(|(me, mine)| {
                let others = clocks.iter().enumerate().filter(|(other, _)| other != me).map(|(_, c)| c - **mine);
                DriftRule::default().evaluate(&exact_samples(&others.collect::<Vec<_>>())) == Drift::InTime
            });
            let good: Vec<i64> = good.map(|(_, clock)| *clock).collect();
            detected += usize::from(good.len() < 5);
            let min = good.iter().min().unwrap();
            let max = good.iter().max().unwrap();
            assert!(max - min <= 500, "{clocks:?}");
        }
        assert!(detected > 0);
    }

    #[test]
    fn absurd_clocks_do_not_overflow() {
        let far = [ClockSample::new(Wall(0), ms(0), Wall(u64::MAX)), ClockSample::new(Wall(u64::MAX), ms(9), Wall(0))];
        assert_eq!(DriftRule::default().evaluate(&[far[0], far[0]]), Drift::Behind(ms(i64::MAX as u64)));
        assert!(matches!(DriftRule::default().evaluate(&[far[1], far[1]]), Drift::Ahead(_)));
    }
}
