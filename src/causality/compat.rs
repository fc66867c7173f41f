//! Hidden aliases that keep released names compiling. New code must not use them.

#[doc(hidden)]
pub use crate::causality::{
    ClockSample as Reading, MintedWrite as Minted, PeerRunRecord as Memory, PreviousRun as LastLife,
    RecentRequest as Recent, RecordHead as Head, StartupDecision as Start, TimestampLease as Lease,
};

#[doc(hidden)]
impl crate::causality::DriftRule {
    pub fn judge(&self, peers: &[crate::causality::ClockSample]) -> crate::causality::Drift {
        self.evaluate(peers)
    }
}

#[doc(hidden)]
impl crate::causality::TimestampLease {
    pub fn is_short(self, last: crate::types::Stamp, wall: crate::types::Wall) -> bool {
        self.needs_renewal(last, wall)
    }
}

#[doc(hidden)]
impl crate::causality::Object {
    pub fn is_alone(&self, dot: crate::causality::Dot) -> bool {
        self.is_only_sibling(dot)
    }
    pub fn context_of_only(&self) -> Option<&crate::causality::VersionVector> {
        self.context_if_single_sibling()
    }
    pub fn settled(&self, rules: &crate::causality::MergeRules) -> Option<Self> {
        self.resolved_by_lww(rules)
    }
}

#[doc(hidden)]
impl crate::causality::RecentRequests {
    pub fn cut(&mut self, greatest: crate::types::Stamp, window: std::time::Duration) {
        self.trim(greatest, window)
    }
}

#[doc(hidden)]
impl crate::causality::Supersedes {
    pub fn by_put(
        context: Option<crate::causality::VersionVector>,
        blind: crate::causality::BlindWrites,
    ) -> Result<Self, crate::causality::ContextRequired> {
        Self::for_put(context, blind)
    }
    pub fn by_delete(
        context: Option<crate::causality::VersionVector>,
        blind: crate::causality::BlindWrites,
    ) -> Result<Self, crate::causality::ContextRequired> {
        Self::for_delete(context, blind)
    }
}
