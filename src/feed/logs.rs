//! Access to the members' change logs: reading them, and waiting for them to grow.
//!
//! All requests that wait on this node share one outstanding call per feed and member.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::watch;

use super::round::Placement;
use crate::env::Env;
use crate::peers::{Caller, Peers, Rank};
use crate::replica::Replica;
use crate::ring::FeedId;
use crate::transport::messages::changes::{AwaitLog, LogHead, LogPage, ReadLog};
use crate::types::StoreId;

/// Time limit of one call that waits for a log to grow.
const POLL_TIME: Duration = Duration::from_secs(8);
/// Delay before waiting requests are woken after such a call has failed.
const FAILURE_DELAY: Duration = Duration::from_millis(200);

#[derive(Clone)]
pub(super) struct MemberLogs {
    env: Env,
    replica: Replica,
    peers: Peers,
    watched: Arc<Mutex<BTreeMap<FeedId, Watched>>>,
}

#[derive(Default)]
struct Watched {
    grown: watch::Sender<()>,
    /// The head offset that each outstanding call names.
    polls: BTreeMap<StoreId, u64>,
}

impl MemberLogs {
    /// Also serves this node's logs to the other members.
    pub(super) fn start(env: &Env, replica: &Replica, peers: &Peers) -> Self {
        let this = Self { env: env.clone(), replica: replica.clone(), peers: peers.clone(), watched: Arc::default() };
        peers.register(replica.clone(), |replica, _, request| async move { replica.read_change_log(request).await });
        peers.register(this.clone(), |this, caller: Caller, request| async move {
            this.await_local(&request, caller.budget.min(POLL_TIME) / 2).await
        });
        this
    }

    /// Reads a member's log. The page has the status `Failed` if the member does not reply.
    pub(super) async fn read(&self, store: StoreId, request: ReadLog, timeout: Duration) -> LogPage {
        if store == self.replica.identity().store() {
            self.env.timeout(timeout, self.replica.read_change_log(request)).await.unwrap_or_default()
        } else if self.peers.up().is_up(store) {
            self.peers.send(store, &request, timeout).await.unwrap_or_default()
        } else {
            LogPage::default()
        }
    }

    /// Returns the degraded members, unless some partition has no majority without them.
    pub(super) fn dispensable_members(&self, placement: Placement<'_>) -> Vec<StoreId> {
        let up = self.peers.up();
        let degraded: Vec<StoreId> = up.avoided().collect();
        let has_healthy_majority = |partition| {
            let owners = placement.owners(partition);
            2 * owners.iter().filter(|owner| up.rank(**owner) == Rank::Healthy).count() > owners.len()
        };
        if !degraded.is_empty() && placement.partitions().all(has_healthy_majority) { degraded } else { Vec::new() }
    }

    /// Returns a channel that signals when one of the logs may have grown beyond its offset in `heads`.
    pub(super) fn watch(&self, feed: FeedId, heads: &[(StoreId, u64)]) -> watch::Receiver<()> {
        let mut all = self.watched();
        let watched = all.entry(feed).or_default();
        let mut grown = watched.grown.subscribe();
        for &(store, head) in heads {
            match watched.polls.get(&store) {
                Some(polled) if *polled > head => grown.mark_changed(),
                Some(_) => {}
                None => {
                    watched.polls.insert(store, head);
                    self.env.tasks.spawn(self.clone().poll(store, AwaitLog { feed, head }));
                }
            }
        }
        grown
    }

    async fn poll(self, store: StoreId, request: AwaitLog) {
        loop {
            let reply = match store == self.replica.identity().store() {
                true => Some(self.await_local(&request, POLL_TIME / 2).await),
                false => self.peers.send(store, &request, POLL_TIME).await.ok(),
            };
            let head = reply.and_then(|reply| reply.head);
            if head.is_none() {
                self.env.clock.sleep(FAILURE_DELAY).await;
            }
            let mut all = self.watched();
            let Some(watched) = all.get_mut(&request.feed) else { return };
            if head != Some(request.head) || watched.grown.receiver_count() == 0 {
                watched.polls.remove(&store);
                watched.grown.send_replace(());
                if watched.polls.is_empty() {
                    all.remove(&request.feed);
                }
                return;
            }
        }
    }

    async fn await_local(&self, request: &AwaitLog, time: Duration) -> LogHead {
        let grown = self.replica.await_change_log(request.feed, request.head);
        LogHead { head: self.env.timeout(time, grown).await.unwrap_or(Some(request.head)) }
    }

    fn watched(&self) -> MutexGuard<'_, BTreeMap<FeedId, Watched>> {
        self.watched.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
