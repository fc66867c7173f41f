//! Key listing: validates the options, and converts the coordinator's page into a client response.

use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};

use super::dispatch::Requests;
use super::elements;
use super::fleet_gate::StoreAccess;
use super::observation::{Metric, Observation};
use super::query::QueryPage;
use crate::datatypes::atomic::Register;
use crate::datatypes::redis::paged;
use crate::dynamo::coordinator::{FoundKey, GroupPage, GroupRead, ListMode, ListPlan, PlannedGap, time_left};
use crate::kv::folders::FolderWalk;
use crate::kv::index::{PageQuery, unknown_index_error};
use crate::kv::mergeable::tokens_of;
use crate::kv::{
    ContextToken, ETag, Error, ErrorCode, KeyGap, KeyPage, KeyView, LIST_BYTES, ListOptions, Outcome, ReadOptions,
    ReplicaReport, SMALL_PAGE_BYTES, SiblingView, views,
};
use crate::node::buckets::indexes::find_missed_index;
use crate::protocol::causality::TokenKeys;
use crate::protocol::ring::BucketKind;
use crate::protocol::ring::grouping::Delimiter;
use crate::protocol::types::{Bucket, Digest, Key, ListRange, Mono, ObjectId, Trace, Wall};

/// Number of keys of a page that are read or assembled at once.
pub(super) const CONCURRENT_READS: usize = 8;

/// Lists a client's page. One with folders takes several listings, and ends early after half its timeout.
pub(super) async fn page(requests: &Requests, bucket: &Bucket, options: ListOptions) -> Result<KeyPage, Error> {
    let mode = if options.range.repairs_deletes { ListMode::WithDisputed } else { ListMode::WithoutExpired };
    let Some(mut walk) = FolderWalk::new(bucket, &options, page_bytes(requests, bucket, &options))? else {
        return list_keys(requests, bucket, options, mode).await;
    };
    if options.is_in_one_group(requests.catalog.group_by(bucket)) {
        walk.confine_to_group();
    }

    let clock = &requests.node.env.clock;
    let began = clock.now();
    let mut timeout = options.timeout;
    while let Some(listing) = walk.next_listing() {
        walk.add(Box::pin(list_keys(requests, bucket, ListOptions { timeout, ..listing }, mode)).await?)?;

        timeout = options.timeout.saturating_sub(clock.now().since(began));
        if timeout < options.timeout / 2 {
            break;
        }
    }
    Ok(walk.finish())
}

/// Lists a page without folders.
pub(super) async fn list_keys(
    requests: &Requests,
    bucket: &Bucket,
    options: ListOptions,
    mode: ListMode,
) -> Result<KeyPage, Error> {
    let node = &requests.node;
    node.wait_while_paused().await;
    node.ensure_serving()?;
    let deadline = node.env.clock.now() + options.timeout;
    let time = node.peers.clock().settled(options.timeout).await;

    // Without the time, the node can serve only a page on which no value has an expiry.
    let is_time_unknown = time.known().is_none();
    let wants_values = options.values;
    let options = ListOptions { values: wants_values || is_time_unknown, ..options };
    let mut page = list_at(requests, bucket, options, mode, time.earliest(), deadline).await?;
    if !is_time_unknown {
        return Ok(page);
    }

    for key in &mut page.keys {
        if key.values.iter().flatten().any(|value| value.expires_at.is_some()) {
            return Err(Error::unconfirmed_clock());
        }
        if !wants_values {
            key.values = None;
            key.context = None;
        }
    }
    Ok(page)
}

async fn list_at(
    requests: &Requests,
    bucket: &Bucket,
    options: ListOptions,
    mode: ListMode,
    now: Wall,
    deadline: Mono,
) -> Result<KeyPage, Error> {
    let node = &requests.node;
    let token_keys = node.ensure_serving()?;
    if let Some(query) = &options.range.index
        && node.newest_layout()?.index(bucket, &query.name).is_none()
    {
        Box::pin(find_missed_index(node, bucket, &query.name, node.env.deadline(deadline).left())).await?;
    }

    // Taken first: after a purge, a context of the older generation replaces nothing.
    let layout = node.newest_layout()?;
    let settings = layout.settings(bucket);
    let query = options.range.index.as_deref().map(|query| {
        let index = layout.index(bucket, &query.name).ok_or_else(|| unknown_index_error(bucket, &query.name))?;
        PageQuery::new(index, settings.delimiter().map(Delimiter::byte), query, &options)
    });
    let query = query.transpose()?;
    let after = query.as_ref().map_or_else(|| options.resume_after(bucket), |query| Ok(query.after.clone()))?;

    if let Some(cache) = node.cache.bucket(bucket) {
        let advice = cache.backing().map(|backing| format!(", or list {backing} for all keys")).unwrap_or_default();
        let detail = format!(
            "{bucket} is a cache bucket; GET /v1/buckets/{bucket}/cached-keys for the keys that it holds{advice}"
        );
        return Err(Error::bad_parameter(detail));
    }

    let bytes = page_bytes(requests, bucket, &options);
    let ListOptions { prefix, ref range, limit, values, r, allow_gaps, trace, .. } = options;
    let r = if settings.kind() == BucketKind::Linearizable {
        r.for_linearizable_listing(settings.effective_n(&layout))
    } else {
        r
    };

    // The bounds of a query are terms, so only its prefix can confine it to a group.
    let is_confining = |delimiter: &u8| node.fleet.is_some() && (query.is_none() || prefix.contains(delimiter));
    let group = settings
        .delimiter()
        .map(Delimiter::byte)
        .filter(is_confining)
        .and_then(|delimiter| range.common_group(&prefix, delimiter));
    let group = group.and_then(|group| Key::new(group.to_vec()).ok());
    let admitted = StoreAccess::read_at(r).admit(node, bucket, group.as_ref())?;

    let plan = ListPlan {
        bucket: bucket.clone(),
        prefix,
        after,
        keys: limit,
        bytes,
        // A query matches the values even if it does not return them.
        values: values || query.is_some(),
        r,
        timeout: node.env.deadline(deadline).left(),
        trace: trace.map(|trace| trace.id),
        now,
    };
    let builder = PageBuilder {
        requests,
        plan: &plan,
        range,
        token_keys: &token_keys,
        generation: settings.generation,
        deadline,
        trace,
    };

    if let Some(query) = &query {
        let page = Box::pin(QueryPage::build(&builder, query)).await?;
        return admitted.confirm().map(|()| page);
    }

    let coordinator = &node.coordinator;
    if let Some(GroupPage { keys, upto, layout }) = GroupRead::page(coordinator, &plan, range).await? {
        admitted.confirm()?;
        node.metrics.lists.keys.inc_by(keys.len() as u64);
        return Ok(KeyPage { layout, ..builder.build(keys, upto).await? });
    }

    let page = coordinator.list_keys(&plan, range, mode).await?;
    admitted.confirm()?;
    let gaps = page.gaps.into_iter().map(to_gap).collect();
    let outline = KeyPage { gaps, layout: page.layout, ..KeyPage::default() };
    let KeyPage { gaps, layout, .. } = if allow_gaps { outline } else { outline.without_gaps(bucket)? };

    let keys = page
        .keys
        .into_iter()
        .map(|(position, found)| (position, Some(found).filter(|found| found.siblings > 0)))
        .collect();
    Ok(KeyPage { gaps, layout, ..builder.build(keys, page.upto).await? })
}

/// Returns the size of keys and values at which a page ends.
fn page_bytes(requests: &Requests, bucket: &Bucket, options: &ListOptions) -> usize {
    if options.has_small_pages(requests.catalog.group_by(bucket)) { SMALL_PAGE_BYTES } else { LIST_BYTES }
}

fn to_gap(PlannedGap { partitions, silent }: PlannedGap) -> KeyGap {
    KeyGap {
        partitions: partitions.iter().map(|partition| partition.0).collect(),
        replicas: silent.into_iter().map(|(node, state)| ReplicaReport { node, state: state.to_owned() }).collect(),
    }
}

/// Turns listed keys into a page. Those on which the replicas differ, and large collections, need further reads.
pub(super) struct PageBuilder<'a> {
    pub(super) requests: &'a Requests,
    pub(super) plan: &'a ListPlan,
    pub(super) range: &'a ListRange,
    token_keys: &'a TokenKeys,
    generation: u64,
    deadline: Mono,
    trace: Option<Trace>,
}

impl PageBuilder<'_> {
    /// Ends the page before `upto` if those reads take too many bytes or too long.
    async fn build(&self, listed: Vec<(Bytes, Option<FoundKey>)>, mut upto: Option<Bytes>) -> Result<KeyPage, Error> {
        let mut keys = Vec::with_capacity(listed.len());
        if listed.iter().all(|(_, found)| found.as_ref().is_some_and(|found| root_state(found).is_none())) {
            for (position, found) in listed {
                let id = self.id_at(position)?;
                keys.extend(found.map(|found| self.describe(id, &found)));
            }
        } else {
            let reads = listed.into_iter().map(|(position, found)| self.complete(position, found));
            let mut reads = Box::pin(stream::iter(reads.collect::<Vec<_>>()).buffered(CONCURRENT_READS));
            let mut bytes = 0;
            while let Some(read) = reads.next().await {
                let (position, key) = read?;
                bytes += key.as_ref().map_or(0, KeyView::value_bytes);
                keys.extend(key);
                if bytes >= self.plan.bytes || self.time_left() < self.plan.timeout / 4 {
                    upto = Some(position);
                    break;
                }
            }
        }

        let cursor = upto.map(|position| self.range.cursor_after(&self.plan.bucket, &self.plan.prefix, position));
        Ok(KeyPage { keys, cursor, ..KeyPage::default() })
    }

    fn read_timeout(&self) -> Duration {
        self.time_left().max(self.plan.timeout / 4)
    }

    pub(super) fn time_left(&self) -> Duration {
        time_left(self.deadline, self.requests.node.env.clock.now())
    }

    fn id_at(&self, position: Bytes) -> Result<ObjectId, Error> {
        let key = Key::new(self.range.key_at(position)).map_err(|_| invalid_key_error())?;
        Ok(ObjectId::new(self.plan.bucket.clone(), key))
    }

    pub(super) fn describe(&self, id: ObjectId, found: &FoundKey) -> KeyView {
        let object = if self.plan.values { found.object.as_ref() } else { None };
        let context = object.and_then(|object| {
            if object.is_register() {
                // The coordinator gives a version that is known to be chosen as the ETag.
                let is_chosen = found.digest == ETag::from(object.register_version()).digest;
                is_chosen
                    .then(|| Register::to_read(object).into_read().into_read_answer(Default::default(), None).context)
            } else if object.is_mergeable() {
                Some(tokens_of(self.token_keys, &id, self.generation, object).0)
            } else {
                Some(ContextToken(self.token_keys.sign_context(&id, self.generation, object.context())))
            }
        });

        KeyView {
            key: id.key,
            etag: ETag { digest: found.digest, expired: found.expired as usize },
            siblings: found.siblings,
            values: object.map(|object| live(views(object, self.plan.now))),
            context,
            term: None,
        }
    }

    /// Returns a key after any further read that it needs, or `None` if that finds it deleted.
    async fn complete(&self, position: Bytes, found: Option<FoundKey>) -> Result<(Bytes, Option<KeyView>), Error> {
        let id = self.id_at(position.clone())?;
        let Some(found) = found else { return Ok((position, self.read(id).await?)) };
        let mut key = self.describe(id.clone(), &found);

        if let Some(state) = root_state(&found) {
            let version = state.version;
            let read = elements::assemble(&self.requests.atomic, &id, state.into_read(), self.read_timeout()).await?;
            if read.version != version {
                key.etag = read.version.into();
                key.context = None;
            }
            key.values = Some(read.into_read_answer(Default::default(), None).siblings);
        }
        Ok((position, Some(key).filter(|key| key.values.as_ref().is_none_or(|values| !values.is_empty()))))
    }

    /// Reads one key, which merges and repairs its copies.
    pub(super) async fn read(&self, id: ObjectId) -> Result<Option<KeyView>, Error> {
        let options =
            ReadOptions { r: self.plan.r, timeout: self.read_timeout(), trace: self.trace, ..ReadOptions::default() };
        let mut observation = Observation::of_operation(&self.requests.node, Metric::Read(options.r));
        let mut result = Box::pin(self.requests.read_store(id.clone(), options)).await;
        observation.end(&mut result, false);
        let answer = result?;

        let siblings = u32::try_from(answer.siblings.len()).unwrap_or(u32::MAX);
        if siblings == 0 {
            return Ok(None);
        }

        let context = (self.plan.values && answer.etag.is_some()).then_some(answer.context);
        // A linearizable key that was read from a minority has no ETag. This one matches no condition.
        let etag = answer.etag.unwrap_or(ETag { digest: Digest([0; _]), expired: 0 });
        let values = self.plan.values.then(|| live(answer.siblings));
        Ok(Some(KeyView { key: id.key, etag, siblings, values, context, term: None }))
    }
}

pub(super) fn invalid_key_error() -> Error {
    Error::new(
        ErrorCode::Internal,
        Outcome::Unknown,
        "a replica listed an invalid key; this is a bug, please report it",
    )
}

fn live(mut siblings: Vec<SiblingView>) -> Vec<SiblingView> {
    siblings.retain(|sibling| sibling.value.is_some());
    siblings
}

/// Returns the state of a listed key, if it holds a collection that has pages.
fn root_state(found: &FoundKey) -> Option<Register> {
    let state = Register::to_read(found.object.as_ref().filter(|object| object.is_register())?);
    state.entry.as_ref().and_then(paged::tree_of).map(|_| state)
}
