//! Placement: assigns partitions to members, and measures the result.

mod placement;
pub mod planner;
pub mod report;
pub(super) mod targets;
