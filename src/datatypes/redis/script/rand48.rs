//! The generator behind `math.random`: POSIX's `lrand48`, as in Redis.

#[derive(Clone, Copy)]
pub(super) struct Rand48(u64);

impl Rand48 {
    pub(super) const fn new(seed: u32) -> Self {
        Self((seed as u64) << 16 | 0x330e)
    }

    pub(super) const fn next(self) -> Self {
        Self(self.0.wrapping_mul(0x5_deec_e66d).wrapping_add(0xb) & ((1 << 48) - 1))
    }

    /// Returns the current number, from 0 to below 1.
    pub(super) fn fraction(self) -> f64 {
        f64::from((self.0 >> 17) as i32 % i32::MAX) / f64::from(i32::MAX)
    }
}
