//! Lets an operator create a cluster from fewer than three seeds (I-ONE).

use std::time::Duration;

use crate::dynamo::cluster::{InitError, InitOutcome, JoinState};
use crate::kv::admin::InitView;
use crate::kv::{Error, ErrorCode, Outcome};
use crate::node::state::NodeState;

pub(in crate::node) async fn init(node: &NodeState) -> Result<InitView, Error> {
    match node.cluster_service.init().await {
        Ok(outcome) => Ok(InitView { node: node.config.node.name.clone(), created: outcome == InitOutcome::Created }),
        Err(error @ InitError::ClusterExists(_)) => Err(Error::refused(ErrorCode::LayoutRefused, error.to_string())),
        Err(error @ (InitError::Refused(_) | InitError::Stopped)) => Err(Error::not_serving(error.to_string())),
    }
}

pub(super) async fn init_within(node: &NodeState, timeout: Duration) -> Result<InitView, Error> {
    node.env.timeout(timeout, init(node)).await.unwrap_or_else(|_| {
        let why = match node.join_state() {
            JoinState::Waiting(why) => why,
            _ => "this node is starting".to_owned(),
        };
        // The first seed may still act on this node's last reply.
        Err(Error::new(ErrorCode::Undecided, Outcome::Unknown, format!("there is no cluster yet: {why}")))
    })
}
