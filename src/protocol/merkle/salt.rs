//! Salted fingerprints, which shorten the 16-byte sums exchanged at each tree level to three bytes.
//!
//! Two different sums collide with probability 2 in 2^24. A collision only stops that walk from descending, and the
//! next walk uses a new salt. The hash is multiply-shift with a random odd factor (Dietzfelbinger et al. 1997), which
//! is universal and costs one multiplication.

use super::tree::Root;

/// Size of the fingerprints in a comparison.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub enum FingerprintWidth {
    /// Three bytes. For background rounds, where the next round catches any collision.
    #[default]
    Short,
    /// Eight bytes. For comparisons whose "no differences" result is reported to a caller.
    Full,
}

impl FingerprintWidth {
    /// Returns the fingerprint size in bytes.
    #[must_use]
    pub const fn bytes(self) -> usize {
        match self {
            Self::Short => 3,
            Self::Full => 8,
        }
    }
}

/// Reserved element fingerprint for a key that the sender excludes from the comparison.
pub(super) const EXCLUDED: u64 = 0;

/// Salted hash functions of one walk.
#[derive(Clone, Copy, Debug)]
pub(super) struct Salt {
    seed: u64,
    factor: u128,
    shift: u32,
}

impl Salt {
    pub(super) fn new(seed: u64, width: FingerprintWidth) -> Self {
        let mut half = [0; 16];
        half.copy_from_slice(&blake3::hash(&seed.to_be_bytes()).as_bytes()[..16]);
        Self { seed, factor: u128::from_le_bytes(half) | 1, shift: 128 - 8 * width.bytes() as u32 }
    }

    /// Returns the fingerprint of a sum.
    pub(super) const fn sum(&self, sum: u128) -> u64 {
        (sum.wrapping_mul(self.factor) >> self.shift) as u64
    }

    /// Returns the fingerprint of a leaf element, which is never [`EXCLUDED`].
    pub(super) fn element(&self, element: u128) -> u64 {
        self.sum(element).max(EXCLUDED + 1)
    }

    /// Returns the fingerprint of a root, which always has eight bytes.
    pub(super) const fn root(&self, root: Root) -> u64 {
        (u128::from_le_bytes(root.0).wrapping_mul(self.factor) >> 64) as u64
    }

    /// Returns a key's path below its leaf, and its fingerprint.
    pub(super) fn key(&self, stored: &[u8]) -> (u32, u64) {
        let mut hasher = blake3::Hasher::new();
        hasher.update(&self.seed.to_be_bytes()).update(stored);
        let hash = hasher.finalize();
        let part = |index: usize| hash.as_bytes()[index..].first_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes));
        ((part(0) >> 32) as u32, part(8) >> (self.shift - 64))
    }

    #[cfg(test)]
    pub(super) const fn with_factor(self, factor: u128) -> Self {
        Self { factor: factor | 1, ..self }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fingerprint_collision_rate_matches_width() {
        let a = blake3::hash(b"a");
        let b = blake3::hash(b"b");
        let sums = [a, b].map(|hash| u128::from_le_bytes(*hash.as_bytes().first_chunk().unwrap()));
        let first = Salt::new(0, FingerprintWidth::Short);
        // Search for a factor under which the two sums collide.
        let mut factor = first.factor;
        let hiding = (0..1_u64 << 28).find_map(|_| {
            factor = factor.wrapping_mul(0xda94_2042_e4dd_58b5).wrapping_add(0x1405_7b7e_f767_814f);
            let salt = first.with_factor(factor);
            (salt.sum(sums[0]) == salt.sum(sums[1])).then_some(salt)
        });
        assert!(hiding.is_some(), "expected to find a 24-bit collision");
        let hidden = (0..100_000).filter(|seed| {
            let salt = Salt::new(*seed, FingerprintWidth::Short);
            salt.sum(sums[0]) == salt.sum(sums[1])
        });
        assert!(hidden.count() <= 2, "collisions must be rare across salts");
    }

    #[test]
    fn fingerprints_use_their_full_width() {
        for (width, max) in [(FingerprintWidth::Short, 1 << 24), (FingerprintWidth::Full, u128::from(u64::MAX) + 1)] {
            let salt = Salt::new(7, width);
            let seen = (0..1000_u32).map(|n| u128::from(salt.key(&n.to_be_bytes()).1));
            assert!(seen.clone().all(|fingerprint| fingerprint < max));
            assert!(seen.max().unwrap() > max / 2);
            let sums = (1..1000_u128).map(|n| u128::from(salt.sum(n << 100)));
            assert!(sums.clone().all(|fingerprint| fingerprint < max));
            assert!(sums.max().unwrap() > max / 2);
        }
        assert_ne!(Salt::new(1, FingerprintWidth::Full).element(0), EXCLUDED);
    }
}
