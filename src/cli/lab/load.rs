//! The choice and timing of generated requests, shared by the lab and `quorate bench`.
//!
//! They differ in how they send a request: the lab needs versions and virtual time, and the benchmark raw HTTP speed.

use std::time::Duration;

use rand::RngExt;
use rand::rngs::StdRng;
use rand_distr::Zipf;

use super::spec::KeyDistribution;

/// The share of reads and the popularity of keys.
#[derive(Clone, Debug)]
pub(crate) struct RequestMix {
    read_share: f64,
    keys: u64,
    /// `None` for uniform keys, which are cheaper to draw.
    ranks: Option<Zipf<f64>>,
}

impl RequestMix {
    /// Creates a mix from a share between 0 and 1, and at least one key.
    pub(crate) fn new(read_share: f64, keys: u64, KeyDistribution { exponent }: KeyDistribution) -> Self {
        let ranks = (exponent > 0.0).then(|| Zipf::new(keys as f64, exponent).expect("there is a key"));
        Self { read_share, keys, ranks }
    }

    pub(crate) fn draw_is_read(&self, rng: &mut StdRng) -> bool {
        rng.random_bool(self.read_share)
    }

    /// Draws the number of a key. Zero is the most popular.
    pub(crate) fn draw_key(&self, rng: &mut StdRng) -> u64 {
        match self.ranks {
            Some(ranks) => (rng.sample(ranks) as u64).clamp(1, self.keys) - 1,
            None => rng.random_range(0..self.keys),
        }
    }
}

/// Returns when request number `nth` is due on a fixed schedule.
pub(crate) fn due_at(nth: u64, per_second: f64) -> Duration {
    Duration::from_secs_f64(nth as f64 / per_second)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_are_due_on_a_schedule() {
        assert_eq!(due_at(0, 3.0), Duration::ZERO);
        assert_eq!(due_at(3, 3.0), Duration::from_secs(1));
        assert_eq!(due_at(1_000_000_000_000, 1e6), Duration::from_secs(1_000_000));
    }
}
