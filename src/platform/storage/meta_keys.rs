//! Every key in [`Keyspace::Meta`]. One that ends in a slash is a prefix. They are a stored format, so none may change.

use std::ops::Bound::{Excluded, Included};

use super::{Entry, Keyspace, Storage};
use crate::protocol::types::prefix_end;

macro_rules! keys {
    ($($(#[$doc:meta])* $name:ident = $key:literal;)*) => {
        $($(#[$doc])* pub(crate) const $name: &[u8] = $key;)*
        #[cfg(test)]
        const KEYS: &[&[u8]] = &[$($name),*];
    };
}

keys! {
    // The store's identity.

    /// The node's ID.
    NODE_ID = b"identity/node";
    /// The data directory's ID.
    STORE_ID = b"identity/store";
    /// The generation of the last process run.
    GENERATION = b"identity/generation";
    /// The ID of the last process run.
    BOOT_ID = b"identity/boot";
    /// The incarnation from which actor IDs derive.
    INCARNATION = b"identity/incarnation";
    /// Present after a clean shutdown.
    CLEAN_SHUTDOWN = b"identity/clean";
    /// The upper bound of the timestamps that this node has issued.
    CLOCK_LEASE = b"identity/lease";
    /// The counter with which peers detect a rolled-back directory.
    PROGRESS = b"identity/progress";
    /// The earlier process runs.
    RUN_HISTORY = b"identity/history";
    /// The directory ID of the last run at the member's recorded address.
    DIRECTORY_ID = b"identity/directory";
    /// The ownership ID of each partition.
    OWNERSHIP_IDS = b"tenure/";
    /// The machine's boot ID during the last run.
    MACHINE_BOOT = b"replica/machine-boot";
    /// The durability setting of the last run.
    DURABILITY = b"replica/durability";
    /// Present until the node has dealt with a rollback.
    ROLLBACK_PENDING = b"replica/went-back";

    // The cluster.

    /// The layout history.
    LAYOUT_CHAIN = b"layout/chain";
    /// The time at which this store became a member, and its address if it is a founder.
    ENROLMENT = b"layout/enrolment";
    /// The addresses at which this store has reached the members, one on each line.
    REACHED_ADDRESSES = b"layout/reached";
    /// The older cluster that this one has replaced. Empty once an operator has accepted that.
    OLDER_CLUSTER = b"layout/older-cluster";
    /// This node's progress through layout changes.
    TRACKER = b"layout/tracker";
    /// The fence on this node's `sync_ack` step.
    SYNC_ACK_FENCE = b"layout/pledged";
    /// The Paxos acceptor's state.
    ACCEPTOR = b"layout/paxos";
    /// The votes on switching reads to a layout.
    CONFIRMATIONS = b"layout/confirmations";
    /// The transfers that have finished.
    FINISHED_TRANSFERS = b"layout/merged/";
    /// The resume positions of unfinished transfers.
    TRANSFER_POSITIONS = b"layout/point/";
    /// The members that may still store partitions of earlier layouts.
    FORMER_HOLDERS = b"layout/former-holders";
    /// The addresses of members that have moved.
    ADDRESSES = b"layout/address/";
    /// The boot ID of the last process that knew that all members can encrypt. Release 0.8.0 does not update it.
    ENCRYPTION_RUN = b"layout/encryption";
    /// The last known run of each peer.
    OBSERVED_STORES = b"seen/";

    // Buckets.

    /// The gossiped settings of each bucket.
    BUCKET_SETTINGS = b"buckets/";
    /// Write fences. Key: ID (u64). Value: layout version (u64) | bucket.
    FENCES = b"fences/";
    /// The purges that this node has carried out.
    PURGED = b"purged/";
    /// Writes while cut off. Key: bucket | generation (u64). Value: the time of the earliest.
    ISOLATED_WRITES = b"isolated/";
    /// Stranded keys, as `BUCKET/KEY`.
    STRANDED = b"stranded/";
    /// By store, the watermark of the cache invalidations that it has not confirmed.
    MISSED_INVALIDATIONS = b"cache-missed/";

    // Repair and upkeep.

    /// The partitions that must not count toward quorums.
    UNSYNCED = b"unsynced/";
    /// The partitions that need anti-entropy because hints were lost.
    MARKED_FOR_REPAIR = b"repair/marked/";
    /// The placement class under which each bucket is indexed.
    MERKLE_CLASSES = b"merkle/class/";
    /// The GC state of each partition.
    GC_STATES = b"collect/";
    /// The version of the first layout in which this store was a member.
    GC_SINCE = b"collecting-since";
    /// The highest timestamp that each partition has dropped.
    GC_WATERMARKS = b"floor/";
    /// The boot ID of the last process that kept the census current.
    CENSUS_RUN = b"census/run";
    /// The ranges that are being ingested.
    INGEST_INTENTS = b"ingest/";
    /// The records that this node had in those ranges.
    INGEST_SAVED = b"ingest-saved/";
    /// The scrub's report.
    SCRUB_REPORT = b"scrub/report";
    /// The start of the last complete backup, in Unix seconds.
    LAST_BACKUP = b"backup/last";
    /// The newest report about each archive.
    ARCHIVES = b"backup/archives";

    // Change logs and secondary indexes.

    /// Present once a salvage has dropped the logs. Its value becomes the time of the next start.
    LOGS_SALVAGED = b"changes/salvaged";
    /// By partition, the layout version of the newest GC round before this store gained it.
    MISSED_GC = b"changes/missed-gc/";
    /// The state of each index.
    INDEX_STATES = b"index/";
    /// The boot ID of the last process that kept the tallies current. Release 0.6.0 does not.
    INDEX_TALLIES_RUN = b"index-tallies/run";
    /// The boot ID of the last process whose tallies counted the values with two arrays. Release 0.8.0 does not.
    INDEX_ARRAYS_RUN = b"index-tallies/two-arrays";
    /// The change logs. The node state, which is small and must be readable, sorts before them.
    CHANGE_LOGS = b"~changes/";
    /// Each index's counts in each partition.
    INDEX_TALLIES = b"~index-tallies/";
    /// The entries of all indexes. A scan of them may see later commits.
    INDEX_ENTRIES = b"~index/";
}

// Prefixes of several keys above, which a restore or salvage clears together.
pub(crate) const ALL_IDENTITY: &[u8] = b"identity/";
pub(crate) const ALL_REPLICA: &[u8] = b"replica/";
pub(crate) const ALL_LAYOUT: &[u8] = b"layout/";
#[cfg(all(feature = "cli", feature = "rocksdb"))]
pub(crate) const ALL_SCRUB: &[u8] = b"scrub/";

/// Returns the entries whose keys start with `prefix`.
pub(crate) fn scan<'a>(storage: &'a dyn Storage, prefix: &[u8]) -> impl Iterator<Item = Entry> + use<'a> {
    storage.scan(Keyspace::Meta, Included(prefix), Excluded(&prefix_end(prefix).unwrap_or_default()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_key_is_a_prefix_of_another() {
        let mut keys = KEYS.to_vec();
        keys.sort_unstable();
        for pair in keys.windows(2) {
            assert!(!pair[1].starts_with(pair[0]), "{} covers {}", pair[0].escape_ascii(), pair[1].escape_ascii());
        }
    }

    #[test]
    fn only_logs_and_indexes_sort_after_the_node_state() {
        let large: Vec<_> = KEYS.iter().copied().filter(|key| *key >= CHANGE_LOGS).collect();
        assert_eq!(large, [CHANGE_LOGS, INDEX_TALLIES, INDEX_ENTRIES]);
    }
}
