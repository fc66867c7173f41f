//! Key listing: validates the options and converts the coordinator's page into a client response.

use super::Node;
use crate::coordinator::{ListPlan, PlannedGap, PlannedPage};
use crate::kv::{
    ETag, Error, ErrorCode, KeyGap, KeyPage, KeyView, LIST_BYTES, ListCursor, ListOptions, Outcome, ReplicaReport,
    views,
};
use crate::types::{Bucket, Key, Wall};

impl Node {
    pub(super) async fn list_with_metrics(&self, bucket: Bucket, options: ListOptions) -> Result<KeyPage, Error> {
        self.wait_while_paused().await;
        let (clock, lists) = (&self.inner.env.clock, &self.inner.metrics.lists);
        let began = clock.now();
        let page = self.list_page(&bucket, options).await;
        match &page {
            Ok(_) => lists.pages.inc(),
            Err(_) => lists.failures.inc(),
        };
        lists.seconds.observe(clock.now().since(began).as_secs_f64());
        page
    }

    pub(super) async fn list_page(&self, bucket: &Bucket, options: ListOptions) -> Result<KeyPage, Error> {
        self.ensure_serving()?;
        options.check()?;
        if let Some(cache) = self.inner.cache.bucket(bucket) {
            let advice = cache.backing().map(|backing| format!("; list {backing} instead")).unwrap_or_default();
            let detail = format!("{bucket} is a cache bucket, whose keys cannot be listed{advice}");
            return Err(Error::refused(ErrorCode::BadParameter, detail));
        }
        let (now, after) = (self.inner.peers.corrected_wall_time(), options.start_after(bucket)?);
        let ListOptions { prefix, limit, values, r, timeout, trace, .. } = options;
        let plan = ListPlan {
            bucket: bucket.clone(),
            prefix: prefix.clone(),
            after,
            keys: limit,
            bytes: LIST_BYTES,
            values,
            r,
            timeout,
            trace: trace.map(|trace| trace.id),
            now,
        };
        let PlannedPage { keys, upto, gaps, layout } = self.inner.coordinator.list(&plan).await?;
        let view = |(key, found): (bytes::Bytes, crate::coordinator::FoundKey)| {
            let key = Key::new(key).map_err(|_| {
                Error::new(
                    ErrorCode::Internal,
                    Outcome::Unknown,
                    "a replica listed an invalid key; this is a bug, please report it",
                )
            })?;
            let live = |object: &crate::causality::Object, now: Wall| {
                let mut live = views(object, now);
                live.retain(|sibling| sibling.value.is_some());
                live
            };
            Ok(KeyView {
                key,
                etag: ETag { digest: found.digest, expired: found.expired as usize },
                siblings: found.siblings,
                values: found.object.filter(|_| values).map(|object| live(&object, now)),
            })
        };
        let gap = |PlannedGap { partitions, silent }| KeyGap {
            partitions: partitions.iter().map(|partition| partition.0).collect(),
            replicas: silent.into_iter().map(|(node, state)| ReplicaReport { node, state: state.to_owned() }).collect(),
        };
        Ok(KeyPage {
            keys: keys.into_iter().map(view).collect::<Result<_, Error>>()?,
            cursor: upto.map(|key| ListCursor::after(bucket, &prefix, &key)),
            gaps: gaps.into_iter().map(gap).collect(),
            layout,
        })
    }
}
