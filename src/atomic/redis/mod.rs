//! Redis commands as pure functions of one key's value and expiry.
//!
//! [`lookup`] finds a request's [`Command`] in the table. The listener runs the commands that concern a connection or
//! many keys, and wraps the others in a [`Program`], which runs atomically at the key's proposer. Each type has its
//! commands in one file, and `stored` defines how its values are stored.

// Without the listener, a node only runs the programs that its peers forward.
#![cfg_attr(not(feature = "redis"), allow(dead_code, unused_imports))]

mod args;
mod error;
mod expiry;
mod glob;
mod hash;
mod keys;
mod list;
mod mergeable;
mod number;
mod program;
mod reference;
mod reply;
mod sample;
#[cfg(feature = "redis")]
mod script;
mod set;
mod slot;
mod sorted_set;
mod stored;
mod string;
mod table;

#[cfg(test)]
mod tests;

pub(crate) use error::CommandError;
pub(crate) use glob::glob_matches;
pub(crate) use mergeable::{Merging, sum_reply, to_redis_type};
pub(crate) use number::parse_integer;
pub(crate) use program::Program;
pub use reference::reference_tables;
pub(crate) use reply::{Protocol, Reply, split_replies};
#[cfg(feature = "redis")]
pub(crate) use script::{check_script, sha1_hex};
pub(crate) use stored::ValueType;
pub(crate) use table::{Access, Command, Scope, commands, find, lookup};
