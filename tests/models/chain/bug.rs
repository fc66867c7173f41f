//! Injected bugs that the layout change model must detect.

/// A deliberate violation of one layout change rule.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Bug {
    /// W is counted in only one live layout.
    IgnoresLiveLayout,
    /// Owners that have not synced yet are excluded from the write quorum.
    ForgetsPendingOwner,
    /// An ack from an owner in any live layout counts in all of them.
    CountsExOwner,
    /// Every layout is counted with the oldest one's n.
    WrongN,
    /// An acknowledgement counts in layouts that were not live, or not named, when it was given.
    CountsLaterLayout,
    /// A source is read before it has acked.
    StreamsBeforeAck,
    /// A node acks while its writes are in flight on older layouts.
    AcksBeforeDrain,
    /// A new owner merges from only one source, although an owner was removed or several depart.
    OneSource,
    /// A new owner merges from a continuing owner instead of the departer.
    CopiesFromBystander,
    /// A finished transfer still counts after a successor has changed the partition's replicas.
    KeepsOutdatedTransfer,
    /// Reads switch once the gainers are synced, without the confirmation of a majority.
    ReadsUnconfirmed,
    /// A voter confirms a layout that it has declined.
    ConfirmsAfterDeclining,
    /// A voter confirms a layout before its gainers are synced, so that its abort may not be fenced.
    ConfirmsEarly,
    /// A layout counts as fenced once one voter has declined it.
    FencedByMinority,
    /// No layout counts as fenced.
    NeverFenced,
    /// Layouts are dropped without the `sync_ack` of the sources that stay owners.
    DropsWithoutSources,
    /// A change waits for its bystanders.
    WaitsForBystanders,
    /// The data loss check of a skip trusts the pledge of a bystander.
    TrustsBystanderPledge,
    /// A continuing owner skips the merge although the replica count has decreased.
    KeepsThoughFewer,
    /// Being synced to a layout implies being synced to all earlier ones, including an aborted one.
    SyncedIsMaximum,
    /// A tracker is advertised before it is flushed.
    AdvertisesBeforeFlush,
    /// A replica serves reads in layouts older than its sync_ack.
    ServesOlderReads,
    /// Layouts are dropped once all are synced, without waiting for their sync_ack.
    DropsEarly,
    /// A request whose sender does not know the newest layout is served.
    ServesOutdatedSender,
    /// A node that gains a partition clears it, although it already owns it in another live layout.
    DeletesThoughOwner,
    /// A former owner deletes its data while its layout is still live.
    DeletesWhileLive,
    /// A wiped node keeps its store ID.
    WipedVotes,
    /// Skipping dead nodes is validated only against the owners in the last complete layout.
    SkipsByOldOwners,
    /// Acceptors keep advancing their sync_ack after accepting a layout that skips nodes.
    BreaksPledge,
    /// A read returns a value without writing it back.
    NoWriteBack,
    /// A node sync_acks one layout after the other, an aborted one included.
    SyncAcksInOrder,
}
