//! Converts the age of a retry into the time of its first attempt (I-RETRY).

use std::time::Duration;

use crate::node::state::NodeState;
use crate::platform::env::Bug;
use crate::protocol::types::retry::{FirstAttempt, MAX_TRANSIT};

/// Returns the earliest time at which another attempt of a request with an idempotency key can have been applied, or
/// `None` if there is no other. Call it as soon as the request arrives.
///
/// After a pause of this node, any request may have waited in a socket while its retry was applied.
pub(super) fn first_attempt(node: &NodeState, retry_age: Option<Duration>) -> Option<FirstAttempt> {
    let pause = node.peers.recent_stall(MAX_TRANSIT);
    if retry_age.or(pause).is_none() || node.env.buggify.injects(Bug::IgnoreRetryAge) {
        return None;
    }
    let age = [retry_age, pause].into_iter().flatten().fold(MAX_TRANSIT, Duration::saturating_add);
    Some(FirstAttempt::of_age(age, node.peers.clock().now().estimate(), node.config.cluster.max_clock_drift))
}
