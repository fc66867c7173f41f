//! Progress reports for layout changes. They are built from local state, so any node can serve them.

use std::time::Duration;

use super::layouts::{CandidateView, LayoutView, OperationView, TrackerView, WaitView};
use super::plans::{awaited_name, parse_operation, summary};
use crate::kv::{Error, ErrorCode};
use crate::protocol::ring::operations::progress::{LayoutChangeStage, stage, steps};
use crate::protocol::ring::{Chain, ChainView, Layout, Member};
use crate::protocol::types::{NodeId, StoreId};

/// Node-local observations that supplement the layout state in a progress report.
#[derive(Clone, Copy)]
pub(crate) struct LocalObservations<'a> {
    /// Returns a member's state: `up`, `down` or `syncing`.
    pub(crate) state: &'a dyn Fn(&Member) -> String,
    /// Returns when the change started waiting for a member (RFC 3339).
    pub(crate) waiting_since: &'a dyn Fn(StoreId) -> Option<String>,
    /// Returns when this node learned of a layout version (RFC 3339).
    pub(crate) known_since: &'a dyn Fn(u64) -> Option<String>,
    /// Completed and total units of data transfer for the current change, if known. Layout trackers count only steps.
    pub(crate) transferred: Option<(u64, u64)>,
}

/// Returns the members the current layout change is waiting for.
#[must_use]
pub(crate) fn blocker_views(view: ChainView<'_>, observed: LocalObservations<'_>) -> Vec<WaitView> {
    let newest = view.chain.newest();
    let wait = |(store, awaited)| {
        let member = newest.member(newest.member_by_store(store)?);
        Some(WaitView {
            member: member.name.clone(),
            awaited: awaited_name(awaited).to_owned(),
            state: (observed.state)(member),
            since: (observed.waiting_since)(store),
        })
    };
    view.pending_steps().into_iter().filter_map(wait).collect()
}

/// Builds the report of known layouts and each member's progress.
#[must_use]
pub(crate) fn layout_view(view: ChainView<'_>, observed: LocalObservations<'_>, candidates: &[Member]) -> LayoutView {
    let chain = view.chain;
    let newest = chain.newest();
    let summarise = |layout: &Layout| summary(parent(chain, layout), layout, (observed.known_since)(layout.version()));
    let awaited = view.pending_steps();
    let tracker = |member: &Member| {
        let tracker = view.trackers.of(member.store);
        let synced = tracker.synced.iter().filter(|version| chain.is_live(**version));
        let awaited = awaited.iter().find(|(store, _)| *store == member.store);
        TrackerView {
            member: member.name.clone(),
            id: member.node.to_string(),
            ack: tracker.ack,
            synced: synced.copied().collect(),
            sync_ack: tracker.sync_ack,
            awaited: awaited.map(|(_, what)| awaited_name(*what).to_owned()),
        }
    };
    let candidate = |member: &Member| CandidateView {
        name: member.name.clone(),
        id: member.node.to_string(),
        region: member.region.clone(),
        zone: member.zone.clone(),
        weight: member.weight,
        peer_address: member.peer_address.clone(),
    };
    let mut trackers: Vec<TrackerView> = newest.members().iter().map(tracker).collect();
    trackers.sort_by(|one, other| one.member.cmp(&other.member));
    let (done, total) = progress(view, observed);
    let decides = |(_, store): &(NodeId, StoreId)| Some(newest.member(newest.member_by_store(*store)?).name.clone());
    let mut deciders: Vec<String> = chain.voters().iter().filter_map(decides).collect();
    deciders.sort();
    LayoutView {
        deciders,
        head: Some(summarise(newest)),
        complete: view.is_complete(),
        live: chain.live().iter().rev().map(summarise).collect(),
        reads_in: view.read_layout().version(),
        history: chain.layouts().iter().rev().map(summarise).collect(),
        trackers,
        waits_for: blocker_views(view, observed),
        done,
        total,
        leaving: newest.leaving().map(|member| member.name.clone()).collect(),
        candidates: candidates.iter().map(candidate).collect(),
    }
}

fn parent<'a>(chain: &'a Chain, layout: &Layout) -> Option<&'a Layout> {
    chain.get(layout.version().checked_sub(1)?)
}

/// Returns completed and total work: layout steps plus data transfer units, if known.
fn progress(view: ChainView<'_>, observed: LocalObservations<'_>) -> (u64, u64) {
    let (done, total) = steps(view);
    let (moved, to_move) = observed.transferred.unwrap_or_default();
    (done as u64 + moved, total as u64 + to_move)
}

/// Returns the API name of an operation stage.
#[must_use]
pub(crate) const fn stage_name(stage: LayoutChangeStage) -> &'static str {
    match stage {
        LayoutChangeStage::Unheard => "unheard",
        LayoutChangeStage::Lost => "lost",
        LayoutChangeStage::Running => "running",
        LayoutChangeStage::Superseded(_) => "superseded",
        LayoutChangeStage::Done => "done",
        LayoutChangeStage::Forgotten => "unknown",
    }
}

/// Returns the stage of a layout operation. Fails if `id` is malformed.
pub(crate) fn operation_stage(view: ChainView<'_>, id: &str) -> Result<LayoutChangeStage, Error> {
    let unreadable = || {
        let detail = format!("invalid operation ID {id:?}; expected layout-VERSION-HASH, as returned by a commit");
        Error::refused(ErrorCode::NotKnown, detail)
    };
    let (version, hash) = parse_operation(id).ok_or_else(unreadable)?;
    let stored = view.chain.get(version).map(Layout::hash);
    let same = stored.is_none_or(|stored| stored.to_string().starts_with(hash));
    Ok(if same { stage(view, version, None) } else { LayoutChangeStage::Lost })
}

/// Builds the progress report of a layout operation. `running_for` is how long this node has seen it running.
#[must_use]
pub(crate) fn operation_view(
    view: ChainView<'_>,
    observed: LocalObservations<'_>,
    id: &str,
    at: LayoutChangeStage,
    running_for: Option<Duration>,
) -> OperationView {
    let runs = at == LayoutChangeStage::Running;
    let (done, total) = progress(view, observed);
    let (done, total) = if matches!(at, LayoutChangeStage::Unheard | LayoutChangeStage::Forgotten) {
        (0, total)
    } else {
        (done, total)
    };
    let left = |time: Duration| time.as_secs_f64() * (total - done) as f64 / done as f64;
    let eta = if runs && (1..total).contains(&done) { running_for.map(left) } else { None };
    let error = match at {
        LayoutChangeStage::Lost => {
            Some("a different layout was committed instead; see `quorate layout show`".to_owned())
        }
        LayoutChangeStage::Superseded(replacement) => {
            Some(format!("superseded by layout {replacement} before it completed"))
        }
        LayoutChangeStage::Forgotten => Some(
            "a later layout is active and this node missed the result of this change; try `quorate layout \
             history` on another member"
                .to_owned(),
        ),
        _ => None,
    };
    OperationView {
        id: id.to_owned(),
        state: stage_name(at).to_owned(),
        done: if at == LayoutChangeStage::Done { total } else { done },
        total,
        eta_s: eta.map(|seconds| seconds.ceil() as u64),
        error,
        waits_for: if runs { blocker_views(view, observed) } else { Vec::new() },
        repair: None,
        snapshot: None,
    }
}
