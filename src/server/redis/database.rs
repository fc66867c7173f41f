//! A database, which is a bucket, and the reads and writes of one key on each kind of bucket.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::TryFutureExt;

use super::clients::Client;
use super::failure::Failure;
use super::held_replies::{HeldReplies, Repeatable};
use super::pipeline::only_key;
use super::server::Server;
use super::session::{Call, Session};
use super::watched::{WatchedKey, WatchedKeys};
use super::{across_keys, combine, outage};
use crate::datatypes::atomic::{Action, Change, Entry, Operation, Rejection, Version};
use crate::datatypes::btree::Pages;
use crate::datatypes::redis::{
    Access, Context, Fullness, Probe, Program, Protocol, Reply, Scope, lookup, needs_other_keys, paged, split_replies,
    to_redis_type,
};
use crate::datatypes::transactions::Backlogs;
use crate::kv::admin::{BucketRules, Precondition, parse_spec};
use crate::kv::atomic::{AtomicKv, Backlog, Output};
use crate::kv::context_read::ContextRead;
use crate::kv::keyspace::{Keyspace, KeyspaceKind};
use crate::kv::{Error, ErrorCode, Kv, ReadAnswer, ReadOptions, Value, WriteOptions, WriteRequest};
use crate::platform::env::BoxFuture;
use crate::platform::env::compute::compute;
use crate::protocol::causality::mergeable::LONG_AGO;
use crate::protocol::quorum::Level;
use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{Bucket, Key, ObjectId, Wall};
use crate::server::listener::limits::RequestLimits;

/// Maximum size of a program that is sent to its key's proposer, and the size that an argument adds to it.
const MAX_FORWARDED_BYTES: usize = 8 << 20;
const BYTES_PER_ARGUMENT: usize = 8;

/// The consistency levels that a connection chose instead of the bucket's.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Levels {
    pub(super) read: Option<Level>,
    pub(super) write: Option<Level>,
}

/// A bucket with its current settings, as one connection uses it.
pub(super) struct Database<'a> {
    pub(super) server: &'a Server,
    pub(super) client: &'a Client,
    pub(super) bucket: &'a Bucket,
    /// The database's number, if the connection tracks keys.
    tracked_as: Option<usize>,
    pub(super) kind: KeyspaceKind,
    pub(super) limits: RequestLimits,
    pub(super) protocol: Protocol,
    pub(super) held: Arc<HeldReplies<'a>>,
    levels: Levels,
    pub(super) watched: Option<Arc<WatchedKeys>>,
    /// Time for which an operation that fails without effect is repeated.
    pub(super) retry_time: Duration,
}

/// The expiry of a key that has a value.
type Found = Option<Option<Wall>>;

/// A key's value at one moment. Only an exact read has the version.
#[derive(Default)]
pub(super) struct Snapshot {
    pub(super) entry: Option<Entry>,
    pub(super) version: Version,
}

impl Server {
    pub(super) fn kind_of(&self, bucket: &Bucket) -> Result<KeyspaceKind, Failure> {
        self.node.kind(bucket).map_err(Failure::of_read)
    }

    /// Makes an unconfigured bucket linearizable, unless another client configures it first.
    async fn create(&self, bucket: &Bucket) -> Result<(), Failure> {
        let waited = self.env.timeout(self.bucket_timeout(), self.creation.lock()).await;
        let _one_at_a_time = waited.map_err(|_| Failure::TryAgain(format!("bucket {bucket} is being created")))?;
        if self.kind_of(bucket)? != KeyspaceKind::Unconfigured {
            return Ok(());
        }
        let spec = parse_spec(serde_json::json!({ "mode": "linearizable" })).map_err(Failure::of_read)?;
        let if_absent = Precondition { matches: None, absent: true };
        match self.node.set_bucket(bucket.clone(), spec, if_absent, self.bucket_timeout()).await {
            Err(mut error) if error.code != ErrorCode::PreconditionFailed => {
                error.detail = format!("cannot create bucket {bucket}: {error}");
                Err(Failure::of_read(error))
            }
            _ => Ok(()),
        }
    }
}

impl<'a> Session<'a> {
    /// Returns the selected database, and creates its bucket on first use.
    pub(super) async fn database(&self) -> Result<Database<'a>, Failure> {
        if self.wait_for_settings().is_none()
            && let Ok(Some(database)) = self.existing_database(self.selected)
        {
            return Ok(database);
        }
        Box::pin(outage::retry(self.server, self.client, self.server.timeout, |_| self.open_database())).await
    }

    /// Like [`Session::database`], without retries.
    pub(super) async fn open_database(&self) -> Result<Database<'a>, Failure> {
        if let Some(wait) = self.wait_for_settings() {
            wait.await.map_err(Failure::of_read)?;
        }
        if let Some(database) = self.existing_database(self.selected)? {
            return Ok(database);
        }
        let bucket = self.bucket();
        Box::pin(self.manage("create", bucket, self.server.create(bucket))).await?;
        self.existing_database(self.selected)?.ok_or_else(|| Failure::TryAgain(format!("bucket {bucket} was deleted")))
    }

    fn wait_for_settings(&self) -> Option<BoxFuture<'_, Result<(), Error>>> {
        self.server.node.wait_for_settings(self.bucket(), self.server.timeout)
    }

    pub(super) fn existing_database(&self, number: usize) -> Result<Option<Database<'a>>, Failure> {
        let server = self.server;
        let bucket = &self.server.buckets[number];
        match server.kind_of(bucket)? {
            KeyspaceKind::Unconfigured => Ok(None),
            KeyspaceKind::Siblings => Err(Failure::SiblingBucket(number, bucket.clone())),
            kind => {
                let limits = server.limits.get().for_read(&server.node, bucket);
                let watched = self.transaction.watched_in(number).cloned();
                Ok(Some(Database {
                    server,
                    client: self.client,
                    tracked_as: self.tracking.is_some().then_some(number),
                    bucket,
                    kind,
                    limits,
                    protocol: self.protocol,
                    held: Arc::clone(&self.held),
                    levels: self.levels,
                    watched,
                    retry_time: server.timeout,
                }))
            }
        }
    }
}

/// Iterates over the arguments that a command stores as whole values.
fn strings_set_by(call: &Call) -> impl Iterator<Item = &Bytes> {
    let (first, count) = match call.command.name {
        "set" | "setnx" | "getset" => (2, 1),
        "setex" | "psetex" => (3, 1),
        "mset" | "msetnx" => (2, usize::MAX),
        _ => (0, 0),
    };
    call.args.iter().skip(first).step_by(2).take(count)
}

impl Database<'_> {
    /// Repeats an operation that fails without effect. It is given the timeout for a read, which grows in case all nodes are
    /// slow.
    pub(super) async fn retry<T, F: Future<Output = Result<T, Failure>>>(
        &self,
        operation: impl Fn(Duration) -> F,
    ) -> Result<T, Failure> {
        outage::retry(self.server, self.client, self.retry_time, |elapsed| {
            operation(self.limits.timeout.max(elapsed / 2))
        })
        .await
    }

    /// Returns the timeout of a write, which must not end while the write's outcome is open.
    pub(super) fn write_timeout(&self) -> Duration {
        self.server.timeout.max(self.limits.timeout)
    }

    /// Returns whether a transaction can give a collection its first pages.
    pub(super) fn can_have_pages(&self) -> bool {
        self.kind == KeyspaceKind::Linearizable && self.has_transactions()
    }

    pub(super) fn has_transactions(&self) -> bool {
        self.server.node.has_transactions(self.bucket)
    }

    /// Returns the time to live of a new key. A cache applies its own, which `TTL` does not report.
    pub(super) fn default_ttl(&self) -> Option<Duration> {
        if self.kind.is_cache() {
            return None;
        }
        self.server.node.bucket_rules(self.bucket, BucketRules::BUILT_IN).ttl
    }

    pub(super) fn id(&self, key: &Bytes) -> Result<ObjectId, Failure> {
        Ok(ObjectId::new(self.bucket.clone(), Key::new(key.clone())?))
    }

    /// Fails if the bucket's kind cannot serve the command, or one of its indexes cannot hold a string that it sets.
    pub(super) fn check_supports(&self, call: &Call) -> Result<(), Failure> {
        if let Some(data_type) = self.kind.data_type() {
            return self.check_merges(data_type, call);
        }
        if self.kind == KeyspaceKind::Linearizable {
            let check = |value| self.server.node.check_indexable(self.bucket, value).map_err(Failure::of_read);
            return strings_set_by(call).try_for_each(check);
        }
        if self.kind.is_atomic() || call.command.is_plain(&call.args) {
            return Ok(());
        }
        Err(Failure::NotAtomic(call.command.name, self.bucket.clone()))
    }

    /// Runs a script that declares no key. It needs a database only if it uses one.
    pub(super) async fn run_without_key(session: &Session<'_>, call: Call) -> Result<Reply, Failure> {
        let Server { env, timeout, .. } = session.server;
        let program = Program::single(call.args.clone(), session.protocol, env.entropy.u64());
        let program = &program;
        let run = |_| async move {
            let output =
                compute(true, || program.read(None, Version::default(), env.clock.wall(), &Pages::default())).await;
            output.map_err(|_| Failure::invalid("a script without a key cannot write"))
        };
        let output = session.held.run(Repeatable::Always, *timeout, run).await?;
        if !needs_other_keys(&output) {
            return Ok(Reply::Encoded(output));
        }
        session.database().await?.run(call).await
    }

    /// Runs a command on any number of keys.
    pub(super) async fn run(&self, call: Call) -> Result<Reply, Failure> {
        if call.only_key().is_some() {
            return self.run_one(call).await;
        }
        self.check_supports(&call)?;
        match call.command.scope {
            Scope::Keys { .. } => Box::pin(self.run_on_keys(call)).await,
            _ => Box::pin(self.run_atomically(vec![call], None)).await?.pop().ok_or(Failure::SYNTAX),
        }
    }

    /// Runs a command that names one key.
    pub(super) async fn run_one(&self, call: Call) -> Result<Reply, Failure> {
        self.check_supports(&call)?;
        let key = call.only_key().ok_or(Failure::SYNTAX)?.clone();
        if !call.is_write() {
            return self.read_together(&key, vec![call]).await?.pop().ok_or(Failure::SYNTAX);
        }
        if let Some(data_type) = self.kind.data_type() {
            return Box::pin(self.retry(|_| self.write_mergeable(data_type, &key, call.clone()))).await;
        }
        if !self.kind.is_atomic() {
            return self.retry(|timeout| self.write_plain(&key, call.clone(), timeout)).await;
        }
        self.run_atomically(vec![call], None).await?.pop().ok_or(Failure::SYNTAX)
    }

    /// Runs commands as one step, and returns a reply for each. Those on one key need no transaction.
    pub(super) async fn run_atomically(
        &self,
        calls: Vec<Call>,
        watched: Option<&WatchedKeys>,
    ) -> Result<Vec<Reply>, Failure> {
        let is_all_watched = |key: &&Bytes| watched.is_none_or(|watched| watched.iter().all(|(own, _)| own == *key));
        let lone_watch = || if calls.is_empty() { watched?.iter().next().map(|(key, _)| key) } else { None };
        let key = only_key(&calls).or_else(lone_watch).filter(is_all_watched).cloned();

        let size = calls.iter().map(|call| call.size() + call.args.len() * BYTES_PER_ARGUMENT).sum::<usize>();
        let is_too_large = key.is_some() && size > MAX_FORWARDED_BYTES && self.has_transactions();
        let mut program = self.program(calls);
        let needs_transaction = is_too_large || program.fullness != Fullness::HasRoom && program.has_script();
        let key = match &key {
            Some(key) if !needs_transaction => key,
            _ => return self.transact(&program, watched).await,
        };

        let own = watched.and_then(|watched| watched.get(key));
        program.watched = match own {
            Some(own) if !program.is_read_only() => Some(own.version),
            _ => None,
        };
        let output = if program.is_read_only() {
            self.evaluate(key, &program, true, own).await.map(|(output, found)| self.observed(output, &program, found))
        } else {
            match self.write(key, &program).await {
                Err(Failure::WatchedKeyChanged) if own.is_some_and(WatchedKey::was_deleted) => {
                    self.write(key, &Program { watched: Some(Version::default()), ..program.clone() }).await
                }
                result => result,
            }
        };
        match output {
            Err(Failure::ValueTooLarge(_)) if self.elements_fit(&program) && self.can_have_pages() => {
                self.transact(&program, watched).await
            }
            output => self.replies(output?, &program, watched).await,
        }
    }

    /// Runs a program as a transaction.
    async fn transact(&self, program: &Program, watched: Option<&WatchedKeys>) -> Result<Vec<Reply>, Failure> {
        if watched.is_none() && self.watched.is_none() && combine::is_suitable(program) {
            return Box::pin(self.retry(|_| combine::run(self, program))).await;
        }
        Box::pin(self.retry(|_| across_keys::run(self, program, watched, None))).await
    }

    fn elements_fit(&self, program: &Program) -> bool {
        program.commands.iter().flatten().all(|argument| argument.len() <= self.limits.max_value)
    }

    /// Runs commands that cannot write on one state of `key`, which is decoded once.
    pub(super) async fn read_together(&self, key: &Bytes, calls: Vec<Call>) -> Result<Vec<Reply>, Failure> {
        let exact = calls.iter().any(needs_exact_read);
        let program = self.program(calls);
        let (output, found) = self.evaluate(key, &program, exact, None).await?;
        self.replies(self.observed(output, &program, found), &program, None).await
    }

    /// Returns the output of a waiter's probe.
    pub(super) async fn probe(&self, Probe { key, command, .. }: &Probe) -> Result<Bytes, Failure> {
        Ok(self.evaluate(key, &Program::single(command.clone(), self.protocol, 0), true, None).await?.0)
    }

    /// Counts the hits and misses of a program's reads, and has the keys that a client tracks invalidated when they expire.
    pub(super) fn observe(&self, program: &Program, find: impl Fn(&Bytes) -> Found) {
        for (command, args) in program.commands.iter().filter_map(|args| Some((lookup(args).ok()?, args))) {
            let is_script = command.scope == Scope::Script;
            if !is_script && command.access != Access::Read {
                continue;
            }

            for key in command.keys(args).into_iter().flatten() {
                let found = find(key);
                let metrics = &self.server.metrics.redis;
                if found.is_some() { &metrics.hits } else { &metrics.misses }.inc_by((!is_script).into());
                if let Some((database, at)) = self.tracked_as.zip(found.flatten()) {
                    self.server.tracker.expire_at(database, key, at);
                }
            }
        }
    }

    /// Observes a run on one key, unless a transaction has to repeat it, and returns its output.
    fn observed(&self, output: Bytes, program: &Program, found: Found) -> Bytes {
        if !needs_other_keys(&output) {
            self.observe(program, |_| found);
        }
        output
    }

    /// Splits the output of a run on one key. If a script needed another, it runs again as a transaction.
    async fn replies(
        &self,
        output: Bytes,
        program: &Program,
        watched: Option<&WatchedKeys>,
    ) -> Result<Vec<Reply>, Failure> {
        if needs_other_keys(&output) {
            return self.transact(program, watched).await;
        }
        Ok(split_replies(output).map(Reply::Encoded).collect())
    }

    fn program(&self, calls: Vec<Call>) -> Program {
        let commands = calls.into_iter().map(|call| call.args).collect();
        let seed = self.server.env.entropy.u64();
        let fullness = self.server.meter.reached_quota(self.bucket).map_or(Fullness::HasRoom, |quota| quota.fullness);
        Program { commands, protocol: self.protocol, watched: None, seed, room: None, fullness }
    }

    async fn write(&self, key: &Bytes, program: &Program) -> Result<Bytes, Failure> {
        let default_ttl = self.default_ttl();
        let max_value = self.limits.max_value as u64;
        let run = |room: usize| async move {
            let id = self.id(key)?;
            let mut retries = 0;
            loop {
                let operation = || {
                    let action = Action::Redis(Program { room: Some(room as u64), ..program.clone() });
                    Operation { max_value, default_ttl, ..Operation::new(action) }
                };
                let applied = self.retry(|_| self.apply_once(&id, operation).map_err(Failure::of_write)).await?;
                if applied.backlog == 0
                    || !self
                        .flush_backlogs(vec![(id.clone(), applied.backlog)], program, &applied.output, retries)
                        .await
                {
                    let output = applied.output.map_err(|rejection| self.failure_of(rejection))?;
                    return Ok(self.observed(output, program, applied.exists.then_some(applied.expires_at)));
                }
                retries += 1;
            }
        };
        self.held.run(Repeatable::WithoutRoom, self.server.timeout, run).await
    }

    /// Flushes the collections that a program has left with a backlog. Returns whether it lacked room, and should run again.
    pub(super) async fn flush_backlogs(
        &self,
        backlogs: Backlogs,
        program: &Program,
        output: &Output,
        retries: u32,
    ) -> bool {
        let max_value = self.limits.max_value as u64;
        let timeout = self.write_timeout();
        let is_full =
            *output == Err(Rejection::ValueTooLarge) && retries < Backlog::RETRIES && self.elements_fit(program);

        let mut has_room = false;
        let clock = &self.server.env.clock;
        let until = clock.now() + timeout / 2;
        for (id, bytes) in backlogs {
            // A later write flushes the rest.
            if clock.now() >= until || self.server.node.is_draining() {
                break;
            }
            has_room |= self
                .server
                .node
                .flush_collection(&id, Backlog { bytes, max_value, is_full }, until.since(clock.now()))
                .await;
        }
        is_full && has_room
    }

    async fn evaluate(
        &self,
        key: &Bytes,
        program: &Program,
        exact: bool,
        watched: Option<&WatchedKey>,
    ) -> Result<(Bytes, Found), Failure> {
        let found = &Mutex::new(None);
        let run = |_| async move {
            let snapshot = self.read(key, exact).await?;
            if watched.is_some_and(|watched| watched.has_changed_to(snapshot.version)) {
                return Err(Failure::WatchedKeyChanged);
            }

            let entry = snapshot.entry.as_ref();
            let time = self.server.node.cluster_time();
            let shows_expiry = exact && !self.kind.is_cache() && entry.is_some_and(|entry| entry.expires_at.is_some());
            let now = if shows_expiry && time.known().is_none() {
                Box::pin(self.wait_for_time()).await?
            } else {
                time.estimate()
            };
            *found.lock() = entry.map(|entry| entry.expires_at);

            let mut output = Ok(Bytes::new());
            let is_heavy = program.is_heavy(entry);
            let mut evaluate = |pages: &Pages| output = program.read(entry, snapshot.version, now, pages);
            match entry.and_then(paged::tree_of) {
                // If a page is still missing, the output asks for a transaction.
                Some(_) => {
                    _ = self.server.node.with_pages(self.bucket, self.limits.timeout, is_heavy, &mut evaluate).await
                }
                None => compute(is_heavy, || evaluate(&Pages::default())).await,
            }
            output.map_err(|rejection| self.failure_of(rejection))
        };

        let output = self.held.run(Repeatable::Always, self.server.timeout, run).await?;
        Ok((output, *found.lock()))
    }

    pub(super) fn failure_of(&self, rejection: Rejection) -> Failure {
        match rejection {
            Rejection::ConditionFailed => Failure::WatchedKeyChanged,
            Rejection::ValueTooLarge => Failure::ValueTooLarge(self.limits.max_value),
            other => Failure::Refused(format!("unexpected rejection {other:?}; this is a bug, please report it")),
        }
    }

    /// Reads a key without proposing. In a cache, only an `exact` read has the version and the key's own expiry; any
    /// other can be answered by this node. A watched key is always read exactly, since the local copy can be older.
    pub(super) async fn read(&self, key: &Bytes, exact: bool) -> Result<Snapshot, Failure> {
        let watched = self.watched.as_deref().filter(|watched| watched.get(key).is_some());
        let id = &self.id(key)?;
        let exact = exact || watched.is_some();
        // The reservation only delays large values while memory is short. `HeldReplies` counts the reply, and a
        // connection that holds some must not wait for its own memory.
        let is_counted = !self.held.is_large();
        let size = |snapshot: &Snapshot| match &snapshot.entry {
            Some(entry) if is_counted => entry.value.len(),
            _ => 0,
        };
        let load = |timeout| {
            self.server
                .responses
                .load(0, timeout, move |time| self.fetch(id, exact, time), size)
                .map_err(Failure::of_read)
        };
        let (snapshot, _reservation) = self.retry(load).await?;
        if let Some(watched) = watched {
            watched.record_read(key, snapshot.version);
        }
        Ok(snapshot)
    }

    async fn fetch(&self, id: &ObjectId, exact: bool, timeout: Duration) -> Result<Snapshot, Error> {
        if self.kind == KeyspaceKind::Linearizable || (exact && self.kind.is_atomic()) {
            let applied = self.server.node.apply(id.clone(), Operation::new(Action::Read), timeout).await?;
            return Ok(Snapshot { entry: applied.entry, version: applied.version });
        }
        let mut entry = newest_entry(&self.read_plain(id, timeout).await?);
        if let Some(data_type) = self.kind.data_type() {
            entry = entry.and_then(|entry| to_redis_type(data_type, entry));
        }
        Ok(Snapshot { entry, ..Snapshot::default() })
    }

    async fn read_plain(&self, id: &ObjectId, timeout: Duration) -> Result<ReadAnswer, Error> {
        let r = self.levels.read.unwrap_or(self.limits.r);
        let sloppy = self.limits.sloppy;
        self.server.node.get(id.clone(), ReadOptions { r, timeout, sloppy, ..ReadOptions::default() }).await
    }

    /// Plans the reads before a write. A connection that sets only its write level has asked for that level's availability.
    pub(super) fn context_read(&self) -> ContextRead {
        let Levels { read, write } = self.levels;
        ContextRead::new(read.unwrap_or(self.limits.r), write.unwrap_or(self.limits.w))
            .may_miss_if(write.is_some() && read.is_none())
    }

    pub(super) fn write_options(&self) -> WriteOptions {
        let RequestLimits { w, sloppy, .. } = self.limits;
        let timeout = self.write_timeout();
        WriteOptions { w: self.levels.write.unwrap_or(w), timeout, sloppy, ..WriteOptions::default() }
    }

    async fn wait_for_time(&self) -> Result<Wall, Failure> {
        let unknown = || Failure::of_read(Error::unconfirmed_clock());
        self.retry(|_| std::future::ready(self.server.node.cluster_time().known().ok_or_else(unknown))).await
    }

    /// Returns the time from which this node computes an expiry. Pass the resulting change to [`check_expiry`].
    pub(super) fn time_of_write(&self) -> Wall {
        let time = self.server.node.cluster_time();
        if self.kind.is_cache() && self.kind != KeyspaceKind::BackedCache { time.estimate() } else { time.earliest() }
    }

    /// Runs a write whose effect does not depend on the current value, as an ordinary put or delete.
    async fn write_plain(&self, key: &Bytes, call: Call, read_timeout: Duration) -> Result<Reply, Failure> {
        let id = self.id(key)?;
        let now = self.time_of_write();
        // A delete reports whether the key had a value. Reading a cache with an origin would load the key.
        let reports = matches!(call.command.name, "del" | "unlink") && self.kind != KeyspaceKind::OriginCache;
        let before = if reports { Some(self.read_plain(&id, read_timeout).await) } else { None };
        let before = before.transpose().map_err(Failure::of_read)?;

        let is_set = call.command.name == "set";
        // Run on a placeholder, so that any delete is sent: a weak read may have missed the value.
        let ran = Program::single(call.args, self.protocol, 0).run(
            Some(&Entry::default()),
            Version::default(),
            Context { max_value: self.limits.max_value as u64, ..Context::unlimited(now, &Pages::default()) },
        );
        let (change, output) = ran.map_err(|rejection| self.failure_of(rejection))?;
        check_expiry(&change, now)?;

        let request = match change {
            Change::Keep => return Ok(Reply::Encoded(output)),
            Change::Delete | Change::Invalidate => WriteRequest::delete(id),
            Change::Put(Entry { value, expires_at, .. }) => WriteRequest { expires_at, ..WriteRequest::put(id, value) },
        };
        let options =
            WriteOptions { context: before.as_ref().map(|read| read.context.clone()), ..self.write_options() };
        let written = self.submit_once(request.with_options(options)).await.map_err(Failure::of_write)?;
        // Only SET has a reply for a value that was not stored.
        if written.superseded && is_set {
            return Ok(Reply::Null);
        }
        Ok(before.map_or(Reply::Encoded(output), |read| Reply::flag(newest_entry(&read).is_some())))
    }
}

/// Fails if a change that was computed at `now` has an expiry, although the time was unknown (I-CLOCK).
pub(super) fn check_expiry(change: &Change, now: Wall) -> Result<(), Failure> {
    if now == LONG_AGO && matches!(change, Change::Put(Entry { expires_at: Some(_), .. })) {
        return Err(Failure::of_write(Error::unconfirmed_clock()));
    }
    Ok(())
}

/// Returns whether a read can see the key's expiry.
fn needs_exact_read(call: &Call) -> bool {
    call.command.scope == Scope::Script || matches!(call.command.name, "ttl" | "pttl" | "expiretime" | "pexpiretime")
}

pub(super) fn newest_entry(answer: &ReadAnswer) -> Option<Entry> {
    let newest = answer.siblings.first()?;
    let Value { bytes, content_type, meta } = newest.value.clone()?;
    Some(Entry { value: bytes, content_type, meta, written_at: newest.written_at, expires_at: newest.expires_at })
}
