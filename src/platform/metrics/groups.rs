//! Metrics without labels, declared in one table per subsystem.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;

use super::{FloatGauge, group, seconds, sizes};

group! {
    /// Metrics of quorum coordination.
    pub QuorumMetrics {
        unavailable: Counter = Counter::default(), "quorum_unavailable",
            "Requests refused because too few replicas were live";
        hedges: Counter = Counter::default(), "hedges",
            "Reads sent to one more replica because one was slow";
        divergent_reads: Counter = Counter::default(), "divergent_reads",
            "Reads whose replicas did not agree";
        read_repairs: Counter = Counter::default(), "read_repairs",
            "Replicas updated by read repair";
        read_repair_failures: Counter = Counter::default(), "read_repair_failures",
            "Replicas that read repair failed to update";
        handovers: Counter = Counter::default(), "handovers",
            "Client requests forwarded to an owner of the key";
        stand_ins: Counter = Counter::default(), "stand_ins",
            "Fallback acknowledgements that counted toward a sloppy quorum";
        stood_in: Counter = Counter::default(), "stood_in_writes",
            "Writes coordinated by this node as a fallback because the owners were unreachable";
        sloppy_reads: Counter = Counter::default(), "sloppy_reads",
            "Reads that also queried fallback nodes";
        replays: Counter = Counter::default(), "idempotent_replays",
            "Retried writes answered with the original result for their Idempotency-Key";
        unknown_writes: Counter = Counter::default(), "unknown_writes",
            "Writes whose outcome is unknown";
        missed_owners: Counter = Counter::default(), "missed_owners",
            "Replicas that had not acknowledged a write when the coordinator stopped waiting";
        sibling_writes: Counter = Counter::default(), "sibling_writes",
            "Writes after which the key had more than one sibling";
        overloaded: Counter = Counter::default(), "operations_refused",
            "Operations rejected because too many were in flight";
        slow: Counter = Counter::default(), "slow_requests",
            "Requests that took longer than node.log.slow";
        siblings: Histogram = sizes(), "siblings",
            "Number of siblings per object read";
    }
}

group! {
    /// Metrics of key listing.
    pub ListMetrics {
        pages: Counter = Counter::default(), "list_pages",
            "Key listing pages returned to clients";
        failures: Counter = Counter::default(), "list_failures",
            "Key listing requests that were rejected or failed";
        keys: Counter = Counter::default(), "list_keys",
            "Keys returned by key listings";
        gaps: Counter = Counter::default(), "list_gaps",
            "Partitions omitted from key listing pages because too few replicas responded";
        asked: Counter = Counter::default(), "list_requests",
            "Key listing requests sent to peers";
        served: Counter = Counter::default(), "list_served",
            "Key listing requests served for peers";
        seconds: Histogram = seconds(), "list_page_duration_seconds",
            "Latency of key listing pages";
    }
}

group! {
    /// Metrics of anti-entropy repair.
    pub RepairMetrics {
        rounds: Counter = Counter::default(), "repair_rounds",
            "Anti-entropy rounds started by this node";
        compared: Counter = Counter::default(), "repair_partitions_compared",
            "Partitions compared with another owner";
        differed: Counter = Counter::default(), "repair_partitions_differed",
            "Partitions in which anti-entropy found differences";
        repaired: Counter = Counter::default(), "repair_keys_repaired",
            "Keys repaired by anti-entropy";
        failures: Counter = Counter::default(), "repair_failures",
            "Keys that anti-entropy failed to repair";
        bytes: Counter = Counter::default(), "repair_exchanged_bytes",
            "Bytes of records exchanged by anti-entropy";
        paused: Gauge = Gauge::default(), "workers_paused",
            "Paused background workers on this node";
    }
}

group! {
    /// Metrics of the scrubber, which re-reads and verifies local data.
    pub ScrubMetrics {
        passes: Counter = Counter::default(), "scrub_passes",
            "Completed scrub passes over all local data";
        keys: Counter = Counter::default(), "scrubbed_keys",
            "Keys verified by scrub";
        bytes: Counter = Counter::default(), "scrubbed_bytes",
            "Bytes of records read by scrub";
        damaged: Counter = Counter::default(), "scrub_damaged_keys",
            "Keys found damaged, and quarantined until they are merged from the other owners";
        index: Counter = Counter::default(), "scrub_index_entries",
            "Unreadable or missing index entries rebuilt by scrub";
        disagreed: Counter = Counter::default(), "scrub_disagreeing_index_entries",
            "Index entries rebuilt by scrub because they did not match their records";
        leaves: Counter = Counter::default(), "scrub_leaves",
            "Merkle leaves recomputed by scrub because they were unreadable or did not match their objects";
        gaps: Counter = Counter::default(), "scrub_gaps",
            "Partitions fully resynced because scrub found damage that it could not attribute to a key";
    }
}

group! {
    /// Metrics of tombstone garbage collection (GC).
    pub CollectMetrics {
        dropped: Counter = Counter::default(), "collected_tombstones",
            "Tombstones removed from this node by garbage collection";
        retired: Counter = Counter::default(), "retired_entries",
            "Obsolete version vector entries pruned on this node by tombstone GC";
        rounds: Counter = Counter::default(), "collect_rounds",
            "Tombstone GC rounds completed by this node";
        refused: Counter = Counter::default(), "collect_refused_states",
            "Replicated objects rejected because they were read before a tombstone GC round; the sender \
             retries";
        waiting: Gauge = Gauge::default(), "tombstones_waiting",
            "Tombstones awaiting GC in the partitions whose GC this node coordinates";
        held_up: Gauge = Gauge::default(), "collect_held_up_partitions",
            "Partitions whose tombstone GC this node coordinates but cannot run now; see `quorate tombstones`";
    }
}

group! {
    /// Metrics of cluster snapshots.
    pub SnapshotMetrics {
        made: Counter = Counter::default(), "snapshots",
            "Successful cluster snapshots coordinated by this node";
        failed: Counter = Counter::default(), "snapshot_failures",
            "Failed cluster snapshots coordinated by this node";
        last: Gauge = Gauge::default(), "snapshot_last_timestamp_seconds",
            "Unix time of the last snapshot coordinated by this node since it started, or 0 if none";
    }
}

group! {
    /// Metrics of the local replica.
    pub ReplicaMetrics {
        forgotten: Counter = Counter::default(), "forgotten_objects",
            "Objects deleted because this node lost ownership of their partition or is acquiring it again";
        expired: Counter = Counter::default(), "expired_objects",
            "Objects deleted because all their versions expired";
        purged: Counter = Counter::default(), "purged_objects",
            "Objects deleted because their bucket was emptied or deleted";
        purging: Gauge = Gauge::default(), "purging_buckets",
            "Buckets whose older generations are still being dropped, or whose n has changed";
        cache_hits: Counter = Counter::default(), "record_cache_hits",
            "Record cache hits";
        cache_misses: Counter = Counter::default(), "record_cache_misses",
            "Record cache misses";
        commits: Counter = Counter::default(), "commits",
            "Batches committed";
        minted: Counter = Counter::default(), "minted_dots",
            "Versions (dots) assigned to writes by this node";
        quarantines: Counter = Counter::default(), "quarantines",
            "Keys put into quarantine";
        overloaded: Counter = Counter::default(), "storage_queue_full",
            "Operations refused because a storage thread's queue was full";
        commit_failures: Counter = Counter::default(), "commit_failures",
            "Batches that could not be committed";
        commit_objects: Histogram = sizes(), "commit_objects",
            "Objects in a committed batch";
        commit_seconds: Histogram = seconds(), "commit_duration_seconds",
            "Latency of storage commits, including the flush";
        flushes: Counter = Counter::default(), "flushes",
            "Flushes to the disk";
        bytes_written: Counter = Counter::default(), "object_written_bytes",
            "Bytes of objects written";
        quarantined: Gauge = Gauge::default(), "quarantined_keys",
            "Unreadable keys awaiting recovery from all other replicas";
        unsynced: Gauge = Gauge::default(), "unsynced_partitions",
            "Partitions excluded from quorums until resynced from all other replicas";
        dot_clashes: Counter = Counter::default(), "dot_clashes",
            "Versions (dots) seen with two different values, indicating a bug or a copied data directory";
        rollback_proofs: Counter = Counter::default(), "rollback_proofs",
            "Times this node found evidence that its data directory was rolled back";
        queue: Gauge = Gauge::default(), "storage_queue_depth",
            "Requests that wait for a storage or reader thread";
        serving: Gauge = Gauge::default(), "serving",
            "1 while this node serves clients; 0 while it starts, waits for peers, refuses to join or stops";
        read_only: Gauge = Gauge::default(), "read_only",
            "1 while this node rejects all writes";
        disk_free: Gauge = Gauge::default(), "disk_free_bytes",
            "Free space on the data directory's file system";
        disk_size: Gauge = Gauge::default(), "disk_size_bytes",
            "Size of the data directory's file system";
        disk_reserve: Gauge = Gauge::default(), "disk_reserve_bytes",
            "Free space below which new values are rejected";
        deletes_only: Gauge = Gauge::default(), "deletes_only",
            "1 while free disk space is down to the reserve and only deletes are accepted";
        no_room: Counter = Counter::default(), "no_room_refusals",
            "Client and peer writes rejected for lack of disk space";
    }
}

group! {
    /// Metrics of peer connections. All but the call counters are copied from the transport with `set_counter`.
    pub TransportMetrics {
        connections: Gauge = Gauge::default(), "peer_connections",
            "Connections to peers open now";
        calls: Counter = Counter::default(), "peer_calls",
            "Requests sent to peers";
        call_failures: Counter = Counter::default(), "peer_call_failures",
            "Requests to peers without a reply";
        frames_sent: Counter = Counter::default(), "peer_frames_sent",
            "Frames sent to peers";
        frames_received: Counter = Counter::default(), "peer_frames_received",
            "Frames received from peers";
        bytes_sent: Counter = Counter::default(), "peer_sent_bytes",
            "Bytes sent to peers";
        bytes_received: Counter = Counter::default(), "peer_received_bytes",
            "Bytes received from peers";
        bad_frames: Counter = Counter::default(), "peer_bad_frames",
            "Peer frames that were malformed or failed their checksum";
        rejected: Counter = Counter::default(), "peer_handshakes_rejected",
            "Handshakes refused, by either side";
    }
}

group! {
    /// Metrics of peer liveness and clock offset.
    pub PeerMetrics {
        up: Gauge = Gauge::default(), "peers_up",
            "Members that this node considers up, including itself";
        went_down: Counter = Counter::default(), "peers_went_down",
            "Times this node marked a member down";
        members: Gauge = Gauge::default(), "members",
            "Members of the newest layout";
        layout: Gauge = Gauge::default(), "layout_version",
            "The newest layout's version";
        clock_offset: FloatGauge = FloatGauge::default(), "clock_offset_seconds",
            "Offset of this node's clock from the median of the members' clocks";
        heartbeat_misses: Counter = Counter::default(), "heartbeat_misses",
            "Heartbeats that were not answered in time";
    }
}

group! {
    /// Metrics of the gossip protocol.
    pub GossipMetrics {
        rounds: Counter = Counter::default(), "gossip_rounds",
            "Gossip rounds, about one per second";
        exchanges: Counter = Counter::default(), "gossip_exchanges",
            "Gossip exchanges initiated by this node";
        equal: Counter = Counter::default(), "gossip_equal",
            "Initiated gossip exchanges in which both sides were already in sync";
        changes: Counter = Counter::default(), "gossip_changes",
            "Node state updates received by gossip";
        failures: Counter = Counter::default(), "gossip_failures",
            "Initiated gossip exchanges that failed";
        bytes_sent: Counter = Counter::default(), "gossip_sent_bytes",
            "Bytes of gossip requests and replies sent";
        bytes_received: Counter = Counter::default(), "gossip_received_bytes",
            "Bytes of gossip requests and replies received";
        malformed: Counter = Counter::default(), "gossip_malformed",
            "Malformed gossip entries or messages that were skipped or rejected";
        twins: Counter = Counter::default(), "gossip_twins",
            "Times two processes gossiped the same node generation, indicating a copied data directory";
        nodes: Gauge = Gauge::default(), "gossip_nodes",
            "Nodes known through gossip, including this one";
    }
}

group! {
    /// Metrics of layout changes and partition transfers.
    pub LayoutMetrics {
        newest: Gauge = Gauge::default(), "layout_newest",
            "Version of the newest layout this node knows";
        live: Gauge = Gauge::default(), "layouts_live",
            "Layouts whose quorums a write must meet; more than one during a layout change";
        catch_ups: Counter = Counter::default(), "layout_catch_ups",
            "Times this node requested a newer layout from a peer";
        voices_regained: Counter = Counter::default(), "layout_voices_regained",
            "Times this node regained its vote in layout consensus after a data directory rollback";
        refused: Counter = Counter::default(), "layout_refused_requests",
            "Peer requests rejected because of a layout version mismatch";
        retries: Counter = Counter::default(), "layout_retries",
            "Operations retried because the layout changed while they were in flight";
        gains_left: Gauge = Gauge::default(), "transfer_partitions_left",
            "Partitions that this node has yet to receive from all their sources";
        transfers: Counter = Counter::default(), "transfers",
            "Completed partition transfers, counted once per source";
        transferred_objects: Counter = Counter::default(), "transfer_objects",
            "Objects merged by transfers";
        transferred_bytes: Counter = Counter::default(), "transfer_bytes",
            "Bytes of objects merged by transfers";
        transfer_failures: Counter = Counter::default(), "transfer_failures",
            "Interrupted partition transfers, which are resumed later";
    }
}
