//! The client protocols, HTTP and Redis, and the `listener` code that they share.
//!
//! They parse requests, call a [`Node`](crate::Node) or its services, and format responses.

pub mod http;
pub(crate) mod listener;
#[cfg(feature = "redis")]
pub(crate) mod redis;
