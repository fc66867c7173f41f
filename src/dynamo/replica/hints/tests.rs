use super::*;
use crate::dynamo::replica::tests::{TestReplica, disk, place, start_replica, start_with_large_hint_limit};
use crate::dynamo::replica::{LocalWrite, VersionedWrite};
use crate::platform::env::Entropy;
use crate::platform::storage::memory::MemoryDisk;
use crate::protocol::causality::{self, MergeRules, Object, Payload, Supersedes, decode_object, encode_object};
use crate::protocol::gc::Epoch;
use crate::protocol::types::{ActorId, Stamp, Wall};

const A: StoreId = StoreId::from_bits(7);
const B: StoreId = StoreId::from_bits(u128::MAX);

impl TestReplica {
    async fn add_hint(&self, key: &str, revision: u8, targets: &[StoreId]) {
        self.replica.store_reference_hints(place(key), Digest([revision; 16]), targets.to_vec()).await.unwrap();
    }

    async fn remove_hint(&self, key: &str, revision: Digest, reason: HintEnd) {
        self.replica.remove_hint(A, place(key).stored, revision, reason).await.unwrap();
    }

    async fn all_hints(&self, target: StoreId) -> Vec<(Bytes, Hint)> {
        let mut all = Vec::new();
        let mut after = Bytes::new();
        loop {
            let page = self.replica.hints_of(target, after, 2).await.unwrap();
            all.extend(page.entries);
            match page.next {
                Some(next) => after = next,
                None => return all,
            }
        }
    }

    async fn assert_stats_match_disk(&self) {
        for target in [A, B] {
            let all = self.all_hints(target).await;
            let bytes = all.iter().map(|(stored, hint)| hint_size(stored, hint)).sum();
            let owed = all.iter().filter(|(_, hint)| hint.owed).count() as u64;
            let oldest = all.iter().map(|(_, hint)| Wall(hint.since.0 / 1000 * 1000)).min();
            let waiting = oldest.map(|oldest| TargetHintStats { keys: all.len() as u64, bytes, owed, oldest });
            assert_eq!(self.replica.hints().waiting(target), waiting);
        }
        let sum: u64 = self.replica.hints().targets().values().map(|waiting| waiting.bytes).sum();
        assert_eq!(self.replica.hints().total().1, sum);
    }
}

#[tokio::test]
async fn hints_for_a_key_merge_and_ack_removes_only_the_sent_revision() {
    let node = start_replica(&disk());
    let written = node.put("k", "v").await.digest;
    node.replica.store_reference_hints(place("k"), written, vec![A, B]).await.unwrap();
    let [(stored, first)] = &node.all_hints(A).await[..] else { panic!("one hint") };
    assert_eq!((stored, first.revision, first.owed), (&place("k").stored, written, false));
    // A new write arrives while the first hint is being delivered.
    node.add_hint("k", 2, &[A]).await;
    node.remove_hint("k", written, HintEnd::Replayed).await;
    let [(_, second)] = &node.all_hints(A).await[..] else { panic!("one hint") };
    assert_eq!(second.since, first.since);
    node.replica.store_reference_hints(place("k"), written, vec![A]).await.unwrap();
    node.remove_hint("k", written, HintEnd::Replayed).await;
    node.remove_hint("k", second.revision, HintEnd::Replayed).await;
    let [(_, third)] = &node.all_hints(A).await[..] else {
        panic!("the hint must remain: neither acknowledgement matches its revision")
    };
    node.assert_stats_match_disk().await;
    node.remove_hint("k", third.revision, HintEnd::Replayed).await;
    assert_eq!(node.all_hints(A).await, []);
    assert_eq!(node.all_hints(B).await.len(), 1, "the other target's hint remains");
    node.assert_stats_match_disk().await;
    let hints = &node.replica.inner.metrics.hints;
    assert_eq!((hints.left.get(), hints.replayed.get(), hints.all_dropped()), (4, 1, 0));
}

#[tokio::test]
async fn hint_operations_in_one_batch_apply_in_order() {
    let node = start_replica(&disk());
    let revision = Digest([1; 16]);
    let (left, ended, again) = tokio::join!(
        node.replica.store_reference_hints(place("k"), revision, vec![A]),
        node.replica.remove_hint(A, place("k").stored, revision, HintEnd::Replayed),
        node.replica.store_reference_hints(place("k"), revision, vec![A]),
    );
    left.and(ended).and(again).unwrap();
    assert_eq!(node.all_hints(A).await.len(), 1);
    node.assert_stats_match_disk().await;
}

#[tokio::test]
async fn hint_over_the_limit_is_dropped_and_partition_is_durably_marked() {
    let disk = disk();
    let node = start_replica(&disk);
    // Each hint takes 59 bytes, and the limit is 300.
    for key in ["k0", "k1", "k2", "k3", "k4", "k5"] {
        node.add_hint(key, 1, &[A]).await;
    }
    node.add_hint("k0", 2, &[A]).await;
    assert_eq!(node.all_hints(A).await.len(), 5, "an existing hint is still updated at the limit");
    let partition = place("k5").partition;
    assert_eq!(node.replica.hints().marked(), [(partition, 1)].into());
    node.add_hint("k5", 1, &[A]).await;
    node.assert_stats_match_disk().await;
    node.replica.clear_mark_if_unchanged(partition, 1).await.unwrap();
    assert_eq!(node.replica.hints().marked(), [(partition, 2)].into(), "something was dropped since");
    assert_eq!(node.replica.inner.metrics.hints.dropped(HintDropReason::Full).get(), 2);
    node.put("k", "flushes").await;
    disk.crash(&Entropy::seeded(1));
    let node = start_replica(&disk);
    assert_eq!(node.replica.hints().marked(), [(partition, 0)].into());
    assert_eq!(node.all_hints(A).await.len(), 5);
    node.assert_stats_match_disk().await;
    node.replica.clear_mark_if_unchanged(partition, 0).await.unwrap();
    disk.kill();
    assert_eq!(start_replica(&disk).replica.hints().marked(), [].into());
}

#[tokio::test]
async fn dropped_hint_marks_partition_unless_purged_and_quorum_hint_never_expires() {
    let disk = disk();
    let node = start_replica(&disk);
    for (key, reason) in
        [("old", HintDropReason::TooOld), ("gone", HintDropReason::Gone), ("purged", HintDropReason::Purged)]
    {
        node.add_hint(key, 1, &[A]).await;
        node.remove_hint(key, Digest([1; 16]), HintEnd::Dropped(reason)).await;
        assert_eq!(node.replica.inner.metrics.hints.dropped(reason).get(), 1);
    }
    let marked: Vec<PartitionId> = node.replica.hints().marked().into_keys().collect();
    let mut expected = vec![place("old").partition, place("gone").partition];
    expected.sort_unstable();
    expected.dedup();
    assert_eq!(marked, expected);
    assert!(!expected.contains(&place("purged").partition), "the test needs a key in a different partition");
    let owed = Hint { owed: true, revision: Digest([1; 16]), since: Wall(5000), kept: None, refers: true };
    let mut batch = Batch::new();
    batch.put(Keyspace::Hints, hint_key(A, &place("owed").stored), owed.encode());
    batch.put(Keyspace::Hints, hint_key(A, &place("newer").stored), vec![2, 1, 0]);
    node.replica.storage().commit(batch, Durability::Os).unwrap();
    disk.kill();
    let node = start_replica(&disk);
    node.assert_stats_match_disk().await;
    node.remove_hint("owed", owed.revision, HintEnd::Dropped(HintDropReason::TooOld)).await;
    assert_eq!(node.all_hints(A).await, [(place("owed").stored, owed.clone())]);
    assert_eq!(
        (
            node.replica.hints().count_created_until(A, Wall(4999)),
            node.replica.hints().count_created_until(A, Wall(5000))
        ),
        (0, 1)
    );
    node.remove_hint("owed", owed.revision, HintEnd::Replayed).await;
    assert_eq!(node.all_hints(A).await, []);
    let newer = node.replica.storage().get(Keyspace::Hints, &hint_key(A, &place("newer").stored)).unwrap();
    assert_eq!(newer.as_deref(), Some(&[2, 1, 0][..]), "a hint in a newer format is preserved");
}

#[tokio::test]
async fn reference_hint_forces_no_flush_and_never_precedes_its_object() {
    let disk = disk();
    let node = start_replica(&disk);
    let settled = disk.unsynced();
    node.add_hint("k", 1, &[A]).await;
    assert_eq!(disk.unsynced(), settled + 1, "it waits for the next flush");
    let written = node.put("k", "v").await;
    assert_eq!(disk.unsynced(), 0);
    let mut minting = node.replica.queue_write(node.request("k", "w")).unwrap();
    let left = node.replica.store_reference_hints(place("k"), written.digest, vec![B]);
    let (_, left) = tokio::join!(minting.versioned(), left);
    left.unwrap();
    disk.crash(&Entropy::seeded(3));
    let node = start_replica(&disk);
    let siblings = node.object("k").await.unwrap().siblings().len();
    assert!(node.all_hints(B).await.is_empty() || siblings == 2, "the hint survived without its object");
    assert_eq!(node.all_hints(A).await.len(), 1);
}

impl TestReplica {
    fn hint_request(&self, key: &str, owner: StoreId, record: &Bytes) -> ValueHintRequest {
        let rules = MergeRules::default();
        let sealed = Epoch::FIRST;
        let since = None;
        ValueHintRequest {
            place: place(key),
            owner,
            record: record.clone(),
            epoch: 4,
            sealed,
            rules,
            flush: false,
            since,
        }
    }

    async fn keep(&self, key: &str, owner: StoreId, record: Bytes) -> Result<bool, ReplicaError> {
        self.replica.store_value_hint(self.hint_request(key, owner, &record)).await
    }

    /// Coordinates a write as a fallback for `A`.
    async fn put_as_fallback(&self, key: &str, value: &str) -> VersionedWrite {
        let request = LocalWrite { fallback_for: Some(A), ..self.request(key, value) };
        let (coordinated, durable) = self.mint(request).await.unwrap();
        assert_eq!(durable, Ok(true));
        coordinated
    }

    async fn hinted_object(&self, key: &str) -> Option<Object> {
        let record = self.replica.read_value_hints(place(key), MergeRules::default()).await.unwrap();
        record.map(|(record, _)| decode_object(record).unwrap())
    }
}

/// Builds a record with one value of `bytes` bytes, written by `actor`.
fn record(actor: u64, bytes: usize) -> Bytes {
    let payload = Payload { value: Some(vec![7; bytes].into()), ..Payload::default() };
    let write = causality::Write { payload, supersedes: Supersedes::Tombstones, request: None };
    let rules = MergeRules::default();
    encode_object(&causality::write(&Object::new(), write, ActorId(actor), Stamp(1), Stamp(0), &rules).object)
}

#[tokio::test]
async fn value_hints_merge_and_survive_stale_acks_and_crashes() {
    let disk = disk();
    let node = start_with_large_hint_limit(&disk);
    assert_eq!(node.keep("k", A, record(1, 3)).await, Ok(true), "as durable as any write");
    assert_eq!(disk.unsynced(), 0);
    let [(_, first)] = &node.all_hints(A).await[..] else { panic!("one hint") };
    assert!(first.owed && first.kept.as_ref().is_some_and(|kept| kept.record == record(1, 3) && kept.epoch == 4));
    // A new write arrives while the first hint is being delivered.
    node.replica
        .store_value_hint(ValueHintRequest { epoch: 2, ..node.hint_request("k", A, &record(2, 3)) })
        .await
        .unwrap();
    node.remove_hint("k", first.revision, HintEnd::Replayed).await;
    let [(_, second)] = &node.all_hints(A).await[..] else { panic!("one hint") };
    assert_eq!((second.kept.as_ref().unwrap().epoch, second.since), (2, first.since));
    assert_eq!(node.hinted_object("k").await.unwrap().siblings().len(), 2);
    node.keep("k", A, record(1, 3)).await.unwrap();
    assert_eq!(node.all_hints(A).await, [(place("k").stored, second.clone())], "a duplicate changes nothing");
    node.keep("k", B, record(3, 3)).await.unwrap();
    assert_eq!(node.hinted_object("k").await.unwrap().siblings().len(), 3, "hints for all targets are merged");
    assert_eq!(
        (node.hinted_object("other").await, node.object("k").await),
        (None, None),
        "hints are separate from owned data"
    );
    node.assert_stats_match_disk().await;
    assert_eq!(node.replica.hints().quorum_counted(), 2);
    node.remove_hint("k", second.revision, HintEnd::Dropped(HintDropReason::TooOld)).await;
    node.add_hint("k", 9, &[A]).await;
    let [(_, third)] = &node.all_hints(A).await[..] else { panic!("one hint") };
    assert!(third.owed && third.kept == second.kept && third.revision != second.revision);
    assert!(third.refers && !second.refers, "the hint carries both a value and a reference");
    disk.crash(&Entropy::seeded(5));
    let node = start_with_large_hint_limit(&disk);
    node.assert_stats_match_disk().await;
    assert_eq!(node.hinted_object("k").await.unwrap().siblings().len(), 3);
    let [(_, left)] = &node.all_hints(A).await[..] else { panic!("one hint") };
    node.remove_hint("k", left.revision, HintEnd::Dropped(HintDropReason::Purged)).await;
    assert_eq!(node.all_hints(A).await, [], "hints are dropped with their bucket");
    node.assert_stats_match_disk().await;
}

#[tokio::test]
async fn value_hint_over_the_limit_is_rejected_and_existing_hints_stay() {
    let node = start_replica(&disk());
    // The limit is 300 bytes.
    assert_eq!(node.keep("k", A, record(1, 10)).await, Ok(true));
    assert_eq!(node.keep("other", A, record(1, 300)).await, Err(ReplicaError::HintsFull));
    assert_eq!(node.keep("k", A, record(2, 300)).await, Err(ReplicaError::HintsFull));
    let request = LocalWrite { fallback_for: Some(A), ..node.request("k", &"v".repeat(300)) };
    assert_eq!(node.replica.queue_write(request).unwrap().versioned().await.unwrap_err(), ReplicaError::HintsFull);
    assert_eq!(node.hinted_object("k").await.unwrap().siblings().len(), 1);
    node.assert_stats_match_disk().await;
    let metrics = &node.replica.inner.metrics.hints;
    assert_eq!((metrics.refused.get(), metrics.kept.get(), metrics.all_dropped()), (3, 1, 0));
    assert!(node.replica.hints().marked().is_empty());
    let total = node.replica.hints().total().1;
    assert!(total < 200 && !node.replica.hints().is_full(), "the largest object, of 100 bytes, fits beside {total}");
    assert_eq!(node.keep("k", A, record(2, 90)).await, Ok(true));
    let total = node.replica.hints().total().1;
    assert!((201..300).contains(&total) && node.replica.hints().is_full(), "it does not fit beside {total}");
    let damaged = node.replica.store_value_hint(node.hint_request("k", A, &Bytes::from_static(b"x"))).await;
    assert!(matches!(damaged, Err(ReplicaError::Malformed(_))));
}

/// I-MINT: a hint record has one actor, which changes after a handoff or restart.
#[tokio::test]
async fn fallback_actor_is_unique_to_hint_record_and_process_run() {
    let disk = disk();
    let node = start_with_large_hint_limit(&disk);
    let first = node.put_as_fallback("k", "one").await;
    let again = node.put_as_fallback("k", "two").await;
    assert_eq!(first.dot.actor, again.dot.actor);
    assert!(
        again.object.context().covers(first.dot) && again.object.siblings().len() == 2,
        "the write builds on the existing hint"
    );
    let owned = node.put("k", "mine").await;
    assert_ne!(owned.dot.actor, first.dot.actor, "the hint's actor differs from the partition's");
    assert_ne!(node.put_as_fallback("other", "one").await.dot.actor, first.dot.actor);
    let all = node.all_hints(A).await;
    let (_, kept) = all.iter().find(|(stored, _)| *stored == place("k").stored).unwrap();
    node.remove_hint("k", kept.revision, HintEnd::Replayed).await;
    let rewritten = node.put_as_fallback("k", "three").await;
    assert_ne!(rewritten.dot.actor, first.dot.actor, "the actor changes after handoff");
    disk.kill();
    let node = start_with_large_hint_limit(&disk);
    assert_ne!(
        node.put_as_fallback("k", "four").await.dot.actor,
        rewritten.dot.actor,
        "the actor changes after a restart"
    );
    // The second write in a batch sees the first.
    let [one, other] = ["five", "six"].map(|value| {
        node.replica.queue_write(LocalWrite { fallback_for: Some(A), ..node.request("b", value) }).unwrap()
    });
    let mut one = one;
    let mut other = other;
    let one = one.versioned().await.unwrap();
    let other = other.versioned().await.unwrap();
    assert_eq!(one.dot.actor, other.dot.actor);
    assert!(other.object.context().covers(one.dot));
}

/// Stores hints for `A` in two partitions, one for `B`, and one in a newer format. Returns the key for the test to
/// corrupt, a good key and the newer-format key.
async fn with_unreadable(disk: &MemoryDisk) -> (TestReplica, [String; 3]) {
    let node = start_with_large_hint_limit(disk);
    let mut keys: Vec<String> = (0..20).map(|at| format!("k{at}")).collect();
    keys.sort_by_key(|key| place(key).stored);
    let bad = keys[0].clone();
    let good = keys[19].clone();
    let newer = keys.into_iter().find(|key| place(key).partition == place(&good).partition && *key != good).unwrap();
    assert!(place(&bad).partition < place(&good).partition);
    for key in [&bad, &good] {
        node.keep(key, A, record(1, 3)).await.unwrap();
    }
    node.keep(&good, B, record(1, 3)).await.unwrap();
    let mut batch = Batch::new();
    batch.put(Keyspace::Hints, hint_key(A, &place(&newer).stored), vec![2, 1, 0]);
    node.replica.storage().commit(batch, Durability::Flush).unwrap();
    (node, [bad, good, newer])
}

#[tokio::test]
async fn unreadable_hint_is_never_overwritten() {
    let disk = disk();
    let (node, [bad, good, newer]) = with_unreadable(&disk).await;
    assert!(disk.damage(Keyspace::Hints, &hint_key(A, &place(&bad).stored)));
    let dropped = |node: &TestReplica| node.replica.inner.metrics.hints.dropped(HintDropReason::Unreadable).get();
    for key in [&bad, &newer] {
        let unreadable = Err(ReplicaError::HintUnreadable);
        assert_eq!(node.keep(key, A, record(2, 3)).await, unreadable);
        let request = LocalWrite { fallback_for: Some(A), ..node.request(key, "v") };
        assert_eq!(
            node.replica.queue_write(request).unwrap().versioned().await.unwrap_err(),
            ReplicaError::HintUnreadable
        );
        assert_eq!(
            node.replica.read_value_hints(place(key), MergeRules::default()).await,
            Err(ReplicaError::HintUnreadable)
        );
        let stored = place(key).stored;
        let reason = HintEnd::Dropped(HintDropReason::Purged);
        assert_eq!(
            node.replica.remove_hint(A, stored, Digest([0; 16]), reason).await,
            Err(ReplicaError::HintUnreadable)
        );
        let before = dropped(&node);
        node.add_hint(key, 1, &[A, B]).await;
        assert_eq!(dropped(&node), before + 1);
        assert!(
            node.replica.hints().marked().contains_key(&place(key).partition),
            "the partition is marked for anti-entropy"
        );
        assert!(
            node.all_hints(B).await.iter().any(|(stored, _)| *stored == place(key).stored),
            "the other target's hint is stored"
        );
    }
    let left = node.replica.storage().get(Keyspace::Hints, &hint_key(A, &place(&newer).stored)).unwrap();
    assert_eq!(left.as_deref(), Some(&[2, 1, 0][..]));
    assert!(node.replica.storage().get(Keyspace::Hints, &hint_key(A, &place(&bad).stored)).is_err(), "damaged still");
    assert!(node.replica.inner.metrics.hints.unreadable.get() >= 10);
    let page = node.replica.hints_of(A, Bytes::new(), 10).await.unwrap();
    assert_eq!((page.entries.len(), page.unreadable, page.next), (1, 2, None), "later hints are still returned");
    assert_eq!(page.entries[0].0, place(&good).stored);
}

#[tokio::test]
async fn unreadable_hints_at_startup_are_counted_and_do_not_hide_others() {
    let disk = disk();
    let (node, [bad, good, newer]) = with_unreadable(&disk).await;
    assert_eq!((node.replica.hints().quorum_counted(), node.replica.hints().unreadable()), (3, 0));
    drop(node);
    disk.kill();
    let node = start_with_large_hint_limit(&disk);
    assert_eq!(
        (node.replica.hints().quorum_counted(), node.replica.hints().unreadable()),
        (4, 1),
        "the newer-format hint is counted"
    );
    assert_eq!(node.replica.hints().marked().into_keys().collect::<Vec<_>>(), [place(&newer).partition]);
    assert_eq!(node.hinted_object("other").await, None, "other keys still report not found");
    drop(node);
    assert!(disk.damage(Keyspace::Hints, &hint_key(A, &place(&bad).stored)));
    disk.kill();
    let node = start_with_large_hint_limit(&disk);
    assert_eq!(
        (node.replica.hints().quorum_counted(), node.replica.hints().unreadable()),
        (4, 2),
        "the unreadable range counts as one hint"
    );
    assert_eq!(node.replica.hints().marked().len(), 8, "all partitions");
    let waiting: Vec<u64> = [A, B].iter().map(|target| node.replica.hints().waiting(*target).unwrap().owed).collect();
    assert_eq!(waiting, [1, 1], "hints after the unreadable range are found");
    assert!(node.hinted_object(&good).await.is_some());
    let other = node.replica.read_value_hints(place("other"), MergeRules::default()).await;
    assert_eq!(other, Err(ReplicaError::HintUnreadable), "an unreadable range rules out a not-found reply");
}

/// A sync point must wait for earlier writes even if their hints change target.
#[tokio::test]
async fn redirected_hint_keeps_its_creation_time() {
    let node = start_with_large_hint_limit(&disk());
    let long_ago = Wall(7_000);
    let stats = node.replica.hints();
    let written = node.put("k", "v").await.digest;
    node.replica.store_reference_hints(place("k"), written, vec![A]).await.unwrap();
    assert_eq!(stats.count_created_until(A, long_ago), 0);
    node.replica.store_reference_hints_since(place("k"), written, vec![A, B], Some(long_ago)).await.unwrap();
    assert_eq!((stats.count_created_until(A, long_ago), stats.count_created_until(B, long_ago)), (1, 1));
    let passed_on = |key: &str| ValueHintRequest { since: Some(long_ago), ..node.hint_request(key, A, &record(1, 3)) };
    node.replica.store_value_hint(passed_on("l")).await.unwrap();
    assert_eq!(stats.count_created_until(A, long_ago), 2);
    node.keep("m", A, record(1, 3)).await.unwrap();
    assert_eq!(stats.count_created_until(A, long_ago), 2);
    node.replica.store_value_hint(passed_on("m")).await.unwrap();
    assert_eq!(stats.count_created_until(A, long_ago), 3, "an identical existing hint is backdated too");
    node.assert_stats_match_disk().await;
}

#[tokio::test]
async fn dot_clashes_are_counted_within_and_between_hints() {
    let node = start_with_large_hint_limit(&disk());
    let clashes = || node.replica.inner.metrics.replica.dot_clashes.get();
    node.keep("k", A, record(1, 3)).await.unwrap();
    assert_eq!(clashes(), 0);
    node.keep("k", A, record(1, 4)).await.unwrap();
    assert_eq!(clashes(), 1, "in one record");
    node.keep("k", B, record(1, 5)).await.unwrap();
    assert_eq!(clashes(), 1);
    assert!(node.hinted_object("k").await.is_some());
    assert_eq!(clashes(), 2, "between two");
}

/// A fallback must not acknowledge data that the replica would reject.
#[tokio::test]
async fn gc_drain_waits_for_older_hints_and_rejects_new_ones_of_old_epochs() {
    let disk = disk();
    let node = start_with_large_hint_limit(&disk);
    let partition = place("k").partition;
    node.keep("k", A, record(1, 3)).await.unwrap();
    assert_eq!(node.replica.gc().drain(partition, Epoch(4)).await, Ok(true), "read under its epoch");
    assert_eq!(node.replica.gc().drain(partition, Epoch(5)).await, Ok(false));
    let older = node.keep("k", B, record(2, 3)).await;
    assert!(matches!(older, Err(ReplicaError::TooOld(_))), "{older:?}");
    let onto = node.keep("k", A, record(2, 3)).await;
    assert!(matches!(onto, Err(ReplicaError::TooOld(_))), "{onto:?}");
    let minted = node.put_as_fallback("k", "w").await;
    assert_eq!(minted.epoch, Epoch(4), "the write inherits the hint's epoch");
    assert_eq!(node.hinted_object("k").await.unwrap().siblings().len(), 2, "draining deletes nothing");
    disk.crash(&Entropy::seeded(5));
    let node = start_with_large_hint_limit(&disk);
    assert_eq!(node.replica.gc().drain(partition, Epoch(5)).await, Ok(false));
    let [(_, hint)] = &node.all_hints(A).await[..] else { panic!("one hint") };
    node.remove_hint("k", hint.revision, HintEnd::Replayed).await;
    assert_eq!(node.replica.gc().drain(partition, Epoch(5)).await, Ok(true), "it was handed off");
    assert_eq!(node.put_as_fallback("k", "x").await.epoch, Epoch(5), "a new hint uses the drained epoch");
    assert_eq!(node.replica.gc().drain(partition, Epoch(5)).await, Ok(true));
    let older = node.keep("k", A, record(2, 3)).await;
    assert!(matches!(older, Err(ReplicaError::TooOld(_))), "after a crash too: {older:?}");
}

/// A rollback loses the drained epoch. After relearning it, the node must not merge into hints that replicas would
/// reject.
#[tokio::test]
async fn rolled_back_node_is_no_fallback_until_it_learns_gc_epochs() {
    let disk = disk();
    let node = start_with_large_hint_limit(&disk);
    let partition = place("k").partition;
    node.keep("k", A, record(1, 3)).await.unwrap();
    node.replica.recovery().roll_back().await.unwrap();
    let mint = async |node: &TestReplica| {
        let request = LocalWrite { fallback_for: Some(A), ..node.request("l", "v") };
        node.mint(request).await.map(|(coordinated, _)| coordinated)
    };
    assert_eq!(node.keep("l", A, record(1, 3)).await, Err(ReplicaError::Syncing));
    disk.crash(&Entropy::seeded(5));
    let node = start_with_large_hint_limit(&disk);
    assert_eq!(node.keep("l", A, record(1, 3)).await, Err(ReplicaError::Syncing), "it is remembered");
    assert!(mint(&node).await.is_err());
    node.replica.gc().record_peer_epochs(partition, Epoch(5), Epoch(6)).await.unwrap();
    let resync_token = node.replica.health().resync_token(partition).unwrap();
    assert!(node.replica.recovery().mark_synced(partition, resync_token).await.unwrap());
    let onto = ValueHintRequest { epoch: 7, ..node.hint_request("k", A, &record(2, 3)) };
    let onto = node.replica.store_value_hint(onto).await;
    assert!(matches!(onto, Err(ReplicaError::TooOld(_))), "replicas would reject the existing hint: {onto:?}");
    let request = LocalWrite { fallback_for: Some(A), ..node.request("k", "w") };
    assert!(node.mint(request).await.is_err());
    let older = ValueHintRequest { epoch: 5, ..node.hint_request("k", B, &record(2, 3)) };
    assert!(
        matches!(node.replica.store_value_hint(older).await, Err(ReplicaError::TooOld(_))),
        "it may have been drained"
    );
    let newer = ValueHintRequest { epoch: 6, ..node.hint_request("k", B, &record(2, 3)) };
    assert!(node.replica.store_value_hint(newer).await.is_ok());
    assert_eq!(node.replica.gc().drain(partition, Epoch(6)).await, Ok(false), "the old hint blocks the next GC round");
}

#[tokio::test]
async fn fallback_persists_the_sealed_epoch_reported_by_the_sender() {
    let disk = disk();
    let node = start_with_large_hint_limit(&disk);
    let partition = place("k").partition;
    let request = ValueHintRequest { epoch: 9, sealed: Epoch(8), ..node.hint_request("k", A, &record(1, 3)) };
    node.replica.store_value_hint(request).await.unwrap();
    disk.crash(&Entropy::seeded(5));
    let node = start_with_large_hint_limit(&disk);
    assert_eq!(node.replica.gc().highest_known_sealed(partition), Epoch(8));
    let older = node.keep("k", B, record(2, 3)).await;
    assert!(matches!(older, Err(ReplicaError::TooOld(_))), "{older:?}");
    assert_eq!(node.replica.gc().sealed(partition), Epoch::FIRST, "it has sealed nothing itself");
}
