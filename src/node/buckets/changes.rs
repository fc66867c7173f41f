//! Changes buckets. Replication settings are stored in the layout; the other settings are gossiped.
//!
//! A change updates the layout first, which orders concurrent changes and assigns the bucket ID that the gossiped
//! settings refer to. Until its timeout, a change waits for one in progress and retries if another proposal wins. Each
//! retry rechecks the precondition ([`Precondition`]), which prevents lost updates.

use std::sync::Arc;
use std::time::Duration;

use tracing::warn;

use super::caches::{check_backing_exists, check_cache_spec};
use super::catalog::{Catalog, blocking_members};
use super::emptiness::{Checked, EmptinessCheck};
use super::lease::SettingsLeases;
use super::{exclusion, indexes};
use crate::dynamo::cluster::{EarlierTwin, NodeContext, ProposalOutcome, ProposeError, SettingsUpdateError};
use crate::kv::admin::{
    BucketDetails, BucketPolicy, BucketRules, BucketSpec, GossipedSettings, Placement, Precondition,
};
use crate::kv::{Error, ErrorCode, ErrorReason, Outcome};
use crate::node::state::NodeState;
use crate::platform::env::Bug;
use crate::protocol::quorum::Level;
use crate::protocol::ring::buckets::{BucketError, set};
use crate::protocol::ring::change::{SuccessorError, classify_successor};
use crate::protocol::ring::grouping::with_delimiter;
use crate::protocol::ring::{BucketKind, Layout, Release};
use crate::protocol::types::{Bucket, Mono};

/// Interval for polling a layout change in progress.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Pause before an emptiness check is repeated.
pub(super) const RECHECK_DELAY: Duration = Duration::from_millis(100);
/// Time that a bucket change gives a progressing layout change to complete, which keeps the live layouts few.
const OVERTAKE_AFTER: Duration = Duration::from_secs(2);
/// Time for which a request that repeats this node's settings waits for a majority that is down.
const REPEAT_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Attempt {
    First,
    Later,
}

/// The service that creates and changes buckets.
pub(crate) struct BucketChanges {
    pub(super) node: Arc<NodeState>,
    pub(super) catalog: Catalog,
    pub(super) leases: SettingsLeases,
    /// Held from an emptiness check to the end of its proposal. Concurrent checks would only outdate each other.
    checking: tokio::sync::Mutex<()>,
}

impl BucketChanges {
    pub(crate) fn new(node: &Arc<NodeState>, catalog: &Catalog) -> Self {
        indexes::serve(&NodeContext::of(&node.layout_manager));
        let leases = SettingsLeases::start(NodeContext::of(&node.layout_manager));
        Self { node: Arc::clone(node), catalog: catalog.clone(), leases, checking: tokio::sync::Mutex::default() }
    }

    /// Proposes the layout that `make` derives from the newest one, retrying on conflict. Returns `None` if no change
    /// is needed.
    pub(super) async fn propose_bucket_change(
        &self,
        deadline: Mono,
        twin: EarlierTwin,
        check: Option<&EmptinessCheck<'_>>,
        make: impl Fn(&Layout) -> Result<Option<Layout>, Error>,
    ) -> Result<Option<Layout>, Error> {
        let deadline = self.node.env.deadline(deadline);
        let layout_manager = &self.node.layout_manager;
        let overtake_at = self.node.env.deadline_in((deadline.left() / 2).min(OVERTAKE_AFTER));
        let clock = &self.node.env.clock;
        let mut turn = None;
        loop {
            let snapshot = layout_manager.snapshot().ok_or_else(Error::not_in_cluster)?;
            let Some(next) = make(snapshot.newest())? else { return Ok(None) };
            if !overtake_at.has_passed() && self.is_change_progressing() {
                clock.sleep(POLL_INTERVAL).await;
                continue;
            }

            let check = check.filter(|check| check.is_needed(&snapshot, &next));
            let proposed = match (classify_successor(&snapshot.chain, snapshot.view().is_complete(), &next), check) {
                (Err(reason), _) => Err(ProposeError::NotNow(reason)),
                (Ok(_), None) => layout_manager.propose_with(next, twin, deadline.left()).await,
                (Ok(_), Some(_)) if turn.is_none() => {
                    turn = Some(
                        self.node.env.timeout(deadline.left(), self.checking.lock()).await.map_err(|_| busy_error())?,
                    );
                    continue;
                }
                (Ok(_), Some(check)) => match Box::pin(check.run(&snapshot, next)).await? {
                    Checked::Passed(next) => layout_manager.propose_with(next, twin, deadline.left()).await,
                    Checked::Again(error) if deadline.left() <= RECHECK_DELAY => return Err(error),
                    Checked::Again(_) => {
                        turn = None;
                        clock.sleep(RECHECK_DELAY).await;
                        continue;
                    }
                },
            };

            match proposed {
                Ok(ProposalOutcome::Won { layout, .. }) => return Ok(Some(layout)),
                Ok(ProposalOutcome::Conflict { .. }) if !deadline.has_passed() => {}
                Ok(ProposalOutcome::Conflict { winner }) => {
                    let detail =
                        format!("a concurrent change was accepted as layout {}; retry the request", winner.version());
                    return Err(passing_error(ErrorCode::LayoutConflict, detail));
                }
                // Another change is in progress, or the proposal is based on an outdated layout.
                Err(ProposeError::NotNow(
                    SuccessorError::Unfinished { .. }
                    | SuccessorError::NothingToAbort { .. }
                    | SuccessorError::Chain(_),
                )) if deadline.left() > POLL_INTERVAL => {
                    clock.sleep(POLL_INTERVAL).await;
                }
                Err(ProposeError::NotNow(reason)) => {
                    let waits = layout_manager
                        .snapshot()
                        .map_or_else(Vec::new, |snapshot| blocking_members(&snapshot))
                        .join(", ");
                    let detail = format!("{reason}; waiting for {waits}; see `quorate status`");
                    return Err(passing_error(ErrorCode::LayoutRefused, detail));
                }
                Err(ProposeError::NotServing) => {
                    return Err(Error::not_serving(ProposeError::NotServing.to_string()));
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
            self.node.layout_manager.snapshot().map_or_else(Vec::new, |snapshot| snapshot.view().pending_steps());
        let up = self.node.peers.up();
        !waits.is_empty() && waits.iter().all(|(store, _)| up.has_working_disk(*store))
    }

    /// Waits until all members with a working disk use the newest layout, or until the deadline.
    pub(super) async fn wait_for_layout_acks(&self, deadline: Mono) {
        let Some(version) = self.node.layout_manager.newest().map(|layout| layout.version()) else { return };
        let have_all_acked = || {
            let Some(snapshot) = self.node.layout_manager.snapshot() else { return true };
            let up = self.node.peers.up();
            let is_behind = |store| {
                let can_ack = store == snapshot.me || up.has_working_disk(store) && up.accepts_writes(store, false);
                can_ack && snapshot.trackers.of(store).ack < version
            };
            !snapshot.newest().members().iter().any(|member| is_behind(member.store))
        };
        self.node.env.deadline(deadline).wait_until(POLL_INTERVAL, have_all_acked).await;
    }

    /// Returns whether applying `spec` would leave the bucket's settings on this node as they are.
    fn has_settings(&self, bucket: &Bucket, spec: &BucketSpec) -> Result<bool, Error> {
        let layout = self.node.newest_layout()?;
        let current = layout.settings(bucket);
        let Some(gossiped) = self.node.buckets.settings(bucket, current.gossip_id()) else { return Ok(false) };
        let wanted = spec.layout_settings(current, &layout.spec().default_bucket)?;
        spec.check_role(&wanted)?;
        let has_layout_half = matches!(set(&layout, bucket, &wanted), Ok(None))
            && spec.delimiter(current, wanted.role)? == current.delimiter();

        let cache = spec.cache_policy(wanted.role)?;
        let policy = spec.policy(cache, self.catalog.default_rules(), current.replicas_in(&layout))?;
        Ok(has_layout_half && gossiped.is_repeated_by(&policy, spec))
    }

    pub(super) async fn apply_settings(
        &self,
        bucket: Bucket,
        spec: BucketSpec,
        guard: Precondition,
        timeout: Duration,
    ) -> Result<(BucketDetails, bool), Error> {
        self.node.ensure_serving()?;
        let deadline = self.node.env.clock.now() + timeout;
        if guard.matches.as_deref() == Some("*") {
            self.check_repeat(&bucket, &spec, deadline).await?;
        }

        let mut attempt = Attempt::First;
        loop {
            match self.try_settings(&bucket, &spec, &guard, attempt, deadline).await {
                Ok(Some(applied)) => return Ok(applied),
                Ok(None) => attempt = Attempt::Later,
                Err(error) if attempt == Attempt::First => return Err(error),
                Err(error) => {
                    let detail = format!("a concurrent change replaced this one, and repeating it failed: {error}");
                    return Err(Error { outcome: Outcome::Unknown, detail, ..error });
                }
            }
        }
    }

    /// Fails early if `spec` repeats this node's settings and no majority is up, so that an application can start anyway.
    /// One that names `protected` must not (I-PROTECT).
    async fn check_repeat(&self, bucket: &Bucket, spec: &BucketSpec, deadline: Mono) -> Result<(), Error> {
        let NodeState { env, buckets, .. } = &*self.node;
        let is_repeat = || spec.protected.is_none() && self.has_settings(bucket, spec) == Ok(true);
        while is_repeat() && deadline.since(env.clock.now()) > REPEAT_TIMEOUT {
            let Err(error @ SettingsUpdateError::TooFew { .. }) = buckets.read_from_majority(REPEAT_TIMEOUT).await
            else {
                break;
            };
            if is_repeat() && !buckets.is_majority_up() {
                return Err(settings_error(&error).with_reason(ErrorReason::UnconfirmedRepeat));
            }
        }
        Ok(())
    }

    /// Writes the settings once. Returns `None` if a concurrent change has left the write without effect.
    async fn try_settings(
        &self,
        bucket: &Bucket,
        spec: &BucketSpec,
        guard: &Precondition,
        attempt: Attempt,
        deadline: Mono,
    ) -> Result<Option<(BucketDetails, bool)>, Error> {
        let node = &*self.node;
        let left = || node.env.deadline(deadline).left();
        let read_settings =
            || async { node.buckets.read_from_majority(left()).await.map_err(|unset| settings_error(&unset)) };
        read_settings().await?;

        // Layout consensus does not protect the gossiped settings, and two creations can propose the same layout.
        let mut lease = None;
        if guard.absent || guard.matches.as_deref().is_some_and(|tag| tag != "*") {
            lease = Some(self.leases.take(&node.newest_layout()?, bucket, deadline).await?);
            read_settings().await?;
        }

        let before = node.newest_layout()?;
        let created = !before.settings(bucket).is_configured();
        let own = node.buckets.settings(bucket, before.settings(bucket).gossip_id());
        let names_state = lease.is_some();
        let is_as_taken = |current: Option<&GossipedSettings>| !names_state || current == own.as_ref();
        let defaults = self.catalog.default_rules();

        if spec.order_by.is_some()
            && created
            && let Some(member) = node.gossiper.member_possibly_before(Release::ORDERED_BUCKETS, left() / 2).await
        {
            let detail =
                format!("order_by needs release {} on every member; upgrade {member}", Release::ORDERED_BUCKETS);
            return Err(Error::refused(ErrorCode::LayoutRefused, detail));
        }
        let cache = check_cache_spec(node, bucket, spec, &before)?;
        Box::pin(check_backing_exists(node, bucket, &cache, deadline)).await?;

        let emptiness = EmptinessCheck::new(node, bucket, spec.ignore_unreachable == Some(true), deadline);
        let make = |newest: &Layout| {
            guard.check(bucket, self.catalog.bucket_etag(bucket, newest.settings(bucket)).as_deref(), true)?;
            next_layout(newest, bucket, spec, defaults)
        };
        let decided = self.propose_bucket_change(deadline, EarlierTwin::Wins, Some(&emptiness), make).await?;
        log_placement_warning(decided.as_ref(), bucket);

        let layout = decided.clone().map_or_else(|| node.newest_layout(), Ok)?;
        let chained = layout.settings(bucket);
        let policy = spec.policy(cache, defaults, chained.replicas_in(&layout))?;
        let changed = node.buckets.change(bucket, chained.gossip_id(), &policy, spec, is_as_taken, left());
        let stored = changed.await.map_err(|unset| unconfirmed_error(&unset, decided.as_ref()))?;
        if let Some(lease) = lease {
            lease.confirm().await?;
        }

        let newest = node.newest_layout()?;
        let current = newest.settings(bucket);
        let stamp = node.buckets.settings(bucket, current.gossip_id()).map(|settings| settings.stamp());
        let is_superseded = match guard.matches.as_deref() {
            // Concurrent changes would starve each other if each repeated until it was the last.
            Some("*") if attempt == Attempt::First => current != chained || stamp != Some(stored.stamp),
            _ => current.gossip_id() != chained.gossip_id(),
        };
        if is_superseded
            && self.has_settings(bucket, spec) != Ok(true)
            && !node.env.buggify.injects(Bug::ChangeInStaleLayout)
        {
            return Ok(None);
        }

        if decided.is_some() {
            self.wait_for_layout_acks(deadline).await;
        }
        node.usage.maintain();
        let behind = exclusion::wait_until_in_effect(node, bucket, &layout, deadline).await;

        let mut details = self.catalog.bucket_details(bucket)?;
        for member in behind.into_iter().chain(stored.missing.iter().map(|store| node.layout_manager.name(*store))) {
            if !details.view.waits_for.contains(&member) {
                details.view.waits_for.push(member);
            }
        }
        Ok(Some((details, created)))
    }
}

/// Returns the layout after `newest` in which `bucket` has the settings of `spec`, or `None` if it has them already.
fn next_layout(
    newest: &Layout,
    bucket: &Bucket,
    spec: &BucketSpec,
    defaults: BucketRules,
) -> Result<Option<Layout>, Error> {
    let current = newest.settings(bucket);
    let wanted = spec.layout_settings(current, &newest.spec().default_bucket)?;
    spec.check_role(&wanted)?;
    let next = set(newest, bucket, &wanted).map_err(|error| bucket_error(&error))?;

    // The policy is stored after the layout, which must not change for a request that then fails.
    let after = next.as_ref().unwrap_or(newest);
    let chained = after.settings(bucket);
    let policy = spec.policy(BucketPolicy::default(), defaults, chained.replicas_in(after))?;
    let kept = chained.effective_n(after);
    if chained.kind() == BucketKind::Linearizable {
        let regions = after.regions().filter(|region| chained.n_in(region) > 0).count();
        check_majority_defaults(&policy, kept, regions)?;
    }
    if let Some((name, level)) = policy.unsatisfiable_levels(kept).first() {
        let requested = chained.replicas_in(after);
        let detail = format!(
            "{name} must be 1 to {kept}, quorum or all, got {level}; the bucket specifies {requested} \
                     replicas, but there are only enough members for {kept}"
        );
        return Err(Error::bad_parameter(detail));
    }
    let delimiter = spec.delimiter(current, wanted.role)?;

    let Some(next) = next else { return Ok(None) };
    indexes::check_kind(&next, bucket)?;
    with_delimiter(next, bucket, delimiter)
        .map(Some)
        .map_err(|error| Error::refused(ErrorCode::Internal, error.to_string()))
}

/// Describes a failure to store the gossiped settings, after the layout `decided` has applied the others.
fn unconfirmed_error(unset: &SettingsUpdateError, decided: Option<&Layout>) -> Error {
    let error = settings_error(unset);
    let Some(layout) = decided else { return error };
    let detail = format!(
        "n, regions and mode were applied in layout {}, but the other settings were not confirmed: {unset}",
        layout.version()
    );
    Error { outcome: Outcome::Unknown, detail, ..error }
}

/// Logs the risk of a bucket's new layout, because an embedded node's `ensure` returns no response.
fn log_placement_warning(decided: Option<&Layout>, bucket: &Bucket) {
    if let Some(warning) = decided.and_then(|layout| Placement::warning_for(layout, bucket)) {
        warn!("{warning}");
    }
}

pub(super) fn busy_error() -> Error {
    passing_error(ErrorCode::LayoutConflict, "concurrent changes left no time for this one; retry the request")
}

/// Returns a refusal that ends with another change, although its code does not say so.
fn passing_error(code: ErrorCode, detail: impl Into<String>) -> Error {
    Error { retry_after: Some(RECHECK_DELAY), ..Error::refused(code, detail) }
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

/// Rejects bucket defaults under which every write to a linearizable bucket with `replicas` replicas would fail.
fn check_majority_defaults(policy: &BucketPolicy, replicas: usize, regions: usize) -> Result<(), Error> {
    let is_weak = policy.w.is_some_and(|w| match w {
        Level::Any => true,
        Level::LocalOne => replicas > 1,
        Level::LocalQuorum => regions > 1,
        w => w.number().is_some_and(|count| 2 * count <= replicas),
    });
    if is_weak || policy.sloppy == Some(true) {
        let detail = "a linearizable bucket writes to a majority of all its replicas; leave w and sloppy unset";
        return Err(Error::bad_parameter(detail));
    }
    Ok(())
}
