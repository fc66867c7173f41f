//! Assertions of the invariants in `docs/internals/algorithm.md`.

/// Panics if a condition of the named invariant is false, so that a simulation stops at the source of a breach.
///
/// Only test builds evaluate the condition. It must follow from this crate's own code: input from a client, peer or disk
/// gets an error instead.
macro_rules! invariant {
    ($name:literal, $condition:expr) => {
        if cfg!(any(test, fuzzing, feature = "unstable")) {
            assert!($condition, "{} is broken: {}", $name, stringify!($condition));
        }
    };
}

pub(crate) use invariant;

#[cfg(test)]
mod tests {
    #[test]
    #[should_panic(expected = "I-ACK is broken: acks >= 2")]
    fn breach_names_its_invariant_and_condition() {
        let acks = std::hint::black_box(1);
        invariant!("I-ACK", acks >= 2);
    }
}
