//! The checks before a bucket becomes a cache, or a cache's settings change.

use super::changes::{RECHECK_DELAY, busy_error};
use super::survey::{self, Finding, Survey};
use crate::dynamo::cluster::NodeContext;
use crate::features::cache::{Source, check_origin};
use crate::kv::Error;
use crate::kv::admin::{BucketPolicy, BucketSpec};
use crate::node::state::NodeState;
use crate::protocol::ring::{Layout, Role};
use crate::protocol::types::{Bucket, Mono};

/// Validates the cache settings in `spec` against the cluster. The policy is empty for a store bucket.
pub(super) fn check_cache_spec(
    node: &NodeState,
    bucket: &Bucket,
    spec: &BucketSpec,
    layout: &Layout,
) -> Result<BucketPolicy, Error> {
    let current = layout.settings(bucket);
    let wanted = spec.layout_settings(current, &layout.spec().default_bucket)?;
    if current.is_configured() && current.role != wanted.role {
        // The layout change reports that the role is fixed.
        return Ok(BucketPolicy::default());
    }

    if !current.is_configured() {
        spec.check_role(&wanted)?;
        if let Some(mode) = wanted.kind().special_mode() {
            check_backs_no_cache(node, bucket, &format!("have mode={mode}"))?;
        }
    }

    let settings = spec.cache_policy(wanted.role)?;
    if wanted.role == Role::Store {
        return Ok(settings);
    }
    if let Some(template) = &settings.origin {
        check_origin(template, &node.options.load().cache.allowed_origins)?;
    }
    if let Some(name) = &settings.backing {
        let backing = Bucket::new(name).map_err(|error| Error::bad_parameter(format!("backing: {error}")))?;
        if backing == *bucket || !layout.settings(&backing).kind().can_back_cache() {
            return Err(Error::bad_parameter(format!(
                "backing must be a store bucket with mode siblings or lww, and {backing} is not"
            )));
        }
    }

    match node.cache.bucket(bucket) {
        None => check_backs_no_cache(node, bucket, "become a cache")?,
        // While a change spread, some nodes would acknowledge writes without storing them.
        Some(existing) if existing.source != Source::Unknown && existing.settings.backing != settings.backing => {
            let backing = existing.settings.backing.as_deref().unwrap_or("none");
            return Err(Error::bad_parameter(format!(
                "cannot change the backing bucket of cache {bucket} (currently {backing}); delete the cache first"
            )));
        }
        Some(_) => {}
    }
    Ok(settings)
}

/// Refuses a new cache whose backing bucket has neither settings nor data. A misspelt name would become a store that has replicas
/// in every region.
pub(super) async fn check_backing_exists(
    node: &NodeState,
    cache: &Bucket,
    settings: &BucketPolicy,
    deadline: Mono,
) -> Result<(), Error> {
    let Some(backing) = settings.backing.as_deref().and_then(|name| Bucket::new(name).ok()) else { return Ok(()) };
    while node.env.clock.now() < deadline {
        let snapshot = node.layout_manager.snapshot().ok_or_else(Error::not_in_cluster)?;
        if [cache, &backing].iter().any(|bucket| snapshot.newest().settings(bucket).is_configured()) {
            return Ok(());
        }

        let timeout = (deadline.since(node.env.clock.now()) / 2).min(survey::MAX_WAIT);
        let survey = Survey::new(NodeContext::of(&node.layout_manager), &snapshot, &backing, true);
        match survey.run(timeout, |_| true).await {
            Finding::ValuesOn(_) => return Ok(()),
            Finding::EmptyExcept(_) => {
                return Err(Error::bad_parameter(format!(
                    "backing bucket {backing} has no settings, and no data on the members that responded; check the name, \
                     or create it first, as with `quorate bucket set {backing} mode=siblings`"
                )));
            }
            Finding::Outdated => node.env.clock.sleep(RECHECK_DELAY).await,
        }
    }
    Err(busy_error())
}

fn check_backs_no_cache(node: &NodeState, bucket: &Bucket, change: &str) -> Result<(), Error> {
    let Some(cache) = node.cache.cache_of(bucket) else { return Ok(()) };
    Err(Error::bad_parameter(format!("{bucket} cannot {change}, because it is the backing bucket of {cache}")))
}
