//! Implements [`Keyspace`] for a node.

use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;

use super::Node;
use crate::cache::Source;
use crate::env::BoxFuture;
use crate::kv::keyspace::{KeyRange, Keys, Keyspace, KeyspaceKind};
use crate::kv::{Error, ErrorCode, ListCursor, ListOptions};
use crate::quorum::Level;
use crate::ring::BucketKind;
use crate::types::Bucket;

impl Keyspace for Node {
    fn kind(&self, bucket: &Bucket) -> Result<KeyspaceKind, Error> {
        self.ensure_serving()?;
        let snapshot = self.inner.layout_manager.borrow_snapshot();
        let settings = snapshot.as_ref().map(|snapshot| snapshot.newest().settings(bucket));
        let Some(settings) = settings.filter(|settings| settings.is_configured()) else {
            return Ok(KeyspaceKind::Unconfigured);
        };
        Ok(match settings.kind() {
            BucketKind::Siblings => KeyspaceKind::Siblings,
            BucketKind::LastWriteWins => KeyspaceKind::LastWriteWins,
            BucketKind::Linearizable => KeyspaceKind::Linearizable,
            BucketKind::Mergeable(data_type) => KeyspaceKind::Mergeable(data_type),
            BucketKind::Cache => match self.inner.cache.bucket(bucket).as_ref().map(|cache| &cache.source) {
                Some(Source::Callers) => KeyspaceKind::Cache,
                Some(Source::Origin(_)) => KeyspaceKind::OriginCache,
                Some(Source::Backing(_)) => KeyspaceKind::BackedCache,
                Some(Source::Unknown) | None => return Err(super::cache::unknown_settings_error(bucket)),
            },
        })
    }

    fn local_hit_if(&self, bucket: &Bucket, key: &[u8], accepted: fn(Option<&str>) -> bool) -> Option<Bytes> {
        let is_draining = self.inner.draining.load(Ordering::Acquire);
        if is_draining || self.inner.peers.degradation().misses_layout() {
            None
        } else {
            self.inner.cache.local_value(bucket, key, accepted)
        }
    }

    fn keys<'a>(
        &'a self,
        bucket: &'a Bucket,
        range: &'a KeyRange,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<Keys, Error>> {
        Box::pin(async move {
            let Some(cache) = self.inner.cache.bucket(bucket) else {
                return self.stored_keys(bucket, range, timeout).await;
            };
            self.wait_while_paused().await;
            self.ensure_serving()?;
            self.inner.cache.list(&cache, range, timeout).await
        })
    }
}

impl Node {
    async fn stored_keys(&self, bucket: &Bucket, range: &KeyRange, timeout: Duration) -> Result<Keys, Error> {
        let KeyRange { prefix, after, limit } = range.clone();
        let cursor = (!after.is_empty()).then(|| ListCursor::after(bucket, &prefix, &after));
        let options = ListOptions { prefix, limit, cursor, r: Level::Quorum, timeout, ..ListOptions::default() };
        let page = self.list_with_metrics(bucket.clone(), options).await?;
        if !page.gaps.is_empty() {
            let detail = format!("too few replicas of {bucket} responded to list all its keys; retry");
            return Err(Error::refused(ErrorCode::QuorumUnavailable, detail));
        }
        Ok(Keys {
            keys: page.keys.into_iter().map(|view| view.key.as_bytes().clone()).collect(),
            resume_after: page.cursor.map(|cursor| cursor.start_after(bucket, &range.prefix)).transpose()?,
        })
    }
}
