//! The periodic status exchange between all members. It runs only while the cluster has cache buckets.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio_util::sync::{CancellationToken, DropGuard};

use super::catalog::CacheBucket;
use super::messages::Status;
use super::state::Cache;
use crate::protocol::types::{Mono, StoreId};

const STATUS_INTERVAL: Duration = Duration::from_millis(250);
const STATUS_TIMEOUT: Duration = Duration::from_millis(500);
/// Age up to which a cache delays its loads for the members' statuses.
const NEW_CACHE_WAIT: Duration = STATUS_INTERVAL.saturating_mul(3);
const NEW_CACHE_POLL_INTERVAL: Duration = Duration::from_millis(10);

impl Cache {
    /// Keeps one exchange task running for each other member.
    pub(super) async fn run_status_exchanges(self: Arc<Self>) {
        let mut running: BTreeMap<StoreId, DropGuard> = BTreeMap::new();
        loop {
            self.catalog_changed.notified().await;
            let members = self.contact_peers();
            self.contacts.set_members(&members);
            running.retain(|store, _| members.contains(store));

            for store in members {
                running.entry(store).or_insert_with(|| {
                    if self.unconfirmed.inherited.contains_key(&store) {
                        // The member then includes this node in its revalidations.
                        self.contacts.count_miss(store, None);
                    }
                    let this = Arc::clone(&self);
                    let stop = CancellationToken::new();
                    let guard = stop.clone().drop_guard();
                    self.env.tasks.spawn(async move {
                        while !stop.is_cancelled() {
                            let next = this.env.clock.sleep(STATUS_INTERVAL);
                            this.exchange_status(store).await;
                            next.await;
                        }
                    });
                    guard
                });
            }
        }
    }

    /// Returns the other members, or none if there is no cache bucket.
    pub(super) fn other_members(&self) -> Vec<StoreId> {
        let catalog = self.catalog();
        let members = catalog.buckets.values().take(1).flat_map(|bucket| bucket.layout().members());
        members.map(|member| member.store).filter(|store| *store != self.me).collect()
    }

    /// Returns the other nodes that can coordinate a write, which in a fleet include its guests.
    pub(super) fn contact_peers(&self) -> Vec<StoreId> {
        if self.catalog().buckets.is_empty() { Vec::new() } else { self.peers.guests().added_to(self.other_members()) }
    }

    pub(super) async fn exchange_status(&self, store: StoreId) {
        let reply = self.peers.call(store, &self.status_for(store), STATUS_TIMEOUT).await;
        match &reply {
            Ok(status) => self.contacts.on_message(store, status),
            Err(error) => self.contacts.on_failure(store, error),
        }
    }

    pub(super) fn status_for(&self, store: StoreId) -> Status {
        // Read before the misses, so that they include those of the last write.
        let has_stopped = self.has_stopped();
        let catalog = self.catalog();
        let status = self.contacts.status_for(store, self.boot, catalog.version.layout);
        Status { knows_settings: !catalog.lacks_settings, has_stopped, ..status }
    }

    /// Waits briefly until the members have reported that they know a new cache. Before that they may not announce the
    /// changes of its backing bucket, so an entry would have to be loaded again.
    pub(super) async fn wait_until_members_know(&self, bucket: &CacheBucket, deadline: Mono) {
        let clock = &self.env.clock;
        let until = (bucket.first_seen + NEW_CACHE_WAIT).min(clock.now() + deadline.since(clock.now()) / 2);
        let is_awaited = |member: StoreId| {
            !self.contacts.is_informed(member, bucket.layout().version()) && !self.contacts.is_unreachable(member)
        };
        let do_all_know = || clock.now() >= until || !self.other_members().into_iter().any(is_awaited);
        self.env.no_deadline().wait_until(NEW_CACHE_POLL_INTERVAL, do_all_know).await;
    }
}
