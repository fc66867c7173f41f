//! Helpers shared by the integration test binaries.
#![allow(dead_code, reason = "each test binary uses a subset")]

pub(crate) mod cache_order;
pub(crate) mod cpu;
#[cfg(feature = "client")]
pub(crate) mod data;
#[cfg(feature = "cli")]
pub(crate) mod dev;
pub(crate) mod embedded;
#[cfg(feature = "cli")]
pub(crate) mod faults;
pub(crate) mod isolation;
#[cfg(feature = "cli")]
pub(crate) mod pages;
pub(crate) mod ports;
#[cfg(feature = "cli")]
pub(crate) mod process;
pub(crate) mod redis;
#[cfg(feature = "cli")]
pub(crate) mod server;
pub(crate) mod skip;
pub(crate) mod tmpfs;
pub(crate) mod wait;

/// Returns whether `QUORATE_FULL=1` requests the full-size version of each test.
pub(crate) fn is_full_run() -> bool {
    std::env::var_os("QUORATE_FULL").is_some_and(|value| value == "1")
}
