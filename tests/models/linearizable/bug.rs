//! The rules that a model can remove.

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Bug {
    None,

    /// An acceptor votes for a sibling that is outranked.
    VoteIgnoresRank,
    /// A proposal ranks by its own timestamp, which can exceed the next ballot.
    ProposalRanksByTimestamp,
    /// The proposer adopts its local proposal instead of the highest among the voters.
    PrepareIgnoresReplies,
    /// The storage step adds a proposal although its basis no longer ranks highest.
    AcceptSkipsRecheck,
    /// The first owner proposes for a new key under an implicit first ballot.
    NewKeySkipsPrepare,
    /// A node keeps its ballot across a crash.
    NewActorResumesBallot,
    /// An acceptor's vote leaves before the promise is durable.
    CrashLosesPromise,
    /// A batch that changes nothing returns without a proposal.
    RejectionSkipsVotes,
    /// A read returns the highest proposal although the replies differed.
    ReadSkipsVotes,
    /// A read returns the proposal below a promise if the replies are equal.
    ReadIgnoresPromise,

    /// A retry executes the batch without looking for its earlier attempts.
    RetryIgnoresHistory,
    /// A retry takes any attempt of its node for one of this batch.
    HistoryOmitsAttemptId,
    /// A retry executes the batch although its attempt may have been evicted.
    RetryIgnoresEviction,
    /// A retry executes the batch although the GC epoch has risen.
    RetryIgnoresEpoch,
    /// A batch whose proposal missed its majority is reported as not applied.
    DefeatMeansNotApplied,
    /// A proposal does not inherit the results of requests with an idempotency key.
    ForgetsIdempotencyKeys,

    /// An owner that has lost its data votes before it has recovered.
    UnsyncedOwnerVotes,
    /// Recovery does not wait for the rounds in flight.
    RecoverySkipsRounds,
    /// Recovery does not wait for the reads in flight.
    RecoverySkipsReads,

    /// A round during a layout change needs no majority in the old layout.
    IgnoresOldLayout,
    /// A round during a layout change needs no majority in the new layout.
    IgnoresNewLayout,
    /// A round keeps its votes when the old layout is dropped.
    VotesOutlastLayouts,
    /// An acceptor votes for a sender that does not know its newest layout.
    VotesForOutdatedSender,
    /// Equal replies count as votes although two layouts are live.
    ReadCountsOneLayout,
    /// An owner serves reads in a layout that writes already bypass.
    ReadsSupersededLayout,

    /// GC collects an object that holds a promise, and so a proposal that may not be chosen.
    CollectsPromises,
    /// The storage step adds a proposal although the GC epoch has risen since its execution.
    AcceptIgnoresEpoch,
    /// A sealed owner accepts messages from an earlier epoch.
    SealAcceptsLateMessages,
    /// A new ballot may be lower than a collected one.
    DropKeepsWatermark,
    /// Versions consist of the counter alone.
    VersionOmitsEpoch,
    /// A proposer uses the GC epoch of a newer layout than its round.
    UsesEpochOfNewerLayout,

    /// A read reports an expired value as absent, without committing a delete.
    ReadHidesExpired,
    /// A proposer treats an expired value as absent, but leaves it in the proposal.
    ProposalKeepsExpired,
}
