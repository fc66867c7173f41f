//! The random choices of commands and scripts, which depend only on a program's seed.

use std::collections::BTreeMap;

use super::error::{CommandError, Outcome};

/// Maximum size of a sample with repetitions.
const MAX_REPEATED: u64 = 100_000;

/// A seeded generator (SplitMix64).
#[derive(Clone, Copy)]
pub(super) struct Random(u64);

impl Random {
    pub(super) const fn new(seed: u64) -> Self {
        Self(seed)
    }

    pub(super) const fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    /// Returns an independent generator, which can be used while the slot is borrowed.
    pub(super) const fn fork(&mut self) -> Self {
        Self(self.next())
    }

    fn below(&mut self, bound: usize) -> usize {
        ((u128::from(self.next()) * bound as u128) >> 64) as usize
    }

    /// Chooses up to `count` distinct positions below `len` or, if `count` is negative, exactly `-count` that may repeat.
    pub(super) fn sample(&mut self, len: usize, count: i64) -> Outcome<Vec<usize>> {
        match usize::try_from(count) {
            Ok(count) if count < len => {
                // The start of a shuffle, which stores only the positions that it has swapped.
                let mut swapped = BTreeMap::new();
                let choose = |index: usize| {
                    let other = index + self.below(len - index);
                    let own = swapped.get(&index).copied().unwrap_or(index);
                    swapped.insert(other, own).unwrap_or(other)
                };
                Ok((0..count).map(choose).collect())
            }
            Err(_) if len > 0 => match count.unsigned_abs() {
                count @ ..=MAX_REPEATED => Ok((0..count).map(|_| self.below(len)).collect()),
                _ => Err(CommandError::Invalid("value is out of range, a negative count must be at least -100000")),
            },
            _ => Ok((0..len).collect()),
        }
    }
}
