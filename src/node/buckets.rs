//! The bucket admin API. Replication settings are stored in the layout; the other settings are gossiped.
//!
//! A change updates the layout first, which orders concurrent changes and assigns the bucket ID that the gossiped
//! settings refer to. Until its timeout, a change waits for one in progress and retries if another proposal wins. Each
//! retry rechecks the precondition ([`Precondition`]), which prevents lost updates.

use std::time::Duration;

use super::emptiness::Emptiness;
use super::exclusion::Exclusion;
use super::linearizable::{check_majority_defaults, with_majority_defaults};
use super::special_modes::FIRST_RELEASE;
use super::{Node, grouping, guard_rails};
use crate::dynamo::cluster::{ExtraSettings, LayoutSnapshot, ProposalOutcome, ProposeError, SettingsUpdateError};
use crate::features::cache::{Source, parse_settings};
use crate::kv::admin::{
    BucketAdmin, BucketList, BucketRules, BucketSpec, BucketValues, BucketView, Buckets, CacheView, GossipedSettings,
    GuardRails, HealthWarning, Placement, Precondition,
};
use crate::kv::{Error, ErrorCode, Outcome};
use crate::platform::env::BoxFuture;
use crate::protocol::causality::BlindWrites;
use crate::protocol::ring::buckets::{BucketError, delete, purge, set_with_kind};
use crate::protocol::ring::change::SuccessorError;
use crate::protocol::ring::live::PendingStep;
use crate::protocol::ring::{BucketKind, BucketSettings, Layout};
use crate::protocol::types::{Bucket, Mono};

/// Interval for polling a layout change in progress.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Time that a bucket change gives a progressing layout change to complete, which keeps the live layouts few.
const OVERTAKE_AFTER: Duration = Duration::from_secs(2);
/// Time for which a request that repeats this node's settings waits for a majority before it succeeds without one.
const UNCHANGED_WAIT: Duration = Duration::from_secs(1);

impl Node {
    /// Returns the request defaults and limits that apply unless a bucket overrides them.
    pub(super) fn default_rules(&self) -> BucketRules {
        let config = self.inner.current_config.load();
        let (cluster, node) = (&config.cluster, &config.node);
        BucketRules {
            ttl: None,
            r: cluster.r,
            w: cluster.w,
            blind_writes: BlindWrites::Sibling,
            max_value: node.max_value as u64,
            max_siblings: node.max_siblings,
            max_object: node.max_object as u64,
            sloppy: false,
        }
    }

    /// Returns one warning for all buckets whose R or W exceeds their replica count, as can happen after members leave.
    pub(super) fn unsatisfiable_levels_warning(&self, layout: &Layout) -> Option<HealthWarning> {
        let beyond = |(bucket, chained): (&Bucket, &BucketSettings)| {
            let kept = chained.effective_n(layout);
            let levels = self.inner.buckets.values(bucket, chained.gossip_id()).unsatisfiable_levels(kept);
            (!levels.is_empty()).then(|| (bucket.clone(), levels, kept))
        };
        let beyond: Vec<_> = layout.spec().buckets.iter().filter_map(beyond).collect();
        let (bucket, levels, kept) = beyond.first()?;
        let (name, level) = levels.first()?;
        let others =
            if beyond.len() > 1 { format!("; {} more buckets are affected", beyond.len() - 1) } else { String::new() };
        let text = format!(
            "bucket {bucket} has {name} = {level} but only {kept} replicas, so requests that do not override \
             {name} are rejected{others}"
        );
        // Reset all levels in one command: a change that leaves one unsatisfiable is rejected.
        let defaults: String = levels.iter().map(|(name, _)| format!(" {name}=default")).collect();
        let command = format!("quorate bucket set {bucket}{defaults}");
        Some(HealthWarning { code: "level_out_of_reach".into(), text, command })
    }

    pub(super) fn newest_layout(&self) -> Result<Layout, Error> {
        self.inner.layout_manager.newest().ok_or_else(not_in_cluster_error)
    }

    fn bucket_view(&self, bucket: &Bucket) -> Result<BucketView, Error> {
        let snapshot = self.inner.layout_manager.snapshot().ok_or_else(not_in_cluster_error)?;
        let chained = snapshot.newest().settings(bucket);
        let values = self.inner.buckets.values(bucket, chained.gossip_id());
        let defaults =
            self.default_rules().with(&self.with_kind_defaults(bucket, chained.kind(), BucketValues::default()));
        Ok(BucketView {
            layout: snapshot.newest().version(),
            waits_for: lagging_members(&snapshot),
            etag: self.bucket_etag(bucket, chained),
            ..BucketView::new(bucket, chained, &values, &defaults)
        })
    }

    /// Fills in the unset values for which the bucket's kind has its own defaults.
    fn with_kind_defaults(&self, bucket: &Bucket, kind: BucketKind, own: BucketValues) -> BucketValues {
        match kind {
            BucketKind::Cache => self.with_cache_defaults(bucket, own),
            BucketKind::Linearizable => with_majority_defaults(own),
            BucketKind::Siblings | BucketKind::LastWriteWins | BucketKind::Mergeable(_) => own,
        }
    }

    /// Returns the ETag of a bucket's settings, or `None` if the bucket is not configured.
    fn bucket_etag(&self, bucket: &Bucket, chained: &BucketSettings) -> Option<String> {
        let own = self.inner.buckets.settings(bucket, chained.gossip_id());
        chained.is_configured().then(|| settings_etag(bucket, chained, own.as_ref()))
    }

    /// Proposes the layout that `make` derives from the newest one, retrying on conflict. Returns `None` if no change
    /// is needed.
    pub(super) async fn propose_bucket_change(
        &self,
        deadline: Mono,
        make: impl Fn(&Layout) -> Result<Option<Layout>, Error>,
    ) -> Result<Option<Layout>, Error> {
        let (clock, layout_manager) = (&self.inner.env.clock, &self.inner.layout_manager);
        let left = || deadline.since(clock.now());
        let overtake_at = clock.now() + (left() / 2).min(OVERTAKE_AFTER);
        loop {
            let Some(next) = make(&self.newest_layout()?)? else { return Ok(None) };
            if clock.now() < overtake_at && self.is_change_progressing() {
                clock.sleep(POLL_INTERVAL).await;
                continue;
            }
            match layout_manager.propose(next, left()).await {
                Ok(ProposalOutcome::Won { layout, .. }) => return Ok(Some(layout)),
                Ok(ProposalOutcome::Conflict { .. }) if !left().is_zero() => {}
                Ok(ProposalOutcome::Conflict { winner }) => {
                    let detail =
                        format!("a concurrent change was accepted as layout {}; retry the request", winner.version());
                    return Err(Error::refused(ErrorCode::LayoutConflict, detail));
                }
                // Another change is in progress, or the proposal is based on an outdated layout.
                Err(ProposeError::NotNow(
                    SuccessorError::Unfinished { .. }
                    | SuccessorError::NothingToAbort { .. }
                    | SuccessorError::Chain(_),
                )) if left() > POLL_INTERVAL => {
                    clock.sleep(POLL_INTERVAL).await;
                }
                Err(ProposeError::NotNow(reason)) => {
                    let waits = layout_manager
                        .snapshot()
                        .map_or_else(Vec::new, |snapshot| blocking_members(&snapshot))
                        .join(", ");
                    let detail = format!("{reason}; waiting for {waits}; see `quorate status`");
                    return Err(Error::refused(ErrorCode::LayoutRefused, detail));
                }
                Err(ProposeError::NotServing) => {
                    return Err(Error::refused(ErrorCode::NotServing, ProposeError::NotServing.to_string()));
                }
                Err(undecided) => {
                    let detail =
                        format!("{undecided}; read the bucket's settings to see whether the change was applied");
                    return Err(Error::new(ErrorCode::Undecided, Outcome::Unknown, detail));
                }
            }
        }
    }

    /// Returns whether a layout change is in progress and all members that it waits for can store it.
    fn is_change_progressing(&self) -> bool {
        let waits =
            self.inner.layout_manager.snapshot().map_or_else(Vec::new, |snapshot| snapshot.view().pending_steps());
        let up = self.inner.peers.up();
        !waits.is_empty() && waits.iter().all(|(store, _)| up.has_working_disk(*store))
    }

    /// Waits until all members with a working disk use the newest layout, or until the deadline.
    async fn wait_for_layout_acks(&self, deadline: Mono) {
        let (clock, layout_manager, peers) = (&self.inner.env.clock, &self.inner.layout_manager, &self.inner.peers);
        let mut version = None;
        while clock.now() < deadline {
            let Some(snapshot) = layout_manager.snapshot() else { return };
            let up = peers.up();
            let version = *version.get_or_insert(snapshot.newest().version());
            let is_behind = |store| {
                let can_ack = store == snapshot.me || up.has_working_disk(store) && up.accepts_writes(store, false);
                can_ack && snapshot.trackers.of(store).ack < version
            };
            if !snapshot.newest().members().iter().any(|member| is_behind(member.store)) {
                return;
            }
            clock.sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns whether applying `spec` would leave the bucket's settings on this node as they are.
    fn has_settings(&self, bucket: &Bucket, spec: &BucketSpec) -> Result<bool, Error> {
        let layout = self.newest_layout()?;
        let current = layout.settings(bucket);
        let Some(gossiped) = self.inner.buckets.settings(bucket, current.gossip_id()) else { return Ok(false) };
        let wanted = spec.layout_settings(current, &layout.spec().default_bucket)?;
        Ok(matches!(set_with_kind(&layout, bucket, &wanted, spec.kind(current)?, spec.changes), Ok(None))
            && spec.delimiter(current)? == current.delimiter()
            && spec.values(&self.default_rules(), current.replicas_in(&layout))? == gossiped.values()
            && parse_settings(spec, wanted.role)? == gossiped.cache()
            && gossiped.guard_rails().with(spec) == gossiped.guard_rails())
    }

    async fn apply_bucket_settings(
        &self,
        bucket: Bucket,
        spec: BucketSpec,
        guard: Precondition,
        timeout: Duration,
    ) -> Result<(BucketView, bool), Error> {
        self.ensure_serving()?;
        let deadline = self.inner.env.clock.now() + timeout;
        let left = || deadline.since(self.inner.env.clock.now());
        // Applications repeat their settings when they start, which must also work in a minority partition. With a
        // majority the settings are written again, to supersede a change that has not arrived here.
        let is_repeat = || guard.matches.as_deref() == Some("*") && self.has_settings(&bucket, &spec) == Ok(true);
        if is_repeat()
            && self.inner.buckets.read_from_majority((left() / 2).min(UNCHANGED_WAIT)).await.is_err()
            && is_repeat()
        {
            return Ok((self.bucket_view(&bucket)?, false));
        }
        self.inner.buckets.read_from_majority(left()).await.map_err(|unset| settings_error(&unset))?;
        let before = self.newest_layout()?;
        let created = !before.settings(&bucket).is_configured();
        // The ETag also covers the gossiped settings, which layout consensus does not protect.
        let own = self.inner.buckets.settings(&bucket, before.settings(&bucket).gossip_id());
        let names_state = guard.absent || guard.matches.as_deref().is_some_and(|tag| tag != "*");
        let is_as_taken = |current: Option<&GossipedSettings>| !names_state || current == own.as_ref();
        let defaults = self.default_rules();
        let cache = Box::pin(self.check_cache_spec(&bucket, &spec, &before)).await?;
        Box::pin(self.check_special_mode(&bucket, &spec, &before, left())).await?;
        guard_rails::check_members(self, &bucket, &spec, &before)?;
        grouping::check_members(self, &bucket, &spec, &before, left()).await?;
        let emptiness = Box::pin(Emptiness::check(self, &bucket, &spec, left())).await?;
        let exclusion = Box::pin(Exclusion::prepare(self, &bucket, &spec, deadline)).await;
        let decided = self.propose_bucket_change(deadline, |newest| {
            let current = newest.settings(&bucket);
            guard.check(&bucket, self.bucket_etag(&bucket, current).as_deref(), true)?;
            let wanted = spec.layout_settings(current, &newest.spec().default_bucket)?;
            let next = set_with_kind(newest, &bucket, &wanted, spec.kind(current)?, spec.changes)
                .map_err(|error| bucket_error(&error))?;
            let after = next.as_ref().unwrap_or(newest);
            let chained = after.settings(&bucket);
            let (values, kept) = (spec.values(&defaults, chained.replicas_in(after))?, chained.effective_n(after));
            if let Some(setting) = spec.newer_setting(current)? {
                // A node may have joined since the first check.
                self.check_members_support(&setting, FIRST_RELEASE, newest)?;
            }
            if chained.kind() == BucketKind::Linearizable {
                let regions = after.regions().filter(|region| chained.n_in(region) > 0).count();
                check_majority_defaults(&values, kept, regions)?;
            }
            if let Some((name, level)) = values.unsatisfiable_levels(kept).first() {
                let requested = chained.replicas_in(after);
                let detail = format!(
                    "{name} must be 1 to {kept}, quorum or all, got {level}; the bucket specifies {requested} \
                     replicas, but there are only enough members for {kept}"
                );
                return Err(Error::refused(ErrorCode::BadParameter, detail));
            }
            emptiness.confirm(&bucket, &spec, current)?;
            next.map(|next| exclusion.finish(newest, grouping::apply(self, &bucket, &spec, newest, next)?)).transpose()
        });
        let decided = decided.await?;
        let layout = decided.clone().map_or_else(|| self.newest_layout(), Ok)?;
        let chained = layout.settings(&bucket);
        let values = spec.values(&defaults, chained.replicas_in(&layout))?;
        let extra = ExtraSettings { cache: cache.as_ref(), guard_rails: Some(&spec) };
        let changed = self.inner.buckets.change_all(&bucket, chained.gossip_id(), &values, extra, is_as_taken, left());
        changed.await.map_err(|unset| {
            let mut error = settings_error(&unset);
            if decided.is_some() {
                error.outcome = Outcome::Unknown;
                error.detail = format!(
                    "n, regions and mode were applied in layout {}, but the other settings were not confirmed: \
                     {unset}; read the bucket's settings and retry",
                    layout.version()
                );
            }
            error
        })?;
        if decided.is_some() {
            self.wait_for_layout_acks(deadline).await;
        }
        self.inner.usage.maintain();
        let behind = exclusion.wait_until_in_effect(&layout, deadline).await;
        let mut view = self.bucket_view(&bucket)?;
        view.waits_for.retain(|member| !behind.contains(member));
        view.waits_for.extend(behind);
        Ok((view, created))
    }

    /// Purges or deletes a bucket, depending on `change`.
    async fn empty_bucket(
        &self,
        change: fn(&Layout, &Bucket) -> Result<Layout, BucketError>,
        bucket: Bucket,
        guard: Precondition,
        timeout: Duration,
    ) -> Result<BucketView, Error> {
        self.ensure_serving()?;
        let deadline = self.inner.env.clock.now() + timeout;
        guard_rails::check_unprotected(self, &bucket, timeout).await?;
        let make = |newest: &Layout| {
            // The change may have waited for another one.
            guard_rails::check_known_unprotected(self, &bucket)?;
            guard.check(&bucket, self.bucket_etag(&bucket, newest.settings(&bucket)).as_deref(), false)?;
            change(newest, &bucket).map(Some).map_err(|error| bucket_error(&error))
        };
        self.propose_bucket_change(deadline, make).await?;
        self.wait_for_layout_acks(deadline).await;
        self.bucket_view(&bucket)
    }
}

impl BucketAdmin for Node {
    fn bucket_values(&self, bucket: &Bucket) -> BucketValues {
        let snapshot = self.inner.layout_manager.borrow_snapshot();
        snapshot.as_ref().map_or_else(BucketValues::default, |snapshot| {
            let settings = snapshot.newest().settings(bucket);
            let own = self.inner.buckets.values(bucket, settings.gossip_id());
            self.with_kind_defaults(bucket, settings.kind(), own)
        })
    }

    fn guard_rails(&self, bucket: &Bucket) -> GuardRails {
        let id = self.inner.layout_manager.newest().map(|layout| layout.settings(bucket).gossip_id());
        id.map(|id| self.inner.buckets.guard_rails(bucket, id)).unwrap_or_default()
    }

    fn group_by(&self, bucket: &Bucket) -> Option<char> {
        Some(self.inner.layout_manager.newest()?.settings(bucket).delimiter()?.byte().into())
    }

    fn is_linearizable(&self, bucket: &Bucket) -> bool {
        self.kind_of(bucket) == Some(BucketKind::Linearizable)
    }

    fn has_change_feed(&self, bucket: &Bucket) -> bool {
        self.newest_layout().is_ok_and(|layout| layout.settings(bucket).feed().is_some())
    }

    fn lock_clock_drift(&self, bucket: &Bucket) -> Option<Duration> {
        self.is_linearizable(bucket).then(|| self.config().cluster.max_clock_drift)
    }

    fn placement(&self, bucket: &Bucket) -> Option<Placement> {
        Some(Placement::new(&self.inner.layout_manager.snapshot()?.chain, bucket, &self.rules_of(bucket)))
    }

    fn cache_view(&self, bucket: &Bucket) -> Option<CacheView> {
        let cache = self.inner.cache.bucket(bucket)?;
        (cache.source != Source::Unknown).then(|| CacheView::from(&cache.settings))
    }

    fn backing_bucket(&self, bucket: &Bucket) -> Option<Bucket> {
        self.inner.cache.bucket(bucket)?.backing().cloned()
    }

    fn load_timeout(&self, bucket: &Bucket) -> Option<Duration> {
        let cache = self.inner.cache.bucket(bucket)?;
        matches!(cache.source, Source::Origin(_) | Source::Backing(_)).then(|| cache.load_timeout())
    }

    fn bucket(&self, bucket: &Bucket) -> Result<BucketView, Error> {
        self.bucket_view(bucket)
    }

    fn buckets(&self) -> Result<Buckets, Error> {
        let layout = self.newest_layout()?;
        let configured = layout.spec().buckets.iter().filter(|(_, settings)| settings.is_configured());
        Ok(Buckets { buckets: configured.map(|(bucket, _)| self.bucket_view(bucket)).collect::<Result<_, _>>()? })
    }

    fn all_buckets(&self, timeout: Duration) -> BoxFuture<'_, Result<BucketList, Error>> {
        Box::pin(async move { self.list_all_buckets(&self.newest_layout()?, timeout).await })
    }

    fn set_bucket(
        &self,
        bucket: Bucket,
        spec: BucketSpec,
        guard: Precondition,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<(BucketView, bool), Error>> {
        Box::pin(self.apply_bucket_settings(bucket, spec, guard, timeout))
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
        Box::pin(self.empty_bucket(purge, bucket, guard, timeout))
    }

    fn delete_bucket(
        &self,
        bucket: Bucket,
        guard: Precondition,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<BucketView, Error>> {
        Box::pin(self.empty_bucket(delete, bucket, guard, timeout))
    }
}

fn settings_etag(bucket: &Bucket, chained: &BucketSettings, own: Option<&GossipedSettings>) -> String {
    let BucketSettings { id, generation, n, n_in_region, mode, role } = chained;
    let text = format!("{bucket} {id} {generation} {n} {n_in_region:?} {} {}", mode.as_str(), role.as_str());
    let mut hasher = blake3::Hasher::new();
    hasher.update(text.as_bytes());
    if let Some(own) = own {
        hasher.update(&own.encode());
    }
    hasher.finalize().to_hex()[..16].to_owned()
}

/// Returns the names of the members that block the layout change, excluding those that are only waiting for others.
fn blocking_members(snapshot: &LayoutSnapshot) -> Vec<String> {
    let waits = snapshot.view().pending_steps();
    let is_blocking = waits.iter().any(|(_, awaited)| *awaited != PendingStep::SyncAck);
    let name = |store| {
        let newest = snapshot.newest();
        newest.member_by_store(store).map(|index| newest.member(index).name.clone())
    };
    let to_report = waits.into_iter().filter(|(_, awaited)| !is_blocking || *awaited != PendingStep::SyncAck);
    to_report.filter_map(|(store, _)| name(store)).collect()
}

/// Returns the names of the members that block the layout change, or that it has passed over.
fn lagging_members(snapshot: &LayoutSnapshot) -> Vec<String> {
    let newest = snapshot.newest();
    let mut names = blocking_members(snapshot);
    for member in newest.members() {
        let is_behind = (1..newest.version()).contains(&snapshot.trackers.of(member.store).ack);
        if is_behind && !names.contains(&member.name) {
            names.push(member.name.clone());
        }
    }
    names
}

fn not_in_cluster_error() -> Error {
    Error::refused(ErrorCode::NotServing, "this node is not in a cluster yet")
}

pub(super) fn bucket_error(error: &BucketError) -> Error {
    let code = match error {
        BucketError::NotConfigured(_) => ErrorCode::NotKnown,
        BucketError::TooMany => ErrorCode::LayoutRefused,
        BucketError::NoLayout(_) => ErrorCode::Internal,
        _ => ErrorCode::BadParameter,
    };
    Error::refused(code, error.to_string())
}

pub(super) fn settings_error(unset: &SettingsUpdateError) -> Error {
    let (code, outcome) = match unset {
        SettingsUpdateError::NotServing => (ErrorCode::NotServing, Outcome::NotApplied),
        SettingsUpdateError::TooFew { .. } => (ErrorCode::QuorumUnavailable, Outcome::NotApplied),
        SettingsUpdateError::Unknown { .. } => (ErrorCode::Undecided, Outcome::Unknown),
        SettingsUpdateError::Changed => (ErrorCode::PreconditionFailed, Outcome::NotApplied),
        SettingsUpdateError::Fault(_) => (ErrorCode::ReadOnly, Outcome::Unknown),
    };
    Error::new(code, outcome, unset.to_string())
}
