//! The change feed: validates requests and converts the coordinator's results into client responses.

use super::Node;
use crate::kv::{ChangeOptions, ChangePage, Error};
use crate::types::Bucket;

impl Node {
    pub(super) async fn changes_with_metrics(
        &self,
        bucket: Bucket,
        options: ChangeOptions,
    ) -> Result<ChangePage, Error> {
        self.wait_while_paused().await;
        self.ensure_serving()?;
        options.check()?;
        Err(Error::changes_disabled(&bucket))
    }
}
