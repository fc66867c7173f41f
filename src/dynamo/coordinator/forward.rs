//! Forwards a client operation to an owner. An operation travels at most one hop.
//!
//! A read can always be retried at the next owner. A write is retried only if the first owner provably did not apply
//! it. Otherwise its outcome is unknown, because two coordinators would assign two dots to one request.
//!
//! The consistency level is sent by name and evaluated by the receiver. A `local_` level refers to the region of the
//! node that the client contacted, so the operation is forwarded only within that region and fails if no node there can
//! coordinate it (I-OVERLAP).

use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;

use super::forward_codec::{counts_from_wire, decode_write_result, encode_write, explain_of};
use super::object_route::ObjectRoute;
use super::operation::{CoordinatedRead, CoordinatedWrite, QuorumRead, QuorumWrite, ReadRequirements};
use super::replies::{is_layout_mismatch, may_succeed_elsewhere, not_applied_error};
use super::state::Coordinator;
use super::withdrawal::is_withdrawn;
use crate::dynamo::peers::{Rank, Silence};
use crate::dynamo::replica::ReplicaError;
use crate::kv::{Error, ErrorCode, Outcome, RepairMode};
use crate::platform::transport::messages::{self, ForwardedRead, RefusalCode};
use crate::platform::transport::{CallError, RpcError};
use crate::protocol::causality::{decode_object, digest_of_record, encode_vector};
use crate::protocol::gc::Epoch;
use crate::protocol::membership::proximity::Distance;
use crate::protocol::quorum::Level;
use crate::protocol::types::StoreId;

/// Longest wait for the layouts of an owner that has refused a forwarded request.
const LAYOUT_SYNC_TIMEOUT: Duration = Duration::from_secs(2);

/// Sort key for choosing the owner to forward to; the lowest is tried first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Preference {
    /// The owner would reject the write, or may be missing values that the write should supersede.
    is_unsuitable: bool,
    rank: Rank,
    /// The owner does not serve reads yet and may be missing data.
    is_joining: bool,
    /// The owner may lose the key before the write's second round.
    is_departing: bool,
    distance: Distance,
}

impl Coordinator {
    /// Returns the owners to forward to, by rank and then by distance. For a write, owners whose last heartbeat shows that they can
    /// assign versions and have disk space come before the rest.
    pub(super) fn forwarding_targets(
        &self,
        located: &ObjectRoute,
        level: Level,
        write: Option<&QuorumWrite>,
    ) -> Vec<StoreId> {
        let up = self.inner.peers.up();
        let distances = self.inner.peers.distances();

        let mut hosts: Vec<_> = located
            .stores()
            .filter(|store| located.level_means_same_on(level, *store))
            .filter_map(|store| located.snapshot.chain.member(store))
            .filter(|member| member.store != self.inner.me && up.is_up(member.store))
            .map(|member| {
                let accepts = |write: &QuorumWrite| {
                    up.can_coordinate_writes(member.store)
                        && up.accepts_writes(member.store, write.adds_value() || write.is_blind_delete())
                };
                let preference = Preference {
                    is_unsuitable: !write.is_none_or(accepts),
                    rank: up.rank(member.store),
                    is_joining: !located.route.reads_from(member.store),
                    is_departing: located.route.is_departing(member.store)
                        && write.is_some_and(|write| write.may_need_second_round(located.kind())),
                    distance: distances.of(member.store),
                };
                (preference, member.store)
            })
            .collect();

        // A stable sort: the order of the preference list breaks ties.
        hosts.sort_by_key(|(preference, _)| *preference);
        hosts.into_iter().map(|(_, store)| store).collect()
    }

    /// Forwards a read to each owner in turn until one succeeds. If an owner is silent, or takes half of the remaining
    /// time, the next is tried in parallel.
    pub(super) async fn forward_read(
        &self,
        located: &ObjectRoute,
        read: &QuorumRead,
        requirements: &ReadRequirements,
    ) -> Result<CoordinatedRead, Error> {
        let mut last = self.no_coordinator_error(located, read.r, "read");
        let mut hosts = self.forwarding_targets(located, read.r, None).into_iter();
        let mut requests = FuturesUnordered::new();

        loop {
            let rest = self.time_left(read.time.deadline);
            let host = if rest.is_zero() { None } else { hosts.next() };
            requests.extend(host.map(|host| self.forward_read_to(host, located, read, requirements, rest)));

            let silence = async {
                match host {
                    Some(host) if read.hedge => {
                        _ = self.inner.env.timeout(rest / 2, Silence(&self.inner.peers).until_silent(host)).await
                    }
                    _ => self.inner.env.clock.sleep(rest / 2).await,
                }
            };
            let answered = tokio::select! {
                biased;
                answered = requests.next() => answered,
                () = silence, if hosts.len() > 0 && !rest.is_zero() => continue,
            };

            match answered {
                None => return Err(last),
                Some(Ok(found)) => return Ok(found),
                Some(Err(failed)) => last = failed,
            }
        }
    }

    async fn forward_read_to(
        &self,
        host: StoreId,
        located: &ObjectRoute,
        read: &QuorumRead,
        requirements: &ReadRequirements,
        budget: Duration,
    ) -> Result<CoordinatedRead, Error> {
        self.inner.metrics.quorum.handovers.inc();
        let forwarded = ForwardedRead {
            target: located.target(),
            level: read.r.to_string(),
            repair: match read.repair {
                None => "",
                Some(RepairMode::Sync) => "sync",
                Some(RepairMode::Async) => "async",
                Some(RepairMode::Off) => "off",
            }
            .to_owned(),
            hedge: read.hedge,
            explain: read.explain,
            floor: requirements.floor.as_ref().map(|floor| encode_vector(&floor.seen)),
        };
        let peers = self.inner.peers.traced(located.trace);
        match peers.call_in(host, forwarded, located.version(), Vec::new(), budget).await {
            Ok(Ok(done)) => decode_read_result(done, located.generation),
            Ok(Err(failed)) => Err(error_of(&failed.error)),
            Err(RpcError::Refused(refused)) => Err(self.handle_forward_refusal(located, host, &refused).await),
            Err(RpcError::Unknown(CallError::TimedOut)) => {
                let detail = format!("{} did not answer in time", located.name(host));
                Err(Error::new(ErrorCode::ReadTimeout, Outcome::Unknown, detail))
            }
            Err(error) => {
                let detail = format!("{} could not be reached: {error}", located.name(host));
                Err(Error::new(ErrorCode::ReplicasFailed, Outcome::Unknown, detail))
            }
        }
    }

    pub(super) async fn forward_write(
        &self,
        located: &ObjectRoute,
        write: &QuorumWrite,
    ) -> Result<CoordinatedWrite, Error> {
        let hosts = self.forwarding_targets(located, write.w, Some(write));
        self.forward_write_to(located, write, hosts, self.no_coordinator_error(located, write.w, "write")).await
    }

    /// Forwards a write to the first of `hosts` that accepts it. Returns the error `last` if none could be tried.
    pub(super) async fn forward_write_to(
        &self,
        located: &ObjectRoute,
        write: &QuorumWrite,
        mut hosts: Vec<StoreId>,
        mut last: Error,
    ) -> Result<CoordinatedWrite, Error> {
        let timeout = self.time_left(write.deadline());
        Silence(&self.inner.peers).prefer_responsive(&mut hosts, timeout).await;

        let peers = self.inner.peers.traced(located.trace);
        // The caller retries a withdrawn write, so a later refusal must not hide that.
        let mut withdrawn = None;
        for host in hosts {
            if self.now() >= write.deadline() {
                break;
            }

            self.inner.metrics.quorum.handovers.inc();
            let message = encode_write(located, write);
            let budget = self.time_left(write.deadline());
            match peers.call_in(host, message, located.version(), Vec::new(), budget).await {
                Ok(Ok(done)) => {
                    // The write was acknowledged, so its outcome is `Applied` even if the reply is malformed.
                    let wrote = decode_write_result(&done, located.generation, write.return_body);
                    return wrote.ok_or_else(|| malformed_reply_error(Outcome::Applied));
                }
                Ok(Err(failed)) => {
                    last = error_of(&failed.error);
                    if !may_succeed_elsewhere(&last) {
                        return Err(last);
                    }
                    if is_withdrawn(&last) {
                        withdrawn = Some(last.clone());
                    }
                }
                Err(RpcError::Refused(refused)) => last = self.handle_forward_refusal(located, host, &refused).await,
                Err(RpcError::NotSent(error)) => {
                    let detail = format!("{} could not be reached: {error}", located.name(host));
                    last = self.refuse_for_now(ErrorCode::ReplicasFailed, detail);
                }
                Err(RpcError::Unknown(error)) => {
                    self.inner.metrics.quorum.unknown_writes.inc();
                    let detail = format!(
                        "the write was forwarded to {}, which did not answer ({error}); it may still have been \
                         applied",
                        located.name(host)
                    );
                    return Err(Error::new(ErrorCode::WriteTimeout, Outcome::Unknown, detail));
                }
            }
        }
        Err(withdrawn.unwrap_or(last))
    }

    pub(crate) fn no_coordinator_error(&self, located: &ObjectRoute, level: Level, what: &str) -> Error {
        if located.stores().any(|store| store == self.inner.me)
            && let Some(block_reason) = self.inner.replica.identity().write_block_reason()
        {
            return self.with_retry_after(not_applied_error(&ReplicaError::Barred(block_reason)));
        }

        let detail = if located.stores().all(|store| located.level_means_same_on(level, store)) {
            format!("cannot coordinate the {what}: no owner of the key is available; check `quorate status`")
        } else {
            format!(
                "cannot coordinate the {what}: no owner in region {:?} is available, and level {level} cannot \
                 be served from another region",
                located.route.home
            )
        };
        self.refuse_for_now(ErrorCode::QuorumUnavailable, detail)
    }

    pub(crate) async fn handle_forward_refusal(
        &self,
        located: &ObjectRoute,
        host: StoreId,
        refused: &messages::RefusalReply,
    ) -> Error {
        if is_layout_mismatch(refused.why()) {
            // Adopting a layout needs a flush, which may hang. The caller then gets the refusal.
            let _ = self.inner.env.timeout(LAYOUT_SYNC_TIMEOUT, self.sync_layouts_with(host)).await;
        }

        let code = match refused.why() {
            RefusalCode::ReadOnly => ErrorCode::ReadOnly,
            RefusalCode::NoRoom => ErrorCode::DiskFull,
            RefusalCode::HintsFull => ErrorCode::HintsFull,
            RefusalCode::Overloaded => ErrorCode::Overloaded,
            RefusalCode::ClockDrift => ErrorCode::ClockDrift,
            RefusalCode::Stopping => ErrorCode::NotServing,
            _ => ErrorCode::ReplicasFailed,
        };
        self.refuse_for_now(code, format!("{}: {}", located.name(host), refused.detail))
    }
}

fn decode_read_result(done: messages::ReadDone, generation: u64) -> Result<CoordinatedRead, Error> {
    let digest = done.record.as_deref().map(digest_of_record);
    let object = done.record.map(decode_object).transpose().map_err(|_| malformed_reply_error(Outcome::Unknown))?;

    // The reply carries no GC epoch. That is safe because the result only goes to the client and is never stored.
    let epoch = Epoch::FIRST;
    let counted = counts_from_wire(&done.counted);
    Ok(CoordinatedRead {
        object: object.map(Into::into),
        digest,
        divergent: false,
        epoch,
        generation,
        counted,
        explain: explain_of(&done.explain),
    })
}

pub(crate) fn error_of(json: &Bytes) -> Error {
    Error::from_peer_json(json).unwrap_or_else(|_| malformed_reply_error(Outcome::Unknown))
}

pub(crate) fn malformed_reply_error(outcome: Outcome) -> Error {
    Error::new(ErrorCode::Internal, outcome, "cannot decode the reply from the owner that the request was forwarded to")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dynamo::coordinator::replies::can_retry_elsewhere;
    use crate::protocol::gc::StaleEpochError;

    #[test]
    fn write_rejected_by_one_fallback_can_be_retried_on_another() {
        let old = StaleEpochError { read: Epoch(1), sealed: Epoch(2) };
        for error in [ReplicaError::TooOld(old), ReplicaError::HintUnreadable, ReplicaError::Syncing] {
            let error = not_applied_error(&error);
            assert!(error.outcome == Outcome::NotApplied && can_retry_elsewhere(error.code), "{error}");
        }
    }

    #[test]
    fn forwarding_prefers_a_short_round_trip_then_the_same_zone_and_region() {
        use crate::protocol::membership::proximity::Neighbourhood;
        let near = Distance::default();
        let zone = Distance { neighbourhood: Neighbourhood::SameRegion, ..near };
        let region = Distance { neighbourhood: Neighbourhood::OtherRegion, ..near };
        let rank = |distance| Preference {
            is_unsuitable: false,
            rank: Rank::Healthy,
            is_joining: false,
            is_departing: false,
            distance,
        };
        let order = [
            rank(near),
            rank(zone),
            rank(region),
            rank(Distance { tier: 1, ..near }),
            Preference { is_departing: true, ..rank(near) },
            Preference { is_joining: true, ..rank(near) },
            Preference { rank: Rank::Degraded, ..rank(near) },
            Preference { is_unsuitable: true, ..rank(near) },
        ];
        assert!(order.is_sorted(), "{order:?}");
    }
}
