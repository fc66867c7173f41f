//! The admin API: status, health, metrics, and the operations that an operator starts.

#[cfg(feature = "http")]
pub(super) mod backups;
pub(crate) mod diagnostics;
pub(super) mod faults;
mod fleet;
mod health;
mod hints;
mod labels;
pub(super) mod layout;
mod metrics;
pub(super) mod overrides;
mod regions;
pub(super) mod repairs;
pub(super) mod snapshots;
mod staleness;
mod tombstones;
pub(super) mod view;
mod workers;
