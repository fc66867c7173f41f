//! The decisions of a transaction across keys (I-SERIAL).
//!
//! A transaction's body runs on a private [`View`], which then names the keys to load, lock or validate. The attempt
//! commits by storing a [`CommitRecord`] in its slot. `features::transactions` performs the I/O, and
//! `docs/internals/transactions.md` describes the protocol.

mod discovery;
#[cfg(feature = "redis")]
mod program;
mod record;
mod view;

#[cfg(test)]
mod tests;

pub(crate) use discovery::{Fetch, KeyState};
#[cfg(feature = "redis")]
pub(crate) use program::{Backlogs, BoundProgram, Findings};
pub(crate) use record::{CommitRecord, Writes};
pub(crate) use view::{Isolation, MAX_RESULT_BYTES, Need, TooLarge, View};
