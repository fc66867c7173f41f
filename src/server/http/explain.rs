//! The trace that `explain=1` adds to a response: an [`Explain`] with each replica's region and, if it is degraded,
//! the cause.

use std::time::Duration;

use serde::Serialize;
use serde_json::{Value, json};

use super::api::Api;
use crate::protocol::quorum::Explain;
use crate::protocol::types::Mono;

/// A request's per-replica trace and processing time. Only the trace is serialized.
#[derive(Debug, Serialize)]
#[serde(transparent)]
pub(super) struct Explanation {
    trace: Value,
    #[serde(skip)]
    pub(super) time: Duration,
}

impl Explanation {
    /// Takes the trace, if there is one, out of the result of a request that began at `started`.
    pub(super) fn take(api: &Api, explain: &mut Option<Explain>, started: Mono) -> Option<Self> {
        let explain = explain.take()?;
        let mut trace = json!(explain);
        let degraded = api.node.degraded_members();
        for (index, replica) in explain.replicas.iter().enumerate() {
            if let Some(region) = api.node.region_of(&replica.node) {
                trace["replicas"][index]["region"] = region.into();
            }
            if let Some(member) = degraded.iter().find(|member| member.name == replica.node) {
                trace["replicas"][index]["degraded"] = member.cause.as_str().into();
            }
        }
        Some(Self { trace, time: api.env.clock.now().since(started) })
    }
}

/// A JSON body, and the trace that replaces its own empty `explain` field.
#[derive(Debug, Serialize)]
pub(super) struct Explained<T> {
    #[serde(flatten)]
    pub(super) body: T,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) explain: Option<Explanation>,
}
