//! Atomic operations on one key, and the proposer's rules in a linearizable bucket (I-LINEAR).
//!
//! An [`Operation`] is a pure function of a key's current value and expiry. A proposer applies a batch of them to the
//! [`Register`] that it adopted, and proposes the result. `causality::register` defines the acceptor's state, and
//! `features::atomic` performs the I/O. `docs/internals/linearizable.md` describes the protocol.

mod attempts;
mod history;
mod operation;
mod register;
mod replies;
mod step;

#[cfg(test)]
mod tests;

pub(crate) use attempts::Attempts;
pub use operation::Condition;
pub(crate) use operation::{Action, Applied, Expiry, Idempotency, Operation};
pub(crate) use register::{Moment, Register};
#[cfg(feature = "redis")]
pub(crate) use replies::LARGE_OUTPUT_BYTES;
pub(crate) use replies::WriteId;
pub(crate) use step::Step;

pub(crate) use crate::protocol::types::entry::{Change, Entry, Rejection};
pub use crate::protocol::types::version::{InvalidVersion, Version};
