//! Node-to-node RPC.
//!
//! A transport carries [`messages`] and identifies each peer by its [`Hello`], which the handshake authenticates. For
//! every failed call it reports whether the peer may have received the request. The coordinator relies on this to
//! report outcomes accurately (I-HONEST) and to decide whether it may retry on another owner.
//!
//! [`tcp`] is the production transport, `sim` has the simulated one, and [`faults`] wraps either.

use std::sync::Arc;
use std::time::Duration;

use crate::platform::env::BoxFuture;
use crate::protocol::types::{ClusterId, Incarnation, NodeId, StoreId, Wall};

pub(crate) mod address;
pub mod counters;
mod error;
pub mod faults;
pub mod frame;
pub mod handshake;
pub mod messages;
pub mod noise;
pub mod tcp;

pub use error::{CallError, Rejection, RejectionCause};
pub(crate) use error::{RpcError, Unsent};
use handshake::Secrets;
use messages::{Reply, Request};

/// Identity that a node presents when a connection opens. Within a process run, it changes only at cluster bootstrap or
/// with a new incarnation.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Hello {
    /// The node.
    pub node: NodeId,
    /// ID of the contents of the node's data directory.
    pub store: StoreId,
    /// The node's cluster, or `None` if it has not joined one.
    pub cluster: Option<ClusterId>,
    /// Incarnation under which the node assigns versions.
    pub incarnation: Incarnation,
    /// Number of starts from this data directory. A decrease means that it was rolled back or copied.
    pub generation: u64,
    /// Random nonce of this run. Two nonces for one generation reveal a copied data directory.
    pub boot: u64,
    /// Human-readable node name, unique in the cluster.
    pub name: String,
    /// The configured region, in which the node joins. A member's region is in the layout.
    pub region: String,
    /// The configured zone, in which the node joins. A member's zone is in the layout.
    pub zone: String,
    /// Address for peer connections, as `host:port`.
    pub peer_address: String,
    /// Address for client connections, as `host:port`.
    pub client_address: String,
    /// Oldest and newest supported protocol version.
    pub protocol: (u16, u16),
    /// Fingerprint of the `[cluster]` settings that must match for safety, or 0 to skip the check.
    pub settings: u64,
    /// Remaining `[cluster]` settings as display text, or empty to skip the comparison.
    pub defaults: String,
}

impl Hello {
    /// Returns this node's and the peer's non-critical `[cluster]` settings if both are present and they differ.
    #[must_use]
    pub(crate) fn other_defaults<'a>(&'a self, peer: &'a Self) -> Option<(&'a str, &'a str)> {
        let local = self.defaults.as_str();
        let remote = peer.defaults.as_str();
        (local != remote && !local.is_empty() && !remote.is_empty()).then_some((local, remote))
    }
}

/// A reply together with its sender's identity.
#[derive(Clone, PartialEq, Debug)]
pub struct CallResponse {
    /// The node that answered.
    pub from: Arc<Hello>,
    /// The peer's reply.
    pub reply: Reply,
}

/// Node of another cluster that authenticated with the cluster secret and was then refused.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ForeignNode {
    /// The foreign node's cluster.
    pub cluster: ClusterId,
    /// The foreign node's name.
    pub name: String,
    /// The foreign node's peer address.
    pub address: String,
    /// Address it dialled, if it has reached a member there before, meaning that it mistook this node for that member.
    pub dialled: Option<String>,
    /// The time since which it has been a member of its cluster, if it knows that and has set `dialled`.
    pub member_since: Option<Wall>,
}

/// Receiver of incoming connections and requests. `node` registers it, so lower modules do not depend on the services.
pub trait Handler: Send + Sync + 'static {
    /// Decides whether to accept a connection with `peer`. The error gives the reason and the remedy.
    fn admit(&self, peer: &Hello) -> Result<(), String>;

    /// Returns whether a member that this node has reached before is at `address`. The handshake reports this to the
    /// called node.
    fn lists(&self, address: &str) -> bool {
        let _ = address;
        false
    }

    /// Reports that a node of another cluster connected and was refused.
    fn overhear(&self, foreign_node: &ForeignNode) {
        let _ = foreign_node;
    }

    /// Returns the time since which this node has been a member, if known. The handshake reports it with [`Self::lists`].
    fn member_since(&self) -> Option<Wall> {
        None
    }

    /// Returns whether to refuse a peer that would send clear text over a network.
    fn refuses_clear_text(&self) -> bool {
        false
    }

    /// Handles one request, concurrently with others on the same connection.
    fn handle(&self, from: Arc<Hello>, request: Request) -> BoxFuture<'static, Reply>;
}

/// RPC transport between nodes.
pub trait Transport: Send + Sync + 'static {
    /// Sets this node's identity and request handler, and starts accepting connections. Call it again when bootstrap or
    /// a new incarnation changes the [`Hello`]; existing connections are then replaced. Does nothing after
    /// [`Transport::shutdown`].
    fn serve(&self, hello: Hello, handler: Arc<dyn Handler>);

    /// Sends `request` to the node at `address` and waits for its reply for at most `deadline`.
    ///
    /// If `expect` is set and the node at `address` has a different store ID, the call fails with
    /// [`CallError::Rejected`] without being sent.
    fn call(
        &self,
        address: &str,
        expect: Option<StoreId>,
        request: Request,
        deadline: Duration,
    ) -> BoxFuture<'static, Result<CallResponse, CallError>>;

    /// Looks up all addresses of a `host:port`. The default is `None`, for a transport without name resolution.
    fn resolve(&self, address: &str) -> Option<BoxFuture<'static, std::io::Result<Vec<String>>>> {
        let _ = address;
        None
    }

    /// Replaces the cluster secrets. Connections are reopened only if a secret was removed. Transports without
    /// authentication ignore this.
    fn set_secrets(&self, secrets: Secrets) {
        let _ = secrets;
    }

    /// Returns whether this transport encrypts, and so asks [`Handler::refuses_clear_text`].
    fn encrypts(&self) -> bool {
        false
    }

    /// Returns the transport's counters.
    fn stats(&self) -> counters::Stats {
        counters::Stats::default()
    }

    /// Closes all connections and stops listening. In-flight requests fail with [`CallError::Lost`].
    fn shutdown(&self) -> BoxFuture<'static, ()>;
}
