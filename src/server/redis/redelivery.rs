//! Puts back the elements of `BLPOP` and `BRPOP` that a client may not have received (`node.redis.redeliver_pops`).
//!
//! A pop also writes a hidden record of its element, in the same transaction. The connection's next command deletes the
//! record. Every node looks for records whose connection or node is gone, and pushes their elements back.

use std::sync::Weak;
use std::time::Duration;

use bytes::Bytes;

use super::across_keys;
use super::clients::Client;
use super::database::Database;
use super::failure::Failure;
use super::server::Server;
use super::session::{Call, Session};
use crate::datatypes::atomic::{Action, Operation};
use crate::datatypes::redis::{Program, Protocol, Reply, split_replies};
use crate::datatypes::transactions::{BoundProgram, Findings, View};
use crate::kv::admin::BucketRules;
use crate::kv::atomic::{AtomicKv, Backlog, Body, Output};
use crate::kv::keyspace::{KeyRange, Keyspace, KeyspaceKind};
use crate::kv::{Error, MAX_PAGE_KEYS};
use crate::platform::env::Env;
use crate::protocol::types::{Bucket, Key, ObjectId, StoreId};

/// The start of a record's key. The store, the client's ID and a random number follow.
const PREFIX: &str = "popped/";
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

/// The place of a pop's record, and the command that undoes the pop.
pub(super) struct PopRecord {
    id: ObjectId,
    push: &'static str,
}

impl PopRecord {
    /// Writes the record, if the pop's output is a key and an element. Its value has the arguments of the push, in RESP.
    pub(super) fn write(&self, view: &mut View, output: &[u8]) {
        if let Some(key_and_element) = output.strip_prefix(b"*2\r\n") {
            let mut value = Vec::new();
            Reply::bulk(self.push).encode(Protocol::Resp2, &mut value);
            value.extend(key_and_element);
            view.overwrite(self.id.clone(), Some(value.into()));
        }
    }
}

/// Returns the arguments in a record.
fn parse_record(value: Bytes) -> Option<Vec<Bytes>> {
    let text = |bulk: Bytes| Some(bulk.slice(bulk.iter().position(|byte| *byte == b'\n')? + 1..bulk.len() - 2));
    split_replies(value).map(text).collect::<Option<Vec<_>>>().filter(|args| args.len() == 3)
}

/// A connection's record. Its pops share one key, so that they leave few tombstones.
#[derive(Default)]
pub(super) struct OwnRecord {
    id: Option<ObjectId>,
    may_exist: bool,
}

impl Database<'_> {
    /// Runs a command that can block, with a record if it needs one.
    pub(super) async fn run_blocking(&self, call: Call) -> Result<Reply, Failure> {
        let push = match call.command.name {
            _ if !self.server.redeliver_pops || self.kind != KeyspaceKind::Linearizable => return self.run(call).await,
            "blpop" => "lpush",
            "brpop" => "rpush",
            _ => return self.run(call).await,
        };

        let id = {
            let record = &mut self.client.details().pop_record;
            let name = || {
                format!(
                    "{PREFIX}{:032x}/{}/{:x}",
                    self.server.node.store().bits(),
                    self.client.id,
                    self.server.env.entropy.u64()
                )
            };
            record.id.take_if(|id| id.bucket != self.bucket.hidden());
            record.may_exist = true;
            record
                .id
                .get_or_insert_with(|| ObjectId::new(self.bucket.hidden(), Key::new(name()).expect("the key is short")))
                .clone()
        };

        let program = Program::single(call.args, self.protocol, 0);
        let result = across_keys::run(self, &program, None, Some(&PopRecord { id, push })).await;
        let result = result.and_then(|mut replies| replies.pop().ok_or(Failure::SYNTAX));

        let record = &mut self.client.details().pop_record;
        match &result {
            Ok(Reply::Encoded(reply)) => record.may_exist = reply.starts_with(b"*2"),
            // The client has no element, so a sweep must find any record abandoned.
            _ => *record = OwnRecord::default(),
        }
        result
    }
}

impl Session<'_> {
    /// Deletes the record of the last pop, since the client has sent another command.
    pub(super) async fn confirm_pop(&self) {
        let id = {
            let record = &self.client.details().pop_record;
            if record.may_exist { record.id.clone() } else { None }
        };
        let Some(id) = id else { return };
        let deleted =
            self.server.node.apply(id, Operation::new(Action::Delete), self.server.limits.get().timeout).await;
        let record = &mut self.client.details().pop_record;
        record.may_exist = false;
        // A delete that is applied late must not hit the next record.
        record.id.take_if(|_| deleted.is_err());
    }
}

/// Pushes a record's element back, and deletes the record.
struct PutBack<'a> {
    record: &'a ObjectId,
    bucket: &'a Bucket,
    max_value: u64,
    default_ttl: Option<Duration>,
    findings: crate::protocol::types::sync::Mutex<Findings>,
}

impl Body for PutBack<'_> {
    fn run(&self, view: &mut View) -> Output {
        let Some(push) = view.get(self.record).and_then(|entry| parse_record(entry.value.clone())) else {
            return Ok(Bytes::new());
        };
        let program = Program::single(push, Protocol::Resp2, 0);
        let bound = BoundProgram {
            program,
            bucket: self.bucket,
            is_cache: false,
            max_value: self.max_value,
            default_ttl: self.default_ttl,
            listings: &Default::default(),
            tree_seed: None,
        };
        let findings = &mut *self.findings.lock();
        *findings = Findings::default();
        let output = bound.run(view, findings, |_, _| ())?;
        // If the key now has another type, the record waits until that changes.
        if !output.starts_with(b"-") {
            view.set(self.record.clone(), None);
        }
        Ok(output)
    }

    fn is_read_only(&self) -> bool {
        false
    }
}

/// Sweeps all databases until the listener is dropped.
pub(super) async fn sweep(server: Weak<Server>, env: Env) {
    loop {
        env.clock.sleep(SWEEP_INTERVAL).await;
        let Some(server) = server.upgrade() else { return };
        for bucket in &server.buckets {
            if matches!(server.kind_of(bucket), Ok(KeyspaceKind::Linearizable))
                && let Err(error) = sweep_database(&server, bucket).await
            {
                tracing::debug!(%bucket, error = error.code.as_str(), "cannot put back a popped element; will retry");
            }
        }
    }
}

/// Lists a database's records. A connection has at most one in use.
async fn list_records(server: &Server, bucket: &Bucket) -> Result<Vec<ObjectId>, Error> {
    let hidden = bucket.hidden();
    let mut records = Vec::new();
    let mut range = KeyRange { prefix: PREFIX.into(), after: Bytes::new(), limit: MAX_PAGE_KEYS };
    loop {
        let page = server.node.keys(&hidden, &range, server.bucket_timeout()).await?;
        records.extend(page.keys.into_iter().flat_map(Key::new).map(|key| ObjectId::new(hidden.clone(), key)));
        let Some(after) = page.resume_after else { return Ok(records) };
        range.after = after;
    }
}

/// Deletes a database's records, so that no element returns after a flush. Returns whether it had any.
pub(super) async fn delete_records(database: &Database<'_>) -> Result<bool, Failure> {
    let server = database.server;
    let mut has_deleted = false;
    if server.redeliver_pops && database.kind == KeyspaceKind::Linearizable {
        for record in list_records(server, database.bucket).await.map_err(Failure::of_read)? {
            let deleted = server.node.apply(record, Operation::new(Action::Delete), server.bucket_timeout()).await;
            deleted.map_err(|error| after_records(Failure::of_write(error), has_deleted))?;
            has_deleted = true;
        }
    }
    Ok(has_deleted)
}

/// Converts the failure of a flush, which has changed something if it `has_deleted` records.
pub(super) fn after_records(failure: Failure, has_deleted: bool) -> Failure {
    if has_deleted { failure.after_changes("unconfirmed pops were dropped") } else { failure }
}

async fn sweep_database(server: &Server, bucket: &Bucket) -> Result<(), Error> {
    let node = &server.node;
    for record in list_records(server, bucket).await? {
        if !is_abandoned(server, &record) {
            continue;
        }
        let max_value = server.limits.get().for_read(node, bucket).max_value as u64;
        let default_ttl = node.bucket_rules(bucket, BucketRules::BUILT_IN).ttl;
        let body = PutBack { record: &record, bucket, max_value, default_ttl, findings: Default::default() };
        let timeout = server.bucket_timeout();
        let is_full = node.run_transaction(bucket, &body, timeout, timeout).await?.is_err();
        for (id, bytes) in body.findings.into_inner().backlogs {
            node.flush_collection(&id, Backlog { bytes, max_value, is_full }, timeout).await;
        }
    }
    Ok(())
}

/// Returns whether no connection will delete a record. A wrong answer only delivers an element twice, or late.
fn is_abandoned(server: &Server, record: &ObjectId) -> bool {
    let name = String::from_utf8_lossy(record.key.as_bytes());
    let mut fields = name.split('/').skip(1);
    let store = fields.next().and_then(|hex| u128::from_str_radix(hex, 16).ok()).map(StoreId::from_bits);
    let uses_record = |client: std::sync::Arc<Client>| client.details().pop_record.id.as_ref() == Some(record);
    match store {
        Some(store) if store != server.node.store() => !server.node.is_up(store),
        _ => !fields.next().and_then(|id| server.clients.get(id.parse().ok()?)).is_some_and(uses_record),
    }
}
