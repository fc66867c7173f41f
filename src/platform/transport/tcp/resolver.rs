//! Name resolution for one peer address, separate from the connection timeout.
//!
//! Every connection attempt starts a lookup, unless one is running. If that is slow or fails, the attempt uses the last
//! good answer.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::sync::watch;
use tracing::warn;

use super::Inner;

const LOOKUP_TIMEOUT: Duration = Duration::from_secs(30);
/// Time to wait for a fresh answer before using the previous one.
const REFRESH_WAIT: Duration = Duration::from_millis(100);
/// Duration above which a lookup is logged.
const SLOW_LOOKUP: Duration = Duration::from_secs(1);

#[derive(Default)]
struct State {
    running: bool,
    last_good: Vec<String>,
    last_error: Option<io::Error>,
    /// Whether the last lookup was slow or failed. Only the first of a series is logged.
    degraded: bool,
}

/// The lookups of one address.
#[derive(Default)]
pub(super) struct Resolver {
    state: watch::Sender<State>,
    rotation: AtomicUsize,
}

impl Resolver {
    /// Returns the socket addresses to try, in order.
    pub(super) async fn resolve(&self, inner: &Arc<Inner>, address: &str) -> io::Result<Vec<String>> {
        if self.state.send_if_modified(|state| !std::mem::replace(&mut state.running, true)) {
            inner.spawn(look_up(Arc::clone(inner), address.to_owned(), self.state.clone()));
        }
        let wait = if self.state.borrow().last_good.is_empty() { LOOKUP_TIMEOUT } else { REFRESH_WAIT };
        let mut changes = self.state.subscribe();
        let _finished = inner.env.timeout(wait, async { changes.wait_for(|state| !state.running).await.is_ok() }).await;
        let state = self.state.borrow();
        let mut found = state.last_good.clone();
        if found.is_empty() {
            let cause = state.last_error.as_ref().map_or_else(|| "timed out".to_owned(), ToString::to_string);
            return Err(io::Error::other(format!("DNS lookup failed: {cause}")));
        }
        found.rotate_left(self.rotation.load(Ordering::Relaxed) % state.last_good.len());
        Ok(found)
    }

    /// Makes the next attempt start with another of the name's addresses.
    pub(super) fn rotate(&self) {
        self.rotation.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns whether connection attempts are waiting for the first answer.
    pub(super) fn is_blocking(&self) -> bool {
        let state = self.state.borrow();
        state.running && state.last_good.is_empty()
    }
}

async fn look_up(inner: Arc<Inner>, address: String, state: watch::Sender<State>) {
    let began = inner.env.clock.now();
    let result = match inner.env.timeout(LOOKUP_TIMEOUT, inner.net.resolve(&address)).await {
        Ok(Ok(found)) if found.is_empty() => Err(io::Error::other("the host name resolved to no address")),
        Ok(result) => result,
        Err(_) => Err(io::ErrorKind::TimedOut.into()),
    };
    let took = inner.env.clock.now().since(began);
    state.send_modify(|state| {
        let degraded = result.is_err() || took > SLOW_LOOKUP;
        if degraded && !state.degraded {
            match &result {
                Ok(_) => warn!(address, ?took, "the DNS lookup of a peer was slow"),
                Err(error) => warn!(address, %error, using = ?state.last_good, "the DNS lookup of a peer failed"),
            }
        }
        state.running = false;
        state.degraded = degraded;
        match result {
            Ok(found) => state.last_good = found,
            Err(error) => state.last_error = Some(error),
        }
    });
}
