//! Fault injection for `quorate fault`, on nodes built with [`Builder::fault_injection`](Builder).
//!
//! [`FaultyTransport`] disrupts links, [`SkewedClock`] skews the wall clock, [`FlushDelay`] slows the disk, and the
//! [`FaultHost`] kills and restarts nodes. Other nodes do not have these wrappers and pay nothing for them.

use std::sync::Arc;
use std::time::Duration;

use crate::kv::admin::{DiskFault, DiskFaultView, FaultKind, FaultRequest, FaultView, FaultsView};
use crate::kv::{Error, ErrorCode};
use crate::node::state::NodeState;
use crate::node::{Builder, Node};
use crate::platform::env::SkewedClock;
use crate::platform::storage::flush_delay::FlushDelay;
use crate::platform::transport::faults::{FaultyTransport, LinkFault};

/// Maximum injected delay or clock skew: one hour.
const MAX_FAULT_MS: u64 = 3_600_000;

/// The process that runs nodes and can kill or restart them for fault injection.
pub(crate) trait FaultHost: Send + Sync {
    /// Crashes a node after the response to the current request is sent. Returns `false` if this host does not run it.
    fn kill(&self, node: &str) -> bool;
    /// Restarts a killed node. Returns `false` if this host does not run it.
    fn revive(&self, node: &str) -> bool;
    /// Returns whether this host has killed a node and can restart it.
    fn can_revive(&self, node: &str) -> bool;
}

/// A host that cannot kill or restart nodes.
struct NoHost;

impl FaultHost for NoHost {
    fn kill(&self, _node: &str) -> bool {
        false
    }

    fn revive(&self, _node: &str) -> bool {
        false
    }

    fn can_revive(&self, _node: &str) -> bool {
        false
    }
}

impl Builder {
    /// Lets a test cut this node's links with a [`RegionCut`](crate::diagnostics::RegionCut). With `admin_listen`, it also
    /// lets `quorate fault` disturb the node, so do not use it in production.
    #[must_use]
    pub fn link_faults(self) -> Self {
        self.fault_injection(Arc::new(NoHost))
    }
}

/// The handles through which faults are injected into a node.
#[derive(Clone)]
pub(crate) struct FaultInjection {
    pub(crate) links: Arc<FaultyTransport>,
    pub(crate) clock: Arc<SkewedClock>,
    pub(crate) disk: Arc<FlushDelay>,
    pub(crate) host: Arc<dyn FaultHost>,
}

#[doc(hidden)]
impl Node {
    /// Returns the faults active on this node.
    pub fn faults_view(&self) -> Result<FaultsView, Error> {
        let faults = active_faults(&self.services().state).ok_or_else(no_faults)?;
        Ok(FaultsView { node: self.services().state.config.node.name.clone(), faults })
    }

    /// Injects or clears faults and returns those now active.
    pub fn set_fault(&self, request: FaultRequest) -> Result<FaultsView, Error> {
        let Some(broken) = &self.services().state.fault_injection else { return Err(no_faults()) };
        let me = &self.services().state.config.node.name;
        let unknown = |name: &str| {
            Error::refused(
                ErrorCode::NotKnown,
                format!("{name:?} does not run in this process; send the request to that node"),
            )
        };

        if let Some(other) = request.node.as_ref().filter(|node| *node != me) {
            let done = request.kind == FaultKind::Heal && broken.host.revive(other);
            return if done { self.faults_view() } else { Err(unknown(other)) };
        }

        let peers = peer_addresses(&self.services().state, request.peer.as_deref())?;
        let to_error = |what: &str| Error::bad_parameter(format!("{what}, up to {MAX_FAULT_MS}"));
        let ms = request.ms.filter(|ms| ms.unsigned_abs() <= MAX_FAULT_MS);
        let change = |update: &dyn Fn(&mut LinkFault)| {
            for address in &peers {
                let mut fault = broken.links.current().remove(address).unwrap_or_default();
                update(&mut fault);
                broken.links.set(address, fault);
            }
        };

        match request.kind {
            FaultKind::Cut => change(&|fault| (fault.cut_to, fault.cut_from) = (true, true)),
            FaultKind::Slow => {
                let late = ms
                    .and_then(|ms| u64::try_from(ms).ok())
                    .ok_or_else(|| to_error("ms must be the message delay in milliseconds"))?;
                change(&|fault| fault.delay = Duration::from_millis(late));
            }
            FaultKind::Pause => broken.links.pause(true),
            FaultKind::Skew => {
                broken.clock.set_ahead(ms.ok_or_else(|| to_error("ms must be the clock offset in milliseconds"))?)
            }
            FaultKind::Kill if broken.host.kill(me) => {}
            FaultKind::Kill => {
                return Err(Error::overloaded("too many kill requests are pending; retry shortly"));
            }
            FaultKind::Heal if request.peer.is_some() => change(&|fault| *fault = LinkFault::default()),
            FaultKind::Heal => {
                broken.links.heal();
                broken.links.pause(false);
                broken.clock.set_ahead(0);
                broken.disk.clear();
            }
        }

        tracing::warn!(kind = ?request.kind, peer = request.peer, ms = request.ms, "applied a fault injection request");
        self.faults_view()
    }

    /// Returns the fault injected into this node's disk.
    pub fn disk_fault_view(&self) -> Result<DiskFaultView, Error> {
        self.services()
            .state
            .fault_injection
            .as_ref()
            .map(|_| DiskFaultView { disk: self.services().state.disk_fault() })
            .ok_or_else(no_faults)
    }

    /// Injects a disk fault, replacing any earlier one. [`FaultKind::Heal`] clears it.
    pub fn set_disk_fault(&self, fault: DiskFault) -> Result<DiskFaultView, Error> {
        let services = self.services();
        let injection = services.state.fault_injection.as_ref().ok_or_else(no_faults)?;
        let time = match fault {
            DiskFault::Slow { ms: ms @ 1..=MAX_FAULT_MS } => Duration::from_millis(ms),
            DiskFault::Slow { ms } => {
                let detail = format!("the flush delay must be 1 to {MAX_FAULT_MS} ms, got {ms} ms");
                return Err(Error::bad_parameter(detail));
            }
            DiskFault::Hang {} => FlushDelay::HANG,
        };

        injection.disk.set(time, None);
        tracing::warn!(%fault, "injected a disk fault");
        self.disk_fault_view()
    }
}

/// Returns the active faults other than the disk's, or `None` if fault injection is disabled.
pub(super) fn active_faults(node: &NodeState) -> Option<Vec<FaultView>> {
    let FaultInjection { links, clock, .. } = node.fault_injection.as_ref()?;
    let mut faults = Vec::new();
    if links.is_paused() {
        faults.push(FaultView { kind: FaultKind::Pause, peer: None, ms: None });
    }
    if clock.ahead() != 0 {
        faults.push(FaultView { kind: FaultKind::Skew, peer: None, ms: Some(clock.ahead()) });
    }

    let layout = node.layout_manager.newest();
    for (address, fault) in links.current() {
        let members = layout.iter().flat_map(|layout| layout.members());
        let name = members.into_iter().find(|member| node.peers.address_of(member) == address);
        let peer = Some(name.map_or(address, |member| member.name.clone()));
        if fault.cut_to || fault.cut_from {
            faults.push(FaultView { kind: FaultKind::Cut, peer, ms: None });
        } else if !fault.delay.is_zero() {
            let ms = i64::try_from(fault.delay.as_millis()).ok();
            faults.push(FaultView { kind: FaultKind::Slow, peer, ms });
        }
    }
    Some(faults)
}

/// Returns the peer address of the named member, or of all other members if `peer` is `None`.
fn peer_addresses(node: &NodeState, peer: Option<&str>) -> Result<Vec<String>, Error> {
    let me = node.store();
    let layout = node.layout_manager.newest();
    let others = layout.iter().flat_map(|layout| layout.members()).filter(|member| member.store != me);
    let named = others.filter(|member| peer.is_none_or(|peer| member.name == peer));
    let addresses: Vec<String> = named.map(|member| node.peers.address_of(member)).collect();
    match peer {
        Some(name) if addresses.is_empty() => {
            Err(Error::bad_parameter(format!("{name:?} is not a peer of this node; see `quorate members`")))
        }
        _ => Ok(addresses),
    }
}

/// Emulates a distant peer at `address`. Does nothing unless fault injection is enabled.
#[cfg(feature = "cli")]
pub(crate) fn emulate_round_trip(node: &Node, address: &str, round_trip: Duration) {
    if let Some(injection) = &node.services().state.fault_injection {
        injection.links.set_round_trip(address, round_trip);
    }
}

fn no_faults() -> Error {
    Error::refused(ErrorCode::NotKnown, "fault injection is disabled; restart the node with --enable-faults")
}
