//! Access to the members' change logs: reading them, and waiting for them to grow.
//!
//! All requests that wait on this node share one outstanding call per feed and member.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::oneshot;

use super::round::Placement;
use super::waiters::{Head, Waiters};
use crate::dynamo::cluster::NodeContext;
use crate::dynamo::peers::{Caller, Peers, Rank};
use crate::dynamo::replica::Replica;
use crate::platform::env::Env;
use crate::platform::transport::messages::changes::{AwaitLog, LogHead, LogPage, ReadLog};
use crate::protocol::ring::FeedId;
use crate::protocol::types::StoreId;
use crate::protocol::types::sync::Mutex;

/// Time limit of one call that waits for a log to grow.
const POLL_TIME: Duration = Duration::from_secs(8);
/// Pause after a log has grown, so that the next call covers several commits.
const POLL_PAUSE: Duration = Duration::from_millis(2);
/// Delay before waiting requests are woken after such a call has failed.
const FAILURE_DELAY: Duration = Duration::from_millis(200);

#[derive(Clone)]
pub(super) struct MemberLogs {
    env: Env,
    replica: Replica,
    peers: Peers,
    watched: Arc<Mutex<BTreeMap<FeedId, Waiters>>>,
}

/// A request that waits for the logs to grow.
pub(super) struct Wait<'a> {
    logs: &'a MemberLogs,
    feed: FeedId,
    number: u64,
    /// Closed when a log may have an entry for the request.
    pub(super) woken: oneshot::Receiver<()>,
}

impl Wait<'_> {
    /// Ends the wait, and returns the positions before which the logs have no entry for the request.
    pub(super) fn finish(&self) -> Vec<Head> {
        self.logs.update(self.feed, |waiters| waiters.remove(self.number))
    }
}

impl Drop for Wait<'_> {
    fn drop(&mut self) {
        self.finish();
    }
}

impl MemberLogs {
    /// Also serves this node's logs to the other members.
    pub(super) fn start(context: &NodeContext) -> Self {
        let NodeContext { env, replica, peers, .. } = context;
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
            self.peers.call(store, &request, timeout).await.unwrap_or_default()
        } else {
            LogPage::default()
        }
    }

    /// Returns the degraded members, unless some partition has no majority without them.
    pub(super) fn dispensable_members(&self, placement: Placement<'_>) -> Vec<StoreId> {
        let up = self.peers.up();
        let degraded: Vec<StoreId> = up.avoided().collect();
        let is_healthy = |owner| up.rank(owner) == Rank::Healthy;
        if !degraded.is_empty() && placement.has_majority(is_healthy) { degraded } else { Vec::new() }
    }

    /// Waits for a key with `prefix` after one of `heads`.
    pub(super) fn watch(&self, feed: FeedId, prefix: &Bytes, heads: &[Head]) -> Wait<'_> {
        let (wake, woken) = oneshot::channel();
        let (number, unpolled) = self.update(feed, |waiters| waiters.add(prefix.clone(), heads, wake));
        for Head { store, position, .. } in unpolled {
            self.env.tasks.spawn(self.clone().poll(store, AwaitLog { feed, head: position.offset }));
        }
        Wait { logs: self, feed, number, woken }
    }

    async fn poll(self, store: StoreId, mut request: AwaitLog) {
        loop {
            let LogHead { head, growth } = if store == self.replica.identity().store() {
                self.await_local(&request, POLL_TIME / 2).await
            } else {
                self.peers.call(store, &request, POLL_TIME).await.unwrap_or_default()
            };
            if head.is_none() {
                self.env.clock.sleep(FAILURE_DELAY).await;
            }
            let is_silent = head == Some(request.head);
            request.head = growth.as_ref().map_or(request.head, |growth| growth.end.offset);
            let record = |waiters: &mut Waiters| {
                if is_silent { waiters.on_silence(store) } else { waiters.on_growth(store, growth) }
            };
            if !self.update(request.feed, record) {
                return;
            }
            if !is_silent {
                self.env.clock.sleep(POLL_PAUSE).await;
            }
        }
    }

    async fn await_local(&self, request: &AwaitLog, time: Duration) -> LogHead {
        let grown = self.replica.await_change_log(request.feed, request.head);
        match self.env.timeout(time, grown).await {
            Ok(head) => LogHead { head, growth: self.replica.read_log_growth(request.feed, request.head).await },
            Err(_) => LogHead { head: Some(request.head), growth: None },
        }
    }

    fn update<T>(&self, feed: FeedId, change: impl FnOnce(&mut Waiters) -> T) -> T {
        let mut all = self.watched.lock();
        let waiters = all.entry(feed).or_default();
        let result = change(waiters);
        if waiters.is_idle() {
            all.remove(&feed);
        }
        result
    }
}
