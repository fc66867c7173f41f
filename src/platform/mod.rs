//! The machine, behind traits: clock, tasks and entropy (`env`), disk (`storage`) and network (`transport`).
//!
//! The simulator replaces all three. `metrics`, `request` and `security` are the other services that every layer above
//! may use.

pub mod env;
pub mod metrics;
pub(crate) mod request;
pub mod security;
pub mod storage;
pub mod transport;
