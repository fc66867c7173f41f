//! Reads that wait for a key to change.

use std::sync::Arc;
use std::time::Duration;

use super::state::Watches;
use crate::kv::cache::is_outage;
use crate::kv::{Error, ErrorCode, Kv, ReadAnswer, ReadOptions, Until};
use crate::platform::env::Bug;
use crate::protocol::types::{ObjectId, Wall};

/// Interval between reads while a change could go unreported.
pub(super) const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Each read lengthens the pause before the next by a step, so that a busy key costs a waiter few reads.
const PAUSE_STEP: Duration = Duration::from_millis(1);
const MAX_PAUSE: Duration = Duration::from_millis(50);
/// Retries of a read that fails during the wait. They outlast the failure of a replica; after that, another node may
/// serve the client better.
const MAX_RETRIES: u32 = 4;
const RETRY_DELAY: Duration = Duration::from_millis(250);

/// A request to wait for a key.
pub(crate) struct KeyWait {
    pub(crate) id: ObjectId,
    pub(crate) until: Until,
    pub(crate) wait: Duration,
    pub(crate) options: ReadOptions,
}

impl Watches {
    /// Reads from `kv` whenever the key may have changed, and returns the first answer that meets the condition.
    /// `wall` returns the time by which values expire.
    pub(crate) async fn wait(
        self: &Arc<Self>,
        kv: &dyn Kv,
        wall: impl Fn() -> Wall,
        KeyWait { id, until, wait, options }: KeyWait,
    ) -> Result<Option<ReadAnswer>, Error> {
        let clock = &self.env.clock;
        let injects = |bug| self.env.buggify.injects(bug);
        let deadline = self.env.deadline_in(wait);
        let _admitted = self.admit()?;
        let mut listener = self.waiters_of(&id.bucket)?.listen(&id.key);

        let mut pause = Duration::ZERO;
        let mut failures = 0;
        loop {
            listener.clear();
            let result = kv.get(id.clone(), options.clone()).await;
            if injects(Bug::WaitIgnoresChangeDuringRead) {
                listener.clear();
            }

            let read_again_in = match result {
                Ok(answer) if until.is_met_by(&answer) => return Ok(Some(answer)),
                Ok(answer) => {
                    failures = 0;
                    // No replica reports hints, changes at an origin, or expiry.
                    let polls = options.sloppy
                        || self.cache.has_origin(&id.bucket)
                        || (listener.has_silent_member() && !injects(Bug::WaitTrustsSilentMember));
                    let expiry = if injects(Bug::WaitIgnoresExpiry) { None } else { time_to_expiry(&answer, wall()) };
                    expiry.into_iter().chain(polls.then_some(POLL_INTERVAL)).min().unwrap_or(Duration::MAX)
                }
                Err(error) if pause.is_zero() || failures == MAX_RETRIES || !is_worth_retrying(&error) => {
                    return Err(error);
                }
                Err(_) => {
                    failures += 1;
                    RETRY_DELAY
                }
            };

            pause = (pause + PAUSE_STEP).min(MAX_PAUSE);
            let woken = async {
                let paused = clock.sleep(pause);
                // Read again after a notification or after this timeout.
                let _ = self.env.timeout(read_again_in, listener.changed()).await;
                paused.await;
            };
            if self.env.timeout(deadline.left(), woken).await.is_err() {
                return Ok(None);
            }
        }
    }
}

fn is_worth_retrying(error: &Error) -> bool {
    is_outage(error) && error.code != ErrorCode::NotServing
}

/// Returns the time until a value expires. A cache can serve one that has expired, while it reloads.
fn time_to_expiry(answer: &ReadAnswer, now: Wall) -> Option<Duration> {
    let expiry = answer.siblings.iter().filter_map(|sibling| sibling.expires_at).min()?;
    Some(if expiry > now { Duration::from_millis(expiry.0 - now.0) } else { POLL_INTERVAL })
}
