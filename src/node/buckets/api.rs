//! Implements [`BucketAdmin`] for a node, and the calls of bucket handles that build on it.

use std::time::Duration;

use super::{confirmation, guard_rails, purge, stranded};
use crate::features::cache::Source;
use crate::kv::admin::{
    BucketAdmin, BucketDetails, BucketList, BucketSpec, BucketValues, BucketView, Buckets, CacheView, GuardRails,
    Placement, Precondition, PurgeOptions,
};
use crate::kv::defaults::{CONFIGURE_TIMEOUT, accept_repeat, parse_spec, replace_any};
use crate::kv::ensure::{CONFIRM_TIMEOUT, ensure};
use crate::kv::wire::PageDocument;
use crate::kv::{BucketDefaults, Confirmation, Error, ListCursor};
use crate::node::Node;
use crate::platform::env::BoxFuture;
use crate::protocol::types::Bucket;

impl BucketAdmin for Node {
    fn bucket_values(&self, bucket: &Bucket) -> BucketValues {
        self.services().catalog.bucket_values(bucket)
    }

    fn guard_rails(&self, bucket: &Bucket) -> GuardRails {
        guard_rails::of(&self.services().state, bucket)
    }

    fn group_by(&self, bucket: &Bucket) -> Option<char> {
        self.services().catalog.group_by(bucket)
    }

    fn is_linearizable(&self, bucket: &Bucket) -> bool {
        self.services().catalog.is_linearizable(bucket)
    }

    fn has_change_feed(&self, bucket: &Bucket) -> bool {
        self.services().state.newest_layout().is_ok_and(|layout| layout.settings(bucket).feed().is_some())
    }

    fn lock_clock_drift(&self, bucket: &Bucket) -> Option<Duration> {
        self.services().catalog.is_linearizable(bucket).then(|| self.config().cluster.max_clock_drift)
    }

    fn placement(&self, bucket: &Bucket) -> Option<Placement> {
        Some(Placement::new(
            &self.services().state.layout_manager.snapshot()?.chain,
            bucket,
            &self.services().catalog.rules_of(bucket),
        ))
    }

    fn cache_view(&self, bucket: &Bucket) -> Option<CacheView> {
        let cache = self.services().state.cache.bucket(bucket)?;
        (cache.source != Source::Unknown).then(|| CacheView::from(&cache.settings))
    }

    fn backing_bucket(&self, bucket: &Bucket) -> Option<Bucket> {
        self.services().state.cache.bucket(bucket)?.backing().cloned()
    }

    fn load_timeout(&self, bucket: &Bucket) -> Option<Duration> {
        let cache = self.services().state.cache.bucket(bucket)?;
        let has_source = matches!(cache.source, Source::Origin(_) | Source::Backing(_));
        Some(if has_source { cache.load_timeout() } else { Duration::ZERO })
    }

    fn bucket(&self, bucket: &Bucket) -> Result<BucketView, Error> {
        self.services().catalog.bucket_view(bucket)
    }

    fn buckets(&self) -> Result<Buckets, Error> {
        self.services().catalog.configured()
    }

    fn all_buckets(&self, timeout: Duration) -> BoxFuture<'_, Result<BucketList, Error>> {
        self.with_services(move |services| Box::pin(services.catalog.all(timeout)))
    }

    fn set_bucket(
        &self,
        bucket: Bucket,
        spec: BucketSpec,
        guard: Precondition,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<(BucketView, bool), Error>> {
        self.with_services(move |services| {
            Box::pin(services.bucket_changes.apply_settings(bucket, spec, guard, timeout))
        })
    }

    fn purge_bucket(&self, bucket: Bucket, timeout: Duration) -> BoxFuture<'_, Result<BucketView, Error>> {
        self.purge_bucket_if(bucket, Precondition::default(), timeout)
    }

    fn purge_bucket_if(
        &self,
        bucket: Bucket,
        guard: Precondition,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<BucketView, Error>> {
        self.purge_bucket_with(bucket, PurgeOptions::default(), guard, timeout)
    }

    fn purge_bucket_with(
        &self,
        bucket: Bucket,
        options: PurgeOptions,
        guard: Precondition,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<BucketView, Error>> {
        self.with_services(move |services| {
            Box::pin(purge::run(&services.bucket_changes, bucket, options, guard, timeout))
        })
    }

    fn wait_for_settings<'a>(
        &'a self,
        bucket: &'a Bucket,
        timeout: Duration,
    ) -> Option<BoxFuture<'a, Result<(), Error>>> {
        let services = self.services();
        drop(confirmation::wait(&services.state, bucket, timeout)?);
        Some(Box::pin(async move {
            let Some(wait) = confirmation::wait(&services.state, bucket, timeout) else { return Ok(()) };
            wait.await
        }))
    }

    fn confirm_settings(&self, timeout: Duration) -> BoxFuture<'_, Result<(), Error>> {
        self.with_services(move |services| Box::pin(confirmation::read_now(&services.state, timeout)))
    }

    fn stranded_keys(
        &self,
        bucket: Bucket,
        cursor: Option<ListCursor>,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<PageDocument, Error>> {
        if self.services().state.peers.handshakes().older_cluster.get().is_some() {
            return Box::pin(super::second_cluster::list(self, bucket, cursor, timeout));
        }

        self.with_services(move |services| Box::pin(stranded::list(&services.state, bucket, cursor, timeout)))
    }

    fn discard_stranded_keys(&self, bucket: Bucket, timeout: Duration) -> BoxFuture<'_, Result<(), Error>> {
        self.with_services(move |services| Box::pin(stranded::discard(&services.state, bucket, timeout)))
    }

    fn delete_bucket(
        &self,
        bucket: Bucket,
        guard: Precondition,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<BucketView, Error>> {
        self.purge_bucket_with(bucket, PurgeOptions::default().delete_settings(true), guard, timeout)
    }
}

pub(crate) fn request_defaults(node: &Node, bucket: &Bucket) -> Result<BucketDefaults, Error> {
    node.services().state.ensure_serving()?;
    let kind = node.services().state.newest_layout()?.settings(bucket).kind();
    let load_timeout = node.load_timeout(bucket).unwrap_or_default();
    let rules = node.services().catalog.rules_of(bucket);
    let defaults = BucketDefaults::new(&rules, Some(kind), load_timeout)
        .with_negative_ttl(node.cache_view(bucket).as_ref(), rules.ttl);
    Ok(BucketDefaults { max_clock_drift: node.lock_clock_drift(bucket), ..defaults })
}

pub(crate) async fn replace_settings(node: &Node, bucket: Bucket, settings: serde_json::Value) -> Result<(), Error> {
    let spec = parse_spec(settings)?;
    let precondition = replace_any(&node.bucket(&bucket)?);
    node.set_bucket(bucket, spec, precondition, CONFIGURE_TIMEOUT).await.map(drop).or_else(accept_repeat)
}

pub(crate) async fn ensure_settings(
    node: &Node,
    bucket: &Bucket,
    named: &serde_json::Value,
) -> Result<Confirmation, Error> {
    let read = || async {
        if let Some(wait) = node.wait_for_settings(bucket, CONFIGURE_TIMEOUT) {
            wait.await?;
        }
        Ok(BucketDetails::new(node, node.bucket(bucket)?))
    };

    let read_confirmed = || async {
        node.confirm_settings(CONFIRM_TIMEOUT).await?;
        read().await
    };

    let write = |settings, guard| async move {
        node.set_bucket(bucket.clone(), parse_spec(settings)?, guard, CONFIGURE_TIMEOUT).await.map(drop)
    };
    ensure(&node.services().state.env, named, read_confirmed, read, write).await
}
