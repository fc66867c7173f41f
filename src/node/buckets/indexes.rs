//! Creates and drops secondary indexes, and collects the members' progress.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use prost::Message;

use super::changes::bucket_error;
use super::changes::settings_error;
use crate::dynamo::cluster::{EarlierTwin, NodeContext};
use crate::dynamo::coordinator::IndexRead;
use crate::dynamo::replica::{IndexPhase, LocalIndexes};
use crate::kv::index::unknown_index_error;
use crate::kv::{BuildState, Error, ErrorCode, IndexKv, IndexProgress, IndexSpec, IndexStatus};
use crate::node::Node;
use crate::node::state::NodeState;
use crate::platform::env::BoxFuture;
use crate::platform::env::join::join_all;
use crate::platform::transport::messages::rpc::NamedRpc;
use crate::protocol::index::check_name;
use crate::protocol::ring::{Index, Layout};
use crate::protocol::types::{Bucket, Mono, StoreId};

/// Time after which a silent member counts as unreachable.
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Clone, PartialEq, Message)]
struct ReportBuilds {
    #[prost(string, tag = "1")]
    bucket: String,
}

impl NamedRpc for ReportBuilds {
    const NAME: &'static str = "index.builds";
    type Reply = Builds;
}

#[derive(Clone, PartialEq, Message)]
struct Builds {
    #[prost(message, repeated, tag = "1")]
    builds: Vec<Build>,
    /// The version of the member's newest layout.
    #[prost(uint64, tag = "2")]
    layout: u64,
}

#[derive(Clone, Copy, PartialEq, Message)]
struct Build {
    #[prost(fixed64, tag = "1")]
    index: u64,
    #[prost(bool, tag = "2")]
    is_built: bool,
    /// The partition that an unfinished build has reached.
    #[prost(uint32, tag = "3")]
    partition: u32,
    #[prost(uint64, tag = "4")]
    not_indexed: u64,
    #[prost(uint64, tag = "5")]
    truncated: u64,
    #[prost(uint64, tag = "6")]
    bytes: u64,
    #[prost(bool, tag = "7")]
    is_counted: bool,
}

pub(super) fn serve(context: &NodeContext) {
    context.peers.register(context.clone(), |context, _, request| async move { local_builds(&context, &request) });
}

fn local_builds(context: &NodeContext, request: &ReportBuilds) -> Builds {
    let indexes =
        LocalIndexes(&context.replica).all().into_iter().filter(|index| index.bucket.as_str() == request.bucket);
    let layout = context.layout_manager.newest();
    let builds = indexes.map(|index| {
        let totals = index.totals();
        Build {
            index: index.id.0,
            partition: if let IndexPhase::Building(cursor) = index.phase() { cursor.partition } else { 0 },
            is_built: index.phase() == IndexPhase::Built,
            not_indexed: totals.not_indexed,
            truncated: totals.truncated,
            bytes: totals.bytes,
            is_counted: layout.as_ref().is_some_and(|layout| index.is_counted(layout.grid())),
        }
    });
    Builds { builds: builds.collect(), layout: layout.map_or(0, |layout| layout.version()) }
}

/// The reports of the members that have answered.
type Reports = BTreeMap<StoreId, Builds>;

/// Collects the members' reports, and tries to fetch any newer layout that they have.
async fn survey(node: &NodeState, bucket: &Bucket, timeout: Duration) -> Result<Reports, Error> {
    let layout = node.newest_layout()?;
    let me = node.store();
    let request = &ReportBuilds { bucket: bucket.to_string() };
    let timeout = (timeout / 4).min(REPORT_TIMEOUT);

    let others = layout
        .members()
        .iter()
        .map(|member| member.store)
        .filter(|store| *store != me && node.peers.up().is_up(*store));
    let calls = join_all(
        others.map(|store| async move { Some((store, node.peers.call(store, request, timeout).await.ok()?)) }),
    );
    let mut reports: Reports = calls.await.into_iter().flatten().collect();

    let newest = reports.iter().map(|(store, report)| (report.layout, *store)).max();
    if let Some((version, store)) = newest.filter(|(version, _)| *version > layout.version()) {
        let _best_effort = node.env.timeout(timeout, Box::pin(node.layout_manager.catch_up(store, version))).await;
    }

    reports.insert(me, local_builds(&NodeContext::of(&node.layout_manager), request));
    Ok(reports)
}

/// Fetches an index whose creation this node has missed. Reports it as unknown only if half of the voters agree.
pub(crate) async fn find_missed_index(
    node: &NodeState,
    bucket: &Bucket,
    name: &str,
    timeout: Duration,
) -> Result<(), Error> {
    check_name(name)?;
    let reports = survey(node, bucket, timeout).await?;
    let snapshot = node.layout_manager.snapshot().ok_or_else(Error::not_in_cluster)?;

    if snapshot.newest().index(bucket, name).is_some() {
        return Ok(());
    }

    let voters = snapshot.chain.voters();
    let has_half = 2 * voters.iter().filter(|(_, store)| reports.contains_key(store)).count() >= voters.len();
    if has_half && reports.values().all(|report| report.layout <= snapshot.newest().version()) {
        return Err(unknown_index_error(bucket, name));
    }

    let detail =
        format!("this node knows no index {name} of bucket {bucket}, but too few members have confirmed that; retry");
    Err(node.coordinator.with_retry_after(Error::refused(ErrorCode::QuorumUnavailable, detail)))
}

fn status_of(node: &Node, layout: &Layout, index: &Index, reports: &Reports) -> IndexStatus {
    let mut members = Vec::new();
    let mut built = BTreeSet::new();
    for member in layout.members() {
        let report = reports.get(&member.store);
        let build = report.iter().flat_map(|report| &report.builds).find(|build| build.index == index.id.0);
        let build = build.copied().unwrap_or_default();
        if build.is_built && build.is_counted && build.truncated == 0 {
            built.insert(member.store);
        }
        members.push(IndexProgress {
            node: member.name.clone(),
            state: match report {
                None => BuildState::Unreachable,
                Some(_) if build.is_built => BuildState::Built,
                Some(_) => BuildState::Building,
            },
            percent: if build.is_built { 100 } else { build.partition.saturating_mul(100) / layout.grid().q() },
            not_indexed: build.not_indexed,
            truncated: build.truncated,
            bytes: build.bytes,
            counted: build.is_counted,
        });
    }

    members.sort_by(|one, other| one.node.cmp(&other.node));
    let level = node.services().catalog.rules_of(&index.bucket).r;
    let ready = IndexRead::is_possible(&node.services().state.coordinator, &index.bucket, level, &built);
    IndexStatus {
        name: index.name.clone(),
        fields: index.spec.fields.clone(),
        scope: index.spec.scope,
        ready,
        members,
        version: index.version as u32,
    }
}

/// Proposes a layout, and waits for the other members so that none still answers by the old one. Returns whether it did.
async fn propose(
    node: &Node,
    deadline: Mono,
    make: impl Fn(&Layout) -> Result<Option<Layout>, Error>,
) -> Result<bool, Error> {
    let changes = &node.services().bucket_changes;
    // The layout must be current, or `make` could find that nothing needs to change.
    let timeout = deadline.since(changes.node.env.clock.now());
    changes.node.buckets.read_from_majority(timeout).await.map_err(|error| settings_error(&error))?;

    let is_changed = changes.propose_bucket_change(deadline, EarlierTwin::Conflicts, None, make).await?.is_some();
    if is_changed {
        changes.wait_for_layout_acks(deadline).await;
    }
    Ok(is_changed)
}

/// Refuses to give a bucket that has indexes a kind that cannot have them.
pub(super) fn check_kind(next: &Layout, bucket: &Bucket) -> Result<(), Error> {
    let Some(Index { name, .. }) = next.indexes_of(bucket).next() else { return Ok(()) };
    next.settings(bucket)
        .kind()
        .check_indexable()
        .map_err(|error| Error::bad_parameter(format!("{error}, or first run `quorate index drop {bucket} {name}`")))
}

impl IndexKv for Node {
    fn create_index(
        &self,
        bucket: Bucket,
        name: String,
        spec: IndexSpec,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<bool, Error>> {
        Box::pin(async move {
            let node = &self.services().state;
            node.ensure_serving()?;
            let deadline = node.env.clock.now() + timeout;

            if node.newest_layout()?.index(&bucket, &name).is_some() {
                // This node may have missed a drop.
                survey(node, &bucket, timeout).await?;
            }

            let make = |newest: &Layout| {
                let Some(index) = newest.new_index(&bucket, &name, &spec)? else { return Ok(None) };
                newest.change_indexes(|all| all.push(index)).map(Some).map_err(|error| bucket_error(&error.into()))
            };
            propose(self, deadline, make).await
        })
    }

    fn indexes(&self, bucket: Bucket, timeout: Duration) -> BoxFuture<'_, Result<Vec<IndexStatus>, Error>> {
        Box::pin(async move {
            let node = &self.services().state;
            node.ensure_serving()?;
            let reports = survey(node, &bucket, timeout).await?;
            let layout = node.newest_layout()?;
            Ok(layout.indexes_of(&bucket).map(|index| status_of(self, &layout, index, &reports)).collect())
        })
    }

    fn drop_index(&self, bucket: Bucket, name: String, timeout: Duration) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            let node = &self.services().state;
            node.ensure_serving()?;
            let deadline = node.env.clock.now() + timeout;

            if node.newest_layout()?.index(&bucket, &name).is_none() {
                find_missed_index(node, &bucket, &name, timeout).await?;
            }

            let make = |newest: &Layout| {
                let dropped = newest.index(&bucket, &name).ok_or_else(|| unknown_index_error(&bucket, &name))?;
                let next = newest.change_indexes(|all| all.retain(|index| index != dropped));
                next.map(Some).map_err(|error| bucket_error(&error.into()))
            };
            propose(self, deadline, make).await.map(drop)
        })
    }
}
