//! Experiments that measure the latency, staleness and availability of quorum settings (`quorate lab`).
//!
//! A [`spec`] expands to a list of settings. For each, an [`engine`] provides nodes and [`measure`] sends the workload.
//! Simulated and real runs share the [`cluster`], the [`network`] delays and the faults, and differ only in their
//! [`platform`]. [`model`] predicts freshness without running nodes, and [`report`] renders the [`results`].

mod cluster;
pub(crate) mod engine;
pub(crate) mod error;
pub(crate) mod load;
mod measure;
pub(crate) mod model;
mod network;
mod platform;
pub(crate) mod report;
pub(crate) mod results;
pub(crate) mod spec;
pub(crate) mod stats;
