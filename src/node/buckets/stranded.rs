//! Reports, lists and discards the members' [`StrandedKeys`].

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;

use crate::dynamo::cluster::{MAX_STRANDED_BUCKETS, NodeContext};
use crate::dynamo::replica::{Replica, StrandedKeys};
use crate::kv::admin::HealthWarning;
use crate::kv::admin::plans::quoted;
use crate::kv::wire::{KeyDocument, PageDocument, from_base64, to_base64};
use crate::kv::{ETag, Error, ErrorCode, KeyGap, KeyView, ListCursor, Outcome, ReplicaReport, expired, views};
use crate::node::state::NodeState;
use crate::platform::env::join::join_all;
use crate::platform::transport::messages::rpc::NamedRpc;
use crate::protocol::causality::{MergeRules, Object, decode_object};
use crate::protocol::ring::{Layout, Member};
use crate::protocol::types::{Bucket, Key};

#[derive(Clone, PartialEq, prost::Message)]
struct StrandedRequest {
    #[prost(string, tag = "1")]
    bucket: String,
    /// The key after which the page begins.
    #[prost(bytes = "bytes", tag = "2")]
    after: Bytes,
    #[prost(enumeration = "Step", tag = "3")]
    step: i32,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, prost::Enumeration)]
#[repr(i32)]
enum Step {
    List = 0,
    FinishExport = 1,
    CheckExport = 2,
    Discard = 3,
}

#[derive(Clone, PartialEq, prost::Message)]
struct StrandedReply {
    #[prost(bytes = "bytes", repeated, tag = "1")]
    keys: Vec<Bytes>,
    #[prost(bytes = "bytes", repeated, tag = "2")]
    records: Vec<Bytes>,
    /// Whether the member has keys after this page, or has kept keys that no client has read.
    #[prost(bool, tag = "3")]
    has_more: bool,
    /// The message of the member's error.
    #[prost(string, optional, tag = "4")]
    failure: Option<String>,
}

impl NamedRpc for StrandedRequest {
    const NAME: &'static str = "buckets.stranded";
    type Reply = StrandedReply;
}

impl StrandedReply {
    fn failed(error: impl ToString) -> Self {
        Self { failure: Some(error.to_string()), ..Self::default() }
    }
}

/// Answers other members' requests for this node's stranded keys.
pub(crate) fn serve(context: &NodeContext) {
    context.peers.register(context.replica.clone(), |replica, _, request| answer(replica, request));
}

async fn answer(replica: Replica, request: StrandedRequest) -> StrandedReply {
    let stranded = StrandedKeys(&replica);
    let Ok(bucket) = Bucket::new(&request.bucket) else { return StrandedReply::failed("invalid bucket name") };
    if replica.isolated_writes().pending_buckets().contains(&bucket) {
        return StrandedReply::failed("its worker `purging` is still collecting them; retry");
    }

    let report = |is_exported: bool| StrandedReply { has_more: !is_exported, ..StrandedReply::default() };
    let reply = match request.step() {
        Step::FinishExport => {
            stranded.finish_export(&bucket);
            Ok(StrandedReply::default())
        }
        Step::CheckExport => Ok(report(stranded.is_exported(&bucket))),
        Step::Discard => stranded.discard(bucket).await.map(report),
        Step::List => stranded.page(bucket, request.after).await.map(|page| {
            let (keys, records) = page.records.into_iter().unzip();
            StrandedReply { keys, records, has_more: page.has_more, failure: None }
        }),
    };
    reply.unwrap_or_else(StrandedReply::failed)
}

/// Returns the members that have stranded keys of each bucket.
fn holders<'a>(node: &NodeState, layout: &'a Layout) -> BTreeMap<Bucket, Vec<&'a Member>> {
    let mut holders: BTreeMap<Bucket, Vec<&Member>> = BTreeMap::new();
    for member in layout.members() {
        for bucket in node.gossiper.stranded_buckets_of(member.node) {
            holders.entry(bucket).or_default().push(member);
        }
    }
    holders
}

pub(crate) fn warnings(node: &NodeState, layout: &Layout) -> Vec<HealthWarning> {
    let warning = |(bucket, members): (Bucket, Vec<&Member>)| HealthWarning {
        code: "stranded_keys".into(),
        text: format!(
            "{bucket} cannot read some keys, because their member missed its creation or purge, has hints from a \
             rolled-back data directory, or comes from a second fleet; export them from {}, then discard them",
            Vec::from_iter(members.iter().map(|member| member.name.as_str())).join(", ")
        ),
        command: format!("quorate bucket stranded {}", quoted(bucket.as_str())),
    };
    let overflow = |member: &Member| HealthWarning {
        code: "stranded_keys".into(),
        text: format!(
            "{} may have stranded keys of more buckets, which appear as you discard those above",
            member.name
        ),
        command: String::new(),
    };

    let overflows = layout.members().iter().filter(|member| may_have_more(node, member)).map(overflow);
    holders(node, layout).into_iter().map(warning).chain(overflows).collect()
}

fn may_have_more(node: &NodeState, member: &Member) -> bool {
    node.gossiper.stranded_buckets_of(member.node).len() >= MAX_STRANDED_BUCKETS
}

/// Fails if a running member would leave the cluster with stranded keys in the layout `next`.
pub(crate) fn check_none_leave(node: &NodeState, newest: &Layout, next: &Layout) -> Result<(), Error> {
    let stays = |member: &Member| next.members().iter().any(|other| other.store == member.store && other.weight > 0);
    // A fleet's member passes them on when it leaves by itself.
    let hands_over = |store| {
        let fleet = node.fleet.as_ref();
        fleet.is_some_and(|fleet| if store == node.store() { node.is_leaving.get() } else { fleet.is_leaving(store) })
    };
    let leaves = |member: &&Member| {
        member.weight > 0 && !stays(member) && node.peers.up().is_up(member.store) && !hands_over(member.store)
    };
    for (bucket, members) in holders(node, newest) {
        if let Some(member) = members.into_iter().find(leaves) {
            let detail = format!(
                "{} would take the stranded keys of {bucket} with it; export and discard them first, with `quorate \
                 bucket stranded`",
                member.name
            );
            return Err(Error::refused(ErrorCode::LayoutRefused, detail));
        }
    }
    Ok(())
}

/// Returns the replies of the members that are up, by name. Fails without that of a member known to have such keys.
async fn ask_members(
    node: &NodeState,
    bucket: &Bucket,
    request: &StrandedRequest,
    timeout: Duration,
) -> Result<Vec<(String, StrandedReply)>, Error> {
    node.ensure_serving()?;
    let layout = node.newest_layout()?;
    let replies = join_all(layout.members().iter().map(|member| ask(node, member, request, timeout / 3))).await;

    let holders = holders(node, &layout).remove(bucket).unwrap_or_default();
    let check = |(member, reply): (&Member, StrandedReply)| match &reply.failure {
        Some(failure) if holders.contains(&member) || may_have_more(node, member) => {
            let outcome = if request.step() == Step::Discard { Outcome::Unknown } else { Outcome::NotApplied };
            let detail = format!("cannot reach the stranded keys of {bucket} on {}: {failure}", member.name);
            Err(Error::new(ErrorCode::QuorumUnavailable, outcome, detail))
        }
        _ => Ok((member.name.clone(), reply)),
    };
    layout.members().iter().zip(replies).map(check).collect()
}

async fn ask(node: &NodeState, member: &Member, request: &StrandedRequest, timeout: Duration) -> StrandedReply {
    if member.store == node.store() {
        let reply = node.env.timeout(timeout, answer(node.replica.clone(), request.clone())).await;
        reply.unwrap_or_else(|_| StrandedReply::failed("its disk did not respond in time"))
    } else if node.peers.up().is_up(member.store) {
        node.peers.call(member.store, request, timeout).await.unwrap_or_else(StrandedReply::failed)
    } else {
        StrandedReply::failed("it is down")
    }
}

/// Returns a page of the bucket's stranded keys, merged from all members. A gap names those that did not answer.
pub(super) async fn list(
    node: &NodeState,
    bucket: Bucket,
    cursor: Option<ListCursor>,
    timeout: Duration,
) -> Result<PageDocument, Error> {
    let invalid = || Error::bad_parameter("cursor must be that of the previous page");
    let after = cursor.map(|cursor| from_base64(&cursor.0).ok_or_else(invalid)).transpose()?.unwrap_or_default();
    let request = StrandedRequest { bucket: bucket.to_string(), after, step: Step::List.into() };
    let replies = ask_members(node, &bucket, &request, timeout).await?;

    let unfinished = replies.iter().filter(|(_, reply)| reply.has_more);
    let last = unfinished.filter_map(|(_, reply)| reply.keys.last()).min().cloned();
    let silent = replies.iter().filter(|(_, reply)| reply.failure.is_some());
    let replicas: Vec<_> =
        silent.map(|(name, _)| ReplicaReport { node: name.clone(), state: "error".into() }).collect();
    let gap = (!replicas.is_empty()).then(|| KeyGap { partitions: Vec::new(), replicas });

    let mut objects: BTreeMap<Key, Object> = BTreeMap::new();
    for (member, reply) in replies {
        let records = reply.keys.into_iter().zip(reply.records);
        for (key, record) in records.filter(|(key, _)| last.as_ref().is_none_or(|last| key <= last)) {
            let (Ok(key), Ok(object)) = (Key::new(key), decode_object(record)) else {
                return Err(Error::refused(ErrorCode::Internal, format!("a stranded key on {member} is damaged")));
            };
            objects.entry(key).or_default().merge(&object, &MergeRules::default());
        }
    }

    if last.is_none() {
        let finish = StrandedRequest { step: Step::FinishExport.into(), ..request.clone() };
        ask_members(node, &bucket, &finish, timeout).await?;
    }

    let now = node.peers.clock().now().earliest();
    let describe = |(key, object): (Key, Object)| {
        let values = views(&object, now);
        let etag = ETag { digest: object.digest(), expired: expired(&object, now) };
        KeyDocument::from(&KeyView {
            key,
            etag,
            siblings: values.len() as u32,
            values: Some(values),
            context: None,
            term: None,
        })
    };
    Ok(PageDocument {
        bucket: request.bucket,
        keys: objects.into_iter().filter(|(_, object)| object.is_live(now)).map(describe).collect(),
        folders: None,
        cursor: last.map(|last| ListCursor(to_base64(&last))),
        gaps: gap.into_iter().collect(),
        layout: node.newest_layout()?.version(),
    })
}

/// Deletes the stranded keys that a client has listed. A member that has returned since then keeps its keys.
pub(super) async fn discard(node: &NodeState, bucket: Bucket, timeout: Duration) -> Result<(), Error> {
    for (step, outcome) in [(Step::CheckExport, Outcome::NotApplied), (Step::Discard, Outcome::Unknown)] {
        let request = StrandedRequest { bucket: bucket.to_string(), after: Bytes::new(), step: step.into() };
        let replies = ask_members(node, &bucket, &request, timeout).await?;
        if let Some((member, _)) = replies.iter().find(|(_, reply)| reply.has_more) {
            let detail = format!("{member} has stranded keys of {bucket} that may not have been exported");
            return Err(Error::new(ErrorCode::PreconditionFailed, outcome, detail));
        }
    }
    Ok(())
}
