//! Converts the age of a retry into the time of its first attempt (I-RETRY).

use std::time::Duration;

use crate::node::state::NodeState;
use crate::platform::env::Bug;
use crate::protocol::types::retry::{FirstAttempt, MAX_TRANSIT};

/// Returns the earliest time at which another attempt of a request with an idempotency key can have been applied, or
/// `None` if there is no other. Call it as soon as the request arrives. Just after a step of the clock, it waits for the
/// verdict, and subtracts that wait from `timeout`.
///
/// After a pause of this node, any request may have waited in a socket while its retry was applied.
pub(super) async fn first_attempt(
    node: &NodeState,
    retry_age: Option<Duration>,
    timeout: &mut Duration,
) -> Option<FirstAttempt> {
    let pause = node.peers.recent_stall(MAX_TRANSIT);
    if retry_age.or(pause).is_none() || node.env.buggify.injects(Bug::IgnoreRetryAge) {
        return None;
    }

    let clock = node.peers.clock();
    let arrived = node.env.clock.now();
    let now = clock.settled(*timeout).await.estimate();
    let waited = node.env.clock.now().since(arrived);
    *timeout = timeout.saturating_sub(waited);

    let age = [retry_age, pause].into_iter().flatten().fold(MAX_TRANSIT + waited, Duration::saturating_add);
    let age = age.saturating_add(clock.forward_steps_within(age));
    Some(FirstAttempt::of_age(age, now, node.config.cluster.max_clock_drift))
}
