//! Checks the sender and target of a peer's request, and builds refusals.

use std::sync::Arc;

use crate::dynamo::cluster::LayoutSnapshot;
use crate::dynamo::coordinator::state::Coordinator;
use crate::dynamo::peers::Caller;
use crate::dynamo::replica::Place;
use crate::platform::transport::Hello;
use crate::platform::transport::messages::{RefusalCode, RefusalReply, Target};
use crate::protocol::causality::MergeRules;
use crate::protocol::ring::Layout;
use crate::protocol::ring::validation::{LayoutRejection, LayoutRejectionReason};
use crate::protocol::types::{Bucket, Key, ObjectId};

pub(crate) struct ResolvedTarget {
    pub(crate) id: ObjectId,
    pub(crate) place: Place,
    pub(crate) rules: MergeRules,
    pub(crate) class: u16,
}

impl Coordinator {
    pub(super) fn snapshot_for_peer(&self) -> Result<Arc<LayoutSnapshot>, RefusalReply> {
        let snapshot = self.inner.layout_manager.snapshot();
        snapshot.ok_or_else(|| RefusalReply::new(RefusalCode::Layout, "this node is not in a cluster yet"))
    }

    /// Fetches the caller's layouts if they are newer, and then checks it as [`Self::check_sender`] does.
    pub(crate) async fn accept_caller(&self, caller: &Caller) -> Result<Arc<LayoutSnapshot>, RefusalReply> {
        self.inner.layout_manager.catch_up_with_sender(&caller.hello, caller.newest_layout).await;
        self.check_sender(&caller.hello)
    }

    /// Returns the layout snapshot if the sender is a member of a live layout, or a guest.
    pub(crate) fn check_sender(&self, from: &Hello) -> Result<Arc<LayoutSnapshot>, RefusalReply> {
        let snapshot = self.snapshot_for_peer()?;

        if snapshot.chain.removed_stores().contains(&from.store) {
            let detail = "the sender was permanently removed from the cluster; stop it and empty its data directory";
            return Err(RefusalReply::new(RefusalCode::Ended, detail));
        }
        if snapshot.chain.live().iter().all(|layout| layout.member_by_store(from.store).is_none())
            && !self.inner.peers.guests().contains(from.store)
        {
            return Err(RefusalReply::new(
                RefusalCode::NotOwner,
                "the sender is not a member of any live layout known to this node",
            ));
        }
        Ok(snapshot)
    }

    pub(crate) fn resolve_target(&self, layout: &Layout, target: Target) -> Result<ResolvedTarget, RefusalReply> {
        let bucket = Bucket::or_hidden(&target.bucket).map_err(RefusalReply::malformed)?;
        let key = Key::new(target.key).map_err(RefusalReply::malformed)?;
        let id = ObjectId::new(bucket, key);

        let settings = layout.settings(&id.bucket);
        check_generation(target.generation, settings.generation)?;

        let place = Place::of(layout.grid(), &id, target.generation);
        let rules = settings.kind().merge_rules(self.inner.idempotency_window);
        let class = layout.class_of(settings);
        Ok(ResolvedTarget { id, place, rules, class })
    }

    pub(crate) fn layout_refusal(&self, refusal: LayoutRejection) -> RefusalReply {
        self.inner.metrics.layout.refused.inc();
        let (reason, detail) = match refusal.why {
            LayoutRejectionReason::Ended => (RefusalCode::Ended, "the sender was permanently removed from the cluster"),
            LayoutRejectionReason::Behind => {
                (RefusalCode::Layout, "the request uses an outdated layout; this node has a newer one")
            }
            LayoutRejectionReason::NotLive => {
                (RefusalCode::Layout, "none of the request's layouts is live on this node")
            }
            LayoutRejectionReason::NotOwner => {
                (RefusalCode::NotOwner, "this node does not own the key in the request's layouts")
            }
            LayoutRejectionReason::NotFallback => (RefusalCode::NotOwner, "this node is not a fallback for the key"),
            LayoutRejectionReason::Syncing => (RefusalCode::Syncing, "this node is still syncing the partition"),
            LayoutRejectionReason::Superseded => {
                (RefusalCode::Layout, "this node already serves reads from a newer layout")
            }
        };
        RefusalReply { live: refusal.live, ..RefusalReply::new(reason, detail) }
    }
}

pub(super) fn check_generation(requested: u64, current: u64) -> Result<(), RefusalReply> {
    if requested == current {
        return Ok(());
    }
    Err(RefusalReply::new(
        RefusalCode::Layout,
        format!("bucket generation mismatch: this node has generation {current}"),
    ))
}
