//! Legal but rare code paths that a simulation can force through [`Buggify::at`](super::Buggify::at).

/// The coordinator's commit is delayed, so replicas learn a dot that it may still lose.
pub(crate) const DELAY_LOCAL_COMMIT: &str = "commit lags behind the mint";
/// A storage thread takes one operation at a time.
pub(crate) const SINGLE_OPERATION_BATCH: &str = "a batch of one";
/// A write is rejected before it gets a dot, or a replica's reply does not count towards the quorum.
pub(crate) const STORAGE_QUEUE_FULL: &str = "a storage queue is full";
/// A read misses the cache and is queued.
pub(crate) const RECORD_CACHE_MISS: &str = "a record is not in memory";
/// An owner forwards a request that it could coordinate itself.
pub(crate) const OWNER_FORWARDS: &str = "an owner hands over";
/// A replica answers a digest read with its object although the digests match.
pub(crate) const IGNORE_MATCHING_DIGEST: &str = "sent whole though it is the same";
/// An ack arrives long after the coordinator has responded or timed out.
pub(crate) const LATE_ACK: &str = "acknowledged late";
/// A write goes to only W owners at first.
pub(crate) const STAGGER_REPLICA_WRITES: &str = "only W owners are written to at once";
/// The budget for hedged reads is exhausted. Decided once, at the start of a process.
pub(crate) const NO_HEDGE_BUDGET: &str = "hedges run out";
/// An operation in a linearizable bucket goes to a random owner instead of the first.
pub const RIVAL_PROPOSER: &str = "a rival proposes";
/// A read runs its state machine from the start, although its replicas may agree. Seeded simulations take it in every build.
pub const NO_SHORT_READ_PATH: &str = "no_short_read_path";
