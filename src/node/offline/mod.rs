//! Work on a data directory or snapshot that no node has open.

pub mod restore;
#[cfg(feature = "cli")]
pub(crate) mod salvage;
#[cfg(feature = "cli")]
pub(crate) mod verify_snapshot;
