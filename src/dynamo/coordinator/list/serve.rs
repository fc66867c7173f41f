//! Answers a coordinator's request for keys from the local replica.

use std::time::Duration;

use bytes::Bytes;

use super::{MAX_REPLY_BYTES, MAX_REPLY_KEYS, page_digest};
use crate::dynamo::cluster::{LayoutSnapshot, WriteFences};
use crate::dynamo::coordinator::state::Coordinator;
use crate::dynamo::coordinator::validation::{check_generation, malformed_refusal, refusal_reply};
use crate::dynamo::peers::Caller;
use crate::dynamo::replica::{
    Listing, LocalIndexes, LocalListEntry, LocalListQuery, RangeQuery, ReplicaError, bucket_prefix,
};
use crate::platform::transport::messages::lists::{
    List, ListInRange, ListKeysReply, ListSavings, ListedKey, UnlistedPartition, WirePartitionEpochs,
};
use crate::platform::transport::messages::{RefusalCode, RefusalReply, Reply, ReplyBody};
use crate::protocol::index::IndexId;
use crate::protocol::ring::validation::{LayoutRejection, LayoutRejectionReason, RequestLayouts};
use crate::protocol::types::{Bucket, ListRange, PartitionId, Wall};

/// The options of a listing that only `ListInRange` carries.
#[derive(Clone, Default)]
pub(in crate::dynamo) struct ScanOptions {
    pub(super) range: ListRange,
    pub(super) savings: ListSavings,
    pub(super) index: Option<IndexId>,
}

impl Coordinator {
    /// Registers the handler for listings with bounds or in reverse.
    pub(crate) fn serve_ranges(&self) {
        self.inner.peers.register(self.clone(), serve_range);
    }

    pub(in crate::dynamo) async fn serve_list(
        &self,
        snapshot: &LayoutSnapshot,
        named: RequestLayouts<'_>,
        request: &List,
        scan: &ScanOptions,
        budget: Duration,
    ) -> Reply {
        self.inner.metrics.lists.served.inc();
        match scan_local_keys(self, snapshot, named, request, scan, budget).await {
            Ok(listed) => Reply::new(ReplyBody::Listed(listed)),
            Err(refused) => refusal_reply(refused),
        }
    }
}

async fn serve_range(coordinator: Coordinator, caller: Caller, request: ListInRange) -> Reply {
    coordinator.inner.layout_manager.catch_up_with_sender(&caller.hello, caller.newest_layout).await;
    let snapshot = match coordinator.check_sender(&caller.hello) {
        Ok(snapshot) => snapshot,
        Err(refused) => return refusal_reply(refused),
    };
    let counted = [request.read_layout];
    let named = RequestLayouts { sender: caller.hello.store, newest: caller.newest_layout, counted: &counted };
    let scan = ScanOptions { range: request.range.into(), savings: request.savings, index: request.index.map(IndexId) };
    coordinator.serve_list(&snapshot, named, &request.list, &scan, caller.budget).await
}

/// Validates a list request and scans the local store. The error is the refusal to send.
pub(super) async fn scan_local_keys(
    coordinator: &Coordinator,
    snapshot: &LayoutSnapshot,
    named: RequestLayouts<'_>,
    request: &List,
    scan: &ScanOptions,
    budget: Duration,
) -> Result<ListKeysReply, RefusalReply> {
    let ScanOptions { ref range, savings, index } = *scan;

    let outdated = |rejection| coordinator.layout_refusal(rejection);
    let bucket = Bucket::or_hidden(&request.bucket).map_err(malformed_refusal)?;
    let layout = snapshot.newest();
    let grid = layout.grid();
    let settings = layout.settings(&bucket);
    let generation = settings.generation;
    check_generation(request.generation, generation)?;

    let mut partitions = Vec::with_capacity(request.partitions.len());
    let mut unlisted = Vec::new();
    let me = snapshot.agreed_layout(named).and_then(|layout| layout.member_by_store(snapshot.me));
    for &partition in &request.partitions {
        if partition >= grid.q() || partitions.last().is_some_and(|PartitionId(last)| *last >= partition) {
            return Err(malformed_refusal(format!(
                "partitions must be below {} and in ascending order, got {partition}",
                grid.q()
            )));
        }
        // This is the usual case of `validate_read`, without its lookups for each partition.
        if me.is_some_and(|me| layout.owns(me, PartitionId(partition), settings)) {
            partitions.push(PartitionId(partition));
            continue;
        }
        match snapshot.validate_read(named, PartitionId(partition), &bucket) {
            Ok(_) => partitions.push(PartitionId(partition)),
            Err(rejection) => unlisted.push(leave_out(partition, rejection).map_err(outdated)?),
        }
    }

    let kind = Some(settings.kind());
    let query = LocalListQuery {
        bucket,
        generation,
        prefix: request.prefix.clone(),
        after: request.after.clone(),
        now: Wall(request.now_ms),
        keys: request.keys.clamp(1, MAX_REPLY_KEYS) as usize,
        bytes: request.max_bytes.min(MAX_REPLY_BYTES) as usize,
        records: request.records,
        dead: request.dead,
    };
    let wanted = RangeQuery { query, range: range.clone(), savings, kind };

    // Leave time for the reply to reach the coordinator.
    let deadline = coordinator.now() + budget / 4 * 3;
    let passed = WriteFences(&coordinator.inner.layout_manager).pass(&wanted.bucket, layout, deadline).await;
    passed.map_err(|fenced| RefusalReply::new(RefusalCode::Layout, fenced.to_string()))?;

    let replica = &coordinator.inner.replica;
    let mut read: Vec<WirePartitionEpochs> = Vec::new();
    if wanted.dead {
        let under =
            |at: &PartitionId| WirePartitionEpochs { partition: at.0, epoch: replica.gc().epoch(*at).0, sealed: 0 };
        read.extend(partitions.iter().map(under));
    }

    let listing = match index {
        None => replica.list_range(&partitions, &wanted, deadline).await,
        Some(index) => Box::pin(LocalIndexes(replica).list(index, &partitions, &wanted, deadline)).await,
    };
    let listing = listing.map_err(|error| RefusalReply::new(error.refusal(), error.to_string()))?;

    // Check ownership again: data removed during the scan would be missing from the listing.
    let current = coordinator.inner.layout_manager.snapshot();
    let changed = current.as_deref().filter(|current| !std::ptr::eq(*current, snapshot));
    for &at in &partitions {
        if let Some(Err(rejection)) = changed.map(|changed| changed.validate_read(named, at, &wanted.bucket)) {
            unlisted.push(leave_out(at.0, rejection).map_err(outdated)?);
        } else if current.is_none() || !replica.gc().counts_toward_quorum(at) {
            unlisted.push(UnlistedPartition { partition: at.0, why: RefusalCode::Syncing.into() });
        }
    }

    for under in &mut read {
        let partition = PartitionId(under.partition);
        under.sealed = replica.gc().sealed_for(partition, &bucket_prefix(partition, &wanted.bucket)).0;
    }
    let mut listed = listed_message(listing, unlisted, savings);
    read.retain(|under| listed.unable.iter().all(|unlisted| unlisted.partition != under.partition));
    listed.read = read;
    Ok(listed)
}

/// Leaves a partition out, or fails if the request's layout is outdated. Only a refusal of the whole request makes the
/// coordinator fetch the newer layout and retry.
fn leave_out(partition: u32, rejection: LayoutRejection) -> Result<UnlistedPartition, LayoutRejection> {
    let code = match rejection.why {
        LayoutRejectionReason::NotOwner => RefusalCode::NotOwner,
        LayoutRejectionReason::Syncing => RefusalCode::Syncing,
        _ => return Err(rejection),
    };
    Ok(UnlistedPartition { partition, why: code.into() })
}

fn listed_message(listing: Listing, mut unable: Vec<UnlistedPartition>, savings: ListSavings) -> ListKeysReply {
    let Listing { keys, whole, unable: faults } = listing;
    let to_wire = |(partition, error): (PartitionId, ReplicaError)| UnlistedPartition {
        partition: partition.0,
        why: error.refusal().into(),
    };
    unable.extend(faults.into_iter().map(to_wire));
    let key = |(key, listed): (Bytes, LocalListEntry)| ListedKey {
        key,
        digest: Bytes::copy_from_slice(&listed.digest.0),
        siblings: listed.siblings,
        expired: listed.expired,
        record: listed.record,
    };
    let keys =
        if savings.page_digest { vec![page_digest::summarize(&keys)] } else { keys.into_iter().map(key).collect() };
    ListKeysReply { keys, whole, unable, read: Vec::new() }
}
