//! Hidden aliases that keep released names compiling. New code must not use them.

#[doc(hidden)]
pub use crate::protocol::pacing::LoadSample as Pressure;

#[doc(hidden)]
impl crate::protocol::pacing::ConcurrencyLimit {
    pub const fn most(&self) -> usize {
        self.limit()
    }
    pub fn room(&self) -> Option<usize> {
        self.queue_capacity()
    }
    pub fn on_look(&mut self, seen: &crate::protocol::pacing::LoadSample, time: std::time::Duration) {
        self.on_sample(seen, time)
    }
}

#[doc(hidden)]
impl crate::protocol::pacing::Budget {
    pub fn earn(&mut self) {
        self.deposit()
    }
}
