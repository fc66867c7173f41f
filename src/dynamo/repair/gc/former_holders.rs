//! Keeps this node's lists of former owners and fallbacks (`ring::holders`), and checks that those have no data left.
//!
//! The lists only save requests: without one, every member is asked. An owner drops any member that another owner has
//! cleared, which gives a new or returning owner its list.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use tracing::debug;

use super::{GcError, RPC_TIMEOUT, Reaper, held_up};
use crate::dynamo::cluster::{LayoutManager, LayoutSnapshot};
use crate::dynamo::peers::Peers;
use crate::dynamo::replica::Replica;
use crate::platform::env::join::join_all;
use crate::platform::storage::{Keyspace, meta_keys};
use crate::platform::transport::messages::gc::{GcRequest, QueryFormerHolders, WireFormerHolders};
use crate::protocol::gc::Epoch;
use crate::protocol::ring::Layout;
use crate::protocol::ring::holders::{FormerHolders, holders, partition_owners};
use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{PartitionId, StoreId};

/// The lists, and what is needed to keep them current.
pub(super) struct HolderLists {
    peers: Peers,
    replica: Replica,
    layout_manager: LayoutManager,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    former: FormerHolders,
    stored: FormerHolders,
    /// The layouts seen since the one that `former` is based on.
    known: BTreeMap<u64, Layout>,
}

impl HolderLists {
    pub(super) fn open(replica: &Replica, peers: &Peers, layout_manager: &LayoutManager) -> Arc<Self> {
        let bytes = replica.storage().get(Keyspace::Meta, meta_keys::FORMER_HOLDERS).ok().flatten();
        let stored = bytes.and_then(|bytes| WireFormerHolders::decode(bytes).ok()).map(FormerHolders::from);
        let stored = stored.unwrap_or_default();
        let lists = Arc::new(Self {
            peers: peers.clone(),
            replica: replica.clone(),
            layout_manager: layout_manager.clone(),
            state: Mutex::new(State { former: stored.clone(), stored, known: BTreeMap::new() }),
        });
        peers.register(Arc::clone(&lists), |lists, _, query: QueryFormerHolders| async move { lists.answer(&query) });
        lists
    }

    fn answer(&self, query: &QueryFormerHolders) -> WireFormerHolders {
        let partition = PartitionId(query.partition);
        let state = self.state.lock();
        let list = state.former.lists.get(&partition).map(|list| (partition, list.clone()));
        WireFormerHolders::from(&FormerHolders { live_from: state.former.live_from, lists: list.into_iter().collect() })
    }

    /// Follows the layout history until the node stops.
    pub(super) async fn follow_layouts(self: Arc<Self>) {
        let mut changes = self.layout_manager.changes();
        loop {
            changes.mark_unchanged();
            if self.advance() {
                self.persist().await;
            }
            if changes.changed().await.is_err() {
                return;
            }
        }
    }

    /// Applies the current layout history. Returns whether layouts were dropped.
    fn advance(&self) -> bool {
        let mut state = self.state.lock();
        let Some(snapshot) = self.layout_manager.snapshot() else { return false };

        let State { former, known, .. } = &mut *state;
        let before = former.live_from;
        known.extend(snapshot.chain.layouts().iter().map(|layout| (layout.version(), layout.clone())));
        former.advance(known, &snapshot.chain, snapshot.me);
        *known = known.split_off(&former.live_from);
        former.live_from != before
    }

    pub(super) async fn persist(&self) {
        let former = {
            let state = self.state.lock();
            if state.former == state.stored {
                return;
            }
            state.former.clone()
        };

        let entry =
            (Bytes::from_static(meta_keys::FORMER_HOLDERS), WireFormerHolders::from(&former).encode_to_vec().into());
        match self.replica.persist_meta(vec![entry]).await {
            Ok(()) => self.state.lock().stored = former,
            Err(error) => debug!(%error, "cannot store the lists of former owners and fallbacks"),
        }
    }

    /// Returns the members that may have data of a partition from layouts that `snapshot` has dropped, or `None` if it is
    /// outdated.
    fn suspects(&self, snapshot: &LayoutSnapshot, partition: PartitionId) -> Option<BTreeSet<StoreId>> {
        self.advance();
        let state = self.state.lock();
        (state.former.live_from == snapshot.chain.live_from()).then(|| state.former.of(snapshot.newest(), partition))
    }

    fn narrow(&self, snapshot: &LayoutSnapshot, partition: PartitionId, suspects: &BTreeSet<StoreId>) {
        let former = &mut self.state.lock().former;
        if former.live_from == snapshot.chain.live_from() {
            former.lists.entry(partition).or_insert_with(|| suspects.clone()).retain(|store| suspects.contains(store));
        }
    }

    /// Removes the suspects that another owner knows to have no data.
    async fn ask_owners(&self, snapshot: &LayoutSnapshot, partition: PartitionId, suspects: &mut BTreeSet<StoreId>) {
        let up = self.peers.up();
        let owners = partition_owners(snapshot.newest(), partition);
        let others = owners.into_iter().filter(|owner| *owner != snapshot.me && up.is_up(*owner));
        let query = QueryFormerHolders { partition: partition.0 };
        let calls: Vec<_> = others.map(|owner| self.peers.call(owner, &query, RPC_TIMEOUT)).collect();
        for theirs in join_all(calls).await.into_iter().flatten().map(FormerHolders::from) {
            if theirs.live_from == snapshot.chain.live_from()
                && let Some(list) = theirs.lists.get(&partition)
            {
                suspects.retain(|store| list.contains(store));
            }
        }
    }
}

impl Reaper {
    /// Checks that former replicas have deleted the partition and former fallbacks have delivered their hints. After
    /// GC, the replicas would reject that data.
    pub(super) async fn check_no_stray_copies(
        &self,
        snapshot: &LayoutSnapshot,
        partition: PartitionId,
    ) -> Result<(), GcError> {
        let lists = &self.inner.holder_lists;
        let suspects = lists.suspects(snapshot, partition);
        let mut suspects = suspects.ok_or_else(|| held_up(snapshot.me, "its layouts have just changed"))?;
        if !suspects.is_empty() {
            lists.ask_owners(snapshot, partition, &mut suspects).await;
        }

        let up = self.inner.peers.up();
        let query = async |store: StoreId| {
            if !up.has_working_disk(store) {
                return Err(held_up(
                    store,
                    "it is down or its disk is slow, and it may have data from when it was an owner or fallback",
                ));
            }
            let reply = self.request_step(snapshot, store, GcRequest::status_query(partition.0, Epoch::FIRST)).await?;
            if reply.leftover {
                return Err(held_up(store, "it is a former replica of the partition and has not deleted its copy yet"));
            }
            if reply.keeps && !holders(snapshot.chain.live(), partition).contains(&store) {
                let why = "it is a former fallback that still has hints for the partition, or may accept some under \
                           an older layout";
                return Err(held_up(store, why));
            }
            Ok(())
        };

        let results = join_all(suspects.iter().map(|store| query(*store))).await;
        let left = suspects.into_iter().zip(&results).filter(|(_, result)| result.is_err());
        lists.narrow(snapshot, partition, &left.map(|(store, _)| store).collect());
        results.into_iter().collect()
    }

    /// Shortens the lists while their members are up, so that a later failure of one blocks no GC.
    pub(super) async fn check_former_holders(&self, snapshot: &LayoutSnapshot) {
        let lists = &self.inner.holder_lists;
        for partition in snapshot.newest().partitions_of(snapshot.me) {
            let is_settled = lists.state.lock().former.lists.get(&partition).is_some_and(BTreeSet::is_empty);
            if !is_settled
                && partition_owners(snapshot.newest(), partition).contains(&snapshot.me)
                && snapshot.chain.is_stable(partition)
                && let Err(error) = self.check_no_stray_copies(snapshot, partition).await
            {
                debug!(%partition, why = %error, "a former owner or fallback may still have data");
            }
        }
        lists.persist().await;
    }
}
