//! Hidden aliases that keep released names compiling. New code must not use them.

#[doc(hidden)]
pub use crate::dynamo::coordinator::{
    CoordinatedRead as Found, CoordinatedWrite as Wrote, CoordinatorLimits as Limits, SessionFloor as Floor,
};
#[doc(hidden)]
pub use crate::dynamo::service::DataService;

#[doc(hidden)]
impl crate::dynamo::coordinator::Coordinator {
    pub fn under_way(&self) -> usize {
        self.in_flight()
    }
    pub fn take_on(&self, most: usize) {
        self.set_max_in_flight(most)
    }
    pub fn slow_from(&self) -> std::time::Duration {
        self.slow_threshold()
    }
    pub fn explain_from(&self, slow: std::time::Duration) {
        self.set_slow_threshold(slow)
    }
    pub fn refuse_if_behind(&self, writes: bool) -> Result<(), crate::Error> {
        self.reject_if_overloaded(writes)
    }
}
