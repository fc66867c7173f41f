//! The entry points for applications that embed a node.

use super::Node;
use crate::kv::admin::{BucketAdmin, BucketDetails};
use crate::kv::defaults::{CONFIGURE_TIMEOUT, parse_spec, replace_any};
use crate::kv::ensure::ensure;
use crate::kv::{BucketDefaults, BucketHandle, Error, HandleError};
use crate::protocol::types::Bucket;

impl Node {
    /// Returns a handle to a bucket. Buckets need no creation, so this only validates the name.
    pub fn open_bucket(&self, name: &str) -> Result<BucketHandle, HandleError> {
        BucketHandle::new(self.clone(), name)
    }

    pub(super) fn request_defaults(&self, bucket: &Bucket) -> Result<BucketDefaults, Error> {
        self.ensure_serving()?;
        let kind = self.newest_layout()?.settings(bucket).kind();
        let load_timeout = self.load_timeout(bucket).unwrap_or_default();
        let defaults = BucketDefaults::new(&self.rules_of(bucket), Some(kind), load_timeout);
        Ok(BucketDefaults { max_clock_drift: self.lock_clock_drift(bucket), ..defaults })
    }

    pub(super) async fn replace_settings(&self, bucket: Bucket, settings: serde_json::Value) -> Result<(), Error> {
        let (spec, precondition) = (parse_spec(settings)?, replace_any(&self.bucket(&bucket)?));
        self.set_bucket(bucket, spec, precondition, CONFIGURE_TIMEOUT).await.map(drop)
    }

    pub(super) async fn ensure_settings(&self, bucket: &Bucket, named: &serde_json::Value) -> Result<(), Error> {
        let read = || async { Ok(BucketDetails::new(self, self.bucket(bucket)?)) };
        let write = |settings, guard| async move {
            self.set_bucket(bucket.clone(), parse_spec(settings)?, guard, CONFIGURE_TIMEOUT).await.map(drop)
        };
        ensure(&self.inner.env, named, read, write).await
    }
}
