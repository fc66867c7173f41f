//! `MULTI`, `EXEC` and `WATCH`.
//!
//! The commands of a transaction on one key run as one program. Any other transaction runs in order without isolation,
//! and cannot be combined with `WATCH`.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;

use super::database::Snapshot;
use super::decoder::Limits;
use super::failure::Failure;
use super::session::{Call, Session};
use crate::atomic::Version;
use crate::redis_core::{Reply, Scope};

/// Maximum number of queued commands. Their arguments together have the limits of one command.
const MAX_QUEUED: usize = 10_000;
/// Maximum number of scripts in a transaction. Each has its own limit on work, and they run without interruption.
const MAX_QUEUED_SCRIPTS: usize = 16;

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
    Key(Arc<WatchedKey>),
    /// `WATCH` failed. A client that pipelines has not seen that, so its transaction must not run.
    Failed,
}

/// The key of a `WATCH`, and its version at that time.
pub(super) struct WatchedKey {
    database: usize,
    pub(super) key: Bytes,
    version: Version,
    existed: bool,
    was_read_at_other_version: AtomicBool,
}

impl WatchedKey {
    /// Makes `EXEC` fail if the client has read another version. In a cache, the watched version can be current again
    /// by then: the change may have been undone, or a lagging owner may have answered the read.
    pub(super) fn record_read(&self, snapshot: &Snapshot) {
        self.was_read_at_other_version.fetch_or(self.has_changed_in(snapshot), Ordering::Relaxed);
    }

    pub(super) const fn version(&self) -> Version {
        self.version
    }

    /// Returns whether the key had only a tombstone. GC or a purge can remove that, which resets the version but is no
    /// change.
    pub(super) fn was_deleted(&self) -> bool {
        !self.existed && self.version != Version::default()
    }

    pub(super) fn has_changed_in(&self, snapshot: &Snapshot) -> bool {
        snapshot.version != self.version && !(self.was_deleted() && snapshot.version == Version::default())
    }
}

impl Transaction {
    pub(super) const fn is_open(&self) -> bool {
        self.queue.is_some()
    }

    pub(super) fn watched_in(&self, database: usize) -> Option<&Arc<WatchedKey>> {
        match &self.watch {
            Watch::Key(watched) if watched.database == database => Some(watched),
            _ => None,
        }
    }

    pub(super) fn queued_bytes(&self) -> usize {
        self.queue.as_ref().map_or(0, |queue| queue.bytes + queue.arguments * size_of::<Bytes>())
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
        let (queue, Limits { arguments, bytes }) = (self.queue.get_or_insert_default(), Limits::AUTHENTICATED);
        let is_script = |call: &Call| call.command.scope == Scope::Script;
        queue.arguments += call.args.len();
        queue.bytes += call.size();
        let failure = if matches!(call.command.name, "select" | "auth" | "hello") {
            Failure::invalid("Command not allowed inside a transaction")
        } else if queue.calls.len() == MAX_QUEUED || queue.arguments > arguments || queue.bytes > bytes {
            let limits = format!("{MAX_QUEUED} commands, {arguments} arguments and {bytes} bytes");
            Failure::Refused(format!("a transaction can have at most {limits}"))
        } else if is_script(&call) && queue.calls.iter().filter(|call| is_script(call)).count() == MAX_QUEUED_SCRIPTS {
            Failure::Refused(format!("a transaction can have at most {MAX_QUEUED_SCRIPTS} scripts"))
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
        let (keys, earlier) = (&call.args[1..], std::mem::replace(&mut self.transaction.watch, Watch::Failed));
        let key = keys[0].clone();
        let is_cross_key = Failure::invalid("WATCH of several keys is unsupported: transactions are atomic on one key");
        self.transaction.watch = match earlier {
            _ if keys.iter().any(|other| *other != key) => return Err(is_cross_key),
            Watch::Key(ref watched) if watched.database == self.selected && watched.key == key => earlier,
            Watch::Key(_) => return Err(is_cross_key),
            // A change since the failed `WATCH` would go unnoticed.
            Watch::Failed => Watch::Failed,
            Watch::None => {
                let database = self.database().await?;
                database.check_supports(call)?;
                let Snapshot { entry, version } = database.read(&key, true).await?;
                let (existed, was_read_at_other_version) = (entry.is_some(), AtomicBool::new(false));
                Watch::Key(Arc::new(WatchedKey {
                    database: self.selected,
                    key,
                    version,
                    existed,
                    was_read_at_other_version,
                }))
            }
        };
        Ok(Reply::OK)
    }

    pub(super) async fn exec(&mut self) -> Result<Reply, Failure> {
        let queue = self.transaction.queue.take().ok_or(Failure::invalid("EXEC without MULTI"))?;
        let (calls, watch) = (queue.calls, std::mem::take(&mut self.transaction.watch));
        if queue.has_error {
            return Err(Failure::Aborted("of previous errors."));
        }
        // The token's rights may have changed since the commands were queued.
        calls.iter().try_for_each(|call| self.authorize(call))?;
        let first_key = calls.iter().flat_map(Call::keys).next().cloned();
        let stays_on = |key: Option<&Bytes>| {
            calls.iter().all(|call| call.command.scope != Scope::Keyspace && call.keys().all(|own| Some(own) == key))
        };
        match (watch, first_key) {
            (Watch::Failed, _) => Err(Failure::Aborted("WATCH had failed")),
            (Watch::Key(watched), _) if watched.database == self.selected && stays_on(Some(&watched.key)) => {
                if watched.was_read_at_other_version.load(Ordering::Relaxed) {
                    return Ok(Reply::NullArray);
                }
                self.exec_on_key(&watched.key, calls, Some(&watched)).await
            }
            (Watch::Key(_), _) => Err(Failure::Aborted("WATCH is unsupported across keys; use only the watched key")),
            (Watch::None, None) if stays_on(None) => self.exec_in_order(calls).await,
            (Watch::None, key) => {
                let database = self.database().await?;
                calls.iter().try_for_each(|call| database.check_supports(call))?;
                match key.filter(|key| database.kind.is_atomic() && stays_on(Some(key))) {
                    Some(key) => self.exec_on_key(&key, calls, None).await,
                    None if self.server.refuse_cross_key => {
                        Err(Failure::Aborted("it would not be atomic, and node.redis.refuse_cross_key is set"))
                    }
                    None => self.exec_in_order(calls).await,
                }
            }
        }
    }

    /// Runs the commands that name the key atomically, and then those that name none.
    async fn exec_on_key(
        &mut self,
        key: &Bytes,
        calls: Vec<Call>,
        watched: Option<&WatchedKey>,
    ) -> Result<Reply, Failure> {
        let mut steps = Vec::with_capacity(calls.len());
        for call in calls {
            steps.push(self.prepare(call).await);
        }
        let on_key = steps.iter().filter_map(Step::call).filter(|call| call.only_key().is_some()).cloned().collect();
        let mut atomic = match self.database().await?.run_atomically(key, on_key, watched).await {
            Err(Failure::WatchedKeyChanged) => return Ok(Reply::NullArray),
            result => result?.into_iter(),
        };
        let mut replies = Vec::with_capacity(steps.len());
        for step in steps {
            replies.push(match step.call().and_then(Call::only_key).and_then(|_| atomic.next()) {
                Some(reply) => reply,
                None => self.server.reply(self.finish(step).await),
            });
        }
        Ok(Reply::Array(replies))
    }

    /// Runs the commands one by one. As in Redis, an error does not stop the others, but a failure of the cluster does.
    async fn exec_in_order(&mut self, calls: Vec<Call>) -> Result<Reply, Failure> {
        let (mut replies, mut has_written) = (Vec::with_capacity(calls.len()), false);
        for (ran, call) in calls.into_iter().enumerate() {
            let (is_write, step) = (call.is_write(), self.prepare(call).await);
            match self.finish(step).await {
                Err(failure @ (Failure::Unknown(_) | Failure::TryAgain(_) | Failure::ReplyTooLarge)) => {
                    return Err(if has_written {
                        failure.after_changes(format_args!("the first {ran} commands ran"))
                    } else {
                        failure
                    });
                }
                result => replies.push(self.server.reply(result)),
            }
            has_written |= is_write;
        }
        Ok(Reply::Array(replies))
    }

    /// Runs the part of a queued command that uses the script cache, which earlier commands may have changed.
    async fn prepare(&mut self, call: Call) -> Step {
        match (call.command.scope, call.command.keys(&call.args).map(drop)) {
            (_, Err(error)) => Step::Done(Err(error.into())),
            (Scope::Script, _) => {
                self.server.scripts.resolve(call).await.map_or_else(|failure| Step::Done(Err(failure)), Step::Run)
            }
            _ if call.command.name == "script" => Step::Done(self.execute(call).await),
            _ => Step::Run(call),
        }
    }

    async fn finish(&mut self, step: Step) -> Result<Reply, Failure> {
        match step {
            Step::Done(result) => result,
            Step::Run(call) if call.command.scope != Scope::Connection => self.execute(call).await,
            // Such a reply can be far larger than its command, as that of `COMMAND` is.
            Step::Run(call) => {
                let reply = self.execute(call).await?;
                self.held.reserve(reply.approximate_len(), self.server.limits.get().timeout).await.map(|()| reply)
            }
        }
    }
}

/// A queued command during `EXEC`.
enum Step {
    Run(Call),
    Done(Result<Reply, Failure>),
}

impl Step {
    const fn call(&self) -> Option<&Call> {
        if let Self::Run(call) = self { Some(call) } else { None }
    }
}
