//! An operator's overrides of two safety rules: creating a cluster from fewer than three seeds (I-ONE), and vouching for
//! the clock of a node that reaches no majority (I-CLOCK).

use std::time::Duration;

use tracing::warn;

use crate::dynamo::cluster::{InitError, InitOutcome, JoinState};
use crate::kv::admin::{ClockConfirmation, ConfirmedClock, InitView};
use crate::kv::wire::date::{parse_rfc3339, rfc3339};
use crate::kv::{Error, ErrorCode, Outcome};
use crate::node::Node;
use crate::node::state::NodeState;

/// The largest difference from the caller's time. It includes the time that the request takes to arrive.
const TOLERANCE: Duration = Duration::from_secs(5);

pub(in crate::node) async fn init(node: &NodeState) -> Result<InitView, Error> {
    match node.cluster_service.init().await {
        Ok(outcome) => Ok(InitView { node: node.config.node.name.clone(), created: outcome == InitOutcome::Created }),
        Err(error @ InitError::ClusterExists(_)) => Err(Error::refused(ErrorCode::LayoutRefused, error.to_string())),
        Err(error @ (InitError::Refused(_) | InitError::Stopped)) => Err(Error::not_serving(error.to_string())),
    }
}

#[doc(hidden)]
impl Node {
    /// Lets the node's seeds create a cluster although they are fewer than three, and waits at most `timeout` for it.
    pub async fn init_cluster(&self, timeout: Duration) -> Result<InitView, Error> {
        let node = &self.services().state;
        node.env.timeout(timeout, init(node)).await.unwrap_or_else(|_| {
            let why = match node.join_state() {
                JoinState::Waiting(why) => why,
                _ => "this node is starting".to_owned(),
            };
            // The first seed may still act on this node's last reply.
            Err(Error::new(ErrorCode::Undecided, Outcome::Unknown, format!("there is no cluster yet: {why}")))
        })
    }

    /// Vouches for the node's clock, so that it serves requests that involve an expiry without a majority of the members.
    /// That lasts until the node restarts or its clock steps. Fails if the members that it reaches contradict the clock.
    pub fn confirm_clock(&self, confirmation: ClockConfirmation) -> Result<ConfirmedClock, Error> {
        let node = &self.services().state;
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
}
