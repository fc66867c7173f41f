//! Configuration, startup, readiness, reload and shutdown.

#[cfg(feature = "redis")]
mod availability;
pub(super) mod builder;
mod clear_text;
pub(super) mod config;
pub(super) mod drain;
pub(super) mod exposure;
mod fleet;
mod former_store;
mod guest;
mod housekeeping;
pub(super) mod leave;
#[cfg(feature = "http")]
pub(super) mod listeners;
mod margin;
pub(super) mod membership_file;
pub(super) mod options;
pub(super) mod readiness;
pub(super) mod reconfigure;
#[cfg(feature = "redis")]
pub(super) mod redis_options;
pub(super) mod rejoin;
mod relocation;
pub(super) mod resources;
pub(super) mod shutdown;
pub(super) mod startup;
mod stranded_handover;
pub(super) mod workers;
