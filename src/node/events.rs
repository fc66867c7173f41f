//! The stream of membership and data loss events that an application can follow.

use std::collections::VecDeque;
use std::time::Duration;

use futures_util::Stream;

use super::Node;
use crate::protocol::ring::{Layout, Member};
use crate::protocol::types::{ClusterId, StoreId};

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A change of the cluster, as one node has seen it. See [`Node::events`].
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum NodeEvent {
    /// The cluster has admitted a member, which may still be copying its data.
    #[non_exhaustive]
    MemberJoined {
        /// The member's name.
        name: String,
        /// The member's region.
        region: String,
    },
    /// A member has left or was removed.
    #[non_exhaustive]
    MemberRemoved {
        /// The member's name.
        name: String,
        /// The member's region.
        region: String,
    },
    /// The fleet may have lost acknowledged writes, and has closed the affected parts of its store buckets.
    DataLost,
    /// The loss was accepted, and all store buckets are open.
    DataLossAccepted,
    /// This node has joined its fleet again, with a new store.
    Rejoined,
    /// This node is one of the first members of its fleet, which started without buckets or data. Each of its streams reports
    /// this once, even if it is opened much later.
    StartedEmpty,
}

/// Derives the events from the differences between layouts, so that a slow consumer needs no queue.
struct Follower {
    node: Node,
    store: StoreId,
    layout: Option<Layout>,
    /// The cluster whose start has been reported.
    started: Option<ClusterId>,
    pending: VecDeque<NodeEvent>,
}

pub(super) fn stream(node: &Node) -> impl Stream<Item = NodeEvent> + Send + Unpin + use<> {
    let store = node.services().state.store();
    let mut follower = Follower { node: node.clone(), store, layout: None, started: None, pending: VecDeque::new() };
    follower.compare();
    Box::pin(futures_util::stream::unfold(follower, |mut follower| async move {
        while follower.pending.is_empty() && !follower.node.env().tasks.is_cancelled() {
            follower.node.env().clock.sleep(POLL_INTERVAL).await;
            follower.compare();
        }
        Some((follower.pending.pop_front()?, follower))
    }))
}

impl Follower {
    fn compare(&mut self) {
        self.compare_layouts();

        let founded = self.node.services().state.fleet.as_ref().and_then(|fleet| fleet.founded());
        if founded.is_some() && std::mem::replace(&mut self.started, founded) != founded {
            self.pending.push_back(NodeEvent::StartedEmpty);
        }
    }

    fn compare_layouts(&mut self) {
        let Some(snapshot) = self.node.services().state.layout_manager.snapshot() else { return };
        let layout = snapshot.newest();
        if self.layout.as_ref() == Some(layout) {
            return;
        }

        let earlier = self.layout.replace(layout.clone());
        if std::mem::replace(&mut self.store, snapshot.me) != snapshot.me {
            self.pending.push_back(NodeEvent::Rejoined);
        }

        for Member { store, name, region, .. } in earlier.iter().flat_map(Layout::members).cloned() {
            if layout.member_by_store(store).is_none() {
                self.pending.push_back(NodeEvent::MemberRemoved { name, region });
            }
        }
        for Member { store, name, region, .. } in layout.members().iter().cloned() {
            if earlier.as_ref().is_none_or(|earlier| earlier.member_by_store(store).is_none()) {
                self.pending.push_back(NodeEvent::MemberJoined { name, region });
            }
        }

        let Some(history) = layout.fleet_history() else { return };
        let earlier = earlier.and_then(|earlier| earlier.fleet_history());
        let has_new_loss = earlier.map_or(history.state.is_lost(), |earlier| history.may_lack_writes_of(&earlier));
        if has_new_loss {
            self.pending.push_back(NodeEvent::DataLost);
        }
        if !history.state.is_lost() && (has_new_loss || earlier.is_some_and(|earlier| earlier.state.is_lost())) {
            self.pending.push_back(NodeEvent::DataLossAccepted);
        }
    }
}
