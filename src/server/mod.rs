//! The client protocols, HTTP and Redis, and the `listener` code that they share.
//!
//! They reach the node only through the traits of `kv`.

pub mod http;
pub(crate) mod listener;
#[cfg(feature = "redis")]
pub(crate) mod redis;
