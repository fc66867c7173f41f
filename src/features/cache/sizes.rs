//! Counts the fresh entries of each cache bucket on this node.

use std::collections::BTreeMap;

use super::list::ENTRIES_PER_YIELD;
use super::state::Cache;
use crate::dynamo::replica::Size;
use crate::protocol::types::Bucket;
use crate::protocol::types::collect::CollectMap as _;

#[derive(Clone, Copy, Default)]
pub(crate) struct CacheSize {
    pub(crate) local: Size,
    /// The entries of which this node is the region's first reachable owner. Other owners may lack a loaded entry.
    pub(crate) as_first_owner: Size,
}

impl Cache {
    pub(crate) fn has_buckets(&self) -> bool {
        !self.catalog().buckets.is_empty()
    }

    pub(crate) async fn measure(&self) -> BTreeMap<Bucket, CacheSize> {
        let buckets: Vec<_> = self.catalog().buckets.values().cloned().collect();
        let mut sizes: BTreeMap<_, _> =
            buckets.iter().map(|bucket| (bucket.namespace, (bucket, CacheSize::default()))).collect_map();
        let mut unreachable = self.other_members();
        unreachable.retain(|member| self.contacts.is_unreachable(*member));
        let now = self.env.clock.now();
        for (index, (key, entry)) in self.table.memory.iter().enumerate() {
            if (index + 1) % ENTRIES_PER_YIELD == 0 {
                tokio::task::yield_now().await;
            }
            if !entry.is_fresh(now) {
                continue;
            }

            let Some(((bucket, size), value)) = sizes.get_mut(&key.0).zip(entry.record.value.as_ref()) else {
                continue;
            };
            let first_owner = bucket.owners(&bucket.region, entry.partition).find(|owner| !unreachable.contains(owner));
            let is_first_owner = first_owner == Some(self.me);
            for size in
                [Some(&mut size.local), is_first_owner.then_some(&mut size.as_first_owner)].into_iter().flatten()
            {
                size.keys += 1;
                size.bytes += (key.1.len() + value.len()) as u64;
            }
        }
        sizes.into_values().map(|(bucket, size)| (bucket.name.clone(), size)).collect_map()
    }
}
