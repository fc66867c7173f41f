//! Injected bugs that validate the history checkers: each must be caught within a bounded number of seeds.
//!
//! These bugs live in wrappers around a node's storage, transport or client API, not in product code. Bugs that need
//! scripted scenarios are in [`super::dot_assignment`] and [`super::layout_rules`].

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use quorate::kv::{Error, Kv, KvWrapper, ReadAnswer, ReadOptions, RepairMode, WriteAnswer, WriteRequest};
use quorate::node::Node;
use quorate::platform::env::BoxFuture;
use quorate::platform::storage::{Batch, Committed, Durability, Entry, Keyspace, Storage, StorageError};
use quorate::platform::transport::messages::gossip::{Gossip, GossipRequestBody, NodeDelta, Push};
use quorate::platform::transport::messages::{
    CopyStatus, ReadReply, RefusalCode, Reply, ReplyBody, RequestBody, WriteAck,
};
use quorate::platform::transport::{CallError, CallResponse};
use quorate::protocol::causality::{MergeRules, Object, decode_object, encode_object};
use quorate::protocol::types::ObjectId;
use quorate::sim::cluster::{NodeWrappers, TokenDecoder};
use quorate::sim::drive::{Options, run};
use quorate::sim::faults::SimFaultKind;

use crate::intercept::intercepting;

/// Maximum number of seeds searched per injected bug.
const SEEDS: u64 = 60;

/// Asserts that some seed violates one of `rules` with the bug, and passes without it.
fn assert_bug_caught(name: &str, wraps: &NodeWrappers, rules: &[&str], shape: impl Fn(&mut Options)) {
    assert_bug_caught_from(1, name, wraps, rules, shape);
}

fn assert_bug_caught_from(
    first_seed: u64,
    name: &str,
    wraps: &NodeWrappers,
    rules: &[&str],
    shape: impl Fn(&mut Options),
) {
    for seed in crate::sweep::search_seeds(first_seed, SEEDS) {
        let mut options = Options::of(seed, Duration::from_secs(30));
        options.durability = Durability::Flush;
        options.wraps = wraps.clone();
        shape(&mut options);
        let report = run(&options).unwrap();
        if let Some(first) = report.violations.iter().find(|violation| rules.contains(&violation.rule)) {
            eprintln!("{name}: caught by seed {seed}: {first}");
            options.wraps = NodeWrappers::default();
            assert_eq!(run(&options).unwrap().violations, [], "{name}: must pass without the bug");
            return;
        }
    }
    panic!("{name}: injected bug not caught in {SEEDS} seeds");
}

fn restrict_faults(options: &mut Options, kinds: &[SimFaultKind]) {
    options.profile.kinds = kinds.iter().copied().collect();
    options.profile.every = Duration::from_millis(300);
    options.lag = 0.05;
    options.rare.clear();
    options.think = Duration::from_millis(80);
    options.nodes = 3;
    options.profile.nodes = 3;
}

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum DiskBug {
    /// Flushes are skipped.
    NoFlush,
    /// A corrupt entry reads as not found.
    CorruptionAsNotFound,
    /// One read in eight comes from a cache that is never invalidated.
    StaleCache,
}

struct BadDisk(Arc<dyn Storage>, DiskBug, Mutex<(u64, BTreeMap<Bytes, Bytes>)>);

impl BadDisk {
    /// Returns the stale cached value, if this read should get one.
    fn stale(&self, keyspace: Keyspace, key: &[u8]) -> Option<Bytes> {
        let (reads, kept) = &mut *self.2.lock().unwrap();
        *reads += 1;
        if (keyspace, self.1) != (Keyspace::Objects, DiskBug::StaleCache) || !reads.is_multiple_of(8) {
            return None;
        }
        if let Some(stale) = kept.get(key) {
            return Some(stale.clone());
        }
        kept.insert(Bytes::copy_from_slice(key), self.0.get(keyspace, key).ok()??);
        None
    }
}

impl Storage for BadDisk {
    fn get(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        if let Some(stale) = self.stale(keyspace, key) {
            return Ok(Some(stale));
        }
        match self.0.get(keyspace, key) {
            Err(StorageError::Corrupt { .. }) if self.1 == DiskBug::CorruptionAsNotFound => Ok(None),
            found => found,
        }
    }

    fn scan<'a>(
        &'a self,
        keyspace: Keyspace,
        from: Bound<&[u8]>,
        to: Bound<&[u8]>,
    ) -> Box<dyn Iterator<Item = Entry> + 'a> {
        self.0.scan(keyspace, from, to)
    }

    fn commit(&self, batch: Batch, durability: Durability) -> Result<Committed, StorageError> {
        self.0.commit(batch, if self.1 == DiskBug::NoFlush { Durability::Os } else { durability })
    }

    fn flush(&self) -> Result<Committed, StorageError> {
        if self.1 == DiskBug::NoFlush { Ok(Committed::default()) } else { self.0.flush() }
    }
}

pub(crate) fn bad_disk(bug: DiskBug) -> NodeWrappers {
    NodeWrappers {
        storage: Some(Arc::new(move |inner| Arc::new(BadDisk(inner, bug, Mutex::default())))),
        ..NodeWrappers::default()
    }
}

#[derive(Clone, Copy, PartialEq)]
enum NetBug {
    /// A rejected replica write counts as an ack.
    OneAckTooFew,
    /// A merge keeps one sibling and the context of all.
    DropSiblings,
    /// An unsynced partition replies "not found".
    SyncingAsNotFound,
    /// A forwarded write that gets no reply is retried at the next owner.
    ForwardTwice,
    /// Gossip reports one node's address as another's.
    MixUpStates,
}

/// Copies the first node's peer address into the second node's gossip delta.
fn mix_up(push: &mut Push) {
    let [one, other, ..] = &mut push.delta.nodes[..] else { return };
    let index = |node: &NodeDelta| node.entries.iter().position(|entry| entry.name == "peer_address");
    if let (Some(from), Some(to)) = (index(one), index(other)) {
        other.entries[to].value = one.entries[from].value.clone();
    }
}

fn bad_net(bug: NetBug) -> NodeWrappers {
    intercepting(None, move |mut call| {
        if let (NetBug::DropSiblings, Some(RequestBody::Write(write))) = (bug, &mut call.request.ask) {
            let mut object = decode_object(write.record.clone()).unwrap();
            object.merge(&Object::new(), &MergeRules { last_write_wins: true, ..MergeRules::default() });
            write.record = encode_object(&object);
        }
        if let (NetBug::MixUpStates, Some(RequestBody::Gossip(Gossip { ask: Some(GossipRequestBody::Push(push)) }))) =
            (bug, &mut call.request.ask)
        {
            mix_up(push);
        }
        let writes = matches!(call.request.ask, Some(RequestBody::Write(_)));
        let reads = matches!(call.request.ask, Some(RequestBody::Read(_)));
        let forwards = matches!(call.request.ask, Some(RequestBody::HandedWrite(_)));
        let layouts = std::iter::once(call.request.counted).chain(call.request.also.iter().copied()).collect();
        let pending = call.send();
        Box::pin(async move {
            let answer = pending.await;
            match (bug, answer) {
                (NetBug::OneAckTooFew, Ok(mut answer)) if writes => {
                    answer.reply.tell = Some(ReplyBody::Written(WriteAck { flushed: true, layouts }));
                    Ok(answer)
                }
                (NetBug::SyncingAsNotFound, Ok(CallResponse { from, reply })) if reads => {
                    let syncing =
                        matches!(&reply.tell, Some(ReplyBody::Refused(no)) if no.why() == RefusalCode::Syncing);
                    let nothing = ReadReply { held: CopyStatus::Nothing.into(), record: None, epoch: 0, sealed: 0 };
                    let reply = if syncing { Reply { tell: Some(ReplyBody::Copy(nothing)), ..reply } } else { reply };
                    Ok(CallResponse { from, reply })
                }
                (NetBug::ForwardTwice, Err(_)) if forwards => {
                    Err(CallError::not_sent("injected: falsely reported as not sent"))
                }
                (_, answer) => answer,
            }
        })
    })
}

#[derive(Clone, Copy, PartialEq)]
enum ApiBug {
    /// Reads return without first repairing R replicas.
    NoRepair,
    /// Every PUT returns a context that covers siblings the client has not seen.
    ContextAlways,
}

struct BadApi(Node, ApiBug);

impl KvWrapper for BadApi {
    fn wrapped(&self) -> &(impl Kv + ?Sized) {
        &self.0
    }

    fn wrap_get(&self, id: ObjectId, mut options: ReadOptions) -> BoxFuture<'_, Result<ReadAnswer, Error>> {
        if self.1 == ApiBug::NoRepair {
            options.repair = Some(RepairMode::Off);
        }
        self.0.get(id, options)
    }

    fn wrap_submit(&self, request: WriteRequest) -> BoxFuture<'_, Result<WriteAnswer, Error>> {
        Box::pin(async move {
            let (id, is_put) = (request.id.clone(), !request.is_delete());
            let mut answer = self.0.submit(request).await?;
            if is_put && self.1 == ApiBug::ContextAlways {
                answer.context = TokenDecoder::default().forge(&id, &answer.floor);
            }
            Ok(answer)
        })
    }
}

fn bad_api(bug: ApiBug) -> NodeWrappers {
    NodeWrappers { kv: Some(Arc::new(move |node| Arc::new(BadApi(node, bug)))), ..NodeWrappers::default() }
}

#[test]
fn skipped_flushes_are_caught() {
    assert_bug_caught_from(5, "skip flush", &bad_disk(DiskBug::NoFlush), &["lost", "dropped", "stale"], |options| {
        restrict_faults(options, &[SimFaultKind::Crash]);
    });
}

#[test]
fn corruption_read_as_not_found_is_caught() {
    assert_bug_caught_from(
        16,
        "damage as not found",
        &bad_disk(DiskBug::CorruptionAsNotFound),
        &["lost", "dropped", "stale"],
        |options| {
            restrict_faults(options, &[SimFaultKind::DiskDamage, SimFaultKind::Loss, SimFaultKind::OneWay]);
        },
    );
}

#[test]
fn stale_cache_is_caught() {
    assert_bug_caught("a stale cache", &bad_disk(DiskBug::StaleCache), &["lost", "dropped", "stale"], |options| {
        restrict_faults(options, &[SimFaultKind::Loss, SimFaultKind::OneWay]);
    });
}

#[test]
fn one_acknowledgement_too_few_is_caught() {
    assert_bug_caught("W - 1", &bad_net(NetBug::OneAckTooFew), &["lost", "dropped", "stale"], |options| {
        restrict_faults(options, &[SimFaultKind::DiskFull, SimFaultKind::DiskError, SimFaultKind::RollBack]);
    });
}

#[test]
fn a_sibling_dropped_in_a_merge_is_caught() {
    assert_bug_caught("drop siblings", &bad_net(NetBug::DropSiblings), &["lost", "dropped"], |options| {
        restrict_faults(options, &[SimFaultKind::Loss]);
    });
}

#[test]
fn unsynced_partition_replying_not_found_is_caught() {
    assert_bug_caught_from(
        7,
        "syncing as not found",
        &bad_net(NetBug::SyncingAsNotFound),
        &["lost", "dropped", "stale"],
        |options| {
            restrict_faults(options, &[SimFaultKind::Crash, SimFaultKind::Partition, SimFaultKind::OneWay]);
            options.durability = Durability::Os;
        },
    );
}

#[test]
fn retrying_forwarded_write_elsewhere_is_caught() {
    assert_bug_caught_from(23, "forward twice", &bad_net(NetBug::ForwardTwice), &["dot-reused"], |options| {
        restrict_faults(options, &[SimFaultKind::Crash]);
        (options.nodes, options.profile.nodes) = (5, 5);
        (options.lag, options.think) = (0.9, Duration::from_millis(30));
    });
}

#[test]
fn states_mixed_up_by_gossip_are_caught() {
    assert_bug_caught_from(7, "mix up states", &bad_net(NetBug::MixUpStates), &["views-differ"], |options| {
        restrict_faults(options, &[SimFaultKind::Crash])
    });
}

#[test]
fn reads_that_repair_nothing_are_caught() {
    assert_bug_caught("no repair wait", &bad_api(ApiBug::NoRepair), &["went-back"], |options| {
        restrict_faults(options, &[SimFaultKind::Loss, SimFaultKind::OneWay, SimFaultKind::Partition]);
    });
}

#[test]
fn context_covering_unseen_siblings_is_caught() {
    assert_bug_caught("context always", &bad_api(ApiBug::ContextAlways), &["not-shown"], |options| {
        restrict_faults(options, &[])
    });
}
