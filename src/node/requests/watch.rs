//! Implements [`WatchKv`] for an embedded node.

use std::time::Duration;

use super::describe;
use super::observation::observe;
use crate::features::watch::KeyWait;
use crate::kv::cache::OnMiss;
use crate::kv::usage::{Effect, Request};
use crate::kv::{Error, FloorToken, Invalidations, ReadAnswer, ReadOptions, Until, WatchKv, check_wait};
use crate::node::Node;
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
        Box::pin(async move {
            let services = &**self.services();
            let request = Request { wait, trace: options.trace, ..describe::on_key("wait", Effect::Read, &id) };
            observe(&services.state, request, None, false, move |trace| {
                Box::pin(async move {
                    options.trace = trace;
                    options.on_miss = OnMiss::Report;
                    check_wait(wait)?;
                    services.state.ensure_serving()?;
                    if services.catalog.is_linearizable(&id.bucket) {
                        // A read below a majority has no ETag to compare.
                        options.floor = Some(FloorToken::latest());
                    }

                    let wall = || services.state.estimated_time();
                    services.state.watches.wait(self, wall, KeyWait { id, until, wait, options }).await
                })
            })
            .await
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
            let node = &self.services().state;
            node.wait_while_paused().await;
            node.ensure_serving()?;

            let invalidations = node.watches.invalidations(&bucket, cursor.as_deref(), wait).await?;
            node.ensure_serving().and(Ok(invalidations))
        })
    }

    fn watch_env(&self) -> &Env {
        &self.host().env
    }
}
