//! The checks before a linearizable, counter, set or map bucket is created, or a change feed is enabled.

use std::time::Duration;

use super::Node;
use crate::kv::admin::BucketSpec;
use crate::kv::{Error, ErrorCode};
use crate::protocol::ring::Layout;
use crate::protocol::types::Bucket;

/// The first release that has these features, as major and minor version.
pub(super) const FIRST_RELEASE: (u64, u64) = (0, 3);
const RETRY_DELAY: Duration = Duration::from_millis(100);

impl Node {
    /// Checks that `bucket` may get the mode and change feed that `spec` asks for.
    pub(super) async fn check_special_mode(
        &self,
        bucket: &Bucket,
        spec: &BucketSpec,
        layout: &Layout,
        timeout: Duration,
    ) -> Result<(), Error> {
        let current = layout.settings(bucket);
        let Some(setting) = spec.newer_setting(current)? else { return Ok(()) };
        let mode = spec.kind(current)?.special_mode().filter(|_| !current.is_configured());
        if let Some((mode, cache)) = mode.zip(self.inner.cache.cache_of(bucket)) {
            let detail = format!("{bucket} cannot have mode={mode}, because it is the backing bucket of {cache}");
            return Err(Error::refused(ErrorCode::BadParameter, detail));
        }
        self.wait_for_support(&setting, FIRST_RELEASE, layout, timeout / 2).await
    }

    /// Waits until the release of every member is known, and checks it.
    pub(super) async fn wait_for_support(
        &self,
        setting: &str,
        first: (u64, u64),
        layout: &Layout,
        timeout: Duration,
    ) -> Result<(), Error> {
        let clock = &self.inner.env.clock;
        let deadline = clock.now() + timeout;
        loop {
            match self.check_members_support(setting, first, layout) {
                // A node that has just started has not heard from its peers yet.
                Err(error) if error.code == ErrorCode::QuorumUnavailable && clock.now() < deadline => {
                    clock.sleep(RETRY_DELAY).await;
                }
                result => return result,
            }
        }
    }

    /// Checks the release that each member last gossiped. An older node cannot decode a layout with such a bucket.
    pub(super) fn check_members_support(&self, setting: &str, first: (u64, u64), layout: &Layout) -> Result<(), Error> {
        let (gossip, me) = (self.gossip_state(), self.inner.replica.identity().store());
        for member in layout.members().iter().filter(|member| member.store != me) {
            let name = &member.name;
            let Some(release) = gossip.of(member.node).and_then(|metadata| metadata.software.as_deref()) else {
                let detail = format!("cannot check that {name} supports {setting}; retry when it is up");
                return Err(Error::refused(ErrorCode::QuorumUnavailable, detail));
            };
            let mut numbers = release.split('.').map(|number| number.parse().unwrap_or(0));
            if (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0)) < first {
                let detail = format!("{name} runs a release without {setting}; upgrade every member first");
                return Err(Error::refused(ErrorCode::LayoutRefused, detail));
            }
        }
        Ok(())
    }
}
