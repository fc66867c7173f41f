//! Sends a write's record to each other region once.
//!
//! The coordinator still calls every owner, but only one per region, the relay, gets the record. The others get its
//! digest and fetch it from the relay. Each owner then handles an ordinary replica write and acknowledges it to the
//! coordinator. A relay therefore never speaks for another replica, and the layout, GC and hint rules are those of a
//! direct write. An owner that cannot get the record reports that, and the coordinator sends it directly.
//!
//! `dynamo::service::relay` is the receiving side.

use std::time::Duration;

use bytes::Bytes;

use super::object_route::ObjectRoute;
use super::relay_buffer::MAX_FETCH_WAIT;
use super::state::Coordinator;
use crate::dynamo::replica::VersionedWrite;
use crate::platform::env::{BoxFuture, Bug};
use crate::platform::transport::messages::relay::{RelayRole, RelayedWrite, RelayedWriteReply};
use crate::platform::transport::messages::{Write, WriteAck};
use crate::platform::transport::{CallError, RpcError};
use crate::protocol::types::{Digest, StoreId};

/// Smaller records are sent directly, because the messages that replace them are not much smaller.
const MIN_RELAYED_BYTES: usize = 256;

/// One owner's part in relaying a write.
pub(super) struct RelayStep {
    pub(super) owner: StoreId,
    role: RelayRole,
    digest: Digest,
    fetch_timeout: Duration,
}

impl Coordinator {
    /// Chooses a relay in each other region. Owners without a step get the write directly.
    pub(super) fn plan_relays(
        &self,
        located: &ObjectRoute,
        write: &VersionedWrite,
        time_left: Duration,
    ) -> Vec<RelayStep> {
        let mut steps = Vec::new();
        if write.record.len() < MIN_RELAYED_BYTES || self.inner.env.buggify.injects(Bug::SkipRelays) {
            return steps;
        }

        // Leave most of the time for a direct send.
        let fetch_timeout = MAX_FETCH_WAIT.min(time_left / 4);
        let step = |owner, role| RelayStep { owner, role, digest: write.digest, fetch_timeout };
        for region in located.regions().iter().filter(|owners| *owners.region != *located.route.home) {
            // Owners are in preference order, which spreads the relay's work over the region.
            let mut owners: Vec<StoreId> =
                region.owners.iter().copied().filter(|owner| self.can_relay(*owner)).collect();
            owners.sort_by_key(|owner| self.inner.peers.up().rank(*owner));

            let Some((relay, others)) = owners.split_first().filter(|(_, others)| !others.is_empty()) else { continue };
            let fetch = RelayRole::FetchFrom(Bytes::copy_from_slice(relay.as_bytes()));
            steps.push(step(*relay, RelayRole::ShareWith(u32::try_from(others.len()).unwrap_or(u32::MAX))));
            steps.extend(others.iter().map(|owner| step(*owner, fetch.clone())));
        }
        steps
    }

    fn can_relay(&self, owner: StoreId) -> bool {
        owner != self.inner.me && self.inner.peers.up().is_up(owner)
    }

    /// Writes to one owner as `step` directs, falling back to a direct send. Returns the owner's reply to the write.
    pub(super) fn send_relayed(
        &self,
        located: &ObjectRoute,
        step: &RelayStep,
        write: Write,
        budget: Duration,
    ) -> BoxFuture<'static, Result<WriteAck, RpcError>> {
        let is_relay = matches!(step.role, RelayRole::ShareWith(_));
        let message = RelayedWrite {
            write: Write { record: if is_relay { write.record.clone() } else { Bytes::new() }, ..write.clone() },
            digest: Bytes::copy_from_slice(&step.digest.0),
            layout: located.version(),
            older_layouts: located.older_versions(),
            fetch_timeout_us: u64::try_from(step.fetch_timeout.as_micros()).unwrap_or(u64::MAX),
            role: Some(step.role.clone()),
        };

        let peers = self.inner.peers.traced(located.trace);
        let metrics = self.inner.metrics.clone();
        let owner = step.owner;
        let skips_fallback = self.inner.env.buggify.injects(Bug::SkipRelayFallback);

        Box::pin(async move {
            match peers.call(owner, &message, budget).await {
                Ok(RelayedWriteReply { reply: Some(reply) }) => {
                    if !is_relay {
                        metrics.relay.writes.inc();
                        metrics.relay.saved_bytes.inc_by(write.record.len() as u64);
                    }
                    reply.parse::<Write>()
                }
                // A direct send would use the same link.
                Err(failed @ (RpcError::NotSent(_) | RpcError::Unknown(_))) => Err(failed),
                _ if skips_fallback => Err(CallError::TimedOut.into()),
                Ok(RelayedWriteReply { reply: None }) | Err(RpcError::Refused(_)) => {
                    metrics.relay.fallbacks.inc();
                    peers.call_in(owner, write, message.layout, message.older_layouts, budget).await
                }
            }
        })
    }
}
