//! Consecutive commands that each name one key.
//!
//! Replies keep the order of the commands, and so do the commands on one key. Different keys are in flight together, so
//! that their writes share flushes. Adjacent reads of a key share one read, and adjacent writes share one proposal.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use futures_util::future::join_all;

use super::database::{Database, needs_exact_read};
use super::failure::Failure;
use super::output::{MAX_UNREAD_BYTES, Output};
use super::session::{Call, Session};
use crate::redis_core::{Reply, Scope};

/// Maximum number of commands that a connection has in flight.
pub(super) const MAX_IN_FLIGHT: usize = 64;

type Results = Vec<Result<Reply, Failure>>;

/// The bytes of the replies that a pipeline holds until all its commands have run.
#[derive(Default)]
struct HeldReplies(AtomicUsize);

impl HeldReplies {
    /// Counts the result of a read, or refuses it if the earlier ones have reached the limit.
    fn admit(&self, result: Result<Reply, Failure>) -> Result<Reply, Failure> {
        match &result {
            Ok(Reply::Encoded(bytes)) if self.0.fetch_add(bytes.len(), Ordering::Relaxed) >= MAX_UNREAD_BYTES => {
                Err(Failure::TryAgain("the replies to this pipeline are too large; send fewer reads at once".into()))
            }
            _ => result,
        }
    }
}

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
                let held = &HeldReplies::default();
                let keys = by_key.into_iter().map(|(key, (positions, calls))| async move {
                    positions.into_iter().zip(database.run_in_order(&key, &calls, held).await)
                });
                join_all(keys).await.into_iter().flatten().collect()
            }
            Err(failure) => (0..len).map(|position| (position, Err(failure.clone()))).collect(),
        };
        results.sort_unstable_by_key(|(position, _)| *position);
        for (_, result) in results {
            output.push(&session.server.reply(result), session.protocol);
        }
    }
}

impl Database<'_> {
    async fn run_in_order(&self, key: &Bytes, calls: &[Call], held: &HeldReplies) -> Results {
        let can_share = |first: &Call, second: &Call| {
            let is_shareable = |call: &Call| self.kind.is_atomic() && call.command.scope != Scope::Script;
            is_shareable(first) && is_shareable(second) && first.is_write() == second.is_write()
        };
        let groups: Vec<_> = calls.chunk_by(can_share).collect();
        let mut results = Vec::with_capacity(calls.len());
        for group in groups {
            let shared = match group {
                [_] => None,
                _ if group.iter().any(Call::is_write) => self.write_together(key, group).await,
                _ => Some(self.read_together(key, group, held).await),
            };
            match shared {
                Some(shared) => results.extend(shared),
                None => {
                    for call in group {
                        let result = self.run_one(call.clone()).await;
                        results.push(if call.is_write() { result } else { held.admit(result) });
                    }
                }
            }
        }
        results
    }

    async fn read_together(&self, key: &Bytes, calls: &[Call], held: &HeldReplies) -> Results {
        match self.read(key, calls.iter().any(needs_exact_read)).await {
            Ok(snapshot) => calls.iter().map(|call| held.admit(self.evaluate(&snapshot, call.clone()))).collect(),
            Err(failure) => vec![Err(failure); calls.len()],
        }
    }

    /// Returns `None` if the writes changed nothing and must run one by one, because only some may exceed a limit.
    async fn write_together(&self, key: &Bytes, calls: &[Call]) -> Option<Results> {
        if calls.iter().map(Call::size).sum::<usize>() > self.limits.max_value {
            return None;
        }
        let is_error = |reply: &Reply| matches!(reply, Reply::Encoded(bytes) if bytes.starts_with(b"-"));
        match self.run_atomically(key, calls.to_vec(), None).await {
            Ok(replies) if replies.iter().all(is_error) => None,
            Ok(replies) => Some(replies.into_iter().map(Ok).collect()),
            Err(Failure::ValueTooLarge(_)) => None,
            Err(failure) => Some(vec![Err(failure); calls.len()]),
        }
    }
}
