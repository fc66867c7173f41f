//! Route table of the admin API: health checks, metrics, status and cluster changes.
//!
//! Health checks are unauthenticated, so that orchestrators need no secret. All other routes require the bearer token
//! if one is configured.

use std::time::Duration;

use schemars::{Schema, SchemaGenerator, json_schema};

use super::backups;
use super::codes::{self, Code, of};
use super::problem::Problem;
use super::route_table::{
    self, BodyFormat, Call, Endpoint, JSON, Link, Reply, Success, Verb, accepted, immediate, json, json_of, ok,
    typed_response,
};
use crate::kv::admin::backups::{CompletionDocument, PagesDocument, PagesOutcome};
use crate::kv::admin::layouts::{
    AbortRequest, CommitRequest, ForceRequest, LayoutChangeStarted, LayoutView, OperationView, PlanRequest, PlanView,
    SkipRequest,
};
use crate::kv::admin::{
    ClockConfirmation, ConfirmedClock, DiskFault, DiskFaultView, DrainView, FaultRequest, FaultsView, HintsView,
    HintsWaited, InitView, Members, NodesView, REPAIR_ID, RegionsView, RepairBegun, RepairRequest, RingView,
    SNAPSHOT_ID, SnapshotBegun, SnapshotRequest, SnapshotsView, StalenessView, Status, TombstonesView, WithDegraded,
    WorkerCommand, WorkerView, WorkersView,
};
use crate::kv::{Error, ErrorCode};
use crate::protocol::types::Wall;
use crate::server::listener::access::Requirement;

const GET: Endpoint = Endpoint { requires: Requirement::Monitor, ..route_table::GET };
const POST: Endpoint = Endpoint { requires: Requirement::Admin, ..route_table::POST };

/// Default timeout of `/admin/hints/wait`.
const HINT_WAIT_TIMEOUT: Duration = Duration::from_secs(10);

/// Default time for which `/admin/nodes` waits for a member's report.
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);

fn string_schema(_: &mut SchemaGenerator) -> Schema {
    json_schema!({"type": "string"})
}

const TEXT: BodyFormat = BodyFormat { media_type: "text/plain; charset=utf-8", schema: string_schema };
const METRICS: BodyFormat =
    BodyFormat { media_type: "application/openmetrics-text; version=1.0.0; charset=utf-8", schema: string_schema };

const PLAIN_METRICS: BodyFormat =
    BodyFormat { media_type: "text/plain; version=0.0.4; charset=utf-8", schema: string_schema };

const LAYOUT_CHANGE_ERRORS: &[Code] = &[
    codes::of(ErrorCode::NotServing),
    of(ErrorCode::LayoutRefused),
    of(ErrorCode::LayoutConflict),
    of(ErrorCode::Undecided),
];
/// Longest wait for the seeds of a new cluster to answer.
const INIT_TIMEOUT: Duration = Duration::from_secs(10);
const NOT_FOUND_ERRORS: &[Code] = &[of(ErrorCode::NotKnown)];

const ID: (&str, &str) = ("id", "$response.body#/id");
const OPERATION_LINKS: &[Link] = &[Link { to: "getOperation", with: &[ID], body: None }];
const CHANGE_STARTED: Success = Success {
    status: 202,
    description: "the change is committed and is being applied",
    links: OPERATION_LINKS,
    ..ok(&[json_of::<LayoutChangeStarted>()])
};

pub(super) const TABLE: &[Endpoint] = &[
    Endpoint {
        path: "/livez",
        id: "livez",
        requires: Requirement::Public,
        description: "Check that the process is alive",
        answers: &[ok(&[TEXT])],
        serve: Some(|_| immediate(Ok(typed_response("ok\n".into(), TEXT.media_type)))),
        ..GET
    },
    Endpoint {
        path: "/readyz",
        id: "readyz",
        requires: Requirement::Public,
        description: "Check that the node serves clients, the members that it can reach consider it up, and its \
            replicas count toward quorums. Needs no quorum. Returns 503 with the reason until then, and while the \
            node drains. Lines after `ok` list what would make requests fail if another node stopped, such as \
            members that are down or have a full disk, and report a clock that is too uncertain for expiry",
        parameters: &["strict"],
        answers: &[ok(&[TEXT])],
        problems: &[&[of(ErrorCode::NotServing)]],
        serve: Some(|call| immediate(ready(&call))),
        ..GET
    },
    Endpoint {
        path: "/metrics",
        id: "metrics",
        description: "Get metrics in the OpenMetrics text format if accepted, otherwise in the Prometheus text format",
        answers: &[ok(&[METRICS, PLAIN_METRICS])],
        serve: Some(|call| immediate(Ok(metrics(&call)))),
        ..GET
    },
    Endpoint {
        path: "/admin/status",
        id: "getStatus",
        description: "Get a cluster summary: members, layout, health, and warnings with suggested commands",
        answers: &[ok(&[json_of::<WithDegraded<Status>>()])],
        serve: Some(|call| immediate(status(&call))),
        ..GET
    },
    Endpoint {
        path: "/admin/members",
        id: "getMembers",
        description: "List the members as this node sees them",
        answers: &[ok(&[json_of::<WithDegraded<Members>>()])],
        serve: Some(|call| immediate(json(&with_degraded(&call, Members { members: call.api.node.status().members })))),
        ..GET
    },
    Endpoint {
        path: "/admin/nodes",
        id: "getNodes",
        description: "Get every member's version, disk use, request counters and warnings, waiting at most `timeout` \
            (default 1s)",
        parameters: &["timeout"],
        answers: &[ok(&[json_of::<NodesView>()])],
        serve: Some(|call| Box::pin(collect_reports(call))),
        ..GET
    },
    Endpoint {
        path: "/admin/regions",
        id: "getRegions",
        description: "Get each region's reachability, round-trip time and hint backlog, as this node sees them",
        answers: &[ok(&[json_of::<RegionsView>()])],
        serve: Some(|call| immediate(json(&call.api.node.regions_view()))),
        ..GET
    },
    Endpoint {
        path: "/admin/staleness",
        id: "getStaleness",
        description: "Get the share of this node's sampled weak reads that missed a newer version",
        answers: &[ok(&[json_of::<StalenessView>()])],
        serve: Some(|call| immediate(json(&call.api.node.staleness_view()))),
        ..GET
    },
    Endpoint {
        path: "/admin/ring",
        id: "getRing",
        description: "Get the partition owners in every live layout",
        answers: &[ok(&[json_of::<RingView>()])],
        serve: Some(|call| immediate(json(&call.api.node.ring()))),
        ..GET
    },
    Endpoint {
        path: "/admin/layout",
        id: "getLayout",
        description: "Get the live layouts, each member's progress, nodes waiting to join, and the layout history",
        answers: &[ok(&[json_of::<LayoutView>()])],
        serve: Some(|call| immediate(json(&call.api.node.layout()))),
        ..GET
    },
    Endpoint {
        path: "/admin/layout/plans",
        id: "planLayout",
        description: "Plan a layout change and report its risks, without applying it",
        body: Some(json_of::<PlanRequest>()),
        example: r#"{"weights":{"n1":2}}"#,
        answers: &[Success {
            links: &[Link { to: "commitLayout", with: &[ID], body: Some(("version", "$response.body#/version")) }],
            ..ok(&[json_of::<PlanView>()])
        }],
        problems: &[LAYOUT_CHANGE_ERRORS],
        serve: Some(|call| Box::pin(async { json(&call.api.node.plan(call.json_body().await?).await?) })),
        ..POST
    },
    Endpoint {
        path: "/admin/layout/plans/{id}/commit",
        id: "commitLayout",
        description: "Commit a plan on the node that created it",
        body: Some(json_of::<CommitRequest>()),
        example: r#"{"version":2}"#,
        answers: &[CHANGE_STARTED],
        problems: &[LAYOUT_CHANGE_ERRORS, NOT_FOUND_ERRORS],
        serve: Some(|call| {
            Box::pin(async {
                let node = &call.api.node;
                let plan = call.path_param("id").to_owned();
                accepted(&node.commit(plan, call.json_body().await?).await?)
            })
        }),
        ..POST
    },
    Endpoint {
        path: "/admin/layout/skip",
        id: "skipMembers",
        description: "Remove members that have stopped permanently",
        body: Some(json_of::<SkipRequest>()),
        example: r#"{"members":["n3"]}"#,
        answers: &[CHANGE_STARTED],
        problems: &[LAYOUT_CHANGE_ERRORS],
        serve: Some(|call| Box::pin(async { accepted(&call.api.node.skip(call.json_body().await?).await?) })),
        ..POST
    },
    Endpoint {
        path: "/admin/layout/abort",
        id: "abortLayout",
        description: "Abort the layout change in progress",
        body: Some(json_of::<AbortRequest>()),
        example: "{}",
        answers: &[CHANGE_STARTED],
        problems: &[LAYOUT_CHANGE_ERRORS],
        serve: Some(|call| Box::pin(async { accepted(&call.api.node.abort(call.json_body().await?).await?) })),
        ..POST
    },
    Endpoint {
        path: "/admin/layout/force",
        id: "forceLayout",
        description: "Remove lost members without consensus, after losing a majority of the Paxos acceptors",
        body: Some(json_of::<ForceRequest>()),
        example: r#"{"gone":["n2","n3"],"accept_data_loss":true}"#,
        answers: &[CHANGE_STARTED],
        problems: &[LAYOUT_CHANGE_ERRORS],
        serve: Some(|call| Box::pin(async { accepted(&call.api.node.force(call.json_body().await?).await?) })),
        ..POST
    },
    Endpoint {
        path: "/admin/layout/accept-data-loss",
        id: "acceptDataLoss",
        description: "Reopen the store buckets of a fleet that may have lost writes",
        answers: &[CHANGE_STARTED],
        problems: &[LAYOUT_CHANGE_ERRORS],
        serve: Some(|call| Box::pin(async { accepted(&call.api.node.services().layouts.accept_loss().await?) })),
        ..POST
    },
    Endpoint {
        path: "/admin/operations/{id}",
        id: "getOperation",
        description: "Get the progress of a layout change, repair or snapshot",
        answers: &[ok(&[json_of::<OperationView>()])],
        problems: &[NOT_FOUND_ERRORS, &[of(ErrorCode::NotServing)]],
        serve: Some(|call| immediate(operation(&call))),
        ..GET
    },
    Endpoint {
        path: "/admin/hints",
        id: "getHints",
        description: "Get the hints pending on this node",
        answers: &[ok(&[json_of::<HintsView>()])],
        serve: Some(|call| immediate(json(&call.api.node.hints_view()))),
        ..GET
    },
    Endpoint {
        path: "/admin/hints/wait",
        id: "waitForHints",
        description: "Wait until the currently pending hints are replayed, for at most `timeout` (default 10s)",
        parameters: &["timeout", "until"],
        answers: &[ok(&[json_of::<HintsWaited>()])],
        serve: Some(|call| Box::pin(wait_for_hints(call))),
        ..POST
    },
    Endpoint {
        path: "/admin/workers",
        id: "getWorkers",
        description: "List the background workers",
        answers: &[ok(&[json_of::<WorkersView>()])],
        serve: Some(|call| immediate(json(&call.api.node.workers_view()))),
        ..GET
    },
    Endpoint {
        path: "/admin/workers/{name}/{verb}",
        id: "steerWorker",
        description: "Control a background worker: `pause`, `resume` or `run`. A pause with `for`, such as `30s`, ends by \
            itself",
        parameters: &["for"],
        answers: &[ok(&[json_of::<WorkerView>()])],
        problems: &[NOT_FOUND_ERRORS],
        serve: Some(|call| immediate(control_worker(&call))),
        ..POST
    },
    Endpoint {
        path: "/admin/repairs",
        id: "beginRepair",
        description: "Start an anti-entropy repair with the other replicas",
        body: Some(json_of::<RepairRequest>()),
        example: r#"{"dry_run":true}"#,
        answers: &[Success {
            status: 202,
            description: "the repair has started",
            links: OPERATION_LINKS,
            ..ok(&[json_of::<RepairBegun>()])
        }],
        problems: &[&[of(ErrorCode::NotServing), of(ErrorCode::LayoutRefused), of(ErrorCode::Paused)]],
        serve: Some(|call| Box::pin(async { accepted(&call.api.node.begin_repair(call.json_body().await?)?) })),
        ..POST
    },
    Endpoint {
        path: "/admin/tombstones",
        id: "getTombstones",
        description: "Get the tombstone GC backlog and the members blocking it",
        answers: &[ok(&[json_of::<TombstonesView>()])],
        serve: Some(|call| immediate(json(&call.api.node.tombstones_view()))),
        ..GET
    },
    Endpoint {
        path: "/admin/snapshots",
        id: "getSnapshots",
        description: "List the snapshots and the members that store a copy",
        answers: &[ok(&[json_of::<SnapshotsView>()])],
        problems: &[&[of(ErrorCode::NotServing)]],
        serve: Some(|call| Box::pin(async move { json(&call.api.node.snapshots().await?) })),
        ..GET
    },
    Endpoint {
        path: "/admin/snapshots",
        id: "beginSnapshot",
        description: "Take a snapshot of the cluster",
        body: Some(json_of::<SnapshotRequest>()),
        example: r#"{"name":"monday"}"#,
        answers: &[Success {
            status: 202,
            description: "the snapshot has started",
            links: &[Link { to: "getOperation", with: &[ID], body: None }],
            ..ok(&[json_of::<SnapshotBegun>()])
        }],
        problems: &[&[of(ErrorCode::NotServing)]],
        serve: Some(|call| Box::pin(async { accepted(&call.api.node.begin_snapshot(call.json_body().await?)?) })),
        ..POST
    },
    Endpoint {
        method: Verb::Delete,
        path: "/admin/snapshots/{snapshot}",
        id: "removeSnapshot",
        description: "Remove a snapshot from all members",
        answers: &[Success { description: "the remaining snapshots", ..ok(&[json_of::<SnapshotsView>()]) }],
        problems: &[NOT_FOUND_ERRORS, &[of(ErrorCode::NotServing)]],
        serve: Some(|call| {
            Box::pin(async move { json(&call.api.node.remove_snapshot(call.decoded_param("snapshot")?).await?) })
        }),
        ..GET
    },
    Endpoint {
        path: "/admin/backups",
        id: "beginBackup",
        description: "Take the snapshot for a backup, which leaves out members that are down",
        body: Some(json_of::<SnapshotRequest>()),
        example: r#"{"name":"tuesday"}"#,
        answers: &[Success {
            status: 202,
            description: "the snapshot has started",
            ..ok(&[json_of::<SnapshotBegun>()])
        }],
        problems: &[&[of(ErrorCode::NotServing), of(ErrorCode::NotYet)]],
        serve: Some(|call| Box::pin(backups::begin(call))),
        ..POST
    },
    Endpoint {
        path: "/admin/backups/completed",
        id: "recordBackup",
        description: "Set `quorate_backup_last_timestamp_seconds` on every member that is up",
        body: Some(json_of::<CompletionDocument>()),
        example: r#"{"began":"2026-01-01T00:00:00Z"}"#,
        answers: &[Success { status: 204, description: "the backup is recorded", ..ok(&[]) }],
        problems: &[&[of(ErrorCode::NotYet)]],
        serve: Some(|call| Box::pin(backups::record_completion(call))),
        ..POST
    },
    Endpoint {
        path: "/admin/backups/restores",
        id: "recordRestore",
        description: "Raise all later fencing tokens above those that another cluster has issued",
        answers: &[Success { status: 204, description: "the members that are up issue the higher tokens", ..ok(&[]) }],
        problems: &[&[
            of(ErrorCode::NotServing),
            of(ErrorCode::NotYet),
            of(ErrorCode::ClockDrift),
            of(ErrorCode::LayoutRefused),
            of(ErrorCode::LayoutConflict),
            of(ErrorCode::Undecided),
        ]],
        serve: Some(|call| Box::pin(backups::record_restore(call))),
        ..POST
    },
    Endpoint {
        path: "/admin/backups/pages/{bucket}",
        id: "restorePages",
        description: "Store pages of a large collection from a backup. Also needs the write right on the bucket",
        body: Some(json_of::<PagesDocument>()),
        example: r#"{"key_b64":"aw","tree":"1f","pages":[]}"#,
        answers: &[ok(&[json_of::<PagesOutcome>()])],
        problems: &[&[
            codes::BAD_BUCKET,
            codes::PRECONDITION_NEEDS_CAS,
            of(ErrorCode::NotServing),
            of(ErrorCode::NotYet),
            of(ErrorCode::QuorumUnavailable),
            of(ErrorCode::ReplicasFailed),
            of(ErrorCode::WriteTimeout),
            of(ErrorCode::DiskFull),
        ]],
        serve: Some(|call| Box::pin(backups::restore_pages(call))),
        ..POST
    },
    Endpoint {
        path: "/admin/drain",
        id: "getDrain",
        description: "Get the drain state (`serving`, `draining`, `drained`) and the data that would be \
            under-replicated without this node",
        answers: &[ok(&[json_of::<DrainView>()])],
        serve: Some(|call| immediate(json(&call.api.node.drain_view()))),
        ..GET
    },
    Endpoint {
        path: "/admin/drain",
        id: "beginDrain",
        description: "Stop accepting client requests in preparation for shutdown",
        answers: &[Success {
            status: 202,
            description: "the node is finishing its in-flight work",
            ..ok(&[json_of::<DrainView>()])
        }],
        serve: Some(|call| immediate(accepted(&call.api.node.set_draining(true)))),
        ..POST
    },
    Endpoint {
        method: Verb::Delete,
        path: "/admin/drain",
        id: "endDrain",
        description: "Resume accepting client requests",
        answers: &[ok(&[json_of::<DrainView>()])],
        serve: Some(|call| immediate(json(&call.api.node.set_draining(false)))),
        ..GET
    },
    Endpoint {
        path: "/admin/init",
        id: "initCluster",
        description: "Create a new cluster from fewer than three seeds, waiting up to ten seconds for them. Changes \
            nothing if the node has or finds a cluster",
        answers: &[ok(&[json_of::<InitView>()])],
        problems: &[&[of(ErrorCode::NotServing), of(ErrorCode::LayoutRefused), of(ErrorCode::Undecided)]],
        serve: Some(|call| Box::pin(async { json(&call.api.node.init_cluster(INIT_TIMEOUT).await?) })),
        ..POST
    },
    Endpoint {
        path: "/admin/clock/confirm",
        id: "confirmClock",
        description: "Vouch for this node's clock, so that it serves requests that involve an expiry without a majority \
            of the members, until it restarts or the clock steps",
        body: Some(json_of::<ClockConfirmation>()),
        example: "{}",
        answers: &[ok(&[json_of::<ConfirmedClock>()])],
        problems: &[&[of(ErrorCode::NotServing), of(ErrorCode::ClockDrift)]],
        serve: Some(|call| Box::pin(async { json(&call.api.node.confirm_clock(call.json_body().await?)?) })),
        ..POST
    },
    Endpoint {
        path: "/admin/faults",
        id: "getFaults",
        description: "List the injected faults. Returns 404 unless the node was started with `--enable-faults`",
        answers: &[ok(&[json_of::<FaultsView>()])],
        problems: &[NOT_FOUND_ERRORS],
        serve: Some(|call| immediate(call.api.node.faults_view().map_err(Problem::from).and_then(|view| json(&view)))),
        ..GET
    },
    Endpoint {
        path: "/admin/faults",
        id: "setFault",
        description: "Inject a fault (`cut`, `slow`, `pause`, `kill`, `skew`) or clear faults (`heal`), for one peer \
            or all",
        body: Some(json_of::<FaultRequest>()),
        example: r#"{"kind":"heal"}"#,
        answers: &[ok(&[json_of::<FaultsView>()])],
        problems: &[NOT_FOUND_ERRORS],
        serve: Some(|call| {
            Box::pin(async {
                let node = &call.api.node;
                // Report that fault injection is disabled before validating the body.
                node.faults_view()?;
                json(&node.set_fault(call.json_body().await?)?)
            })
        }),
        ..POST
    },
    Endpoint {
        path: "/admin/faults/disk",
        id: "getDiskFault",
        description: "Get the injected disk fault. Returns 404 unless the node was started with `--enable-faults`",
        answers: &[ok(&[json_of::<DiskFaultView>()])],
        problems: &[NOT_FOUND_ERRORS],
        serve: Some(|call| {
            immediate(call.api.node.disk_fault_view().map_err(Problem::from).and_then(|view| json(&view)))
        }),
        ..GET
    },
    Endpoint {
        path: "/admin/faults/disk",
        id: "setDiskFault",
        description: "Delay each disk flush by `ms` (`slow`) or block it (`hang`), until a `heal` without a peer",
        body: Some(json_of::<DiskFault>()),
        example: r#"{"kind":"slow","ms":400}"#,
        answers: &[ok(&[json_of::<DiskFaultView>()])],
        problems: &[NOT_FOUND_ERRORS],
        serve: Some(|call| {
            Box::pin(async {
                let node = &call.api.node;
                // Report that fault injection is disabled before validating the body.
                node.disk_fault_view()?;
                json(&node.set_disk_fault(call.json_body().await?)?)
            })
        }),
        ..POST
    },
    Endpoint {
        path: "/admin/openapi.json",
        id: "getOpenapi",
        description: "Get this OpenAPI document",
        answers: &[ok(&[BodyFormat { media_type: JSON, schema: |_| json_schema!({"type": "object"}) }])],
        serve: Some(|call| immediate(Ok(typed_response((call.openapi)(), JSON)))),
        ..GET
    },
];

fn metrics(call: &Call<'_>) -> Reply {
    let text = call.api.node.metrics_text();
    if super::negotiation::alternative(&call.parts.headers, "text/plain", &["application/openmetrics-text"]).is_some() {
        return typed_response(text.into(), METRICS.media_type);
    }
    typed_response(crate::platform::metrics::to_prometheus_text(&text).into(), PLAIN_METRICS.media_type)
}

fn ready(call: &Call<'_>) -> Result<Reply, Problem> {
    let is_strict = call.query.flag("strict")?;
    let readiness = &call.api.node.services().readiness;
    let checked = if is_strict { readiness.check_strictly() } else { readiness.check() };
    checked.map_err(Error::not_serving)?;

    let lines = readiness.gaps().into_iter().fold("ok\n".to_owned(), |text, gap| text + &gap + "\n");
    Ok(typed_response(lines.into(), TEXT.media_type))
}

fn with_degraded<T>(call: &Call<'_>, view: T) -> WithDegraded<T> {
    let node = &call.api.node;
    WithDegraded {
        view,
        degraded: node.degraded_members(),
        admin_addresses: node.services().state.inspector.admin_addresses(),
        archives: Vec::new(),
    }
}

fn status(call: &Call<'_>) -> Result<Reply, Problem> {
    let archives = call.api.node.services().state.archives.views();
    json(&WithDegraded { archives, ..with_degraded(call, call.api.node.status()) })
}

fn operation(call: &Call<'_>) -> Result<Reply, Problem> {
    let node = &call.api.node;
    let id = call.path_param("id");
    json(&match id {
        id if id.starts_with(REPAIR_ID) => node.repair_operation(id)?,
        id if id.starts_with(SNAPSHOT_ID) => node.snapshot_operation(id)?,
        id => node.operation(id)?,
    })
}

async fn collect_reports(call: Call<'_>) -> Result<Reply, Problem> {
    let node = &call.api.node;
    let timeout = call.timeout(REPORT_TIMEOUT)?;
    drop(call);
    json(&node.nodes_view(timeout).await)
}

async fn wait_for_hints(call: Call<'_>) -> Result<Reply, Problem> {
    let invalid =
        |text| Problem::bad_parameter(format!("until must be the value from an earlier response, got {text:?}"));
    let until = call.query.get("until").map(|text| text.parse().map(Wall).map_err(|_| invalid(text))).transpose()?;
    let node = &call.api.node;
    let timeout = call.timeout(HINT_WAIT_TIMEOUT)?;
    drop(call);
    json(&node.wait_for_hints(timeout, until).await)
}

fn control_worker(call: &Call<'_>) -> Result<Reply, Problem> {
    let name = call.path_param("name");
    let command: WorkerCommand = call.path_param("verb").parse()?;
    json(&match call.query.pause_time()? {
        None => call.api.node.steer(name, command)?,
        Some(time) if command == WorkerCommand::Pause => call.api.node.pause_for(name, time)?,
        Some(_) => return Err(Problem::bad_parameter("for applies only to pause; remove it")),
    })
}
