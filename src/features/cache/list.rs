//! Listing of the keys that a region has cached.
//!
//! Memory is a hash table, so each node scans all its entries for every page. The coordinator merges the replies, and a
//! key's newest record decides whether it is listed. Entries on unreachable nodes are omitted, as they are from reads.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;

use super::catalog::CacheBucket;
use super::messages::{CachedKey, ListCached, ListCachedReply};
use super::state::Cache;
use crate::dynamo::peers::Caller;
use crate::kv::keyspace::{KeyRange, Keys};
use crate::kv::{Error, ErrorCode, MAX_PAGE_KEYS};
use crate::protocol::types::{Bucket, ListRange, StoreId};

/// Number of entries that a scan visits before it lets other tasks run.
pub(super) const ENTRIES_PER_YIELD: usize = 4096;

impl Cache {
    /// Returns one page of the keys that have a fresh value in this region, as positions in `bounds`.
    pub(crate) async fn list(
        &self,
        bucket: &CacheBucket,
        range: &KeyRange,
        bounds: &ListRange,
        timeout: Duration,
    ) -> Result<Keys, Error> {
        let deadline = self.env.clock.now() + timeout;
        let mut replies = self.list_members(bucket, range, bounds, timeout).await?;
        // Each member cancels at most once in a layout.
        while let Some((member, _)) = replies.iter().find(|(_, reply)| reply.has_cancelled_handoff) {
            if *member != self.me {
                // A member that has just left does not answer. The others then have its newest layout.
                let _may_fail = self.layouts.catch_up(*member, 0).await;
            }
            let current = self.bucket(&bucket.name);
            let time_left = deadline.since(self.env.clock.now());
            replies = self.list_members(current.as_deref().unwrap_or(bucket), range, bounds, time_left).await?;
        }
        Ok(merge(replies.into_iter().map(|(_, reply)| reply).collect()))
    }

    async fn list_members(
        &self,
        bucket: &CacheBucket,
        range: &KeyRange,
        bounds: &ListRange,
        timeout: Duration,
    ) -> Result<Vec<(StoreId, ListCachedReply)>, Error> {
        let request = &ListCached {
            bucket: bucket.name.to_string(),
            namespace: bucket.namespace,
            prefix: range.prefix.clone(),
            after: range.after.clone(),
            limit: range.limit as u64,
            range: Some(bounds.into()),
        };

        let members = bucket.layout().members().iter();
        let members = members.filter(|member| member.region == bucket.region);
        let replies = members.filter(|member| !self.contacts.is_unreachable(member.store)).map(|member| async move {
            if member.store == self.me {
                return Ok((member.store, self.list_here(request).await));
            }
            match self.peers.call(member.store, request, timeout).await {
                Ok(reply) => Ok((member.store, reply)),
                Err(error) if error.reached_no_process() => Ok((member.store, ListCachedReply::default())),
                Err(error) => {
                    let detail = format!("{} did not list its cached keys: {error}", member.name);
                    Err(Error::refused(ErrorCode::ReplicasFailed, detail))
                }
            }
        });
        join_all(replies).await.into_iter().collect()
    }

    pub(super) async fn handle_list(self: Arc<Self>, caller: Caller, request: ListCached) -> ListCachedReply {
        self.layouts.catch_up_with_sender(&caller.hello, caller.newest_layout).await;
        self.list_here(&request).await
    }

    /// Returns this node's first keys in the range, including those that it knows to have no value.
    async fn list_here(&self, request: &ListCached) -> ListCachedReply {
        let Some(bucket) = Bucket::new(&request.bucket).ok().and_then(|name| self.bucket(&name)) else {
            return ListCachedReply { has_range: true, ..ListCachedReply::default() };
        };
        let has_cancelled_handoff = self.handoff.cancel(&bucket);

        let range = request.range.clone().map(ListRange::from).unwrap_or_default();
        let limit = usize::try_from(request.limit).unwrap_or(usize::MAX).clamp(1, MAX_PAGE_KEYS);

        let now = self.env.clock.now();
        let mut first = BTreeMap::new();
        let mut has_more = false;
        for (index, (key, entry)) in self.table.memory.iter().enumerate() {
            if (index + 1) % ENTRIES_PER_YIELD == 0 {
                tokio::task::yield_now().await;
            }
            let is_in_range = key.1.starts_with(&request.prefix) && range.contains(&key.1);
            if key.0 != request.namespace || !is_in_range || !bucket.is_owner(entry.partition) {
                continue;
            }
            let position = range.position_of(key.1.into());
            if position > request.after
                && (!has_more || first.last_key_value().is_some_and(|(last, _)| position < *last))
            {
                first.insert(position, entry);
            }
            if first.len() > limit {
                first.pop_last();
                has_more = true;
            }
        }

        let keys = first.into_iter().map(|(key, entry)| CachedKey {
            key,
            version: entry.record.version,
            has_value: entry.record.value.is_some() && entry.is_fresh(now),
        });
        ListCachedReply { keys: keys.collect(), has_more, has_range: true, has_cancelled_handoff }
    }
}

/// Merges the replies up to the last key that all of them cover.
fn merge(replies: Vec<ListCachedReply>) -> Keys {
    let partial = replies.iter().filter(|reply| reply.has_more);
    let resume_after = partial.filter_map(|reply| reply.keys.last()).map(|last| last.key.clone()).min();
    let mut newest: BTreeMap<Bytes, (u64, bool)> = BTreeMap::new();
    for CachedKey { key, version, has_value } in replies.into_iter().flat_map(|reply| reply.keys) {
        if resume_after.as_ref().is_none_or(|last| key <= *last) {
            // An absence supersedes a value of the same version.
            let known = newest.entry(key).or_default();
            *known = (version, !has_value).max(*known);
        }
    }
    let present = newest.into_iter().filter(|(_, (_, is_absent))| !is_absent);
    Keys { keys: present.map(|(key, _)| key).collect(), resume_after }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reply(keys: &[(&'static str, u64, bool)], has_more: bool) -> ListCachedReply {
        let keys = keys.iter().map(|&(key, version, has_value)| CachedKey { key: key.into(), version, has_value });
        ListCachedReply { keys: keys.collect(), has_more, has_range: true, ..ListCachedReply::default() }
    }

    #[test]
    fn newest_record_decides_and_the_page_ends_with_the_shortest_partial_reply() {
        let page = merge(vec![
            reply(&[("a", 1, true), ("b", 1, false), ("c", 1, true)], true),
            reply(&[("a", 2, false), ("b", 2, true), ("d", 1, true)], false),
        ]);
        assert_eq!(page.keys, ["b", "c"]);
        assert_eq!(page.resume_after, Some("c".into()));
    }
}
