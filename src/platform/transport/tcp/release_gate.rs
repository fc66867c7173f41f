//! Refuses a peer that runs a release before the previous one.
//!
//! **Guarantee.** No request passes between this node and such a peer, in either direction (I-RELEASE). The rest of the
//! node can therefore rely on every feature of the previous release, and takes an older member for one that is down. A
//! member of the previous release can still pass data between the two. So a node does not start to serve while an older member
//! runs, and refuses touches while gossip shows one (`tests/compat/refused_release.rs`).
//!
//! Releases before 0.5.0 fail the handshake. Those from 0.5.0 to the previous one all offer [`PREVIOUS_PROTOCOL`], so the
//! handshake pauses while this node asks the peer for its release. Without an answer, the connection does not open.
//!
//! The query has its own connection, because a peer serves no requests on one that it has dialled. It also has its own
//! identity, because a peer refuses all queries from a member that has moved, or whose previous process it takes for alive.
//! An answer holds for one process, which the boot nonce identifies.
//!
//! `tests/contracts/transport/release_gate.rs` checks each rule.
//!
//! [`PREVIOUS_PROTOCOL`]: crate::platform::transport::handshake::PREVIOUS_PROTOCOL

use std::sync::Arc;

use prost::Message;
use tracing::warn;

use super::handshaking::{authenticate, receive, send};
use super::links::{self, Peer};
use super::{Identity, Inner, protocol_2};
use crate::platform::transport::frame::FrameKind;
use crate::platform::transport::handshake::too_old_message;
use crate::platform::transport::messages::{RefusalCode, Reply, ReplyBody};
use crate::platform::transport::{CallError, Hello, RejectionCause};
use crate::protocol::ring::Release;
use crate::protocol::types::{NodeId, StoreId};

/// Whether one process runs a release that can work beside this one.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Verdict {
    boot: u64,
    is_supported: bool,
}

/// Checks the release of `peer`. Fails with [`CallError::Rejected`] if it is too old, and with another error if it is unknown.
pub(super) async fn check(inner: &Arc<Inner>, identity: &Identity, peer: &Hello) -> Result<(), CallError> {
    let Hello { name, peer_address, boot, .. } = peer;
    let pool = inner.peer(peer_address);
    let known = pool.release_verdict.lock().filter(|verdict| verdict.boot == *boot);
    let verdict = match known {
        Some(verdict) => verdict,
        None => query(inner, identity, &pool, *boot).await.map_err(|error| {
            let remedy = "check its node.advertise";
            CallError::not_sent(format!("cannot query the release of {name:?} at {peer_address} ({error}); {remedy}"))
        })?,
    };

    let is_new = pool.release_verdict.lock().replace(verdict) != Some(verdict);
    if verdict.is_supported {
        return Ok(());
    }

    let reason = too_old_message(&format!("{name:?}"));
    if is_new {
        warn!(address = peer_address, why = reason, "refused a peer");
    }
    Err(CallError::rejected(RejectionCause::OldRelease, reason))
}

/// Asks the process with this boot nonce for its release.
async fn query(inner: &Arc<Inner>, identity: &Identity, pool: &Peer, boot: u64) -> Result<Verdict, CallError> {
    let entropy = &inner.env.entropy;
    let (node, store) = (NodeId::from_bits(entropy.u128()), StoreId::from_bits(entropy.u128()));
    let hello = Arc::new(Hello { node, store, cluster: None, ..Hello::clone(&identity.hello) });
    let anonymous = Identity { hello, handler: Arc::clone(&identity.handler) };

    let address = Some(pool.address.as_str());
    let mut opened = authenticate(inner, address, &anonymous, links::connect(inner, pool).await?).await?;
    if opened.peer.boot != boot {
        return Err(CallError::not_sent("another process listens there"));
    }

    send(&mut opened.stream, FrameKind::Request, &protocol_2::release_query().encode_to_vec()).await?;
    let frame = receive(inner, address, &mut opened.stream, &mut opened.input).await?;
    match Reply::decode(frame.body).ok().and_then(|reply| reply.tell) {
        // Release 0.5.0 does not know the query.
        Some(ReplyBody::Refused(refusal)) if refusal.why() == RefusalCode::Unknown => {
            Ok(Verdict { boot, is_supported: false })
        }
        Some(ReplyBody::Refused(refusal)) => Err(CallError::not_sent(refusal.detail)),
        body => match body.and_then(protocol_2::parse_release) {
            Some(release) => Ok(Verdict { boot, is_supported: release >= Release::PREVIOUS }),
            None => Err(CallError::Lost("its reply is unreadable".into())),
        },
    }
}
