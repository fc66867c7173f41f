//! Injected bugs and other items that only Quorate's own tests need.
//!
//! The module is public only with the feature `unstable`, and is outside the compatibility promise.
#![allow(unreachable_pub, reason = "the module is private without the feature")]
