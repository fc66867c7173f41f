//! Answers a coordinator's request for keys from the local replica.

use std::time::Duration;

use bytes::Bytes;

use super::{MAX_REPLY_BYTES, MAX_REPLY_KEYS, page_digest};
use crate::dynamo::cluster::{LayoutSnapshot, WriteFences};
use crate::dynamo::coordinator::state::Coordinator;
use crate::dynamo::coordinator::validation::check_generation;
use crate::dynamo::peers::Caller;
use crate::dynamo::replica::{
    Listing, LocalIndexes, LocalListEntry, LocalListQuery, RangeQuery, ReplicaError, bucket_prefix,
};
use crate::platform::transport::messages::lists::{
    List, ListInRange, ListKeysReply, ListSavings, ListedKey, UnlistedPartition, WirePartitionEpochs,
};
use crate::platform::transport::messages::{CountedLayouts, RefusalCode, RefusalReply, Reply};
use crate::protocol::index::IndexId;
use crate::protocol::ring::validation::{LayoutRejection, LayoutRejectionReason, RequestLayouts};
use crate::protocol::types::{Bucket, ListRange, PartitionId, Wall};

/// The options of a listing that only `ListInRange` carries.
#[derive(Clone, Default)]
pub(super) struct ScanOptions {
    pub(super) range: ListRange,
    pub(super) savings: ListSavings,
    pub(super) index: Option<IndexId>,
}

impl Coordinator {
    pub(in crate::dynamo) async fn serve_list(self, caller: Caller, list: List) -> Result<ListKeysReply, RefusalReply> {
        self.list_for(&caller, &list, &ScanOptions::default()).await
    }

    pub(in crate::dynamo) async fn serve_range(self, caller: Caller, request: ListInRange) -> Reply {
        let ListInRange { list, range, read_layout, savings, index } = request;
        let caller = Caller { counted: CountedLayouts::One(read_layout), ..caller };
        let scan = ScanOptions { range: range.into(), savings, index: index.map(IndexId) };
        Reply::of::<List>(self.list_for(&caller, &list, &scan).await)
    }

    async fn list_for(&self, caller: &Caller, list: &List, scan: &ScanOptions) -> Result<ListKeysReply, RefusalReply> {
        let snapshot = self.accept_caller(caller).await?;
        self.inner.metrics.lists.served.inc();
        scan_local_keys(self, &snapshot, caller.layouts(), list, scan, caller.budget).await
    }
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
    let bucket = Bucket::or_hidden(&request.bucket).map_err(RefusalReply::malformed)?;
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
            return Err(RefusalReply::malformed(format!(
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
    let listing = listing?;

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
