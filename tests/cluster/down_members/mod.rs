//! Layout changes, repair, GC and backups on real processes while members are down or a join is slow.
//!
//! The tests poll for each outcome and print how long it took (`--nocapture`). To see them fail on a release, set
//! `QUORATE_SERVER_BINARY` to its executable.

pub(crate) mod cluster;
pub(crate) mod data;
mod failed_joins;
#[cfg(target_os = "linux")]
mod large_group;
mod range_delete;
mod replica_counts;
mod slow_join;
mod twelve_nodes;
mod upkeep;
