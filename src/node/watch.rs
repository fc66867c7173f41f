//! Implements [`WatchKv`] for an embedded node.

use std::time::Duration;

use super::Node;
use super::metering::{self, metered};
use crate::features::watch::KeyWait;
use crate::kv::admin::BucketAdmin as _;
use crate::kv::usage::{Effect, Request};
use crate::kv::{Error, FloorToken, Invalidations, ReadAnswer, ReadOptions, Until, WatchKv, check_wait};
use crate::platform::env::{BoxFuture, Env};
use crate::protocol::types::{Bucket, ObjectId};

impl WatchKv for Node {
    fn wait(
        &self,
        id: ObjectId,
        until: Until,
        wait: Duration,
        mut options: ReadOptions,
    ) -> BoxFuture<'_, Result<Option<ReadAnswer>, Error>> {
        let request = Request { wait, trace: options.trace, ..metering::on_key("wait", Effect::Read, &id) };
        metered(self, request, false, move |trace| {
            Box::pin(async move {
                options.trace = trace;
                check_wait(wait)?;
                self.ensure_serving()?;
                if self.is_linearizable(&id.bucket) {
                    // A read below a majority has no ETag to compare.
                    options.floor = Some(FloorToken::latest());
                }
                self.inner
                    .watches
                    .wait(self, || self.inner.peers.corrected_wall_time(), KeyWait { id, until, wait, options })
                    .await
            })
        })
    }

    fn invalidations(
        &self,
        bucket: Bucket,
        cursor: Option<String>,
        wait: Duration,
    ) -> BoxFuture<'_, Result<Invalidations, Error>> {
        Box::pin(async move {
            check_wait(wait)?;
            self.wait_while_paused().await;
            self.ensure_serving()?;
            let invalidations = self.inner.watches.invalidations(&bucket, cursor.as_deref(), wait).await?;
            self.ensure_serving().and(Ok(invalidations))
        })
    }

    fn watch_env(&self) -> &Env {
        &self.inner.env
    }
}
