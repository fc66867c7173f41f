//! The `quorate` binary: commands, terminal output, and the examples in the guides.
#![cfg(feature = "cli")]
#![allow(clippy::unwrap_used, clippy::disallowed_methods, reason = "tests may panic and run in real time")]

#[path = "../support/mod.rs"]
mod support;

mod bench;
mod buckets;
mod commands;
mod config;
mod deletes;
mod doctor;
mod everyday;
mod examples;
mod faults;
mod import;
mod import_detection;
mod import_live;
mod import_migration;
mod indexes;
mod lab;
mod lab_advice;
mod lab_regions;
mod lab_tune;
mod layouts;
mod linearizable;
mod listings;
#[cfg(target_os = "linux")]
mod lock;
mod manual;
mod mergeable;
mod mock_servers;
mod regions;
mod reverse_proxy;
mod security;
mod server;
mod siblings;
mod staleness;
#[cfg(target_os = "linux")]
mod terminal;
mod user_input;
