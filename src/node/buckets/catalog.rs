//! Answers what this node knows of each bucket: its kind, its settings and the defaults of its requests.

use std::sync::Arc;
use std::time::Duration;

use super::names::{self, StoredNames};
use crate::dynamo::cluster::LayoutSnapshot;
use crate::kv::admin::{
    BucketDetails, BucketList, BucketRules, BucketView, DEFAULT_CACHE_TTL, GossipedSettings, HealthWarning, Placement,
};
use crate::kv::index::check_elements;
use crate::kv::{Error, Value};
use crate::node::state::NodeState;
use crate::protocol::index::may_exceed_array_limits;
use crate::protocol::quorum::Level;
use crate::protocol::ring::live::PendingStep;
use crate::protocol::ring::{BucketKind, BucketSettings, Layout};
use crate::protocol::types::Bucket;

/// Read-only access to the settings of buckets.
#[derive(Clone)]
pub(crate) struct Catalog {
    node: Arc<NodeState>,
}

impl Catalog {
    pub(crate) fn new(node: &Arc<NodeState>) -> Self {
        Self { node: Arc::clone(node) }
    }

    pub(crate) fn kind_of(&self, bucket: &Bucket) -> Option<BucketKind> {
        Some(self.node.layout_manager.borrow_snapshot().as_ref()?.newest().settings(bucket).kind())
    }

    pub(crate) fn rules_of(&self, bucket: &Bucket) -> BucketRules {
        self.rules_over(bucket, self.default_rules())
    }

    /// Returns the request defaults and limits that apply unless a bucket overrides them.
    pub(crate) fn default_rules(&self) -> BucketRules {
        let config = self.node.current_config.load();
        let cluster = &config.cluster;
        let node = &config.node;
        BucketRules {
            r: cluster.r,
            w: cluster.w,
            max_value: node.max_value as u64,
            max_siblings: node.max_siblings,
            max_object: node.max_object as u64,
            ..BucketRules::BUILT_IN
        }
    }

    /// Returns the bucket's rules, given the `defaults` of the node or of a listener.
    pub(super) fn rules_over(&self, bucket: &Bucket, defaults: BucketRules) -> BucketRules {
        let snapshot = self.node.layout_manager.borrow_snapshot();
        snapshot.as_ref().map_or(defaults, |snapshot| {
            let settings = snapshot.newest().settings(bucket);
            self.node.buckets.rules(bucket, settings.gossip_id(), self.kind_defaults(bucket, settings.kind(), defaults))
        })
    }

    pub(crate) fn group_by(&self, bucket: &Bucket) -> Option<char> {
        Some(self.node.layout_manager.newest()?.settings(bucket).delimiter()?.byte().into())
    }

    /// Refuses a value that one of the bucket's indexes could hold only in part.
    pub(crate) fn check_indexable(&self, bucket: &Bucket, value: Option<&Value>) -> Result<(), Error> {
        let Some(value) = value.filter(|value| may_exceed_array_limits(&value.bytes)) else { return Ok(()) };
        check_elements(self.node.newest_layout()?.indexes_of(bucket), value)
    }

    pub(crate) fn is_ordered(&self, bucket: &Bucket) -> bool {
        self.node.layout_manager.newest().is_some_and(|layout| layout.settings(bucket).order_by.is_some())
    }

    pub(crate) fn is_linearizable(&self, bucket: &Bucket) -> bool {
        self.kind_of(bucket) == Some(BucketKind::Linearizable)
    }

    pub(crate) fn configured(&self) -> Result<BucketList, Error> {
        let layout = self.node.newest_layout()?;
        let configured = layout.spec().buckets.iter().filter(|(_, settings)| settings.is_configured());
        let buckets = configured.map(|(bucket, _)| self.bucket_view(bucket));
        Ok(BucketList { buckets: buckets.collect::<Result<_, _>>()?, ..BucketList::default() })
    }

    pub(crate) async fn all(&self, timeout: Duration) -> Result<BucketList, Error> {
        let snapshot = self.node.layout_manager.snapshot().ok_or_else(Error::not_in_cluster)?;
        let StoredNames { mut names, incomplete } =
            names::of_members(&self.node, &snapshot, self.default_rules().r, timeout).await;
        names.extend(self.configured()?.buckets.into_iter().map(|view| view.bucket));
        names.extend(self.node.newest_layout()?.indexes().iter().map(|index| index.bucket.to_string()));

        let buckets = names.iter().filter_map(|name| Bucket::new(name).ok()).map(|bucket| self.bucket_view(&bucket));
        Ok(BucketList { buckets: buckets.collect::<Result<_, _>>()?, incomplete, ..BucketList::default() })
    }

    pub(super) fn bucket_view(&self, bucket: &Bucket) -> Result<BucketView, Error> {
        let snapshot = self.node.layout_manager.snapshot().ok_or_else(Error::not_in_cluster)?;
        Ok(self.describe(&snapshot, bucket).view)
    }

    pub(super) fn bucket_details(&self, bucket: &Bucket) -> Result<BucketDetails, Error> {
        let snapshot = self.node.layout_manager.snapshot().ok_or_else(Error::not_in_cluster)?;
        let settings = snapshot.newest().settings(bucket);
        let drift = self.lock_clock_drift(settings.kind());
        Ok(BucketDetails {
            needs_creation: !settings.is_configured() && self.node.options.load().refuse_unknown_buckets,
            max_clock_drift: drift.map(|drift| format!("{}ms", drift.as_micros().div_ceil(1_000))),
            placement: Some(Placement::new(&snapshot.chain, bucket, &self.rules_of(bucket))),
            ..self.describe(&snapshot, bucket)
        })
    }

    /// Returns the time by which a lock may expire early, for the kind of bucket that has locks.
    pub(super) fn lock_clock_drift(&self, kind: BucketKind) -> Option<Duration> {
        (kind == BucketKind::Linearizable).then(|| self.node.current_config.load().cluster.max_clock_drift)
    }

    /// Returns the bucket's settings, and how far they have spread.
    fn describe(&self, snapshot: &LayoutSnapshot, bucket: &Bucket) -> BucketDetails {
        let settings = snapshot.newest().settings(bucket);
        let policy = self.node.buckets.policy(bucket, settings.gossip_id());
        let defaults = self.kind_defaults(bucket, settings.kind(), self.default_rules());

        let mut details = BucketDetails::new(bucket, settings, &policy, defaults);
        details.view.layout = snapshot.newest().version();
        details.view.waits_for = self.lagging_members(snapshot, settings);
        details.view.etag = self.bucket_etag(bucket, settings);
        details
    }

    /// Returns the names of the members that block the layout change, or that may not use a bucket's current settings.
    fn lagging_members(&self, snapshot: &LayoutSnapshot, settings: &BucketSettings) -> Vec<String> {
        let Self { node } = self;
        let newest = snapshot.newest();
        let up = node.peers.up();
        let gossip = node.gossiper.snapshot();
        let has_same_table = |id| gossip.of(id).is_some_and(|it| it.buckets == Some(node.buckets.hash()));
        // Without a majority, this node may be the one that is behind.
        let has_majority = node.buckets.is_majority_up();

        let mut names = blocking_members(snapshot);
        for member in newest.members() {
            let ack = snapshot.trackers.of(member.store).ack;
            let is_healthy = up.has_working_disk(member.store) && up.accepts_writes(member.store, false);
            let may_lack_settings = || settings.is_configured() && !has_same_table(member.node);
            let is_behind = if is_healthy || member.store == snapshot.me {
                // A member that is up gets each change at once, and gossip brings its tracker after a start.
                let has_returned = up.get(member.store).is_some_and(|peer| peer.since > node.buckets.changed_at());
                (1..newest.version()).contains(&ack)
                    || member.store != snapshot.me && has_returned && may_lack_settings()
            } else {
                !has_majority || ack < newest.version() || may_lack_settings()
            };
            if is_behind && !names.contains(&member.name) {
                names.push(member.name.clone());
            }
        }
        names
    }

    /// Returns the ETag of a bucket's settings, or `None` if the bucket is not configured.
    pub(super) fn bucket_etag(&self, bucket: &Bucket, chained: &BucketSettings) -> Option<String> {
        let own = self.node.buckets.settings(bucket, chained.gossip_id());
        chained.is_configured().then(|| settings_etag(bucket, chained, own.as_ref()))
    }

    /// Returns one warning for all buckets whose R or W exceeds their replica count, as can happen after members leave.
    pub(crate) fn unsatisfiable_levels_warning(&self, layout: &Layout) -> Option<HealthWarning> {
        let beyond = |(bucket, chained): (&Bucket, &BucketSettings)| {
            let kept = chained.effective_n(layout);
            let levels = self.node.buckets.policy(bucket, chained.gossip_id()).unsatisfiable_levels(kept);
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

    /// Replaces the `defaults` for which the bucket's kind has its own.
    fn kind_defaults(&self, bucket: &Bucket, kind: BucketKind, defaults: BucketRules) -> BucketRules {
        match kind {
            BucketKind::Cache => self.cache_defaults(bucket, defaults),
            // The cluster's defaults may be weaker than a majority.
            BucketKind::Linearizable => BucketRules { r: Level::Quorum, w: Level::Quorum, ..defaults },
            BucketKind::Siblings | BucketKind::LastWriteWins | BucketKind::Mergeable(_) => defaults,
        }
    }

    /// Gives a cache the default TTL, and its backing bucket's levels and value limit. Without one, reads need one copy.
    fn cache_defaults(&self, bucket: &Bucket, defaults: BucketRules) -> BucketRules {
        let Some(cache) = self.node.cache.bucket(bucket) else { return defaults };
        let BucketRules { r, w, sloppy, max_value, .. } = match cache.backing() {
            Some(backing) => self.node.buckets.rules(backing, cache.layout().settings(backing).gossip_id(), defaults),
            None => BucketRules { r: Level::One, ..defaults },
        };
        BucketRules { ttl: Some(DEFAULT_CACHE_TTL), r, w, sloppy, max_value, ..defaults }
    }
}

fn settings_etag(bucket: &Bucket, chained: &BucketSettings, own: Option<&GossipedSettings>) -> String {
    let BucketSettings { id, generation, n, n_in_region, mode, role, order_by: _ } = chained;
    let text = format!("{bucket} {id} {generation} {n} {n_in_region:?} {} {}", mode.as_str(), role.as_str());
    let mut hasher = blake3::Hasher::new();
    hasher.update(text.as_bytes());
    if let Some(own) = own {
        hasher.update(&own.encode());
    }
    hasher.finalize().to_hex()[..16].to_owned()
}

/// Returns the names of the members that block the layout change, excluding those that are only waiting for others.
pub(super) fn blocking_members(snapshot: &LayoutSnapshot) -> Vec<String> {
    let waits = snapshot.view().pending_steps();
    let is_blocking = waits.iter().any(|(_, awaited)| *awaited != PendingStep::SyncAck);
    let name = |store| {
        let newest = snapshot.newest();
        newest.member_by_store(store).map(|index| newest.member(index).name.clone())
    };
    let to_report = waits.into_iter().filter(|(_, awaited)| !is_blocking || *awaited != PendingStep::SyncAck);
    to_report.filter_map(|(store, _)| name(store)).collect()
}
