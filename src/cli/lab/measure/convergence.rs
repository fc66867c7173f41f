//! Measures the time until every replica includes the writes acknowledged before a given moment.
//!
//! The lab polls the most recently written keys at R = all without read repair, and inspects each replica's versions
//! in the explain trace. The workload may continue meanwhile.

use std::cmp::Reverse;
use std::time::Duration;

use futures_util::future::join_all;

use super::driver::{Driver, Target};
use crate::cli::lab::spec::Kind;
use crate::kv::{ErrorCode, ReadAnswer, ReadOptions, RepairMode};
use crate::protocol::quorum::Level;
use crate::protocol::types::Mono;

const POLLED_KEYS: usize = 32;
const GIVE_UP_AFTER: Duration = Duration::from_secs(60);
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Waits until `moment`, then until the replicas converge. Returns `None` if they do not.
pub(super) async fn time_from(driver: &Driver<'_, impl Target>, moment: Mono) -> Option<Duration> {
    driver.sleep_until(moment).await;
    let mut keys: Vec<usize> = (0..driver.keys.len()).collect();
    keys.sort_by_cached_key(|key| Reverse(driver.keys[*key].borrow().last_acknowledged()));
    longest(join_all(keys.into_iter().take(POLLED_KEYS).map(|key| poll_key(driver, key, moment))).await)
}

/// Returns the longest of several convergence times, or `None` if any is missing.
pub(super) fn longest(times: impl IntoIterator<Item = Option<Duration>>) -> Option<Duration> {
    times.into_iter().try_fold(Duration::ZERO, |longest, time| Some(longest.max(time?)))
}

async fn poll_key(driver: &Driver<'_, impl Target>, key: usize, moment: Mono) -> Option<Duration> {
    let options = ReadOptions {
        r: Level::All,
        repair: Some(RepairMode::Off),
        sloppy: false,
        explain: true,
        ..driver.read_options()
    };
    loop {
        let response = driver.get(key, key, &options).await;
        let elapsed = driver.now().since(moment);
        match response {
            Ok(answer) if has_converged(driver, key, &answer, moment) => return Some(elapsed),
            // The lab did not stop this replica, so it cannot expect it to return.
            Err(error) if error.code == ErrorCode::QuorumUnavailable && driver.plan.spec.faults.is_empty() => {
                return None;
            }
            _ if elapsed > GIVE_UP_AFTER => return None,
            _ => driver.sleep_until(driver.now() + MIN_POLL_INTERVAL.max(elapsed / 10)).await,
        }
    }
}

fn has_converged(driver: &Driver<'_, impl Target>, key: usize, answer: &ReadAnswer, moment: Mono) -> bool {
    let Some(replicas) = answer.explain.as_ref().map(|explain| &explain.replicas) else { return false };
    if driver.plan.spec.workload.kind == Kind::Counter {
        // A dot does not tell which increments a replica has, so they must all have the same.
        return replicas.windows(2).all(|pair| pair[0].dots == pair[1].dots);
    }

    let mut history = driver.keys[key].borrow_mut();
    history.identify(&answer.siblings);
    replicas.iter().all(|replica| history.versions_behind(&history.versions_of(&replica.dots), moment) == 0)
}
