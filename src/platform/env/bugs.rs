//! Bugs that a simulation can inject to show that its checkers detect them.
//!
//! A test passes one to [`Buggify::breaking`](super::Buggify::breaking), and the affected code asks `Buggify::injects`. Add
//! one only if neither a model nor a wrapper of the storage or transport can remove the rule.

/// The absence of one rule. It has an effect only in tests, and with the feature `unstable`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Bug {
    // Layout changes
    /// A write needs a quorum only in the oldest live layout.
    WriteIgnoresNewestLayout,
    /// A write needs a quorum only in the newest layout.
    WriteIgnoresOlderLayouts,
    /// Every layout's quorum uses the oldest layout's replication factor.
    QuorumUsesOldestN,
    /// Writes leave out new owners that are still receiving data.
    WriteSkipsUnsyncedOwners,
    /// A former owner's acknowledgement counts for its successor.
    FormerOwnerAckCounts,
    /// A transfer reads from a source that has not acknowledged the new layout.
    TransferBeforeLayoutAck,
    /// A new owner reports itself synced before its transfers finish.
    ClaimSyncedBeforeTransfer,
    /// A rolled-back Paxos acceptor votes without recovering its promises.
    SkipAcceptorRecovery,
    /// A member proposes a change without asking what the others see.
    DecideOnOwnView,
    /// A member gets partitions although a minority cannot reach it.
    GiveDespiteBrokenLink,
    /// A joiner votes from its second layout on, so that an abort removes it.
    JoinersVote,

    // Counters, sets and maps
    /// A coordinator removes entries without first fetching those that the context covers.
    RemoveSkipsFloor,
    /// A fallback removes entries from its hint for one owner, without merging its hints for the others.
    FallbackRemovesFromOneHint,
    /// A coordinator drops the values that have expired in its copy, without asking the other owners.
    UpdateTrustsLocalExpiry,
    /// Any owner coordinates a touch, or a write that keeps the expiry.
    TouchSkipsFirstOwner,

    // Linearizable buckets
    /// An acceptor votes for a sibling that does not rank highest.
    VoteIgnoresRank,
    /// An owner votes although its partition is unsynced.
    UnsyncedOwnerVotes,
    /// A proposer builds on its own copy instead of the highest proposal among its voters.
    PrepareIgnoresReplies,
    /// A preempted proposer executes its batch again without searching the history.
    RetryIgnoresHistory,
    /// A proposal that missed its majority is reported as not applied.
    DefeatMeansNotApplied,
    /// A proposer acknowledges a new layout while it does not know whether its proposal was chosen.
    LayoutChangesBetweenRounds,
    /// A proposer lets a change that it had already acknowledged take its key.
    ChangeCompletesBetweenRounds,
    /// A read returns the highest proposal without confirming that it is chosen.
    ReadSkipsVotes,
    /// A read treats an expired value as absent without committing a delete.
    ReadHidesExpired,
    /// Versions are plain counters, which start again after GC or a purge.
    VersionOmitsEpoch,
    /// An owner that has marked an expired value for GC accepts a renewal that was sent long before.
    AcceptLateRenewal,

    // Change feeds
    /// A consumer starts at the end of a new member's log.
    FeedSkipsNewLog,
    /// A feed reports the state of one replica instead of a quorum read.
    FeedReadsOneReplica,
    /// A feed consumes a new owner's entries while reads can still use only the departing owners.
    FeedReadsNewOwnerEarly,
    /// A consumer that starts during a layout change skips the entries that a new owner already has.
    FeedScanSkipsDeferred,
    /// A consumer starts while a bucket is dropping a majority of its replicas.
    FeedStartsDuringShrink,
    /// The initial scan omits a key whose tombstone is on only one replica.
    FeedScanTrustsTombstone,
    /// A new owner of a bucket counts as a witness of the GC rounds that it sealed for other buckets.
    FeedTrustsOtherBucketsGc,
    /// A log shows a record before an earlier one has been committed.
    FeedPassesUncommitted,
    /// A store that was rolled back past a GC round does not record that in its logs.
    FeedHidesRollback,
    /// A cursor continues after entries that retention has deleted.
    FeedSkipsTrimmedEntries,
    /// A store does not check that its log still has the entry at a cursor's position.
    FeedTrustsRewoundLog,
    /// A cursor stays valid although the logs that had its unread entries are gone.
    FeedIgnoresLostLogs,
    /// A cursor stays valid after a purge, accepted data loss or a period without logging.
    FeedOutlivesItsData,
    /// A node deletes old change log entries although a consumer could not reach them.
    TrimUnreadableLog,
    /// The read of a key leaves out the members whose logs named it.
    PageIgnoresLogOwners,
    /// A complete page has only whole transactions, even if one commits during it.
    PageIgnoresCommits,
    /// A page with coverage reports a locked key with its old value.
    PagePassesLocks,
    /// The log of an unsynced member counts toward a complete page.
    PageCountsUnsyncedLog,
    /// Every page after the initial scan is complete.
    PageIsAlwaysComplete,
    /// One log that was read to its head makes a page complete.
    PageNeedsOneLog,
    /// A log counts toward a complete page although an uncommitted record hides later ones.
    PageIgnoresHiddenRecords,
    /// A feed with complete pages starts at the heads of the logs, after the writes that are in flight.
    PageSkipsWritesInFlight,

    // Sessions and key listing
    /// A read older than its session token does not query the remaining owners.
    SessionReadSkipsOwners,
    /// A node that is not a synced owner prunes a session token.
    NonOwnerPrunesSessionToken,
    /// A key listing does not report unavailable partitions.
    ListHidesGaps,
    /// A range within a group takes a key from one reply although the others differ.
    RangeTrustsOneReply,

    // Hinted handoff and sloppy quorums
    /// One fallback's acknowledgement counts for two owners.
    FallbackCountsTwice,
    /// Hints are never replayed.
    SkipHintReplay,
    /// Hints for a former owner are not redirected to the current owners.
    KeepHintsForFormerOwner,
    /// A hint that both stores an object and refers to the local copy sends only the former.
    ReplayOmitsLocalObject,
    /// A quorum-counted hint is deleted before its target has flushed the write.
    ReplaySkipsFlush,
    /// Hints are redirected to permanently removed stores.
    HintRemovedStores,
    /// A fallback with a full hint store acknowledges a write that it dropped.
    AckDroppedHint,
    /// An acknowledgement deletes a hint that changed after it was sent.
    AckDeletesNewerHint,
    /// A node leaves before delivering its quorum-counted hints.
    LeaveWithPendingHints,
    /// A node deletes handed-off data while a snapshot is in progress.
    DeleteDuringSnapshot,

    // Regions and caches
    /// A coordinator sends the record to every replica in other regions.
    SkipRelays,
    /// A replica that cannot get the record from its relay is not sent it directly.
    SkipRelayFallback,
    /// A load from a backing bucket ignores the writes that invalidated the key.
    LoadIgnoresAwaitedWrites,
    /// A replica of a backing bucket does not announce its commits.
    ReplicaSkipsAnnouncement,
    /// A write through a cache supersedes only what its coordinator stores.
    WriteThroughSkipsRead,
    /// A node keeps trusting its cache entries when it loses contact with a peer.
    CacheIgnoresLostContact,
    /// A node keeps trusting its cache entries when it regains contact with a peer.
    CacheIgnoresRegainedContact,
    /// A node keeps trusting its cache entries when a peer restarts.
    CacheIgnoresRestart,
    /// A node keeps trusting its cache entries when the layout changes.
    CacheIgnoresLayoutChange,
    /// A node keeps trusting its cache entries when a peer reports missed invalidations.
    CacheIgnoresMissedCount,
    /// Only a write's coordinator knows which cache owners missed it.
    CacheMissStaysWithWriter,
    /// A missed cache write is known only from the entries that it left.
    CacheForgetsMissedWrites,
    /// Cache versions follow only the node's own clock.
    CacheClockIgnoresPeers,
    /// A cache write's version need not exceed those of the owners.
    CacheWriteIgnoresVersions,
    /// A cache write is acknowledged before the region's owners have it.
    CacheWriteSkipsWait,
    /// A cache write succeeds with fewer confirmations than its level requires.
    CacheIgnoresWriteLevel,
    /// A retried cache write is applied again.
    CacheAppliesRetry,
    /// A cache owner replaces its entry with an older version.
    CacheAcceptsOlderVersion,
    /// A cache owner without an entry does not query the other owners.
    CacheMissSkipsOwners,
    /// A node accepts an entry from a cache owner that is cut off from another live owner.
    CacheTrustsIsolatedOwner,
    /// A cache entry counts as revalidated although a reachable node did not reply.
    CacheTrustsIncompleteProbe,
    /// A load that replaces a value leaves the other owners' copies in place.
    CacheLoadKeepsCopies,
    /// An owner copies an entry from another that has yet to learn of a lost invalidation.
    CacheCopiesAfterGap,

    // Key waits and near cache invalidation
    /// A log of changed keys accepts a position in another log.
    WatchIgnoresLogId,
    /// A log of changed keys continues after keys that it has dropped.
    WatchHidesGap,
    /// A new log is read while commits that it will not get are in flight.
    WatchSkipsPreparedCommits,
    /// A layout change or purge causes no reset.
    WatchIgnoresLayout,
    /// A cache owner causes no reset when its entries become suspect.
    WatchIgnoresSuspectCache,
    /// A cache owner does not report its changes.
    WatchSkipsCacheChanges,
    /// A subscription keeps polling the members that it started with.
    WatchIgnoresNewMember,
    /// A member that stops responding causes no reset.
    WatchIgnoresLostMember,
    /// A subscription does not pass on a member's reset.
    WatchIgnoresMemberReset,
    /// A waiting read forgets the changes that were reported while it read.
    WaitIgnoresChangeDuringRead,
    /// A waiting read does not poll although a member reports no changes.
    WaitTrustsSilentMember,
    /// A waiting read does not read again when a value expires.
    WaitIgnoresExpiry,
    /// A near cache keeps its entries after a reset.
    NearCacheIgnoresReset,
    /// A near cache keeps the result of a read during which its key was invalidated.
    NearCacheKeepsRacingRead,

    // Recovery from damage and rollback
    /// Recovery does not wait for the node's own in-flight quorums.
    RecoverySkipsLocalBarrier,
    /// Recovery does not wait for other nodes' in-flight quorums.
    RecoverySkipsPeerBarrier,
    /// A scrub ignores unreadable records.
    ScrubIgnoresDamage,
    /// A replica keeps its actor ID after quarantining keys.
    QuarantineKeepsActor,
    /// A replica ignores evidence that its data directory was rolled back.
    IgnoreRollbackProof,
    /// A rolled-back node acts as a fallback before recovering its GC state.
    RolledBackNodeActsAsFallback,
    /// A replica that missed a GC round adopts newer GC state and keeps its old data.
    StaleReplicaAdoptsGcState,
    /// Data merged before a partition reset still counts as recovered.
    ResetKeepsRecoveryProgress,
    /// A replica accepts objects from sealed epochs during a partition reset.
    ResetAcceptsSealedEpochs,

    // Readiness and shutdown
    /// A node is ready before the members that it reaches consider it up.
    ReadyBeforeCounted,
    /// A node does not wait for a member that is briefly unreachable.
    ReadyWithoutContactGrace,
    /// A node is ready while its partitions await a resync.
    ReadyWhileUnsynced,
    /// A new node is ready before the layout that admits it is complete.
    ReadyWhileRebuilding,
    /// A new node is ready before it can vote on layouts.
    ReadyBeforeVoting,
    /// A node stops while its peers still forward writes to it.
    StopWithoutNotice,

    // Tombstone GC
    /// An epoch is sealed while its hints are undelivered.
    SealWithoutHintDrain,
    /// A new owner does not adopt the partition's GC state.
    NewOwnerSkipsGcState,
    /// Dropping a key does not raise the GC watermark.
    DropKeepsWatermark,
    /// A replica seals a round without checking that it still stores the listed tombstones.
    SealWithoutVerifying,
    /// A replica acknowledges a GC step without flushing it.
    GcStepSkipsFlush,
    /// A replica agrees to prune a version vector entry that it has not superseded.
    PruneUncoveredEntry,
    /// A replica accepts an object that was read in a sealed epoch.
    AcceptSealedEpoch,

    // Fleets
    /// A member stops without handing over its data.
    StopWithoutLeaving,
    /// A removal that may lose writes leaves the stores open.
    RemoveDespiteRisk,
    /// A member without a majority serves weak store requests.
    NoFence,
    /// A removed member does not join again.
    NoRejoin,
    /// A member that does not answer counts as gone.
    SilenceIsGone,
    /// A member adopts a forced layout that removes it.
    AdoptForeignRemoval,
    /// A member ignores other histories.
    NoMeet,
    /// A process joins another history without closing its stores.
    ForgetLoss,

    // Bucket changes
    /// A member acknowledges writes to a bucket after it has reported that bucket empty.
    IgnoreFence,
    /// A member forgets its write fences when it restarts.
    ForgetFence,
    /// A settings change succeeds without checking that it has held its lease throughout.
    TrustSettingsLease,
    /// A starting node serves before it has read the bucket settings.
    ServeWithoutSettings,
    /// A settings change relies on its node's layout, which may be outdated.
    ChangeInStaleLayout,
    /// A purge discards the later writes of the members that it cannot reach.
    PurgeDespiteCut,

    // Queries of secondary indexes
    /// A coordinator asks one replica of each partition, whatever the level.
    QueryAsksOneReplica,
    /// A replica answers before it has built the index.
    QueryUsesUnbuiltIndex,
    /// A coordinator leaves out the partitions that have too few replicas.
    QueryHidesGaps,
    /// A replica also lists the partitions that it was not asked for.
    QueryListsUnaskedPartitions,
    /// A replica reports the position of its last row, instead of the last one scanned.
    QueryEndsAtLastMatch,
    /// A coordinator takes rows up to the end of the longest reply.
    QueryPassesShortReply,
    /// A coordinator accepts a row that some replies lack.
    QueryIgnoresSilence,
    /// A coordinator returns a key that it has read without matching it again.
    QuerySkipsSecondMatch,
    /// The cursor of a full page follows the last candidate, instead of the last one settled.
    QueryCursorSkipsRows,
    /// A coordinator drops a key whose term has changed since a replica listed it.
    QueryDropsMovedRows,
    /// A replica answers although it has deleted the entries of values that are live again.
    QueryIgnoresClockSetBack,

    // Blind writes
    /// A blind delete or overwrite replaces only the versions of its coordinator, and an update ignores a
    /// concurrent expiry.
    KeepUnseenVersions,

    // Expiry
    /// A replica forgets an expired object of an `lww` bucket without comparing with the other owners.
    ExpireLwwAlone,
    /// A clock counts as right if it is the median of the reachable members' clocks.
    TrustReachableClocks,
    /// The clock of a node that reaches no peer counts as right.
    TrustLoneClock,

    // Retries
    /// A key applies a retry although it may have forgotten the first attempt.
    IgnoreRetryAge,
    /// A coordinator applies a retry, or restarts an expired key, although it could not read the other replicas.
    WriteAfterFailedRead,

    // Degraded nodes
    /// Requests use a degraded node like any other.
    IgnoreDegradation,
    /// A write stays queued behind a stalled disk.
    NeverWithdraw,
    /// A coordinator sends a write to another owner, although its own replica can still apply it.
    WithdrawWithoutClaim,

    // Transactions
    /// A linearizable read returns the value of a locked key.
    ReadPassesLock,
    /// A transaction does not check the keys that it only read.
    SkipValidation,
    /// Validation accepts a key that another transaction has locked.
    ValidationIgnoresLock,
    /// A transaction keeps its results although a key changed before it was locked.
    NoRerunAfterLock,
    /// A node removes the lock of an undecided attempt without raising its slot's version.
    SettleWithoutRaise,
    /// A node removes the lock of a committed attempt without applying its write.
    SettleDropsWrite,
    /// A node reuses a slot without releasing the writes that it holds.
    ReuseUnreleasedSlot,
    /// A transaction runs again after a commit whose outcome is unknown.
    UnknownCommitMeansAborted,
    /// A retry does not look for the receipt of its idempotency key.
    IgnoreReceipt,
    /// Transactions continue while the members take their checkpoints.
    CommitDuringSnapshot,

    // Collections
    /// A node uses a page although its stamp is not the one that the root names.
    AcceptAnyPage,
    /// A sweeper deletes a tree because an outdated head named another key.
    SweepWithoutCheck,

    // Blocking commands, and publish and subscribe
    /// A waiter forgets the changes that were reported while it read the key.
    WaiterIgnoresChangeDuringProbe,
    /// A waiter whose turn begins reads the key only after the next change.
    WaiterSkipsFirstProbe,
    /// A waiter whose read has failed reads again only after the next change.
    WaiterSleepsAfterFailure,
    /// A node does not report that it has given up on messages for another.
    PublisherHidesLoss,
    /// A node acknowledges a message before the other nodes have it.
    PublisherDoesNotWait,
    /// A node delivers a batch that is late or repeated.
    SubscriberGetsOldBatch,
    /// A node keeps its subscribers although a member may have ended with messages for them.
    SubscriberOutlivesPublisher,
}
