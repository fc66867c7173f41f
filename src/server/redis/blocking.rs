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
use tokio::sync::{OwnedMutexGuard, OwnedSemaphorePermit, Semaphore, oneshot};

use super::database::Database;
use super::failure::Failure;
use super::outage::run_attempt;
use super::server::Server;
use super::session::{Call, Session};
use crate::datatypes::redis::{Demand, Probe, Reply, Wait};
use crate::platform::env::Bug;
use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{Key, Mono, ObjectId};
use crate::server::listener::body_budget::SMALL_BODY_BYTES;

const MAX_KEYS: usize = 1024;
/// Number of keys up to which a waiter is never refused.
const FEW_KEYS: usize = 16;
/// Maximum number of keys of all other waiters of a node. Each takes about 2 KiB.
const MAX_AWAITED_KEYS: usize = 1 << 18;
/// Maximum number of a waiter's keys that it reads at once.
const MAX_PROBES: usize = 4;
/// Pause before a read or a run that has failed is repeated.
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
    /// The time since which all reads have failed.
    failing_since: Option<Mono>,
}

/// The lines in which this node's waiters stand.
pub(super) struct Lines {
    turns: Mutex<BTreeMap<Line, Turn>>,
    awaited_keys: Arc<Semaphore>,
}

impl Default for Lines {
    fn default() -> Self {
        Self { turns: Mutex::default(), awaited_keys: Arc::new(Semaphore::new(MAX_AWAITED_KEYS)) }
    }
}

impl Lines {
    fn all(&self) -> MutexGuard<'_, BTreeMap<Line, Turn>> {
        self.turns.lock()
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
    /// The time since which all runs have failed.
    failing_since: Option<Mono>,
    unblocked: oneshot::Receiver<Reply>,
    gauge: Gauge,
    _keys: OwnedSemaphorePermit,
}

impl Drop for Waiter {
    fn drop(&mut self) {
        self.gauge.dec();
    }
}

/// The end of a wait.
pub(super) enum Woken<'a> {
    /// The command should run again, before the waiter leaves its place.
    Ready(Option<Place<'a>>),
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

        let database = self.database().await?;
        let began = self.server.env.clock.now();
        database.check_supports(&call)?;
        if call.command.name == "xread" {
            let first_id = call.args.len() - wait.probes.len();
            for (id, probe) in call.args[first_id..].iter_mut().zip(&mut wait.probes).filter(|(id, _)| &id[..] == b"$")
            {
                *id = last_id(&database, &probe.key).await?;
                probe.command.last_mut().into_iter().for_each(|last| last.clone_from(id));
            }
        }

        let mut failing_since = None;
        if let Some(reply) = run_once(self, &call, &mut failing_since).await? {
            return Ok(Some(reply));
        }

        let counted = if wait.probes.len() > FEW_KEYS { wait.probes.len() as u32 } else { 0 };
        let keys = Arc::clone(&self.server.lines.awaited_keys).try_acquire_many_owned(counted).map_err(|_| {
            Failure::Declined(format!(
                "blocking commands with over {FEW_KEYS} keys can wait for {MAX_AWAITED_KEYS} keys on one node"
            ))
        })?;

        let (unblock, unblocked) = oneshot::channel();
        let gauge = self.server.metrics.redis.waiters.clone();
        self.client.details().unblock = Some(unblock);
        gauge.inc();
        let deadline = wait.timeout.map(|timeout| began + timeout);
        self.waiter = Some(Box::new(Waiter {
            call,
            probes: wait.probes,
            deadline,
            pause: Duration::ZERO,
            failing_since,
            unblocked,
            gauge,
            _keys: keys,
        }));
        Ok(None)
    }
}

/// Returns the database for one try. The waiter does the retries, so that a client that leaves meanwhile takes no element.
async fn without_retries<'a>(session: &Session<'a>) -> Result<Database<'a>, Failure> {
    let mut database = session.open_database().await?;
    database.retry_time = Duration::ZERO;
    Ok(database)
}

/// Records a try that began at `began`. Returns `None` if it has failed and should be repeated.
fn check_try<T>(
    server: &Server,
    result: Result<T, Failure>,
    began: Mono,
    failing_since: &mut Option<Mono>,
) -> Result<Option<T>, Failure> {
    if !matches!(result, Err(Failure::TryAgain(_))) {
        *failing_since = None;
    } else if server.env.clock.now().since(*failing_since.get_or_insert(began)) < server.timeout {
        return Ok(None);
    }
    result.map(Some)
}

/// Runs the command. Returns `None` if it found nothing, or failed and should be repeated.
async fn run_once(
    session: &Session<'_>,
    call: &Call,
    failing_since: &mut Option<Mono>,
) -> Result<Option<Reply>, Failure> {
    let began = session.server.env.clock.now();
    let attempt = async { without_retries(session).await?.run_blocking(call.clone()).await };
    let result = run_attempt(failing_since.is_some(), attempt).await;
    if session.server.node.is_draining() && result.is_err() {
        return result.map(Some);
    }
    Ok(check_try(session.server, result, began, failing_since)?.filter(|reply| !is_null(reply)))
}

/// Returns an ID that only the entries exceed that are added to a stream from now on.
async fn last_id(database: &Database<'_>, key: &Bytes) -> Result<Bytes, Failure> {
    let args = vec!["xrevrange".into(), key.clone(), "+".into(), "-".into(), "count".into(), "1".into()];
    let Reply::Encoded(reply) = database.run(Call::new(args)?).await? else { return Err(Failure::SYNTAX) };

    // The lengths of two arrays and a string come first.
    let id = if reply.starts_with(b"*") { reply.split(|byte| *byte == b'\n').nth(3) } else { None };
    Ok(id.map_or(Bytes::from_static(b"0-0"), |id| Bytes::copy_from_slice(id.trim_ascii())))
}

impl Waiter {
    /// Waits until the command should run again or has its reply. It changes no key, so it can be cancelled.
    pub(super) async fn wait<'a>(&mut self, session: &Session<'a>) -> Woken<'a> {
        let env = &session.server.env;
        let deadline = self.deadline;
        let pause = self.pause;
        if self.failing_since.is_some() {
            // The command cannot time out before it has seen its keys.
            return match env.timeout(RETRY_DELAY, &mut self.unblocked).await {
                Ok(reply) => Woken::Answered(Ok(reply.unwrap_or(Reply::NullArray))),
                Err(_) => Woken::Ready(None),
            };
        }

        let reads = Semaphore::new(MAX_PROBES);
        let expired = async {
            match deadline {
                Some(deadline) => env.clock.sleep(deadline.since(env.clock.now())).await,
                None => std::future::pending().await,
            }
        };
        let mut probes: FuturesUnordered<_> =
            self.probes.iter().map(|probe| until_ready(session, probe, pause, &reads)).collect();
        tokio::select! {
            biased;
            reply = &mut self.unblocked => Woken::Answered(Ok(reply.unwrap_or(Reply::NullArray))),
            () = expired => Woken::Answered(Ok(Reply::NullArray)),
            Some(ready) = probes.next() => ready.map_or_else(|failure| Woken::Answered(Err(failure)), |place| Woken::Ready(Some(place))),
        }
    }

    /// Runs the command again. Returns `None` if another client was quicker.
    pub(super) async fn retry(&mut self, session: &Session<'_>) -> Result<Option<Reply>, Failure> {
        // The token's rights may have changed during the wait.
        session.authorize(&self.call)?;
        self.pause = (self.pause + PAUSE_STEP).min(MAX_PAUSE);
        run_once(session, &self.call, &mut self.failing_since).await
    }
}

/// Completes once the key has something for this waiter.
async fn until_ready<'a>(
    session: &Session<'a>,
    probe: &Probe,
    pause: Duration,
    reads: &Semaphore,
) -> Result<Place<'a>, Failure> {
    let server = session.server;
    let injects = |bug| server.env.buggify.injects(bug);
    let mut place =
        Place { lines: &server.lines, line: (session.selected, probe.key.clone(), probe.demand.clone()), turn: None };
    if probe.demand != Demand::Entry {
        place.wait_for_turn().await;
    }
    if place.take_permit() {
        return Ok(place);
    }

    let id = ObjectId::new(session.bucket().clone(), Key::new(probe.key.clone())?);
    let mut signal = server.watches.listen(&id).map_err(Failure::of_read)?;
    let mut without_line = LineState::default();
    if !pause.is_zero() {
        server.env.clock.sleep(pause).await;
    }
    if injects(Bug::WaiterSkipsFirstProbe) {
        signal.changed().await;
    }

    loop {
        let permit = reads.acquire().await;
        let began = server.env.clock.now();
        signal.clear();
        // Boxed, so that a key needs little memory while it is not read.
        let output = Box::pin(async { without_retries(session).await?.probe(probe).await }).await;
        drop(permit);
        session.held.clear();
        if injects(Bug::WaiterIgnoresChangeDuringProbe) {
            signal.clear();
        }

        let state = place.turn.as_deref_mut().unwrap_or(&mut without_line);
        match check_try(server, output, began, &mut state.failing_since)?.map(|output| probe.supply(&output)) {
            Some(0) => {}
            Some(supply) => {
                state.permits = supply;
                place.take_permit();
                return Ok(place);
            }
            None if injects(Bug::WaiterSleepsAfterFailure) => {}
            None => {
                server.env.clock.sleep(RETRY_DELAY).await;
                continue;
            }
        }
        signal.changed().await;
    }
}
