//! The HTTP API and its client, against in-process nodes. Some serve a mock store, whose failures a test scripts.
#![cfg(feature = "http")]
#![allow(clippy::unwrap_used, clippy::disallowed_methods, reason = "tests may panic and run in real time")]

#[path = "../support/mod.rs"]
mod support;

#[cfg(feature = "rocksdb")]
mod allocations;
#[cfg(feature = "client")]
mod batch;
mod bucket_options;
mod buckets;
#[cfg(feature = "client")]
mod client;
mod cluster;
#[cfg(feature = "client")]
mod connecting;
mod console;
mod ensure;
#[cfg(feature = "client")]
mod expiry;
#[cfg(feature = "client")]
mod folders;
mod index;
#[cfg(feature = "client")]
mod indexes;
#[cfg(feature = "sim")]
mod layouts;
mod linearizable;
#[cfg(feature = "client")]
mod lists;
mod mergeable;
mod objects;
mod openapi;
#[cfg(feature = "client")]
mod ordered;
mod overload;
#[cfg(feature = "client")]
mod range_delete;
mod raw_http;
mod round_trips;
#[cfg(feature = "client")]
mod transactions;
mod watch;
#[cfg(feature = "client")]
mod workers;
