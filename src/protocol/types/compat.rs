//! Hidden aliases that keep released names compiling. New code must not use them.

#[doc(hidden)]
pub use crate::protocol::types::OwnershipId as Tenure;
