//! Network faults that leave the members with different views of who is up.

use quorate::platform::env::Entropy;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum LinkFaultKind {
    /// A node can call out, but cannot be called.
    Uncallable,
    /// A node can be called, but cannot call out.
    CannotCall,
    /// Two nodes cannot call each other.
    CutLink,
}

impl LinkFaultKind {
    pub(crate) const ALL: [Self; 3] = [Self::Uncallable, Self::CannotCall, Self::CutLink];
}

/// A firewall rule. Unlike a cut in the simulated network, it lets the replies to permitted calls pass.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LinkFault {
    pub(crate) kind: LinkFaultKind,
    machine: usize,
    /// The other end of a cut link.
    peer: usize,
    /// Whether a blocked call waits for its deadline instead of being refused.
    pub(crate) is_silent: bool,
}

impl LinkFault {
    /// Returns a fault of `machine`, which is one of `machines`.
    pub(crate) fn random(entropy: &Entropy, kind: LinkFaultKind, machine: usize, machines: usize) -> Self {
        let peer = (machine + 1 + entropy.below(machines as u64 - 1) as usize) % machines;
        Self { kind, machine, peer, is_silent: entropy.chance(0.5) }
    }

    pub(crate) fn blocks(&self, from: usize, to: usize) -> bool {
        match self.kind {
            LinkFaultKind::Uncallable => to == self.machine,
            LinkFaultKind::CannotCall => from == self.machine,
            LinkFaultKind::CutLink => [(from, to), (to, from)].contains(&(self.machine, self.peer)),
        }
    }
}
