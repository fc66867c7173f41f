//! Initial layouts of a cluster restored from a snapshot: the same ownership under new cluster and store ids.
//!
//! The result is deterministic, so nodes restored separately form one cluster. Layout versions continue from the
//! snapshot, because tombstone GC state refers to them.

use std::collections::{BTreeMap, BTreeSet};

use crate::protocol::ring::trailer::Trailer;
use crate::protocol::ring::{Chain, ChainError, Layout, LayoutHash, LayoutSpec, Member};
use crate::protocol::types::collect::CollectMap as _;
use crate::protocol::types::{ClusterId, StoreId};

/// The bits that mark the ID of a restored cluster.
const MARK: u128 = 0x5e57_04ed << 64;
const MARK_MASK: u128 = 0xffff_ffff << 64;

/// Returns whether a cluster was restored from a snapshot.
pub(crate) const fn is_restored(cluster: ClusterId) -> bool {
    cluster.bits() & MARK_MASK == MARK
}

/// The initial layout history and store ids of a restored cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RestoredLayouts {
    /// The new cluster's layout history.
    pub chain: Chain,
    /// Map from each store id in the snapshot to its new id.
    pub stores: BTreeMap<StoreId, StoreId>,
}

/// A member's new addresses after a restore.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct AddressOverrides {
    /// The new peer address. `None` keeps the old one.
    pub peer: Option<String>,
    /// The new client address. With `None`, the client address moves along with the peer address.
    pub client: Option<String>,
}

/// Derives a restored cluster's layouts. `layout` is the snapshot's layout and `newest` the highest version in any of
/// its stores. `seed` identifies this restore, and `moved` has the new addresses by member name.
///
/// # Errors
/// Fails if the new addresses are invalid, for example if two members share one.
pub fn restored(
    layout: &Layout,
    newest: u64,
    seed: &[u8],
    moved: &BTreeMap<String, AddressOverrides>,
) -> Result<RestoredLayouts, ChainError> {
    let before = layout.spec();
    let mut members = before.members.clone();
    for member in &mut members {
        let Some(AddressOverrides { peer, client }) = moved.get(&member.name) else { continue };
        if let Some(peer) = peer.as_ref().filter(|peer| **peer != member.peer_address) {
            member.client_address = moved_client_address(member, peer).unwrap_or_else(|| peer.clone());
            member.peer_address.clone_from(peer);
        }
        client.iter().for_each(|address| member.client_address.clone_from(address));
    }

    // Addresses are hashed in, so nodes restored with different ones get different cluster ids and reject each other.
    let mut hasher = blake3::Hasher::new_derive_key("quorate 2026 a cluster restored from a snapshot");
    hasher.update(&layout.hash().0).update(&newest.to_be_bytes());
    for text in [seed].into_iter().chain(members.iter().flat_map(address_bytes)) {
        hasher.update(&(text.len() as u64).to_be_bytes()).update(text);
    }
    let secret = *hasher.finalize().as_bytes();
    let id = |bytes: &[u8]| {
        let mut half = [0; 16];
        half.copy_from_slice(&blake3::keyed_hash(&secret, bytes).as_bytes()[..16]);
        u128::from_be_bytes(half)
    };

    let cluster = ClusterId::from_bits(id(b"cluster") & !MARK_MASK | MARK);
    let stores: BTreeMap<StoreId, StoreId> =
        members.iter().map(|member| (member.store, StoreId::from_bits(id(member.store.as_bytes())))).collect_map();
    members.iter_mut().for_each(|member| member.store = stores[&member.store]);

    // Create two layouts with the same members: a history needs the newest layout's parent, and this makes all members
    // voters.
    let first = LayoutSpec {
        version: newest + 1,
        // No layout has this hash.
        parent: LayoutHash(*blake3::keyed_hash(&secret, b"parent").as_bytes()),
        cluster: Some(cluster),
        members,
        ..before.clone()
    };
    let non_voters = stores.iter().filter(|(old, _)| layout.awaits_partitions(**old)).map(|(_, new)| *new).collect();
    let trailer =
        layout.trailer().map(|trailer| Trailer { non_voters, fleet: None, loss_scope: None, ..trailer.clone() });
    let first = Layout::with_trailer(first, trailer)?;
    let second = first.with_spec(LayoutSpec { version: newest + 2, parent: first.hash(), ..first.spec().clone() })?;

    let version = second.version();
    let ended: BTreeSet<StoreId> = before.members.iter().map(|member| member.store).collect();
    Ok(RestoredLayouts { chain: Chain::new(vec![first, second], version, ended)?, stores })
}

/// Returns the address on the host of `new_peer` that keeps the distance between the member's client and peer ports.
fn moved_client_address(member: &Member, new_peer: &str) -> Option<String> {
    let port = |address: &str| address.rsplit_once(':')?.1.parse::<u16>().ok().map(i32::from);
    let port = u16::try_from(port(new_peer)? + port(&member.client_address)? - port(&member.peer_address)?).ok()?;
    Some(format!("{}:{port}", new_peer.rsplit_once(':')?.0))
}

fn address_bytes(member: &Member) -> [&[u8]; 2] {
    [member.peer_address.as_bytes(), member.client_address.as_bytes()]
}

impl RestoredLayouts {
    /// Returns the member that the snapshot's store `copied` becomes.
    #[must_use]
    pub fn member(&self, copied: StoreId) -> Option<&Member> {
        let newest = self.chain.newest();
        let index = newest.member_by_store(*self.stores.get(&copied)?)?;
        Some(newest.member(index))
    }
}

#[cfg(test)]
mod tests {
    use super::super::chain::tests::chain;
    use super::*;

    fn moved(peer: &str) -> BTreeMap<String, AddressOverrides> {
        let layout = chain(&[&[1, 2, 3]]).newest().clone();
        let moved = AddressOverrides { peer: Some(peer.into()), client: None };
        [(layout.members()[0].name.clone(), moved)].into()
    }

    #[test]
    fn restore_is_deterministic_and_keeps_owners_under_new_ids() {
        let before = chain(&[&[1, 2, 3], &[1, 2, 3, 4]]);
        let layout = before.newest();
        let restored = |seed: &[u8], moved: &_| super::restored(layout, 7, seed, moved).unwrap();
        let one = restored(b"a", &BTreeMap::new());
        assert_eq!(one, restored(b"a", &BTreeMap::new()));
        let newest = one.chain.newest();
        assert_eq!((newest.version(), one.chain.live().len(), one.chain.has_non_voters()), (9, 1, false));
        assert_eq!(newest.spec().regions, layout.spec().regions);
        assert_ne!(newest.cluster(), layout.cluster());
        for (member, copied) in newest.members().iter().zip(layout.members()) {
            assert_eq!((member.node, &member.name), (copied.node, &copied.name));
            assert_eq!(one.member(copied.store), Some(member));
            assert!(one.chain.removed_stores().contains(&copied.store) && !layout.has_store(member.store));
        }
        assert_eq!(Chain::decode(&one.chain.encode()).as_ref(), Ok(&one.chain));
        let cluster = |restored: &RestoredLayouts| restored.chain.newest().cluster();
        for other in [restored(b"b", &BTreeMap::new()), restored(b"a", &moved("elsewhere:1"))] {
            assert_ne!(cluster(&one), cluster(&other));
            assert!(one.stores.values().all(|store| other.stores.values().all(|candidate| candidate != store)));
        }
    }

    #[test]
    fn two_members_at_one_address_are_refused() {
        let before = chain(&[&[1, 2, 3]]);
        let taken = before.newest().members()[1].peer_address.clone();
        assert!(restored(before.newest(), 1, b"", &moved(&taken)).is_err());
    }
}
