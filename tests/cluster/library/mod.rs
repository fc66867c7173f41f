//! The API for applications: the builder, bucket handles, the near cache and the examples.

mod atomic;
#[cfg(feature = "cli")]
mod builder;
mod examples;
mod handle;
mod mergeable;
#[cfg(feature = "sim")]
mod near_cache;
mod options;
mod outage;
