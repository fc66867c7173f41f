//! State of the layout change model: nodes, one write and one read. It is compact because there are millions of states.

/// Maximum number of nodes.
pub(super) const NODES: usize = 5;
/// Sentinel for an absent node index.
pub(super) const NO_NODE: u8 = u8::MAX;

/// A bitmask of layout versions or of nodes.
pub(super) type Set = u8;

pub(super) fn has(set: Set, index: usize) -> bool {
    set & 1 << index != 0
}

pub(super) fn set_bits(set: Set) -> impl Iterator<Item = usize> {
    (0..8).filter(move |at| has(set, *at))
}

/// Compact form of a node's layout progress tracker and its confirmations.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub(super) struct Track {
    pub(super) ack: u8,
    pub(super) synced: Set,
    pub(super) sync_ack: u8,
    pub(super) confirmed: Set,
    pub(super) declined: Set,
}

/// Storage state of the write on one node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub(super) enum Held {
    #[default]
    Nothing,
    /// Stored, but lost in a crash.
    Unflushed,
    Flushed,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Default, Debug)]
pub(super) struct Node {
    pub(super) dead: bool,
    /// The newest layout that the node knows, or 0 for none.
    pub(super) head: u8,
    /// The oldest layout that the node considers live.
    pub(super) base: u8,
    /// The tracker in memory. The advertised and durable copies below differ from it only with an injected bug.
    pub(super) own: Track,
    pub(super) advertised: Track,
    pub(super) disk: Track,
    /// The newest layout that the node accepted before it had sync_acked all earlier ones.
    pub(super) pledged: u8,
    pub(super) held: Held,
    /// Per source: the newest layout the source had acked when it was merged.
    pub(super) merged: [u8; NODES],
    /// The layouts in which a validated but uncommitted write will count. `queued_on` was the newest layout at
    /// validation.
    pub(super) queued: Set,
    pub(super) queued_on: u8,
    /// Whether the coordinator is still waiting for the queued write.
    pub(super) queued_counts: bool,
}

impl Node {
    /// Returns a key for ordering symmetric nodes that does not depend on their indexes.
    pub(super) fn sort_key(&self, me: usize) -> impl Ord {
        let own = self.merged[me];
        let Self { dead, head, base, own: track, pledged, held, merged, queued, queued_on, .. } = *self;
        let sum: u16 = merged.iter().map(|acked| u16::from(*acked)).sum();
        (dead, head, base, track, pledged, held, queued, queued_on, sum, own)
    }
}

impl State {
    /// Swaps the identities of two nodes.
    pub(super) fn swap(&mut self, a: usize, b: usize) {
        self.nodes.swap(a, b);
        self.nodes.iter_mut().for_each(|node| node.merged.swap(a, b));
        self.op.acks.swap(a, b);
        self.op.coordinator = match usize::from(self.op.coordinator) {
            node if node == a => b as u8,
            node if node == b => a as u8,
            _ => self.op.coordinator,
        };
        let (had_a, had_b) = (self.read.without >> a & 1, self.read.without >> b & 1);
        self.read.without = self.read.without & !(1 << a | 1 << b) | had_a << b | had_b << a;
    }
}

/// A write that its coordinator has not answered yet.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) struct Op {
    /// The coordinator, or [`NO_NODE`] if no write is in flight.
    pub(super) coordinator: u8,
    /// The write needs a quorum in each layout of `base..=head`.
    pub(super) base: u8,
    pub(super) head: u8,
    /// Per node: the layouts its acknowledgements count in.
    pub(super) acks: [Set; NODES],
}

pub(super) const NO_OP: Op = Op { coordinator: NO_NODE, base: 0, head: 0, acks: [0; NODES] };

/// A read that has received at least one "not found" reply.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default, Debug)]
pub(super) struct Read {
    /// The newest layout known to the coordinator, or 0 if no read is in flight. R is counted in `layout`.
    pub(super) head: u8,
    pub(super) layout: u8,
    /// Replicas that replied "not found".
    pub(super) without: Set,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) struct State {
    pub(super) nodes: [Node; NODES],
    /// Layouts decided so far.
    pub(super) decided: u8,
    /// Whether the write has started. A write returned by a read also counts as `acknowledged`.
    pub(super) started: bool,
    pub(super) acknowledged: bool,
    pub(super) op: Op,
    pub(super) read: Read,
    /// Whether a quorum read missed the acknowledged write.
    pub(super) stale: bool,
    pub(super) crashes: u8,
    pub(super) deaths: u8,
}

#[derive(Clone, Debug)]
pub(super) enum Action {
    /// These acceptors decide the next layout.
    Decide {
        acceptors: Set,
    },
    Learn {
        node: usize,
        version: u8,
    },
    Merge {
        node: usize,
        from: usize,
    },
    Confirm {
        node: usize,
    },
    SyncAck {
        node: usize,
    },
    Drop {
        node: usize,
    },
    Delete {
        node: usize,
    },
    Write {
        node: usize,
    },
    /// A read finds an unacknowledged write and writes it back before returning it.
    WriteBack {
        node: usize,
    },
    Deliver {
        to: usize,
    },
    Commit {
        node: usize,
    },
    /// The coordinator retries the same dot with the layouts that it now knows.
    Retry,
    Answer,
    GiveUp,
    /// A node's coordinator reads in a layout, and a replica answers "not found".
    Read {
        coordinator: usize,
        layout: u8,
        from: usize,
    },
    ReadOn {
        from: usize,
    },
    Crash {
        node: usize,
    },
    Die {
        node: usize,
    },
    /// Flushes a tracker that an injected bug has already advertised.
    Flush {
        node: usize,
    },
}
