//! `MULTI`, `EXEC` and `WATCH`.
//!
//! The commands that use keys run as one program. If a limit rules that out, `EXEC` fails. In a bucket without
//! transactions, or if the operator has chosen so, they run in order in parts, which cannot be combined with `WATCH`.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::try_join_all;

use super::database::Database;
use super::decoder::Limits;
use super::failure::Failure;
use super::pipeline::{MAX_IN_FLIGHT, Parts};
use super::pubsub::subscription_change;
use super::scripts::StagedScripts;
use super::session::{Call, Session};
use super::watched::WatchedKeys;
use crate::datatypes::redis::{Reply, Scope, is_cancelled};
use crate::kv::keyspace::Keyspace;

/// Maximum size of a connection's watched keys, and the size that each has in addition to its name.
const MAX_WATCHED_BYTES: usize = 2 << 20;
const BYTES_PER_WATCH: usize = 64;
const ONE_DATABASE: &str = "the watched keys and the transaction must be in one database";
const NOT_ISOLATED: &str =
    "a command on all keys, such as SCAN or DBSIZE, cannot be atomic with others; send it outside MULTI";
const SEND_LESS: &str = "a bulk load needs no MULTI (transaction=False in redis-py)";

#[derive(Default)]
pub(super) struct Transaction {
    /// The commands since `MULTI`.
    queue: Option<Queue>,
    watch: Watch,
}

#[derive(Default)]
struct Queue {
    calls: Vec<Call>,
    arguments: usize,
    bytes: usize,
    has_error: bool,
}

#[derive(Default)]
enum Watch {
    #[default]
    None,
    Keys(Arc<WatchedKeys>),
    /// `WATCH` failed. A client that pipelines has not seen that, so its transaction must not run.
    Failed,
}

impl Transaction {
    pub(super) const fn is_open(&self) -> bool {
        self.queue.is_some()
    }

    pub(super) fn watched_in(&self, database: usize) -> Option<&Arc<WatchedKeys>> {
        match &self.watch {
            Watch::Keys(watched) if watched.database == database => Some(watched),
            _ => None,
        }
    }

    pub(super) fn queued(&self) -> &[Call] {
        self.queue.as_ref().map_or(&[], |queue| &queue.calls)
    }

    pub(super) fn queued_commands(&self) -> Option<usize> {
        self.queue.as_ref().map(|queue| queue.calls.len())
    }

    pub(super) fn queued_arguments(&self) -> usize {
        self.queue.as_ref().map_or(0, |queue| queue.arguments)
    }

    pub(super) fn queued_bytes(&self) -> usize {
        self.queue.as_ref().map_or(0, |queue| {
            queue.bytes + queue.arguments * size_of::<Bytes>() + queue.calls.len() * size_of::<Call>()
        })
    }

    /// Returns whether the command must wait for `EXEC`.
    pub(super) fn queues(&self, call: &Call) -> bool {
        self.is_open() && !matches!(call.command.name, "exec" | "discard" | "multi" | "watch" | "quit" | "reset")
    }

    pub(super) fn begin(&mut self) -> Result<Reply, Failure> {
        if self.is_open() {
            return Err(Failure::invalid("MULTI calls can not be nested"));
        }
        self.queue = Some(Queue::default());
        Ok(Reply::OK)
    }

    pub(super) fn queue(&mut self, call: Call) -> Result<Reply, Failure> {
        let queue = self.queue.get_or_insert_default();
        let Limits { arguments, bytes } = Limits::AUTHENTICATED;
        queue.arguments += call.args.len();
        queue.bytes += call.size();
        let failure = if matches!(call.command.name, "select" | "auth" | "hello")
            || subscription_change(call.command.name).is_some()
        {
            Failure::invalid("Command not allowed inside a transaction")
        } else if queue.arguments > arguments || queue.bytes > bytes {
            Failure::Refused(format!("a transaction can have at most {arguments} arguments and {bytes} bytes"))
        } else {
            queue.calls.push(call);
            return Ok(Reply::status("QUEUED"));
        };
        self.reject();
        Err(failure)
    }

    /// Records that a command was refused, which makes an open transaction fail.
    pub(super) fn reject(&mut self) {
        if let Some(queue) = &mut self.queue {
            *queue = Queue { has_error: true, ..Queue::default() };
        }
    }

    /// Records that a `WATCH` was refused, which makes the next transaction fail.
    pub(super) fn reject_watch(&mut self) {
        self.watch = Watch::Failed;
    }

    pub(super) fn discard(&mut self) -> Result<Reply, Failure> {
        self.queue.take().ok_or(Failure::invalid("DISCARD without MULTI"))?;
        Ok(self.unwatch())
    }

    pub(super) fn unwatch(&mut self) -> Reply {
        self.watch = Watch::None;
        Reply::OK
    }
}

impl Session<'_> {
    pub(super) async fn watch(&mut self, call: &Call) -> Result<Reply, Failure> {
        if self.transaction.is_open() {
            return Err(Failure::invalid("WATCH inside MULTI is not allowed"));
        }
        let earlier = match std::mem::replace(&mut self.transaction.watch, Watch::Failed) {
            // A change since the failed `WATCH` would go unnoticed.
            Watch::Failed => return Ok(Reply::OK),
            Watch::Keys(keys) if keys.database != self.selected => return Err(Failure::invalid(ONE_DATABASE)),
            Watch::Keys(keys) => Some(keys),
            Watch::None => None,
        };

        let is_new = |key: &&Bytes| earlier.as_ref().is_none_or(|earlier| earlier.get(key).is_none());
        let keys = Vec::from_iter(call.args[1..].iter().filter(is_new).collect::<BTreeSet<_>>());
        let all = keys.iter().copied().chain(earlier.iter().flat_map(|earlier| earlier.iter().map(|(key, _)| key)));
        if all.map(|key| BYTES_PER_WATCH + key.len()).sum::<usize>() > MAX_WATCHED_BYTES {
            let limit = MAX_WATCHED_BYTES >> 20;
            return Err(Failure::Refused(format!(
                "a connection can watch {limit} MiB of keys, at {BYTES_PER_WATCH} bytes plus the name each"
            )));
        }

        let database = &self.database().await?;
        let mut new = Vec::with_capacity(keys.len());
        database.check_supports(call)?;
        let generation = self.server.node.generation(self.bucket());
        for keys in keys.chunks(MAX_IN_FLIGHT) {
            let watch = |key: Bytes| async move { database.watch(&key).await.map(|watched| (key, watched)) };
            new.extend(try_join_all(keys.iter().map(|key| (*key).clone()).map(watch).collect::<Vec<_>>()).await?);
        }
        self.transaction.watch =
            Watch::Keys(Arc::new(WatchedKeys::new(self.selected, generation, earlier.as_deref(), new)));
        Ok(Reply::OK)
    }

    pub(super) async fn exec(&mut self) -> Result<Reply, Failure> {
        let queue = self.transaction.queue.take().ok_or(Failure::invalid("EXEC without MULTI"))?;
        let calls = queue.calls;
        let watch = std::mem::take(&mut self.transaction.watch);
        if queue.has_error {
            return Err(Failure::Aborted("of previous errors."));
        }

        // The token's rights may have changed since the commands were queued.
        calls.iter().try_for_each(|call| self.authorize(call))?;
        self.track(&calls);
        let uses_all_keys = calls.iter().any(|call| call.command.scope == Scope::Keyspace);
        let watched = match watch {
            Watch::Failed => return Err(Failure::Aborted("WATCH had failed")),
            Watch::Keys(keys) if keys.database != self.selected => return Err(Failure::Aborted(ONE_DATABASE)),
            Watch::Keys(_) if uses_all_keys => {
                return Err(Failure::Aborted("a command on all keys cannot follow WATCH"));
            }
            Watch::Keys(keys) if keys.has_read_other_version() => return Ok(Reply::NullArray),
            Watch::Keys(keys) if keys.generation != self.server.node.generation(self.bucket()) => {
                return Ok(Reply::NullArray);
            }
            Watch::Keys(keys) => Some(keys),
            Watch::None => None,
        };

        let needs_database =
            uses_all_keys || watched.is_some() || calls.iter().any(|call| call.keys().next().is_some());
        let database = if needs_database {
            Some(self.database().await?)
        } else {
            // A script may use keys that it does not declare.
            match self.existing_database(self.selected) {
                Ok(Some(own)) if own.kind.is_atomic() => Some(self.database().await?),
                _ => None,
            }
        };
        if let Some(database) = &database {
            calls.iter().try_for_each(|call| database.check_supports(call))?;
        }

        let is_atomic = database.as_ref().is_some_and(|database| database.kind.is_atomic()) && !uses_all_keys;
        if needs_database && !is_atomic && self.server.refuse_cross_key {
            return Err(Failure::Aborted("it would not be atomic, and node.redis.refuse_cross_key is set"));
        }
        if uses_all_keys
            && calls.iter().filter(|call| call.command.scope != Scope::Connection).count() > 1
            && database.as_ref().is_some_and(|database| !database.may_run_in_parts())
        {
            return Err(Failure::Aborted(NOT_ISOLATED));
        }

        let mut steps = Vec::with_capacity(calls.len());
        let mut scripts = self.server.scripts.stage();
        for call in calls {
            steps.push(Step::prepare(call, &mut scripts).await);
        }
        let in_program = program_calls(&steps);
        let on_keys: Vec<_> = in_program.iter().flatten().cloned().collect();

        let needs_program = is_atomic && (watched.is_some() || !on_keys.is_empty());
        let (true, Some(database)) = (needs_program, database) else {
            scripts.commit();
            return self.exec_in_order(None, steps).await;
        };
        if let Some(watched) = &watched
            && Box::pin(database.may_have_erased_change(watched)).await?
        {
            return Ok(Reply::NullArray);
        }

        // On a full disk the deletes would run without the other writes.
        let only_deletes = on_keys.iter().all(|call| !call.is_write() || matches!(call.command.name, "del" | "unlink"));
        let result = database.run_atomically(on_keys, watched.as_deref()).await;
        if matches!(result, Err(Failure::WatchedKeyChanged)) {
            return Ok(Reply::NullArray);
        }

        // Also after a failure, because a client may send only the hash of a script that it has sent once.
        scripts.commit();
        let mut atomic = match result {
            Err(Failure::DiskFull(detail)) if !only_deletes => return Err(Failure::DiskFull(detail)),
            Err(Failure::NoTransaction(_) | Failure::DiskFull(_))
                if watched.is_none() && database.may_run_in_parts() =>
            {
                return self.exec_in_order(Some(&database), steps).await;
            }
            Err(Failure::NoTransaction(limit)) if watched.is_none() => {
                return Err(Failure::NoTransaction(format!("{limit}; {SEND_LESS}")));
            }
            result => result?.into_iter(),
        };

        // A program that a limit has cancelled must not be announced by a queued `PUBLISH`.
        if let [first @ Reply::Encoded(text), rest @ ..] = atomic.as_slice()
            && is_cancelled(text)
            && rest.iter().all(|reply| reply == first)
        {
            let messages = steps.iter_mut().filter(|step| matches!(step, Step::Run(call) if call.command.publishes()));
            messages.for_each(|step| *step = Step::Done(Ok(first.clone())));
        }

        let mut replies = Vec::with_capacity(steps.len());
        for (step, call) in steps.into_iter().zip(in_program) {
            replies.push(match call.and_then(|_| atomic.next()) {
                Some(reply) => reply,
                None => self.server.reply(self.finish(step).await),
            });
        }
        Ok(Reply::Array(replies))
    }

    /// Runs the commands in parts. As in Redis, an error does not stop the others, but a failure of the cluster does.
    async fn exec_in_order(&mut self, database: Option<&Database<'_>>, steps: Vec<Step>) -> Result<Reply, Failure> {
        let mut replies = Vec::with_capacity(steps.len());
        let mut has_written = false;
        let mut parts = database.map(Parts::new);
        let mut steps = VecDeque::from(steps);
        while let Some(first) = steps.front() {
            let calls: Vec<_> = steps.iter().map_while(Step::on_keys).take(Parts::MAX_COMMANDS).cloned().collect();
            let writes = matches!(first, Step::Run(call) if call.is_write());
            let (results, writes) = match &mut parts {
                Some(parts) if !calls.is_empty() => {
                    let results = parts.run_next(&calls).await;
                    steps.drain(..results.len());
                    let writes = calls[..results.len()].iter().any(Call::is_write);
                    (results, writes)
                }
                _ => {
                    let Some(step) = steps.pop_front() else { break };
                    (vec![self.finish(step).await], writes)
                }
            };

            for result in results {
                match result {
                    Err(
                        failure @ (Failure::Unknown(_)
                        | Failure::TryAgain(_)
                        | Failure::Declined(_)
                        | Failure::ReplyTooLarge),
                    ) if has_written => {
                        return Err(failure.after_changes(format_args!("the first {} commands ran", replies.len())));
                    }
                    Err(
                        failure @ (Failure::Unknown(_)
                        | Failure::TryAgain(_)
                        | Failure::Declined(_)
                        | Failure::ReplyTooLarge),
                    ) => {
                        return Err(failure);
                    }
                    result => replies.push(self.server.reply(result)),
                }
            }
            has_written |= writes;
        }
        Ok(Reply::Array(replies))
    }

    async fn finish(&mut self, step: Step) -> Result<Reply, Failure> {
        match step {
            Step::Done(result) => result,
            Step::Run(call) if call.command.scope != Scope::Connection => self.execute(call).await,
            // Such a reply can be far larger than its command, as that of `COMMAND` is.
            Step::Run(call) => {
                let reply = self.execute(call).await?;
                self.held.reserve(reply.approximate_len(), self.server.timeout).await.map(|()| reply)
            }
        }
    }
}

/// Returns the command of each step that runs in the program. A `PUBLISH` before a script does, so that its message precedes
/// those of the script.
fn program_calls(steps: &[Step]) -> Vec<Option<Call>> {
    let last_script =
        steps.iter().rposition(|step| step.on_keys().is_some_and(|call| call.command.scope == Scope::Script));
    let call_of = |(index, step): (usize, &Step)| match step {
        Step::Run(call) if call.command.publishes() && Some(index) < last_script => Some(call.clone()),
        _ => step.on_keys().cloned(),
    };
    steps.iter().enumerate().map(call_of).collect()
}

/// A queued command during `EXEC`.
enum Step {
    Run(Call),
    Done(Result<Reply, Failure>),
}

impl Step {
    /// Runs the part of a queued command that uses the script cache, which earlier commands may have changed.
    async fn prepare(call: Call, scripts: &mut StagedScripts<'_>) -> Self {
        match (call.command.scope, call.command.keys(&call.args).map(drop)) {
            (_, Err(error)) => Self::Done(Err(error.into())),
            (Scope::Script, _) => {
                scripts.resolve(call).await.map_or_else(|failure| Self::Done(Err(failure)), Self::Run)
            }
            _ if call.command.name == "script" => Self::Done(scripts.command(&call.args[1..]).await),
            _ => Self::Run(call),
        }
    }

    /// Returns the command if it can be part of a program.
    fn on_keys(&self) -> Option<&Call> {
        match self {
            Self::Run(call) if !matches!(call.command.scope, Scope::Connection | Scope::Keyspace) => Some(call),
            _ => None,
        }
    }
}
