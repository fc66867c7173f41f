//! Validates the requests of `quorate backup`, and passes them to the parts of the node that serve them.

use bytes::Bytes;

use super::{Node, snapshots, transactions};
use crate::dynamo::repair::Required;
use crate::kv::Error;
use crate::kv::admin::backups::{BackupAdmin, PagesDocument, PagesOutcome, PartDocument};
use crate::kv::admin::{SnapshotBegun, SnapshotRequest};
use crate::kv::transaction::not_linearizable_error;
use crate::platform::env::BoxFuture;
use crate::protocol::ring::BucketKind;
use crate::protocol::types::{Bucket, Wall};

pub(super) struct BackupRequests(pub(super) Node);

impl BackupAdmin for BackupRequests {
    fn begin(&self, request: SnapshotRequest) -> Result<SnapshotBegun, Error> {
        snapshots::begin(&self.0, request, Required::Majority)
    }

    fn part<'a>(&'a self, id: &'a str, member: &'a str) -> BoxFuture<'a, Result<PartDocument, Error>> {
        Box::pin(self.0.inner.backups.part(id, member))
    }

    fn read<'a>(
        &'a self,
        file: (&'a str, &'a str, &'a str),
        offset: u64,
        length: u64,
    ) -> BoxFuture<'a, Result<Bytes, Error>> {
        Box::pin(self.0.inner.backups.read(file, offset, length))
    }

    fn record_completion(&self, began: Wall) -> BoxFuture<'_, ()> {
        // A time in the future would silence the alert.
        Box::pin(self.0.inner.backups.record_completion(began.min(self.0.inner.env.clock.wall())))
    }

    fn restore_pages(&self, bucket: Bucket, pages: PagesDocument) -> BoxFuture<'_, Result<PagesOutcome, Error>> {
        let node = &self.0;
        Box::pin(async move {
            node.ensure_serving()?;
            if node.kind_of(&bucket) != Some(BucketKind::Linearizable) {
                return Err(not_linearizable_error(&bucket));
            }
            transactions::check_available(node, &bucket)?;
            node.inner.collections.restore(node, &bucket, &pages).await
        })
    }
}
