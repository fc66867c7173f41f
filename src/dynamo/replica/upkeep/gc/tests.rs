//! Tests of the effects and durability of each tombstone GC step on a simulated disk.

use super::super::audit;

use super::*;
use crate::dynamo::replica::tests::{TestReplica, disk, place, start_replica, start_with_bug};
use crate::dynamo::replica::{MergeCause, MergeRequest, VersionedWrite};
use crate::platform::env::{Bug, Entropy};
use crate::platform::storage::meta_keys;
use crate::protocol::causality::{MergeRules, Payload, Supersedes, Write};
use crate::protocol::gc::GcStage;
use crate::protocol::ring::Grid;
use crate::protocol::types::ActorId;

const LAYOUT: u64 = 3;

impl TestReplica {
    async fn delete(&self, key: &str) -> Object {
        let mut request = self.request(key, "");
        request.change = Write { payload: Payload::default(), supersedes: Supersedes::Seen, request: None };
        let mut minting = self.replica.queue_write(request).unwrap();
        let minted = minting.versioned().await.unwrap().object;
        minting.durable().await.unwrap();
        minted
    }

    async fn receive(&self, key: &str, object: &Object, epoch: Epoch) -> Result<bool, ReplicaError> {
        self.receive_as(MergeCause::Repair, key, object, epoch).await
    }

    async fn receive_as(
        &self,
        cause: MergeCause,
        key: &str,
        object: &Object,
        epoch: Epoch,
    ) -> Result<bool, ReplicaError> {
        let place = place(key);
        let record = encode_object(object);
        let rules = MergeRules::default();
        self.replica.merge(MergeRequest { place, record, rules, class: 3, flush: false, cause, epoch }).await
    }

    /// Builds a GC round for these keys, which must share a partition.
    fn round(&self, keys: &[&str], number: u64, after: Vec<GcRoundId>) -> GcRound {
        let listed = keys.iter().map(|key| {
            let stored = place(key).stored;
            let record = self.replica.storage().get(Keyspace::Objects, &stored).unwrap().unwrap();
            let dots = decode_object(record.clone()).unwrap().siblings().iter().map(|sibling| sibling.dot).collect();
            GcCandidate { stored, digest: Some(digest_of_record(&record)), dots }
        });
        GcRound::new(Epoch(LAYOUT << 32 | number), number, listed.collect(), after)
    }

    async fn mark_round(&self, key: &str, round: &GcRound) -> Result<(), GcMarkError> {
        self.gc().mark(place(key).partition, round.clone(), Some(LAYOUT), Arc::new(|_| true)).await.unwrap()
    }

    fn gc(&self) -> Gc<'_> {
        self.replica.gc()
    }

    /// Marks a first round for one deleted key.
    async fn mark_key(&self, key: &str) -> GcRound {
        let round = self.round(&[key], 1, Vec::new());
        self.mark_round(key, &round).await.unwrap();
        round
    }

    fn stage(&self, key: &str, round: &GcRound) -> Option<GcStage> {
        self.gc().rounds(place(key).partition).rounds.get(&round.id()).copied()
    }

    fn assert_consistent(&self) {
        let audit = audit::audit(&**self.replica.storage(), Grid::new(8).unwrap()).unwrap();
        assert_eq!(audit.wrong, Vec::<String>::new());
    }
}

#[tokio::test]
async fn gc_round_removes_tombstones_and_rejects_older_data() {
    let node = start_replica(&disk());
    let partition = place("k").partition;
    let before = node.put("k", "v").await;
    assert_eq!(before.epoch, Epoch::FIRST);
    let deleted = node.delete("k").await;
    let round = node.mark_key("k").await;
    assert_eq!(node.gc().epoch(partition), round.id().epoch);
    assert_eq!(node.receive("k", &before.object, Epoch::FIRST).await, Ok(true), "the tombstone supersedes it");
    node.gc().drain(partition, round.id().epoch).await.unwrap();
    node.gc().seal(partition, round.id()).await.unwrap().unwrap();
    assert_eq!(node.gc().sealed(partition), round.id().epoch);
    assert_eq!(node.object("k").await, Some(deleted.clone()), "a sealed tombstone is still readable for recovery");
    let refused = node.receive("k", &before.object, Epoch::FIRST).await;
    assert!(matches!(refused, Err(ReplicaError::TooOld(_))), "{refused:?}");
    assert_eq!(node.gc().drop_round(partition, round.id()).await.unwrap(), Ok(1));
    assert_eq!(node.gc().drop_round(partition, round.id()).await.unwrap(), Ok(0), "dropping is idempotent");
    assert_eq!(node.object("k").await, None);
    assert_eq!(node.replica.storage().get(Keyspace::Objects, &place("k").stored).unwrap(), None);
    node.assert_consistent();
    assert_eq!(node.receive("k", &deleted, round.id().epoch).await, Ok(true));
    assert_eq!(
        node.replica.storage().get(Keyspace::Objects, &place("k").stored).unwrap(),
        None,
        "the collected dot is filtered"
    );
    let next = node.put("k", "w").await;
    assert!(next.dot.stamp > deleted.greatest_stamp().unwrap(), "new timestamps exceed collected ones");
    assert_eq!(next.epoch, round.id().epoch);
    assert_eq!(node.object("k").await, Some(next.object));
    node.assert_consistent();
}

#[tokio::test]
async fn every_gc_step_survives_power_loss() {
    let disk = disk();
    let partition = place("k").partition;
    let mut node = start_replica(&disk);
    node.put("k", "v").await;
    node.delete("k").await;
    let round = node.round(&["k"], 1, Vec::new());
    for (step, stage) in [GcStage::Marked, GcStage::Sealed, GcStage::Dropped].into_iter().enumerate() {
        match stage {
            GcStage::Marked => node.mark_round("k", &round).await.unwrap(),
            GcStage::Sealed => node.gc().seal(partition, round.id()).await.unwrap().unwrap(),
            GcStage::Dropped => assert_eq!(node.gc().drop_round(partition, round.id()).await.unwrap(), Ok(1)),
        }
        disk.crash(&Entropy::seeded(step as u64));
        node = start_replica(&disk);
        assert_eq!(node.stage("k", &round), Some(stage));
        assert_eq!(node.gc().epoch(partition), round.id().epoch);
        node.assert_consistent();
    }
    assert!(node.put("k", "w").await.object.siblings().len() == 1);
}

#[tokio::test]
async fn mark_rejects_live_or_changed_objects() {
    let node = start_replica(&disk());
    node.put("k", "v").await;
    let value = node.round(&["k"], 1, Vec::new());
    assert_eq!(node.mark_round("k", &value).await, Err(GcMarkError::Differs(vec![place("k").stored])));
    node.delete("k").await;
    assert_eq!(node.mark_round("k", &value).await, Err(GcMarkError::Differs(vec![place("k").stored])));
    let deletion = node.round(&["k"], 1, Vec::new());
    node.put("k", "w").await;
    assert_eq!(node.mark_round("k", &deletion).await, Err(GcMarkError::Differs(vec![place("k").stored])));
    let partition = place("k").partition;
    assert_eq!(node.gc().epoch(partition), Epoch::FIRST);
    assert_eq!(node.gc().seal(partition, deletion.id()).await.unwrap(), Err(NoSuchRound));
    assert_eq!(node.gc().drop_round(partition, deletion.id()).await.unwrap(), Err(NoSuchRound));
}

#[tokio::test]
async fn write_after_mark_keeps_its_context_when_tombstone_is_dropped() {
    let node = start_replica(&disk());
    let partition = place("k").partition;
    node.put("k", "v").await;
    let deleted = node.delete("k").await;
    let round = node.mark_key("k").await;
    // A client that read "not found" writes without a context, creating a sibling of the tombstone.
    let mut request = node.request("k", "w");
    request.change.supersedes = Supersedes::Covered(crate::protocol::causality::VersionVector::new());
    let mut minting = node.replica.queue_write(request).unwrap();
    let concurrent = minting.versioned().await.unwrap();
    minting.durable().await.unwrap();
    assert_eq!(concurrent.object.siblings().len(), 2);
    node.gc().seal(partition, round.id()).await.unwrap().unwrap();
    assert_eq!(node.object("k").await, Some(concurrent.object.clone()));
    node.gc().drop_round(partition, round.id()).await.unwrap().unwrap();
    let sent = node.object("k").await.unwrap();
    assert_eq!((sent.siblings().len(), sent.context()), (1, concurrent.object.context()));
    assert!(node.object("k").await.unwrap().context().covers_all(deleted.context()));
    node.assert_consistent();
}

#[tokio::test]
async fn new_store_imports_collected_dots_but_no_marked_round() {
    let old = start_replica(&disk());
    let new = start_replica(&disk());
    let partition = place("k").partition;
    let value = old.put("k", "v").await;
    let deleted = old.delete("k").await;
    let round = old.mark_key("k").await;
    old.gc().seal(partition, round.id()).await.unwrap().unwrap();
    assert_eq!(old.gc().export_gc_state(partition), None, "a round waits to be finished");
    old.gc().close_rounds(LAYOUT).await.unwrap();
    assert_eq!(old.stage("k", &round), Some(GcStage::Sealed), "a sealed round is not abandoned");
    old.gc().drop_round(partition, round.id()).await.unwrap().unwrap();
    let next = old.round(&[], 2, Vec::new());
    old.mark_round("k", &next).await.unwrap();
    old.gc().close_rounds(LAYOUT + 1).await.unwrap();
    assert_eq!(old.stage("k", &next), None);
    let late = old.round(&[], 3, Vec::new());
    assert_eq!(old.mark_round("k", &late).await, Err(GcMarkError::OtherLayout(LAYOUT)), "the old layout is closed");
    new.gc().set_first_layout(LAYOUT + 1);
    new.gc().import_gc_state(partition, old.gc().export_gc_state(partition).unwrap()).await.unwrap();
    assert_eq!(new.gc().epoch(partition), Epoch::of_layout(LAYOUT + 1), "ownership began with this layout");
    assert!(matches!(new.receive("k", &value.object, Epoch::FIRST).await, Err(ReplicaError::TooOld(_))));
    assert_eq!(new.receive("k", &deleted, round.id().epoch).await, Ok(true));
    assert_eq!(new.object("k").await, None);
}

#[tokio::test]
async fn write_after_gc_state_import_is_newer_than_client_context() {
    let old = start_replica(&disk());
    let new = start_replica(&disk());
    let partition = place("k").partition;
    let value = old.put("k", "v").await.object;
    // The delete comes from a node whose clock is ahead.
    let ahead = Stamp(value.greatest_stamp().unwrap().0 + (1 << 24));
    let delete = Write { payload: Payload::default(), supersedes: Supersedes::Seen, request: None };
    let rules = MergeRules::default();
    let deleted =
        crate::protocol::causality::write(&value, delete, ActorId(77), ahead, Stamp::default(), &rules).object;
    assert_eq!(old.receive("k", &deleted, Epoch::FIRST).await, Ok(true));
    let round = old.mark_key("k").await;
    old.gc().seal(partition, round.id()).await.unwrap().unwrap();
    old.gc().drop_round(partition, round.id()).await.unwrap().unwrap();
    new.gc().set_first_layout(LAYOUT + 1);
    new.gc().import_gc_state(partition, old.gc().export_gc_state(partition).unwrap()).await.unwrap();
    let mut request = new.request("k", "again");
    request.change.supersedes = Supersedes::Covered(deleted.context().clone());
    let minted = new.replica.queue_write(request).unwrap().versioned().await.unwrap();
    assert!(minted.dot.stamp > ahead, "{:?}", minted.dot);
}

#[tokio::test]
async fn corrupt_gc_state_fails_startup() {
    let disk = disk();
    let node = start_replica(&disk);
    node.put("k", "v").await;
    node.delete("k").await;
    node.mark_round("k", &node.round(&["k"], 1, Vec::new())).await.unwrap();
    let mut batch = Batch::new();
    batch.put(Keyspace::Meta, partition_key(meta_keys::GC_STATES, place("k").partition), vec![1, 2, 3]);
    node.replica.storage().commit(batch, Durability::Flush).unwrap();
    assert!(matches!(GcStates::open(&**node.replica.storage(), 8), Err(StorageError::Io(_))));
}

#[tokio::test]
async fn gained_partition_rejects_data_read_before_the_layout() {
    let node = start_replica(&disk());
    let partition = place("k").partition;
    let object = start_replica(&disk()).put("k", "v").await.object;
    node.gc().follow_layout(4, [partition].into());
    assert_eq!(node.gc().epoch(partition), Epoch::of_layout(4));
    assert_eq!(node.gc().sealed(partition), Epoch::FIRST, "nothing is collected here");
    let older = Epoch(3 << 32 | 9);
    assert!(matches!(node.receive("k", &object, older).await, Err(ReplicaError::TooOld(_))));
    assert_eq!(node.receive("k", &object, Epoch::of_layout(4)).await, Ok(true));
    node.gc().follow_layout(4, BTreeSet::new());
    assert_eq!(node.receive("k", &object, older).await, Ok(true), "the transfer has finished");
}

#[tokio::test]
async fn rolled_back_replica_resets_its_partition() {
    let behind = start_replica(&disk());
    let partition = place("k").partition;
    let (whole, value) = collect_elsewhere(&behind).await;
    let sealed = whole.gc().sealed(partition);
    assert!(behind.gc().missed_sealed_epoch(partition, sealed) && !whole.gc().missed_sealed_epoch(partition, sealed));
    let actor = value.dot.actor;
    let transfer = whole.gc().export_gc_state(partition).unwrap();
    assert_eq!(
        behind.gc().import_gc_state(partition, transfer).await,
        Err(ReplicaError::Syncing),
        "importing would hide the rollback"
    );
    assert!(behind.gc().missed_sealed_epoch(partition, sealed));
    let before = behind.replica.health().resync_token(partition).expect("the partition is unsynced");
    assert_eq!(
        behind
            .replica
            .gc()
            .reset_partition(partition, whole.gc().export_gc_state(partition).unwrap(), sealed, Arc::new(|_| true))
            .await,
        Ok(1)
    );
    assert!(!behind.replica.health().is_synced(partition) && !behind.gc().missed_sealed_epoch(partition, sealed));
    assert!(
        !behind.replica.recovery().mark_synced(partition, before).await.unwrap(),
        "the reset invalidates earlier resync progress"
    );
    let resync_token = behind.replica.health().resync_token(partition).unwrap();
    assert!(behind.replica.recovery().mark_synced(partition, resync_token).await.unwrap());
    assert_eq!(behind.object("k").await, None);
    assert_ne!(behind.put("k", "w").await.dot.actor, actor, "the ownership ID changed");
    behind.assert_consistent();
}

/// Leaves `behind` with a value that another replica has deleted and collected. Returns that replica and the write.
async fn collect_elsewhere(behind: &TestReplica) -> (TestReplica, VersionedWrite) {
    let whole = start_replica(&disk());
    let value = behind.put("k", "v").await;
    whole.receive("k", &value.object, Epoch::FIRST).await.unwrap();
    whole.delete("k").await;

    let partition = place("k").partition;
    let round = whole.mark_key("k").await;
    whole.gc().seal(partition, round.id()).await.unwrap().unwrap();
    whole.gc().drop_round(partition, round.id()).await.unwrap().unwrap();
    (whole, value)
}

/// Returns the GC state and sealed epoch of the replica that has collected a value of `behind`.
async fn miss_gc_round(behind: &TestReplica) -> (GcStateTransfer, Epoch) {
    let (whole, _) = collect_elsewhere(behind).await;
    let partition = place("k").partition;
    (whole.gc().export_gc_state(partition).unwrap(), whole.gc().sealed(partition))
}

#[tokio::test]
async fn reset_rejects_stale_epochs_before_deleting_data() {
    for broken in [None, Some(Bug::ResetAcceptsSealedEpochs)] {
        let node = start_with_bug(&disk(), broken);
        let partition = place("k").partition;
        let (transfer, sealed) = miss_gc_round(&node).await;
        let replica = node.replica.clone();
        let refused = Arc::new(AtomicBool::new(false));
        let seen = Arc::clone(&refused);
        // Called for each key just before it is deleted.
        let shared: BucketFn<bool> = Arc::new(move |_| {
            assert!(
                replica.gc().missed_sealed_epoch(partition, sealed),
                "the rollback must stay detectable after a crash"
            );
            seen.store(replica.gc().sealed(partition) == sealed, Ordering::Release);
            true
        });
        assert_eq!(node.gc().reset_partition(partition, transfer, sealed, shared).await, Ok(1));
        assert_eq!(refused.load(Ordering::Acquire), broken.is_none());
        assert_eq!(node.gc().sealed(partition), sealed);
    }
}

#[tokio::test]
async fn each_rollback_safeguard_is_necessary() {
    let partition = place("k").partition;
    let node = start_with_bug(&disk(), Bug::StaleReplicaAdoptsGcState);
    let (transfer, sealed) = miss_gc_round(&node).await;
    node.gc().import_gc_state(partition, transfer).await.unwrap();
    assert!(!node.gc().missed_sealed_epoch(partition, sealed), "the injected bug hides the rollback");
    assert!(node.object("k").await.is_some(), "the deleted value is readable");

    let node = start_with_bug(&disk(), Bug::ResetKeepsRecoveryProgress);
    let (transfer, _) = miss_gc_round(&node).await;
    node.gc().flag_rollback(partition).await.unwrap();
    let resync_token = node.replica.health().resync_token(partition).unwrap();
    node.gc().reset_partition(partition, transfer, Epoch::FIRST, Arc::new(|_| true)).await.unwrap();
    assert!(
        node.replica.recovery().mark_synced(partition, resync_token).await.unwrap(),
        "the injected bug counts deleted data as resynced"
    );

    let node = start_with_bug(&disk(), Bug::SealWithoutVerifying);
    node.put("k", "v").await;
    node.delete("k").await;
    let round = node.mark_key("k").await;
    node.replica.quarantine_key(place("k")).await;
    assert_eq!(node.gc().seal(partition, round.id()).await, Ok(Ok(())), "the injected bug seals a quarantined key");
}

/// GC state survives a power loss, so the replica's epochs remain valid.
#[tokio::test]
async fn unsynced_replica_exports_gc_state_unless_rolled_back() {
    let node = start_replica(&disk());
    let partition = place("k").partition;
    node.gc().follow_layout(4, [partition].into());
    let object = start_replica(&disk()).put("k", "v").await.object;
    node.replica.health().mark_unsynced(&**node.replica.storage(), &[partition], Batch::new()).unwrap();
    assert_eq!(node.gc().epoch(partition), Epoch::of_layout(4));
    assert!(node.gc().export_gc_state(partition).is_some());
    node.gc().flag_rollback(partition).await.unwrap();
    assert_eq!(node.gc().epoch(partition), Epoch::FIRST, "a rollback lowers the read epoch");
    assert_eq!(node.gc().export_gc_state(partition), None);
    // Data from another rolled-back replica is accepted only by a resync, which has queried all sealed epochs.
    let older = Epoch(3 << 32);
    assert!(matches!(node.receive("k", &object, older).await, Err(ReplicaError::TooOld(_))));
    assert_eq!(node.receive_as(MergeCause::Anew, "k", &object, older).await, Ok(true));
    node.gc().begin_ownership(partition, 4).await.unwrap();
    node.gc().refuse_before(partition, Epoch(3 << 32 | 7)).await.unwrap();
    for cause in [MergeCause::Repair, MergeCause::Anew, MergeCause::Mend] {
        let refused = node.receive_as(cause, "k", &object, older).await;
        assert!(matches!(refused, Err(ReplicaError::TooOld(_))), "data from before a sealed epoch is rejected");
    }
}

#[tokio::test]
async fn seal_waits_for_recovery_of_data_lost_since_mark() {
    let node = start_replica(&disk());
    let partition = place("k").partition;
    node.put("k", "v").await;
    node.delete("k").await;
    let round = node.mark_key("k").await;
    node.replica.quarantine_key(place("k")).await;
    assert_eq!(node.gc().seal(partition, round.id()).await, Err(ReplicaError::Damaged));
    let nothing = node.round(&[], 2, Vec::new());
    node.mark_round("k", &nothing).await.unwrap();
    assert_eq!(node.gc().seal(partition, nothing.id()).await, Ok(Ok(())), "this round lists no quarantined key");
    node.gc().flag_rollback(partition).await.unwrap();
    assert_eq!(node.gc().seal(partition, round.id()).await, Err(ReplicaError::Syncing));
    assert_eq!(node.gc().seal(partition, nothing.id()).await, Ok(Ok(())), "it is sealed already");
}

/// Learning a newer layout does not make rolled-back data current.
#[tokio::test]
async fn rollback_detection_uses_ownership_start_not_newest_layout() {
    let disk = disk();
    let node = start_replica(&disk);
    let partition = place("k").partition;
    let sealed = Epoch(LAYOUT << 32 | 1);
    node.gc().follow_layout(LAYOUT + 1, BTreeSet::new());
    assert_eq!(node.gc().epoch(partition), Epoch::of_layout(LAYOUT + 1));
    assert!(node.gc().missed_sealed_epoch(partition, sealed));
    assert_eq!(node.gc().unowned_epoch(partition), Epoch::FIRST, "current owners must reject this data");
    node.gc().flag_rollback(partition).await.unwrap();
    assert_eq!(node.gc().epoch(partition), Epoch::FIRST);
    assert_eq!(node.gc().export_gc_state(partition), None, "a rolled-back replica is not a transfer source");
    node.gc().begin_ownership(partition, LAYOUT + 1).await.unwrap();
    assert!(!node.gc().missed_sealed_epoch(partition, sealed), "ownership began after the seal");
    let other = PartitionId((partition.0 + 1) % 8);
    assert!(node.gc().missed_sealed_epoch(other, sealed));
    let since = node.gc().set_first_layout(LAYOUT + 1);
    node.replica.persist_meta(vec![since]).await.unwrap();
    assert!(!node.gc().missed_sealed_epoch(other, sealed), "nothing here is older than that layout");
    disk.crash(&Entropy::seeded(5));
    let node = start_replica(&disk);
    assert!(
        !node.gc().missed_sealed_epoch(partition, sealed) && !node.gc().missed_sealed_epoch(other, sealed),
        "the start of ownership is durable"
    );
    assert!(node.gc().missed_sealed_epoch(partition, Epoch((LAYOUT + 1) << 32 | 1)));
}

#[tokio::test]
async fn replica_marks_missing_key_only_if_it_does_not_own_the_bucket() {
    let owner = start_replica(&disk());
    let other = start_replica(&disk());
    let partition = place("k").partition;
    owner.put("k", "v").await;
    owner.delete("k").await;
    let round = owner.round(&["k"], 1, Vec::new());
    let marks = |owns: bool| other.gc().mark(partition, round.clone(), Some(LAYOUT), Arc::new(move |_| owns));
    assert_eq!(marks(true).await.unwrap(), Err(GcMarkError::Differs(vec![place("k").stored])));
    assert_eq!(marks(false).await.unwrap(), Ok(()));
}

#[tokio::test]
async fn gc_scan_finds_tombstones_and_applies_grace_period() {
    let node = start_replica(&disk());
    for key in ["a", "b", "c"] {
        node.put(key, "v").await;
    }
    node.delete("b").await;
    let partition = place("b").partition;
    let entry = |key: &str| node.replica.storage().get(Keyspace::Index, &place(key).stored).unwrap().unwrap();
    assert_eq!([entry("a")[17] >> 7, entry("b")[17] >> 7], [0, 1], "earlier releases need the GC flag");
    let found = |before| node.gc().deletions(partition, Bytes::new(), before, Some(4), Arc::new(|_| true));
    let all = found(Wall(u64::MAX)).await.unwrap();
    assert_eq!(all.ripe.iter().map(|listed| &listed.stored).collect::<Vec<_>>(), [&place("b").stored]);
    let others = node.gc().deletions(partition, Bytes::new(), Wall(u64::MAX), Some(4), Arc::new(|_| false));
    assert_eq!(
        others.await.unwrap(),
        GcCandidates { others: true, ..GcCandidates::default() },
        "unselected buckets are skipped"
    );
    assert_eq!(found(Wall(0)).await.unwrap(), GcCandidates { young: 1, ..GcCandidates::default() });
    assert!(node.gc().may_hold_deletions(partition));
    node.gc().begin_gc_scan(partition);
    assert!(!node.gc().may_hold_deletions(partition));
    node.put("b", "w").await;
    assert!(!node.gc().may_hold_deletions(partition), "a live value is not a GC candidate");
    node.delete("b").await;
    assert!(node.gc().may_hold_deletions(partition));
}
