//! Injected bugs and other items that only Quorate's own tests need.

/// A rare path: a read runs its state machine from the start, although its replicas may agree. Seeded simulations take
/// it in every build.
pub const NO_SHORT_READ_PATH: &str = "no_short_read_path";

/// Defines each bug as a variant of `Bug`, and as the key that a test passes to `Buggify::breaking`.
macro_rules! bugs {
    ($($(#[doc = $doc:literal])+ $(#[cfg($condition:meta)])? $variant:ident = $key:ident,)+) => {
        /// An injected bug that exists only with the feature `unstable`.
        #[derive(Clone, Copy, Debug)]
        pub(crate) enum Bug {
            $($(#[doc = $doc])+ $(#[cfg($condition)])? $variant,)+
        }

        impl Bug {
            #[inline]
            pub(super) const fn key(self) -> &'static str {
                match self {
                    $($(#[cfg($condition)])? Self::$variant => stringify!($key),)+
                }
            }
        }

        $(
            $(#[doc = $doc])+
            $(#[cfg($condition)])?
            #[cfg(feature = "unstable")]
            pub const $key: &str = Bug::$variant.key();
        )+
    };
}

bugs! {
    // Automatic layout changes
    /// A member proposes a change without asking what the others see.
    DecideOnOwnView = DECIDE_ON_OWN_VIEW,
    /// A member gets partitions although a minority cannot reach it.
    GiveDespiteBrokenLink = GIVE_DESPITE_BROKEN_LINK,
    /// A joiner votes from its second layout on, so that an abort removes it.
    JoinersVote = JOINERS_VOTE,

    // Fleets
    /// A member stops without handing over its data.
    StopWithoutLeaving = STOP_WITHOUT_LEAVING,
    /// A removal that may lose writes leaves the stores open.
    RemoveDespiteRisk = REMOVE_DESPITE_RISK,
    /// A member without a majority serves weak store requests.
    NoFence = NO_FENCE,
    /// A removed member does not join again.
    NoRejoin = NO_REJOIN,
    /// A member that does not answer counts as gone.
    SilenceIsGone = SILENCE_IS_GONE,
    /// A member adopts a forced layout that removes it.
    AdoptForeignRemoval = ADOPT_FOREIGN_REMOVAL,
    /// A member ignores other histories.
    NoMeet = NO_MEET,
    /// A process joins another history without closing its stores.
    ForgetLoss = FORGET_LOSS,

    // Bucket changes
    /// A member acknowledges writes to a bucket after it has reported that bucket empty.
    IgnoreFence = IGNORE_FENCE,
    /// A member forgets its write fences when it restarts.
    ForgetFence = FORGET_FENCE,
    /// A settings change succeeds without checking that it has held its lease throughout.
    TrustSettingsLease = TRUST_SETTINGS_LEASE,
    /// A starting node serves before it has read the bucket settings.
    ServeWithoutSettings = SERVE_WITHOUT_SETTINGS,
    /// A settings change relies on its node's layout, which may be outdated.
    ChangeInStaleLayout = CHANGE_IN_STALE_LAYOUT,
    /// A purge discards the later writes of the members that it cannot reach.
    PurgeDespiteCut = PURGE_DESPITE_CUT,

    // Queries of secondary indexes
    /// A coordinator asks one replica of each partition, whatever the level.
    QueryAsksOneReplica = QUERY_ASKS_ONE_REPLICA,
    /// A replica answers before it has built the index.
    QueryUsesUnbuiltIndex = QUERY_USES_UNBUILT_INDEX,
    /// A coordinator leaves out the partitions that have too few replicas.
    QueryHidesGaps = QUERY_HIDES_GAPS,
    /// A replica also lists the partitions that it was not asked for.
    QueryListsUnaskedPartitions = QUERY_LISTS_UNASKED_PARTITIONS,
    /// A replica reports the position of its last row, instead of the last one scanned.
    QueryEndsAtLastMatch = QUERY_ENDS_AT_LAST_MATCH,
    /// A coordinator takes rows up to the end of the longest reply.
    QueryPassesShortReply = QUERY_PASSES_SHORT_REPLY,
    /// A coordinator accepts a row that some replies lack.
    QueryIgnoresSilence = QUERY_IGNORES_SILENCE,
    /// A coordinator returns a key that it has read without matching it again.
    QuerySkipsSecondMatch = QUERY_SKIPS_SECOND_MATCH,
    /// The cursor of a full page follows the last candidate, instead of the last one settled.
    QueryCursorSkipsRows = QUERY_CURSOR_SKIPS_ROWS,
    /// A coordinator drops a key whose term has changed since a replica listed it.
    QueryDropsMovedRows = QUERY_DROPS_MOVED_ROWS,
    /// A replica answers although it has deleted the entries of values that are live again.
    QueryIgnoresClockSetBack = QUERY_IGNORES_CLOCK_SET_BACK,

    // Blind writes
    /// A blind delete or overwrite replaces only the versions of its coordinator, and an update ignores a
    /// concurrent expiry.
    KeepUnseenVersions = KEEP_UNSEEN_VERSIONS,

    // Expiry
    /// A replica forgets an expired object of an `lww` bucket without comparing with the other owners.
    ExpireLwwAlone = EXPIRE_LWW_ALONE,
    /// A clock counts as right if it is the median of the reachable members' clocks.
    TrustReachableClocks = TRUST_REACHABLE_CLOCKS,
    /// The clock of a node that reaches no peer counts as right.
    TrustLoneClock = TRUST_LONE_CLOCK,

    // Retries
    /// A key applies a retry although it may have forgotten the first attempt.
    IgnoreRetryAge = IGNORE_RETRY_AGE,
    /// A coordinator applies a retry, or restarts an expired key, although it could not read the other replicas.
    WriteAfterFailedRead = WRITE_AFTER_FAILED_READ,

    // Degraded nodes

    /// Requests use a degraded node like any other.
    IgnoreDegradation = IGNORE_DEGRADATION,
    /// A write stays queued behind a stalled disk.
    NeverWithdraw = NEVER_WITHDRAW,
    /// A coordinator sends a write to another owner, although its own replica can still apply it.
    WithdrawWithoutClaim = WITHDRAW_WITHOUT_CLAIM,

    // Change feeds

    /// A node deletes old change log entries although a consumer could not reach them.
    TrimUnreadableLog = TRIM_UNREADABLE_LOG,
    /// The read of a key leaves out the members whose logs named it.
    PageIgnoresLogOwners = PAGE_IGNORES_LOG_OWNERS,
    /// A complete page has only whole transactions, even if one commits during it.
    PageIgnoresCommits = PAGE_IGNORES_COMMITS,
    /// A page with coverage reports a locked key with its old value.
    PagePassesLocks = PAGE_PASSES_LOCKS,
    /// The log of an unsynced member counts toward a complete page.
    PageCountsUnsyncedLog = PAGE_COUNTS_UNSYNCED_LOG,
    /// Every page after the initial scan is complete.
    PageIsAlwaysComplete = PAGE_IS_ALWAYS_COMPLETE,
    /// One log that was read to its head makes a page complete.
    PageNeedsOneLog = PAGE_NEEDS_ONE_LOG,
    /// A log counts toward a complete page although an uncommitted record hides later ones.
    PageIgnoresHiddenRecords = PAGE_IGNORES_HIDDEN_RECORDS,
    /// A feed with complete pages starts at the heads of the logs, after the writes that are in flight.
    PageSkipsWritesInFlight = PAGE_SKIPS_WRITES_IN_FLIGHT,

    // Linearizable buckets

    /// An owner that has marked an expired value for GC accepts a renewal that was sent long before.
    AcceptLateRenewal = ACCEPT_LATE_RENEWAL,

    // Transactions

    /// A linearizable read returns the value of a locked key.
    ReadPassesLock = READ_PASSES_LOCK,
    /// A transaction does not check the keys that it only read.
    SkipValidation = SKIP_VALIDATION,
    /// Validation accepts a key that another transaction has locked.
    ValidationIgnoresLock = VALIDATION_IGNORES_LOCK,
    /// A transaction keeps its results although a key changed before it was locked.
    NoRerunAfterLock = NO_RERUN_AFTER_LOCK,
    /// A node removes the lock of an undecided attempt without raising its slot's version.
    SettleWithoutRaise = SETTLE_WITHOUT_RAISE,
    /// A node removes the lock of a committed attempt without applying its write.
    SettleDropsWrite = SETTLE_DROPS_WRITE,
    /// A node reuses a slot without releasing the writes that it holds.
    ReuseUnreleasedSlot = REUSE_UNRELEASED_SLOT,
    /// A transaction runs again after a commit whose outcome is unknown.
    UnknownCommitMeansAborted = UNKNOWN_COMMIT_MEANS_ABORTED,
    /// A retry does not look for the receipt of its idempotency key.
    IgnoreReceipt = IGNORE_RECEIPT,
    /// Transactions continue while the members take their checkpoints.
    CommitDuringSnapshot = COMMIT_DURING_SNAPSHOT,

    // Collections

    /// A node uses a page although its stamp is not the one that the root names.
    AcceptAnyPage = ACCEPT_ANY_PAGE,
    /// A sweeper deletes a tree because an outdated head named another key.
    SweepWithoutCheck = SWEEP_WITHOUT_CHECK,

    // Range reads

    /// A range within a group takes a key from one reply although the others differ.
    RangeTrustsOneReply = RANGE_TRUSTS_ONE_REPLY,

    // Caches

    /// An owner copies an entry from another that has yet to learn of a lost invalidation.
    CacheCopiesAfterGap = CACHE_COPIES_AFTER_GAP,

    // Blocking commands, and publish and subscribe

    /// A waiter forgets the changes that were reported while it read the key.
    #[cfg(feature = "redis")]
    WaiterIgnoresChangeDuringProbe = WAITER_IGNORES_CHANGE_DURING_PROBE,
    /// A waiter whose turn begins reads the key only after the next change.
    #[cfg(feature = "redis")]
    WaiterSkipsFirstProbe = WAITER_SKIPS_FIRST_PROBE,
    /// A waiter whose read has failed reads again only after the next change.
    #[cfg(feature = "redis")]
    WaiterSleepsAfterFailure = WAITER_SLEEPS_AFTER_FAILURE,
    /// A node does not report that it has given up on messages for another.
    PublisherHidesLoss = PUBLISHER_HIDES_LOSS,
    /// A node acknowledges a message before the other nodes have it.
    PublisherDoesNotWait = PUBLISHER_DOES_NOT_WAIT,
    /// A node delivers a batch that is late or repeated.
    SubscriberGetsOldBatch = SUBSCRIBER_GETS_OLD_BATCH,
    /// A node keeps its subscribers although a member may have ended with messages for them.
    SubscriberOutlivesPublisher = SUBSCRIBER_OUTLIVES_PUBLISHER,
}

#[cfg(test)]
mod tests {
    use super::Bug;
    use crate::platform::env::Buggify;

    #[test]
    fn key_enables_only_its_own_bug_and_only_with_the_feature() {
        let buggify = Buggify::default().breaking(Some(Bug::SkipValidation.key()));
        assert_eq!(buggify.injects(Bug::SkipValidation), cfg!(feature = "unstable"));
        assert!(!buggify.injects(Bug::IgnoreReceipt));
        assert!(!Buggify::default().injects(Bug::SkipValidation));
    }
}
