//! Heartbeats: one task per member feeds the failure detector, and one further task marks silent members down and
//! samples for degradation.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tracing::{info, warn};

use super::calls::{Answer, answer_to};
use super::{HEARTBEAT_EVERY, Inner, PeerFlags, PeerStatus, Peers};
use crate::dynamo::replica::ClockPair;
use crate::platform::transport::messages::{Heartbeat, RefusalCode, Request, RequestBody};
use crate::platform::transport::{CallError, Hello, RpcError};
use crate::protocol::types::{Mono, StoreId, Wall};

/// Heartbeat timeout. Short enough that two consecutive losses do not mark a healthy member down.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_millis(500);
/// Retry delay when the outgoing queue is full. Kept short so that local load does not make the peer look down.
const BUSY_RETRY_DELAY: Duration = Duration::from_millis(25);

/// Reason why a member is down before the first heartbeat has succeeded or failed.
pub(super) const NO_REPLY_YET: &str = "no heartbeat reply received yet";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum DownCause {
    /// Its heartbeats time out. Its process may only be stalled.
    Unresponsive,
    /// A heartbeat failed or was refused.
    Failed,
}

impl Peers {
    /// Returns whether this process was paused or overloaded for half a second, until less than `within` ago.
    pub(crate) fn has_stalled(&self, within: Duration) -> bool {
        self.detector().has_stalled(self.inner.env.clock.now(), within)
    }

    /// Returns the time since such a stall began, if it ended less than `within` ago.
    pub(crate) fn recent_stall(&self, within: Duration) -> Option<Duration> {
        self.detector().recent_stall(self.inner.env.clock.now(), within)
    }

    pub(crate) fn is_stuttering(&self) -> bool {
        self.detector().is_stuttering(self.inner.env.clock.now())
    }

    pub(super) fn answer_heartbeat(&self, from: Arc<Hello>, progress: u64) -> Heartbeat {
        let beat = self.build_heartbeat(from.store);
        let now = self.inner.env.clock.now();
        self.recognition().on_heartbeat(from.store, from.boot, PeerFlags::from_bits(beat.state), now);
        if self.inner.still_joining.lock().remove(&from.store) {
            self.inner.peer_joined.notify_waiters();
        }

        if self.inner.seen.is_new_progress(&from, progress) {
            // Flush in the background, so that a slow disk does not make this node look down.
            let inner = Arc::clone(&self.inner);
            self.inner.env.tasks.spawn(async move {
                // Disk failures are reported elsewhere, and the next heartbeat repeats the value.
                let _ = inner.seen.record_progress(&inner.replica, &from, progress).await;
            });
        }
        beat
    }

    fn build_heartbeat(&self, to: StoreId) -> Heartbeat {
        let has_hints_for_recipient = self.inner.replica.hints().waiting(to).is_some();
        let report = self.degradation().lock().report_for(to);
        let time = self.clock().now();
        Heartbeat {
            wall_ms: time.wall.0,
            state: PeerFlags { has_hints_for_recipient, ..**self.inner.flags.load() }.bits()
                | report.bits()
                | time.verdict.bits(),
            progress: self.inner.replica.identity().progress(),
        }
    }

    /// Closes this node's connections permanently. It still marks its peers down afterwards, but logs no warning.
    pub(crate) async fn disconnect(&self) {
        self.inner.is_stopping.store(true, Ordering::Release);
        self.inner.transport.shutdown().await;
        self.close();
    }
}

/// Starts the heartbeat task for one member.
pub(super) fn start(peers: &Peers, store: StoreId, address: String) {
    peers.detector().watch(store, peers.inner.env.clock.now());
    peers.inner.env.tasks.spawn(send_heartbeats(peers.clone(), store, address));
}

/// Runs until the member is removed or its address changes, which starts a new task.
async fn send_heartbeats(peers: Peers, store: StoreId, address: String) {
    let Inner { env, transport, peer_joined, .. } = &*peers.inner;
    while peers.is_heartbeat_target(store, &address) {
        let sent = env.clock.now();
        let beat = peers.build_heartbeat(store);
        let sent_wall = Wall(beat.wall_ms);
        let request = Request { head: peers.newest_layout_version(), ..Request::new(RequestBody::Heartbeat(beat)) };
        peers.degradation().lock().on_heartbeat_sent(store, sent);
        let answer = answer_to::<Heartbeat>(transport.call(&address, Some(store), request, HEARTBEAT_TIMEOUT).await);

        let now = env.clock.now();
        if !peers.is_heartbeat_target(store, &address) {
            return;
        }
        peers.degradation().lock().on_heartbeat_ended(store, now);

        let mut interval = HEARTBEAT_EVERY;
        match answer {
            Ok(answer) => {
                peers.inner.handshakes.record_reached(&address);
                on_heartbeat_reply(&peers, store, &answer, sent, sent_wall, now).await;
            }
            // A full local queue is no evidence about the peer.
            Err(CallError::Busy(_)) => interval = BUSY_RETRY_DELAY,
            Err(error) => on_heartbeat_error(&peers, store, &error, sent, now),
        }

        // Send the next heartbeat immediately after a timeout or when a peer has just joined.
        let _ = env.timeout(interval.saturating_sub(now.since(sent)), peer_joined.notified()).await;
    }
}

fn on_heartbeat_error(peers: &Peers, store: StoreId, error: &CallError, sent: Mono, now: Mono) {
    peers.inner.metrics.peers.heartbeat_misses.inc();
    peers.inner.handshakes.record_failure(error, now);
    explain_unreached(peers, store, &error.to_string());
    peers.inner.clocks.lock().forget(store);

    // Only a fast failure counts as a refused connection. Timeouts are left to the phi detector.
    if error.is_definitely_undelivered() && now.since(sent) < HEARTBEAT_TIMEOUT {
        let mut detector = peers.detector();
        detector.connection_failed(store);
        mark_down(peers, store, DownCause::Failed, &error.to_string());
    }
}

/// Marks members down once their phi reaches the threshold, and samples for degradation.
pub(super) async fn detect_failures(peers: Peers) {
    let clock = &peers.inner.env.clock;
    loop {
        let due = clock.now() + HEARTBEAT_EVERY;
        clock.sleep(HEARTBEAT_EVERY).await;
        let now = clock.now();
        peers.degradation().sample(&peers, now.since(due));

        let mut detector = peers.detector();
        for store in detector.detect_failures(now) {
            mark_down(&peers, store, DownCause::Unresponsive, "it does not answer heartbeats");
        }
    }
}

/// Publishes why a member has not answered since this node started, and logs the first reason.
fn explain_unreached(peers: &Peers, store: StoreId, reason: &str) {
    let up = peers.up();
    let Some(status) = up.get(store).filter(|status| status.hello.is_none() && status.why != reason) else { return };
    if status.down_cause.is_none() {
        info!(%store, why = reason, "cannot reach a member yet");
    }

    peers.update_up_set(|up| {
        if let Some(peer) = up.peers.get_mut(&store).filter(|peer| !peer.up) {
            reason.clone_into(&mut peer.why);
            peer.down_cause = Some(DownCause::Failed);
        }
    });
}

/// Publishes that a member is down. The caller holds the failure detector's lock.
fn mark_down(peers: &Peers, store: StoreId, cause: DownCause, reason: &str) {
    if !peers.up().is_up(store) {
        return;
    }

    let now = peers.inner.env.clock.now();
    if !peers.inner.is_stopping.load(Ordering::Acquire) {
        peers.inner.metrics.peers.went_down.inc();
        let hello = peers.up().get(store).and_then(|peer| peer.hello.clone());
        warn!(%store, name = hello.as_ref().map(|hello| hello.name.as_str()), why = reason, "a member is down");
    }

    peers.update_up_set(|up| {
        if let Some(peer) = up.peers.get_mut(&store) {
            *peer =
                PeerStatus { up: false, since: now, why: reason.to_owned(), down_cause: Some(cause), ..peer.clone() };
        }
    });
}

/// Updates the member's clock reading and status from a heartbeat reply.
async fn on_heartbeat_reply(
    peers: &Peers,
    store: StoreId,
    answer: &Answer<Heartbeat>,
    sent: Mono,
    sent_wall: Wall,
    now: Mono,
) {
    if let Err(RpcError::Refused(refused)) = &answer.reply
        && refused.why() == RefusalCode::Ended
    {
        // The member knows this store at another address.
        peers.record_refusal(store, true);
        explain_unreached(peers, store, &refused.detail);
    }
    let Ok(beat) = &answer.reply else { return };

    peers.record_peer_layout_version(&answer.from, answer.newest_layout);
    peers.record_member_lag(store, answer.newest_layout);
    peers.inner.distances.record(peers, store, now.since(sent));
    peers.inner.seen.record_heartbeat(store, answer.from.boot, now);
    peers.inner.contact.on_heartbeat_reply(peers, store, sent, answer.newest_layout);
    peers.clock().on_heartbeat_reply(store, ClockPair { mono: sent, wall: sent_wall }, now.since(sent), beat);
    peers.degradation().on_reply(peers, store, answer.from.boot, beat.state);

    let flags = PeerFlags::from_bits(beat.state);
    peers.inner.cuts.on_heartbeat_reply(store, flags.has_hints_for_recipient, now);
    let up = peers.up();
    let before = up.get(store);
    let same_process =
        before.is_some_and(|peer| peer.hello.as_ref().is_some_and(|hello| hello.boot == answer.from.boot));
    let was_up = before.is_some_and(|peer| peer.up);

    if !(was_up && same_process) {
        // A returning peer may have evidence that this node's data directory was rolled back.
        if !super::identity_check::check_identity_with(peers, store).await {
            return;
        }
        info!(%store, name = answer.from.name, "a member is up");
        if let Some((local, remote)) = peers.hello().other_defaults(&answer.from) {
            warn!(%store, name = answer.from.name, here = local, there = remote, "[cluster] settings differ");
        }
    }

    // Re-read the clock: the rollback check's replies are also signs of life.
    let now = peers.inner.env.clock.now();
    let mut detector = peers.detector();
    detector.heartbeat(store, now);

    // The peer may have been marked down during the rollback check.
    let run_of = |hello: &Hello| (hello.generation, hello.incarnation);
    let same_run =
        |peer: &PeerStatus| peer.hello.as_ref().is_some_and(|candidate| run_of(candidate) == run_of(&answer.from));
    if same_process && peers.up().get(store).is_some_and(|peer| peer.up && peer.flags == flags && same_run(peer)) {
        return;
    }

    peers.inner.has_reached_cluster.store(true, Ordering::Release);
    let since = if was_up { before.map_or(now, |peer| peer.since) } else { now };
    let status =
        PeerStatus { up: true, since, flags, hello: Some(answer.from.clone()), why: String::new(), down_cause: None };
    peers.update_up_set(|up| {
        // The entry is missing if the member was removed in the meantime.
        if let Some(peer) = up.peers.get_mut(&store) {
            *peer = status.clone();
        }
    });
}
