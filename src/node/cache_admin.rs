//! The checks and defaults that bucket administration needs for cache buckets.

use super::Node;
use crate::features::cache::{DEFAULT_TTL, Source, check_origin, parse_settings};
use crate::kv::admin::{BucketSpec, BucketValues, CacheSettings};
use crate::kv::{Error, ErrorCode};
use crate::protocol::ring::Layout;
use crate::protocol::types::Bucket;

fn invalid(detail: String) -> Error {
    Error::refused(ErrorCode::BadParameter, detail)
}

impl Node {
    /// Validates the cache settings in `spec` against the cluster. Returns `None` for a store bucket.
    pub(super) async fn check_cache_spec(
        &self,
        bucket: &Bucket,
        spec: &BucketSpec,
        layout: &Layout,
    ) -> Result<Option<CacheSettings>, Error> {
        let current = layout.settings(bucket);
        let role = spec.layout_settings(current, &layout.spec().default_bucket)?.role;
        if current.is_configured() && current.role != role {
            // The layout change reports that the role is fixed.
            return Ok(None);
        }
        let Some(settings) = parse_settings(spec, role)? else { return Ok(None) };
        if let Some(template) = &settings.origin {
            check_origin(template, &self.options().cache.allowed_origins)?;
        }
        if let Some(name) = &settings.backing {
            let backing = Bucket::new(name).map_err(|error| invalid(format!("backing: {error}")))?;
            if backing == *bucket || !layout.settings(&backing).kind().can_back_cache() {
                return Err(invalid(format!(
                    "backing must be a store bucket with mode siblings or lww, and {backing} is not"
                )));
            }
        }
        match self.inner.cache.bucket(bucket) {
            None => self.check_new_cache(bucket, layout).await?,
            // While a change spread, some nodes would acknowledge writes without storing them.
            Some(existing) if existing.source != Source::Unknown && existing.settings.backing != settings.backing => {
                let backing = existing.settings.backing.as_deref().unwrap_or("none");
                return Err(invalid(format!(
                    "cannot change the backing bucket of cache {bucket} (currently {backing}); delete the cache first"
                )));
            }
            Some(_) => {}
        }
        Ok(Some(settings))
    }

    async fn check_new_cache(&self, bucket: &Bucket, layout: &Layout) -> Result<(), Error> {
        if let Some(cache) = self.inner.cache.cache_of(bucket) {
            return Err(invalid(format!(
                "{bucket} cannot become a cache, because it is the backing bucket of {cache}"
            )));
        }
        self.inner.cache.check_members(layout).await
    }

    /// Fills in a cache bucket's unset values: the default TTL, and its backing bucket's levels and value limit.
    pub(super) fn with_cache_defaults(&self, bucket: &Bucket, own: BucketValues) -> BucketValues {
        let Some(cache) = self.inner.cache.bucket(bucket) else { return own };
        let values_of = |backing| self.inner.buckets.values(backing, cache.layout().settings(backing).gossip_id());
        let backing = cache.backing().map(values_of).unwrap_or_default();
        BucketValues {
            ttl: own.ttl.or(Some(DEFAULT_TTL)),
            r: own.r.or(backing.r),
            w: own.w.or(backing.w),
            sloppy: own.sloppy.or(backing.sloppy),
            max_value: own.max_value.or(backing.max_value),
            ..own
        }
    }
}
