//! The trace that `explain=1` adds to a response: an [`Explain`] with each replica's region and, if it is degraded,
//! the cause, and the request's steps.

use std::time::Duration;

use http::{HeaderMap, HeaderValue};
use serde::Serialize;
use serde_json::{Value, json};

use super::api::{Api, RequestStart};
use super::headers::{EXPLAIN, SERVER_TIMING};
use super::problem::Problem;
use super::route_table::{self, Reply};
use crate::kv::wire::to_base64;
use crate::platform::request::{ExplainedStep, Report, RequestContext, Timeline};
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

/// Has the node report the steps of the connection's current request.
pub(super) fn start(request: &mut RequestStart) {
    request.explains = true;
    RequestContext::update(|context| context.timeline = Some(Timeline::default()));
}

/// Ends what [`start`] began. A report that no body has taken, such as that of a failed request, becomes a header.
pub(super) fn finish(api: &Api, headers: &mut HeaderMap, started: Mono) {
    if let Some(explanation) = Explanation::of_report(api, started) {
        let trace = to_base64(explanation.trace.to_string().as_bytes());
        headers.extend(HeaderValue::try_from(trace).ok().map(|trace| (EXPLAIN, trace)));
    }
    if !headers.contains_key(SERVER_TIMING) {
        add_timing(api, headers, started);
    }
    RequestContext::update(|context| context.timeline = None);
}

pub(super) fn add_timing(api: &Api, headers: &mut HeaderMap, started: Mono) {
    let time = api.env.clock.now().since(started).as_micros();
    let text = format!("total;dur={}.{:03}", time / 1_000, time % 1_000);
    headers.extend(HeaderValue::try_from(text).ok().map(|text| (SERVER_TIMING, text)));
}

/// Builds a response whose JSON object has an `explain` field if the client asked for one.
pub(super) fn json(api: &Api, request: RequestStart, body: &impl Serialize) -> Result<Reply, Problem> {
    if request.explains
        && let explain @ Some(_) = Explanation::of_report(api, request.at)
    {
        return route_table::json(&Explained { body, explain });
    }
    route_table::json(body)
}

fn take_report() -> Option<Report> {
    RequestContext::current_timeline()?.take_report()
}

impl Explanation {
    /// Takes the trace, if there is one, out of the result of a request that began at `started`.
    pub(super) fn take(api: &Api, explain: &mut Option<Explain>, started: Mono) -> Option<Self> {
        Self::merge(api, Some(explain.take()?), take_report(), started)
    }

    /// Combines the replicas in a result with the steps in the report. A failed operation has only the report.
    pub(super) fn merge(api: &Api, explain: Option<Explain>, report: Option<Report>, started: Mono) -> Option<Self> {
        let (reported, steps) = report.map(|report| (report.explain, report.steps)).unzip();
        Some(Self::new(api, explain.or(reported)?, steps.unwrap_or_default(), started))
    }

    fn of_report(api: &Api, started: Mono) -> Option<Self> {
        Self::merge(api, None, take_report(), started)
    }

    fn new(api: &Api, explain: Explain, steps: Vec<ExplainedStep>, started: Mono) -> Self {
        let report = Report { explain, steps };
        let mut trace = json!(report);
        let degraded = api.node.degraded_members();
        for (index, replica) in report.explain.replicas.iter().enumerate() {
            if let Some(region) = api.node.services().state.inspector.region_of(&replica.node) {
                trace["replicas"][index]["region"] = region.into();
            }
            if let Some(member) = degraded.iter().find(|member| member.name == replica.node) {
                trace["replicas"][index]["degraded"] = member.cause.as_str().into();
            }
        }
        Self { trace, time: api.env.clock.now().since(started) }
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
