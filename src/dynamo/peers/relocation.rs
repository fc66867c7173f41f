//! Lets a member restart at a new address, and distinguishes that from a copy of its data directory.
//!
//! A member serves each store at one address. From any other it accepts only [`AnnounceMove`]. The moved node first
//! asks all members it can find, and has them record the address only if none has evidence of a copy: a process that
//! answers at the old address, or a later state of the store. It repeats this for members that were unreachable.
//!
//! A recent copy of a running member's directory leaves no such evidence once the original is gone. Its contents equal
//! those of a crashed node's directory. A node that moves without a clean shutdown therefore resyncs as after a
//! rollback, unless [`Storage::directory_id`](crate::platform::storage::Storage::directory_id) shows that it has the
//! same files as its last run.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use tracing::{info, warn};

use super::heartbeat::DownCause;
use super::identity_check::is_outdated_by;
use super::{Caller, PeerStatus, Peers, member_of, members_of};
use crate::dynamo::replica::ReplicaError;
use crate::platform::env::join::join_all;
use crate::platform::storage::{Keyspace, meta_keys};
use crate::platform::transport::messages::membership::{AnnounceMove, MoveReply, MoveVerdict, StoreAddress};
use crate::platform::transport::messages::rpc::NamedRpc;
use crate::platform::transport::messages::{LastRunRequest, RefusalCode, Reply, Request, RequestBody};
use crate::platform::transport::{CallError, Hello};
use crate::protocol::ring::Member;
use crate::protocol::types::StoreId;
use crate::protocol::types::collect::CollectMap as _;

const PING_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout of an announcement, during which the receiver pings the old address and flushes.
const ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(2);
const ANNOUNCE_INTERVAL: Duration = Duration::from_millis(250);
/// Time for which a member must be down before it can move away from an address that neither answers nor refuses.
const STALL_GRACE: Duration = Duration::from_secs(10);

/// Evidence that a node at a new address runs on a copy of a member's data directory.
#[derive(Clone, Copy, Debug, thiserror::Error)]
pub(crate) enum CopyDetected {
    #[error(
        "this node has the store of a member that still runs at another address; if its data directory is a copy, \
         move it aside and start with an empty one; to move the member, stop its old process first"
    )]
    OriginalRuns,
    #[error(
        "this node has a new address and an outdated state of a member's store; if its data directory is a copy, \
         move it aside and start with an empty one; to move the member, use its current directory"
    )]
    Outdated,
}

/// Returns whether a node with the member's store claims to be that member. One that was given a name of its own is
/// meant to be another node. The default name ends in the peer port, so it changes with the address.
pub(super) fn claims_to_be(member: &Member, node: &Hello) -> bool {
    node.name == member.name
        || ends_in_port(&member.name, &member.peer_address) && ends_in_port(&node.name, &node.peer_address)
}

fn ends_in_port(name: &str, address: &str) -> bool {
    name.rsplit_once('-').is_some_and(|(_, suffix)| Some(suffix) == address.rsplit(':').next())
}

/// Explains why a caller with the store of `member`, which is at `address`, is refused.
pub(super) fn wrong_address_message(member: &Member, address: &str, caller: &Hello) -> String {
    format!(
        "store {} is the member {} at {address}, but the caller is {} at {}; if its data directory is a copy, move \
         it aside and start with an empty one; a node that moves must keep its node.name, and is accepted once \
         its old process is known to be down",
        member.store, member.name, caller.name, caller.peer_address
    )
}

impl Peers {
    /// Returns the member's current peer address.
    pub(crate) fn address_of(&self, member: &Member) -> String {
        self.inner.addresses.moves().address_of(member).to_owned()
    }

    /// Returns the identity of the process that answers for `store` at `address`, whether or not it is a member.
    pub(crate) async fn ping(&self, address: &str, store: StoreId) -> Result<Arc<Hello>, CallError> {
        let query = LastRunRequest { remember: false };
        Ok(self.call_address(address, Some(store), &query, PING_TIMEOUT).await?.from)
    }

    /// Records that the member now runs on this directory. Call it after [`MoveAnnouncer::resync_if_unclean`]. Does
    /// nothing at an unrecorded address, where a copy has not been marked for resync.
    pub(crate) async fn claim_directory(&self) -> Result<(), ReplicaError> {
        let hello = self.hello();
        let replica = &self.inner.replica;
        let is_at_recorded_address =
            self.member(hello.store).is_some_and(|me| self.address_of(&me) == hello.peer_address);
        match replica.storage().directory_id() {
            Some(id) if is_at_recorded_address && !self.is_original_directory() => {
                replica.persist_meta(vec![(Bytes::from_static(meta_keys::DIRECTORY_ID), id)]).await
            }
            _ => Ok(()),
        }
    }

    /// Returns whether the data directory is known to be the one that the member last ran on, and not a copy.
    fn is_original_directory(&self) -> bool {
        let storage = self.inner.replica.storage();
        storage
            .directory_id()
            .is_some_and(|id| storage.get(Keyspace::Meta, meta_keys::DIRECTORY_ID).ok().flatten() == Some(id))
    }

    pub(super) fn member(&self, store: StoreId) -> Option<Member> {
        member_of(self.inner.chain.load().as_ref()?, store).cloned()
    }

    /// Refuses a request from a member's store at an address that is not recorded, unless it announces that address.
    pub(super) fn refuse_unrecorded_address(&self, member: &Member, from: &Hello, request: &Request) -> Option<Reply> {
        let moves = self.inner.addresses.moves();
        let address = moves.address_of(member);
        // The handshake has already refused callers that do not claim to be the member.
        let refuses = address != from.peer_address
            && claims_to_be(member, from)
            && request.ask.as_ref().map(RequestBody::name) != Some(AnnounceMove::NAME);
        if !refuses {
            return None;
        }

        Some(Reply::refused(RefusalCode::Ended, wrong_address_message(member, address, from)))
    }

    pub(super) async fn serve_move(self, caller: Caller, message: AnnounceMove) -> MoveReply {
        let verdict = self.check_move(&caller.hello, message.commit).await;
        let entry = |(store, address): (&StoreId, &String)| StoreAddress {
            store: Bytes::copy_from_slice(store.as_bytes()),
            address: address.clone(),
        };
        let moved = self.inner.addresses.moves().0.iter().map(entry).collect();
        MoveReply { verdict: verdict.into(), last_run: self.last_run_of(caller.hello.store), moved }
    }

    async fn check_move(&self, node: &Hello, commit: bool) -> MoveVerdict {
        let Some(member) = self.member(node.store) else { return MoveVerdict::Pending };
        let old = self.address_of(&member);
        if old != node.peer_address {
            if let Some(objection) = self.check_old_address(&old, node).await {
                return objection;
            }
            if commit {
                self.record_move(&member, &old, &node.peer_address).await;
            }
        }

        if self.address_of(&member) == node.peer_address { MoveVerdict::Recorded } else { MoveVerdict::Pending }
    }

    /// Returns an objection if another process with the store of `node` runs, or may still run, at `old`.
    async fn check_old_address(&self, old: &str, node: &Hello) -> Option<MoveVerdict> {
        match self.ping(old, node.store).await {
            // The same process answers if only the spelling of its address has changed.
            Ok(remote) if remote.boot == node.boot => None,
            Ok(remote) => {
                warn!(name = remote.name, copy = node.peer_address, "refused a copy of a member's data directory");
                Some(MoveVerdict::Duplicate)
            }
            Err(_) => {
                let now = self.inner.env.clock.now();
                let is_unresponsive = |item: &PeerStatus| item.down_cause == Some(DownCause::Unresponsive);
                let may_run =
                    |item: &PeerStatus| item.up || is_unresponsive(item) && now.since(item.since) < STALL_GRACE;
                self.up().get(node.store).is_some_and(may_run).then_some(MoveVerdict::Deferred)
            }
        }
    }

    async fn record_move(&self, member: &Member, from: &str, to: &str) {
        match self.inner.addresses.record(&self.inner.replica, member, from, to).await {
            Ok(()) => info!(name = member.name, from, to, "a member has a new address"),
            Err(error) => warn!(name = member.name, to, %error, "cannot store a member's new address"),
        }
        if self.inner.watching.load(Ordering::Acquire) {
            self.update_heartbeat_targets();
        }
    }
}

/// Announces this node's new address to the other members.
pub(crate) struct MoveAnnouncer {
    peers: Peers,
    me: Member,
    seeds: Vec<String>,
    /// The addresses that other members reported in the last round. They are only used to send announcements.
    reported: BTreeSet<(StoreId, String)>,
    /// Whether any member has recorded the address for this process.
    accepted: bool,
}

impl MoveAnnouncer {
    /// Returns `None` if this node has never moved, so that all members know its address from the layout.
    pub(crate) fn new(peers: &Peers, seeds: &[String]) -> Option<Self> {
        let hello = peers.hello();
        let me = peers.member(hello.store).filter(|me| claims_to_be(me, &hello))?;
        let has_moved =
            me.peer_address != hello.peer_address || peers.inner.addresses.moves().0.contains_key(&me.store);
        has_moved.then(|| Self {
            peers: peers.clone(),
            me,
            seeds: seeds.to_vec(),
            reported: BTreeSet::new(),
            accepted: false,
        })
    }

    /// Marks every partition for resync if this is the first start at this address, the last run did not end cleanly,
    /// and the directory may be a copy. Call it before the first announcement.
    pub(crate) async fn resync_if_unclean(&self) -> Result<(), ReplicaError> {
        let replica = &self.peers.inner.replica;
        let has_moved = self.peers.address_of(&self.me) != self.peers.hello().peer_address;
        if !has_moved || replica.identity().opened().clean || self.peers.is_original_directory() {
            return Ok(());
        }

        warn!(
            "this node has a new address, was not shut down cleanly, and its data directory may be an incomplete \
             copy; resyncing every partition from the other replicas"
        );
        replica.recovery().roll_back().await
    }

    /// Announces the address whenever a member is down. Returns only if this node turns out to be a copy.
    pub(crate) async fn run(mut self) -> CopyDetected {
        loop {
            self.peers.inner.env.clock.sleep(ANNOUNCE_INTERVAL).await;
            if let Err(copy) = self.announce().await {
                return copy;
            }
        }
    }

    /// Runs one round of announcements.
    pub(crate) async fn announce(&mut self) -> Result<(), CopyDetected> {
        let replies = self.send(self.targets(), false).await;
        let moved = replies.values().flat_map(|reply| &reply.moved);
        self.reported = moved.filter_map(|at| Some((StoreId::from_slice(&at.store)?, at.address.clone()))).collect();
        self.check_replies(&replies)?;

        // Record the move locally first, so that a later return to the old address is announced too.
        let old = self.peers.address_of(&self.me);
        let new = self.peers.hello().peer_address.clone();
        if old != new {
            self.peers.record_move(&self.me, &old, &new).await;
        }

        if !self.accepted && replies.values().any(|reply| reply.verdict() == MoveVerdict::Deferred) {
            return Ok(());
        }
        let pending = replies.into_iter().filter(|(_, reply)| reply.verdict() == MoveVerdict::Pending);
        let pending: BTreeSet<String> = pending.map(|(address, _)| address).collect();
        let replies = self.send(pending, true).await;
        self.check_replies(&replies)
    }

    /// Looks for evidence of a copy. Once the node is accepted, the identity check handles a rollback as usual.
    fn check_replies(&mut self, replies: &BTreeMap<String, MoveReply>) -> Result<(), CopyDetected> {
        let any = |verdict| replies.values().any(|reply| reply.verdict() == verdict);
        if any(MoveVerdict::Duplicate) && !self.accepted {
            return Err(CopyDetected::OriginalRuns);
        }
        self.accepted |= any(MoveVerdict::Recorded);
        if !self.accepted && replies.values().any(|reply| is_outdated_by(&self.peers, &reply.last_run)) {
            return Err(CopyDetected::Outdated);
        }
        Ok(())
    }

    /// Returns the addresses at which the members that are down may be found.
    fn targets(&self) -> BTreeSet<String> {
        let chain = self.peers.inner.chain.load_full();
        let up = self.peers.up();
        let is_missing = |store| store != self.me.store && !up.is_up(store);
        let missing = chain.iter().flat_map(|chain| members_of(chain)).filter(|member| is_missing(member.store));
        let mut targets: BTreeSet<String> = missing.map(|member| self.peers.address_of(member)).collect();

        if !targets.is_empty() {
            targets.extend(self.seeds.iter().cloned());
            targets.extend(self.reported.iter().filter(|(store, _)| is_missing(*store)).map(|(_, at)| at.clone()));
            targets.remove(&self.peers.hello().peer_address);
        }
        targets
    }

    async fn send(&self, targets: BTreeSet<String>, commit: bool) -> BTreeMap<String, MoveReply> {
        let message = AnnounceMove { commit };
        let calls: Vec<_> =
            targets.iter().map(|at| self.peers.call_address(at, None, &message, ANNOUNCE_TIMEOUT)).collect();
        let replies = join_all(calls).await;
        targets
            .into_iter()
            .zip(replies)
            .filter_map(|(address, answer)| Some((address, answer.ok()?.reply.ok()?)))
            .collect_map()
    }
}
