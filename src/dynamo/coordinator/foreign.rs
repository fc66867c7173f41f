//! Merges an object that another cluster has written into this cluster's replicas.
//!
//! The two clusters have no actor in common, so their versions are concurrent, and the bucket's ordinary merge applies.

use std::time::Duration;

use bytes::Bytes;

use super::Coordinator;
use super::object_route::ObjectRoute;
use crate::dynamo::replica::{ReplicaError, StrandedKeys};
use crate::kv::Error;
use crate::platform::env::join::join_all;
use crate::platform::transport::RpcError;
use crate::platform::transport::messages::{Read, Write};
use crate::protocol::causality::{Object, RecordError, decode_object};
use crate::protocol::gc::Epoch;
use crate::protocol::ring::BucketKind;
use crate::protocol::types::{ObjectId, StoreId};

const RPC_TIMEOUT: Duration = Duration::from_secs(5);
/// No GC round of this cluster has covered a foreign version, so no seal applies to it.
const UNSEALED: Epoch = Epoch(u64::MAX);

/// The reason that a foreign object has not reached all its replicas. The merge can be repeated.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ForeignMergeError {
    /// Only the code is shown, because the message may name a key.
    #[error("the layout is not ready: {}", .0.code.as_str())]
    Layout(#[from] Error),
    #[error(transparent)]
    Record(#[from] RecordError),
    #[error(transparent)]
    Replica(#[from] ReplicaError),
    #[error(transparent)]
    Call(RpcError),
    #[error("a replica refused: {0}")]
    Refused(String),
}

impl From<RpcError> for ForeignMergeError {
    fn from(error: RpcError) -> Self {
        if let RpcError::Refused(refusal) = error { Self::Refused(refusal.detail) } else { Self::Call(error) }
    }
}

impl Coordinator {
    /// Merges the record of a bucket of this `kind` into all replicas. If that would lose or misread a value, this node keeps
    /// it as a stranded key instead.
    pub(crate) async fn merge_foreign(
        &self,
        id: &ObjectId,
        kind: BucketKind,
        record: Bytes,
    ) -> Result<(), ForeignMergeError> {
        // No layout change completes before the write has ended, so a later owner copies it.
        let _in_flight = self.inner.layout_manager.in_flight().take();
        let located = self.locate(id)?;
        let removed = located.snapshot.chain.removed_stores();
        let replicas: Vec<StoreId> = located.stores().filter(|store| !removed.contains(store)).collect();

        let object = decode_object(record.clone())?;
        let is_mergeable = located.kind() == kind
            && (kind != BucketKind::Linearizable || !self.has_rival(&located, &replicas, &object).await?);
        if !is_mergeable {
            // Gates, receipts and pages mean nothing to an operator, who could not even name their bucket.
            if id.bucket.parent().is_some() {
                return Ok(());
            }
            return Ok(StrandedKeys(&self.inner.replica).keep_foreign(id.clone(), &object).await?);
        }

        let writes: Vec<_> = replicas.iter().map(|store| self.merge_on(&located, *store, record.clone())).collect();
        join_all(writes).await.into_iter().collect()
    }

    /// Returns whether this cluster has its own state of a linearizable key, which a merge could replace. A state that shares
    /// an actor with `object` has come from another of its replicas.
    async fn has_rival(
        &self,
        located: &ObjectRoute,
        replicas: &[StoreId],
        object: &Object,
    ) -> Result<bool, ForeignMergeError> {
        let reads: Vec<_> = replicas.iter().map(|store| self.read_on(located, *store)).collect();
        let mut own = Object::new();
        for record in join_all(reads).await {
            if let Some(record) = record? {
                own.merge(&decode_object(record)?, &located.rules);
            }
        }
        let is_related = own.context().iter().any(|dot| object.context().get(dot.actor).is_some());
        Ok(own.proposal().is_some() && !is_related)
    }

    async fn read_on(&self, located: &ObjectRoute, store: StoreId) -> Result<Option<Bytes>, ForeignMergeError> {
        if store == self.inner.me {
            return Ok(self.inner.replica.read_for_recovery(located.place.clone()).await?);
        }
        Ok(self.inner.peers.call(store, &Read::for_recovery(located.target(), None), RPC_TIMEOUT).await?.record)
    }

    async fn merge_on(&self, located: &ObjectRoute, store: StoreId, record: Bytes) -> Result<(), ForeignMergeError> {
        if store == self.inner.me {
            self.inner.replica.merge(located.repair_request(record, UNSEALED)).await?;
            return Ok(());
        }
        let write = Write { target: located.target(), record, epoch: UNSEALED.0, flush: false, repair: true };
        self.call_replica(located, store, write, RPC_TIMEOUT).await?;
        Ok(())
    }
}
