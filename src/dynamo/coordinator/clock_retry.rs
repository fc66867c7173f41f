//! Retries writes while the members' clocks are stepped.
//!
//! When a time service corrects one clock after another, the majority changes sides. Until the next heartbeats, every owner
//! of a key may then take its own clock for the wrong one.
//!
//! `protocol::causality::clock_steps` and `dynamo::replica::requests::lead_log` remember what a retry needs after a
//! step.

use std::time::Duration;

use super::state::Coordinator;
use crate::dynamo::peers::SETTLING_TIME;
use crate::kv::{Error, ErrorCode};
use crate::protocol::types::Mono;

const RETRY_DELAY: Duration = Duration::from_millis(20);
/// Time that a retry needs. With less, it would turn a definite refusal into a timeout.
const MIN_TIME_LEFT: Duration = Duration::from_millis(100);

/// Waits briefly and returns `true` if a verdict that is about to change may have caused `error`.
pub(crate) async fn wait(coordinator: &Coordinator, error: &Error, timeout: Duration, deadline: Mono) -> bool {
    let inner = &coordinator.inner;
    let left = coordinator.time_left(deadline);
    if error.code != ErrorCode::ClockDrift || left <= MIN_TIME_LEFT || timeout.saturating_sub(left) >= SETTLING_TIME {
        return false;
    }
    if inner.peers.clock().settled(left).await.known().is_none() {
        return false;
    }

    inner.env.clock.sleep(RETRY_DELAY).await;
    true
}
