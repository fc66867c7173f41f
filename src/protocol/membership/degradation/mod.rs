//! Detection of nodes that answer heartbeats but are much slower than their peers (I-DEGRADED).
//!
//! Each node samples its own storage delay and stalls, and the heartbeat round trip to each peer. It sends its own
//! levels with every heartbeat, so that a node is judged against the others and never against a fixed limit alone. The
//! result changes only the order in which owners are used, so a wrong one costs time and no guarantee.
//!
//! `dynamo::peers::degradation` feeds the monitor. A coordinator avoids a slow owner in `dynamo::coordinator::ranking`,
//! and its own stalled disk in `dynamo::coordinator::withdrawal`.

mod monitor;
mod report;
mod signal;
#[cfg(test)]
mod tests;

pub(crate) use monitor::{DegradationMonitor, Locality, Verdict};
pub(crate) use report::{Cause, Report};
pub(crate) use signal::Rules;
