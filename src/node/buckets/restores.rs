//! The layout change that keeps fencing tokens rising when a backup is restored into another cluster.

use std::time::Duration;

use super::changes::{BucketChanges, bucket_error};
use crate::dynamo::cluster::EarlierTwin;
use crate::kv::{Error, ErrorCode};
use crate::protocol::ring::{Layout, Release};

const TIMEOUT: Duration = Duration::from_secs(10);

impl BucketChanges {
    /// Records a restore at the members' present time, and waits until those that are up assign the higher versions.
    pub(crate) async fn record_restore(&self) -> Result<(), Error> {
        let node = &self.node;
        node.ensure_serving()?;
        if let Some(member) = node.gossiper.member_possibly_before(Release::RESTORE_TIMES, TIMEOUT / 2).await {
            let detail = format!("{member} runs a release before {}; upgrade it first", Release::RESTORE_TIMES);
            return Err(Error::refused(ErrorCode::LayoutRefused, detail));
        }

        // One clock that is far ahead would put this cluster's versions out of the reach of the next restore.
        let deadline = node.env.clock.now() + TIMEOUT;
        let Some(now) = node.peers.clock().settled(TIMEOUT / 2).await.known() else {
            let detail = "the other members have not confirmed this node's clock; check the clocks".to_owned();
            return Err(Error { detail, ..Error::unconfirmed_clock() });
        };

        let record = |newest: &Layout| newest.record_restore(now).map_err(|error| bucket_error(&error.into()));
        self.propose_bucket_change(deadline, EarlierTwin::Wins, None, record).await?;
        self.wait_for_layout_acks(deadline).await;
        Ok(())
    }
}
