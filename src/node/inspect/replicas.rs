//! Reads each owner's copy of an object, without a quorum, a merge or read repair.

use std::time::Duration;

use bytes::Bytes;

use super::Inspector;
use crate::dynamo::replica::Place;
use crate::kv::admin::{CopyState, ReplicaCopy, ReplicasView, SiblingPreview};
use crate::kv::wire::EnvelopeSibling;
use crate::kv::{Error, SiblingView, views};
use crate::platform::env::join::join_all;
use crate::platform::transport::RpcError;
use crate::platform::transport::messages::{CopyStatus, Read, Target};
use crate::protocol::causality::decode_object;
use crate::protocol::ring::{Layout, Member};
use crate::protocol::types::ObjectId;

const MAX_SIBLINGS: usize = 16;
const MAX_VALUE_BYTES: usize = 1024;

impl Inspector {
    /// Reads each owner's copy, waiting at most `timeout`.
    pub(crate) async fn replicas(&self, id: ObjectId, timeout: Duration) -> Result<ReplicasView, Error> {
        let layout = self.layout_manager.newest().ok_or_else(Error::not_in_cluster)?;
        if self.cache.bucket(&id.bucket).is_some() {
            let detail = format!("bucket {} is a cache, which stores no replicas", id.bucket);
            return Err(Error::bad_parameter(detail));
        }

        let partition = layout.partition_of(&id.bucket, &id.key);
        let settings = layout.settings(&id.bucket);
        let home = layout.region_of(self.replica.identity().store()).unwrap_or_default();
        let owners = layout.preference_list(home, partition, settings);
        let copies = owners.into_iter().map(|owner| self.copy_of(layout.member(owner), &layout, &id, timeout));
        Ok(ReplicasView { replicas: join_all(copies).await })
    }

    async fn copy_of(&self, owner: &Member, layout: &Layout, id: &ObjectId, timeout: Duration) -> ReplicaCopy {
        let record = self.env.timeout(timeout, self.fetch_record(owner, layout, id, timeout)).await;
        let object = record
            .unwrap_or(Err(CopyState::Unreachable))
            .and_then(|record| decode_object(record).map_err(|_| CopyState::Failed));
        let siblings =
            object.as_ref().map_or_else(|_| Vec::new(), |object| views(object, self.peers.clock().now().estimate()));

        ReplicaCopy {
            node: owner.name.clone(),
            region: owner.region.clone(),
            zone: owner.zone.clone(),
            state: match &object {
                Ok(_) if siblings.is_empty() => CopyState::Deleted,
                Ok(_) => CopyState::Value,
                Err(state) => *state,
            },
            version_vector: object
                .iter()
                .flat_map(|object| object.context().iter())
                .map(|dot| dot.to_string())
                .collect(),
            digest: object.ok().map(|object| object.digest().to_string()),
            sibling_count: siblings.len(),
            siblings: siblings.into_iter().take(MAX_SIBLINGS).map(preview).collect(),
        }
    }

    /// Fetches the record as recovery does, so that an owner that is still syncing also shows what it has.
    async fn fetch_record(
        &self,
        owner: &Member,
        layout: &Layout,
        id: &ObjectId,
        timeout: Duration,
    ) -> Result<Bytes, CopyState> {
        let generation = layout.settings(&id.bucket).generation;
        if owner.store == self.replica.identity().store() {
            let record = self.replica.read_for_recovery(Place::of(layout.grid(), id, generation)).await;
            return record.map_err(|_| CopyState::Failed)?.ok_or(CopyState::Missing);
        }

        if !self.peers.up().is_up(owner.store) {
            return Err(CopyState::Unreachable);
        }

        let target = Target { bucket: id.bucket.to_string(), generation, key: id.key.as_bytes().clone() };
        match self.peers.call(owner.store, &Read::for_recovery(target, None), timeout).await {
            Ok(copy) if copy.held() == CopyStatus::Nothing => Err(CopyState::Missing),
            Ok(copy) => copy.record.ok_or(CopyState::Failed),
            Err(RpcError::Refused(_)) => Err(CopyState::Failed),
            Err(_) => Err(CopyState::Unreachable),
        }
    }
}

fn preview(mut sibling: SiblingView) -> SiblingPreview {
    let size = sibling.value.as_ref().map_or(0, |value| value.bytes.len());
    if let Some(value) = &mut sibling.value {
        // Cut text at a character boundary, so that it remains text.
        let end =
            str::from_utf8(&value.bytes).map_or(MAX_VALUE_BYTES, |text| text.floor_char_boundary(MAX_VALUE_BYTES));
        value.bytes.truncate(end);
    }
    SiblingPreview { sibling: EnvelopeSibling::from(&sibling), size }
}
