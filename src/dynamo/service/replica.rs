//! Serves another coordinator's reads, writes and hints from the local replica.

use std::time::Duration;

use super::DataService;
use crate::dynamo::cluster::LayoutSnapshot;
use crate::dynamo::cluster::{FENCE_TIMEOUT, Fenced, WriteFences};
use crate::dynamo::coordinator::validation::{malformed, refusal_reply, replica_error_reply};
use crate::dynamo::replica::{DigestRead, MergeCause, MergeRequest, ValueHintRequest};
use crate::platform::env::rare_paths;
use crate::platform::transport::messages::RefusalCode;
use crate::platform::transport::messages::{
    CopyStatus, Read, ReadReply, Reply, ReplyBody, StoreHintRequest, Write, WriteAck,
};
use crate::protocol::causality::digest_of_record;
use crate::protocol::gc::Epoch;
use crate::protocol::ring::validation::RequestLayouts;
use crate::protocol::types::Bucket;
use crate::protocol::types::{Digest, StoreId};

impl DataService {
    pub(super) async fn serve_read(&self, snapshot: &LayoutSnapshot, named: RequestLayouts<'_>, read: Read) -> Reply {
        let is_for_recovery = read.is_for_recovery();
        let found = match self.coordinator.resolve_target(snapshot.newest(), read.target) {
            Ok(found) => found,
            Err(refused) => return refusal_reply(refused),
        };
        let partition = found.place.partition;
        if !is_for_recovery && let Err(fenced) = self.pass_fences(snapshot, &found.id.bucket).await {
            return Reply::refused(RefusalCode::Layout, fenced.to_string());
        }
        let key = found.place.stored.clone();

        // Order matters: take the epoch before reading the record, and the sealed epoch after.
        let epoch = self.node().replica.gc().epoch(partition).0;
        let mut expected = read.have.as_deref().and_then(Digest::from_slice);
        if expected.is_some() && self.node().env.buggify.at(rare_paths::IGNORE_MATCHING_DIGEST) {
            expected = None;
        }

        let loaded = if is_for_recovery && named.newest < snapshot.newest().version() {
            return self.coordinator.layout_refusal_reply(snapshot.view().reject_outdated());
        } else if is_for_recovery {
            // Recovery reads do not count towards a quorum, so any local copy is useful.
            self.node().replica.read_for_recovery(found.place).await.map(DigestRead::Loaded)
        } else {
            match (snapshot.validate_read(named, partition, &found.id.bucket), expected) {
                (Ok(_), Some(digest)) => self.node().replica.read_unless_digest(found.place, digest).await,
                (Ok(_), None) => self.node().replica.read(found.place).await.map(DigestRead::Loaded),
                (Err(refusal), _) => return self.coordinator.layout_refusal_reply(refusal),
            }
        };

        let (stored, record) = match loaded {
            Err(error) => return replica_error_reply(&error),
            Ok(DigestRead::Matches) => (CopyStatus::Same, None),
            Ok(DigestRead::Loaded(None)) => (CopyStatus::Nothing, None),
            Ok(DigestRead::Loaded(Some(record)))
                if expected.is_some_and(|digest| digest == digest_of_record(&record)) =>
            {
                (CopyStatus::Same, None)
            }
            Ok(DigestRead::Loaded(Some(record))) => (CopyStatus::Object, Some(record)),
        };

        // Recovery adopts the seal for the whole partition, so it must not get that of one bucket.
        let gc = self.node().replica.gc();
        let Epoch(sealed) = if is_for_recovery { gc.sealed(partition) } else { gc.sealed_for(partition, &key) };
        Reply::new(ReplyBody::Copy(ReadReply { held: stored.into(), record, epoch, sealed }))
    }

    pub(super) async fn serve_write(
        &self,
        snapshot: &LayoutSnapshot,
        named: RequestLayouts<'_>,
        write: Write,
    ) -> Reply {
        let found = match self.coordinator.resolve_target(snapshot.newest(), write.target) {
            Ok(found) => found,
            Err(refused) => return refusal_reply(refused),
        };
        let layouts = match snapshot.validate_write(named, found.place.partition, &found.id.bucket) {
            Ok(layouts) => layouts,
            Err(refusal) => return self.coordinator.layout_refusal_reply(refusal),
        };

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

        match merged {
            Ok(stored) => {
                let ack = WriteAck { flushed: stored.flushed, layouts }.with_unseen(stored.has_unseen && !write.repair);
                self.acknowledge(snapshot, &found.id.bucket, ack).await
            }
            Err(error) => replica_error_reply(&error),
        }
    }

    /// Stores a hint for an owner that the coordinator cannot reach.
    pub(super) async fn serve_store_hint(
        &self,
        snapshot: &LayoutSnapshot,
        named: RequestLayouts<'_>,
        keep: StoreHintRequest,
    ) -> Reply {
        let found = match self.coordinator.resolve_target(snapshot.newest(), keep.target) {
            Ok(found) => found,
            Err(refused) => return refusal_reply(refused),
        };
        let Some(owner) = StoreId::from_slice(&keep.owner) else { return malformed("a store ID must be 16 bytes") };
        let layouts = match snapshot.validate_hint(named, found.place.partition, &found.id.bucket, owner) {
            Ok(layouts) => layouts,
            Err(refusal) => return self.coordinator.layout_refusal_reply(refusal),
        };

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

        match self.node().replica.store_value_hint(request).await {
            Ok(flushed) => self.acknowledge(snapshot, &found.id.bucket, WriteAck { flushed, layouts }).await,
            Err(error) => replica_error_reply(&error),
        }
    }

    /// Returns the local hints for an object. The coordinator decides whether the reply counts in place of an owner.
    pub(super) async fn serve_read_hints(&self, snapshot: &LayoutSnapshot, read: Read) -> Reply {
        let found = match self.coordinator.resolve_target(snapshot.newest(), read.target) {
            Ok(found) => found,
            Err(refused) => return refusal_reply(refused),
        };

        let (stored, record, epoch) = match self.node().replica.read_value_hints(found.place, found.rules).await {
            Err(error) => return replica_error_reply(&error),
            Ok(None) => (CopyStatus::Nothing, None, u64::MAX),
            Ok(Some((record, epoch))) => (CopyStatus::Object, Some(record), epoch),
        };
        Reply::new(ReplyBody::Copy(ReadReply { held: stored.into(), record, epoch, sealed: 0 }))
    }

    /// Acknowledges a stored write or hint, once it has passed the bucket's write fences.
    async fn acknowledge(&self, snapshot: &LayoutSnapshot, bucket: &Bucket, ack: WriteAck) -> Reply {
        match self.pass_fences(snapshot, bucket).await {
            Ok(()) => Reply::new(ReplyBody::Written(ack)),
            Err(fenced) => Reply::refused(RefusalCode::Layout, fenced.to_string()),
        }
    }

    async fn pass_fences(&self, snapshot: &LayoutSnapshot, bucket: &Bucket) -> Result<(), Fenced> {
        let inner = self.node();
        let fences = WriteFences(&inner.layout_manager);
        // The usual write does not read the clock.
        if fences.is_fenced(bucket) {
            fences.wait(bucket, inner.env.clock.now() + FENCE_TIMEOUT).await?;
        }
        fences.check_routing(bucket, snapshot.newest())
    }
}
