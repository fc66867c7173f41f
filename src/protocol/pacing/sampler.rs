//! Selects a share of events, up to a maximum rate.

use std::str::FromStr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::protocol::types::Mono;
use crate::protocol::types::sync::Mutex;

const MILLION: u32 = 1_000_000;
/// Events per second above which the number of samples stops growing.
const MAX_EVENT_RATE: u32 = 4000;
/// 2^64 divided by the golden ratio. Its multiples spread evenly, so a periodic workload cannot bias the sample.
const GOLDEN_STEP: u64 = 0x9e37_79b9_7f4a_7c15;

/// The share of events to sample, parsed from a percentage such as `"0.5%"`, which is the default.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SampleRate {
    per_million: u32,
}

/// Error for text that is not a valid [`SampleRate`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("expected a percentage from 0% to 100%, such as 0.5%")]
#[non_exhaustive]
pub struct InvalidSampleRate;

impl SampleRate {
    /// Returns the share as a number from 0 to 1.
    #[must_use]
    pub fn fraction(self) -> f64 {
        f64::from(self.per_million) / f64::from(MILLION)
    }
}

impl Default for SampleRate {
    fn default() -> Self {
        Self { per_million: MILLION / 200 }
    }
}

impl FromStr for SampleRate {
    type Err = InvalidSampleRate;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let percent = text.strip_suffix('%').and_then(|number| number.trim().parse::<f64>().ok());
        let percent = percent.filter(|percent| (0.0..=100.0).contains(percent)).ok_or(InvalidSampleRate)?;
        let per_million = (percent / 100.0 * f64::from(MILLION)).round() as u32;
        // Rounding must not turn sampling off.
        Ok(Self { per_million: per_million.max(u32::from(percent > 0.0)) })
    }
}

/// A sampler in two stages, so that the caller can filter the few selected events before they use up the allowance.
#[derive(Debug, Default)]
pub(crate) struct Sampler {
    events: AtomicU64,
    /// The start of the current second, and the samples admitted in it.
    window: Mutex<(Mono, u32)>,
}

impl Sampler {
    /// Counts an event and returns whether it falls in the sample.
    pub(crate) fn select(&self, rate: SampleRate) -> bool {
        let number = self.events.fetch_add(1, Ordering::Relaxed) + 1;
        number.wrapping_mul(GOLDEN_STEP) / (u64::MAX / u64::from(MILLION) + 1) < u64::from(rate.per_million)
    }

    /// Takes one sample from this second's allowance, or returns `false` if none is left.
    pub(crate) fn admit(&self, rate: SampleRate, now: Mono) -> bool {
        let (began, admitted) = &mut *self.window.lock();
        if now.since(*began) >= Duration::from_secs(1) {
            *began = now;
            *admitted = 0;
        }
        let allowed = *admitted < rate.per_million.div_ceil(MILLION / MAX_EVENT_RATE);
        *admitted += u32::from(allowed);
        allowed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selects_the_configured_share_of_a_periodic_workload() {
        for (rate, expected) in [("0%", 0..=0), ("1%", 95..=105), ("50%", 4990..=5010), ("100%", 10_000..=10_000)] {
            let sampler = Sampler::default();
            let rate = rate.parse().unwrap();
            let selected = (0..100_000).filter(|event| sampler.select(rate) && event % 10 == 3).count();
            assert!(expected.contains(&selected), "{rate:?}: {selected}");
        }
    }

    #[test]
    fn default_rate_admits_twenty_samples_per_second() {
        let sampler = Sampler::default();
        let admitted = |ms: &u64| sampler.admit(SampleRate::default(), Mono(0) + Duration::from_millis(*ms));
        assert_eq!((0..3000).filter(admitted).count(), 60);
    }

    #[test]
    fn rate_must_be_a_percentage() {
        assert_eq!("0.5%".parse(), Ok(SampleRate::default()));
        for bad in ["", "%", "1", "0.01", "-1%", "101%", "NaN%", "inf%"] {
            assert_eq!(bad.parse::<SampleRate>(), Err(InvalidSampleRate), "{bad}");
        }
    }
}
