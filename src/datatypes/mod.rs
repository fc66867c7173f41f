//! The rules of features beyond Dynamo, as pure functions: atomic operations, transactions, Redis commands and the
//! B+trees of large collections.
//!
//! `features` performs their I/O. `dynamo` imports none of this.

pub(crate) mod atomic;
pub(crate) mod btree;
pub mod redis;
pub(crate) mod transactions;
