//! Hidden aliases that keep released names compiling. New code must not use them.

#[doc(hidden)]
pub use crate::protocol::causality::{
    ClockSample as Reading, MintedWrite as Minted, PeerRunRecord as Memory, PreviousRun as LastLife,
    RecentRequest as Recent, RecordHead as Head, StartupDecision as Start, TimestampLease as Lease,
};

#[doc(hidden)]
impl crate::protocol::causality::DriftRule {
    pub fn judge(&self, peers: &[crate::protocol::causality::ClockSample]) -> crate::protocol::causality::Drift {
        self.evaluate(peers)
    }
}

#[doc(hidden)]
impl crate::protocol::causality::TimestampLease {
    pub fn is_short(self, last: crate::protocol::types::Stamp, wall: crate::protocol::types::Wall) -> bool {
        self.needs_renewal(last, wall)
    }
}

#[doc(hidden)]
impl crate::protocol::causality::Object {
    pub fn is_alone(&self, dot: crate::protocol::causality::Dot) -> bool {
        self.is_only_sibling(dot)
    }
    pub fn context_of_only(&self) -> Option<&crate::protocol::causality::VersionVector> {
        self.context_if_single_sibling()
    }
    pub fn settled(&self, rules: &crate::protocol::causality::MergeRules) -> Option<Self> {
        self.resolved_by_lww(rules)
    }
}

#[doc(hidden)]
impl crate::protocol::causality::RecentRequests {
    pub fn cut(&mut self, greatest: crate::protocol::types::Stamp, window: std::time::Duration) {
        self.trim(greatest, window)
    }
}

#[doc(hidden)]
impl crate::protocol::causality::Supersedes {
    pub fn by_put(
        context: Option<crate::protocol::causality::VersionVector>,
        blind: crate::protocol::causality::BlindWrites,
    ) -> Result<Self, crate::protocol::causality::ContextRequired> {
        Self::for_put(context, blind)
    }
    pub fn by_delete(
        context: Option<crate::protocol::causality::VersionVector>,
        blind: crate::protocol::causality::BlindWrites,
    ) -> Result<Self, crate::protocol::causality::ContextRequired> {
        Self::for_delete(context, blind)
    }
}
