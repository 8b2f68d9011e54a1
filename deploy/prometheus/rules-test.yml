# promtool test rules rules-test.yml
rule_files: [rules.yml]
evaluation_interval: 1m
tests:
  - interval: 1m
    input_series:
      - series: kvstore_gaps{instance="a:1"}
        values: "1x10"
      - series: kvstore_shards_closed{instance="a:1"}
        values: "0x10"
      # This member is repaired by the others.
      - series: kvstore_gaps{instance="b:1"}
        values: "0x7 1 1 0"
      - series: kvstore_shards_closed{instance="b:1"}
        values: "0x10"
    alert_rule_test:
      - alertname: KvstoreDamaged
        eval_time: 9m
        exp_alerts:
          - exp_labels: { severity: warning, instance: "a:1" }
            exp_annotations: { summary: "a:1 cannot read some of its rows; its log names the file" }
  - interval: 1m
    input_series:
      - series: kvstore_refused_compaction_plans_total{instance="a:1"}
        values: "0 0 1x70"
    alert_rule_test:
      - alertname: KvstoreCompactionPlanRefused
        eval_time: 3m
        exp_alerts:
          - exp_labels: { severity: warning, instance: "a:1" }
            exp_annotations: { summary: "a:1 compacts by slower plans because of a bug; please report it with the log" }
      - alertname: KvstoreCompactionPlanRefused
        eval_time: 70m
  - interval: 1m
    input_series:
      - series: kvstore_peer_up{instance="a:1", peer="b:1"}
        values: "1 0 0 0 1"
      - series: kvstore_clock_ahead_seconds{instance="a:1"}
        values: "-0.3x5"
      - series: kvstore_error_answers_total{instance="a:1", class="5xx"}
        values: "0+60x15"
      - series: kvstore_requests_total{instance="a:1", op="put"}
        values: "0+600x15"
      - series: kvstore_failed_writes_total{instance="a:1"}
        values: "0+60x15"
      - series: kvstore_requests_total{instance="a:1", op="get"}
        values: "0+900x15"
      - series: kvstore_requests_total{instance="a:1", op="scan"}
        values: "0+100x15"
      - series: kvstore_request_keys_total{instance="a:1", op="mget"}
        values: "0x15"
      - series: kvstore_mgets_total{instance="a:1"}
        values: "0x15"
      - series: kvstore_failed_reads_total{instance="a:1"}
        values: "0+50x15"
      - series: kvstore_requests_total{instance="b:1", op="get"}
        values: "0+900x15"
      - series: kvstore_request_keys_total{instance="b:1", op="mget"}
        values: "0x15"
      - series: kvstore_mgets_total{instance="b:1"}
        values: "0x15"
      - series: kvstore_failed_reads_total{instance="b:1"}
        values: "0+0x15"
      # One client's 501s and probes: five times as many errors as accepted requests, all of which succeed.
      - series: kvstore_error_answers_total{instance="b:1", class="5xx"}
        values: "0+3000x15"
      - series: kvstore_requests_total{instance="b:1", op="put"}
        values: "0+600x15"
      - series: kvstore_failed_writes_total{instance="b:1"}
        values: "0+0x15"
      # a:1 is being removed, b:1 is a member, and c:1 is a single node, which has no kvstore_leaving.
      - series: kvstore_ready{instance="a:1"}
        values: "0x5"
      - series: kvstore_leaving{instance="a:1"}
        values: "1x5"
      - series: kvstore_ready{instance="b:1"}
        values: "0x5"
      - series: kvstore_leaving{instance="b:1"}
        values: "0x5"
      - series: kvstore_ready{instance="c:1"}
        values: "0x5"
      - series: kvstore_wal_sync_duration_seconds_bucket{instance="a:1", le="0.05"}
        values: "0+10x20"
      - series: kvstore_wal_sync_duration_seconds_bucket{instance="a:1", le="0.1"}
        values: "0+20x20"
      - series: kvstore_wal_sync_duration_seconds_bucket{instance="a:1", le="+Inf"}
        values: "0+20x20"
      - series: kvstore_certificate_end_timestamp_seconds{instance="a:1"}
        values: "1209700x5"
      - series: kvstore_certificate_end_timestamp_seconds{instance="b:1"}
        values: "0x5"
      - series: kvstore_reload_failed{instance="a:1"}
        values: "0 1x6 0"
    alert_rule_test:
      - alertname: KvstoreNotReady
        eval_time: 3m
        exp_alerts:
          - exp_labels: { severity: critical, instance: "b:1" }
            exp_annotations: { summary: "b:1 is not ready; its /ready says why" }
          - exp_labels: { severity: critical, instance: "c:1" }
            exp_annotations: { summary: "c:1 is not ready; its /ready says why" }
      - alertname: KvstoreReloadFailed
        eval_time: 5m
      - alertname: KvstoreReloadFailed
        eval_time: 6m
        exp_alerts:
          - exp_labels: { severity: warning, instance: "a:1" }
            exp_annotations: { summary: "a:1 cannot use a file of tokens, secrets, certificates or prefix rules; see its node.log" }
      - alertname: KvstoreReloadFailed
        eval_time: 8m
      - alertname: KvstoreCertificateEnds
        eval_time: 1m
      - alertname: KvstoreCertificateEnds
        eval_time: 2m
        exp_alerts:
          - exp_labels: { severity: warning, instance: "a:1" }
            exp_annotations: { summary: "a:1 needs a new certificate" }
      - alertname: KvstorePeerDown
        eval_time: 2m
      - alertname: KvstorePeerDown
        eval_time: 3m
        exp_alerts:
          - exp_labels: { severity: warning, instance: "a:1", peer: "b:1" }
            exp_annotations: { summary: "a:1 cannot reach b:1; its log says why" }
      - alertname: KvstorePeerDown
        eval_time: 4m
      - alertname: KvstoreClockOff
        eval_time: 3m
        exp_alerts:
          - exp_labels: { severity: warning, instance: "a:1" }
            exp_annotations: { summary: "the clock of a:1 is 0.3 s from most others': check NTP" }
      - alertname: KvstoreErrors
        eval_time: 12m
        exp_alerts:
          - exp_labels: { severity: warning, instance: "a:1" }
            exp_annotations: { summary: "a:1 fails 10% of its writes" }
      - alertname: KvstoreReadErrors
        eval_time: 12m
        exp_alerts:
          - exp_labels: { severity: warning, instance: "a:1" }
            exp_annotations: { summary: "a:1 fails 5% of its reads" }
      - alertname: KvstoreSlowDisk
        eval_time: 18m
        exp_alerts:
          - exp_labels: { severity: warning, instance: "a:1" }
            exp_annotations: { summary: "a:1: one durable write in a hundred takes 99ms" }
  - interval: 5m
    input_series:
      - series: kvstore_purge_held_seconds{instance="a:1", member="c:1", reason="member_down"}
        values: "85800+300x10"
      - series: kvstore_purge_held_seconds{instance="d:1", member="c:1", reason="member_down"}
        values: "85800+300x10"
      - series: kvstore_purge_overdue{instance="d:1"}
        values: "0x10"
      - series: kvstore_purge_by_age{instance="b:1"}
        values: "1x80"
    alert_rule_test:
      - alertname: KvstorePurgeHeld
        eval_time: 10m
      - alertname: KvstorePurgeHeld
        eval_time: 40m
        exp_alerts:
          - exp_labels: { severity: warning, instance: "a:1", member: "c:1", reason: member_down }
            exp_annotations:
              summary: >-
                c:1 has held up the purging of tombstones on a:1 for 1d 0h 30m 0s;
                start it, or see kvstore status
      - alertname: KvstorePurgeByAge
        eval_time: 5h
      - alertname: KvstorePurgeByAge
        eval_time: 6h30m
        exp_alerts:
          - exp_labels: { severity: warning, instance: "b:1" }
            exp_annotations: { summary: "b:1 purges tombstones by age alone, so deleted keys can come back; its /health says why" }
  - name: a member gets a new address, fails, vanishes and is removed, and then all vanish
    interval: 1m
    input_series:
      - series: up{job="kvstore", instance="a:1"}
        values: "1x50 stale"
      - series: up{job="kvstore", instance="b:1"}
        values: "1x50 stale"
      - series: up{job="kvstore", instance="c:1"}
        values: "1x10 stale"
      - series: up{job="kvstore", instance="d:1"}
        values: "_x10 1x9 0x9 stale"
      - series: kvstore_peer_up{job="kvstore", instance="a:1", peer="b:1"}
        values: "1x50 stale"
      - series: kvstore_peer_up{job="kvstore", instance="a:1", peer="c:1"}
        values: "1x19 0x19 stale"
    alert_rule_test:
      - alertname: KvstoreDown
        eval_time: 15m
      - alertname: KvstoreDown
        eval_time: 25m
        exp_alerts:
          - exp_labels: { severity: critical, job: kvstore, instance: "d:1" }
            exp_annotations: { summary: "d:1 does not answer" }
      - alertname: KvstoreDown
        eval_time: 35m
        exp_alerts:
          - exp_labels: { severity: critical, job: kvstore }
            exp_annotations: { summary: "members have vanished from the targets; kvstore cluster shows which" }
      - alertname: KvstoreDown
        eval_time: 45m
      - alertname: KvstoreDown
        eval_time: 55m
        exp_alerts:
          - exp_labels: { severity: critical, job: kvstore }
            exp_annotations: { summary: "members have vanished from the targets; kvstore cluster shows which" }
  - name: indexes and filters outgrow the memory
    interval: 5m
    input_series:
      - series: kvstore_unpinned_index_bytes{instance="a:1"}
        values: "0x11 1048576x11"
    alert_rule_test:
      - alertname: KvstoreIndexesOnDisk
        eval_time: 70m
      - alertname: KvstoreIndexesOnDisk
        eval_time: 100m
        exp_alerts:
          - exp_labels: { severity: warning, instance: "a:1" }
            exp_annotations:
              summary: "a:1 has no memory for 1MiB of indexes and filters; a higher MEMORY_LIMIT would speed up reads"
  - name: gets are refused for two minutes, writes and transactions rarely, and scans for long
    interval: 1m
    input_series:
      - series: kvstore_shed_requests_total{instance="a:1", kind="get"}
        values: "0x2 6000 12000x12"
      - series: kvstore_shed_requests_total{instance="a:1", kind="write"}
        values: "0+60x15"
      - series: kvstore_shed_requests_total{instance="b:1", kind="txn"}
        values: "0+1x15"
      - series: kvstore_requests_total{instance="a:1", op="get"}
        values: "0+600x15"
      - series: kvstore_requests_total{instance="a:1", op="scan"}
        values: "0+600x15"
      - series: kvstore_requests_total{instance="a:1", op="put"}
        values: "0+60000x15"
      - series: kvstore_requests_total{instance="b:1", op="txn"}
        values: "0x15"
      - series: kvstore_request_keys_total{instance="a:1", op="mget"}
        values: "0x15"
      - series: kvstore_mgets_total{instance="a:1"}
        values: "0x15"
      - series: kvstore_shed_requests_total{instance="a:1", kind="scan"}
        values: "0+600x15"
    alert_rule_test:
      - alertname: KvstoreOverloaded
        eval_time: 6m
        exp_alerts:
          - exp_labels: { severity: warning, instance: "a:1", kind: scan }
            exp_annotations:
              summary: "a:1 refuses 10 scan requests a second for overload; send fewer, or add capacity"
  - name: of ten multi-gets a second with 500 keys each, eight are refused and one fails
    interval: 1m
    input_series:
      - series: kvstore_shed_requests_total{instance="a:1", kind="mget"}
        values: "0+480x15"
      - series: kvstore_failed_reads_total{instance="a:1"}
        values: "0+60x15"
      - series: kvstore_mgets_total{instance="a:1"}
        values: "0+600x15"
      - series: kvstore_requests_total{instance="a:1", op="get"}
        values: "0+60000x15"
      - series: kvstore_request_keys_total{instance="a:1", op="mget"}
        values: "0+60000x15"
    alert_rule_test:
      - alertname: KvstoreOverloaded
        eval_time: 10m
        exp_alerts:
          - exp_labels: { severity: warning, instance: "a:1", kind: mget }
            exp_annotations:
              summary: "a:1 refuses 8 mget requests a second for overload; send fewer, or add capacity"
      - alertname: KvstoreReadErrors
        eval_time: 10m
        exp_alerts:
          - exp_labels: { severity: warning, instance: "a:1" }
            exp_annotations:
              summary: "a:1 fails 10% of its reads"
  - name: a disk is saturated for a moment, then by writes, and then by reads
    interval: 1m
    input_series:
      - series: kvstore_disk_saturated{instance="a:1"}
        values: "1x4 0x9 1x40"
      - series: kvstore_disk_saturated_by_reads{instance="a:1"}
        values: "0x39 1x15"
    alert_rule_test:
      - alertname: KvstoreDiskSaturated
        eval_time: 12m
      - alertname: KvstoreDiskSaturated
        eval_time: 35m
        exp_alerts:
          - exp_labels: { severity: warning, instance: "a:1" }
            exp_annotations:
              summary: "requests wait for the disk of a:1; a faster disk would help"
      - alertname: KvstoreDiskSaturated
        eval_time: 50m
        exp_alerts:
          - exp_labels: { severity: warning, instance: "a:1" }
            exp_annotations:
              summary: "requests wait for the disk of a:1; more memory would help"
  - name: a prefix reaches 90 % of its limit, and another node has no limits
    interval: 1m
    input_series:
      - series: kvstore_prefix_used_bytes{job="kvstore", instance="a:1", prefix="team-a/"}
        values: "89x4 90x4"
      - series: kvstore_prefix_limit_bytes{job="kvstore", instance="a:1", prefix="team-a/"}
        values: "100x9"
      - series: kvstore_prefix_used_bytes{job="other", instance="b:1"}
        values: "0x9"
      - series: kvstore_prefix_limit_bytes{job="other", instance="b:1"}
        values: "0x9"
    alert_rule_test:
      - alertname: KvstorePrefixFilling
        eval_time: 4m
      - alertname: KvstorePrefixFilling
        eval_time: 7m
        exp_alerts:
          - exp_labels: { severity: warning, job: kvstore, prefix: team-a/ }
            exp_annotations: { summary: "the prefix team-a/ uses 90% of its max-size" }
  - name: a backup is downloaded, the node restarts, and the next backup is late
    interval: 5m
    input_series:
      - series: kvstore_backup_timestamp_seconds{job="kvstore", instance="a:1", state="downloaded"}
        values: "0x11 3600x11 0x450"
      - series: kvstore_backup_timestamp_seconds{job="kvstore", instance="a:1", state="kept"}
        values: "0x461 138600x12"
      - series: kvstore_backup_timestamp_seconds{job="without-backups", instance="b:1", state="kept"}
        values: "0x474"
    alert_rule_test:
      - alertname: KvstoreBackupOld
        eval_time: 36h
      - alertname: KvstoreBackupOld
        eval_time: 38h
        exp_alerts:
          - exp_labels: { severity: warning, job: kvstore }
            exp_annotations: { summary: "no backup has succeeded for 1d 13h 0m 0s" }
      - alertname: KvstoreBackupOld
        eval_time: 39h
  - name: a window of history is removed, and put back
    interval: 5m
    input_series:
      - series: kvstore_history_grace_seconds{instance="a:1"}
        values: "0 86400-300x3 0x3"
    alert_rule_test:
      - alertname: KvstoreHistoryErasing
        eval_time: 15m
        exp_alerts:
          - exp_labels: { severity: warning, instance: "a:1" }
            exp_annotations: { summary: "a:1 erases the history beyond a removed or shortened window in 23h 50m 0s; its node.log names the keys" }
      - alertname: KvstoreHistoryErasing
        eval_time: 30m
  - name: history gives way to a filling disk
    interval: 5m
    input_series:
      - series: kvstore_history_shortfall_seconds{instance="a:1"}
        values: "0x11 7200x11"
    alert_rule_test:
      - alertname: KvstoreHistoryShort
        eval_time: 70m
      - alertname: KvstoreHistoryShort
        eval_time: 80m
        exp_alerts:
          - exp_labels: { severity: warning, instance: "a:1" }
            exp_annotations: { summary: "a:1 lacks 2h 0m 0s of history; keep a fifth of its disk free" }
  - name: compaction falls behind
    interval: 1m
    input_series:
      # The merges of runs lag, although level 0 is short.
      - series: kvstore_shards{instance="a:1"}
        values: "2x20"
      - series: kvstore_l0_files{instance="a:1"}
        values: "4x20"
      - series: kvstore_compaction_backlog{instance="a:1"}
        values: "26x20"
      # One of eight shards is throttled all the time.
      - series: kvstore_shards{instance="c:1"}
        values: "8x20"
      - series: kvstore_compaction_backlog{instance="c:1"}
        values: "18x20"
      - series: kvstore_throttled_seconds_total{instance="c:1"}
        values: "0+60x20"
      - series: kvstore_shards_throttled{instance="c:1"}
        values: "1x20"
      # Each of 64 shards is throttled for a hundredth of the time.
      - series: kvstore_shards{instance="e:1"}
        values: "64x20"
      - series: kvstore_throttled_seconds_total{instance="e:1"}
        values: "0+38x20"
      - series: kvstore_shards_throttled{instance="e:1"}
        values: "0 1 0 0 2 1 0 1 0 0 1 1 0 0 1 0 2 0 0 1 1"
      # Both shards have a backlog at the limit, and are throttled only now and then.
      - series: kvstore_shards{instance="d:1"}
        values: "2x20"
      - series: kvstore_compaction_backlog{instance="d:1"}
        values: "24x20"
      - series: kvstore_throttled_seconds_total{instance="d:1"}
        values: "0+20x20"
    alert_rule_test:
      - alertname: KvstoreCompactionBehind
        eval_time: 9m
      - alertname: KvstoreCompactionBehind
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: warning, instance: "a:1" }
            exp_annotations: { summary: "a:1 writes faster than it compacts; its writes are slowed" }
          - exp_labels: { severity: warning, instance: "c:1" }
            exp_annotations: { summary: "c:1 writes faster than it compacts; its writes are slowed" }
