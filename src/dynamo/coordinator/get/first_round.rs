//! The first steps of a read at an owner, which are all its steps if the replicas agree.

use std::time::Duration;

use super::calls::{self, Event, LocalReply};
use crate::dynamo::cluster::QuorumGuard;
use crate::dynamo::coordinator::object_route::ObjectRoute;
use crate::dynamo::coordinator::operation::{CoordinatedRead, QuorumRead, ReadRequirements};
use crate::dynamo::coordinator::pending::Pending;
use crate::dynamo::coordinator::ranking::Ranking;
use crate::dynamo::coordinator::state::{Coordinator, time_left};
use crate::kv::RepairMode;
use crate::platform::env::{BoxFuture, Clock, rare_paths};
use crate::protocol::quorum::{Level, Requirement, SimpleQuorum};
use crate::protocol::types::{Mono, StoreId, TimeLimit};

/// The outcome of looking for the local copy in memory.
#[derive(Default)]
pub(super) enum LocalCopy {
    #[default]
    Unread,
    Uncached,
    Read(LocalReply),
}

/// The replica requests, replies and timer of a read before the coordinator starts the quorum state machine.
pub(super) struct FirstRound {
    pub(super) ranking: Ranking,
    pub(super) open_quorum: Option<QuorumGuard>,
    pub(super) started: Mono,
    pub(super) local: LocalCopy,
    /// The peers that have been asked.
    pub(super) asked: Vec<StoreId>,
    pub(super) pending: Pending<Event>,
    /// The replies so far, with their times.
    pub(super) received: Vec<(Mono, Event)>,
    pub(super) timer: Option<ReadTimer>,
}

impl FirstRound {
    pub(super) fn begin(coordinator: &Coordinator, located: &ObjectRoute, requirements: &ReadRequirements) -> Self {
        let ranking = Ranking::new(coordinator, located, &requirements.hold);

        // Register the open quorum before any replica responds. Only blocking read repair promises that replicas
        // store the result, so only it must delay replica recovery.
        let in_flight = coordinator.inner.layout_manager.in_flight();
        let is_blocking = requirements.repair == RepairMode::Sync;
        let open_quorum = if is_blocking { Some(in_flight.begin_quorum(located.place.partition)) } else { None };

        Self {
            ranking,
            open_quorum,
            started: coordinator.now(),
            local: LocalCopy::Unread,
            asked: Vec::new(),
            pending: Pending::new(),
            received: Vec::new(),
            timer: None,
        }
    }

    /// Returns the result if the local copy is in memory, and R - 1 peers confirm it before the timer fires. Otherwise
    /// keeps what it has learnt for the state machine.
    pub(super) async fn read_if_replicas_agree(
        &mut self,
        coordinator: &Coordinator,
        read: &QuorumRead,
        located: &ObjectRoute,
        requirements: &ReadRequirements,
    ) -> Option<CoordinatedRead> {
        let TimeLimit { began, deadline } = read.time;
        let env = &coordinator.inner.env;

        let (_, explain_from) = coordinator.recorder(read.explain, began);
        let needs_explain = |now| explain_from.is_some_and(|from| from <= now);
        if requirements.floor.is_some() || needs_explain(self.started) || env.buggify.at(rare_paths::NO_SHORT_READ_PATH)
        {
            return None;
        }

        let quorum = SimpleQuorum::new(&requirements.votes, &requirements.hold, self.ranking.local()?)?;
        self.local = calls::read_local(coordinator, located).map_or(LocalCopy::Uncached, LocalCopy::Read);
        let LocalCopy::Read(local) = &self.local else { return None };
        let (confirmation, digest) = local.reply.confirmation()?;
        let mut epochs = local.epochs;
        if epochs.spans_seal() {
            return None;
        }

        let timeout = time_left(deadline, self.started);
        for peer in quorum.peers(self.ranking.stores()) {
            self.asked.push(peer);
            self.pending.push(calls::ask_peer(coordinator, located, peer, digest, timeout, None));
        }
        if self.asked.len() < quorum.peer_count() {
            return None;
        }

        while !self.pending.is_empty() {
            let start_timer = || ReadTimer::start(coordinator, read, &self.ranking, &requirements.hold, timeout);
            let event = self.timer.get_or_insert_with(start_timer).next_event(&mut self.pending).await?;
            let now = env.clock.now();
            let confirms = match &event {
                Event::Replied(_, reply, theirs) => {
                    epochs = epochs.combine(*theirs);
                    *reply == confirmation && !epochs.spans_seal()
                }
                _ => false,
            };

            if !confirms || needs_explain(now) {
                self.received.push((now, event));
                return None;
            }
            if !self.pending.is_empty() {
                self.received.push((now, event));
            }
        }

        let LocalCopy::Read(local) = std::mem::take(&mut self.local) else { return None };
        let (result, digest) = quorum.result(local.reply, &located.rules);
        Some(CoordinatedRead {
            object: result.object,
            digest,
            divergent: false,
            epoch: epochs.epoch,
            generation: located.generation,
            counted: result.counted,
            explain: None,
        })
    }
}

/// One timer, which serves first a read's hedges and then its deadline.
pub(super) struct ReadTimer {
    /// `None` once it has fired.
    sleep: Option<BoxFuture<'static, ()>>,
    /// The time for which the read will have waited when the timer fires, or `None` if that is its deadline.
    hedge_after: Option<Duration>,
    overdue: Duration,
}

/// The reason that a read's timer has fired.
pub(super) enum Due {
    EarlyHedge,
    OverdueHedge,
    Deadline,
}

impl ReadTimer {
    /// Starts the timer of a read that has `timeout` left, and credits the hedge budget.
    pub(super) fn start(
        coordinator: &Coordinator,
        read: &QuorumRead,
        ranking: &Ranking,
        quorum: &Requirement,
        timeout: Duration,
    ) -> Self {
        let inner = &coordinator.inner;
        if read.hedge {
            inner.hedges.lock().deposit();
        }

        let hedges = read.hedge && read.r != Level::All;
        let delays = hedges.then(|| ranking.hedge_delays(&inner.peers, quorum, timeout));
        let hedge_after = delays.map(|delays| delays.early).filter(|delay| *delay < timeout);
        let overdue = delays.map_or(timeout, |delays| delays.overdue);

        Self { sleep: Some(inner.env.clock.sleep(hedge_after.unwrap_or(timeout))), hedge_after, overdue }
    }

    /// Waits for the next event, or returns `None` once the timer has fired.
    pub(super) async fn next_event(&mut self, pending: &mut Pending<Event>) -> Option<Event> {
        let sleep = self.sleep.as_mut()?;
        tokio::select! {
            biased;
            Some(event) = pending.next() => return Some(event),
            () = sleep => {}
        }
        self.sleep = None;
        None
    }

    /// Returns why the timer has fired, and restarts it after a hedge. An overdue read hedges again whenever its
    /// waiting time has doubled, because a second replica, or the target of a read repair, may be silent too.
    pub(super) fn restart(&mut self, clock: &dyn Clock, time_left: Duration) -> Due {
        let Some(waited) = self.hedge_after else { return Due::Deadline };

        let next = self.overdue.max(2 * waited);
        self.hedge_after = Some(next).filter(|next| *next - waited < time_left);
        self.sleep = Some(clock.sleep(time_left.min(next - waited)));
        if waited < self.overdue { Due::EarlyHedge } else { Due::OverdueHedge }
    }
}
