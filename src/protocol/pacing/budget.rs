//! A budget that limits retries and hedged requests.

/// A retry budget, as in Finagle. Each request earns a fraction of a credit and each retry or hedge spends a whole one,
/// so a failing system sees at most that fraction of extra load, plus a small reserve.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Budget {
    per_mille: u64,
    reserve: u64,
    /// The balance in thousandths of a credit.
    saved: u64,
}

impl Budget {
    /// Creates a budget of `per_mille` extra requests per thousand, with an initial burst of `reserve`.
    #[must_use]
    pub(crate) const fn new(per_mille: u32, reserve: u32) -> Self {
        let reserve = reserve as u64 * 1000;
        Self { per_mille: per_mille as u64, reserve, saved: reserve }
    }

    /// Creates the budget for hedged reads: 5% extra requests, with a reserve of 10.
    #[must_use]
    pub(crate) const fn hedging() -> Self {
        Self::new(50, 10)
    }

    /// Credits the budget for one regular request.
    pub(crate) fn deposit(&mut self) {
        self.saved = (self.saved + self.per_mille).min(self.reserve.max(1000));
    }

    /// Spends one credit on a retry or hedge. Returns `false` if none is available.
    pub(crate) fn spend(&mut self) -> bool {
        let enough = self.saved >= 1000;
        if enough {
            self.saved -= 1000;
        }
        enough
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn hedging_allows_five_percent_beyond_the_reserve() {
        let mut budget = Budget::hedging();
        let mut spent = 0;
        for _ in 0..1000 {
            budget.deposit();
            spent += u32::from(budget.spend());
        }
        assert_eq!(spent, 10 + 49, "expected the initial reserve plus one in twenty");
    }

    proptest! {
        #[test]
        fn extras_are_a_fraction_of_requests(
            per_mille in 0u32..2000, reserve in 0u32..20, steps in proptest::collection::vec(any::<bool>(), 0..400),
        ) {
            let mut budget = Budget::new(per_mille, reserve);
            let mut earned = 0u64;
            let mut spent = 0u64;
            for extra in steps {
                if extra {
                    spent += u64::from(budget.spend());
                } else {
                    budget.deposit();
                    earned += 1;
                }
                prop_assert!(spent * 1000 <= u64::from(reserve) * 1000 + earned * u64::from(per_mille));
            }
        }

        #[test]
        fn unused_credit_is_capped_at_the_reserve(reserve in 1u32..20, quiet in 0u32..10_000) {
            let mut budget = Budget::new(100, reserve);
            (0..quiet).for_each(|_| budget.deposit());
            prop_assert_eq!((0..100).map(|_| u32::from(budget.spend())).sum::<u32>(), reserve);
        }
    }
}
