//! Runs a program as a transaction, if it uses more than one key.

use std::sync::MutexGuard;

use bytes::Bytes;

use super::access::{Refusal, authorize_script_message};
use super::database::Database;
use super::failure::Failure;
use super::held_replies::Repeatable;
use super::redelivery::PopRecord;
use super::watched::WatchedKeys;
use crate::datatypes::atomic::Rejection;
use crate::datatypes::redis::{Listings, Program, Reply, exceeded_limit, lookup, split_replies};
use crate::datatypes::transactions::{BoundProgram, Findings, MAX_KEYS, View};
use crate::kv::atomic::{Body, Output};
use crate::kv::{Error, ErrorCode, ErrorReason, Outcome};
use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{Key, ObjectId};

/// Number of keys for which a transaction gets the request timeout once more. A Redis client cannot ask for a longer one.
const KEYS_PER_TIMEOUT: usize = 32;
/// Number of times that a transaction is repeated after a timeout that changed nothing. Few libraries retry on an error.
const MAX_TIMEOUTS: u32 = 3;
/// Limits on the `KEYS` commands of a program: the times that it runs again for them, their patterns, and the keys found.
const MAX_LISTING_ROUNDS: usize = 4;
const MAX_PATTERNS: usize = 1024;
const MAX_LISTED_KEYS: usize = 100_000;

struct ProgramBody<'a, 'b> {
    bound: BoundProgram<'a>,
    /// The keys that must be unchanged.
    watched: Option<&'a WatchedKeys>,
    record: Option<&'a PopRecord>,
    database: &'a Database<'b>,
    last_run: &'a Mutex<LastRun>,
}

#[derive(Default)]
struct LastRun {
    findings: Findings,
    /// Set if it wanted to publish without the right to.
    refusal: Option<Refusal>,
}

fn lock(last_run: &Mutex<LastRun>) -> MutexGuard<'_, LastRun> {
    last_run.lock()
}

impl Body for ProgramBody<'_, '_> {
    fn run(&self, view: &mut View) -> Output {
        let (mut has_changed, last) = (false, &mut *lock(self.last_run));
        *last = LastRun::default();
        for (key, watched) in self.watched.into_iter().flat_map(WatchedKeys::iter) {
            let id = Key::new(key.clone()).map(|key| ObjectId::new(self.bound.bucket.clone(), key));
            has_changed |= id.is_ok_and(|id| watched.has_changed_to(view.version(&id)));
        }
        if has_changed {
            return Err(Rejection::ConditionFailed);
        }
        let output = self.bound.run(view, &mut last.findings, |view, id| {
            // A later `EXEC` will check these keys.
            if let Some((watched, version)) = self.database.watched.as_deref().zip(view.known_version(id)) {
                watched.record_read(id.key.as_bytes(), version);
            }
        });
        if !last.findings.requests.messages.is_empty() {
            last.refusal = authorize_script_message(self.database.server, self.database.client).err();
        }
        if let (Some(record), Ok(output)) = (self.record, &output) {
            record.write(view, output);
        }
        if last.refusal.is_some() {
            view.discard_writes();
        }
        output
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
    record: Option<&PopRecord>,
) -> Result<Vec<Reply>, Failure> {
    let mut listings = Listings::new();
    for _ in 0..=MAX_LISTING_ROUNDS {
        let (output, LastRun { findings: Findings { expiries, requests, .. }, refusal }) =
            transact(database, program, (watched, record), &listings).await?;
        refusal.map_or(Ok(()), Err)?;
        if requests.patterns.is_empty() {
            database.observe(program, |key| expiries.get(key).copied());
            for message in &requests.messages {
                database.server.publish(message).await?;
            }
            return split(output, program);
        }
        if listings.len() + requests.patterns.len() > MAX_PATTERNS {
            break;
        }
        for pattern in requests.patterns {
            let room = MAX_LISTED_KEYS - listings.values().map(Vec::len).sum::<usize>();
            let keys = database.keys_matching(&pattern, room + 1).await?;
            if keys.len() > room {
                return Err(listing_failure());
            }
            listings.insert(pattern, keys);
        }
    }
    Err(listing_failure())
}

fn listing_failure() -> Failure {
    Failure::NoTransaction(format!(
        "a script's KEYS commands can find {MAX_LISTED_KEYS} keys with {MAX_PATTERNS} patterns, and its patterns can depend \
         on their results {MAX_LISTING_ROUNDS} times; nothing was changed"
    ))
}

async fn transact(
    database: &Database<'_>,
    program: &Program,
    (watched, record): (Option<&WatchedKeys>, Option<&PopRecord>),
    listings: &Listings,
) -> Result<(Bytes, LastRun), Failure> {
    let (bucket, timeout, last_run) = (database.bucket, database.limits.timeout, &Mutex::default());
    let declared = program.commands.iter().filter_map(|args| lookup(args).ok()?.keys(args).ok()).flatten().count();
    let keys = (declared + watched.map_or(0, |watched| watched.iter().len())).min(MAX_KEYS);
    let time_for_keys = timeout * (1 + keys / KEYS_PER_TIMEOUT) as u32;
    let (max_value, default_ttl) = (database.limits.max_value as u64, database.default_ttl());
    let run = |room: usize| async move {
        let (mut retries, mut timeouts) = (0, 0);
        loop {
            let bound = BoundProgram {
                program: Program { room: Some(room as u64), ..program.clone() },
                bucket,
                max_value,
                default_ttl,
                listings,
            };
            let body = ProgramBody { bound, watched, record, database, last_run };
            let output = match database.server.node.run_transaction(bucket, &body, time_for_keys).await {
                Err(error)
                    if timeouts < MAX_TIMEOUTS
                        && (error.code, error.outcome) == (ErrorCode::WriteTimeout, Outcome::NotApplied) =>
                {
                    timeouts += 1;
                    continue;
                }
                result => result.map_err(failure_of)?,
            };
            let backlogs = std::mem::take(&mut lock(last_run).findings.backlogs);
            if !database.flush_backlogs(backlogs, program, &output, retries).await {
                return output.map_err(|rejection| database.failure_of(rejection));
            }
            retries += 1;
        }
    };
    let output = database.held.run(Repeatable::WithoutRoom, timeout, run).await?;
    Ok((output, std::mem::take(&mut lock(last_run))))
}

fn split(output: Bytes, program: &Program) -> Result<Vec<Reply>, Failure> {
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
