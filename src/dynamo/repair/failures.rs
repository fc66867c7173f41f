//! Aggregates a worker round's failures into one log line per reason.

use tracing::warn;

use crate::protocol::types::PartitionId;

/// Maximum reasons logged individually per round. The rest share one line.
const REASONS: usize = 4;

/// The failures of one worker round, grouped by reason.
#[derive(Debug, Default)]
pub(super) struct Failures {
    /// Each reason with its first partition and its count.
    pub(super) reasons: Vec<(String, PartitionId, u64)>,
    /// Number of failures with further reasons.
    pub(super) others: u64,
}

impl Failures {
    pub(super) fn add(&mut self, partition: PartitionId, reason: String) {
        match self.reasons.iter().position(|(candidate, ..)| *candidate == reason) {
            Some(index) => self.reasons[index].2 += 1,
            None if self.reasons.len() < REASONS => self.reasons.push((reason, partition, 1)),
            None => self.others += 1,
        }
    }

    /// Logs one warning per reason, with `what` as the message.
    pub(super) fn log(self, what: &str) {
        for (reason, partition, count) in self.reasons {
            warn!(%partition, count, why = reason, "{what}");
        }
        if self.others > 0 {
            warn!(count = self.others, "{what} (other reasons)");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_are_grouped_by_reason_up_to_a_limit() {
        let mut failures = Failures::default();
        (0..1024).for_each(|partition| failures.add(PartitionId(partition), "n3 is down".into()));
        assert_eq!(failures.reasons, [("n3 is down".to_owned(), PartitionId(0), 1024)]);
        (0..1024)
            .for_each(|partition| failures.add(PartitionId(partition), format!("{partition} keys are unreadable")));
        assert_eq!((failures.reasons.len(), failures.others), (REASONS, 1024 - (REASONS as u64 - 1)));
    }
}
