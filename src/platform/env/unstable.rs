//! Injected bugs and other items that only Quorate's own tests need.
//!
//! The module is public only with the feature `unstable`, and is outside the compatibility promise.
#![allow(unreachable_pub, reason = "the module is private without the feature")]

// Rare paths

/// A read runs its state machine from the start, although its replicas may agree.
pub const NO_SHORT_READ_PATH: &str = "no_short_read_path";

// Degraded nodes

/// Requests use a degraded node like any other.
pub const IGNORE_DEGRADATION: &str = "ignore degradation";
/// A write stays queued behind a stalled disk.
pub const NEVER_WITHDRAW: &str = "never withdraw";
/// A coordinator sends a write to another owner, although its own replica can still apply it.
pub const WITHDRAW_WITHOUT_CLAIM: &str = "withdraw without claim";

/// A node deletes old change log entries although a consumer could not reach them.
pub const TRIM_UNREADABLE_LOG: &str = "trim_unreadable_log";

// Transactions

/// A linearizable read returns the value of a locked key.
pub const READ_PASSES_LOCK: &str = "read passes lock";
/// A transaction does not check the keys that it only read.
pub const SKIP_VALIDATION: &str = "skip validation";
/// Validation accepts a key that another transaction has locked.
pub const VALIDATION_IGNORES_LOCK: &str = "validation ignores lock";
/// A transaction keeps its results although a key changed before it was locked.
pub const NO_RERUN_AFTER_LOCK: &str = "no rerun after lock";
/// A node removes the lock of an undecided attempt without raising its slot's version.
pub const SETTLE_WITHOUT_RAISE: &str = "settle without raise";
/// A node removes the lock of a committed attempt without applying its write.
pub const SETTLE_DROPS_WRITE: &str = "settle drops write";
/// A node reuses a slot without releasing the writes that it holds.
pub const REUSE_UNRELEASED_SLOT: &str = "reuse unreleased slot";
/// A transaction runs again after a commit whose outcome is unknown.
pub const UNKNOWN_COMMIT_MEANS_ABORTED: &str = "unknown commit means aborted";
/// A retry does not look for the receipt of its idempotency key.
pub const IGNORE_RECEIPT: &str = "ignore receipt";
/// Transactions continue while the members take their checkpoints.
pub const COMMIT_DURING_SNAPSHOT: &str = "commit during snapshot";

// Collections

/// A node uses a page although its stamp is not the one that the root names.
pub const ACCEPT_ANY_PAGE: &str = "accept any page";
/// A sweeper deletes a tree because an outdated head named another key.
pub const SWEEP_WITHOUT_CHECK: &str = "sweep without check";

// Range reads

/// A range within a group takes a key from one reply although the others differ.
pub const RANGE_TRUSTS_ONE_REPLY: &str = "range trusts one reply";

// Caches

/// An owner copies an entry from another that has yet to learn of a lost invalidation.
pub const CACHE_COPIES_AFTER_GAP: &str = "cache copies after gap";

// Blocking commands, and publish and subscribe

/// A waiter forgets the changes that were reported while it read the key.
#[cfg(feature = "redis")]
pub const WAITER_IGNORES_CHANGE_DURING_PROBE: &str = "waiter ignores change during probe";
/// A waiter whose turn begins reads the key only after the next change.
#[cfg(feature = "redis")]
pub const WAITER_SKIPS_FIRST_PROBE: &str = "waiter skips first probe";
/// A waiter whose read has failed reads again only after the next change.
#[cfg(feature = "redis")]
pub const WAITER_SLEEPS_AFTER_FAILURE: &str = "waiter sleeps after failure";
/// A node does not report that it has given up on messages for another.
pub const PUBLISHER_HIDES_LOSS: &str = "publisher hides loss";
/// A node acknowledges a message before the other nodes have it.
pub const PUBLISHER_DOES_NOT_WAIT: &str = "publisher does not wait";
/// A node delivers a batch that is late or repeated.
pub const SUBSCRIBER_GETS_OLD_BATCH: &str = "subscriber gets old batch";
/// A node keeps its subscribers although a member may have ended with messages for them.
pub const SUBSCRIBER_OUTLIVES_PUBLISHER: &str = "subscriber outlives publisher";
