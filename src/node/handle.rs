//! The entry points for applications that embed a node.

use std::time::Duration;

use super::Node;
use crate::kv::admin::BucketAdmin;
use crate::kv::defaults::{CONFIGURE_TIMEOUT, parse_spec, replace_any};
use crate::kv::{BucketDefaults, BucketHandle, Error, HandleError};
use crate::types::Bucket;

/// Longest wait for the first heartbeats of the other members, some of which may be down.
const FIRST_CONTACT_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

impl Node {
    /// Returns a handle to a bucket. Buckets need no creation, so this only validates the name.
    pub fn open_bucket(&self, name: &str) -> Result<BucketHandle, HandleError> {
        BucketHandle::new(self.clone(), name)
    }

    /// Waits until the node has joined its cluster, then up to three seconds for contact with the other members. Fails
    /// if the node refuses to join.
    ///
    /// A new cluster waits for its seeds without a time limit; [`Node::join_state`] gives the reason for the wait.
    pub async fn wait_until_ready(&self) -> Result<(), Error> {
        self.wait_until_serving().await;
        self.ensure_serving()?;
        let clock = &self.inner.env.clock;
        let deadline = clock.now() + FIRST_CONTACT_TIMEOUT;
        while !self.sees_all_members() && clock.now() < deadline {
            clock.sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    fn sees_all_members(&self) -> bool {
        let (me, up) = (self.inner.replica.identity().store(), self.inner.peers.up());
        let is_ready = |store| store == me || up.can_coordinate_writes(store);
        self.inner
            .layout_manager
            .newest()
            .is_some_and(|layout| layout.members().iter().all(|member| is_ready(member.store)))
    }

    pub(super) fn request_defaults(&self, bucket: &Bucket) -> Result<BucketDefaults, Error> {
        self.ensure_serving()?;
        let kind = self.newest_layout()?.settings(bucket).kind();
        Ok(BucketDefaults::new(&self.rules_of(bucket), Some(kind), self.load_timeout(bucket).unwrap_or_default()))
    }

    pub(super) async fn replace_settings(&self, bucket: Bucket, settings: serde_json::Value) -> Result<(), Error> {
        let (spec, precondition) = (parse_spec(settings)?, replace_any(&self.bucket(&bucket)?));
        self.set_bucket(bucket, spec, precondition, CONFIGURE_TIMEOUT).await.map(drop)
    }
}
