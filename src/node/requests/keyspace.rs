//! Implements [`Keyspace`] for a node.

use std::time::Duration;

use bytes::Bytes;

use super::dispatch::Requests;
use super::list::list_keys;
use super::observation::{Metric, Observation};
use crate::dynamo::coordinator::{ListMode, ListPlan};
use crate::features::cache::Source;
use crate::features::transactions::scan_plan;
use crate::kv::keyspace::{KeyCount, KeyRange, Keys, Keyspace, KeyspaceKind};
use crate::kv::{Error, ListCursor, ListOptions, MAX_PAGE_KEYS};
use crate::node::Node;
use crate::node::buckets::purge;
use crate::node::state::NodeState;
use crate::platform::env::BoxFuture;
use crate::platform::env::Pages;
use crate::protocol::quorum::Level;
use crate::protocol::ring::BucketKind;
use crate::protocol::types::{Bucket, ListRange, Wall};

impl Keyspace for Node {
    fn check_unprotected<'a>(&'a self, bucket: &'a Bucket, timeout: Duration) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move { purge::check_unprotected(&self.services().state, bucket, timeout).await })
    }

    fn kind(&self, bucket: &Bucket) -> Result<KeyspaceKind, Error> {
        let node = &self.services().state;
        node.ensure_serving()?;
        let snapshot = node.layout_manager.borrow_snapshot();
        let settings = snapshot.as_ref().map(|snapshot| snapshot.newest().settings(bucket));
        let Some(settings) = settings.filter(|settings| settings.is_configured()) else {
            return Ok(KeyspaceKind::Unconfigured);
        };

        Ok(match settings.kind() {
            BucketKind::Siblings => KeyspaceKind::Siblings,
            BucketKind::LastWriteWins => KeyspaceKind::LastWriteWins,
            BucketKind::Linearizable => KeyspaceKind::Linearizable,
            BucketKind::Mergeable(data_type) => KeyspaceKind::Mergeable(data_type),
            BucketKind::Cache => match node.cache.bucket(bucket).as_ref().map(|cache| &cache.source) {
                Some(Source::Callers) => KeyspaceKind::Cache,
                Some(Source::Origin(_)) => KeyspaceKind::OriginCache,
                Some(Source::Backing(_)) => KeyspaceKind::BackedCache,
                Some(Source::Unknown) | None => return Err(super::cache::unknown_settings_error(bucket)),
            },
        })
    }

    fn generation(&self, bucket: &Bucket) -> Option<u64> {
        Some(self.services().state.layout_manager.newest()?.settings(bucket).generation)
    }

    fn check_indexable(&self, bucket: &Bucket, value: &Bytes) -> Result<(), Error> {
        self.services().catalog.check_indexable(bucket, Some(&value.clone().into()))
    }

    fn local_hit_if(&self, bucket: &Bucket, key: &[u8], accepted: fn(Option<&str>) -> bool) -> Option<Bytes> {
        let node = &self.services().state;
        if super::cache::serves_local_hits(node) { node.cache.local_value(bucket, key, accepted) } else { None }
    }

    fn keys<'a>(
        &'a self,
        bucket: &'a Bucket,
        range: &'a KeyRange,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<Keys, Error>> {
        Box::pin(async move {
            let services = self.services();
            let node = &services.state;
            let Some(cache) = node.cache.bucket(bucket) else {
                return stored_keys(&services.requests, bucket, range, timeout).await;
            };

            node.wait_while_paused().await;
            node.ensure_serving()?;
            node.cache.list(&cache, range, &ListRange::default(), timeout).await
        })
    }

    fn count<'a>(&'a self, bucket: &'a Bucket, timeout: Duration) -> BoxFuture<'a, Result<KeyCount, Error>> {
        Box::pin(async move {
            let mut range = KeyRange { prefix: Bytes::new(), after: Bytes::new(), limit: MAX_PAGE_KEYS };
            let mut keys = 0;
            loop {
                let page = self.keys(bucket, &range, timeout).await?;
                keys += page.keys.len();
                let Some(after) = page.resume_after else { break };
                range.after = after;
            }

            let node = &self.services().state;
            let r = listing_level(&self.services().requests, bucket);
            let is_store = keys > 0 && node.cache.bucket(bucket).is_none();
            let lasting = if is_store { count_lasting(node, bucket, r, timeout).await? } else { 0 };
            Ok(KeyCount { keys, expiring: keys.saturating_sub(lasting) })
        })
    }
}

/// Returns the bucket's `r`. The node's own listings of a hidden bucket must find every write.
fn listing_level(requests: &Requests, bucket: &Bucket) -> Level {
    if bucket.parent().is_some() { Level::Quorum } else { requests.catalog.rules_of(bucket).r }
}

/// Counts the keys without an expiry, which a listing at the end of time still shows.
async fn count_lasting(node: &NodeState, bucket: &Bucket, r: Level, timeout: Duration) -> Result<usize, Error> {
    let fetch = |after| async move {
        let plan = ListPlan { keys: MAX_PAGE_KEYS, r, ..scan_plan(bucket.clone(), after, timeout, Wall(u64::MAX / 2)) };
        node.coordinator.list_keys(&plan, &ListRange::default(), ListMode::OnlyKeys).await
    };
    let mut pages = Pages::new(Bytes::new(), fetch, |page| page.upto.clone());

    let mut count = 0;
    while let Some(page) = pages.next().await? {
        if !page.gaps.is_empty() {
            return Err(Error::incomplete_listing(bucket));
        }
        count += page.keys.len();
    }
    Ok(count)
}

async fn stored_keys(requests: &Requests, bucket: &Bucket, range: &KeyRange, timeout: Duration) -> Result<Keys, Error> {
    let KeyRange { prefix, after, limit } = range.clone();
    let cursor = (!after.is_empty()).then(|| ListCursor::after(bucket, &prefix, &after));
    let options =
        ListOptions { prefix, limit, cursor, r: listing_level(requests, bucket), timeout, ..ListOptions::default() };
    let mut observation = Observation::of_operation(&requests.node, Metric::Listing);
    let mut result = list_keys(requests, bucket, options, ListMode::OnlyKeys).await;
    observation.end(&mut result, false);

    let page = result?;
    Ok(Keys {
        keys: page.keys.into_iter().map(|listed| listed.key.as_bytes().clone()).collect(),
        resume_after: page.cursor.map(|cursor| cursor.start_after(bucket, &range.prefix)).transpose()?,
    })
}
