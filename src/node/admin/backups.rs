//! Validates the requests of `quorate backup`, and passes them to the parts of the node that serve them.

use bytes::Bytes;

use crate::dynamo::repair::Required;
use crate::kv::Error;
use crate::kv::admin::backups::{BackupAdmin, PagesDocument, PagesOutcome, PartDocument};
use crate::kv::admin::{SnapshotBegun, SnapshotRequest};
use crate::kv::transaction::not_linearizable_error;
use crate::node::Node;
use crate::node::buckets::locks;
use crate::platform::env::BoxFuture;
use crate::protocol::ring::BucketKind;
use crate::protocol::types::{Bucket, Wall};

pub(crate) struct BackupRequests(pub(crate) Node);

impl BackupAdmin for BackupRequests {
    fn begin(&self, request: SnapshotRequest) -> Result<SnapshotBegun, Error> {
        self.0.inner.snapshots.begin(request, Required::Majority)
    }

    fn part<'a>(&'a self, id: &'a str, member: &'a str) -> BoxFuture<'a, Result<PartDocument, Error>> {
        Box::pin(self.0.inner.state.backups.part(id, member))
    }

    fn read<'a>(
        &'a self,
        file: (&'a str, &'a str, &'a str),
        offset: u64,
        length: u64,
    ) -> BoxFuture<'a, Result<Bytes, Error>> {
        Box::pin(self.0.inner.state.backups.read(file, offset, length))
    }

    fn record_completion(&self, began: Wall) -> BoxFuture<'_, ()> {
        // A time in the future would silence the alert.
        Box::pin(self.0.inner.state.backups.record_completion(began.min(self.0.inner.state.env.clock.wall())))
    }

    fn restore_pages(&self, bucket: Bucket, pages: PagesDocument) -> BoxFuture<'_, Result<PagesOutcome, Error>> {
        let services = &self.0.inner;
        let node = &services.state;
        Box::pin(async move {
            node.ensure_serving()?;
            if services.catalog.kind_of(&bucket) != Some(BucketKind::Linearizable) {
                return Err(not_linearizable_error(&bucket));
            }
            locks::check_available(node, &bucket)?;
            node.collections.restore(&services.requests.atomic.locks, &bucket, &pages).await
        })
    }
}
