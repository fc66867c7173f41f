//! Tests of the replica's durability, failure handling and actor IDs on a simulated disk.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::time::Duration;

use super::*;
use crate::platform::env::{Bug, Buggify, Entropy};
use crate::platform::storage::memory::{Faults, MemoryDisk};
use crate::protocol::causality::{
    Fingerprint, MergeRules, Object, Payload, PeerRunRecord, PreviousRun, RequestId, StartupDecision, Supersedes,
    Write, decode_object, encode_object, on_start,
};
use crate::protocol::gc::Epoch;
use crate::protocol::types::{ActorId, Bucket, Key, ObjectId, Stamp, Wall};

pub(super) struct TestReplica {
    pub(super) replica: Replica,
    pub(super) env: Env,
}

pub(super) fn disk() -> MemoryDisk {
    MemoryDisk::new(Arc::new(Entropy::seeded(7)))
}

/// Starts a replica. `answers` are the peers' replies to the startup rollback check.
fn start_with_peers(
    disk: &MemoryDisk,
    durability: Durability,
    answers: &[PeerRunRecord],
    machine_boot: &str,
) -> TestReplica {
    start_with_hint_limit(disk, durability, answers, machine_boot, 300)
}

/// Starts a replica with a hint size limit of `hints` bytes.
fn start_with_hint_limit(
    disk: &MemoryDisk,
    durability: Durability,
    answers: &[PeerRunRecord],
    machine_boot: &str,
    hints: u64,
) -> TestReplica {
    start_in_env(Env::real(), disk, durability, answers, machine_boot, hints)
}

/// Starts a replica with one injected bug.
pub(super) fn start_with_bug(disk: &MemoryDisk, broken: impl Into<Option<Bug>>) -> TestReplica {
    let env = Env { buggify: Buggify::default().breaking(broken.into()), ..Env::real() };
    start_in_env(env, disk, Durability::Flush, &[], "boot", 1 << 20)
}

fn start_in_env(
    env: Env,
    disk: &MemoryDisk,
    durability: Durability,
    answers: &[PeerRunRecord],
    machine_boot: &str,
    hints: u64,
) -> TestReplica {
    let node = start_unverified(env, disk, durability, machine_boot, hints);
    node.settle(on_start(node.replica.identity().previous_run(), answers));
    node
}

/// Starts a replica without completing the startup rollback check.
fn start_unverified(
    env: Env,
    disk: &MemoryDisk,
    durability: Durability,
    machine_boot: &str,
    hints: u64,
) -> TestReplica {
    let storage: Arc<dyn Storage> = Arc::new(disk.open().unwrap());
    let identity = Arc::new(Identity::open(Arc::clone(&storage), &env).unwrap());
    let options = ReplicaOptions {
        durability,
        threads: 2,
        partitions: 8,
        machine_boot: machine_boot.into(),
        reserve: Reserve::default(),
        max_clock_drift: Duration::from_millis(500),
        idempotency_window: Duration::from_secs(600),
        max_hint_bytes: hints,
        max_object: 100,
    };
    let replica = Replica::start(&env, storage, identity, &Arc::new(Metrics::new()), &options).unwrap();
    TestReplica { replica, env }
}

pub(super) fn start_replica(disk: &MemoryDisk) -> TestReplica {
    start_with_peers(disk, Durability::Flush, &[], "boot")
}

pub(super) fn start_with_large_hint_limit(disk: &MemoryDisk) -> TestReplica {
    start_with_hint_limit(disk, Durability::Flush, &[], "boot", 1 << 20)
}

pub(super) fn place(key: &str) -> Place {
    let id = ObjectId::new(Bucket::new("b").unwrap(), Key::new(key.to_owned()).unwrap());
    Place::of(Grid::new(8).unwrap(), &id, 0)
}

impl TestReplica {
    fn settle(&self, start: StartupDecision) {
        self.replica.identity().apply_startup_decision(start).unwrap();
        self.replica.identity().unblock_writes(WriteBlockReason::Starting);
    }

    pub(super) fn request(&self, key: &str, value: &str) -> LocalWrite {
        let payload = Payload { value: Some(value.to_owned().into()), ..Payload::default() };
        LocalWrite {
            place: place(key),
            change: Write { payload, supersedes: Supersedes::Tombstones, request: None },
            rules: MergeRules::default(),
            class: 3,
            max_siblings: 64,
            max_object: 1 << 22,
            deadline: self.env.clock.now() + Duration::from_secs(60),
            flush: false,
            fallback_for: None,
            replaces: None,
            first_attempt: None,
            overwrite_check: None,
            expiry: crate::protocol::causality::ExpiryChange::Replace,
            expired: super::ExpiredValues::Keep,
        }
    }

    pub(super) async fn mint(
        &self,
        request: LocalWrite,
    ) -> Result<(VersionedWrite, Result<bool, ReplicaError>), ReplicaError> {
        let mut minting = self.replica.queue_write(request)?;
        let coordinated = minting.versioned().await?;
        Ok((coordinated, minting.durable().await))
    }

    pub(super) async fn put(&self, key: &str, value: &str) -> VersionedWrite {
        let (coordinated, durable) = self.mint(self.request(key, value)).await.unwrap();
        assert_eq!(durable, Ok(true));
        coordinated
    }

    pub(super) async fn object(&self, key: &str) -> Option<Object> {
        self.replica.read(place(key)).await.unwrap().map(|record| decode_object(record).unwrap())
    }

    async fn merge(&self, key: &str, object: &Object, cause: MergeCause) -> Result<bool, ReplicaError> {
        let rules = MergeRules::default();
        let record = encode_object(object);
        let place = place(key);
        let epoch = Epoch::FIRST;
        self.replica.merge(MergeRequest { place, record, rules, class: 3, flush: false, cause, epoch }).await
    }
}

#[tokio::test]
async fn acked_write_survives_power_loss_and_actor_changes() {
    let disk = disk();
    let first = start_replica(&disk);
    let written = first.put("k", "v").await;
    disk.crash(&Entropy::seeded(1));
    let second = start_replica(&disk);
    assert_eq!(second.object("k").await, Some(written.object.clone()));
    assert_ne!(second.replica.identity().incarnation(), first.replica.identity().incarnation());
    let next = second.put("k", "w").await;
    assert_ne!(next.dot.actor, written.dot.actor);
    assert_eq!(next.object.siblings().len(), 2, "a blind write supersedes no value");
}

#[tokio::test]
async fn ack_reports_a_higher_version_that_its_own_writer_has_removed() {
    let disk = disk();
    let node = start_replica(&disk);
    let rules = MergeRules { last_write_wins: true, ..MergeRules::default() };

    // Each write starts from an absent key, and its context covers the earlier ones.
    for (stamp, order, is_outranked) in [(1_u64, 2_u8, false), (2, 1, true), (3, 3, false)] {
        let mut payload = Payload { value: Some("v".into()), ..Payload::default() };
        payload.set_order(&[order]);
        let change = Write { payload, supersedes: Supersedes::Seen, request: None };
        let minted =
            crate::protocol::causality::write(&Object::new(), change, ActorId(7), Stamp(stamp), Stamp(0), &rules);

        let (record, cause, epoch) = (encode_object(&minted.object), MergeCause::Written, Epoch::FIRST);
        let request = MergeRequest { place: place("k"), record, rules, class: 3, flush: false, cause, epoch };
        assert_eq!(node.replica.merge_and_compare(request).await.unwrap().has_unseen, is_outranked, "{order}");
    }
}

#[tokio::test]
async fn clean_restart_keeps_incarnation_only_if_a_peer_confirms_the_last_run() {
    let disk = disk();
    let first = start_replica(&disk);
    first.put("k", "v").await;
    let identity = first.replica.identity();
    let generation = identity.generation();
    let boot = identity.boot();
    let incarnation = identity.incarnation();
    let memory = PeerRunRecord { latest: Some((generation, boot)), alive: false };
    first.replica.shutdown(true).await.unwrap();
    drop(first);
    let second = start_with_peers(&disk, Durability::Flush, &[memory], "boot");
    assert_eq!(second.replica.identity().incarnation(), incarnation);
    let last = second.replica.identity().previous_run();
    assert_eq!(last, PreviousRun { ended_clean: true, generation, boot });
    second.replica.shutdown(true).await.unwrap();
    drop(second);
    let third = start_with_peers(&disk, Durability::Flush, &[memory], "boot");
    assert_ne!(third.replica.identity().incarnation(), incarnation, "the peer never saw the second run");
}

#[tokio::test]
async fn clean_shutdown_marker_is_durably_removed_on_open() {
    let disk = disk();
    start_replica(&disk).replica.shutdown(true).await.unwrap();
    let storage = disk.open().unwrap();
    drop(Identity::open(Arc::new(storage), &Env::real()).unwrap());
    disk.crash(&Entropy::seeded(1));
    let storage: Arc<dyn Storage> = Arc::new(disk.open().unwrap());
    assert!(!Identity::open(storage, &Env::real()).unwrap().opened().clean);
}

#[tokio::test]
async fn reads_and_writes_wait_for_the_startup_check() {
    let node = start_replica(&disk());
    node.replica.identity().block_writes(WriteBlockReason::Starting);
    assert_eq!(node.mint(node.request("k", "v")).await.unwrap_err(), ReplicaError::Barred(WriteBlockReason::Starting));
    assert_eq!(node.replica.read(place("k")).await, Err(ReplicaError::Syncing), "reads are blocked too");
    assert!(node.replica.identity().unblock_writes(WriteBlockReason::Starting));
    node.put("k", "v").await;
}

#[tokio::test]
async fn below_disk_reserve_new_values_are_rejected_and_deletes_accepted() {
    let disk = disk();
    let node = start_replica(&disk);
    let written = node.put("k", "v").await;
    let concurrent = node.put("other", "v").await;
    disk.set_faults(Faults { capacity: Some(1 << 40), ..Faults::default() });
    let space = node.replica.storage().space().unwrap();
    let used = space.total - space.free;
    for (percent_used, short) in [(90, false), (96, true)] {
        disk.set_faults(Faults { capacity: Some(used * 100 / percent_used), ..Faults::default() });
        node.replica.measure().await;
        assert_eq!(
            node.replica.health().disk_space().is_below_reserve(),
            short,
            "{percent_used}% of the disk are used"
        );
    }
    // Lift the disk's own limit, so that only the reserve can reject writes.
    disk.set_faults(Faults::default());

    assert_eq!(node.mint(node.request("k", "w")).await.unwrap_err(), ReplicaError::NoRoom);
    assert_eq!(node.mint(node.request("new", "w")).await.unwrap_err(), ReplicaError::NoRoom);
    assert_eq!(node.merge("new", &concurrent.object, MergeCause::Written).await, Err(ReplicaError::NoRoom));
    // Reads and merges of known or superseded values still work.
    assert_eq!(node.merge("k", &written.object, MergeCause::Written).await, Ok(true));
    assert_eq!(node.object("k").await, Some(written.object.clone()));
    let mut delete = node.request("k", "");
    delete.change.payload.value = None;
    delete.change.supersedes = Supersedes::Seen;
    let (deleted, durable) = node.mint(delete).await.unwrap();
    assert_eq!((deleted.object.siblings().len(), durable), (1, Ok(true)));
    assert_eq!(
        node.merge("k", &written.object, MergeCause::Written).await,
        Ok(true),
        "an old state brings nothing new"
    );
    assert_eq!(node.object("k").await, Some(deleted.object));
    assert_eq!(node.object("new").await, None);

    // No reserve applies when space cannot be measured.
    node.replica.measure().await;
    node.put("new", "w").await;
}

#[tokio::test]
async fn failed_commit_is_not_readable_and_blocks_writes_until_restart() {
    let disk = disk();
    let node = start_replica(&disk);
    node.put("kept", "v").await;
    disk.set_faults(Faults { commit_error: 1.0, ..Faults::default() });
    let (_, durable) = node.mint(node.request("k", "v")).await.unwrap();
    assert!(matches!(durable, Err(ReplicaError::ReadOnly(_))), "{durable:?}");
    disk.set_faults(Faults::default());
    assert_eq!(node.object("k").await, None);
    assert!(node.replica.health().is_read_only());
    assert!(matches!(node.mint(node.request("k", "v")).await, Err(ReplicaError::ReadOnly(_))));
    assert!(matches!(node.merge("k", &Object::new(), MergeCause::Written).await, Err(ReplicaError::ReadOnly(_))));
    assert!(node.object("kept").await.is_some(), "it still reads");
    let before = node.replica.identity().incarnation();
    disk.crash(&Entropy::seeded(1));
    let next = start_replica(&disk);
    assert_ne!(next.replica.identity().incarnation(), before);
    next.put("k", "v").await;
}

#[tokio::test]
async fn unreadable_key_stays_quarantined_until_recovered() {
    let disk = disk();
    let node = start_replica(&disk);
    let written = node.put("k", "v").await;
    assert!(disk.damage(Keyspace::Objects, &place("k").stored));
    assert_eq!(node.replica.read(place("k")).await, Err(ReplicaError::Damaged));
    assert_eq!(node.replica.read(place("k")).await, Err(ReplicaError::Damaged), "it stays in quarantine");
    assert_eq!(node.mint(node.request("k", "w")).await.unwrap_err(), ReplicaError::Damaged);
    assert_eq!(node.merge("k", &written.object, MergeCause::Written).await, Err(ReplicaError::Damaged));
    assert!(!node.replica.health().is_healthy());
    assert_eq!(node.merge("k", &written.object, MergeCause::Mend).await, Ok(true));
    assert!(node.replica.health().is_healthy());
    assert_eq!(node.object("k").await, Some(written.object));
    let next = node.put("k", "w").await;
    assert_ne!(next.dot.actor, written.dot.actor, "the actor must change, because dots may have been lost");
}

#[tokio::test]
async fn recovery_with_an_empty_object_deletes_the_key() {
    let disk = disk();
    let node = start_replica(&disk);
    node.put("k", "v").await;
    assert!(disk.damage(Keyspace::Objects, &place("k").stored));
    assert_eq!(node.replica.read(place("k")).await, Err(ReplicaError::Damaged));
    node.merge("k", &Object::new(), MergeCause::Mend).await.unwrap();
    assert_eq!(node.object("k").await, None);
    assert_eq!(node.replica.storage().get(Keyspace::Index, &place("k").stored).unwrap(), None);
}

/// Writes `key`, then reverts its index entry and Merkle leaf, simulating a hole in the write-ahead log.
pub(super) async fn lose_index_and_leaf(node: &TestReplica, key: &str, value: &str) {
    let storage = node.replica.storage();
    let stored = place(key).stored;
    let index = storage.get(Keyspace::Index, &stored).unwrap().unwrap();
    let leaves = node.replica.upkeep().leaves(place(key).partition).await.unwrap();
    node.put(key, value).await;
    let mut batch = Batch::new();
    batch.put(Keyspace::Index, stored, index);
    for (leaf, _) in node.replica.upkeep().leaves(place(key).partition).await.unwrap() {
        batch.put(Keyspace::Merkle, leaf, vec![0; 16]);
    }
    for (leaf, sum) in leaves {
        batch.put(Keyspace::Merkle, leaf, sum.to_le_bytes().to_vec());
    }
    storage.commit(batch, Durability::Flush).unwrap();
}

#[tokio::test]
async fn scrub_rebuilds_a_mismatched_index_entry_from_the_record() {
    let disk = disk();
    let node = start_replica(&disk);
    let before = node.put("k", "old").await;
    lose_index_and_leaf(&node, "k", "new").await;
    let written = node.object("k").await.unwrap();
    let grid = Grid::new(8).unwrap();
    assert_eq!(audit(&**node.replica.storage(), grid).unwrap().wrong.len(), 2, "the entry and its leaf");
    let partition = place("k").partition;
    let scrubbed = node.replica.upkeep().scrub(partition, Bytes::new()).await.unwrap();
    assert_eq!((scrubbed.keys, scrubbed.disagreed, scrubbed.index_mended, scrubbed.gap), (1, 1, 0, false));
    assert_eq!((scrubbed.damaged.len(), scrubbed.leaves_mended), (0, 1));
    assert!(node.replica.health().is_healthy(), "the key is not quarantined");
    assert_eq!(node.object("k").await, Some(written));
    assert_eq!(audit(&**node.replica.storage(), grid).unwrap().wrong, [""; 0]);
    assert!(node.replica.hints().marked().contains_key(&partition), "the partition is marked for anti-entropy");
    assert_ne!(node.put("k", "next").await.dot.actor, before.dot.actor, "the ownership ID changed");
    let again = node.replica.upkeep().scrub(partition, Bytes::new()).await.unwrap();
    assert_eq!((again.disagreed, again.leaves_mended), (0, 0));
    disk.kill();
    assert!(start_replica(&disk).replica.hints().marked().contains_key(&partition), "the mark is durable");
}

#[tokio::test]
async fn scrub_renews_ownership_id_once_per_damaged_chunk() {
    let disk = disk();
    let node = start_replica(&disk);
    let partition = place("k").partition;
    let keys: Vec<String> =
        (0..).map(|key| format!("k{key}")).filter(|key| place(key).partition == partition).take(20).collect();
    let mut actor = None;
    for key in &keys {
        actor = Some(node.put(key, "v").await.dot.actor);
    }
    keys.iter().for_each(|key| assert!(disk.damage(Keyspace::Objects, &place(key).stored)));
    let flushes = disk.flushes();
    assert_eq!(node.replica.upkeep().scrub(partition, Bytes::new()).await.unwrap().damaged.len(), keys.len());
    assert_eq!(disk.flushes() - flushes, 1);
    assert_ne!(Some(node.put("k", "v").await.dot.actor), actor);
}

#[tokio::test]
async fn only_a_readable_wrong_leaf_triggers_new_actor_and_anti_entropy() {
    let disk = disk();
    let node = start_replica(&disk);
    let before = node.put("k", "v").await;
    let partition = place("k").partition;
    let leaves: BTreeSet<Bytes> = node.replica.upkeep().leaves(partition).await.unwrap().into_keys().collect();
    assert_eq!(node.replica.upkeep().recompute(partition, leaves.clone()).await, Ok(0));
    // An unreadable leaf is rebuilt and does not imply data loss.
    leaves.iter().for_each(|leaf| assert!(disk.damage(Keyspace::Merkle, leaf)));
    assert_eq!(node.replica.upkeep().recompute(partition, leaves.clone()).await, Ok(1));
    assert!(node.replica.hints().marked().is_empty());
    assert_eq!(node.put("k", "v").await.dot.actor, before.dot.actor);
    let mut batch = Batch::new();
    leaves.iter().for_each(|leaf| batch.put(Keyspace::Merkle, leaf.clone(), vec![7; 16]));
    node.replica.storage().commit(batch, Durability::Flush).unwrap();
    assert_eq!(node.replica.upkeep().recompute(partition, leaves).await, Ok(1));
    assert!(node.replica.hints().marked().contains_key(&partition));
    assert_ne!(node.put("k", "v").await.dot.actor, before.dot.actor, "dots may be forgotten");
    assert_eq!(audit(&**node.replica.storage(), Grid::new(8).unwrap()).unwrap().wrong, [""; 0]);
}

#[tokio::test]
async fn recovery_keeps_a_decodable_record_despite_a_stale_index() {
    let disk = disk();
    let node = start_replica(&disk);
    node.put("k", "old").await;
    lose_index_and_leaf(&node, "k", "new").await;
    let written = node.object("k").await;
    node.replica.quarantine_key(place("k")).await;
    assert_eq!(node.replica.read(place("k")).await, Err(ReplicaError::Damaged));
    node.merge("k", &Object::new(), MergeCause::Mend).await.unwrap();
    assert_eq!(node.object("k").await, written, "this is the only copy of an acknowledged write");
    // The leaf is recomputed in the background, also after a restart.
    disk.kill();
    let node = start_replica(&disk);
    node.replica.upkeep().complete_census(place("k").partition, upkeep::leaves::no_rest).await.unwrap();
    let grid = Grid::new(8).unwrap();
    assert_eq!(audit(&**node.replica.storage(), grid).unwrap().wrong, [""; 0]);
}

#[tokio::test]
async fn unsynced_partition_rejects_quorum_reads_and_client_writes() {
    let disk = disk();
    let node = start_with_peers(&disk, Durability::Os, &[], "one boot");
    let (written, durable) = node.mint(node.request("k", "v")).await.unwrap();
    assert_eq!(durable, Ok(false), "the write is not flushed");
    disk.crash(&Entropy::seeded(3));
    let next = start_with_peers(&disk, Durability::Os, &[], "another boot");
    let partition = place("k").partition;
    assert_eq!(next.replica.read(place("k")).await, Err(ReplicaError::Syncing));
    assert_eq!(next.mint(next.request("k", "w")).await.unwrap_err(), ReplicaError::Syncing);
    assert!(next.replica.read_for_recovery(place("k")).await.is_ok(), "recovery reads are still served");
    next.merge("k", &written.object, MergeCause::Written).await.unwrap();
    let resync_token = next.replica.health().resync_token(partition).unwrap();
    assert!(
        !next.replica.recovery().mark_synced(partition, resync_token + 1).await.unwrap(),
        "the resync token does not match"
    );
    assert_eq!(next.replica.read(place("k")).await, Err(ReplicaError::Syncing));
    assert!(next.replica.recovery().mark_synced(partition, resync_token).await.unwrap());
    assert_eq!(next.object("k").await, Some(written.object));
    disk.kill();
    let same_machine = start_with_peers(&disk, Durability::Os, &[], "another boot");
    assert!(same_machine.object("k").await.is_some(), "the process died, the machine did not");
}

#[tokio::test]
async fn read_that_overlaps_the_start_of_a_resync_is_rejected() {
    let node = start_replica(&disk());
    // The reader thread can finish before the first poll returns.
    let mut reads = std::iter::repeat_with(|| Box::pin(node.replica.read_after_miss(place("k"))));
    let in_flight =
        reads.find_map(|mut read| futures_util::FutureExt::now_or_never(&mut read).is_none().then_some(read));
    node.replica.gc().flag_rollback(place("k").partition).await.unwrap();
    assert_eq!(in_flight.unwrap().await, Err(ReplicaError::Syncing));
}

#[tokio::test]
async fn context_with_an_unknown_own_dot_proves_a_rollback() {
    let disk = disk();
    let node = start_replica(&disk);
    let copy = disk.save_image();
    let written = node.put("k", "v").await;
    let incarnation = node.replica.identity().incarnation();
    disk.kill();
    disk.restore_image(&copy);
    // Simulate peers that miss the rollback, so that the node keeps its incarnation.
    let again = start_unverified(Env::real(), &disk, Durability::Flush, "boot", 300);
    again.settle(StartupDecision::SameIncarnation);
    assert_eq!(again.replica.identity().incarnation(), incarnation);
    let mut request = again.request("k", "w");
    request.change.supersedes = Supersedes::Covered(written.object.context().clone());
    assert_eq!(again.mint(request).await.unwrap_err(), ReplicaError::Syncing, "a rolled-back partition rejects writes");
    assert_ne!(again.replica.identity().incarnation(), incarnation);
    assert_eq!(again.replica.health().unsynced().len(), 8, "all partitions are unsynced");
}

/// Builds a later write by the same actor, as if from a cloned directory or a run that crashed before committing.
fn unseen_write_by_same_actor(last: &VersionedWrite) -> Object {
    let payload = Payload { value: Some("other".into()), ..Payload::default() };
    let write = Write { payload, supersedes: Supersedes::Seen, request: None };
    let actor = last.dot.actor;
    let stamp = last.dot.stamp.next();
    crate::protocol::causality::write(&last.object, write, actor, stamp, Default::default(), &MergeRules::default())
        .object
}

#[tokio::test]
async fn merged_object_with_an_unknown_own_dot_proves_a_rollback() {
    let node = start_replica(&disk());
    let incarnation = node.replica.identity().incarnation();
    let foreign = unseen_write_by_same_actor(&node.put("k", "v").await);
    node.merge("k", &foreign, MergeCause::Written).await.unwrap();
    assert_ne!(node.replica.identity().incarnation(), incarnation);
    assert!(!node.replica.health().is_synced(place("k").partition));
}

/// Dots are replicated before the local commit, so a crash can legitimately lose one.
#[tokio::test]
async fn unknown_own_dot_after_a_crash_does_not_prove_a_rollback() {
    for clean in [false, true] {
        let disk = disk();
        let node = start_replica(&disk);
        let sent = unseen_write_by_same_actor(&node.put("k", "v").await);
        if clean {
            node.replica.shutdown(true).await.unwrap();
        }
        disk.kill();
        let next = start_unverified(Env::real(), &disk, Durability::Flush, "boot", 300);
        next.merge("k", &sent, MergeCause::Written).await.unwrap();
        assert_eq!(
            next.replica.health().is_healthy(),
            !clean,
            "clean={clean}: an unknown dot proves a rollback only after a clean shutdown"
        );
        next.settle(on_start(next.replica.identity().previous_run(), &[]));
        assert_eq!(next.replica.health().is_healthy(), !clean, "clean: {clean}");
    }
}

#[tokio::test]
async fn idempotent_retry_returns_the_original_dot() {
    let node = start_replica(&disk());
    let keyed = |value: &str, fingerprint: u8| {
        let mut request = node.request("k", value);
        request.change.request = Some((RequestId([1; 16]), Fingerprint([fingerprint; 16])));
        request
    };
    let (first, _) = node.mint(keyed("v", 1)).await.unwrap();
    let (again, durable) = node.mint(keyed("v", 1)).await.unwrap();
    assert_eq!((again.replayed, again.dot, again.digest, durable), (true, first.dot, first.digest, Ok(true)));
    assert_eq!(node.mint(keyed("w", 2)).await.unwrap_err(), ReplicaError::IdempotencyReused);
    assert_eq!(node.object("k").await, Some(first.object));
}

/// An idle object keeps old request IDs, so the lookup must check their age.
#[tokio::test]
async fn retry_after_the_idempotency_window_is_a_new_write() {
    let node = start_replica(&disk());
    for (key, seconds, replayed) in [("within", 540, true), ("after", 660, false)] {
        let mut request = node.request(key, "v");
        request.change.request = Some((RequestId([1; 16]), Fingerprint([1; 16])));
        let write = request.change.clone();
        let rules = request.rules;
        let past = Stamp::at(Wall(node.env.clock.wall().0 - seconds * 1000));
        let first = crate::protocol::causality::write(&Object::new(), write, ActorId(7), past, Stamp(0), &rules);
        node.merge(key, &first.object, MergeCause::Written).await.unwrap();
        let (again, _) = node.mint(request).await.unwrap();
        assert_eq!((again.replayed, again.dot == first.dot), (replayed, replayed), "{key}");
        let mut merged = first.object.clone();
        merged.merge(&again.object, &rules);
        assert_eq!(merged, again.object, "{key}: a replica with only the first write converges");
    }
}

#[tokio::test]
async fn limits_apply_to_client_writes_but_not_merges() {
    let node = start_replica(&disk());
    let few = |value: &str| LocalWrite { max_siblings: 2, ..node.request("k", value) };
    for value in ["1", "2"] {
        assert_eq!(node.mint(few(value)).await.unwrap().1, Ok(true));
    }
    assert_eq!(node.mint(few("3")).await.unwrap_err(), ReplicaError::TooManySiblings { siblings: 2 });
    let third = node.mint(node.request("k", "3")).await.unwrap().0;
    assert_eq!(node.merge("k", &third.object, MergeCause::Written).await, Ok(true));
    let mut all = few("all");
    all.change.supersedes = Supersedes::Covered(third.object.context().clone());
    assert_eq!(node.mint(all).await.unwrap().0.object.siblings().len(), 1, "a write that resolves is let in");
    let small = LocalWrite { max_object: 64, ..node.request("k", &"x".repeat(100)) };
    assert!(matches!(node.mint(small).await, Err(ReplicaError::ObjectTooLarge { most: 64, .. })));
}

#[tokio::test]
async fn write_past_its_deadline_is_rejected() {
    let node = start_replica(&disk());
    let late = LocalWrite { deadline: node.env.clock.now(), ..node.request("k", "v") };
    assert_eq!(node.mint(late).await.unwrap_err(), ReplicaError::TooLate);
    assert_eq!(node.object("k").await, None);
}

#[tokio::test]
async fn timestamps_increase_across_restart_with_wall_clock_behind() {
    let disk = disk();
    let node = start_replica(&disk);
    let before = node.put("k", "v").await;
    let identity = node.replica.identity();
    let lease = identity.dot_source(place("k").partition).unwrap().lease;
    assert!(lease.covers(before.dot.stamp));
    let on_disk = disk.save_image();
    disk.kill();
    disk.restore_image(&on_disk);
    let storage = Arc::new(disk.open().unwrap());
    let env = Env::real();
    let identity = Identity::open(storage, &env).unwrap();
    identity.apply_startup_decision(StartupDecision::SameIncarnation).unwrap();
    identity.unblock_writes(WriteBlockReason::Starting);
    let minter = identity.dot_source(place("k").partition).unwrap();
    let mut clock = crate::protocol::causality::NodeClock::starting_after(minter.clock_base);
    assert!(clock.next(Wall(0)) > before.dot.stamp, "beyond all that was leased");
}

#[tokio::test]
async fn paging_covers_a_partition_and_reports_unreadable_keys() {
    let disk = disk();
    let node = start_replica(&disk);
    let keys: Vec<String> = (0..200).map(|n| format!("k{n}")).collect();
    for key in &keys {
        node.put(key, "v").await;
    }
    let partition = place("k0").partition;
    let wanted: Vec<&String> = keys.iter().filter(|key| place(key).partition == partition).collect();
    assert!(disk.damage(Keyspace::Objects, &place(wanted[1]).stored));
    let mut after = Bytes::new();
    let mut found = 0;
    let mut unreadable = 0;
    loop {
        let page = node.replica.recovery().page(partition, after, 100, Inventory::default()).await.unwrap();
        found += page.entries.len();
        unreadable += page.unreadable.len();
        match page.next {
            Some(next) => after = next,
            None => break,
        }
    }
    assert_eq!((found, unreadable), (wanted.len() - 1, 1));
}

#[tokio::test]
async fn stored_merkle_leaves_match_the_records() {
    let node = start_replica(&disk());
    for round in 0..3 {
        for n in 0..50 {
            node.put(&format!("k{n}"), &format!("v{round}")).await;
        }
    }
    let storage = node.replica.storage();
    let mut wanted = std::collections::BTreeMap::<Bytes, u128>::new();
    for entry in storage.scan(Keyspace::Objects, Bound::Unbounded, Bound::Unbounded) {
        let (stored, record) = entry.unwrap();
        let (id, generation) = name_of(&stored).unwrap();
        let place = Place::of(Grid::new(8).unwrap(), &id, generation);
        assert_eq!(place.stored, stored);
        let digest = crate::protocol::causality::digest_of_record(&record);
        assert_eq!(index::index_digest(&storage.get(Keyspace::Index, &stored).unwrap().unwrap()).unwrap().0, digest);
        let leaf = wanted.entry(place::leaf_key(place.partition, 3, u32::MAX, place.leaf)).or_default();
        *leaf = leaf.wrapping_add(crate::protocol::merkle::leaf_element(&stored, &digest));
    }
    assert_eq!(wanted.values().filter(|sum| **sum != 0).count(), wanted.len());
    for entry in storage.scan(Keyspace::Merkle, Bound::Unbounded, Bound::Excluded(upkeep::census::ROWS)) {
        let (leaf, sum) = entry.unwrap();
        assert_eq!(wanted.remove(&leaf), Some(u128::from_le_bytes(sum[..].try_into().unwrap())));
    }
    assert!(wanted.is_empty());
}

#[tokio::test]
async fn page_omits_exactly_the_objects_in_the_inventory() {
    let other = disk();
    let disk = disk();
    let source = start_replica(&disk);
    let recipient = start_replica(&other);
    for n in 0..60 {
        source.put(&format!("k{n}"), "v").await;
    }
    let grid = Grid::new(8).unwrap();
    let mut sent = 0;
    for partition in grid.partitions() {
        let all = source.replica.recovery().page(partition, Bytes::new(), 1 << 20, Inventory::default()).await.unwrap();
        assert_eq!(all.next, None);
        // The receiver has every second object, and half of those then change at the source.
        let mut local = BTreeSet::new();
        let mut changed = BTreeSet::new();
        for (n, (stored, record)) in all.entries.iter().enumerate().filter(|(n, _)| n % 2 == 0) {
            let (id, generation) = name_of(stored).unwrap();
            let place = Place::of(grid, &id, generation);
            let rules = MergeRules { last_write_wins: false, idempotency_window: Duration::from_secs(60) };
            let record = record.clone();
            let cause = MergeCause::Repair;
            let request = MergeRequest { place, record, rules, class: 3, flush: false, cause, epoch: Epoch::FIRST };
            recipient.replica.merge(request).await.unwrap();
            local.insert(stored.clone());
            if n % 4 == 0 {
                source.put(std::str::from_utf8(id.key.as_bytes()).unwrap(), "w").await;
                changed.insert(stored.clone());
            }
        }
        let (inventory, _) = recipient.replica.recovery().inventory(partition, Bytes::new(), 1 << 20).await.unwrap();
        let page = source.replica.recovery().page(partition, Bytes::new(), 1 << 20, inventory.clone()).await.unwrap();
        let wanted: BTreeSet<&Bytes> = all
            .entries
            .iter()
            .map(|(stored, _)| stored)
            .filter(|s| !local.contains(*s) || changed.contains(*s))
            .collect();
        assert_eq!(page.entries.iter().map(|(stored, _)| stored).collect::<BTreeSet<_>>(), wanted);
        assert_eq!(page.next, None);
        sent += page.entries.len();
        // Omitted objects count toward the page size.
        let first = source.replica.recovery().page(partition, Bytes::new(), 1, inventory).await.unwrap();
        assert!(first.entries.len() <= 1 && first.next.is_some());
        // An unreadable object is not included in the inventory.
        let Some(lost) = local.difference(&changed).next() else { continue };
        assert!(other.damage(Keyspace::Objects, lost));
        let (inventory, _) = recipient.replica.recovery().inventory(partition, Bytes::new(), 1 << 20).await.unwrap();
        let page = source.replica.recovery().page(partition, Bytes::new(), 1 << 20, inventory).await.unwrap();
        assert!(page.entries.iter().any(|(stored, _)| stored == lost));
    }
    assert!((30..60).contains(&sent), "{sent} of 60 were sent");
}

#[tokio::test]
async fn key_index_confirms_only_current_readable_records_without_expiry() {
    let node = start_replica(&disk());
    let value = "v".repeat(10_000);
    let read = |key, digest| node.replica.read_unless_digest(place(key), digest);
    let old = node.put("k", &value).await;
    let new = node.put("k", &value).await;
    assert_eq!(read("k", new.digest).await, Ok(DigestRead::Matches));
    assert_eq!(read("k", old.digest).await, Ok(DigestRead::Loaded(Some(new.record))));
    assert_eq!(read("absent", new.digest).await, Ok(DigestRead::Loaded(None)));

    let mut request = node.request("expiring", &value);
    request.change.payload.expires_at = Some(node.env.clock.wall() + Duration::from_secs(3600));
    let (expiring, _) = node.mint(request).await.unwrap();
    assert_eq!(read("expiring", expiring.digest).await, Ok(DigestRead::Loaded(Some(expiring.record))));

    node.replica.quarantine_key(place("k")).await;
    // The first read that misses the caches skips the index.
    for _ in 0..2 {
        assert_eq!(read("k", new.digest).await, Err(ReplicaError::Damaged));
    }
}
