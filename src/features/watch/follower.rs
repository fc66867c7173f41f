//! The task that follows each member's log of one bucket, and the rules by which a link causes a reset.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::messages::{ChangedKeys, LogPosition, PollKeys};
use super::state::Watches;
use crate::platform::env::Bug;
use crate::platform::env::join::join_all;
use crate::platform::transport::RpcError;
use crate::protocol::types::{Bucket, StoreId};

/// Time for which a member holds a poll if it has no change.
pub(super) const PEER_WAIT: Duration = Duration::from_secs(1);
pub(super) const PEER_TIMEOUT: Duration = Duration::from_secs(2);
/// Pause between two polls, in which the changes of a busy bucket collect into one reply.
const POLL_DELAY: Duration = Duration::from_millis(1);
const RETRY_DELAY: Duration = Duration::from_millis(250);

/// The state of the polls to one member.
#[derive(Clone, Copy, PartialEq, Eq)]
enum LinkState {
    /// No poll has ended yet.
    Starting,
    Following,
    Unreachable,
    /// The member serves requests but reports no changes, because it is starting or at a limit.
    Silent,
}

/// The states of a follower's links.
#[derive(Clone)]
pub(super) struct Links(watch::Sender<BTreeMap<StoreId, LinkState>>);

impl Links {
    pub(super) fn new(me: StoreId) -> Self {
        Self(watch::Sender::new(BTreeMap::from([(me, LinkState::Starting)])))
    }

    /// Completes once every member has responded or failed, after which the start causes no more resets.
    pub(super) async fn started(&self) {
        // The sender lives as long as `self`.
        let _ = self.0.subscribe().wait_for(|links| links.values().all(|link| *link != LinkState::Starting)).await;
    }

    /// Returns whether a member can change keys without reporting it.
    pub(super) fn has_silent_member(&self) -> bool {
        self.0.borrow().values().any(|link| *link == LinkState::Silent)
    }

    pub(super) fn is_following(&self, member: StoreId) -> bool {
        self.0.borrow().get(&member) == Some(&LinkState::Following)
    }
}

/// The polls to one member, which may be this node.
pub(super) struct Link {
    pub(super) watches: Arc<Watches>,
    pub(super) member: StoreId,
    bucket: Bucket,
    links: Links,
    state: LinkState,
    position: Option<LogPosition>,
}

impl Link {
    /// Builds the next poll for all keys.
    pub(super) fn request(&self) -> PollKeys {
        let wait_ms = PEER_WAIT.as_millis() as u64;
        PollKeys { bucket: self.bucket.to_string(), after: self.position, wait_ms, ..PollKeys::default() }
    }

    /// Sends a poll, and calls `reset` if any of the member's keys may have changed without a report.
    pub(super) async fn poll(&mut self, request: &PollKeys, reset: impl FnOnce()) -> ChangedKeys {
        let (state, reply) = self.send(request).await;
        let Watches { env, metrics, .. } = &*self.watches;

        // A lost member may have answered reads with older values than the other replicas will.
        let is_lost = state != self.state && state != LinkState::Following;
        // Mark a silent member before the reset, so that the waiters that it wakes start to poll. Set any other state
        // after it, so that `started` completes only when the first resets are in the log.
        if is_lost && state == LinkState::Silent {
            self.publish_state(state);
        }
        if (is_lost && !env.buggify.injects(Bug::WatchIgnoresLostMember))
            || (reply.reset && !env.buggify.injects(Bug::WatchIgnoresMemberReset))
        {
            metrics.watch.resets.inc();
            reset();
        }

        metrics.watch.notifications.inc_by(reply.keys.len() as u64);
        if state != self.state {
            self.publish_state(state);
        }
        self.state = state;
        self.position = reply.position;
        reply
    }

    async fn send(&self, request: &PollKeys) -> (LinkState, ChangedKeys) {
        let Watches { peers, me, .. } = &*self.watches;
        let reply = if self.member == *me {
            Ok(self.watches.serve(*me, request).await)
        } else {
            peers.call(self.member, request, PEER_TIMEOUT).await
        };
        match reply {
            Ok(reply) if reply.position.is_some() => (LinkState::Following, reply),
            Err(RpcError::NotSent(_) | RpcError::Unknown(_)) => (LinkState::Unreachable, ChangedKeys::default()),
            Ok(_) | Err(_) => (LinkState::Silent, ChangedKeys::default()),
        }
    }

    /// Waits until the next poll may be sent.
    pub(super) async fn pause(&self) {
        self.watches.env.clock.sleep(if self.state == LinkState::Following { POLL_DELAY } else { RETRY_DELAY }).await;
    }

    /// Gives up the position, so that the next poll causes a reset.
    pub(super) fn suspend(&mut self) {
        self.state = LinkState::Starting;
        self.position = None;
        self.publish_state(self.state);
    }

    fn publish_state(&self, state: LinkState) {
        self.links.0.send_modify(|links| links.extend([(self.member, state)]));
    }
}

/// Runs `follow` for each member of the live layouts, and again whenever they change.
pub(super) async fn follow_members<F: Future>(
    watches: Arc<Watches>,
    bucket: Bucket,
    links: Links,
    follow: impl Fn(Link) -> F,
) {
    let mut layouts = watches.layouts.changes();
    let is_fixed = watches.env.buggify.injects(Bug::WatchIgnoresNewMember);
    let link_to = |member: &StoreId| Link {
        watches: Arc::clone(&watches),
        member: *member,
        bucket: bucket.clone(),
        links: links.clone(),
        state: LinkState::Starting,
        position: None,
    };
    loop {
        let members = members_of(&watches);
        links.0.send_replace(members.iter().map(|member| (*member, LinkState::Starting)).collect());
        let follows: Vec<_> = members.iter().map(link_to).map(&follow).collect();
        tokio::select! {
            biased;
            Ok(_) = layouts.wait_for(|_| !is_fixed && members_of(&watches) != members) => {}
            _ = join_all(follows) => {}
        }
    }
}

fn members_of(watches: &Watches) -> BTreeSet<StoreId> {
    let snapshot = watches.layouts.snapshot();
    let members = snapshot.iter().flat_map(|snapshot| snapshot.chain.live()).flat_map(|layout| layout.members());
    members.map(|member| member.store).chain([watches.me]).collect()
}

/// Runs a task until the returned guard is dropped.
pub(super) fn spawn_guarded(watches: &Watches, task: impl Future<Output = ()> + Send + 'static) -> DropGuard {
    let stop = CancellationToken::new();
    let guard = stop.clone().drop_guard();
    watches.env.tasks.spawn(async move {
        tokio::select! {
            biased;
            () = stop.cancelled() => {}
            () = task => {}
        }
    });
    guard
}
