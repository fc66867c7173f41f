//! The metrics of the features and of background work, one group for each.

use super::{Counter, FloatGauge, Gauge, gauge, group};
use prometheus_client::registry::Registry;

// Metrics of linearizable buckets.
group! {
    pub(crate) AtomicMetrics {
        operations: Counter = Counter::default(), "linearizable_operations",
            "Operations that this node completed as proposer";
        proposals: Counter = Counter::default(), "linearizable_proposals",
            "Proposals sent; queued operations on a key share one";
        prepares: Counter = Counter::default(), "linearizable_prepares",
            "Extra round trips for a new key or after a change of proposer";
        retries: Counter = Counter::default(), "linearizable_retries",
            "Rounds repeated because of a rival proposer or too few votes";
        read_votes: Counter = Counter::default(), "linearizable_read_votes",
            "Reads that needed a second round trip to confirm a value";
    }
}

// Metrics of transactions across keys.
group! {
    pub(crate) TransactionMetrics {
        completed: Counter = Counter::default(), "transactions_completed",
            "Transactions across keys that this node completed";
        failed: Counter = Counter::default(), "transactions_failed",
            "Transactions that the cluster refused or whose outcome is unknown";
        conflicts: Counter = Counter::default(), "transaction_conflicts",
            "Keys that changed or were locked after a transaction read them";
        aborts: Counter = Counter::default(), "transaction_aborts",
            "Attempts that lost a lock or a node, and started again";
        waits: Counter = Counter::default(), "transaction_lock_waits",
            "Times that an operation waited for a transaction's lock";
        settled: Counter = Counter::default(), "transaction_locks_settled",
            "Locks that this node removed on behalf of another transaction";
    }
}

// Metrics of collections that have pages.
group! {
    pub(crate) CollectionMetrics {
        page_loads: Counter = Counter::default(), "collection_page_loads",
            "Pages of large collections that were not in this node's page cache";
        flushes: Counter = Counter::default(), "collection_flushes",
            "Transactions with which this node changed a collection's pages";
        pages_created: Counter = Counter::default(), "collection_pages_created",
            "Pages that those transactions created";
        pages_deleted: Counter = Counter::default(), "collection_pages_deleted",
            "Pages that those transactions deleted";
    }
}

// Metrics of secondary indexes.
group! {
    pub(crate) IndexMetrics {
        building: Gauge = Gauge::default(), "indexes_building",
            "Secondary indexes that this node has not finished building";
        skipped_values: Counter = Counter::default(), "index_skipped_values",
            "Values that got no entry in a secondary index, because they are not JSON or lack a field";
        skipped_elements: Counter = Counter::default(), "index_skipped_elements",
            "Array elements that got no entry in a secondary index, because they are not scalars or come after the first 1,000";
        scanned: Counter = Counter::default(), "index_scanned_entries",
            "Entries of secondary indexes that this replica scanned for queries";
        rereads: Counter = Counter::default(), "index_reread_rows",
            "Rows that a query read separately, because their replicas differed or a linearizable value was unconfirmed";
        corrected: Counter = Counter::default(), "index_scrub_corrections",
            "Missing or surplus entries of secondary indexes that scrub corrected";
    }
}

// Metrics of change feeds.
group! {
    pub(crate) ChangeMetrics {
        pages: Counter = Counter::default(), "changes_pages",
            "Change feed pages returned";
        events: Counter = Counter::default(), "changes_events",
            "Changes returned in those pages";
        expired: Counter = Counter::default(), "changes_expired",
            "Change feed requests whose cursor had expired (410)";
        failures: Counter = Counter::default(), "changes_failures",
            "Change feed requests that failed for another reason";
        requests: Gauge = Gauge::default(), "changes_requests",
            "Change feed requests in flight, most of them waiting";
        log_bytes: Gauge = Gauge::default(), "changes_log_bytes",
            "Uncompressed size of this node's change logs";
    }
}

// Metrics of key waits, near cache invalidation and change streams.
group! {
    pub(crate) WatchMetrics {
        waiting: Gauge = Gauge::default(), "watch_waiting",
            "Key waits and near cache requests in flight";
        rejected: Counter = Counter::default(), "watch_rejected",
            "Waits, near cache requests and streams rejected at a limit";
        buckets: Gauge = Gauge::default(), "watch_buckets",
            "Buckets with waiting reads on this node, plus those with near caches";
        notifications: Counter = Counter::default(), "watch_notifications",
            "Changed keys that members reported to this node";
        resets: Counter = Counter::default(), "watch_resets",
            "Times that a watched bucket's changes may have been missed";
        log_bytes: Gauge = Gauge::default(), "watch_log_bytes",
            "Estimated memory use of the logs of changed keys";
        #[cfg_attr(not(feature = "http"), expect(dead_code, reason = "every build exports the same metrics"))]
        streams: Gauge = Gauge::default(), "watch_streams",
            "Open NDJSON and event streams of change feeds";
    }
}

// Metrics of the Redis listener.
group! {
    #[cfg_attr(not(feature = "redis"), expect(dead_code, reason = "every build exports the same metrics"))]
    pub(crate) RedisMetrics {
        commands: Counter = Counter::default(), "redis_commands",
            "Commands received by the Redis listener";
        unknown_outcomes: Counter = Counter::default(), "redis_unknown_outcomes",
            "Failed writes that may have been applied";
        retryable_errors: Counter = Counter::default(), "redis_retryable_errors",
            "Commands that failed without effect, and can be retried";
        protocol_errors: Counter = Counter::default(), "redis_protocol_errors",
            "Connections closed because of malformed or oversized input";
        hits: Counter = Counter::default(), "redis_keyspace_hits",
            "Keys that a reading command found";
        misses: Counter = Counter::default(), "redis_keyspace_misses",
            "Keys that a reading command did not find";
        published: Counter = Counter::default(), "redis_published_messages",
            "Messages that this node's clients have published";
        dropped_subscribers: Counter = Counter::default(), "redis_dropped_subscribers",
            "Connections closed because they may have missed a message or an invalidation";
        subscriptions: Gauge = Gauge::default(), "redis_subscriptions",
            "Subscriptions of this node's clients to channels and patterns";
        waiters: Gauge = Gauge::default(), "redis_blocked_clients",
            "Connections that wait in a blocking command";
    }
}

// Metrics of relayed cross-region writes, counted by the coordinator.
group! {
    pub(crate) RelayMetrics {
        writes: Counter = Counter::default(), "relay_writes",
            "Replica writes whose record came from a relay in the same region";
        saved_bytes: Counter = Counter::default(), "relay_saved_bytes",
            "Bytes of cross-region traffic saved by relays";
        fallbacks: Counter = Counter::default(), "relay_fallbacks",
            "Replica writes sent directly after relaying failed";
    }
}

// Metrics of a fleet's members.
group! {
    pub(crate) FleetMetrics {
        data_lost: Gauge = Gauge::default(), "fleet_data_lost",
            "1 while this member of a fleet refuses store requests, because of a loss that has not been accepted";
        data_losses: Counter = Counter::default(), "fleet_data_losses",
            "Losses that this fleet has recorded since it was founded, including accepted ones";
        rejoins: Counter = Counter::default(), "fleet_rejoins",
            "Times that this process has discarded its data and joined its fleet as a new member";
    }
}

// Metrics of backups.
#[derive(Debug)]
pub(crate) struct BackupMetrics {
    pub(crate) last: Gauge,
}

impl BackupMetrics {
    pub(super) fn new(registry: &mut Registry) -> Self {
        let help = "Unix time at which the last complete backup that this node knows of began, or 0 if none";
        Self { last: gauge(registry, "backup_last_timestamp_seconds", help) }
    }
}

// Metrics of local problems and background work that do not fail requests.
group! {
    pub(crate) UpkeepMetrics {
        store_damaged: Gauge = Gauge::default(), "store_damaged",
            "1 if a data file is corrupt and the store needs a salvage";
        #[cfg_attr(not(feature = "cli"), expect(dead_code, reason = "only the server command queues its logs"))]
        log_lines_dropped: Counter = Counter::default(), "log_lines_dropped",
            "Log lines dropped because stderr was blocked or failed";
        resident_memory: Gauge = Gauge::default(), "process_resident_memory_bytes",
            "Resident memory of this node's process on Linux, and 0 elsewhere";
        longest_job: FloatGauge = FloatGauge::default(), "storage_job_longest_seconds",
            "Longest time for which one job has kept a storage thread from writes, in the last one to two minutes";
        uncounted_partitions: Gauge = Gauge::default(), "uncounted_partitions",
            "Partitions whose bucket sizes and tombstones this node is still counting";
        ingested: Counter = Counter::default(), "ingested_objects",
            "Transferred objects that were stored as whole table files, which costs less than merging them";
        repair_scanned: Counter = Counter::default(), "repair_scanned_keys",
            "Index entries that anti-entropy scanned on this node, for its own comparisons and those of its peers";
    }
}

// Metrics of TLS and access control.
group! {
    pub(crate) SecurityMetrics {
        tls_expiry: Gauge = Gauge::default(), "tls_expiry_timestamp_seconds",
            "Unix time at which this node's certificate or one of its CAs expires; 0 without TLS";
        tls_required: Gauge = Gauge::default(), "tls_required",
            "1 if this node refuses clear text";
        handshake_failures: Counter = Counter::default(), "tls_handshake_failures",
            "Failed TLS handshakes with clients and peers, and refused clear-text connections";
        tokens_checksum: Gauge = Gauge::default(), "access_tokens_checksum",
            "Checksum of the loaded tokens and their rights; 0 without a token file";
        #[cfg_attr(not(feature = "http"), allow(dead_code, reason = "only the HTTP server denies requests"))]
        denied: Counter = Counter::default(), "access_denied",
            "Requests and batch operations denied for their token or origin";
    }
}
