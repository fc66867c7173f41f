//! Scheduling of partitions marked for anti-entropy. Does no I/O; the replica stores the marks.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::protocol::types::{Mono, PartitionId};

/// Time without new marks after which a partition is compared.
const QUIET_PERIOD: Duration = Duration::from_secs(25);

/// A round-robin schedule of partitions marked for anti-entropy.
#[derive(Debug, Default)]
pub(super) struct Marks {
    /// Each partition's mark count and when it last changed.
    seen: BTreeMap<PartitionId, (u64, Mono)>,
    /// The partition compared most recently.
    last: Option<PartitionId>,
}

impl Marks {
    /// Returns the partitions whose quiet period has passed, in round-robin order. The wait is needed because
    /// anti-entropy skips recent writes; the order keeps a failing partition from blocking others.
    pub(super) fn due_partitions(&mut self, marked: &BTreeMap<PartitionId, u64>, now: Mono) -> Vec<(PartitionId, u64)> {
        self.seen.retain(|partition, _| marked.contains_key(partition));
        for (partition, marked) in marked {
            let seen = self.seen.entry(*partition).or_insert((*marked, now));
            if seen.0 != *marked {
                *seen = (*marked, now);
            }
        }
        let eligible = self.seen.iter().filter(|(_, (_, since))| now.since(*since) >= QUIET_PERIOD);
        let (before, behind): (Vec<_>, Vec<_>) = eligible
            .map(|(partition, (marked, _))| (*partition, *marked))
            .partition(|(partition, _)| self.last.is_some_and(|last| *partition <= last));
        behind.into_iter().chain(before).collect()
    }

    /// Moves a partition to the end of the round-robin order.
    pub(super) const fn compared(&mut self, partition: PartitionId) {
        self.last = Some(partition);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marked_partitions_become_due_after_quiet_period_in_round_robin_order() {
        let at = |seconds: u64| Mono(seconds * 1_000_000);
        let marked = |counts: &[(u32, u64)]| counts.iter().map(|(p, marked)| (PartitionId(*p), *marked)).collect();
        let mut marks = Marks::default();
        assert_eq!(marks.due_partitions(&marked(&[(1, 1), (2, 1)]), at(0)), []);
        assert_eq!(marks.due_partitions(&marked(&[(1, 1), (2, 2)]), at(20)), [], "something was dropped in 2 since");
        assert_eq!(marks.due_partitions(&marked(&[(1, 1), (2, 2)]), at(30)), [(PartitionId(1), 1)]);
        marks.compared(PartitionId(1));
        let both = [(PartitionId(2), 2), (PartitionId(1), 1)];
        assert_eq!(
            marks.due_partitions(&marked(&[(1, 1), (2, 2)]), at(60)),
            both,
            "the one that was compared comes last"
        );
        assert_eq!(marks.due_partitions(&marked(&[]), at(61)), []);
    }
}
