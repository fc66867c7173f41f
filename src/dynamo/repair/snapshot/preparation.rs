//! The requests around a snapshot round that keep its pause of transactions short, and let it succeed beside a member
//! whose disk is hung. No guarantee depends on them, so a member may miss them.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::dynamo::cluster::NodeContext;
use crate::dynamo::peers::Peers;
use crate::dynamo::replica::Replica;
use crate::dynamo::replica::snapshot::MAX_PAUSE;
use crate::platform::env::Env;
use crate::platform::env::join::join_all;
use crate::platform::transport::messages::backup::{DiskCheck, HoldTransactions, PrepareSnapshot};
use crate::protocol::ring::Member;
use crate::protocol::types::StoreId;

/// Time after which a disk that has not flushed counts as hung.
const DISK_TIMEOUT: Duration = Duration::from_secs(5);
/// Time for which a member that is left out waits for its running transactions.
const FINISH_TIMEOUT: Duration = Duration::from_millis(500);
/// Time for a request and its reply to travel.
const NETWORK_TIME: Duration = Duration::from_millis(500);

#[derive(Clone)]
pub(super) struct Preparation {
    env: Env,
    replica: Replica,
    peers: Peers,
}

impl Preparation {
    pub(super) fn start(context: &NodeContext) -> Self {
        let NodeContext { env, replica, peers, .. } = context;
        let this = Self { env: env.clone(), replica: replica.clone(), peers: peers.clone() };
        peers.register(this.clone(), |this, _, _: PrepareSnapshot| async move { this.check_disk().await });
        peers
            .register(this.clone(), |this, _, request: HoldTransactions| async move { this.hold_here(&request).await });
        this
    }

    /// Has the members flush their stores, and returns the names of those whose disks are hung.
    pub(super) async fn find_hung_disks(&self, members: impl Iterator<Item = &Member>) -> Vec<String> {
        let checks = members.map(|member| async move {
            let check = if member.store == self.replica.identity().store() {
                Ok(self.check_disk().await)
            } else {
                self.peers.call(member.store, &PrepareSnapshot {}, DISK_TIMEOUT + NETWORK_TIME).await
            };
            check.is_ok_and(|check| check.is_hung).then(|| member.name.clone())
        });
        join_all(checks.collect::<Vec<_>>()).await.into_iter().flatten().collect()
    }

    async fn check_disk(&self) -> DiskCheck {
        let deadline = self.env.deadline_in(DISK_TIMEOUT);
        let flush = async {
            self.replica.probe_disk().await;
            self.replica.recovery().wait_for_queued_operations().await
        };

        let is_hung = !matches!(self.env.timeout(DISK_TIMEOUT, flush).await, Ok(Ok(())));
        if !is_hung {
            let _may_continue = self.env.timeout(deadline.left(), self.replica.recovery().prepare_copy()).await;
        }
        DiskCheck { is_hung }
    }

    /// Pauses or resumes the transactions of the `absent` members that are up. A pause ends by itself.
    pub(super) async fn hold_transactions(&self, absent: &BTreeSet<StoreId>, holds: bool) {
        let request = &HoldTransactions { holds };
        let requests = absent.iter().map(|store| async move {
            if *store == self.replica.identity().store() {
                self.hold_here(request).await;
            } else if self.peers.up().is_up(*store) {
                let _may_miss = self.peers.call(*store, request, FINISH_TIMEOUT + NETWORK_TIME).await;
            }
        });
        join_all(requests.collect::<Vec<_>>()).await;
    }

    async fn hold_here(&self, request: &HoldTransactions) {
        self.replica.recovery().hold_transactions(if request.holds { MAX_PAUSE } else { Duration::ZERO });
        if request.holds
            && let Some(transactions) = self.replica.recovery().running_transactions()
        {
            let _may_remain = self.env.timeout(FINISH_TIMEOUT, transactions.finish()).await;
        }
    }
}
