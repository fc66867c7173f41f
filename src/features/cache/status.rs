//! The periodic status exchange between all members. It runs only while the cluster has cache buckets.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio_util::sync::{CancellationToken, DropGuard};

use super::messages::Status;
use super::state::Cache;
use crate::dynamo::peers::ExtensionError;
use crate::protocol::types::StoreId;

const STATUS_INTERVAL: Duration = Duration::from_millis(250);
const STATUS_TIMEOUT: Duration = Duration::from_millis(500);

impl Cache {
    /// Keeps one exchange task running for each other member.
    pub(super) async fn run_status_exchanges(self: Arc<Self>) {
        let mut running: BTreeMap<StoreId, DropGuard> = BTreeMap::new();
        loop {
            self.catalog_changed.notified().await;
            let members = self.other_members();
            self.contacts.set_members(&members);
            running.retain(|store, _| members.contains(store));
            for store in members {
                running.entry(store).or_insert_with(|| {
                    if self.unconfirmed.inherited.contains_key(&store) {
                        // The member then includes this node in its revalidations.
                        self.contacts.count_miss(store, None);
                    }
                    let (this, stop) = (Arc::clone(&self), CancellationToken::new());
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

    async fn exchange_status(&self, store: StoreId) {
        let reply = self.peers.send(store, &self.status_for(store), STATUS_TIMEOUT).await;
        match &reply {
            Ok(status) => self.contacts.on_message(store, Some(status)),
            Err(ExtensionError::Unsupported) => self.contacts.on_message(store, None),
            Err(error) => self.contacts.on_failure(store, error.is_refused()),
        }
    }

    pub(super) fn status_for(&self, store: StoreId) -> Status {
        let layout = self.catalog().version.layout;
        self.contacts.status_for(store, self.boot, layout)
    }
}
