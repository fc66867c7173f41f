//! Random choices, and sweep sizes: a few seeds by default, all of them with `QUORATE_FULL=1`.
//!
//! Searches for an injected bug are not shortened, because they could then miss it. They stop at the first catch.

use std::ops::RangeInclusive;
use std::time::Duration;

use quorate::platform::env::Entropy;

/// Returns whether `QUORATE_FULL=1` is set.
pub(crate) fn is_full() -> bool {
    std::env::var_os("QUORATE_FULL").is_some_and(|value| value == "1")
}

/// Returns `full` in a full run, and `quick` otherwise.
pub(crate) fn quick_or_full(quick: u64, full: u64) -> u64 {
    if is_full() { full } else { quick }
}

/// Returns seeds `1..=count` for a bug search, starting at `first`, the seed that caught the bug when last measured.
///
/// A code change can alter a seed's schedule. The search then takes longer, and prints the new seed.
pub(crate) fn search_seeds(first: u64, count: u64) -> impl Iterator<Item = u64> {
    (first..=count).chain(1..first)
}

/// Returns seeds `1..=count` in a full run, and otherwise the first fifth of them (at least one).
///
/// A scenario that picks its case from the seed uses [`quick_or_full`] instead, so that every case always runs.
pub(crate) fn scenario_seeds(count: u64) -> RangeInclusive<u64> {
    1..=quick_or_full((count / 5).max(1), count)
}

/// Returns one of the choices at random.
pub(crate) fn pick<T: Copy>(entropy: &Entropy, choices: &[T]) -> T {
    choices[entropy.below(choices.len() as u64) as usize]
}

/// Returns a random number of milliseconds below `longest`.
pub(crate) fn up_to(entropy: &Entropy, longest: Duration) -> Duration {
    Duration::from_millis(entropy.below(longest.as_millis() as u64))
}
