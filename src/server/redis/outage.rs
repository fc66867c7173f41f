//! The behaviour of commands while the cluster cannot serve them.
//!
//! Redis clients have no retry logic for error replies, and job queue workers exit on one. So a command waits. If it must
//! fail, `resend` decides how.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::task::Poll;
use std::time::Duration;

use futures_util::future::Either;
use tokio::io::AsyncRead;
use tokio_util::io::poll_read_buf;

use super::clients::Client;
use super::failure::Failure;
use super::server::Server;
use crate::platform::request::RequestContext;
use crate::protocol::pacing::Backoff;

const BACKOFF: Backoff = Backoff { base: Duration::from_millis(10), cap: Duration::from_millis(250) };

/// Maximum size of the input that is read to learn whether the client has left.
const MAX_READ_AHEAD_BYTES: usize = 64 << 10;

/// Whether a client still waits for its command. One that has given up sends it again, and only that copy may apply.
#[derive(Default)]
pub(super) struct Presence {
    is_in_doubt: AtomicBool,
    has_left: AtomicBool,
    /// Whether so much input is buffered that the waits for a `max_rate` must not add to it.
    has_backlog: AtomicBool,
}

impl Presence {
    pub(super) fn has_left(&self) -> bool {
        self.has_left.load(Relaxed)
    }

    pub(super) fn set_backlog(&self, bytes: usize) {
        self.has_backlog.store(bytes >= MAX_READ_AHEAD_BYTES, Relaxed);
    }

    /// Runs commands. Once one is being repeated, it reads from the socket into `ahead`, since only that shows its end.
    pub(super) async fn watch(&self, io: &mut (impl AsyncRead + Unpin), ahead: &mut Vec<u8>, commands: impl Future) {
        let mut commands = pin!(commands);
        poll_fn(|cx| {
            if commands.as_mut().poll(cx).is_ready() {
                return Poll::Ready(());
            }
            while self.is_in_doubt.load(Relaxed) && !self.has_left.load(Relaxed) && ahead.len() < MAX_READ_AHEAD_BYTES {
                let Poll::Ready(read) = poll_read_buf(Pin::new(&mut *io), cx, ahead) else { break };
                self.has_left.store(!matches!(read, Ok(1..)), Relaxed);
            }
            Poll::Pending
        })
        .await;
        self.is_in_doubt.store(false, Relaxed);
    }
}

/// Completes when a command must stop waiting: at its timeout, in a drain, or after `grace` if its client has left.
pub(super) async fn until_abandoned(server: &Server, client: &Client, grace: Duration) {
    let clock = &server.env.clock;
    let presence = &client.presence;
    let began = clock.now();
    let mut waited = Duration::ZERO;
    while waited < server.timeout && !server.node.is_draining() && !presence.has_left() {
        presence.is_in_doubt.store(waited >= grace && !presence.has_backlog.load(Relaxed), Relaxed);
        clock.sleep(BACKOFF.cap.min(server.timeout - waited)).await;
        waited = clock.now().since(began);
    }
}

/// Runs one attempt at an operation. The metrics count its first failure, and not those of its retries.
pub(super) fn run_attempt<F: Future>(is_retry: bool, attempt: F) -> impl Future<Output = F::Output> {
    if is_retry {
        Either::Left(Box::pin(RequestContext { is_retry, ..RequestContext::current() }.scope(attempt)))
    } else {
        Either::Right(attempt)
    }
}

/// Repeats `attempt` for up to `time`, while it fails without effect and the client is connected. It is given the time that has passed.
pub(super) async fn retry<T, F: Future<Output = Result<T, Failure>>>(
    server: &Server,
    client: &Client,
    time: Duration,
    attempt: impl Fn(Duration) -> F,
) -> Result<T, Failure> {
    let env = &server.env;
    let began = env.clock.now();
    let mut elapsed = Duration::ZERO;
    let mut retries = 0;

    loop {
        let cause = match run_attempt(retries > 0, attempt(elapsed)).await {
            Err(Failure::TryAgain(cause)) => cause,
            result => return result,
        };

        let delay = env.backoff(BACKOFF, retries);
        elapsed = env.clock.now().since(began) + delay;
        if elapsed >= time || server.node.is_draining() {
            return Err(Failure::TryAgain(cause));
        }
        client.presence.is_in_doubt.store(true, Relaxed);
        env.clock.sleep(delay).await;
        if client.presence.has_left.load(Relaxed) {
            return Err(Failure::TryAgain(cause));
        }
        retries += 1;
    }
}
