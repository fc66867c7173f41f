//! State of the GC model: objects, owners, a hint, delayed messages, a pending read and GC rounds.
//!
//! Objects use a compact encoding that is fast to copy and hash. `model_object_matches_real_object` checks it against
//! `quorate::protocol::causality`.

use std::hash::{Hash, Hasher};

/// Maximum number of writes in a run.
pub(super) const WRITES: usize = 3;
/// Maximum number of rounds, including those run by the liveness check.
pub(super) const ROUNDS: usize = 5;
/// Number of actor IDs: one per owner, one for use after a crash, wipe or rollback, and two for partition resets.
pub(super) const ACTORS: usize = 5;
/// Bitmask of both owners.
pub(super) const BOTH: u8 = 0b11;

/// Iterates over the indexes of the set bits.
pub(super) fn set_bits(mut mask: u8) -> impl Iterator<Item = usize> {
    std::iter::from_fn(move || {
        let n = mask.trailing_zeros() as usize;
        (mask != 0).then(|| {
            mask &= mask - 1;
            n
        })
    })
}

/// One write.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub(super) struct Written {
    pub(super) actor: u8,
    pub(super) stamp: u8,
    pub(super) tombstone: bool,
    /// Bitmask of the writes that this write supersedes, directly or transitively.
    pub(super) past: u8,
}

/// A version vector: one timestamp per actor, or zero for none.
pub(super) type Entries = [u8; ACTORS];

/// A version vector and a bitmask of the writes stored as siblings.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub(super) struct Obj {
    pub(super) context: Entries,
    pub(super) stored: u8,
}

impl Obj {
    pub(super) fn covers(self, write: &Written) -> bool {
        write.stamp > 0 && self.context[write.actor as usize] >= write.stamp
    }

    pub(super) fn greatest(self) -> u8 {
        self.context.into_iter().max().unwrap_or(0)
    }

    /// Returns the context entries whose actor has no sibling. The other entries are zero.
    pub(super) fn unused(self, written: &[Written; WRITES]) -> Entries {
        let mut entries = self.context;
        set_bits(self.stored).for_each(|n| entries[written[n].actor as usize] = 0);
        entries
    }

    /// Returns the newest sibling timestamp of each actor.
    pub(super) fn used(self, written: &[Written; WRITES]) -> Entries {
        let mut entries = Entries::default();
        for n in set_bits(self.stored) {
            let Written { actor, stamp, .. } = written[n];
            entries[actor as usize] = entries[actor as usize].max(stamp);
        }
        entries
    }

    /// Removes the given siblings. Removing the last sibling also clears the context.
    pub(super) fn without(self, gone: u8) -> Self {
        let stored = self.stored & !gone;
        if stored == 0 { Self::default() } else { Self { stored, ..self } }
    }

    pub(super) fn merge(self, other: Self, written: &[Written; WRITES]) -> Self {
        let stays = |a: Self, b: Self| {
            set_bits(a.stored)
                .filter(|n| b.stored & 1 << n != 0 || !b.covers(&written[*n]))
                .fold(0, |mask, n| mask | 1 << n)
        };
        let mut context = self.context;
        context.iter_mut().zip(other.context).for_each(|(mine, theirs)| *mine = theirs.max(*mine));
        Self { context, stored: stays(self, other) | stays(other, self) }
    }
}

/// An owner's replica of the partition, with its GC state.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub(super) struct Copy {
    pub(super) object: Obj,
    pub(super) epoch: u8,
    /// The owner rejects objects that were read under an epoch below this one.
    pub(super) sealed: u8,
    pub(super) floor: u8,
    /// Bitmask of the rounds marked. The next fields track those sealed, dropped, and no longer used to filter
    /// tombstones.
    pub(super) marked: u8,
    pub(super) seals: u8,
    pub(super) dropped: u8,
    pub(super) forgotten: u8,
}

/// An owner's in-memory and durable state.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub(super) struct Owner {
    pub(super) now: Copy,
    pub(super) disk: Copy,
    pub(super) actor: u8,
    /// Number of clock readings taken.
    pub(super) ticks: u8,
    /// Whether this owner must still merge from the other one.
    pub(super) syncing: bool,
    /// Whether this owner was rolled back and has not yet contacted a peer that could detect it.
    pub(super) undetected_rollback: bool,
}

/// An object in a message or hint, with the GC epoch under which it was read.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub(super) struct Frame {
    pub(super) object: Obj,
    pub(super) epoch: u8,
    /// The owner that read or merged the object.
    pub(super) from: u8,
}

/// A backup of the data directories of owner 1 and the hint holder.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub(super) struct Backup {
    pub(super) copy: Copy,
    pub(super) hint: Option<Frame>,
    pub(super) holder: u8,
}

/// A quorum read that has received its first reply.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub(super) struct Read {
    pub(super) first: Frame,
    pub(super) sealed: u8,
    /// Writes that an acknowledged write had superseded before the read began.
    pub(super) never: u8,
    /// Writes that were acknowledged and not superseded when the read began.
    pub(super) wanted: u8,
}

/// A GC round and the replies that its driver has received.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub(super) struct Round {
    pub(super) epoch: u8,
    /// The tombstone-only object to collect. Empty if the round does not collect this key.
    pub(super) lists: Obj,
    /// Context entries to prune if a value remains: unused entries, or those of the tombstones.
    pub(super) prunes: Entries,
    /// Rounds that every participating owner had dropped when this round began.
    pub(super) after: u8,
    pub(super) marked: u8,
    pub(super) drained: bool,
    pub(super) sealed: u8,
    pub(super) dropped: u8,
    /// Bitmask of the owners that confirmed abandoning the round.
    pub(super) abandoned: u8,
}

/// Complete model state.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct State {
    pub(super) owners: [Owner; 2],
    pub(super) frames: [Option<Frame>; 2],
    pub(super) hint: Option<Frame>,
    /// The hint holder's epoch. It rejects hints that were read under an earlier one.
    pub(super) holder: u8,
    /// Whether the hint holder lost its epoch in a rollback. `stale` is set if the rollback also restored a hint.
    pub(super) forgetful: bool,
    pub(super) stale: bool,
    pub(super) backup: Option<Backup>,
    pub(super) read: Option<Read>,
    pub(super) written: [Written; WRITES],
    pub(super) writes: u8,
    pub(super) rounds: [Round; ROUNDS],
    pub(super) started: u8,
    /// Writes acknowledged by a strict quorum. `sloppily` has those acknowledged by an owner and the hint holder.
    pub(super) strictly: u8,
    pub(super) sloppily: u8,
    /// Whether the run's single fault (crash, wipe, damage or rollback) has occurred.
    pub(super) failed: bool,
    /// Superseded writes that a read returned. `missed` has the acknowledged writes that a read omitted.
    pub(super) misread: u8,
    pub(super) missed: u8,
    /// The object a client has read, used as the context of a later write.
    pub(super) client: Option<Obj>,
    /// Whether an owner detected a rollback that did not happen.
    pub(super) false_rollback: bool,
}

/// Buffer for hashing a state in one call. States are hashed about twenty times as often as they are visited.
struct HashBuffer([u8; 768], usize);

impl Hasher for HashBuffer {
    fn write(&mut self, bytes: &[u8]) {
        self.0[self.1..self.1 + bytes.len()].copy_from_slice(bytes);
        self.1 += bytes.len();
    }

    fn finish(&self) -> u64 {
        0
    }
}

impl Hash for State {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        let mut all = HashBuffer([0; 768], 0);
        let Self { owners, frames, hint, holder, read, written, writes, .. } = self;
        (owners, frames, hint, holder, read, written, writes).hash(&mut all);
        let Self { rounds, started, strictly, sloppily, failed, misread, missed, .. } = self;
        let Self { forgetful, stale, backup, client, false_rollback, .. } = self;
        (rounds, started, strictly, sloppily, failed, misread, missed, forgetful, stale, backup).hash(&mut all);
        (client, false_rollback).hash(&mut all);
        hasher.write(&all.0[..all.1]);
    }
}

impl State {
    pub(super) fn merge(&self, a: Obj, b: Obj) -> Obj {
        a.merge(b, &self.written)
    }

    /// Returns the deletes among the given writes.
    pub(super) fn tombstones(&self, mask: u8) -> u8 {
        set_bits(mask).filter(|n| self.written[*n].tombstone).fold(0, |tombstones, n| tombstones | 1 << n)
    }

    /// Returns the writes that the given writes supersede.
    pub(super) fn superseded_by(&self, mask: u8) -> u8 {
        set_bits(mask).fold(0, |past, n| past | self.written[n].past)
    }

    /// Returns a bitmask of all writes so far.
    pub(super) fn all(&self) -> u8 {
        (1 << self.writes) - 1
    }
}

/// A state transition. Owners, frames and rounds are identified by index.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Action {
    /// A blind write, which supersedes local tombstones.
    Put(usize),
    /// A write with an empty context, which supersedes nothing.
    PutBeside(usize),
    /// Deletes all of the owner's siblings.
    Delete(usize),
    /// Overwrites all of the owner's siblings.
    Overwrite(usize),
    /// A client reads from this owner.
    ClientRead(usize),
    /// The client writes with the context of its earlier read.
    ClientWrite(usize),
    /// This owner's object reaches the other owner immediately.
    Push(usize),
    /// This owner sends its object in a message that may be delayed indefinitely.
    Send(usize),
    Deliver {
        frame: usize,
        to: usize,
    },
    /// A fallback stores owner 0's object as a hint for owner 1.
    Hint,
    DeliverToHint(usize),
    HandOff,
    Read(usize),
    /// The second owner replies, and the read completes or retries.
    Answer,
    /// Owner 1 loses its unflushed state.
    Crash,
    /// Owner 1 loses its disk and is replaced through a layout change.
    Wipe,
    /// Owner 1's object becomes unreadable.
    Damage,
    /// The data directories are backed up.
    Backup,
    /// Owner 1 is rolled back to the backup without noticing.
    RollBack,
    /// Owner 1 learns of its rollback from a peer.
    Notice,
    /// Owner 1 sees a sealed round that it does not remember marking, and resets its partition.
    ResetPartition,
    /// The hint holder is rolled back to the backup.
    HolderRollsBack,
    /// The hint holder learns the current epoch from the owners.
    HolderLearnsEpoch,
    /// A driver starts a round. `lists`: it includes this key. `late`: it read the epochs before the latest mark.
    Begin {
        lists: bool,
        late: bool,
    },
    Mark {
        round: usize,
        at: usize,
    },
    Drain(usize),
    /// An owner abandons a round ahead of an ownership change.
    Abandon {
        round: usize,
        at: usize,
    },
    /// An owner discards a round that another owner has abandoned.
    Forget {
        round: usize,
        at: usize,
    },
    Seal {
        round: usize,
        at: usize,
    },
    Drop {
        round: usize,
        at: usize,
    },
}
