//! Read-only views of the cluster, for the admin API and the web console.
//!
//! `placement` and `members` describe what this node already knows. `replicas` and `reports` query the other members.

mod inspector;
mod members;
mod placement;
mod replicas;
mod reports;

pub(crate) use inspector::Inspector;
pub(crate) use reports::build_report;
