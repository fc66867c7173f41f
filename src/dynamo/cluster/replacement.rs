//! Stops a cluster that has taken the place of an older one (I-ONE). `ring::replacement` has the rule.
//!
//! The node that finds out stops serving, stores the evidence, and keeps sending it to the other members, which do the
//! same. A member that starts gets it during its identity check. The stopped nodes admit no joiner, but still answer each
//! other, so that their data can be exported.
//!
//! The founding rule prevents most such clusters, and `node::buckets::second_cluster` recovers their keys.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;
use tokio::sync::watch;
use tracing::{error, warn};

use super::enrolment::Enrolment;
use super::{JoinState, NodeContext};
use crate::dynamo::replica::ReplicaError;
use crate::platform::env::join::join_all;
use crate::platform::storage::{Keyspace, meta_keys};
use crate::platform::transport::ForeignNode;
use crate::platform::transport::messages::membership::OlderCluster;
use crate::protocol::ring::Chain;
use crate::protocol::ring::replacement::Founder;
use crate::protocol::ring::restored::is_restored;
use crate::protocol::types::ClusterId;

/// Interval and timeout of the messages to the other members.
const NOTIFY_INTERVAL: Duration = Duration::from_millis(500);

/// The service that stops this node if its cluster has replaced another.
#[derive(Clone)]
pub(super) struct ReplacementGuard {
    node: NodeContext,
    /// The older cluster that an operator has chosen to replace.
    accepted: Option<ClusterId>,
}

impl ReplacementGuard {
    pub(super) fn new(node: NodeContext, accepted: Option<ClusterId>) -> Self {
        let guard = Self { node, accepted };
        guard.node.peers.register(guard.clone(), |guard, _, older| async move { guard.stop(older).await });
        guard
    }

    /// Applies stored evidence, and starts to watch for more. Call it before the node names its cluster in a handshake.
    pub(super) async fn start(&self, chain: &Chain) -> Result<(), ReplicaError> {
        let enrolment = self.load_enrolment(chain).await?;
        if let Some(enrolment) = &enrolment {
            self.node.peers.handshakes().member_since.get_or_init(|| enrolment.time());
        }

        let stored = self.node.replica.storage().get(Keyspace::Meta, meta_keys::OLDER_CLUSTER)?;
        if let Some(bytes) = stored.filter(|bytes| !bytes.is_empty()) {
            let damaged = |_| ReplicaError::Malformed("the stored record of an older cluster cannot be read".into());
            let older = OlderCluster::decode(bytes).map_err(damaged)?;
            if self.is_accepted(&older) {
                self.store(Bytes::new()).await;
            } else {
                self.stop(older).await;
            }
        }

        self.node.env.tasks.spawn(self.clone().watch(enrolment.as_ref().and_then(Enrolment::founder)));
        // A fleet's addresses pass to other programs all the time, so it claims none.
        if chain.newest().fleet().is_none() {
            let reached = watch::Sender::new(self.load_reached()?);
            self.node.env.tasks.spawn(self.clone().store_reached(reached.subscribe()));
            self.node.peers.handshakes().reached.get_or_init(|| reached);
        }
        Ok(())
    }

    fn load_reached(&self) -> Result<BTreeSet<String>, ReplicaError> {
        let stored = self.node.replica.storage().get(Keyspace::Meta, meta_keys::REACHED_ADDRESSES)?;
        Ok(String::from_utf8_lossy(&stored.unwrap_or_default()).lines().map(str::to_owned).collect())
    }

    /// Stores the members' addresses that this node has reached, so that it can still claim them after a restart.
    async fn store_reached(self, mut reached: watch::Receiver<BTreeSet<String>>) {
        let NodeContext { peers, replica, .. } = &self.node;
        while reached.changed().await.is_ok() {
            let mut addresses = Vec::from_iter(reached.borrow_and_update().clone());
            addresses.retain(|address| peers.has_member_at(address));
            let entry = (Bytes::from_static(meta_keys::REACHED_ADDRESSES), addresses.join("\n").into());
            // Disk failures are reported elsewhere. The next process run then records the addresses again.
            let _ = replica.persist_meta(vec![entry]).await;
        }
    }

    /// Loads the enrolment. A restore has no clock, so a restored store gets one at its first start.
    async fn load_enrolment(&self, chain: &Chain) -> Result<Option<Enrolment>, ReplicaError> {
        let replica = &self.node.replica;
        let stored = Enrolment::load(&**replica.storage())?;
        if stored.is_some() || !is_restored(chain.newest().cluster()) {
            return Ok(stored);
        }

        let enrolment = Enrolment::new(chain, replica.identity().store(), self.node.env.clock.wall());
        // A node with a full disk must still start. It records a later time at its next start.
        let _ = replica.persist_meta(enrolment.iter().map(Enrolment::to_entry).collect()).await;
        Ok(enrolment)
    }

    async fn watch(self, founder: Option<Founder>) {
        let mut claims = self.node.peers.handshakes().watch_claims();
        let mut has_logged = false;
        loop {
            let latest = claims.borrow_and_update().clone();
            if let Some((ForeignNode { cluster, name, address, .. }, claim)) = latest {
                if !std::mem::replace(&mut has_logged, true) {
                    warn!(%cluster, name, address, "a node of another cluster lists this node's address as a member");
                }

                if founder.as_ref().is_some_and(|founder| founder.has_replaced(&claim)) {
                    let older = OlderCluster {
                        cluster: cluster.to_string(),
                        caller_name: name,
                        caller_address: address,
                        claimed_address: claim.address,
                    };
                    self.stop(older).await;
                }
            }

            if claims.changed().await.is_err() {
                return;
            }
        }
    }

    fn is_accepted(&self, older: &OlderCluster) -> bool {
        self.accepted.is_some_and(|accepted| accepted.to_string() == older.cluster)
    }

    async fn stop(&self, older: OlderCluster) {
        if self.is_accepted(&older) || self.node.peers.handshakes().older_cluster.set(older.clone()).is_err() {
            return;
        }

        let reason = describe(&older);
        error!(why = reason, "this node refuses to serve requests");
        self.node.layout_manager.set_join_state(JoinState::Refused(reason));

        self.node.env.tasks.spawn(self.clone().notify_members(older.clone()));
        self.store(older.encode_to_vec().into()).await;
    }

    async fn store(&self, evidence: Bytes) {
        let entry = (Bytes::from_static(meta_keys::OLDER_CLUSTER), evidence);
        if let Err(error) = self.node.replica.persist_meta(vec![entry]).await {
            warn!(%error, "cannot store whether this cluster has replaced an older one");
        }
    }

    /// Repeats the message without end, because a member may be cut off, or have failed to store it.
    async fn notify_members(self, older: OlderCluster) {
        let NodeContext { env, peers, replica, .. } = &self.node;
        loop {
            let others = peers.members().into_iter().filter(|store| *store != replica.identity().store());
            let calls: Vec<_> = others.map(|store| peers.call(store, &older, NOTIFY_INTERVAL)).collect();
            join_all(calls).await;
            env.clock.sleep(NOTIFY_INTERVAL).await;
        }
    }
}

fn describe(OlderCluster { cluster, caller_name, caller_address, claimed_address }: &OlderCluster) -> String {
    format!(
        "this node is in a second cluster, which empty nodes created in place of cluster {cluster}: {caller_name} at \
         {caller_address} belongs to that one, and lists {claimed_address} as a member. To return to it, export each \
         bucket with `quorate bucket stranded BUCKET`, then reset the store of every node that reports this. To keep \
         this cluster instead, stop the older one, and restart these nodes with node.membership.replaces={cluster}"
    )
}
