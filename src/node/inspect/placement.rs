//! The owners of a key and of every partition.

use super::Inspector;
use crate::kv::Error;
use crate::kv::admin::{OlderRing, OwnerView, Owners, PartitionView, RingView};
use crate::protocol::causality::TokenKeys;
use crate::protocol::ring::{Layout, Member};
use crate::protocol::types::ObjectId;

impl Inspector {
    /// Returns the owners and fallbacks of an object.
    pub(crate) fn owners(&self, id: &ObjectId, keys: Option<&TokenKeys>) -> Result<Owners, Error> {
        let snapshot = self.layout_manager.snapshot().ok_or_else(Error::not_in_cluster)?;
        let layout = snapshot.newest();
        let settings = layout.settings(&id.bucket);
        let token = layout.group_token(&id.bucket, &id.key);
        let partition = layout.partition(token);
        let region = snapshot.region();

        let view = |index| {
            let member: &Member = layout.member(index);
            OwnerView {
                node: member.name.clone(),
                zone: member.zone.clone(),
                region: member.region.clone(),
                state: self.member_state(member, Some(partition)),
                client: self.client_address(member),
            }
        };
        Ok(Owners {
            token: token.to_string(),
            partition: partition.0,
            layout: layout.version(),
            owners: layout.preference_list(region, partition, settings).into_iter().map(view).collect(),
            fallbacks: snapshot
                .chain
                .fallbacks(region, partition, settings.n_in(region))
                .into_iter()
                .map(view)
                .collect(),
            actor: self.replica.identity().actor_id(partition).to_string(),
            key_id: keys.map(|keys| keys.key_id(id.bucket.as_str(), id.key.as_bytes())).unwrap_or_default(),
        })
    }

    /// Returns the owners of each partition, and how the older live layouts differ.
    pub(crate) fn ring(&self) -> RingView {
        let Some(snapshot) = self.layout_manager.snapshot() else { return RingView::default() };
        let layout = snapshot.newest();
        let region = snapshot.region();

        let partitions = |layout: &Layout| -> Vec<PartitionView> {
            let settings = &layout.spec().default_bucket;
            let owners = |partition| {
                let list = layout.preference_list(region, partition, settings).into_iter();
                list.map(|index| layout.member(index).name.clone()).collect()
            };
            let all = layout.grid().partitions();
            all.map(|partition| PartitionView { id: partition.0, owners: owners(partition) }).collect()
        };

        let newest = partitions(layout);
        let older = snapshot.chain.live().iter().rev().skip(1).map(|older| OlderRing {
            version: older.version(),
            hash: older.hash().to_string(),
            partitions: partitions(older).into_iter().filter(|at| newest[at.id as usize] != *at).collect(),
        });
        RingView {
            version: layout.version(),
            hash: layout.hash().to_string(),
            live: snapshot.live(),
            q: layout.grid().q(),
            members: layout.members().iter().map(|member| member.name.clone()).collect(),
            older: older.collect(),
            partitions: newest,
        }
    }
}
