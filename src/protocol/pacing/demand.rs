//! Decides whether clients use a node for so much of the time that background work should yield to them.
//!
//! Work delays only the requests that it meets, and a rest helps only those that follow. So a node is busy only after
//! repeated activity, and afterwards for less than twice as long as that has lasted.
//! A rare burst of requests costs the workers nothing.

/// Client operations from which an interval counts as active.
const ACTIVE_OPERATIONS: u64 = 8;
/// The credit for an active interval. A quiet one costs one.
const CREDIT: u32 = 2;
/// This bridges a pause of 18 intervals in a steady load.
const MAX_CREDIT: u32 = 20;

#[derive(Default, Debug)]
pub(crate) struct ClientDemand {
    credit: u32,
}

impl ClientDemand {
    /// Records the client operations of one interval, and returns whether the node is busy.
    pub(crate) fn record(&mut self, operations: u64) -> bool {
        self.credit = if operations >= ACTIVE_OPERATIONS {
            MAX_CREDIT.min(self.credit + CREDIT)
        } else {
            self.credit.saturating_sub(1)
        };
        self.credit > CREDIT
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the busy ones among 160 intervals, of which the first `active` in every 16 have this many operations.
    fn busy_intervals(active: usize, operations: u64) -> usize {
        let mut demand = ClientDemand::default();
        (0..160).filter(|interval| demand.record(if interval % 16 < active { operations } else { 0 })).count()
    }

    #[test]
    fn workers_yield_in_proportion_to_the_time_in_which_clients_are_active() {
        assert_eq!(busy_intervals(1, 10_000), 0);
        assert_eq!(busy_intervals(2, 10), 20);
        assert_eq!(busy_intervals(4, 10), 80);
        assert_eq!(busy_intervals(8, 10), 159);
        assert_eq!(busy_intervals(16, 7), 0);
    }
}
