//! The commands: one file for each type, and the `table` that has one row for each command.

mod algebra;
mod args;
mod bitfield;
mod bitmap;
mod blocking;
mod decimal;
mod expiry;
mod hash;
mod keys;
mod list;
mod mergeable;
mod moves;
mod reference;
mod sample;
mod set;
mod sorted_set;
mod stream;
mod string;
mod table;

pub(crate) use blocking::{Demand, Probe, Wait};
pub(crate) use mergeable::{Merging, sum_reply, to_redis_type};
pub use reference::reference_tables;
pub(super) use table::script_keys;
pub(crate) use table::{Access, Command, KeyPositions, Scope, all_commands, find, lookup};
