# Alert tests for the incidents in docs/guides/failure-cookbook.md. Each checks the exact set of firing alerts. Run
# with: promtool test rules quorate.test.yml
rule_files:
  - quorate.rules.yml

evaluation_interval: 1m

tests:
  - name: healthy cluster
    interval: 1m
    input_series:
      - series: up{job="quorate", instance="alpha:7401"}
        values: 1x300
      - series: quorate_members{job="quorate", instance="alpha:7401"}
        values: 3x300
      - series: quorate_peers_up{job="quorate", instance="alpha:7401"}
        values: 3x300
      - series: quorate_read_only{job="quorate", instance="alpha:7401"}
        values: 0x300
      - series: quorate_disk_free_bytes{job="quorate", instance="alpha:7401"}
        values: 50000000000x300
      - series: quorate_disk_reserve_bytes{job="quorate", instance="alpha:7401"}
        values: 5000000000x300
      - series: quorate_deletes_only{job="quorate", instance="alpha:7401"}
        values: 0x300
      - series: quorate_hints_waiting_keys{job="quorate", instance="alpha:7401"}
        values: 7x50 0x250
      - series: quorate_repair_rounds_total{job="quorate", instance="alpha:7401"}
        values: 0+1x300
      - series: quorate_writes_total{job="quorate", instance="alpha:7401", level="quorum", outcome="ok"}
        values: 0+600x300
      - series: quorate_writes_total{job="quorate", instance="alpha:7401", level="quorum", outcome="unknown"}
        values: 0+1x300
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 4h
        exp_samples: []

  - name: only its peers report a stalling node, which then recovers
    interval: 1m
    input_series:
      - series: up{job="quorate", instance="alpha:7401"}
        values: 1x400
      - series: quorate_member_degraded{job="quorate", instance="alpha:7401", member="alpha", cause="stalls"}
        values: 0x30
      - series: quorate_member_degraded{job="quorate", instance="alpha:7401", member="gamma", cause="stalls"}
        values: _x5 1x10 stale
      - series: quorate_member_degraded{job="quorate", instance="beta:7401", member="gamma", cause="stalls"}
        values: _x5 1x10 stale
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples: []
      - expr: count by (alertname, member, cause) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - labels: '{alertname="QuorateMemberDegraded", member="gamma", cause="stalls"}'
            value: 1
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 18m
        exp_samples: []

  - name: a node was killed
    interval: 1m
    input_series:
      - series: up{job="quorate", instance="alpha:7401"}
        values: 1x300
      - series: up{job="quorate", instance="gamma:7401"}
        values: 1x10 0x290
      - series: quorate_members{job="quorate", instance="alpha:7401"}
        values: 3x300
      - series: quorate_peers_up{job="quorate", instance="alpha:7401"}
        values: 3x10 2x290
      - series: quorate_layout_newest{job="quorate", instance="alpha:7401"}
        values: 1x300
      - series: quorate_layout_newest{job="quorate", instance="gamma:7401"}
        values: 1x10 stale
      - series: quorate_hints_waiting_keys{job="quorate", instance="alpha:7401"}
        values: 0x10 40x290
      - series: quorate_repair_rounds_total{job="quorate", instance="alpha:7401"}
        values: 0+1x300
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - labels: '{alertname="QuorateMemberDown"}'
            value: 1
          - labels: '{alertname="QuorateNodeDown"}'
            value: 1
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 2h
        exp_samples:
          - labels: '{alertname="QuorateHintsWaiting"}'
            value: 1
          - labels: '{alertname="QuorateMemberDown"}'
            value: 1
          - labels: '{alertname="QuorateNodeDown"}'
            value: 1

  - name: a removed node still runs and a worker is left paused
    interval: 1m
    input_series:
      - series: up{job="quorate", instance="gamma:7401"}
        values: 1x300
      - series: quorate_serving{job="quorate", instance="gamma:7401"}
        values: 1x10 0x290
      - series: quorate_workers_paused{job="quorate", instance="alpha:7401"}
        values: 0x10 1x290
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1h
        exp_samples:
          - labels: '{alertname="QuorateNotServing"}'
            value: 1
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 290m
        exp_samples:
          - labels: '{alertname="QuorateNotServing"}'
            value: 1
          - labels: '{alertname="QuorateWorkerPaused"}'
            value: 1

  - name: an isolated node receives quorum requests
    interval: 1m
    input_series:
      - series: up{job="quorate", instance="gamma:7401"}
        values: 1x60
      - series: quorate_members{job="quorate", instance="gamma:7401"}
        values: 3x60
      - series: quorate_peers_up{job="quorate", instance="gamma:7401"}
        values: 3x10 1x50
      - series: quorate_quorum_unavailable_total{job="quorate", instance="gamma:7401"}
        values: 0x10 0+120x50
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - labels: '{alertname="QuorateMemberDown"}'
            value: 1
          - labels: '{alertname="QuorateQuorumUnavailable"}'
            value: 1

  - name: directory rollbacks and copies around a two-hour gap in scraping
    interval: 1m
    input_series:
      - series: up{job="quorate", instance="alpha:7401"}
        values: 1x400
      - series: quorate_rollback_proofs_total{job="quorate", instance="alpha:7401"}
        values: 1x100 _x120 1x200
      - series: quorate_dot_clashes_total{job="quorate", instance="alpha:7401"}
        values: 1x100 _x120 1x200
      - series: quorate_gossip_twins_total{job="quorate", instance="alpha:7401"}
        values: 2x100 _x120 2x200
      - series: quorate_rollback_proofs_total{job="quorate", instance="beta:7401"}
        values: 0x100 _x120 1x200
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples:
          - labels: '{alertname="QuorateCopiedDirectory", instance="alpha:7401"}'
            value: 1
          - labels: '{alertname="QuorateDirectoryWentBack", instance="alpha:7401"}'
            value: 1
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 90m
        exp_samples: []
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 240m
        exp_samples:
          - labels: '{alertname="QuorateDirectoryWentBack", instance="beta:7401"}'
            value: 1
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 5h
        exp_samples: []

  - name: a disk fills up
    interval: 1m
    input_series:
      - series: up{job="quorate", instance="alpha:7401"}
        values: 1x400
      - series: quorate_disk_free_bytes{job="quorate", instance="beta:7401"}
        values: 9000000000x29 4000000000x30
      - series: quorate_disk_reserve_bytes{job="quorate", instance="beta:7401"}
        values: 5000000000x60
      - series: quorate_deletes_only{job="quorate", instance="beta:7401"}
        values: 0x29 1x30
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - labels: '{alertname="QuorateDiskFilling"}'
            value: 1
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 45m
        exp_samples:
          - labels: '{alertname="QuorateDiskFull"}'
            value: 1

  - name: a commit failed
    interval: 1m
    input_series:
      - series: up{job="quorate", instance="alpha:7401"}
        values: 1x400
      - series: quorate_read_only{job="quorate", instance="beta:7401"}
        values: 0x5 1x5
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 7m
        exp_samples:
          - labels: '{alertname="QuorateReadOnly"}'
            value: 1

  - name: a fleet has closed its stores
    interval: 1m
    input_series:
      - series: up{job="quorate", instance="alpha:7401"}
        values: 1x400
      - series: quorate_fleet_data_lost{job="quorate", instance="beta:7401"}
        values: 0x5 1x5
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 9m
        exp_samples:
          - labels: '{alertname="QuorateFleetDataLost"}'
            value: 1

  - name: a clock drifts
    interval: 1m
    input_series:
      - series: up{job="quorate", instance="alpha:7401"}
        values: 1x400
      - series: quorate_clock_offset_seconds{job="quorate", instance="beta:7401"}
        values: 0-0.05x20
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - labels: '{alertname="QuorateClockOff"}'
            value: 1

  - name: a scrub finds corrupt keys that no other replica has
    interval: 1m
    input_series:
      - series: up{job="quorate", instance="alpha:7401"}
        values: 1x400
      - series: quorate_scrub_damaged_keys_total{job="quorate", instance="beta:7401"}
        values: 0x5 2x55
      - series: quorate_quarantined_keys{job="quorate", instance="beta:7401"}
        values: 0x5 2x55
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples:
          - labels: '{alertname="QuorateDamageFound"}'
            value: 1
          - labels: '{alertname="QuorateQuarantinedKeys"}'
            value: 1

  - name: hint storage is full
    interval: 1m
    input_series:
      - series: up{job="quorate", instance="alpha:7401"}
        values: 1x400
      - series: quorate_hints_dropped_total{job="quorate", instance="alpha:7401", reason="full"}
        values: 0x5 0+30x25
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 12m
        exp_samples:
          - labels: '{alertname="QuorateHintsFull"}'
            value: 1

  - name: reads at one level are slow
    interval: 1m
    input_series:
      - series: up{job="quorate", instance="alpha:7401"}
        values: 1x400
      - series: quorate_read_duration_seconds_bucket{job="quorate", instance="alpha:7401", level="all", le="0.1"}
        values: 0+90x60
      - series: quorate_read_duration_seconds_bucket{job="quorate", instance="alpha:7401", level="all", le="0.5"}
        values: 0+100x60
      - series: quorate_read_duration_seconds_bucket{job="quorate", instance="alpha:7401", level="all", le="+Inf"}
        values: 0+100x60
      - series: quorate_read_duration_seconds_bucket{job="quorate", instance="alpha:7401", level="one", le="0.1"}
        values: 0+100x60
      - series: quorate_read_duration_seconds_bucket{job="quorate", instance="alpha:7401", level="one", le="+Inf"}
        values: 0+100x60
    promql_expr_test:
      - expr: count by (alertname, level) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples:
          - labels: '{alertname="QuorateSlowReads", level="all"}'
            value: 1

  - name: a stuck layout change blocks anti-entropy
    interval: 1m
    input_series:
      - series: up{job="quorate", instance="alpha:7401"}
        values: 1x400
      - series: quorate_layouts_live{job="quorate", instance="alpha:7401"}
        values: 1x10 2x400
      - series: quorate_layout_newest{job="quorate", instance="alpha:7401"}
        values: 1x10 2x400
      - series: quorate_layout_newest{job="quorate", instance="beta:7401"}
        values: 1x40 2x360
      - series: quorate_repair_rounds_total{job="quorate", instance="alpha:7401"}
        values: 12x410
      - series: quorate_peers_up{job="quorate", instance="alpha:7401"}
        values: 3x410
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples:
          - labels: '{alertname="QuorateLayoutsDiffer"}'
            value: 1
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 6h
        exp_samples:
          - labels: '{alertname="QuorateChangeStuck"}'
            value: 1
          - labels: '{alertname="QuorateRepairStopped"}'
            value: 1

  - name: only a certificate close to expiry fires
    interval: 1m
    input_series:
      - series: up{job="quorate", instance="alpha:7401"}
        values: 1x400
      - series: quorate_tls_expiry_timestamp_seconds{job="quorate", instance="alpha:7401"}
        values: 86400x30
      - series: quorate_tls_expiry_timestamp_seconds{job="quorate", instance="beta:7401"}
        values: 8640000x30
      - series: quorate_tls_expiry_timestamp_seconds{job="quorate", instance="gamma:7401"}
        values: 0x30
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - labels: '{alertname="QuorateCertificateExpiring"}'
            value: 1

  - name: only a token close to expiry fires
    interval: 1m
    input_series:
      - series: up{job="quorate", instance="alpha:7401"}
        values: 1x400
      - series: quorate_access_token_expiry_timestamp_seconds{job="quorate", instance="alpha:7401", token="soon"}
        values: 864000x400
      - series: quorate_access_token_expiry_timestamp_seconds{job="quorate", instance="alpha:7401", token="later"}
        values: 8640000x400
      - series: quorate_access_token_expiry_timestamp_seconds{job="quorate", instance="alpha:7401", token=""}
        values: 0x400
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 70m
        exp_samples:
          - labels: '{alertname="QuorateTokenExpiring"}'
            value: 1

  - name: Redis errors fire only above their share of the commands
    interval: 1m
    input_series:
      - series: up{job="quorate", instance="alpha:7401"}
        values: 1x400
      - series: quorate_redis_commands_total{job="quorate", instance="alpha:7401"}
        values: 0+10000x60
      - series: quorate_redis_retryable_errors_total{job="quorate", instance="alpha:7401"}
        values: 0+200x30 6000x29
      - series: quorate_redis_unknown_outcomes_total{job="quorate", instance="alpha:7401"}
        values: 0+5x60
      - series: quorate_redis_commands_total{job="quorate", instance="beta:7401"}
        values: 0+10000x60
      - series: quorate_redis_retryable_errors_total{job="quorate", instance="beta:7401"}
        values: 0+50x60
      - series: quorate_redis_unknown_outcomes_total{job="quorate", instance="beta:7401"}
        values: 0+20x30 600x29
      - series: quorate_redis_commands_total{job="quorate", instance="gamma:7401"}
        values: 0x60
      - series: quorate_redis_retryable_errors_total{job="quorate", instance="gamma:7401"}
        values: 0x60
      - series: quorate_redis_unknown_outcomes_total{job="quorate", instance="gamma:7401"}
        values: 0x60
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples: []
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - labels: '{alertname="QuorateRedisRejecting", instance="alpha:7401"}'
            value: 1
          - labels: '{alertname="QuorateRedisUnknownWrites", instance="beta:7401"}'
            value: 1
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 40m
        exp_samples: []

  - name: a burst of Redis, watch and feed errors at a restart does not fire
    interval: 1m
    input_series:
      - series: up{job="quorate", instance="alpha:7401"}
        values: 1x400
      - series: quorate_redis_commands_total{job="quorate", instance="alpha:7401"}
        values: 0+10000x30
      - series: quorate_redis_retryable_errors_total{job="quorate", instance="alpha:7401"}
        values: 0x9 5000x20
      - series: quorate_redis_unknown_outcomes_total{job="quorate", instance="alpha:7401"}
        values: 0x9 500x20
      - series: quorate_redis_protocol_errors_total{job="quorate", instance="alpha:7401"}
        values: 0x9 50x20
      - series: quorate_watch_rejected_total{job="quorate", instance="alpha:7401"}
        values: 0x9 500x20
      - series: quorate_changes_pages_total{job="quorate", instance="alpha:7401"}
        values: 0+60x30
      - series: quorate_changes_failures_total{job="quorate", instance="alpha:7401"}
        values: 0x9 500x20
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 11m
        exp_samples: []
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 14m
        exp_samples: []
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 21m
        exp_samples: []

  - name: an HTTP health check points at the Redis port
    interval: 1m
    input_series:
      - series: up{job="quorate", instance="alpha:7401"}
        values: 1x400
      - series: quorate_redis_commands_total{job="quorate", instance="alpha:7401"}
        values: 0x30
      - series: quorate_redis_protocol_errors_total{job="quorate", instance="alpha:7401"}
        values: 0+6x30
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples: []
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - labels: '{alertname="QuorateRedisProtocolErrors", instance="alpha:7401"}'
            value: 1

  - name: all watchers connect to one node
    interval: 1m
    input_series:
      - series: up{job="quorate", instance="alpha:7401"}
        values: 1x400
      - series: quorate_watch_rejected_total{job="quorate", instance="alpha:7401"}
        values: 0+30x30
      - series: quorate_watch_rejected_total{job="quorate", instance="beta:7401"}
        values: 0x30
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples: []
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - labels: '{alertname="QuorateWatchesRejected", instance="alpha:7401"}'
            value: 1

  - name: backups stop, and one node never heard of any, beside a healthy cluster with another layout
    interval: 5m
    input_series:
      - series: quorate_backup_last_timestamp_seconds{job="quorate", cluster="b", instance="delta:7401"}
        values: 1+300x400
      - series: quorate_layout_newest{job="quorate", cluster="b", instance="delta:7401"}
        values: 7x400
      - series: quorate_layout_newest{job="quorate", instance="alpha:7401"}
        values: 1x400
      - series: up{job="quorate", instance="alpha:7401"}
        values: 1x400
      - series: quorate_backup_last_timestamp_seconds{job="quorate", instance="alpha:7401"}
        values: 0x11 3600x330
      - series: quorate_backup_last_timestamp_seconds{job="quorate", instance="beta:7401"}
        values: 0x341
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1600m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1650m
        exp_samples:
          - labels: '{alertname="QuorateBackupTooOld"}'
            value: 1

  - name: one follower keeps up, one falls behind and one is down
    interval: 1m
    input_series:
      - series: up{job="quorate", instance="alpha:7401"}
        values: 1x20
      - series: quorate_archive_point_age_seconds{job="archive-quorate", instance="a:7409", bucket="a"}
        values: 30x20
      - series: quorate_archive_point_age_seconds{job="archive-quorate", instance="b:7409", bucket="b"}
        values: 5+60x20
      - series: up{job="archive-quorate", instance="c:7409"}
        values: 1 0x19
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - labels: '{alertname="QuorateArchiveBehind"}'
            value: 2

  - name: change feeds fail on one node and rarely on another
    interval: 1m
    input_series:
      - series: up{job="quorate", instance="alpha:7401"}
        values: 1x400
      - series: quorate_changes_pages_total{job="quorate", instance="alpha:7401"}
        values: 0x30
      - series: quorate_changes_failures_total{job="quorate", instance="alpha:7401"}
        values: 0+12x30
      - series: quorate_changes_pages_total{job="quorate", instance="beta:7401"}
        values: 0+100x30
      - series: quorate_changes_failures_total{job="quorate", instance="beta:7401"}
        values: 0+2x30
      - series: quorate_changes_pages_total{job="quorate", instance="gamma:7401"}
        values: 0x30
      - series: quorate_changes_failures_total{job="quorate", instance="gamma:7401"}
        values: 0x30
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples: []
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - labels: '{alertname="QuorateFeedFailing", instance="alpha:7401"}'
            value: 1

  - name: a consumer returns after the retention of its feed
    interval: 1m
    input_series:
      - series: up{job="quorate", instance="alpha:7401"}
        values: 1x400
      - series: quorate_changes_expired_total{job="quorate", instance="alpha:7401"}
        values: 0x9 1x110
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples: []
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 12m
        exp_samples:
          - labels: '{alertname="QuorateFeedCursorExpired", instance="alpha:7401"}'
            value: 1
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 90m
        exp_samples: []

  - name: a bucket nears its quota, which alerts once for all nodes, until the quota is raised
    interval: 1m
    input_series:
      - series: up{job="quorate", instance="alpha:7401"}
        values: 1x400
      - series: quorate_bucket_quota_used_ratio{job="quorate", instance="alpha:7401", bucket="orders"}
        values: 0.8x9 0.95x19 0.4x10
      - series: quorate_bucket_quota_used_ratio{job="quorate", instance="beta:7401", bucket="orders"}
        values: 0.8x9 0.95x19 0.4x10
      - series: quorate_bucket_quota_used_ratio{job="quorate", instance="alpha:7401", bucket="carts"}
        values: 0.6x40
      - series: quorate_bucket_quota_used_ratio{job="quorate", instance="beta:7401", bucket="carts"}
        values: 0.6x40
      - series: quorate_bucket_quota_used_ratio{job="quorate", instance="alpha:7401", bucket="(others)"}
        values: 0x40
    promql_expr_test:
      - expr: count by (alertname, bucket) (ALERTS{alertstate="firing"})
        eval_time: 12m
        exp_samples: []
      - expr: count by (alertname, bucket) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - labels: '{alertname="QuorateBucketNearlyFull", bucket="orders"}'
            value: 1
      - expr: count by (alertname, bucket) (ALERTS{alertstate="firing"})
        eval_time: 35m
        exp_samples: []

  - name: one bucket is limited for half an hour, and another in one burst
    interval: 1m
    input_series:
      - series: up{job="quorate", instance="alpha:7401"}
        values: 1x400
      - series: quorate_bucket_limited_total{job="quorate", instance="alpha:7401", bucket="orders"}
        values: 0+60x30 1800x20
      - series: quorate_bucket_limited_total{job="quorate", instance="beta:7401", bucket="orders"}
        values: 0+6x30 180x20
      - series: quorate_bucket_limited_total{job="quorate", instance="alpha:7401", bucket="carts"}
        values: 0x16 5000x33
    promql_expr_test:
      - expr: count by (alertname, bucket) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples: []
      - expr: count by (alertname, bucket) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - labels: '{alertname="QuorateRequestsLimited", bucket="orders"}'
            value: 1
      - expr: count by (alertname, bucket) (ALERTS{alertstate="firing"})
        eval_time: 45m
        exp_samples: []

  - name: the targets of one cluster vanish, and another cluster replaces a pod
    interval: 1m
    input_series:
      - series: up{job="quorate", cluster="a", instance="alpha:7401"}
        values: 1x5 stale
      - series: up{job="quorate", cluster="b", instance="alpha:7401"}
        values: 1x5 stale
      - series: up{job="quorate", cluster="b", instance="beta:7401"}
        values: _x8 1x30
    promql_expr_test:
      - expr: count by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 9m
        exp_samples: []
      - expr: count by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - labels: '{alertname="QuorateTargetsMissing", cluster="a"}'
            value: 1

  - name: there never was a target
    interval: 1m
    input_series:
      - series: up{job="other", instance="alpha:9100"}
        values: 0x20
    promql_expr_test:
      - expr: count by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - labels: '{alertname="QuorateTargetsMissing"}'
            value: 1

  - name: a node is down in a cluster with its own job
    interval: 1m
    input_series:
      - series: up{job="quorate-eu", instance="alpha:7401"}
        values: 0x20
    promql_expr_test:
      - expr: count by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - labels: '{alertname="QuorateNodeDown"}'
            value: 1

  - name: loads and transactions fail in one cluster, and rarely in a busier one
    interval: 1m
    input_series:
      - series: up{job="quorate", cluster="a", instance="alpha:7401"}
        values: 1x30
      - series: quorate_cache_loads_total{job="quorate", cluster="a", instance="alpha:7401"}
        values: 0+60x30
      - series: quorate_cache_load_failures_total{job="quorate", cluster="a", instance="alpha:7401"}
        values: 0+30x30
      - series: quorate_transactions_completed_total{job="quorate", cluster="a", instance="alpha:7401"}
        values: 0+60x30
      - series: quorate_transactions_failed_total{job="quorate", cluster="a", instance="alpha:7401"}
        values: 0+30x30
      - series: quorate_cache_loads_total{job="quorate", cluster="b", instance="alpha:7401"}
        values: 0+6000x30
      - series: quorate_cache_load_failures_total{job="quorate", cluster="b", instance="alpha:7401"}
        values: 0+30x30
      - series: quorate_transactions_completed_total{job="quorate", cluster="b", instance="alpha:7401"}
        values: 0+6000x30
      - series: quorate_transactions_failed_total{job="quorate", cluster="b", instance="alpha:7401"}
        values: 0+30x30
    promql_expr_test:
      - expr: count by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples: []
      - expr: count by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - labels: '{alertname="QuorateCacheLoadsFailing", cluster="a"}'
            value: 1
          - labels: '{alertname="QuorateTransactionsFailing", cluster="a"}'
            value: 1
