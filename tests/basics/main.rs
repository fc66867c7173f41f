//! Real server processes show each of Dynamo's ideas and each of Quorate's three uses, and run the commands of the README
//! and the tutorial.
//!
//! These tests belong to the basic tier, so they must be quick with an unoptimised binary.
#![cfg(all(feature = "cli", feature = "rocksdb"))]
#![allow(clippy::unwrap_used, clippy::disallowed_methods, reason = "tests may panic and run in real time")]

#[path = "../support/mod.rs"]
mod support;

mod cluster;
mod dynamo;
mod examples;
mod uses;
