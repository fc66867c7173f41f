//! Evidence from handshakes: whether a cluster exists, whether this one has replaced another, and whether its members reject
//! this node.

use std::collections::BTreeSet;
use std::sync::OnceLock;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use tokio::sync::watch;

use crate::platform::transport::messages::membership::OlderCluster;
use crate::platform::transport::{CallError, ForeignNode, Hello, Rejection, RejectionCause};
use crate::protocol::ring::replacement::Claim;
use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{Mono, Wall};

/// Limit of the recorded addresses of members.
const MAX_ADDRESSES: usize = 1024;

/// The results of this process's handshakes.
#[derive(Default)]
pub(crate) struct Handshakes {
    members: Mutex<BTreeSet<String>>,
    authentication_failure: Mutex<Option<(CallError, Mono)>>,
    /// The most recent caller from another cluster that lists this node's address as a member.
    claimant: watch::Sender<Option<(ForeignNode, Claim)>>,
    /// The time since which this store has been a member, which it reports to the members that it calls.
    pub(crate) member_since: OnceLock<Wall>,
    /// The addresses at which a member has answered this store, and which it may therefore claim. A fleet records none.
    pub(crate) reached: OnceLock<watch::Sender<BTreeSet<String>>>,
    /// Set once this node knows that its cluster has replaced another.
    pub(crate) older_cluster: OnceLock<OlderCluster>,
    /// Whether a peer that cannot encrypt is refused.
    pub(crate) refuses_clear_text: AtomicBool,
}

impl Handshakes {
    pub(super) fn record_peer(&self, me: &Hello, peer: &Hello) {
        let mut members = self.members.lock();
        if me.cluster.is_none() && peer.cluster.is_some() && members.len() < MAX_ADDRESSES {
            members.insert(peer.peer_address.clone());
        }
    }

    /// Returns the addresses of the cluster members that this node has met while it was empty.
    pub(crate) fn member_addresses(&self) -> Vec<String> {
        self.members.lock().iter().cloned().collect()
    }

    pub(super) fn record_reached(&self, address: &str) {
        if let Some(reached) = self.reached.get() {
            reached.send_if_modified(|reached| !reached.contains(address) && reached.insert(address.to_owned()));
        }
    }

    pub(super) fn has_reached(&self, address: &str) -> bool {
        self.reached.get().is_some_and(|reached| reached.borrow().contains(address))
    }

    pub(super) fn record_foreign_member(&self, caller: &ForeignNode) {
        let Some(address) = caller.dialled.clone() else { return };
        let claim = Claim { address, member_since: caller.member_since };
        self.claimant.send_replace(Some((caller.clone(), claim)));
    }

    /// Subscribes to the claims of other clusters to this node's address. A caller repeats its claim with each heartbeat.
    pub(crate) fn watch_claims(&self) -> watch::Receiver<Option<(ForeignNode, Claim)>> {
        self.claimant.subscribe()
    }

    pub(super) fn record_failure(&self, error: &CallError, now: Mono) {
        if error.failed_authentication() {
            *self.authentication_failure.lock() = Some((error.clone(), now));
        }
    }

    /// Returns the error of a recent heartbeat that failed because of the cluster secret or TLS.
    pub(crate) fn authentication_failure(&self, now: Mono) -> Option<CallError> {
        let (error, time) = self.authentication_failure.lock().clone()?;
        if now.since(time) < REJECTION_LIFETIME { Some(error) } else { None }
    }
}

/// Time for which a rejection counts without being repeated. It covers the reconnect backoff.
const REJECTION_LIFETIME: Duration = Duration::from_secs(5);

/// The rejections that a starting node has received. They keep it from serving.
///
/// A disagreement about the secret, TLS, the settings or the release may be the member's fault, so it counts only while
/// a member repeats it. So does the report of another process with this store, which at first may be this node's previous
/// one. Evidence of a copied data directory stays true when the member stops, so it lasts until a member accepts the node.
pub(crate) struct Rejections {
    started: Mono,
    current: Option<Standing>,
}

struct Standing {
    rejection: Rejection,
    /// `None` for evidence of a copy.
    expires: Option<Mono>,
}

impl Standing {
    fn unrepeated(&self) -> Rejection {
        let outlook = match self.expires {
            Some(_) => "this node starts without them in a moment",
            None => "this node waits until one accepts it, or until it is restarted",
        };
        let text = format!("{}. Since then no member answers, and {outlook}", self.rejection);
        Rejection { cause: self.rejection.cause, text }
    }
}

impl Rejections {
    pub(crate) const fn new(started: Mono) -> Self {
        Self { started, current: None }
    }

    /// Returns the rejection that must keep the node waiting if no member answers.
    pub(crate) fn without_answers(&self, now: Mono) -> Option<Rejection> {
        let standing = self.current.as_ref()?;
        if standing.expires.is_some_and(|expires| now >= expires) {
            return None;
        }

        Some(standing.unrepeated())
    }

    /// Records the rejection with which an identity check has failed.
    pub(crate) fn record(&mut self, rejection: &Rejection, now: Mono) {
        if self.current.as_ref().is_some_and(|current| current.unrepeated() == *rejection) {
            return;
        }

        // By now, the members no longer take the previous process for alive.
        let has_twin =
            rejection.cause == RejectionCause::AlreadyRunning && now.since(self.started) >= REJECTION_LIFETIME;
        if has_twin || rejection.cause == RejectionCause::CopiedStore {
            self.current = Some(Standing { rejection: rejection.clone(), expires: None });
        } else if self.current.as_ref().is_none_or(|current| current.expires.is_some()) {
            self.current = Some(Standing { rejection: rejection.clone(), expires: Some(now + REJECTION_LIFETIME) });
        }
    }
}
