//! Creates and drops secondary indexes, and collects the members' progress.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use prost::Message;

use super::changes::bucket_error;
use super::releases::{check_members_support, wait_for_support};
use crate::dynamo::cluster::EarlierTwin;
use crate::dynamo::coordinator::IndexRead;
use crate::dynamo::peers::Peers;
use crate::dynamo::replica::{IndexPhase, LocalIndexes, Replica};
use crate::kv::index::unknown_index_error;
use crate::kv::{BuildState, Error, ErrorCode, IndexKv, IndexProgress, IndexSpec, IndexStatus};
use crate::node::Node;
use crate::node::state::NodeState;
use crate::platform::env::BoxFuture;
use crate::platform::transport::messages::extension::Extension;
use crate::protocol::ring::{Index, Layout, Member, Release};
use crate::protocol::types::{Bucket, Mono};

const FEATURE: &str = "indexes";
/// Time after which a silent member counts as unreachable.
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Clone, PartialEq, Message)]
struct ReportBuilds {
    #[prost(string, tag = "1")]
    bucket: String,
}

impl Extension for ReportBuilds {
    const NAME: &'static str = "index.builds";
    type Reply = Builds;
}

#[derive(Clone, PartialEq, Message)]
struct Builds {
    #[prost(message, repeated, tag = "1")]
    builds: Vec<Build>,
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
    skipped_values: u64,
}

pub(crate) fn serve(peers: &Peers, replica: &Replica) {
    peers.register(replica.clone(), |replica, _, request| async move { local_builds(&replica, &request) });
}

fn local_builds(replica: &Replica, request: &ReportBuilds) -> Builds {
    let indexes = LocalIndexes(replica).all().into_iter().filter(|index| index.bucket.as_str() == request.bucket);
    let builds = indexes.map(|index| Build {
        index: index.id.0,
        partition: if let IndexPhase::Building(cursor) = index.phase() { cursor.partition } else { 0 },
        is_built: index.phase() == IndexPhase::Built,
        skipped_values: index.skipped_values.load(Ordering::Relaxed),
    });
    Builds { builds: builds.collect() }
}

async fn builds_of(node: &NodeState, member: &Member, request: &ReportBuilds, timeout: Duration) -> Option<Builds> {
    if member.store == node.replica.identity().store() {
        return Some(local_builds(&node.replica, request));
    }
    let call = node.peers.up().is_up(member.store).then(|| node.peers.send(member.store, request, timeout));
    call?.await.ok()
}

/// Describes an index. `reports` has one item for each member of the layout.
fn status_of(node: &Node, layout: &Layout, index: &Index, reports: &[Option<Builds>]) -> IndexStatus {
    let mut members = Vec::new();
    let mut built = BTreeSet::new();
    for (member, report) in layout.members().iter().zip(reports) {
        let build = report.iter().flat_map(|report| &report.builds).find(|build| build.index == index.id.0);
        let build = build.copied().unwrap_or_default();
        built.extend(build.is_built.then_some(member.store));
        members.push(IndexProgress {
            node: member.name.clone(),
            state: match report {
                None => BuildState::Unreachable,
                Some(_) if build.is_built => BuildState::Built,
                Some(_) => BuildState::Building,
            },
            percent: if build.is_built { 100 } else { build.partition.saturating_mul(100) / layout.grid().q() },
            not_indexed: build.skipped_values,
        });
    }
    members.sort_by(|one, other| one.node.cmp(&other.node));
    let level = node.inner.catalog.rules_of(&index.bucket).r;
    let ready = IndexRead::is_possible(&node.inner.state.coordinator, &index.bucket, level, &built);
    IndexStatus { name: index.name.clone(), fields: index.spec.fields.clone(), scope: index.spec.scope, ready, members }
}

/// Proposes a layout, and waits for the other members so that none still answers by the old one. Returns whether it did.
async fn propose(
    node: &Node,
    deadline: Mono,
    make: impl Fn(&Layout) -> Result<Option<Layout>, Error>,
) -> Result<bool, Error> {
    let changes = &node.inner.bucket_changes;
    let is_changed = changes.propose_bucket_change(deadline, EarlierTwin::Conflicts, None, make).await?.is_some();
    if is_changed {
        changes.wait_for_layout_acks(deadline).await;
    }
    Ok(is_changed)
}

/// Refuses to give a bucket that has indexes a kind that cannot have them.
pub(super) fn check_kind(next: &Layout, bucket: &Bucket) -> Result<(), Error> {
    let Some(Index { name, .. }) = next.indexes_of(bucket).next() else { return Ok(()) };
    next.settings(bucket).kind().check_indexable().map_err(|error| {
        Error::refused(ErrorCode::BadParameter, format!("{error}, or first run `quorate index drop {bucket} {name}`"))
    })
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
            let node = &self.inner.state;
            node.ensure_serving()?;
            let deadline = node.env.clock.now() + timeout;
            let layout = node.newest_layout()?;
            if layout.new_index(&bucket, &name, &spec)?.is_some() {
                wait_for_support(node, FEATURE, Release::TRAILERS, &layout, timeout / 2).await?;
            }
            let make = |newest: &Layout| {
                let Some(index) = newest.new_index(&bucket, &name, &spec)? else { return Ok(None) };
                // A node may have joined since the first check.
                check_members_support(node, FEATURE, Release::TRAILERS, newest)?;
                newest.change_indexes(|all| all.push(index)).map(Some).map_err(|error| bucket_error(&error.into()))
            };
            propose(self, deadline, make).await
        })
    }

    fn indexes(&self, bucket: Bucket, timeout: Duration) -> BoxFuture<'_, Result<Vec<IndexStatus>, Error>> {
        Box::pin(async move {
            let node = &self.inner.state;
            node.ensure_serving()?;
            let layout = node.newest_layout()?;
            if layout.indexes_of(&bucket).next().is_none() {
                return Ok(Vec::new());
            }
            let request = ReportBuilds { bucket: bucket.to_string() };
            let timeout = (timeout / 2).min(REPORT_TIMEOUT);
            let reports =
                join_all(layout.members().iter().map(|member| builds_of(node, member, &request, timeout))).await;
            Ok(layout.indexes_of(&bucket).map(|index| status_of(self, &layout, index, &reports)).collect())
        })
    }

    fn drop_index(&self, bucket: Bucket, name: String, timeout: Duration) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            let node = &self.inner.state;
            node.ensure_serving()?;
            let make = |newest: &Layout| {
                let dropped = newest.index(&bucket, &name).ok_or_else(|| unknown_index_error(&bucket, &name))?;
                let next = newest.change_indexes(|all| all.retain(|index| index != dropped));
                next.map(Some).map_err(|error| bucket_error(&error.into()))
            };
            propose(self, node.env.clock.now() + timeout, make).await.map(drop)
        })
    }
}
