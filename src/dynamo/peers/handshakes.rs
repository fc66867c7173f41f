//! Evidence from handshakes that a starting node needs before it creates a cluster or reports readiness.

use std::collections::BTreeMap;

use crate::platform::transport::{CallError, Hello};
use crate::protocol::types::StoreId;
use crate::protocol::types::sync::Mutex;

/// Limit of the recorded addresses of members.
const MAX_ADDRESSES: usize = 1024;

/// The results of this process's handshakes.
#[derive(Default)]
pub(crate) struct Handshakes {
    members: Mutex<BTreeMap<String, StoreId>>,
    authentication_failure: Mutex<Option<CallError>>,
}

impl Handshakes {
    pub(super) fn record_peer(&self, me: &Hello, peer: &Hello) {
        let mut members = self.members.lock();
        if me.cluster.is_none() && peer.cluster.is_some() && members.len() < MAX_ADDRESSES {
            members.insert(peer.peer_address.clone(), peer.store);
        }
    }

    /// Returns the address and store of a cluster member that this node has met while it was empty, other than a seed.
    pub(crate) fn member_outside(&self, seeds: &[String]) -> Option<(String, StoreId)> {
        let members = self.members.lock();
        members.iter().find(|(address, _)| !seeds.contains(address)).map(|(address, store)| (address.clone(), *store))
    }

    pub(crate) fn forget_member(&self, address: &str) {
        self.members.lock().remove(address);
    }

    pub(super) fn record_failure(&self, error: &CallError) {
        if error.failed_authentication() {
            *self.authentication_failure.lock() = Some(error.clone());
        }
    }

    /// Returns the last error of a heartbeat that failed because of the cluster secret or TLS.
    pub(crate) fn authentication_failure(&self) -> Option<CallError> {
        self.authentication_failure.lock().clone()
    }
}
