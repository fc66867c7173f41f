//! The state of a connection, and the dispatch of its commands.

use std::sync::Arc;

use bytes::Bytes;

use super::blocking::Waiter;
use super::clients::{Client, Details};
use super::database::{Database, Levels};
use super::failure::Failure;
use super::held_replies::HeldReplies;
use super::metering::{LocalHits, Run};
use super::output::Output;
use super::pipeline::Pipeline;
use super::pubsub::{Subscriptions, subscription_change};
use super::resend::Burst;
use super::server::Server;
use super::tracking::Tracking;
use super::transaction::Transaction;
use crate::datatypes::redis::{Access, Command, CommandError, Protocol, Reply, Scope, ValueType, Wait, lookup};
use crate::kv::keyspace::{Keyspace, KeyspaceKind};
use crate::kv::usage::Queue;
use crate::platform::request;
use crate::platform::security::tokens::Right;
use crate::protocol::types::{Bucket, Key};
use crate::server::listener::response_budget::SMALL_RESPONSE_BYTES;

/// A supported command whose number of arguments is valid.
#[derive(Clone)]
pub(super) struct Call {
    pub(super) command: &'static Command,
    /// The name, and then the arguments.
    pub(super) args: Vec<Bytes>,
}

impl Call {
    pub(super) fn new(args: Vec<Bytes>) -> Result<Self, CommandError> {
        Ok(Self { command: lookup(&args)?, args })
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = &Bytes> {
        self.command.keys(&self.args).into_iter().flatten()
    }

    /// Returns the command's key, if it names one and no other.
    pub(super) fn only_key(&self) -> Option<&Bytes> {
        self.keys().next().filter(|first| self.keys().all(|key| key == *first))
    }

    pub(super) fn is_write(&self) -> bool {
        self.command.access >= Access::Write
    }

    pub(super) fn size(&self) -> usize {
        self.args.iter().map(Bytes::len).sum()
    }
}

/// Returns an option or subcommand in lower case. An argument that is too long to be one is cut.
pub(super) fn keyword(arg: &[u8]) -> String {
    String::from_utf8_lossy(&arg[..arg.len().min(32)]).to_ascii_lowercase()
}

pub(super) struct Session<'a> {
    pub(super) server: &'a Server,
    pub(super) client: &'a Arc<Client>,
    pub(super) protocol: Protocol,
    /// The token that `AUTH` accepted.
    pub(super) secret: Option<Bytes>,
    /// The number of the selected database.
    pub(super) selected: usize,
    pub(super) levels: Levels,
    pub(super) transaction: Transaction,
    pub(super) held: Arc<HeldReplies<'a>>,
    pub(super) subscriptions: Subscriptions<'a>,
    pub(super) tracking: Option<Box<Tracking<'a>>>,
    /// The command that must have its reply before the next one runs.
    pub(super) waiter: Option<Box<Waiter>>,
    pub(super) last_command: &'static str,
    /// The last commands on keys, for `EXPLAIN`.
    pub(super) last_run: Option<Box<Run<'a>>>,
    pub(super) has_quit: bool,
    /// Whether a command has failed in a way that ends the connection without a reply.
    pub(super) is_cut_off: bool,
    /// Whether the node has begun one of the commands that have arrived together.
    pub(super) has_served: bool,
    pub(super) burst: Burst,
    /// Whether the last command has waited for a `max_rate`.
    pub(super) was_delayed: bool,
}

impl<'a> Session<'a> {
    pub(super) fn new(server: &'a Server, client: &'a Arc<Client>) -> Self {
        Self {
            server,
            client,
            protocol: Protocol::default(),
            secret: None,
            selected: 0,
            levels: Levels::default(),
            transaction: Transaction::default(),
            held: Arc::new(HeldReplies::new(&server.responses)),
            subscriptions: Subscriptions::new(server, client),
            tracking: None,
            waiter: None,
            last_command: "",
            last_run: None,
            has_quit: false,
            is_cut_off: false,
            has_served: false,
            burst: Burst::default(),
            was_delayed: false,
        }
    }

    pub(super) fn bucket(&self) -> &'a Bucket {
        &self.server.buckets[self.selected]
    }

    /// Updates what other connections see of this one.
    pub(super) fn share_details(&self) {
        let Details { database, protocol, last_command, last_active, subscriptions, queued, is_tracking, .. } =
            &mut *self.client.details();
        *database = self.selected;
        *protocol = self.protocol;
        *last_command = self.last_command;
        *last_active = self.server.env.clock.now();
        *subscriptions = self.subscriptions.counts();
        *queued = self.transaction.queued_commands();
        *is_tracking = self.tracking.is_some();
    }

    /// Answers `GET` from this node's cache without allocating.
    pub(super) fn get_locally(&self, key: &[u8], hits: &mut LocalHits) -> Option<Reply> {
        let is_watched = self.transaction.watched_in(self.selected).is_some_and(|watched| watched.get(key).is_some());
        let needs_owners = self.levels.read.is_some_and(|level| !level.is_one());
        if self.transaction.is_open() || is_watched || needs_owners || self.tracking.is_some() || self.only_listens() {
            return None;
        }

        let bucket = self.bucket();
        if !hits.are_allowed {
            if let Err(refusal) = self.caller("get", bucket).and_then(|caller| caller.require(Right::Read, bucket)) {
                return Some(self.server.reply(Err(refusal.into())));
            }
            // A command that a limit applies to takes the usual path.
            hits.are_allowed = !self.server.meter.is_limited(&request::Client::current(), bucket);
            if !hits.are_allowed {
                return None;
            }
        }

        let is_string = |content_type: Option<&str>| ValueType::of(content_type) == ValueType::String;
        let value = self.server.node.local_hit_if(bucket, key, is_string)?;
        // A large value must wait for the response budget.
        if value.len() > SMALL_RESPONSE_BYTES {
            return None;
        }

        let bytes = (key.len() + value.len()) as u64;
        self.server.metrics.redis.hits.inc();
        self.server.meter.sample_hit(bucket, key, bytes);
        hits.requests += 1;
        hits.bytes += bytes;
        Some(Reply::Bulk(value))
    }

    /// Adds a command to the pipeline, or runs the pipeline and then the command.
    pub(super) async fn receive(&mut self, args: Vec<Bytes>, pipeline: &mut Pipeline, output: &mut Output<'_>) {
        let [is_watch, is_exec] =
            ["watch", "exec"].map(|name| args.first().is_some_and(|own| own.eq_ignore_ascii_case(name.as_bytes())));
        let queue = if self.has_served || !pipeline.is_empty() { Queue::Pipelines } else { Queue::Commands };
        let admitted = self.admit(args, queue).await.inspect(|call| self.last_command = call.command.name);

        let result = match admitted {
            Ok(call) if self.transaction.queues(&call) => self.transaction.queue(call),
            Ok(call) => {
                let wait = Wait::of(call.command, &call.args);
                if call.command.scope != Scope::Connection {
                    self.track(std::slice::from_ref(&call));
                }
                if wait.is_none() && self.can_pipeline(&call) {
                    pipeline.push(call);
                    // Small replies are never refused, so only one may be in flight while memory is short.
                    if pipeline.is_full() || self.server.responses.is_full() {
                        Box::pin(pipeline.run(self, output)).await;
                    }
                    return;
                }

                Box::pin(pipeline.run(self, output)).await;
                if self.is_cut_off {
                    return;
                }
                if let Err(failure) = self.burst.check_order(&call) {
                    return self.answer(vec![Err(failure)], output);
                }

                let is_multi = call.command.name == "multi";
                let calls = if is_exec { self.transaction.queued() } else { std::slice::from_ref(&call) };
                let writes = calls.iter().any(|call| call.is_write() || call.command.publishes());
                let mut run = self.start_alone(&call);
                let result = Run::scope(run.as_deref(), Box::pin(self.run_alone(call, wait, output))).await;
                run.iter_mut().for_each(|run| run.finish([result.as_ref().map(Option::as_ref)].into_iter()));
                self.last_run = run.or(self.last_run.take());
                match result.transpose() {
                    Some(result) if is_multi => result,
                    result => {
                        self.held.clear();
                        result.iter().filter(|_| writes).for_each(|result| self.burst.add_write(result));
                        return self.answer(Vec::from_iter(result), output);
                    }
                }
            }
            Err(failure) if failure.is_outage() && !self.server.error_replies => {
                Box::pin(pipeline.run(self, output)).await;
                return self.fail_unstarted(failure, is_watch, is_exec, output);
            }
            Err(failure) if is_exec => {
                Box::pin(pipeline.run(self, output)).await;
                self.transaction = Transaction::default();
                Err(Failure::ExecRefused(failure.into()))
            }
            Err(failure) => {
                Box::pin(pipeline.run(self, output)).await;
                self.transaction.reject();
                // Without a key, nothing was meant to be watched.
                if is_watch && !matches!(failure, Failure::Command(CommandError::Arity(_))) {
                    self.transaction.reject_watch();
                }
                Err(failure)
            }
        };

        self.held.clear();
        if !self.is_cut_off {
            output.push(&self.server.reply(result), self.protocol);
        }
    }

    /// Fails a command that has waited in vain to start.
    pub(super) fn fail_unstarted(&mut self, failure: Failure, is_watch: bool, is_exec: bool, output: &mut Output<'_>) {
        if is_exec {
            self.transaction = Transaction::default();
        } else if is_watch {
            self.transaction.reject_watch();
        }
        self.answer(vec![Err(failure)], output);

        // No later command may overtake it.
        self.is_cut_off |= !self.server.error_replies && !self.burst.is_interrupted();
    }

    /// Returns whether a command can run together with its neighbours. Those on several keys need a transaction for that.
    fn can_pipeline(&self, call: &Call) -> bool {
        let is_ordered = || {
            !self.server.unordered_pipelines
                && matches!(self.server.kind_of(self.bucket()), Ok(KeyspaceKind::Linearizable))
        };
        call.only_key().is_some() || (call.keys().next().is_some() && is_ordered())
    }

    /// Runs a command outside a pipeline or transaction. Returns `None` if it waits, or has queued its own replies.
    async fn run_alone(
        &mut self,
        call: Call,
        wait: Option<Wait>,
        output: &mut Output<'_>,
    ) -> Result<Option<Reply>, Failure> {
        if let Some(wait) = wait {
            return Box::pin(self.run_or_wait(call, wait)).await;
        }
        if let Some((kind, adds)) = subscription_change(call.command.name) {
            return self.change_subscriptions(&call, kind, adds, output).map(|()| None);
        }

        let result = match (call.command.name, &call.args[1..]) {
            ("exec", _) => Box::pin(self.exec()).await,
            ("ping", message @ ([] | [_])) if self.only_listens() => {
                Ok(Reply::bulks(["pong".into(), message.first().cloned().unwrap_or_default()]))
            }
            // A `PING` that is queued in a transaction is no health check.
            ("ping", _) => match self.server.health.check(self.server, self.selected, self.levels) {
                Ok(()) => Box::pin(self.execute(call)).await,
                Err(reason) => Err(Failure::Unhealthy(reason)),
            },
            _ => Box::pin(self.execute(call)).await,
        };
        result.map(Some)
    }

    /// Checks a command's form, rights, keys and limits. Outside a transaction, it also replaces a script's hash by its source.
    async fn admit(&mut self, args: Vec<Bytes>, queue: Queue) -> Result<Call, Failure> {
        let call = Call::new(args)?;
        self.authorize(&call)?;
        self.burst.check_order(&call)?;
        let name = call.command.name;
        if self.only_listens() && subscription_change(name).is_none() && !matches!(name, "ping" | "quit" | "reset") {
            return Err(Failure::Subscribed(name));
        }
        // As in Redis, a wrong number of keys fails only when the script runs.
        let keys = match call.command.keys(&call.args) {
            Err(error) if !self.transaction.is_open() => return Err(error.into()),
            keys => keys.into_iter().flatten(),
        };
        keys.cloned().try_for_each(|key| Key::new(key).map(drop))?;
        self.check_limits(&call, queue).await?;
        let resolves = call.command.scope == Scope::Script && !self.transaction.is_open();
        if resolves { Box::pin(self.server.scripts.resolve(call)).await } else { Ok(call) }
    }

    /// Runs any admitted command but `EXEC`.
    pub(super) async fn execute(&mut self, call: Call) -> Result<Reply, Failure> {
        let args = &call.args[1..];
        match (call.command.scope, call.command.name) {
            _ if call.only_key().is_some() => self.database().await?.run_one(call).await,
            (Scope::Script, _) if call.keys().next().is_none() => Database::run_without_key(self, call).await,
            (Scope::Script | Scope::Keys { .. } | Scope::Across(_), _) => self.database().await?.run(call).await,
            (_, "dbsize") => self.database().await?.dbsize().await,
            (_, "keys") => self.database().await?.keys(&args[0]).await,
            (_, "randomkey") => self.database().await?.random_key().await,
            (_, "scan") => self.database().await?.scan(args).await,
            (_, "flushdb") => self.flush("flushdb", self.selected..self.selected + 1, args).await,
            (_, "flushall") => self.flush("flushall", 0..self.server.buckets.len(), args).await,
            (_, "watch") => self.watch(&call).await,
            (_, "unwatch") => Ok(self.transaction.unwatch()),
            (_, "multi") => self.transaction.begin(),
            (_, "discard") => self.transaction.discard(),
            (_, "script") => self.server.scripts.command(args).await,
            (_, "auth") => self.auth(args),
            (_, "hello") => self.hello(args),
            (_, "client") => Box::pin(self.client(args)).await,
            (_, "select") => self.select(&args[0]).await,
            (_, "consistency") => self.consistency(args),
            (_, "explain") => Ok(self.explain()),
            (_, "reset") => Ok(self.reset()),
            (_, "quit") => Ok(self.quit()),
            (_, "ping") if args.is_empty() => Ok(Reply::status("PONG")),
            (_, "ping" | "echo") if args.len() == 1 => Ok(Reply::Bulk(args[0].clone())),
            (_, "publish" | "spublish") => {
                // A node that is not serving may not know the members yet.
                self.server.kind_of(self.bucket())?;
                self.server.publish(&call.args).await
            }
            (_, "pubsub") => self.server.describe_channels(args).await,
            (_, "info") => Box::pin(self.info(args)).await,
            (_, "role") => Ok(Reply::Array(vec![Reply::bulk("master"), Reply::Integer(0), Reply::Array(Vec::new())])),
            (_, "wait") => self.wait(args),
            (_, "function") => super::info::function(args),
            (_, "config") => self.config(args),
            (_, "command") => super::info::command(args),
            (_, "time") => Ok(super::info::time(self.server.env.clock.wall())),
            (_, name) => Err(CommandError::Arity(name).into()),
        }
    }
}
