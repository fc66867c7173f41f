//! A node's calls for bucket administration, and the calls of bucket handles that build on them.

use std::time::Duration;

use super::ensure::EnsureRequest;
use super::{confirmation, purge, stranded};
use crate::features::cache::Source;
use crate::kv::admin::{
    BucketDetails, BucketList, BucketRules, BucketSpec, BucketView, Placement, Precondition, PurgeOptions, parse_spec,
};
use crate::kv::defaults::{CONFIGURE_TIMEOUT, accept_repeat, replace_any};
use crate::kv::wire::PageDocument;
use crate::kv::{BucketDefaults, Confirmation, Error, ListCursor};
use crate::node::Node;
use crate::platform::env::BoxFuture;
use crate::protocol::types::Bucket;

#[doc(hidden)]
impl Node {
    /// Returns the rules of the bucket's requests, given a listener's `defaults`. Does not block.
    pub(crate) fn bucket_rules(&self, bucket: &Bucket, defaults: BucketRules) -> BucketRules {
        self.services().catalog.rules_over(bucket, defaults)
    }

    /// Returns the bucket's `group_by`. Does not block.
    pub fn group_by(&self, bucket: &Bucket) -> Option<char> {
        self.services().catalog.group_by(bucket)
    }

    /// Returns whether the bucket has `mode=linearizable`. Does not block.
    pub fn is_linearizable(&self, bucket: &Bucket) -> bool {
        self.services().catalog.is_linearizable(bucket)
    }

    /// Returns the replicas that a bucket has. Does not block.
    pub fn placement(&self, bucket: &Bucket) -> Option<Placement> {
        Some(Placement::new(
            &self.services().state.layout_manager.snapshot()?.chain,
            bucket,
            &self.services().catalog.rules_of(bucket),
        ))
    }

    /// Returns whether the bucket is a cache whose settings have arrived. Does not block.
    pub fn is_ready_cache(&self, bucket: &Bucket) -> bool {
        self.services().state.cache.bucket(bucket).is_some_and(|cache| cache.source != Source::Unknown)
    }

    /// Returns the store bucket that a cache bucket reads and writes, if any. Does not block.
    pub fn backing_bucket(&self, bucket: &Bucket) -> Option<Bucket> {
        self.services().state.cache.bucket(bucket)?.backing().cloned()
    }

    /// Returns the time limit for a load if this is a cache bucket. It is zero without a source. Does not block.
    pub fn load_timeout(&self, bucket: &Bucket) -> Option<Duration> {
        let cache = self.services().state.cache.bucket(bucket)?;
        let has_source = matches!(cache.source, Source::Origin(_) | Source::Backing(_));
        Some(if has_source { cache.load_timeout() } else { Duration::ZERO })
    }

    /// Returns a bucket's effective settings, whether or not it is configured.
    pub fn bucket(&self, bucket: &Bucket) -> Result<BucketView, Error> {
        self.services().catalog.bucket_view(bucket)
    }

    /// Like [`Self::bucket`], with the settings that a list of buckets omits.
    pub fn bucket_details(&self, bucket: &Bucket) -> Result<BucketDetails, Error> {
        self.services().catalog.bucket_details(bucket)
    }

    /// Lists the configured buckets.
    pub fn buckets(&self) -> Result<BucketList, Error> {
        self.services().catalog.configured()
    }

    /// Lists the buckets that have settings or data, and reports gaps in the result.
    pub fn all_buckets(&self, timeout: Duration) -> BoxFuture<'_, Result<BucketList, Error>> {
        self.with_services(move |services| Box::pin(services.catalog.all(timeout)))
    }

    /// Creates or updates a bucket. The returned flag is true if it was created.
    pub fn set_bucket(
        &self,
        bucket: Bucket,
        spec: BucketSpec,
        guard: Precondition,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<(BucketDetails, bool), Error>> {
        self.with_services(move |services| {
            Box::pin(services.bucket_changes.apply_settings(bucket, spec, guard, timeout))
        })
    }

    /// Permanently deletes a bucket's data on all nodes.
    pub fn purge_bucket(&self, bucket: Bucket, timeout: Duration) -> BoxFuture<'_, Result<BucketView, Error>> {
        let purged = self.purge_bucket_with(bucket, PurgeOptions::default(), Precondition::default(), timeout);
        Box::pin(async { Ok(purged.await?.view) })
    }

    /// Purges or deletes a bucket if `guard` holds.
    pub fn purge_bucket_with(
        &self,
        bucket: Bucket,
        options: PurgeOptions,
        guard: Precondition,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<BucketDetails, Error>> {
        self.with_services(move |services| {
            Box::pin(purge::run(&services.bucket_changes, bucket, options, guard, timeout))
        })
    }

    /// Returns what a request with this `timeout` must await before it uses the bucket's rules, if anything.
    pub fn wait_for_settings<'a>(
        &'a self,
        bucket: &'a Bucket,
        timeout: Duration,
    ) -> Option<BoxFuture<'a, Result<(), Error>>> {
        let services = self.services();
        drop(confirmation::wait(&services.state, bucket, services.state.env.time_limit(timeout))?);
        Some(Box::pin(async move {
            let Some(wait) = confirmation::wait(&services.state, bucket, services.state.env.time_limit(timeout)) else {
                return Ok(());
            };
            wait.await
        }))
    }

    /// Fetches the settings of all buckets from a majority of the members.
    pub fn confirm_settings(&self, timeout: Duration) -> BoxFuture<'_, Result<(), Error>> {
        self.with_services(move |services| Box::pin(confirmation::read_now(&services.state, timeout)))
    }

    /// Lists a page of the keys, with their values, that a creation or purge hid on members it could not reach.
    pub fn stranded_keys(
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

    /// Permanently deletes the bucket's stranded keys. Fails unless they have all been listed.
    pub fn discard_stranded_keys(&self, bucket: Bucket, timeout: Duration) -> BoxFuture<'_, Result<(), Error>> {
        self.with_services(move |services| Box::pin(stranded::discard(&services.state, bucket, timeout)))
    }

    /// Deletes a bucket's data and settings. Later writes to the same name use the cluster defaults.
    pub fn delete_bucket(
        &self,
        bucket: Bucket,
        guard: Precondition,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<BucketView, Error>> {
        let deleted = self.purge_bucket_with(bucket, PurgeOptions::default().delete_settings(true), guard, timeout);
        Box::pin(async { Ok(deleted.await?.view) })
    }
}

pub(crate) fn request_defaults(node: &Node, bucket: &Bucket) -> Result<BucketDefaults, Error> {
    let services = node.services();
    services.state.ensure_serving()?;
    let kind = services.state.newest_layout()?.settings(bucket).kind();
    let rules = services.catalog.rules_of(bucket);

    let load_timeout = node.load_timeout(bucket).unwrap_or_default();
    let negative_ttl = services.state.cache.bucket(bucket).map(|cache| cache.settings.negative_ttl).unwrap_or_default();
    let defaults = BucketDefaults::new(&rules, Some(kind), load_timeout).with_negative_ttl(negative_ttl, rules.ttl);
    Ok(BucketDefaults { max_clock_drift: services.catalog.lock_clock_drift(kind), ..defaults })
}

pub(crate) async fn replace_settings(
    node: &Node,
    bucket: Bucket,
    settings: serde_json::Value,
) -> Result<Confirmation, Error> {
    let spec = parse_spec(settings)?;
    let precondition = replace_any(&node.bucket(&bucket)?);
    node.set_bucket(bucket, spec, precondition, CONFIGURE_TIMEOUT)
        .await
        .map(|_| Confirmation::Confirmed)
        .or_else(accept_repeat)
}

pub(crate) async fn ensure_settings(
    node: &Node,
    bucket: &Bucket,
    named: &serde_json::Value,
) -> Result<Confirmation, Error> {
    let request = EnsureRequest { bucket, named, needs_confirmation: false, timeout: CONFIGURE_TIMEOUT };
    let (ensured, _) = node.ensure_settings(request, |_| Ok::<_, Error>(())).await?;
    Ok(Confirmation::of(ensured.confirmed))
}
