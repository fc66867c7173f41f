//! Validates the requests of `quorate backup`, and passes them to the parts of the node that serve them.

use crate::dynamo::repair::Required;
use crate::kv::Error;
use crate::kv::admin::backups::{PagesDocument, PagesOutcome};
use crate::kv::admin::{SnapshotBegun, SnapshotRequest};
use crate::kv::transaction::not_linearizable_error;
use crate::node::NodeServices;
use crate::node::buckets::locks;
use crate::protocol::ring::BucketKind;
use crate::protocol::types::{Bucket, Wall};

impl NodeServices {
    /// Starts a snapshot that leaves out the members that are down.
    pub(crate) fn begin_backup(&self, request: SnapshotRequest) -> Result<SnapshotBegun, Error> {
        self.snapshots.begin(request, Required::Majority)
    }

    /// Records that the backup whose snapshot started at `began` is complete.
    pub(crate) async fn record_backup(&self, began: Wall) {
        // A time in the future would silence the alert.
        self.state.backups.record_completion(began.min(self.state.env.clock.wall())).await;
    }

    /// Stores pages of a large collection from a backup.
    pub(crate) async fn restore_pages(&self, bucket: &Bucket, pages: &PagesDocument) -> Result<PagesOutcome, Error> {
        let node = &self.state;
        node.ensure_serving()?;
        if self.catalog.kind_of(bucket) != Some(BucketKind::Linearizable) {
            return Err(not_linearizable_error(bucket));
        }
        locks::check_available(node, bucket)?;

        Box::pin(node.collections.restore(&self.requests.atomic.locks, bucket, pages)).await
    }
}
