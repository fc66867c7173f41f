//! The service of `examples/regional_tier.rs`, as separate processes.

mod deploys;
mod instance;
mod load;
mod requests;
mod soak;
