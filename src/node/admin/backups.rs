//! Validates the requests of `quorate backup`, and passes them to the parts of the node that serve them.

use std::sync::Arc;

use bytes::Bytes;

use crate::dynamo::repair::Required;
use crate::kv::Error;
use crate::kv::admin::archives::{ArchiveReport, ArchiveView};
use crate::kv::admin::backups::{BackupAdmin, PagesDocument, PagesOutcome, PartDocument};
use crate::kv::admin::{SnapshotBegun, SnapshotRequest};
use crate::kv::transaction::not_linearizable_error;
use crate::node::NodeServices;
use crate::node::buckets::locks;
use crate::platform::env::BoxFuture;
use crate::protocol::ring::BucketKind;
use crate::protocol::types::{Bucket, Wall};

pub(crate) struct BackupRequests(pub(crate) Arc<NodeServices>);

impl BackupAdmin for BackupRequests {
    fn begin(&self, request: SnapshotRequest) -> Result<SnapshotBegun, Error> {
        self.0.snapshots.begin(request, Required::Majority)
    }

    fn part<'a>(&'a self, id: &'a str, member: &'a str) -> BoxFuture<'a, Result<PartDocument, Error>> {
        Box::pin(self.0.state.backups.part(id, member))
    }

    fn read<'a>(
        &'a self,
        id: &'a str,
        member: &'a str,
        file: &'a str,
        offset: u64,
        length: u64,
    ) -> BoxFuture<'a, Result<Bytes, Error>> {
        Box::pin(self.0.state.backups.read(id, member, file, offset, length))
    }

    fn record_completion(&self, began: Wall) -> BoxFuture<'_, ()> {
        // A time in the future would silence the alert.
        Box::pin(self.0.state.backups.record_completion(began.min(self.0.state.env.clock.wall())))
    }

    fn report_archive(&self, bucket: Bucket, report: ArchiveReport) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move { self.0.state.archives.report(&bucket, report).await })
    }

    fn forget_archive(&self, bucket: Bucket) -> BoxFuture<'_, ()> {
        Box::pin(async move { self.0.state.archives.forget(&bucket).await })
    }

    fn archives(&self) -> Vec<ArchiveView> {
        self.0.state.archives.views()
    }

    fn record_restore(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(self.0.bucket_changes.record_restore())
    }

    fn restore_pages(&self, bucket: Bucket, pages: PagesDocument) -> BoxFuture<'_, Result<PagesOutcome, Error>> {
        let services = &self.0;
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
