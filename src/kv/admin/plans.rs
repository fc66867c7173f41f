//! The plan cache, and conversions between `ring` types and the API types in [`layouts`](super::layouts).
//!
//! Up to [`PlanCache::CAPACITY`] plans are kept in memory for [`PlanCache::AGE`]. A plan reserves nothing, so an
//! evicted one can simply be planned again.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use super::layouts::{
    CommitRequest, LabelsRequest, LayoutChangeStarted, LayoutSummary, MoveView, PlanRequest, PlanView, PlannedMember,
    PlannedZone, RiskView,
};
use crate::kv::{Error, ErrorCode, ErrorReason, Outcome};
use crate::protocol::ring::change::{self, SuccessorError, SuccessorKind};
use crate::protocol::ring::live::PendingStep;
use crate::protocol::ring::operations::{
    self, BucketChange, Changes, Consent, Labels, MemberTransition, Plan, PlanError, PlanInputs, Replace, Risks,
};
use crate::protocol::ring::{ChainView, Layout, LayoutHash};
use crate::protocol::types::collect::CollectMap as _;
use crate::protocol::types::escape;
use crate::protocol::types::{Mono, StoreId};

impl From<PlanRequest> for Changes {
    fn from(request: PlanRequest) -> Self {
        let PlanRequest { add, leave, remove, replace, weights, labels, abort, rebalance } = request;
        let label = |(name, LabelsRequest { zone, region })| (name, Labels { zone, region });
        Self {
            add,
            leave,
            remove,
            replace: replace.into_iter().map(|replace| Replace { old: replace.old, new: replace.new }).collect(),
            weights,
            labels: labels.into_iter().map(label).collect(),
            abort,
            rebalance,
        }
    }
}

impl From<CommitRequest> for Consent {
    fn from(CommitRequest { force, accept_data_loss, .. }: CommitRequest) -> Self {
        Self { force, accept_data_loss }
    }
}

/// A node's uncommitted layout plans, oldest first.
#[derive(Debug, Default)]
pub(crate) struct PlanCache(VecDeque<(Mono, Plan)>);

impl PlanCache {
    /// Maximum number of cached plans. The oldest is evicted first.
    pub(crate) const CAPACITY: usize = 16;
    /// Time after which a plan expires.
    pub(crate) const AGE: Duration = Duration::from_secs(600);

    /// Caches a plan, evicting expired and excess ones.
    pub(crate) fn keep(&mut self, now: Mono, plan: Plan) {
        self.0.retain(|(made, kept)| now.since(*made) < Self::AGE && kept.next != plan.next);
        self.0.push_back((now, plan));
        while self.0.len() > Self::CAPACITY {
            self.0.pop_front();
        }
    }

    /// Returns the unexpired plan with this ID.
    pub(crate) fn get(&self, now: Mono, id: &str) -> Result<&Plan, Error> {
        let kept = |(made, plan): &&(Mono, Plan)| now.since(*made) < Self::AGE && plan_id(&plan.next) == id;
        self.0.iter().find(kept).map(|(_, plan)| plan).ok_or_else(|| {
            let detail = format!(
                "plan {id:?} not found on this node; a node keeps only its own {} newest plans, for 10 minutes; \
                 plan again",
                Self::CAPACITY
            );
            Error::refused(ErrorCode::NotKnown, detail)
        })
    }
}

/// Returns a plan's ID: a prefix of its layout's hash.
#[must_use]
pub(crate) fn plan_id(next: &Layout) -> String {
    hash_prefix(&next.hash())
}

/// Returns the ID of the operation that applies `layout`. It is the same on every node.
#[must_use]
pub(crate) fn operation_id(layout: &Layout) -> String {
    format!("layout-{}-{}", layout.version(), hash_prefix(&layout.hash()))
}

/// Parses an [`operation_id`] into the layout version and hash prefix.
#[must_use]
pub(crate) fn parse_operation(id: &str) -> Option<(u64, &str)> {
    let (version, hash) = id.strip_prefix("layout-")?.split_once('-')?;
    let plain = hash.len() == HASH_PREFIX_LEN && hash.bytes().all(|byte| byte.is_ascii_hexdigit());
    if plain { Some((version.parse().ok()?, hash)) } else { None }
}

/// Number of hex digits of the layout hash used in an ID.
const HASH_PREFIX_LEN: usize = 16;

fn hash_prefix(hash: &LayoutHash) -> String {
    let mut text = hash.to_string();
    text.truncate(HASH_PREFIX_LEN);
    text
}

/// Builds the response for a newly committed layout.
#[must_use]
pub(crate) fn change_started(layout: &Layout) -> LayoutChangeStarted {
    LayoutChangeStarted {
        id: operation_id(layout),
        version: layout.version(),
        hash: layout.hash().to_string(),
        warnings: Vec::new(),
    }
}

/// Converts a plan to its API representation.
#[must_use]
pub(crate) fn plan_view(plan: &Plan) -> PlanView {
    let count = |n: usize| n as u64;
    let report = &plan.report;
    let names: BTreeMap<StoreId, &str> =
        report.members.iter().map(|row| (row.member.store, row.member.name.as_str())).collect_map();
    let name = |store: StoreId| names.get(&store).copied().unwrap_or_default().to_owned();
    let members = report.members.iter().map(|row| PlannedMember {
        name: row.member.name.clone(),
        id: row.member.node.to_string(),
        region: row.member.region.clone(),
        zone: row.member.zone.clone(),
        weight: row.member.weight,
        changes: row.changes.iter().map(describe_member_change).collect(),
        before: count(row.before),
        after: count(row.after),
        gains: count(row.gains),
        bytes: row.bytes,
    });
    let moves = report.moved.iter().map(|moved| MoveView {
        from: moved.from.map(name),
        to: name(moved.to),
        partitions: count(moved.partitions),
    });
    let zones = report.zones.iter().map(|zone| PlannedZone {
        region: zone.region.clone(),
        zone: zone.zone.clone(),
        members: count(zone.members),
        before: count(zone.before),
        after: count(zone.after),
    });
    let rounded = |ratio: Option<f64>| (ratio.unwrap_or(0.0) * 1000.0).round() / 1000.0;
    let version = plan.next.version();
    PlanView {
        id: plan_id(&plan.next),
        version,
        hash: plan.next.hash().to_string(),
        parent: version - 1,
        kind: kind_name(plan.kind).to_owned(),
        n: report.n,
        members: members.collect(),
        moves: moves.collect(),
        zones: zones.collect(),
        copied: count(report.copied),
        least_copied: report.least_copied.map(count),
        bytes: report.bytes,
        max_over_mean_before: rounded(report.before.map(|at| at.max_over_mean)),
        max_over_mean: rounded(report.after.map(|at| at.max_over_mean)),
        zone_violations: report.after.map_or(0, |at| count(at.zone_violations)),
        risks: risk_views(&plan.risks),
        command: commit_command(plan),
    }
}

/// Returns the CLI command that commits a plan, with the flags its risks require.
fn commit_command(plan: &Plan) -> String {
    let mut command = format!("quorate layout commit {} --version {}", plan_id(&plan.next), plan.next.version());
    for risk in risk_views(&plan.risks) {
        let flag = format!(" --{}", risk.needs.replace('_', "-"));
        if !command.contains(&flag) {
            command += &flag;
        }
    }
    command
}

/// Quotes a shell argument if necessary.
#[must_use]
pub(crate) fn quoted(word: &str) -> String {
    let plain = |c: char| c.is_ascii_alphanumeric() || "_-./:@%+=,".contains(c);
    if !word.is_empty() && word.chars().all(plain) {
        word.to_owned()
    } else if word.contains(escape::is_unprintable) {
        format!("$'{}'", escape::field(&word.replace('\\', r"\\").replace('\'', r"\'")))
    } else {
        format!("'{}'", word.replace('\'', r"'\''"))
    }
}

fn risk_views(risks: &Risks) -> Vec<RiskView> {
    let view = |code: &str, needs: &str| {
        let code = code.to_owned();
        let needs = needs.to_owned();
        move |short: &crate::protocol::ring::risk::ReplicaShortfall| RiskView {
            code: code.clone(),
            text: short.to_string(),
            needs: needs.clone(),
        }
    };
    let thin = risks.thin.iter().map(view("too_thin", "force"));
    thin.chain(risks.loses.iter().map(view("may_lose_data", "accept_data_loss"))).collect()
}

fn kind_name(kind: SuccessorKind) -> &'static str {
    match kind {
        SuccessorKind::Change => "change",
        SuccessorKind::Same => "same",
        SuccessorKind::Abort => "abort",
        SuccessorKind::Skip => "skip",
    }
}

/// Returns the API name of a pending layout step.
#[must_use]
pub(crate) fn awaited_name(awaited: PendingStep) -> &'static str {
    match awaited {
        PendingStep::Ack => "ack",
        PendingStep::Synced => "synced",
        PendingStep::SyncAck => "sync_ack",
    }
}

fn describe_member_change(change: &MemberTransition) -> String {
    match change {
        MemberTransition::Joins => "joins".into(),
        MemberTransition::Replaces(old) => format!("replaces {old}"),
        // The CLI of 0.8.0 matches on "leaves" and "has left" to detect that a node has left the cluster.
        MemberTransition::Leaves => "leaves".into(),
        MemberTransition::Stays => "no longer leaves".into(),
        MemberTransition::LeftOut => "has left".into(),
        MemberTransition::Removed => "removed".into(),
        MemberTransition::ReplacedBy(new) => format!("replaced by {new}"),
        MemberTransition::Weight { from, to } => format!("weight {from} to {to}"),
        MemberTransition::Zone { from, to } => format!("zone {} to {}", label(from), label(to)),
        MemberTransition::Region { from, to } => format!("region {} to {}", label(from), label(to)),
    }
}

fn describe_bucket_change(change: &BucketChange) -> String {
    match change {
        BucketChange::Configured => "configured".into(),
        BucketChange::Replicas { from, to } => format!("n {from} to {to}"),
        BucketChange::Emptied => "emptied".into(),
        BucketChange::Deleted => "deleted".into(),
    }
}

fn label(text: &str) -> &str {
    if text.is_empty() { "-" } else { text }
}

/// Summarises a layout. `before` is its parent, if this node still has it.
#[must_use]
pub(crate) fn summary(before: Option<&Layout>, layout: &Layout, since: Option<String>) -> LayoutSummary {
    let changes = before.map_or_else(Vec::new, |before| {
        let members = operations::member_changes(before, layout);
        let members = members.iter().map(|(name, change)| format!("{name} {}", describe_member_change(change)));
        let buckets = operations::bucket_changes(before, layout);
        let buckets = buckets.iter().map(|(name, change)| format!("bucket {name} {}", describe_bucket_change(change)));
        let moves = layout.members().iter().filter_map(|member| {
            let old = before.member(before.member_by_store(member.store)?);
            (old.peer_address != member.peer_address).then(|| format!("{} moves to {}", old.name, member.peer_address))
        });
        let mut changes: Vec<String> = members.chain(moves).chain(buckets).collect();
        if changes.is_empty() && operations::owners_change(before, layout) {
            changes.push("partitions reassigned".into());
        }
        changes
    });
    LayoutSummary {
        version: layout.version(),
        hash: layout.hash().to_string(),
        members: layout.members().len() as u64,
        changes,
        since,
    }
}

/// Checks that a plan can be committed: its version matches the request, it is based on the newest layout, and the
/// request accepts its current risks.
pub(crate) fn committable(
    view: ChainView<'_>,
    facts: &PlanInputs<'_>,
    plan: &Plan,
    request: CommitRequest,
) -> Result<(), Error> {
    let newest = view.chain.newest();
    let next = &plan.next;
    if request.version != next.version() {
        let detail = format!(
            "this plan creates layout {}, but the request specifies version {}",
            next.version(),
            request.version
        );
        return Err(Error::bad_parameter(detail));
    }
    if newest.hash() != next.spec().parent {
        return Err(conflict(newest, next));
    }
    if let Err(not_now) = change::classify_successor(view.chain, view.is_complete(), next) {
        return Err(refused(&not_now.into()));
    }
    operations::risks(view, facts, next).allow(request.into()).map_err(|reason| refused(&reason))
}

/// Returns the error for a plan that is no longer based on the newest layout, `winner`.
#[must_use]
pub(crate) fn conflict(winner: &Layout, mine: &Layout) -> Error {
    let version = winner.version();
    let hash = winner.hash();
    let what = if version == mine.version() {
        format!("a different layout {version} was committed first")
    } else {
        format!("this plan is based on layout {}, but the cluster is now at layout {version}", mine.version() - 1)
    };
    let detail = format!("{what}: {hash}, {} members; plan again", winner.members().len());
    Error { layout: Some(version), ..Error::refused(ErrorCode::LayoutConflict, detail) }
}

/// Converts a planner rejection to an API error.
#[must_use]
pub(crate) fn refused(reason: &PlanError) -> Error {
    let code = match reason {
        PlanError::NotNow(SuccessorError::Chain(_)) => ErrorCode::LayoutConflict,
        PlanError::Unknown { .. }
        | PlanError::Ambiguous { .. }
        | PlanError::Twice { .. }
        | PlanError::NoWeight { .. }
        | PlanError::Nothing
        | PlanError::NotWithAbort
        | PlanError::NotNow(SuccessorError::NoLayout(_)) => ErrorCode::BadParameter,
        _ => ErrorCode::LayoutRefused,
    };
    let error = Error::refused(code, reason.to_string());
    match reason {
        PlanError::TooThin(_) => error.with_reason(ErrorReason::ForceRequired),
        PlanError::MayLose(_) | PlanError::Forced(_) => error.with_reason(ErrorReason::DataLossNotAccepted),
        _ => error,
    }
}

/// Returns the error for a consensus timeout. The layout may still be committed.
#[must_use]
pub(crate) fn undecided(next: &Layout, reason: &str) -> Error {
    let detail = format!(
        "layout {} is not confirmed but may still be committed: {reason}; check operation {}",
        next.version(),
        operation_id(next)
    );
    let layout = Some(next.version());
    Error { layout, ..Error::new(ErrorCode::Undecided, Outcome::Unknown, detail) }
}
