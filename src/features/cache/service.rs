//! Handlers for the cache messages of peers.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;

use super::announce::{Announcer, MAX_ANNOUNCEMENTS};
use super::backing::CacheHost;
use super::catalog::Target;
use super::handoff::{self, Handoff};
use super::invalidate::Required;
use super::messages::{
    CacheKey, CacheRecord, Invalidate, Lookup, LookupReply, Ping, Probe, ProbeReply, Receipt, Status, UpdateLease,
    store_to_wire,
};
use super::state::{Cache, PEER_TIMEOUT};
use super::table::ChangeFrom;
use crate::dynamo::peers::Caller;
use crate::dynamo::replica::Replica;
use crate::kv::ErrorCode;
use crate::platform::request::{CallerTrace, RequestContext};
use crate::protocol::types::{Bucket, Key, StoreId, TraceId};

impl Cache {
    /// Connects the cache to its node and starts serving peers.
    pub(crate) fn serve(self: &Arc<Self>, replica: &Replica, host: impl CacheHost + 'static) {
        self.host.get_or_init(|| Box::new(host));
        self.peers.register((), |(), _, _: Ping| async {});
        self.peers.register(Arc::clone(self), Self::handle_lookup);
        self.peers.register(Arc::clone(self), Self::handle_lease);
        self.peers.register(Arc::clone(self), Self::handle_invalidate);
        self.peers.register(Arc::clone(self), Self::handle_status);
        self.peers.register(Arc::clone(self), Self::handle_probe);
        self.peers.register(Arc::clone(self), Self::handle_operation);
        self.peers.register(Arc::clone(self), Self::handle_relay);
        self.peers.register(Arc::clone(self), Self::handle_reorder);
        self.peers.register(Arc::clone(self), Self::handle_list);
        handoff::serve(self);
        let (queue, changes) = mpsc::channel(MAX_ANNOUNCEMENTS);
        replica.observe_commits(Announcer { cache: Arc::downgrade(self), queue });
        self.env.tasks.spawn(Arc::clone(self).run_announcements(changes));
        self.env.tasks.spawn(Arc::clone(self).run_status_exchanges());
    }

    fn target(&self, key: &CacheKey) -> Option<Target> {
        Some(Target::new(&self.bucket(&Bucket::new(&key.bucket).ok()?)?, &Key::new(key.key.clone()).ok()?))
    }

    /// Returns the target if the sender has the same generation and source of the bucket.
    pub(super) fn shared_target(&self, key: &CacheKey) -> Option<Target> {
        self.target(key).filter(|target| target.bucket.namespace == key.namespace)
    }

    async fn handle_status(self: Arc<Self>, caller: Caller, status: Status) -> Status {
        self.contacts.on_message(caller.hello.store, &status);
        self.status_for(caller.hello.store)
    }

    async fn handle_probe(self: Arc<Self>, _: Caller, message: Probe) -> ProbeReply {
        let target = self.shared_target(&message.key);
        target.map(|target| self.probe_here(&target, message.values_after, message.request)).unwrap_or_default()
    }

    async fn handle_lookup(self: Arc<Self>, caller: Caller, message: Lookup) -> LookupReply {
        self.contacts.on_message(caller.hello.store, &message.status);
        let Some(target) = self.shared_target(&message.key) else { return LookupReply::default() };

        let deadline = self.env.clock.now() + Duration::from_millis(message.wait_ms);
        let lacking = message.lacks_entry.then_some(caller.hello.store);
        let mut out_of_contact: Vec<_> = self.out_of_contact(&target).collect();

        let parent = TraceId::of_traceparent(message.traceparent.as_bytes());
        let trace = parent.map(|parent| CallerTrace::new(parent, [&*message.tracestate]));
        let context = RequestContext { caller: trace, ..RequestContext::current() };
        let result = context.scope(self.lookup_here(&target, message.lease, lacking, deadline)).await;
        let result = self.or_stale(&target, result);

        out_of_contact.extend(self.out_of_contact(&target));
        out_of_contact.sort();
        out_of_contact.dedup();

        let reply = match result {
            Ok(found) => LookupReply {
                outcome: found.outcome.into(),
                is_provisional: found.entry.as_ref().is_some_and(|entry| entry.is_provisional()),
                record: found.entry.map(|entry| entry.to_wire(self.env.clock.now())),
                ..LookupReply::default()
            },
            Err(error) if error.code == ErrorCode::NotServing => LookupReply::default(),
            Err(error) => LookupReply {
                error: Some(error.to_peer_json()),
                record: self
                    .table
                    .peek(&target)
                    .filter(|entry| entry.record.is_marker())
                    .map(|entry| entry.record.clone()),
                ..LookupReply::default()
            },
        };
        LookupReply { out_of_contact: out_of_contact.into_iter().map(store_to_wire).collect(), ..reply }
    }

    async fn handle_lease(self: Arc<Self>, _: Caller, message: UpdateLease) {
        if let Some(target) = self.shared_target(&message.key) {
            self.update_lease_here(&target, message).await;
        }
    }

    fn out_of_contact<'a>(&'a self, target: &'a Target) -> impl Iterator<Item = StoreId> + 'a {
        self.local_owners(target).filter(|owner| self.contacts.is_out_of_contact(*owner))
    }

    async fn handle_invalidate(self: Arc<Self>, caller: Caller, message: Invalidate) -> u32 {
        let Some(target) = self.target(&message.key) else { return 0 };
        let mut change = message.replacement.unwrap_or_default();
        let is_same_bucket = target.bucket.namespace == message.key.namespace;
        if !is_same_bucket {
            change = change.to_marker();
            change.backing = None;
        }
        let is_local = match target.bucket.layout().region_of(caller.hello.store) {
            Some(region) => region == target.bucket.region,
            None => caller.hello.region == target.bucket.region && self.peers.guests().contains(caller.hello.store),
        };
        let from = if is_local { ChangeFrom::ThisRegion } else { ChangeFrom::OtherRegion };
        let receipt = self.receive(&target, change.clone(), &message.missed_by, from);
        let is_kept = receipt != Receipt::NotKept && is_same_bucket;

        // The marker may have removed a newer entry here, and the other owners must not keep a later state of that.
        if from == ChangeFrom::OtherRegion
            && target.bucket.backing().is_none()
            && let Some(entry) = self.table.peek(&target)
            && entry.record.version > change.version
            && entry.record.written == change.written
            && entry.record.is_marker()
        {
            let others = self.local_owners(&target).filter(|owner| *owner != self.me);
            // It has a base, so that it does not count as a write that an operation has overtaken.
            self.deliver(
                &target,
                &CacheRecord { base: entry.record.version, ..entry.record.clone() },
                others,
                PEER_TIMEOUT,
            );
        }

        // The sender may have new owners, to which this node must pass on the changes of senders that are behind.
        self.layouts.catch_up_with_sender(&caller.hello, caller.newest_layout).await;
        let has_moved = target.bucket.moves.of(target.partition) > caller.newest_layout;
        // A former owner may have handed off the entry that this change replaces.
        let must_pass_on = has_moved && (is_kept || is_same_bucket && Handoff::applies_to(&target.bucket));
        let has_reached_owners = !must_pass_on || Box::pin(self.pass_on(&target, change, caller.budget / 2)).await;
        (if is_kept && has_reached_owners { receipt } else { Receipt::NotKept }) as u32
    }

    /// Delivers a change from a sender with an older layout to this region's owners. Returns whether all have it.
    async fn pass_on(self: &Arc<Self>, target: &Target, change: CacheRecord, wait: Duration) -> bool {
        let now = self.env.clock.now();
        // Applying a change from another region may have raised its version.
        let applied = if target.bucket.backing().is_some() { None } else { self.table.peek(target) };
        let change = applied.map_or(change, |entry| entry.to_wire(now));
        let others = || self.local_owners(target).filter(|owner| *owner != self.me);
        let mut delivery = self.deliver(target, &change, others(), PEER_TIMEOUT);
        let deadline = now + wait.min(PEER_TIMEOUT / 2);
        // Cannot fail, because no owner is required.
        let _ = self.confirm(target, &mut delivery, &Required::default(), deadline, deadline).await;
        others().all(|owner| delivery.confirmed.contains(&owner))
    }
}
