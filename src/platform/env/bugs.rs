//! Bugs that a simulation can inject to show that its checkers detect them.
//!
//! A test passes one constant to [`Buggify::breaking`](super::Buggify::breaking), and the affected code asks
//! `Buggify::breaks`. Production nodes enable none. Add new bugs to `env::unstable`.

// Quorums during layout changes

/// A write needs a quorum only in the oldest live layout.
pub const WRITE_IGNORES_NEWEST_LAYOUT: &str = "a write counts in the newest layout";
/// A write needs a quorum only in the newest layout.
pub const WRITE_IGNORES_OLDER_LAYOUTS: &str = "a write counts in the older layouts";
/// Every layout's quorum uses the oldest layout's replication factor.
pub const QUORUM_USES_OLDEST_N: &str = "a layout counts with its own n";
/// Writes leave out new owners that are still receiving data.
pub const WRITE_SKIPS_UNSYNCED_OWNERS: &str = "an owner counts before it is synced";
/// A former owner's acknowledgement counts for its successor.
pub const FORMER_OWNER_ACK_COUNTS: &str = "who owns no more counts no more";
/// A transfer reads from a source that has not acknowledged the new layout.
pub const TRANSFER_BEFORE_LAYOUT_ACK: &str = "a source is read once it has acked";
/// A new owner reports itself synced before its transfers finish.
pub const CLAIM_SYNCED_BEFORE_TRANSFER: &str = "a store votes once it holds what it is given";
/// A rolled-back Paxos acceptor votes without recovering its promises.
pub const SKIP_ACCEPTOR_RECOVERY: &str = "who has forgotten asks everybody before it speaks";

// Counters, sets and maps

/// A coordinator removes entries without first fetching those that the context covers.
pub const REMOVE_SKIPS_FLOOR: &str = "remove skips floor";
/// A fallback removes entries from its hint for one owner, without merging its hints for the others.
pub const FALLBACK_REMOVES_FROM_ONE_HINT: &str = "fallback removes from one hint";
/// A coordinator drops the values that have expired in its copy, without asking the other owners.
pub const UPDATE_TRUSTS_LOCAL_EXPIRY: &str = "update trusts local expiry";
/// Any owner coordinates a touch, or a write that keeps the expiry.
pub const TOUCH_SKIPS_FIRST_OWNER: &str = "touch skips first owner";

// Linearizable buckets

/// An acceptor votes for a sibling that does not rank highest.
pub const VOTE_IGNORES_RANK: &str = "vote ignores rank";
/// An owner votes although its partition is unsynced.
pub const UNSYNCED_OWNER_VOTES: &str = "unsynced owner votes";
/// A proposer builds on its own copy instead of the highest proposal among its voters.
pub const PREPARE_IGNORES_REPLIES: &str = "prepare ignores replies";
/// A preempted proposer executes its batch again without searching the history.
pub const RETRY_IGNORES_HISTORY: &str = "retry ignores history";
/// A proposal that missed its majority is reported as not applied.
pub const DEFEAT_MEANS_NOT_APPLIED: &str = "defeat means not applied";
/// A read returns the highest proposal without confirming that it is chosen.
pub const READ_SKIPS_VOTES: &str = "read skips votes";
/// A read treats an expired value as absent without committing a delete.
pub const READ_HIDES_EXPIRED: &str = "read hides expired";
/// Versions are plain counters, which start again after GC or a purge.
pub const VERSION_OMITS_EPOCH: &str = "version omits epoch";

// Change feeds

/// A consumer starts at the end of a new member's log.
pub const FEED_SKIPS_NEW_LOG: &str = "feed skips new log";
/// A feed reports the state of one replica instead of a quorum read.
pub const FEED_READS_ONE_REPLICA: &str = "feed reads one replica";
/// A feed consumes a new owner's entries while reads can still use only the departing owners.
pub const FEED_READS_NEW_OWNER_EARLY: &str = "feed reads new owner early";
/// A consumer that starts during a layout change skips the entries that a new owner already has.
pub const FEED_SCAN_SKIPS_DEFERRED: &str = "feed scan skips deferred";
/// A consumer starts while a bucket is dropping a majority of its replicas.
pub const FEED_STARTS_DURING_SHRINK: &str = "feed starts during shrink";
/// The initial scan omits a key whose tombstone is on only one replica.
pub const FEED_SCAN_TRUSTS_TOMBSTONE: &str = "feed scan trusts tombstone";
/// A new owner of a bucket counts as a witness of the GC rounds that it sealed for other buckets.
pub const FEED_TRUSTS_OTHER_BUCKETS_GC: &str = "feed trusts other buckets' gc";
/// A log shows a record before an earlier one has been committed.
pub const FEED_PASSES_UNCOMMITTED: &str = "feed passes uncommitted";
/// A store that was rolled back past a GC round does not record that in its logs.
pub const FEED_HIDES_ROLLBACK: &str = "feed hides rollback";
/// A cursor continues after entries that retention has deleted.
pub const FEED_SKIPS_TRIMMED_ENTRIES: &str = "feed skips trimmed entries";
/// A store does not check that its log still has the entry at a cursor's position.
pub const FEED_TRUSTS_REWOUND_LOG: &str = "feed trusts rewound log";
/// A cursor stays valid although the logs that had its unread entries are gone.
pub const FEED_IGNORES_LOST_LOGS: &str = "feed ignores lost logs";
/// A cursor stays valid after a purge, accepted data loss or a period without logging.
pub const FEED_OUTLIVES_ITS_DATA: &str = "feed outlives its data";

// Sessions and key listing

/// A read older than its session token does not query the remaining owners.
pub const SESSION_READ_SKIPS_OWNERS: &str = "an unmet floor is looked for at every owner";
/// A node that is not a synced owner prunes a session token.
pub const NON_OWNER_PRUNES_SESSION_TOKEN: &str = "only owners take out of a floor";
/// A key listing does not report unavailable partitions.
pub const LIST_HIDES_GAPS: &str = "a gap is told";

// Hinted handoff and sloppy quorums

/// One fallback's acknowledgement counts for two owners.
pub const FALLBACK_COUNTS_TWICE: &str = "a fallback counts for one owner";
/// Hints are never replayed.
pub const SKIP_HINT_REPLAY: &str = "hints are replayed";
/// Hints for a former owner are not redirected to the current owners.
pub const KEEP_HINTS_FOR_FORMER_OWNER: &str = "what an owner owns no more is not kept for it";
/// Data of a partition that is no longer owned is sent under the current GC epoch.
pub(crate) const REPLAY_UNOWNED_DATA_AT_CURRENT_EPOCH: &str = "what is left over is sent as what it remembers";
/// A hint that both stores an object and refers to the local copy sends only the former.
pub const REPLAY_OMITS_LOCAL_OBJECT: &str = "what was noted beside what is kept is sent";
/// A quorum-counted hint is deleted before its target has flushed the write.
pub const REPLAY_SKIPS_FLUSH: &str = "what is owed is flushed before it is let go";
/// Hints are redirected to permanently removed stores.
pub const HINT_REMOVED_STORES: &str = "who has ended is left no hints";
/// A fallback with a full hint store acknowledges a write that it dropped.
pub const ACK_DROPPED_HINT: &str = "what is owed is refused at the limit";
/// An unreadable hint is treated as absent.
pub(crate) const OVERWRITE_UNREADABLE_HINT: &str = "a hint that cannot be read stays";
/// An acknowledgement deletes a hint that changed after it was sent.
pub const ACK_DELETES_NEWER_HINT: &str = "an acknowledgement ends only the revision it answers";
/// A node leaves before delivering its quorum-counted hints.
pub const LEAVE_WITH_PENDING_HINTS: &str = "who leaves hands over what it owes";
/// A node deletes handed-off data while a snapshot is in progress.
pub const DELETE_DURING_SNAPSHOT: &str = "nothing is taken back while a snapshot is made";

// Regions and caches

/// A coordinator sends the record to every replica in other regions.
pub const SKIP_RELAYS: &str = "skip relays";
/// A replica that cannot get the record from its relay is not sent it directly.
pub const SKIP_RELAY_FALLBACK: &str = "skip the relay fallback";
/// A load from a backing bucket ignores the writes that invalidated the key.
pub const LOAD_IGNORES_AWAITED_WRITES: &str = "load ignores awaited writes";
/// A replica of a backing bucket does not announce its commits.
pub const REPLICA_SKIPS_ANNOUNCEMENT: &str = "replica skips announcement";
/// A write through a cache supersedes only what its coordinator stores.
pub const WRITE_THROUGH_SKIPS_READ: &str = "write-through skips read";
/// A node keeps trusting its cache entries when it loses contact with a peer.
pub const CACHE_IGNORES_LOST_CONTACT: &str = "cache ignores lost contact";
/// A node keeps trusting its cache entries when it regains contact with a peer.
pub const CACHE_IGNORES_REGAINED_CONTACT: &str = "cache ignores regained contact";
/// A node keeps trusting its cache entries when a peer restarts.
pub const CACHE_IGNORES_RESTART: &str = "cache ignores restart";
/// A node keeps trusting its cache entries when the layout changes.
pub const CACHE_IGNORES_LAYOUT_CHANGE: &str = "cache ignores layout change";
/// A node keeps trusting its cache entries when a peer reports missed invalidations.
pub const CACHE_IGNORES_MISSED_COUNT: &str = "cache ignores missed count";
/// Only a write's coordinator knows which cache owners missed it.
pub const CACHE_MISS_STAYS_WITH_WRITER: &str = "cache miss stays with writer";
/// A missed cache write is known only from the entries that it left.
pub const CACHE_FORGETS_MISSED_WRITES: &str = "cache forgets missed writes";
/// Cache versions follow only the node's own clock.
pub const CACHE_CLOCK_IGNORES_PEERS: &str = "cache clock ignores peers";
/// A cache write's version need not exceed those of the owners.
pub const CACHE_WRITE_IGNORES_VERSIONS: &str = "cache write ignores versions";
/// A cache write is acknowledged before the region's owners have it.
pub const CACHE_WRITE_SKIPS_WAIT: &str = "cache write skips wait";
/// A cache write succeeds with fewer confirmations than its level requires.
pub const CACHE_IGNORES_WRITE_LEVEL: &str = "cache ignores write level";
/// A retried cache write is applied again.
pub const CACHE_APPLIES_RETRY: &str = "cache applies retry";
/// A cache owner replaces its entry with an older version.
pub const CACHE_ACCEPTS_OLDER_VERSION: &str = "cache accepts older version";
/// A cache owner without an entry does not query the other owners.
pub const CACHE_MISS_SKIPS_OWNERS: &str = "cache miss skips owners";
/// A node accepts an entry from a cache owner that is cut off from another live owner.
pub const CACHE_TRUSTS_ISOLATED_OWNER: &str = "cache trusts isolated owner";
/// A cache entry counts as revalidated although a reachable node did not reply.
pub const CACHE_TRUSTS_INCOMPLETE_PROBE: &str = "cache trusts incomplete probe";
/// A load that replaces a value leaves the other owners' copies in place.
pub const CACHE_LOAD_KEEPS_COPIES: &str = "cache load keeps copies";

// Key waits and near cache invalidation

/// A log of changed keys accepts a position in another log.
pub const WATCH_IGNORES_LOG_ID: &str = "watch ignores log id";
/// A log of changed keys continues after keys that it has dropped.
pub const WATCH_HIDES_GAP: &str = "watch hides gap";
/// A new log is read while commits that it will not get are in flight.
pub const WATCH_SKIPS_PREPARED_COMMITS: &str = "watch skips prepared commits";
/// A layout change or purge causes no reset.
pub const WATCH_IGNORES_LAYOUT: &str = "watch ignores layout";
/// A cache owner causes no reset when its entries become suspect.
pub const WATCH_IGNORES_SUSPECT_CACHE: &str = "watch ignores suspect cache";
/// A cache owner does not report its changes.
pub const WATCH_SKIPS_CACHE_CHANGES: &str = "watch skips cache changes";
/// A subscription keeps polling the members that it started with.
pub const WATCH_IGNORES_NEW_MEMBER: &str = "watch ignores new member";
/// A member that stops responding causes no reset.
pub const WATCH_IGNORES_LOST_MEMBER: &str = "watch ignores lost member";
/// A subscription does not pass on a member's reset.
pub const WATCH_IGNORES_MEMBER_RESET: &str = "watch ignores member reset";
/// A waiting read forgets the changes that were reported while it read.
pub const WAIT_IGNORES_CHANGE_DURING_READ: &str = "wait ignores change during read";
/// A waiting read does not poll although a member reports no changes.
pub const WAIT_TRUSTS_SILENT_MEMBER: &str = "wait trusts silent member";
/// A waiting read does not read again when a value expires.
pub const WAIT_IGNORES_EXPIRY: &str = "wait ignores expiry";
/// A near cache keeps its entries after a reset.
pub const NEAR_CACHE_IGNORES_RESET: &str = "near cache ignores reset";
/// A near cache keeps the result of a read during which its key was invalidated.
pub const NEAR_CACHE_KEEPS_RACING_READ: &str = "near cache keeps racing read";

// Recovery from damage and rollback

/// Recovery does not wait for the node's own in-flight quorums.
pub const RECOVERY_SKIPS_LOCAL_BARRIER: &str = "what a node counts itself is decided before it mends";
/// Recovery does not wait for other nodes' in-flight quorums.
pub const RECOVERY_SKIPS_PEER_BARRIER: &str = "what others count is decided before a node mends";
/// A scrub ignores unreadable records.
pub const SCRUB_IGNORES_DAMAGE: &str = "a scrub reports what it cannot read";
/// A replica keeps its actor ID after quarantining keys.
pub const QUARANTINE_KEEPS_ACTOR: &str = "a quarantine begins a tenure";
/// A replica ignores evidence that its data directory was rolled back.
pub const IGNORE_ROLLBACK_PROOF: &str = "a proof of a rollback is acted upon";
/// A rolled-back node acts as a fallback before recovering its GC state.
pub const ROLLED_BACK_NODE_ACTS_AS_FALLBACK: &str = "who forgot its promises stands in for nobody";
/// A replica that missed a GC round adopts newer GC state and keeps its old data.
pub(crate) const STALE_REPLICA_ADOPTS_GC_STATE: &str = "who is behind does not learn";
/// Data merged before a partition reset still counts as recovered.
pub(crate) const RESET_KEEPS_RECOVERY_PROGRESS: &str = "who starts over is marked once more";
/// A replica accepts objects from sealed epochs during a partition reset.
pub(crate) const RESET_ACCEPTS_SEALED_EPOCHS: &str = "who starts over refuses first what was collected";

// Readiness and shutdown

/// A node is ready before the members that it reaches consider it up.
pub const READY_BEFORE_COUNTED: &str = "ready before counted";
/// A node does not wait for a member that is briefly unreachable.
pub const READY_WITHOUT_CONTACT_GRACE: &str = "ready without contact grace";
/// A node is ready while its partitions await a resync.
pub const READY_WHILE_UNSYNCED: &str = "ready while unsynced";
/// A new node is ready before the layout that admits it is complete.
pub const READY_WHILE_REBUILDING: &str = "ready while rebuilding";
/// A new node is ready before it can vote on layouts.
pub const READY_BEFORE_VOTING: &str = "ready before voting";
/// A new node is ready while the layout that makes it a voter is incomplete.
pub(crate) const READY_DURING_FOLLOW_UP: &str = "ready during follow-up";
/// A node stops while its peers still forward writes to it.
pub const STOP_WITHOUT_NOTICE: &str = "stop without notice";

// Tombstone GC

/// A read merges replies from before and after an epoch was sealed.
pub(crate) const READ_SPANS_SEAL: &str = "a read across a seal is begun again";
/// Recovery merges data from before and after an epoch was sealed.
pub(crate) const RECOVERY_SPANS_SEAL: &str = "a merge across a seal is begun again";
/// An epoch is sealed while its hints are undelivered.
pub const SEAL_WITHOUT_HINT_DRAIN: &str = "hints are drained before a seal";
/// A new owner does not adopt the partition's GC state.
pub const NEW_OWNER_SKIPS_GC_STATE: &str = "a store that gains a partition learns its epoch";
/// Dropping a key does not raise the GC watermark.
pub const DROP_KEEPS_WATERMARK: &str = "a drop raises the floor";
/// A replica seals a round without checking that it still stores the listed tombstones.
pub(crate) const SEAL_WITHOUT_VERIFYING: &str = "what is sealed is held";
/// A replica acknowledges a GC step without flushing it.
pub const GC_STEP_SKIPS_FLUSH: &str = "a round's step is flushed";
/// A replica agrees to prune a version vector entry that it has not superseded.
pub const PRUNE_UNCOVERED_ENTRY: &str = "who retires an entry covers it";
/// A node accepts a hint from an epoch that it has already drained.
pub(crate) const ACCEPT_HINT_AFTER_DRAIN: &str = "a drained holder takes no older hint";
/// A replica accepts an object that was read in a sealed epoch.
pub const ACCEPT_SEALED_EPOCH: &str = "what was read under a sealed epoch is refused";
