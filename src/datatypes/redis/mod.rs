//! Redis commands as pure functions of their keys' values and expiry.
//!
//! `lookup` finds a request's `Command` in the table. The listener runs the commands that concern a connection or
//! all keys, and wraps the others in a `Program`. That runs at its key's proposer, or across keys as a transaction.
//!
//! Imports go in one direction, down this list:
//!
//! 1. `program` runs a sequence of commands, and `script` runs Lua.
//! 2. `commands` has the table and the implementations.
//! 3. `slot` has the keys' working copies.
//! 4. `collection` has the types of collections and their stored forms.
//! 5. The other files define errors, replies and limits.

// Without the listener, a node only runs the programs that its peers forward.
#![cfg_attr(not(feature = "redis"), allow(dead_code, unused_imports))]

mod budget;
mod collection;
mod commands;
mod error;
mod glob;
mod growth;
mod limits;
mod number;
mod outside;
mod program;
mod random;
mod reply;
#[cfg(feature = "redis")]
mod script;
mod slot;
mod value_type;

#[cfg(test)]
mod tests;

pub(crate) use collection::{paged, parts};
pub use commands::reference_tables;
pub(crate) use commands::{
    Access, Command, Demand, KeyPositions, Merging, Probe, Scope, Wait, all_commands, find, lookup, sum_reply,
    to_redis_type,
};
pub(crate) use error::CommandError;
pub(crate) use glob::{glob_matches, search_cost};
pub(crate) use growth::Fullness;
pub(crate) use limits::MAX_KEYS;
pub(crate) use number::parse_integer;
pub(crate) use outside::{Listings, Requests};
pub(crate) use program::{
    Context, Program, exceeded_limit, is_cancelled, may_be_cancelled, needed_room, needs_other_keys,
};
pub(crate) use reply::{Protocol, Reply, split_replies};
#[cfg(feature = "redis")]
pub(crate) use script::{check_script, sha1_hex};
pub(crate) use value_type::{ValueType, is_summary};
