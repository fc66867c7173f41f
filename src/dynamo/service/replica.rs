//! Serves another coordinator's reads, writes and hints from the local replica.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;

use super::DataService;
use crate::dynamo::cluster::{FENCE_TIMEOUT, Fenced, InFlightGuard, LayoutSnapshot, WriteFences};
use crate::dynamo::peers::Caller;
use crate::dynamo::replica::{DigestRead, MergeCause, MergeRequest, ValueHintRequest};
use crate::platform::env::rare_paths;
use crate::platform::transport::messages::rpc::ReadHints;
use crate::platform::transport::messages::{
    CopyStatus, MAX_WRITES_PER_REQUEST, Read, ReadReply, RefusalCode, RefusalReply, StoreHintRequest, Write, WriteAck,
    WriteBatchReply, WriteOutcome, Writes,
};
use crate::protocol::causality::digest_of_record;
use crate::protocol::gc::Epoch;
use crate::protocol::ring::validation::RequestLayouts;
use crate::protocol::types::{Bucket, Digest, StoreId};

impl DataService {
    pub(super) async fn serve_read(self, caller: Caller, read: Read) -> Result<ReadReply, RefusalReply> {
        let snapshot = self.coordinator.accept_caller(&caller).await?;
        let named = caller.layouts();
        let is_for_recovery = read.is_for_recovery();
        let found = self.coordinator.resolve_target(snapshot.newest(), read.target)?;
        let partition = found.place.partition;
        if !is_for_recovery {
            self.pass_fences(&snapshot, &found.id.bucket).await?;
        }
        let key = found.place.stored.clone();

        // Order matters: take the epoch before reading the record, and the sealed epoch after.
        let epoch = self.node().replica.gc().epoch(partition).0;
        let mut expected = read.have.as_deref().and_then(Digest::from_slice);
        if expected.is_some() && self.node().env.buggify.at(rare_paths::IGNORE_MATCHING_DIGEST) {
            expected = None;
        }

        let loaded = if is_for_recovery && named.newest < snapshot.newest().version() {
            return Err(self.coordinator.layout_refusal(snapshot.view().reject_outdated()));
        } else if is_for_recovery {
            // Recovery reads do not count towards a quorum, so any local copy is useful.
            self.node().replica.read_for_recovery(found.place).await.map(DigestRead::Loaded)
        } else {
            match (snapshot.validate_read(named, partition, &found.id.bucket), expected) {
                (Ok(_), Some(digest)) => self.node().replica.read_unless_digest(found.place, digest).await,
                (Ok(_), None) => self.node().replica.read(found.place).await.map(DigestRead::Loaded),
                (Err(refusal), _) => return Err(self.coordinator.layout_refusal(refusal)),
            }
        };

        let (stored, record) = match loaded? {
            DigestRead::Matches => (CopyStatus::Same, None),
            DigestRead::Loaded(None) => (CopyStatus::Nothing, None),
            DigestRead::Loaded(Some(record)) if expected.is_some_and(|digest| digest == digest_of_record(&record)) => {
                (CopyStatus::Same, None)
            }
            DigestRead::Loaded(Some(record)) => (CopyStatus::Object, Some(record)),
        };

        // Recovery adopts the seal for the whole partition, so it must not get that of one bucket.
        let gc = self.node().replica.gc();
        let Epoch(sealed) = if is_for_recovery { gc.sealed(partition) } else { gc.sealed_for(partition, &key) };
        Ok(ReadReply { held: stored.into(), record, epoch, sealed })
    }

    pub(super) async fn serve_write(self, caller: Caller, write: Write) -> Result<WriteAck, RefusalReply> {
        let (_guard, snapshot) = self.accept_writer(&caller).await?;
        self.merge_write(&snapshot, caller.layouts(), write).await
    }

    pub(super) async fn serve_writes(
        self,
        caller: Caller,
        Writes { writes }: Writes,
    ) -> Result<WriteBatchReply, RefusalReply> {
        let (_guard, snapshot) = self.accept_writer(&caller).await?;
        if writes.len() > MAX_WRITES_PER_REQUEST {
            let detail = format!("the request has {} writes; the limit is {MAX_WRITES_PER_REQUEST}", writes.len());
            return Err(RefusalReply::malformed(detail));
        }

        // Run concurrently so that the storage threads can batch them.
        let each = writes.into_iter().map(|write| self.merge_write(&snapshot, caller.layouts(), write));
        Ok(WriteBatchReply { each: join_all(each).await.into_iter().map(WriteOutcome::of).collect() })
    }

    /// Like `accept_caller`, but registers the request as in flight before it reads the layouts; see `InFlightOps`.
    async fn accept_writer(&self, caller: &Caller) -> Result<(InFlightGuard, Arc<LayoutSnapshot>), RefusalReply> {
        let manager = &self.node().layout_manager;
        manager.catch_up_with_sender(&caller.hello, caller.newest_layout).await;
        let guard = manager.in_flight().take();
        Ok((guard, self.coordinator.check_sender(&caller.hello)?))
    }

    async fn merge_write(
        &self,
        snapshot: &LayoutSnapshot,
        named: RequestLayouts<'_>,
        write: Write,
    ) -> Result<WriteAck, RefusalReply> {
        let found = self.coordinator.resolve_target(snapshot.newest(), write.target)?;
        let layouts = snapshot.validate_write(named, found.place.partition, &found.id.bucket);
        let layouts = layouts.map_err(|refusal| self.coordinator.layout_refusal(refusal))?;

        let request = MergeRequest {
            place: found.place,
            record: write.record,
            rules: found.rules,
            class: found.class,
            flush: write.flush,
            cause: if write.repair { MergeCause::Repair } else { MergeCause::Written },
            epoch: Epoch(write.epoch),
        };
        let merged = self.node().replica.merge_and_compare(request).await;

        let env = &self.node().env;
        if env.buggify.at(rare_paths::LATE_ACK) {
            env.clock.sleep(Duration::from_micros(env.entropy.below(2_000_000))).await;
        }

        let stored = merged?;
        self.pass_fences(snapshot, &found.id.bucket).await?;
        Ok(WriteAck { flushed: stored.flushed, layouts }.with_unseen(stored.has_unseen && !write.repair))
    }

    /// Stores a hint for an owner that the coordinator cannot reach.
    pub(super) async fn serve_store_hint(
        self,
        caller: Caller,
        keep: StoreHintRequest,
    ) -> Result<WriteAck, RefusalReply> {
        let (_guard, snapshot) = self.accept_writer(&caller).await?;
        let found = self.coordinator.resolve_target(snapshot.newest(), keep.target)?;
        let owner =
            StoreId::from_slice(&keep.owner).ok_or_else(|| RefusalReply::malformed("a store ID must be 16 bytes"))?;
        let layouts = snapshot.validate_hint(caller.layouts(), found.place.partition, &found.id.bucket, owner);
        let layouts = layouts.map_err(|refusal| self.coordinator.layout_refusal(refusal))?;

        let StoreHintRequest { record, epoch, sealed, flush, .. } = keep;
        let request = ValueHintRequest {
            place: found.place,
            owner,
            record,
            epoch,
            sealed: Epoch(sealed),
            rules: found.rules,
            flush,
            since: None,
        };

        let flushed = self.node().replica.store_value_hint(request).await?;
        self.pass_fences(&snapshot, &found.id.bucket).await?;
        Ok(WriteAck { flushed, layouts })
    }

    /// Returns the local hints for an object. The coordinator decides whether the reply counts in place of an owner.
    pub(super) async fn serve_read_hints(
        self,
        caller: Caller,
        ReadHints(read): ReadHints,
    ) -> Result<ReadReply, RefusalReply> {
        let snapshot = self.coordinator.accept_caller(&caller).await?;
        let found = self.coordinator.resolve_target(snapshot.newest(), read.target)?;

        let (stored, record, epoch) = match self.node().replica.read_value_hints(found.place, found.rules).await? {
            None => (CopyStatus::Nothing, None, u64::MAX),
            Some((record, epoch)) => (CopyStatus::Object, Some(record), epoch),
        };
        Ok(ReadReply { held: stored.into(), record, epoch, sealed: 0 })
    }

    /// Waits for the bucket's write fences. A stored write or hint is acknowledged only after this.
    async fn pass_fences(&self, snapshot: &LayoutSnapshot, bucket: &Bucket) -> Result<(), RefusalReply> {
        let inner = self.node();
        let refusal = |fenced: Fenced| RefusalReply::new(RefusalCode::Layout, fenced.to_string());
        let fences = WriteFences(&inner.layout_manager);
        // The usual write does not read the clock.
        if fences.is_fenced(bucket) {
            fences.wait(bucket, inner.env.clock.now() + FENCE_TIMEOUT).await.map_err(refusal)?;
        }
        fences.check_routing(bucket, snapshot.newest()).map_err(refusal)
    }
}
