//! The region of a member. The layout is its only source: a node's configuration only specifies where it joins.

use super::{Chain, Layout};
use crate::protocol::types::StoreId;

impl Layout {
    /// Returns the region of a member of this layout.
    pub(crate) fn region_of(&self, store: StoreId) -> Option<&str> {
        Some(&self.member_with(store)?.region)
    }
}

impl Chain {
    /// Returns whether a retained layout from `version` on has a member in another region than the newest does.
    pub(crate) fn has_changed_region_since(&self, store: StoreId, version: u64) -> bool {
        let Some(member) = self.member(store) else { return false };
        let layouts = self.layouts().iter().filter(|layout| layout.version() >= version);
        layouts.filter_map(|layout| layout.region_of(store)).any(|region| region != member.region)
    }
}
