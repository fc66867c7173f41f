//! Tells a frozen node from a slow request.
//!
//! A request can rightly take seconds, for example while a cache loads its key. So while one is waiting, the client
//! sends the same node a request that needs no work. A node that does not respond to that is frozen.

use std::time::Duration;

use tokio::sync::Mutex;

use crate::platform::env::Env;
use crate::protocol::types::Mono;

/// Time that a request waits before the first probe, and between probes.
pub(super) const PROBE_DELAY: Duration = Duration::from_millis(200);
/// The same for a request that waits for a change, which is nearly always open.
pub(super) const WAITING_PROBE_DELAY: Duration = Duration::from_secs(2);
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);

/// The end time and result of a node's latest probe, which all waiting requests share. Locked during a probe.
#[derive(Default)]
pub(super) struct Liveness(Mutex<Option<(Mono, bool)>>);

impl Liveness {
    /// Runs `probe` after each `delay`, and completes when it does not complete in time.
    pub(super) async fn until_frozen<F: Future>(&self, env: &Env, delay: Duration, probe: impl Fn() -> F) {
        loop {
            let since = env.clock.now();
            env.clock.sleep(delay).await;
            let mut latest = self.0.lock().await;
            if latest.is_none_or(|(ended, _)| ended <= since) {
                let responded = env.timeout(PROBE_TIMEOUT, probe()).await.is_ok();
                *latest = Some((env.clock.now(), responded));
            }
            if latest.is_some_and(|(_, responded)| !responded) {
                return;
            }
        }
    }
}

#[cfg(all(test, feature = "sim"))]
mod tests {
    use std::cell::Cell;
    use std::future::{pending, ready};

    use futures_util::future::join_all;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn waiting_requests_share_probes_and_learn_of_a_freeze_within_a_second() {
        let env = Env::real();
        let liveness = Liveness::default();
        let probes = Cell::new(0);
        let second = Duration::from_secs(1);
        let frozen = (0..50).map(|_| {
            liveness.until_frozen(&env, PROBE_DELAY, || {
                probes.set(probes.get() + 1);
                pending::<()>()
            })
        });
        assert!(env.timeout(second, join_all(frozen)).await.is_ok());
        assert_eq!(probes.get(), 1);
        assert!(env.timeout(10 * second, liveness.until_frozen(&env, PROBE_DELAY, || ready(()))).await.is_err());
    }
}
