//! Lets an operator vouch for the clock of a node that reaches no majority (I-CLOCK).

use std::time::Duration;

use tracing::warn;

use crate::kv::admin::{ClockConfirmation, ConfirmedClock};
use crate::kv::wire::date::{parse_rfc3339, rfc3339};
use crate::kv::{Error, ErrorCode};
use crate::node::state::NodeState;

/// The largest difference from the caller's time. It includes the time that the request takes to arrive.
const TOLERANCE: Duration = Duration::from_secs(5);

pub(super) fn confirm(node: &NodeState, confirmation: &ClockConfirmation) -> Result<ConfirmedClock, Error> {
    node.ensure_serving()?;
    let now = node.env.clock.wall();
    let time = rfc3339(now);

    if let Some(text) = &confirmation.time {
        let invalid = || Error::bad_parameter("time must be in RFC 3339, such as 2026-01-01T00:00:00Z");
        let expected = parse_rfc3339(text).ok_or_else(invalid)?;
        if Duration::from_millis(expected.0.abs_diff(now.0)) > TOLERANCE {
            let detail = format!(
                "this node's clock shows {time}, but the caller's shows {}; correct the clock that is wrong",
                rfc3339(expected)
            );
            return Err(Error::refused(ErrorCode::ClockDrift, detail));
        }
    }

    node.peers.clock().vouch().map_err(|error| Error::refused(ErrorCode::ClockDrift, error.to_string()))?;
    warn!(time, "an operator has vouched for this node's clock");
    Ok(ConfirmedClock { node: node.config.node.name.clone(), time })
}
