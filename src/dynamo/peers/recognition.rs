//! Tracks which members consider this process up, and which of its flags they have received (I-READY).
//!
//! No message reports this, but every release reveals it. A member has a process record its run before marking it up,
//! and repeats that identity check after each heartbeat reply until it succeeds. It sends a heartbeat only after it has
//! handled the previous reply. Two heartbeats without a check in between therefore show that it counts the process.
//!
//! Bound: one entry per store that has run an identity check against this process.

use std::collections::BTreeMap;
use std::sync::MutexGuard;
use std::time::Duration;

use super::{PeerFlags, Peers};
use crate::platform::transport::Hello;
use crate::protocol::types::{Mono, StoreId};

/// Time after its last heartbeat at which a member's view of this process is no longer known.
const VALID_FOR: Duration = Duration::from_secs(1);

/// The flags by which members route requests and decide whether a node may stop.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
struct RoutingFlags {
    writes_blocked: bool,
    draining: bool,
    unsynced: bool,
}

impl From<PeerFlags> for RoutingFlags {
    fn from(flags: PeerFlags) -> Self {
        Self { writes_blocked: flags.blocks_writes, draining: flags.draining, unsynced: flags.needs_recovery }
    }
}

/// The heartbeats that one process of a member has sent since its last identity check.
#[derive(Debug, Default)]
struct Heartbeats {
    boot: u64,
    /// Number of consecutive heartbeats that were answered with `flags`.
    streak: u8,
    flags: RoutingFlags,
    last: Mono,
}

/// The evidence of which members count this process.
#[derive(Debug, Default)]
pub(super) struct Recognition(BTreeMap<StoreId, Heartbeats>);

impl Recognition {
    /// Records an identity check. `records_run` marks its last step, after which the member may mark this process up.
    pub(super) fn on_identity_check(&mut self, store: StoreId, boot: u64, records_run: bool) {
        if records_run {
            self.0.insert(store, Heartbeats { boot, ..Heartbeats::default() });
        } else if let Some(heartbeats) = self.0.get_mut(&store) {
            heartbeats.streak = 0;
        }
    }

    /// Records a heartbeat that is answered with `flags`.
    pub(super) fn on_heartbeat(&mut self, store: StoreId, boot: u64, flags: PeerFlags, now: Mono) {
        let Some(heartbeats) = self.0.get_mut(&store).filter(|heartbeats| heartbeats.boot == boot) else { return };
        let streak = if heartbeats.flags == flags.into() { heartbeats.streak.saturating_add(1) } else { 1 };
        *heartbeats = Heartbeats { boot, streak, flags: flags.into(), last: now };
    }

    fn recent(&self, now: Mono) -> impl Iterator<Item = (StoreId, &Heartbeats)> {
        let all = self.0.iter().map(|(store, heartbeats)| (*store, heartbeats));
        all.filter(move |(_, heartbeats)| heartbeats.last != Mono::default() && now.since(heartbeats.last) < VALID_FOR)
    }

    fn is_counted_by(&self, store: StoreId, boot: u64, flags: PeerFlags, now: Mono) -> bool {
        self.recent(now).any(|(from, heartbeats)| from == store && heartbeats.boot == boot && heartbeats.confirm(flags))
    }
}

impl Heartbeats {
    fn confirm(&self, flags: PeerFlags) -> bool {
        self.streak >= 2 && self.flags == flags.into()
    }
}

impl Peers {
    pub(super) fn recognition(&self) -> MutexGuard<'_, Recognition> {
        self.inner.recognition.lock()
    }

    /// Returns whether the member's process considers this one up and knows its current flags.
    pub(crate) fn is_counted_by(&self, member: &Hello) -> bool {
        let flags = **self.inner.flags.load();
        let now = self.inner.env.clock.now();
        self.recognition().is_counted_by(member.store, member.boot, flags, now)
    }

    /// Returns whether every live member that sends heartbeats to this node knows its current flags.
    pub(crate) fn are_flags_known(&self) -> bool {
        let flags = **self.inner.flags.load();
        let now = self.inner.env.clock.now();
        let up = self.up();
        self.recognition().recent(now).all(|(store, heartbeats)| !up.is_up(store) || heartbeats.confirm(flags))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Replays a member's requests: `h` heartbeat, `u` heartbeat answered as unsynced, `q` the query that opens an
    /// identity check, `r` the request to record its run, `n` heartbeat of a new process, `.` a silent second.
    fn is_counted_after(requests: &str) -> bool {
        let mut recognition = Recognition::default();
        let store = StoreId::from_bits(1);
        let mut now = Mono(1);
        let flags = PeerFlags::default();
        let mut boot = 1;
        for request in requests.chars() {
            boot += u64::from(request == 'n');
            match request {
                'h' | 'n' => recognition.on_heartbeat(store, boot, flags, now),
                'u' => recognition.on_heartbeat(store, boot, PeerFlags { needs_recovery: true, ..flags }, now),
                'q' | 'r' => recognition.on_identity_check(store, boot, request == 'r'),
                _ => now = now + VALID_FOR,
            }
        }
        recognition.is_counted_by(store, boot, flags, now)
    }

    #[test]
    fn two_heartbeats_after_the_identity_check_show_that_a_member_counts_this_process() {
        for counted in ["hqrhh", "qrhqrhh", "hqrhhqhh", "hqruuhh", "hqrhh.h", "hqrhhnqrhh"] {
            assert!(is_counted_after(counted), "{counted}");
        }
        for unknown in ["hhh", "hqhh", "hqrh", "hqrhqrh", "hqrhhq", "hqruu", "hqruuh", "hqrhh.", "hqrhhnh"] {
            assert!(!is_counted_after(unknown), "{unknown}");
        }
    }
}
