//! The machine, behind traits: clock, tasks and entropy (`env`), disk (`storage`) and network (`transport`).
//!
//! The simulator replaces all three. `metrics`, `request` and `security` are the other services that every layer above
//! may use.

#[doc(hidden)]
pub mod env;
#[doc(hidden)]
pub mod metrics;
pub(crate) mod request;
#[doc(hidden)]
pub mod security;
#[doc(hidden)]
pub mod storage;
#[doc(hidden)]
pub mod transport;
