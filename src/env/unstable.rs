//! Injected bugs and other items that only Quorate's own tests need.
//!
//! The module is public only with the feature `unstable`, and is outside the compatibility promise.
#![allow(unreachable_pub, reason = "the module is private without the feature")]

// Degraded nodes

/// Requests use a degraded node like any other.
pub const IGNORE_DEGRADATION: &str = "ignore degradation";
/// A write stays queued behind a stalled disk.
pub const NEVER_WITHDRAW: &str = "never withdraw";
/// A coordinator sends a write to another owner, although its own replica can still apply it.
pub const WITHDRAW_WITHOUT_CLAIM: &str = "withdraw without claim";

/// A node deletes old change log entries although a consumer could not reach them.
pub const TRIM_UNREADABLE_LOG: &str = "trim_unreadable_log";
