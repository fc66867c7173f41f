# Quorate alerts. docs/guides/failure-cookbook.md gives the meaning, causes and remedy of each. Tests check that every
# alert has an entry there and that every metric exists.
#
#   promtool check rules quorate.rules.yml
#   promtool test rules quorate.test.yml
#
# Severity: critical should page (requests fail or data is at risk); warning can wait until morning. The scrape job must
# be named quorate, as in prometheus.yml, or quorate-NAME. The labels job, namespace and cluster tell clusters apart, so
# every aggregation keeps them.
groups:
  - name: quorate-nodes
    rules:
      - alert: QuorateNodeDown
        expr: up{job=~"quorate(-.+)?"} == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} is not responding on its admin port."
      # A target that service discovery has dropped has no `up` series. A cluster is remembered for a day.
      - alert: QuorateTargetsMissing
        expr: >-
          count by (job, namespace, cluster) (last_over_time(up{job=~"quorate(-.+)?"}[1d]))
          unless count by (job, namespace, cluster) (up{job=~"quorate(-.+)?"})
          or absent_over_time(up{job=~"quorate(-.+)?"}[1d])
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "Prometheus has no targets for a cluster, so it cannot raise that cluster's other alerts."
      # The delay allows for startup and cluster bootstrap.
      - alert: QuorateNotServing
        expr: quorate_serving == 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} is running but not serving clients."
      - alert: QuorateMemberDown
        expr: quorate_members - quorate_peers_up > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "Members that {{ $labels.instance }} considers down: {{ $value }}."
      # Every node reports on every member, so this fires even if the degraded one cannot be scraped.
      - alert: QuorateMemberDegraded
        expr: count by (job, namespace, cluster, member, cause) (quorate_member_degraded == 1)
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.member }} is degraded ({{ $labels.cause }}). Nodes that report it: {{ $value }}."
      - alert: QuorateFleetDataLost
        expr: quorate_fleet_data_lost == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} refuses store requests, because its fleet may have lost acknowledged writes."
      - alert: QuorateReadOnly
        expr: quorate_read_only == 1
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} cannot write to its disk. If the disk is not full, check it and restart the node."
      - alert: QuorateDiskFull
        expr: quorate_deletes_only == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} rejects new values: free disk space is below node.disk_reserve."
      - alert: QuorateDiskFilling
        expr: quorate_disk_free_bytes < 2 * quorate_disk_reserve_bytes unless quorate_deletes_only == 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanize1024 }}B free, less than twice its reserve."
      # A node stops coordinating writes at half of cluster.max_clock_drift (default 500ms). Warn at a quarter.
      - alert: QuorateClockOff
        expr: abs(quorate_clock_offset_seconds) > 0.125
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "The clock of {{ $labels.instance }} is {{ $value | humanizeDuration }} off the members' median."
      - alert: QuorateCopiedDirectory
        # The `unless` clauses catch counters that rose before the first scrape. They look back a day so that a gap in
        # scraping does not raise an old incident again.
        expr: >-
          increase(quorate_dot_clashes_total[1h]) > 0 or increase(quorate_gossip_twins_total[1h]) > 0
          or (quorate_dot_clashes_total > 0
          unless last_over_time(quorate_dot_clashes_total[1d] offset 1h) >= quorate_dot_clashes_total)
          or (quorate_gossip_twins_total > 0
          unless last_over_time(quorate_gossip_twins_total[1d] offset 1h) >= quorate_gossip_twins_total)
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} detected two nodes running on copies of one data directory."
      - alert: QuorateSafetyCheckFailed
        expr: increase(quorate_invariant_breaches_total[1h]) > 0
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} refused a request because a safety check failed."
      - alert: QuorateDirectoryWentBack
        # A rollback is detected at startup, before the first scrape, so increase() alone would miss it.
        expr: >-
          increase(quorate_rollback_proofs_total[1h]) > 0
          or (quorate_rollback_proofs_total > 0
          unless last_over_time(quorate_rollback_proofs_total[1d] offset 1h) >= quorate_rollback_proofs_total)
        labels:
          severity: warning
        annotations:
          summary: "The data directory of {{ $labels.instance }} was rolled back to an older state."
      - alert: QuoratePeersRejected
        expr: rate(quorate_peer_handshakes_rejected_total[5m]) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Handshakes between {{ $labels.instance }} and another node are being rejected."
      - alert: QuorateBadFrames
        expr: increase(quorate_peer_bad_frames_total[15m]) > 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} received corrupt or malformed frames from peers."

  - name: quorate-requests
    rules:
      - alert: QuorateQuorumUnavailable
        expr: rate(quorate_quorum_unavailable_total[5m]) > 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} is rejecting requests: too few replicas are up for their consistency level."
      - alert: QuorateUnknownWrites
        expr: >-
          sum by (job, namespace, cluster) (rate(quorate_writes_total{outcome="unknown"}[5m]))
          > 0.01 * sum by (job, namespace, cluster) (rate(quorate_writes_total[5m]))
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "More than 1 % of the writes end with an unknown outcome."
      - alert: QuorateSlowReads
        expr: >-
          histogram_quantile(0.99,
          sum by (job, namespace, cluster, level, le) (rate(quorate_read_duration_seconds_bucket[5m]))) > 0.25
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "p99 read latency at level {{ $labels.level }} is {{ $value | humanizeDuration }}."
      - alert: QuorateSlowWrites
        expr: >-
          histogram_quantile(0.99,
          sum by (job, namespace, cluster, level, le) (rate(quorate_write_duration_seconds_bucket[5m]))) > 0.25
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "p99 write latency at level {{ $labels.level }} is {{ $value | humanizeDuration }}."
      - alert: QuorateOverloaded
        expr: >-
          rate(quorate_operations_refused_total[5m]) > 0
          or rate(quorate_storage_queue_full_total[5m]) > 0
          or rate(quorate_http_connections_refused_total[5m]) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} is overloaded and is rejecting requests or connections."
      - alert: QuorateManySiblings
        expr: histogram_quantile(0.99, sum by (job, namespace, cluster, le) (rate(quorate_siblings_bucket[15m]))) > 8
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "1 % of the objects that are read have more than 8 siblings."

  - name: quorate-buckets
    rules:
      # Every node reports the share of the whole cluster.
      - alert: QuorateBucketNearlyFull
        expr: max by (job, namespace, cluster, bucket) (quorate_bucket_quota_used_ratio) > 0.9
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Bucket {{ $labels.bucket }} uses {{ $value | humanizePercentage }} of its max_bytes."
      # The delay exceeds the rate's window, so that one burst does not fire.
      - alert: QuorateRequestsLimited
        expr: sum by (job, namespace, cluster, bucket) (rate(quorate_bucket_limited_total[5m])) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "Bucket {{ $labels.bucket }} keeps refusing requests at its max_rate or max_bytes."

  - name: quorate-caches
    rules:
      - alert: QuorateCacheLoadsFailing
        expr: >-
          sum by (job, namespace, cluster) (rate(quorate_cache_load_failures_total[5m]))
          > 0.05 * sum by (job, namespace, cluster) (rate(quorate_cache_loads_total[5m]))
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "More than 5 % of the cache loads from origins, backing buckets and loaders fail."

  - name: quorate-transactions
    rules:
      - alert: QuorateTransactionsFailing
        expr: >-
          rate(quorate_transactions_failed_total[5m])
          > 0.05 * (rate(quorate_transactions_failed_total[5m]) + rate(quorate_transactions_completed_total[5m]))
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "More than 5 % of the transactions on {{ $labels.instance }} fail."

  - name: quorate-redis
    rules:
      # Each delay exceeds the rate's window, so that the short burst of errors at a restart does not fire.
      - alert: QuorateRedisRejecting
        expr: rate(quorate_redis_retryable_errors_total[5m]) > 0.01 * rate(quorate_redis_commands_total[5m])
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} fails more than 1 % of the Redis commands without effect."
      # The total includes reads, so the threshold is lower than that of QuorateUnknownWrites.
      - alert: QuorateRedisUnknownWrites
        expr: rate(quorate_redis_unknown_outcomes_total[5m]) > 0.001 * rate(quorate_redis_commands_total[5m])
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} fails more than 0.1 % of the Redis commands with an unknown outcome."
      - alert: QuorateRedisProtocolErrors
        expr: rate(quorate_redis_protocol_errors_total[5m]) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} keeps closing Redis connections that send malformed or oversized input."

  - name: quorate-watches
    rules:
      - alert: QuorateWatchesRejected
        expr: rate(quorate_watch_rejected_total[5m]) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} is rejecting waiting reads, near cache requests or change streams."
      - alert: QuorateFeedFailing
        expr: >-
          rate(quorate_changes_failures_total[5m])
          > 0.05 * (rate(quorate_changes_failures_total[5m]) + rate(quorate_changes_pages_total[5m]))
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "More than 5 % of the change feed requests to {{ $labels.instance }} fail."
      - alert: QuorateFeedCursorExpired
        expr: increase(quorate_changes_expired_total[1h]) > 0
        labels:
          severity: warning
        annotations:
          summary: "A change feed consumer of {{ $labels.instance }} lost changes and must rebuild its copy."

  - name: quorate-replicas
    rules:
      - alert: QuorateQuarantinedKeys
        expr: quorate_quarantined_keys > 0
        for: 10m
        labels:
          severity: critical
        annotations:
          summary: "Corrupt keys awaiting recovery on {{ $labels.instance }}: {{ $value }}."
      - alert: QuorateDamageFound
        expr: increase(quorate_scrub_damaged_keys_total[1h]) > 0 or increase(quorate_scrub_gaps_total[1h]) > 0 or quorate_store_damaged > 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} found damage on its disk."
      - alert: QuorateUnsyncedPartitions
        expr: quorate_unsynced_partitions > 0
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has had unsynced partitions for 30 minutes; {{ $value }} do not count toward quorums."
      - alert: QuorateHintsWaiting
        expr: quorate_hints_waiting_keys > 0
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has had undelivered hints for an hour; {{ $value }} keys are pending."
      - alert: QuorateHintsFull
        expr: >-
          increase(quorate_hints_dropped_total{reason=~"full|no_room"}[10m]) > 0
          or increase(quorate_hints_refused_total[10m]) > 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot store more hints: node.hints.max_bytes or the disk reserve is reached."
      - alert: QuorateHintsTooOld
        expr: increase(quorate_hints_dropped_total{reason="too_old"}[1h]) > 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} dropped hints that waited longer than node.hints.window."
      - alert: QuorateHintsUnreadable
        # Unreadable hints stay on disk and are counted again at each startup, where increase() would miss them.
        expr: >-
          quorate_hints_unreadable_total > 0
          or increase(quorate_hints_dropped_total{reason="unreadable"}[1h]) > 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has hints that it cannot read."
      - alert: QuorateRepairFailing
        expr: increase(quorate_repair_failures_total[1h]) > 0
        for: 2h
        labels:
          severity: warning
        annotations:
          summary: "Anti-entropy on {{ $labels.instance }} keeps failing to repair keys."
      # Longer than node.repair.interval (1h by default), with room for a slow round.
      - alert: QuorateRepairStopped
        expr: >-
          sum by (job, namespace, cluster) (increase(quorate_repair_rounds_total[3h])) == 0
          and max by (job, namespace, cluster) (quorate_peers_up) > 1
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "No node has run anti-entropy for four hours."
      - alert: QuorateWorkerPaused
        expr: quorate_workers_paused > 0
        for: 4h
        labels:
          severity: warning
        annotations:
          summary: "Background workers of {{ $labels.instance }} that have been paused for hours: {{ $value }}."

  - name: quorate-layouts
    rules:
      - alert: QuorateChangeStuck
        expr: quorate_layouts_live > 1
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} reports a layout change in progress for over an hour."
      - alert: QuorateLayoutsDiffer
        expr: >-
          max by (job, namespace, cluster) (quorate_layout_newest)
          - min by (job, namespace, cluster) (quorate_layout_newest > 0) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Nodes have disagreed on the newest layout version for ten minutes."

  - name: quorate-backups
    rules:
      - alert: QuorateBackupTooOld
        expr: time() - max by (job, namespace, cluster) (quorate_backup_last_timestamp_seconds > 0) > 26 * 3600
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The last complete backup began more than 26 hours ago."
      - alert: QuorateArchiveBehind
        expr: quorate_archive_point_age_seconds > 120 or up{job=~"archive-quorate(-.+)?"} == 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The follower {{ $labels.instance }} is down, or its newest restore point is over two minutes old."

  - name: quorate-security
    rules:
      - alert: QuorateCertificateExpiring
        expr: (quorate_tls_expiry_timestamp_seconds > 0) - time() < 30 * 86400
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The certificate of {{ $labels.instance }} or its CA expires within 30 days."
      # A token that lasts less than an hour is meant to expire, and never fires.
      - alert: QuorateTokenExpiring
        expr: >-
          min by (job, namespace, cluster, token) (quorate_access_token_expiry_timestamp_seconds > 0) - time()
          < 14 * 86400
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "The token {{ $labels.token }} expires within 14 days."
