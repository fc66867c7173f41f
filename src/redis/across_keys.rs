//! Runs a program as a transaction, if it uses more than one key.

use std::sync::{Mutex, PoisonError};

use super::database::Database;
use super::failure::Failure;
use super::held_replies::Repeatable;
use super::watched::WatchedKeys;
use crate::atomic::Rejection;
use crate::kv::atomic::{Body, Output};
use crate::kv::{Error, ErrorCode, ErrorReason};
use crate::redis_core::{Program, Reply, exceeded_limit, lookup, split_replies};
use crate::transaction::{Backlogs, BoundProgram, MAX_KEYS, View};
use crate::types::{Key, ObjectId};

/// Number of keys for which a transaction gets the request timeout once more. A Redis client cannot ask for a longer one.
const KEYS_PER_TIMEOUT: usize = 32;

struct ProgramBody<'a> {
    bound: BoundProgram<'a>,
    /// The keys that must be unchanged.
    watched: Option<&'a WatchedKeys>,
    /// The keys that a later `EXEC` will check.
    watched_for_later: Option<&'a WatchedKeys>,
    /// The backlogs that the last run found.
    backlogs: Mutex<Backlogs>,
}

impl Body for ProgramBody<'_> {
    fn run(&self, view: &mut View) -> Output {
        let mut has_changed = false;
        for (key, watched) in self.watched.into_iter().flat_map(WatchedKeys::iter) {
            let id = Key::new(key.clone()).map(|key| ObjectId::new(self.bound.bucket.clone(), key));
            has_changed |= id.is_ok_and(|id| watched.has_changed_to(view.version(&id)));
        }
        if has_changed {
            return Err(Rejection::ConditionFailed);
        }
        self.bound.run(view, &mut self.backlogs.lock().unwrap_or_else(PoisonError::into_inner), |view, id| {
            if let Some((watched, version)) = self.watched_for_later.zip(view.known_version(id)) {
                watched.record_read(id.key.as_bytes(), version);
            }
        })
    }

    fn is_read_only(&self) -> bool {
        self.bound.program.is_read_only()
    }

    fn is_heavy(&self) -> bool {
        self.bound.program.is_heavy(None)
    }
}

/// Runs the program atomically, and returns a reply for each command.
pub(super) async fn run(
    database: &Database<'_>,
    program: &Program,
    watched: Option<&WatchedKeys>,
) -> Result<Vec<Reply>, Failure> {
    let (bucket, timeout) = (database.bucket, database.limits.timeout);
    let declared = program.commands.iter().filter_map(|args| lookup(args).ok()?.keys(args).ok()).flatten().count();
    let keys = (declared + watched.map_or(0, |watched| watched.iter().len())).min(MAX_KEYS);
    let time_for_keys = timeout * (1 + keys / KEYS_PER_TIMEOUT) as u32;
    let (max_value, default_ttl) = (database.limits.max_value as u64, database.default_ttl());
    let run = |room: usize| async move {
        let mut retries = 0;
        loop {
            let bound = BoundProgram {
                program: Program { room: Some(room as u64), ..program.clone() },
                bucket,
                max_value,
                default_ttl,
            };
            let watched_for_later = database.watched.as_deref();
            let body = ProgramBody { bound, watched, watched_for_later, backlogs: Mutex::default() };
            let output =
                database.server.node.run_transaction(bucket, &body, time_for_keys).await.map_err(failure_of)?;
            let backlogs = body.backlogs.into_inner().unwrap_or_else(PoisonError::into_inner);
            if !database.flush_backlogs(backlogs, program, &output, retries).await {
                return output.map_err(|rejection| database.failure_of(rejection));
            }
            retries += 1;
        }
    };
    let output = database.held.run(Repeatable::WithoutRoom, timeout, run).await?;
    match exceeded_limit(&output).filter(|_| program.commands.len() > 1) {
        Some(limit) => Err(Failure::NoTransaction(limit.to_string().trim_start_matches("ERR ").to_owned())),
        None => Ok(split_replies(output).map(Reply::Encoded).collect()),
    }
}

fn failure_of(error: Error) -> Failure {
    match error.reason() {
        Some(ErrorReason::TransactionTooLarge | ErrorReason::TransactionsUnavailable) => {
            Failure::NoTransaction(error.detail)
        }
        _ if error.code == ErrorCode::DiskFull => Failure::DiskFull(error.detail),
        _ => Failure::of_write(error),
    }
}
