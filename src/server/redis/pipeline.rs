//! Consecutive commands on keys.
//!
//! In a bucket with atomic operations, they take effect in order. As many as possible form one part, which is a transaction
//! and so shares its flushes. Otherwise only the commands on one key keep their order, and different keys are in flight
//! together.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures_util::future::join_all;

use super::database::Database;
use super::failure::Failure;
use super::metering::Run;
use super::output::Output;
use super::session::{Call, Session};
use crate::datatypes::redis::{Reply, Scope, is_cancelled};

/// Maximum number of commands that a connection has in flight.
pub(super) const MAX_IN_FLIGHT: usize = 64;

type Results = Vec<Result<Reply, Failure>>;

#[derive(Default)]
pub(super) struct Pipeline(Vec<Call>);

impl Pipeline {
    pub(super) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) const fn is_full(&self) -> bool {
        self.0.len() >= MAX_IN_FLIGHT
    }

    pub(super) fn push(&mut self, call: Call) {
        self.0.push(call);
    }

    /// Runs the commands and queues their replies, which empties the pipeline.
    pub(super) async fn run(&mut self, session: &mut Session<'_>, output: &mut Output<'_>) {
        if self.is_empty() {
            return;
        }
        let calls = std::mem::take(&mut self.0);
        let mut run = Run::start(session.server, calls.iter().filter_map(|call| session.describe(call)));
        let writes: Vec<_> = calls.iter().map(Call::is_write).collect();
        let results = Run::scope(run.as_deref(), run_all(session, calls)).await;
        for (result, _) in results.iter().zip(writes).filter(|(_, is_write)| *is_write) {
            session.burst.add_write(result);
        }

        run.iter_mut().for_each(|run| run.finish(results.iter().map(|result| result.as_ref().map(Some))));
        session.last_run = run;
        session.held.clear();
        session.answer(results, output);
    }
}

async fn run_all(session: &Session<'_>, calls: Vec<Call>) -> Results {
    match &session.database().await {
        Ok(database) if database.kind.is_atomic() && !session.server.unordered_pipelines => {
            run_in_order(database, &calls).await
        }
        // The bucket has changed its kind since the commands arrived.
        Ok(database) if calls.iter().any(|call| call.only_key().is_none()) => run_in_order(database, &calls).await,
        Ok(database) => run_by_key(database, calls).await,
        Err(failure) => vec![Err(failure.clone()); calls.len()],
    }
}

async fn run_in_order(database: &Database<'_>, calls: &[Call]) -> Results {
    let mut parts = Parts::new(database);
    let mut results = Vec::with_capacity(calls.len());
    while results.len() < calls.len() {
        results.extend(parts.run_next(&calls[results.len()..]).await);
        if !database.server.error_replies
            && results.last().is_some_and(|last| last.as_ref().is_err_and(Failure::is_outage))
        {
            results.resize(calls.len(), Err(Failure::TryAgain("an earlier command of the pipeline failed".into())));
        }
    }
    results
}

async fn run_by_key(database: &Database<'_>, calls: Vec<Call>) -> Results {
    let mut by_key = BTreeMap::<Bytes, (Vec<usize>, Vec<Call>)>::new();
    for (position, call) in calls.into_iter().enumerate() {
        let (positions, calls) = by_key.entry(call.only_key().cloned().unwrap_or_default()).or_default();
        positions.push(position);
        calls.push(call);
    }
    let keys = by_key
        .into_values()
        .map(|(positions, calls)| async move { positions.into_iter().zip(run_in_order(database, &calls).await) });
    let mut results: Vec<_> = join_all(keys).await.into_iter().flatten().collect();
    results.sort_unstable_by_key(|(position, _)| *position);
    results.into_iter().map(|(_, result)| result).collect()
}

/// Divides commands into consecutive parts, each of which runs as one step.
pub(super) struct Parts<'a, 'b> {
    database: &'a Database<'b>,
    /// Halved whenever a part exceeds a limit.
    max_commands: usize,
}

impl<'a, 'b> Parts<'a, 'b> {
    pub(super) const MAX_COMMANDS: usize = 512;

    pub(super) const fn new(database: &'a Database<'b>) -> Self {
        Self { database, max_commands: Self::MAX_COMMANDS }
    }

    /// Runs at least the first of `calls`, and returns a result for each that ran.
    pub(super) async fn run_next(&mut self, calls: &[Call]) -> Results {
        let mut part = &calls[..self.len_of_part(calls)];
        while part.len() > 1 {
            match self.run_together(part).await {
                Some(results) => return results,
                None => self.max_commands = part.len() / 2,
            }
            part = &part[..self.max_commands];
        }
        vec![self.database.run(calls[0].clone()).await]
    }

    fn len_of_part(&self, calls: &[Call]) -> usize {
        let database = self.database;
        let first = &calls[0];
        let is_shareable =
            |call: &&Call| (database.kind.is_atomic() || !call.is_write()) && database.check_supports(call).is_ok();
        let calls = &calls[..calls.iter().take(self.max_commands).take_while(is_shareable).count()];
        // A cache's copies ignore locks, so a client could see a transaction's later write first.
        if only_key(calls).is_none() && !database.kind.is_cache() && database.has_transactions() {
            return calls.len();
        }
        let has_same_key = |call: &Call| call.only_key().is_some() && call.only_key() == first.only_key();
        calls
            .iter()
            .take_while(|call| has_same_key(call) && !is_script(call) && call.is_write() == first.is_write())
            .count()
    }

    /// Returns `None` if the commands changed nothing and must be divided, because only some may exceed a limit.
    async fn run_together(&self, calls: &[Call]) -> Option<Results> {
        let database = self.database;
        let has_script = calls.iter().any(is_script);
        let replies = match only_key(calls) {
            // Only a transaction tells for certain that scripts have changed nothing.
            Some(_) if has_script => return None,
            Some(key) if !calls.iter().any(Call::is_write) => database.read_together(key, calls.to_vec()).await,
            Some(_) if calls.iter().map(Call::size).sum::<usize>() > database.limits.max_value => return None,
            _ => database.run_atomically(calls.to_vec(), None).await,
        };
        match replies {
            Ok(replies) if !has_script && replies.iter().all(Reply::is_error) => None,
            Ok(replies)
                if replies.iter().all(|reply| *reply == replies[0])
                    && matches!(&replies[0], Reply::Encoded(first) if is_cancelled(first)) =>
            {
                None
            }
            Ok(replies) => Some(replies.into_iter().map(Ok).collect()),
            Err(failure) if failure.may_pass_in_parts() => None,
            Err(failure) => Some(vec![Err(failure); calls.len()]),
        }
    }
}

fn is_script(call: &Call) -> bool {
    call.command.scope == Scope::Script
}

/// Returns the key, if the commands name one and no other.
pub(super) fn only_key(calls: &[Call]) -> Option<&Bytes> {
    let mut keys = calls.iter().flat_map(Call::keys);
    keys.next().filter(|first| keys.all(|key| key == *first))
}
