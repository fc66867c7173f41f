//! Commands that wait for an element (I-WAKE in `docs/internals/queues.md`).
//!
//! A waiter listens for changes of its keys, reads them, and runs its command again only if one has something for it.
//! The waiters that compete for a key take turns, so a node reads that key once for each change.

use std::collections::BTreeMap;
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use prometheus_client::metrics::gauge::Gauge;
use tokio::sync::{OwnedMutexGuard, oneshot};

use super::database::Database;
use super::failure::Failure;
use super::session::{Call, Session};
use crate::datatypes::redis::{Demand, Probe, Reply, Wait};
use crate::datatypes::transactions::MAX_KEYS;
use crate::platform::env::unstable;
use crate::protocol::types::Mono;
use crate::protocol::types::sync::Mutex;
use crate::server::listener::body_budget::SMALL_BODY_BYTES;

/// Retries of a read that fails during the wait. They outlast the failure of a replica; after that, another node may serve
/// the client better.
const MAX_RETRIES: u32 = 8;
const RETRY_DELAY: Duration = Duration::from_millis(250);
/// Each run that finds nothing lengthens the pause before the next read by a step.
const PAUSE_STEP: Duration = Duration::from_millis(1);
const MAX_PAUSE: Duration = Duration::from_millis(50);

/// A database, a key, and what its waiters compete for.
type Line = (usize, Bytes, Demand);
/// A fair lock, which the first waiter of a line has.
type Turn = Arc<tokio::sync::Mutex<LineState>>;

#[derive(Default)]
struct LineState {
    /// The number of waiters that may run their commands without reading the key first.
    permits: usize,
    /// The number of the last reads that have failed.
    failures: u32,
}

/// The lines in which this node's waiters stand.
#[derive(Default)]
pub(super) struct Lines(Mutex<BTreeMap<Line, Turn>>);

impl Lines {
    fn all(&self) -> MutexGuard<'_, BTreeMap<Line, Turn>> {
        self.0.lock()
    }
}

/// A waiter's place in a line.
pub(super) struct Place<'a> {
    lines: &'a Lines,
    line: Line,
    turn: Option<OwnedMutexGuard<LineState>>,
}

impl Place<'_> {
    async fn wait_for_turn(&mut self) {
        let turn = Arc::clone(self.lines.all().entry(self.line.clone()).or_default());
        self.turn = Some(turn.lock_owned().await);
    }

    /// Uses a permit, if there is one. The last one keeps the turn, so that the next read sees the effect of its command.
    fn take_permit(&mut self) -> bool {
        let Some(state) = self.turn.as_deref_mut().filter(|state| state.permits > 0) else { return false };
        state.permits -= 1;
        self.turn.take_if(|state| state.permits > 0);
        true
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        self.turn = None;
        let mut all = self.lines.all();
        if all.get(&self.line).is_some_and(|turn| Arc::strong_count(turn) == 1) {
            all.remove(&self.line);
        }
    }
}

/// A command that has found nothing yet.
pub(super) struct Waiter {
    call: Call,
    probes: Vec<Probe>,
    deadline: Option<Mono>,
    pause: Duration,
    unblocked: oneshot::Receiver<Reply>,
    gauge: Gauge,
}

impl Drop for Waiter {
    fn drop(&mut self) {
        self.gauge.dec();
    }
}

/// The end of a wait.
pub(super) enum Woken<'a> {
    /// The command should run again, before the waiter leaves its place.
    Ready(Place<'a>),
    Answered(Result<Reply, Failure>),
}

fn is_null(reply: &Reply) -> bool {
    matches!(reply, Reply::Encoded(encoded) if Reply::is_encoded_null(encoded))
}

impl Session<'_> {
    /// Runs a command that can block. If it returns `None`, the session has a waiter.
    pub(super) async fn run_or_wait(&mut self, mut call: Call, mut wait: Wait) -> Result<Option<Reply>, Failure> {
        if wait.probes.len() > MAX_KEYS || call.size() > SMALL_BODY_BYTES {
            return Err(Failure::Refused(format!(
                "a blocking command can have at most {MAX_KEYS} keys and {SMALL_BODY_BYTES} bytes"
            )));
        }
        let (database, began) = (self.database().await?, self.server.env.clock.now());
        database.check_supports(&call)?;
        if call.command.name == "xread" {
            let first_id = call.args.len() - wait.probes.len();
            for (id, probe) in call.args[first_id..].iter_mut().zip(&mut wait.probes).filter(|(id, _)| &id[..] == b"$")
            {
                *id = last_id(&database, &probe.key).await?;
                probe.command.last_mut().into_iter().for_each(|last| last.clone_from(id));
            }
        }
        let reply = database.run_blocking(call.clone()).await?;
        if !is_null(&reply) {
            return Ok(Some(reply));
        }
        let ((unblock, unblocked), gauge) = (oneshot::channel(), self.server.metrics.redis.waiters.clone());
        self.client.details().unblock = Some(unblock);
        gauge.inc();
        let deadline = wait.timeout.map(|timeout| began + timeout);
        self.waiter =
            Some(Box::new(Waiter { call, probes: wait.probes, deadline, pause: Duration::ZERO, unblocked, gauge }));
        Ok(None)
    }
}

/// Returns an ID that only the entries exceed that are added to a stream from now on.
async fn last_id(database: &Database<'_>, key: &Bytes) -> Result<Bytes, Failure> {
    let args = vec!["xrevrange".into(), key.clone(), "+".into(), "-".into(), "count".into(), "1".into()];
    let Reply::Encoded(reply) = database.run(Call::new(args)?).await? else { return Err(Failure::SYNTAX) };
    // The lengths of two arrays and a string come first.
    let id = reply.split(|byte| *byte == b'\n').nth(3).filter(|_| reply.starts_with(b"*"));
    Ok(id.map_or(Bytes::from_static(b"0-0"), |id| Bytes::copy_from_slice(id.trim_ascii())))
}

impl Waiter {
    /// Waits until the command should run again or has its reply. It changes no key, so it can be cancelled.
    pub(super) async fn wait<'a>(&mut self, session: &Session<'a>) -> Woken<'a> {
        let (env, deadline, pause) = (&session.server.env, self.deadline, self.pause);
        let expired = async {
            match deadline {
                Some(deadline) => env.clock.sleep(deadline.since(env.clock.now())).await,
                None => std::future::pending().await,
            }
        };
        let mut probes: FuturesUnordered<_> =
            self.probes.iter().map(|probe| until_ready(session, probe, pause)).collect();
        tokio::select! {
            biased;
            reply = &mut self.unblocked => Woken::Answered(Ok(reply.unwrap_or(Reply::NullArray))),
            () = expired => Woken::Answered(Ok(Reply::NullArray)),
            Some(ready) = probes.next() => ready.map_or_else(|failure| Woken::Answered(Err(failure)), Woken::Ready),
        }
    }

    /// Runs the command again. Returns `None` if another client was quicker.
    pub(super) async fn retry(&mut self, session: &Session<'_>) -> Result<Option<Reply>, Failure> {
        // The token's rights may have changed during the wait.
        session.authorize(&self.call)?;
        self.pause = (self.pause + PAUSE_STEP).min(MAX_PAUSE);
        Ok(Some(session.database().await?.run_blocking(self.call.clone()).await?).filter(|reply| !is_null(reply)))
    }
}

/// Completes once the key has something for this waiter.
async fn until_ready<'a>(session: &Session<'a>, probe: &Probe, pause: Duration) -> Result<Place<'a>, Failure> {
    let (server, breaks) = (session.server, |bug| session.server.env.buggify.breaks(bug));
    let mut place =
        Place { lines: &server.lines, line: (session.selected, probe.key.clone(), probe.demand.clone()), turn: None };
    if probe.demand != Demand::Entry {
        place.wait_for_turn().await;
    }
    if place.take_permit() {
        return Ok(place);
    }
    let id = session.database().await?.id(&probe.key)?;
    let (mut signal, mut without_line) =
        (Arc::clone(&server.signals).listen(&id).map_err(Failure::of_read)?, LineState::default());
    if !pause.is_zero() {
        server.env.clock.sleep(pause).await;
    }
    if breaks(unstable::WAITER_SKIPS_FIRST_PROBE) {
        signal.changed().await;
    }
    loop {
        signal.clear();
        let output = async { session.database().await?.probe(probe).await }.await;
        session.held.clear();
        if breaks(unstable::WAITER_IGNORES_CHANGE_DURING_PROBE) {
            signal.clear();
        }
        let state = place.turn.as_deref_mut().unwrap_or(&mut without_line);
        state.failures = if output.is_ok() { 0 } else { state.failures.saturating_add(1) };
        match output.map(|output| probe.supply(&output)) {
            Ok(0) => {}
            Ok(supply) => {
                state.permits = supply;
                place.take_permit();
                return Ok(place);
            }
            Err(Failure::TryAgain(_)) if breaks(unstable::WAITER_SLEEPS_AFTER_FAILURE) => {}
            Err(Failure::TryAgain(_)) if state.failures <= MAX_RETRIES => {
                server.env.clock.sleep(RETRY_DELAY).await;
                continue;
            }
            Err(failure) => return Err(failure),
        }
        signal.changed().await;
    }
}
