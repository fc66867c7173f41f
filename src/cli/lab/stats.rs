//! Proportions, means and percentiles, with 95 % confidence intervals.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The standard normal quantile for a two-sided 95 % interval.
const Z: f64 = 1.96;

/// Converts to milliseconds.
pub(crate) fn to_ms(time: Duration) -> f64 {
    time.as_nanos() as f64 / 1e6
}

/// Converts from milliseconds, to the nearest microsecond.
pub(super) fn from_ms(ms: f64) -> Duration {
    Duration::from_micros((ms * 1e3).round() as u64)
}

/// Rounds to six decimals, to keep the output files readable.
pub(super) fn rounded(value: f64) -> f64 {
    (value * 1e6).round() / 1e6
}

/// Rounds a positive number up to 1, 2 or 5 times a power of ten.
pub(super) fn round_up(value: f64) -> f64 {
    let unit = 10_f64.powf(value.log10().floor());
    [1.0, 2.0, 5.0].into_iter().find(|step| step * unit >= value).unwrap_or(10.0) * unit
}

/// The share of samples that have some property.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Proportion {
    pub(crate) count: u64,
    pub(crate) samples: u64,
    /// `None` without samples.
    pub(crate) share: Option<f64>,
    /// The Wilson score interval, which remains valid near 0 and 1.
    pub(crate) ci95: [f64; 2],
}

impl FromIterator<bool> for Proportion {
    fn from_iter<I: IntoIterator<Item = bool>>(outcomes: I) -> Self {
        let (count, samples) = outcomes.into_iter().fold((0, 0), |(count, all), hit| (count + u64::from(hit), all + 1));
        Self::new(count, samples)
    }
}

impl Proportion {
    pub(crate) fn new(count: u64, samples: u64) -> Self {
        if samples == 0 {
            return Self { count, samples, share: None, ci95: [0.0, 1.0] };
        }
        let hits = count as f64;
        let all = samples as f64;
        let margin = Z * (hits * (all - hits) / all + Z * Z / 4.0).sqrt();
        let ci95 = [-margin, margin].map(|offset| rounded((hits + Z * Z / 2.0 + offset) / (all + Z * Z)).abs());
        Self { count, samples, share: Some(rounded(hits / all)), ci95 }
    }
}

/// A mean with its confidence interval.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Mean {
    pub(crate) value: f64,
    pub(crate) ci95: [f64; 2],
}

impl Mean {
    /// Estimates the mean of a population from the size of each of its parts, and samples of that part. Returns `None`
    /// if a part that is not empty has no samples.
    pub(super) fn stratified(strata: &[(usize, Vec<f64>)]) -> Option<Self> {
        let population = strata.iter().map(|(size, _)| *size).sum::<usize>() as f64;
        if population == 0.0 || strata.iter().any(|(size, samples)| *size > 0 && samples.is_empty()) {
            return None;
        }

        let mut value = 0.0;
        let mut variance = 0.0;
        for (size, samples) in strata.iter().filter(|(size, _)| *size > 0) {
            let weight = *size as f64 / population;
            let count = samples.len() as f64;
            let mean = samples.iter().sum::<f64>() / count;
            let squares: f64 = samples.iter().map(|sample| (sample - mean).powi(2)).sum();
            value += weight * mean;
            variance += weight * weight * squares / (count - 1.0).max(1.0) / count;
        }

        let margin = Z * variance.sqrt();
        Some(Self { value: rounded(value), ci95: [value - margin, value + margin].map(rounded) })
    }
}

/// A sorted, non-empty list of samples.
pub(super) struct Sorted(Vec<f64>);

impl Sorted {
    pub(super) fn new(samples: impl IntoIterator<Item = f64>) -> Option<Self> {
        let mut samples = Vec::from_iter(samples);
        samples.sort_unstable_by(f64::total_cmp);
        (!samples.is_empty()).then_some(Self(samples))
    }

    /// Returns the nearest-rank quantile.
    pub(super) fn quantile(&self, share: f64) -> f64 {
        let rank = (share * self.0.len() as f64).ceil() as usize;
        rounded(self.0[rank.clamp(1, self.0.len()) - 1])
    }

    pub(super) fn share_at_most(&self, limit: f64) -> f64 {
        rounded(self.0.partition_point(|sample| *sample <= limit) as f64 / self.0.len() as f64)
    }

    pub(super) fn latency(&self) -> Latency {
        let samples = self.0.len();
        let margin = Z * (0.99 * 0.01 / samples as f64).sqrt();
        let [p50, p90, p99, p99_9, low, high] =
            [0.5, 0.9, 0.99, 0.999, 0.99 - margin, 0.99 + margin].map(|share| self.quantile(share));
        Latency { samples, p50, p90, p99, p99_9, p99_ci95: [low, high] }
    }
}

/// Latency percentiles in milliseconds.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Latency {
    pub(crate) samples: usize,
    #[serde(rename = "50")]
    pub(crate) p50: f64,
    #[serde(rename = "90")]
    pub(crate) p90: f64,
    #[serde(rename = "99")]
    pub(crate) p99: f64,
    #[serde(rename = "99.9")]
    pub(crate) p99_9: f64,
    /// An interval from order statistics, which assumes no particular distribution.
    pub(crate) p99_ci95: [f64; 2],
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wilson_interval_matches_known_values() {
        for (count, samples, expected) in [(0, 100, [0.0, 0.037]), (50, 100, [0.4038, 0.5962]), (0, 0, [0.0, 1.0])] {
            let [low, high] = (0..samples).map(|index| index < count).collect::<Proportion>().ci95;
            assert!((low - expected[0]).abs() < 1e-4 && (high - expected[1]).abs() < 1e-4, "{low} {high}");
        }
    }

    #[test]
    fn a_mean_weighs_each_part_by_its_size_and_not_by_its_samples() {
        let mean = Mean::stratified(&[(90, vec![1.0; 90]), (10, vec![30.0, 50.0])]).unwrap();
        assert_eq!((mean.value, mean.ci95), (4.9, [2.94, 6.86]));
        assert!(Mean::stratified(&[(90, vec![1.0]), (10, vec![])]).is_none());
    }

    #[test]
    fn percentiles_use_the_nearest_rank() {
        let latency = Sorted::new((1..=1000).rev().map(f64::from)).unwrap().latency();
        assert_eq!((latency.p50, latency.p99, latency.p99_ci95), (500.0, 990.0, [984.0, 997.0]));
    }
}
