//! Key listing: validates the options and converts the coordinator's page into a client response.

use std::time::Duration;

use super::{Node, elements};
use crate::datatypes::atomic::Register;
use crate::datatypes::redis::paged;
use crate::dynamo::coordinator::{ListPlan, PlannedGap, PlannedPage};
use crate::kv::{
    ETag, Error, ErrorCode, KeyGap, KeyPage, KeyView, LIST_BYTES, ListCursor, ListOptions, Outcome, ReplicaReport,
    views,
};
use crate::protocol::types::{Bucket, Key, ObjectId, Wall};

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
        let PlannedPage { keys, mut upto, gaps, layout } = self.inner.coordinator.list(&plan).await?;
        let roots: Vec<_> = keys.iter().map(|(_, found)| root_state(found.object.as_ref())).collect();
        let view = |(key, found): (bytes::Bytes, crate::dynamo::coordinator::FoundKey)| {
            let key = Key::new(key).map_err(|_| {
                Error::new(
                    ErrorCode::Internal,
                    Outcome::Unknown,
                    "a replica listed an invalid key; this is a bug, please report it",
                )
            })?;
            let live = |object: &crate::protocol::causality::Object, now: Wall| {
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
        let mut keys = keys.into_iter().map(view).collect::<Result<_, Error>>()?;
        if roots.iter().any(Option::is_some) {
            upto = Box::pin(assemble_values(self, bucket, &mut keys, roots, timeout)).await?.or(upto);
        }
        Ok(KeyPage {
            keys,
            cursor: upto.map(|key| ListCursor::after(bucket, &prefix, &key)),
            gaps: gaps.into_iter().map(gap).collect(),
            layout,
        })
    }
}

/// Returns the state of a listed key, if it holds a collection that has pages.
fn root_state(object: Option<&crate::protocol::causality::Object>) -> Option<Register> {
    let state = Register::to_read(object.filter(|object| object.is_register())?);
    state.entry.as_ref().and_then(paged::tree_of).map(|_| state)
}

/// Replaces the summaries of collections by their JSON. Returns the last key if the page has to end earlier.
async fn assemble_values(
    node: &Node,
    bucket: &Bucket,
    keys: &mut Vec<KeyView>,
    roots: Vec<Option<Register>>,
    timeout: Duration,
) -> Result<Option<bytes::Bytes>, Error> {
    let (clock, mut bytes) = (&node.inner.env.clock, 0);
    let began = clock.now();
    for (mut listed, root) in std::mem::take(keys).into_iter().zip(roots) {
        let id = ObjectId::new(bucket.clone(), listed.key.clone());
        if let Some(state) = root {
            let version = state.version;
            let read = elements::assemble(node, &id, state.into_read(), timeout).await?;
            listed.etag = if read.version == version { listed.etag } else { read.version.into() };
            listed.values = Some(read.into_read_answer(Default::default(), None).siblings);
        }
        let values = listed.values.iter().flatten().filter_map(|sibling| sibling.value.as_ref());
        bytes += values.map(|value| value.bytes.len()).sum::<usize>();
        keys.extend(Some(listed).filter(|listed| listed.values.as_ref().is_none_or(|values| !values.is_empty())));
        if bytes >= LIST_BYTES || clock.now().since(began) > timeout / 2 {
            return Ok(Some(id.key.as_bytes().clone()));
        }
    }
    Ok(None)
}
