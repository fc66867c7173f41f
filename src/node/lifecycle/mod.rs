//! Configuration, startup, readiness, reload and shutdown.

#[cfg(feature = "redis")]
mod availability;
pub(super) mod builder;
pub(super) mod config;
pub(super) mod drain;
mod housekeeping;
#[cfg(feature = "http")]
pub(super) mod listeners;
mod margin;
pub(super) mod options;
pub(super) mod readiness;
pub(super) mod reconfigure;
mod relocation;
pub(super) mod resources;
mod security;
pub(super) mod shutdown;
pub(super) mod startup;
pub(super) mod workers;
