//! Runs a program as a transaction, if it uses more than one key.

use std::collections::BTreeMap;
use std::sync::MutexGuard;

use bytes::Bytes;

use super::access::{Refusal, authorize_script_message};
use super::database::Database;
use super::failure::Failure;
use super::held_replies::Repeatable;
use super::redelivery::PopRecord;
use super::watched::WatchedKeys;
use crate::datatypes::atomic::Rejection;
use crate::datatypes::redis::{Listings, Program, Reply, exceeded_limit, may_be_cancelled, split_replies};
use crate::datatypes::transactions::{BoundProgram, Findings, View};
use crate::kv::atomic::{AtomicKv, Body, Output};
use crate::kv::{Error, ErrorCode, ErrorReason};
use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{Key, ObjectId, Wall};

/// Limits on the `KEYS` commands of a program: the times that it runs again for them, their patterns, and the keys found.
const MAX_LISTING_ROUNDS: usize = 4;
const MAX_PATTERNS: usize = 1024;
const MAX_LISTED_KEYS: usize = 100_000;

/// The circumstances of a program.
#[derive(Clone, Copy, Default)]
pub(super) struct Conditions<'a> {
    /// The keys that must be unchanged.
    watched: Option<&'a WatchedKeys>,
    record: Option<&'a PopRecord>,
    /// Whether it has the commands of several clients. It is then refused if any reply says that nothing was changed.
    is_combined: bool,
}

impl Conditions<'_> {
    pub(super) const COMBINED: Self = Self { watched: None, record: None, is_combined: true };
}

/// The expiry of each key that a program found with a value.
pub(super) type Expiries = BTreeMap<Bytes, Option<Wall>>;

struct ProgramBody<'a, 'b> {
    bound: BoundProgram<'a>,
    conditions: Conditions<'a>,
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
        let mut has_changed = false;
        let last = &mut *lock(self.last_run);
        *last = LastRun::default();
        for (key, watched) in self.conditions.watched.into_iter().flat_map(WatchedKeys::iter) {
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
        if self.conditions.is_combined && output.as_deref().is_ok_and(may_be_cancelled) {
            view.discard_writes();
            return Err(Rejection::ConditionFailed);
        }

        if !last.findings.requests.messages.is_empty() {
            last.refusal = authorize_script_message(self.database.server, self.database.client).err();
        }
        if let (Some(record), Ok(output)) = (self.conditions.record, &output) {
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
    let (replies, expiries) =
        run_unobserved(database, program, Conditions { watched, record, is_combined: false }).await?;
    database.observe(program, |key| expiries.get(key).copied());
    Ok(replies)
}

/// Like [`run`], but the caller must [observe](Database::observe) the program.
pub(super) async fn run_unobserved(
    database: &Database<'_>,
    program: &Program,
    conditions: Conditions<'_>,
) -> Result<(Vec<Reply>, Expiries), Failure> {
    let mut listings = Listings::new();
    for _ in 0..=MAX_LISTING_ROUNDS {
        let (output, LastRun { findings: Findings { expiries, requests, .. }, refusal }) =
            transact(database, program, conditions, &listings).await?;
        refusal.map_or(Ok(()), Err)?;
        if requests.patterns.is_empty() {
            for message in &requests.messages {
                database.server.publish(message).await?;
            }
            return Ok((split(output, program)?, expiries));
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
    conditions: Conditions<'_>,
    listings: &Listings,
) -> Result<(Bytes, LastRun), Failure> {
    let bucket = database.bucket;
    let last_run = &Mutex::default();
    let tree_seed = if database.can_have_pages() { Some(database.server.env.entropy.u128()) } else { None };
    let max_value = database.limits.max_value as u64;
    let default_ttl = database.default_ttl();

    let run = |room: usize| async move {
        let mut retries = 0;
        loop {
            let bound = BoundProgram {
                program: Program { room: Some(room as u64), ..program.clone() },
                bucket,
                is_cache: database.kind.is_cache(),
                max_value,
                default_ttl,
                listings,
                tree_seed,
            };
            let body = ProgramBody { bound, conditions, database, last_run };
            let running =
                database.server.node.run_transaction(bucket, &body, database.write_timeout(), database.limits.timeout);
            let output = running.await.map_err(failure_of)?;

            let backlogs = std::mem::take(&mut lock(last_run).findings.backlogs);
            if !database.flush_backlogs(backlogs, program, &output, retries).await {
                return output.map_err(|rejection| match rejection {
                    Rejection::ConditionFailed if conditions.is_combined => {
                        Failure::NoTransaction("the commands must run apart".into())
                    }
                    other => database.failure_of(other),
                });
            }
            retries += 1;
        }
    };

    let output = database.held.run(Repeatable::WithoutRoom, database.server.timeout, run).await?;
    Ok((output, std::mem::take(&mut lock(last_run))))
}

fn split(output: Bytes, program: &Program) -> Result<Vec<Reply>, Failure> {
    if program.commands.len() > 1
        && let Some(limit) = exceeded_limit(&output)
    {
        return Err(Failure::NoTransaction(limit.to_string().trim_start_matches("ERR ").to_owned()));
    }
    Ok(split_replies(output).map(Reply::Encoded).collect())
}

fn failure_of(error: Error) -> Failure {
    match error.reason() {
        Some(ErrorReason::TransactionTooLarge) => Failure::NoTransaction(error.detail),
        _ if error.code == ErrorCode::DiskFull => Failure::DiskFull(error.detail),
        _ => Failure::of_write(error),
    }
}
