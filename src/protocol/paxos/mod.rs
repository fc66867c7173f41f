//! Single-decree Paxos among a fixed set of stores.
//!
//! It chooses the next layout: if two operators commit concurrently, exactly one layout wins and the loser learns
//! which. A [`Proposer`] needs [`Acceptor`] replies from a majority of the [`Electorate`]. Values are opaque bytes, and
//! a [`DecisionId`] identifies the instance.
//!
//! Without any one of these rules, two values can be chosen (`tests/models/paxos.rs`):
//!
//! 1. **Flush before replying.** A state change yields an [`Unflushed`], which withholds both the reply and the
//!    acceptor until the record is on disk.
//! 2. **Keep promises.** An acceptor rejects ballots below the highest it has promised.
//! 3. **Adopt accepted values.** A proposer uses the value with the highest ballot among its promises, and its own only
//!    if there is none.
//! 4. **Count majorities by store.** A wiped disk is a new store. A rolled-back store keeps its id but may have lost
//!    promises, so it must not vote until every possible proposer has aborted its proposals ([`AcceptorRecovery`]).
//! 5. **Never use a ballot for two values.** A random nonce prevents reuse after a crash or from a copied data
//!    directory.
//!
//! This module does no I/O. The caller resends requests and backs off between attempts (`pacing::Backoff`), since two
//! proposers can otherwise preempt each other forever.
//!
//! References: Lamport, *Paxos Made Simple*; Chandra et al., *Paxos Made Live*, on disk failures.

mod acceptor;
mod electorate;
mod messages;
mod proposer;
mod record;
mod recovery;
#[cfg(test)]
mod tests;

pub use acceptor::{Acceptor, AcceptorStep, Unflushed};
pub use electorate::Electorate;
pub use messages::{Accept, Accepted, Ballot, Decided, DecisionId, Prepare, Reply, Request, Value, ValueHash};
pub use proposer::{Outcome, Proposer, ProposerStep};
pub use record::Record;
pub use recovery::{AcceptorRecovery, ProposalId, Proposals};
