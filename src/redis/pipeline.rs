//! Consecutive commands that each name one key.
//!
//! Replies keep the order of the commands, and so do the commands on one key. Different keys are in flight together, so
//! that their writes share flushes. Adjacent reads of a key share one read and one decoding, and adjacent
//! writes share one proposal.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures_util::future::join_all;

use super::database::Database;
use super::failure::Failure;
use super::output::Output;
use super::session::{Call, Session};
use crate::redis_core::{Reply, Scope};

/// Maximum number of commands that a connection has in flight.
pub(super) const MAX_IN_FLIGHT: usize = 64;

type Results = Vec<Result<Reply, Failure>>;

#[derive(Default)]
pub(super) struct Pipeline {
    /// The commands on each key, and their positions among all commands.
    by_key: BTreeMap<Bytes, (Vec<usize>, Vec<Call>)>,
    len: usize,
}

impl Pipeline {
    pub(super) const fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub(super) const fn is_full(&self) -> bool {
        self.len >= MAX_IN_FLIGHT
    }

    pub(super) fn push(&mut self, call: Call) {
        let (positions, calls) = self.by_key.entry(call.only_key().cloned().unwrap_or_default()).or_default();
        positions.push(self.len);
        calls.push(call);
        self.len += 1;
    }

    /// Runs the commands and queues their replies, which empties the pipeline.
    pub(super) async fn run(&mut self, session: &Session<'_>, output: &mut Output<'_>) {
        if self.is_empty() {
            return;
        }
        let Self { by_key, len } = std::mem::take(self);
        let mut results: Vec<_> = match &session.database().await {
            Ok(database) => {
                let keys = by_key.into_iter().map(|(key, (positions, calls))| async move {
                    positions.into_iter().zip(database.run_in_order(&key, &calls).await)
                });
                join_all(keys).await.into_iter().flatten().collect()
            }
            Err(failure) => (0..len).map(|position| (position, Err(failure.clone()))).collect(),
        };
        results.sort_unstable_by_key(|(position, _)| *position);
        session.held.clear();
        for (_, result) in results {
            output.push(&session.server.reply(result), session.protocol);
        }
    }
}

impl Database<'_> {
    async fn run_in_order(&self, key: &Bytes, calls: &[Call]) -> Results {
        let is_shareable = |call: &Call| {
            call.command.scope != Scope::Script
                && (self.kind.is_atomic() || (!call.is_write() && self.check_supports(call).is_ok()))
        };
        let can_share = |first: &Call, second: &Call| {
            is_shareable(first) && is_shareable(second) && first.is_write() == second.is_write()
        };
        let groups: Vec<_> = calls.chunk_by(can_share).collect();
        let mut results = Vec::with_capacity(calls.len());
        for group in groups {
            match self.run_together(key, group).await {
                Some(shared) => results.extend(shared),
                None => {
                    for call in group {
                        results.push(self.run_one(call.clone()).await);
                    }
                }
            }
        }
        results
    }

    /// Returns `None` if the commands changed nothing and must run one by one, because only some may exceed a limit.
    async fn run_together(&self, key: &Bytes, calls: &[Call]) -> Option<Results> {
        let replies = match calls {
            [_] => return None,
            [first, ..] if !first.is_write() => self.read_together(key, calls.to_vec()).await,
            _ if calls.iter().map(Call::size).sum::<usize>() > self.limits.max_value => return None,
            _ => self.run_atomically(key, calls.to_vec(), None).await,
        };
        match replies {
            Ok(replies) if replies.iter().all(Reply::is_error) => None,
            Ok(replies) => Some(replies.into_iter().map(Ok).collect()),
            Err(Failure::ValueTooLarge(_) | Failure::ReplyTooLarge) => None,
            Err(failure) => Some(vec![Err(failure); calls.len()]),
        }
    }
}
