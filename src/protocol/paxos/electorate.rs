//! The set of Paxos acceptors and its quorum size.

use std::collections::BTreeSet;

use crate::protocol::types::StoreId;

/// The stores that vote in one Paxos instance. The set is fixed, because majorities of different sets need not
/// intersect.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Electorate {
    stores: BTreeSet<StoreId>,
}

impl Electorate {
    /// Creates an electorate. Returns `None` if `stores` is empty.
    #[must_use]
    pub fn new(stores: impl IntoIterator<Item = StoreId>) -> Option<Self> {
        let stores: BTreeSet<_> = stores.into_iter().collect();
        (!stores.is_empty()).then_some(Self { stores })
    }

    /// Iterates over the voting stores.
    pub fn stores(&self) -> impl ExactSizeIterator<Item = StoreId> {
        self.stores.iter().copied()
    }

    /// Returns whether `store` is a voter.
    #[must_use]
    pub fn has(&self, store: StoreId) -> bool {
        self.stores.contains(&store)
    }

    /// Returns the quorum size. Any two sets of this size intersect.
    #[must_use]
    pub fn majority(&self) -> usize {
        self.stores.len() / 2 + 1
    }

    /// Returns how many voters can reject a ballot while a majority remains possible.
    pub(super) fn tolerated_rejections(&self) -> usize {
        self.stores.len() - self.majority()
    }
}
