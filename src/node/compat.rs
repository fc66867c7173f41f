//! Hidden aliases that keep released names compiling. New code must not use them.

#[doc(hidden)]
pub use crate::node::FaultHost as Host;

#[cfg(feature = "rocksdb")]
pub(super) mod restore_aliases {
    #[doc(hidden)]
    pub use crate::node::restore::{RestoreOptions as Restore, RestoredNode as Restored};
}

#[doc(hidden)]
impl crate::Builder {
    pub fn breakable(self, host: std::sync::Arc<dyn crate::node::FaultHost>) -> Self {
        self.fault_injection(host)
    }
}

#[doc(hidden)]
impl crate::Config {
    pub fn take_over(&mut self, wanted: &Self) {
        self.apply_reloadable(wanted)
    }
}

#[doc(hidden)]
impl crate::Node {
    pub fn standing(&self) -> crate::dynamo::cluster::JoinState {
        self.join_state()
    }
    pub fn heard(&self) -> std::sync::Arc<crate::dynamo::cluster::GossipSnapshot> {
        self.gossip_state()
    }
    pub fn steward(&self) -> Option<&crate::dynamo::cluster::AutoLayout> {
        self.auto_layout()
    }
}

#[doc(hidden)]
impl crate::node::ConfigError {
    pub fn against(self, entry: &'static str) -> Self {
        self.conflicting_with(entry)
    }
}
