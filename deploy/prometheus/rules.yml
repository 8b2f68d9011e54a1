# promtool check rules rules.yml; promtool test rules rules-test.yml
groups:
  - name: kvstore
    rules:
      # A pod that has vanished from DNS has no series at all. So this also fires if no target is left, or if their number
      # has fallen below that of the members.
      - alert: KvstoreDown
        expr: >
          up{job="kvstore"} == 0
          or absent(up{job="kvstore"})
          or count by (job) (up{job="kvstore"})
            < max_over_time(count by (job) (up{job="kvstore"})[7d:5m])
            < min by (job) (count by (job, instance) (kvstore_peer_up)) + 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: >-
            {{ with $labels.instance }}{{ . }} does not answer{{ else }}members have vanished from the targets;
            kvstore cluster shows which{{ end }}

      # A member that is being removed or filled is not ready on purpose, for as long as its rows move.
      - alert: KvstoreNotReady
        expr: kvstore_ready == 0 unless kvstore_leaving == 1 unless kvstore_filling == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} is not ready; its /ready says why"

      - alert: KvstorePeerDown
        expr: kvstore_peer_up == 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot reach {{ $labels.peer }}; its log says why"

      # Tombstones take up space and slow down scans for as long as this lasts.
      - alert: KvstorePurgeHeld
        expr: kvstore_purge_held_seconds > 24 * 3600 unless on (job, instance) kvstore_purge_overdue == 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: >-
            {{ $labels.member }} has held up the purging of tombstones on {{ $labels.instance }} for
            {{ $value | humanizeDuration }}; {{ if eq $labels.reason "member_down" }}start it, or see
            kvstore status{{ else }}its anti-entropy is slow or fails{{ end }}

      # The delay leaves time for a rolling upgrade.
      - alert: KvstorePurgeByAge
        expr: kvstore_purge_by_age > 0
        for: 6h
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} purges tombstones by age alone, so deleted keys can come back; its /health says why"

      # Half of the limit for one member. Beyond the limit whole slices are sent when that member is back.
      - alert: KvstoreHintsPiledUp
        expr: kvstore_hint_bytes > 1073741824
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} keeps {{ $value | humanize1024 }}B for members that are away"

      # Beyond 0.5 s the node refuses writes.
      - alert: KvstoreClockOff
        expr: abs(kvstore_clock_ahead_seconds) > 0.1
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "the clock of {{ $labels.instance }} is {{ $value }} s from most others': check NTP"

      - alert: KvstoreDiskFilling
        expr: kvstore_disk_free_bytes / kvstore_disk_bytes < 0.15
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: {{ $value | humanizePercentage }} of the disk is free"

      - alert: KvstoreDiskFull
        expr: kvstore_shards_full > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} refuses writes: its disk is full or fails"

      # A damaged node stays ready, so KvstoreNotReady does not fire. The delay lets other replicas repair it.
      - alert: KvstoreDamaged
        expr: kvstore_gaps + kvstore_shards_closed > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot read some of its rows; its log names the file"

      - alert: KvstoreCompactionPlanRefused
        expr: increase(kvstore_refused_compaction_plans_total[1h]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} compacts by slower plans because of a bug; please report it with the log"

      # Every member reports the size in the whole cluster.
      - alert: KvstorePrefixFilling
        expr: max by (job, prefix) (kvstore_prefix_used_bytes / (kvstore_prefix_limit_bytes > 0)) >= 0.9
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "the prefix {{ $labels.prefix }} uses {{ $value | humanizePercentage }} of its max-size"

      # Writers are slowed from a backlog of 8, if MAX_L0_FILES is 4, its default.
      # The throttled time is a sum over the shards. It counts if one is always throttled, or all are for a tenth.
      - alert: KvstoreCompactionBehind
        expr: >-
          kvstore_compaction_backlog / kvstore_shards > 12
          or rate(kvstore_throttled_seconds_total[5m]) > 0.5
          and (kvstore_shards_throttled > 0 or rate(kvstore_throttled_seconds_total[5m]) / kvstore_shards > 0.1)
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} writes faster than it compacts; its writes are slowed"

      # The refusals of a kind exceed a hundredth of the accepted reads, scans or writes, and one in ten seconds.
      # kvstore_requests_total counts each key of an /mget as a get, so those keys are replaced by their requests.
      - alert: KvstoreOverloaded
        expr: >-
          rate(kvstore_shed_requests_total{kind=~"get|mget"}[2m]) > on (instance) group_left
          0.01 * (
            sum by (instance) (rate(kvstore_requests_total{op="get"}[2m]))
            - sum by (instance) (rate(kvstore_request_keys_total{op="mget"}[2m]))
            + sum by (instance) (rate(kvstore_mgets_total[2m]))
          ) + 0.1
          or rate(kvstore_shed_requests_total{kind=~"scan|past"}[2m]) > on (instance) group_left
          0.01 * sum by (instance) (rate(kvstore_requests_total{op="scan"}[2m])) + 0.1
          or rate(kvstore_shed_requests_total{kind!~"get|mget|scan|past"}[2m]) > on (instance) group_left
          0.01 * sum by (instance) (rate(kvstore_requests_total{op!~"get|scan"}[2m])) + 0.1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: >-
            {{ $labels.instance }} refuses {{ $value | humanize }} {{ $labels.kind }} requests a second for overload;
            send fewer, or add capacity

      - alert: KvstoreIndexesOnDisk
        expr: kvstore_unpinned_index_bytes > 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: >-
            {{ $labels.instance }} has no memory for {{ $value | humanize1024 }}B of indexes and filters;
            a higher MEMORY_LIMIT would speed up reads

      - alert: KvstoreDiskSaturated
        expr: avg_over_time(kvstore_disk_saturated_by_reads[5m]) and avg_over_time(kvstore_disk_saturated[5m]) > 0.5
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: >-
            requests wait for the disk of {{ $labels.instance }};
            {{ if gt $value 0.25 }}more memory{{ else }}a faster disk{{ end }} would help

      - alert: KvstoreSlowDisk
        expr: histogram_quantile(0.99, rate(kvstore_wal_sync_duration_seconds_bucket[5m])) > 0.05
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: one durable write in a hundred takes {{ $value | humanizeDuration }}"

      # A false condition (412) is not a failed write. kvstore_error_answers_total does not measure failures: it also
      # counts those answers, probes of a node that is not ready, and requests for features that no node offers.
      - alert: KvstoreErrors
        expr: >
          sum by (instance) (rate(kvstore_failed_writes_total[5m]))
          / (sum by (instance) (rate(kvstore_requests_total{op=~"put|delete|batch|txn"}[5m])) > 0) > 0.01
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} fails {{ $value | humanizePercentage }} of its writes"

      # An /mget fails once, whatever its number of keys, so it counts as one request.
      - alert: KvstoreReadErrors
        expr: >
          sum by (instance) (rate(kvstore_failed_reads_total[5m]))
          / (
            sum by (instance) (rate(kvstore_requests_total{op=~"get|scan"}[5m]))
            - sum by (instance) (rate(kvstore_request_keys_total{op="mget"}[5m]))
            + sum by (instance) (rate(kvstore_mgets_total[5m]))
            > 0
          ) > 0.01
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} fails {{ $value | humanizePercentage }} of its reads"

      - alert: KvstoreRestarts
        expr: resets(kvstore_uptime_seconds[30m]) > 2
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has started {{ $value }} times in half an hour; see its node.log"

      - alert: KvstoreCertificateEnds
        expr: (kvstore_certificate_end_timestamp_seconds > 0) - time() < 14 * 24 * 3600
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} needs a new certificate"

      - alert: KvstoreReloadFailed
        expr: kvstore_reload_failed > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot use a file of tokens, secrets, certificates or prefix rules; see its node.log"

      - alert: KvstoreHistoryErasing
        expr: kvstore_history_grace_seconds > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} erases the history beyond a removed or shortened window in {{ $value | humanizeDuration }}; its node.log names the keys"

      - alert: KvstoreHistoryShort
        expr: kvstore_history_shortfall_seconds > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} lacks {{ $value | humanizeDuration }} of history; keep a fifth of its disk free"

      # This suits daily backups. A node forgets its downloads when it restarts. Without any backup, the time counts
      # from the first attempt.
      - alert: KvstoreBackupOld
        expr: >
          time() - (
            max by (job) (
              kvstore_backup_timestamp_seconds{state="kept"} > 0
              or max_over_time(kvstore_backup_timestamp_seconds{state="downloaded"}[30d]) > 0
            )
            or min by (job) (kvstore_backup_unverified_since_seconds > 0)
          ) > 36 * 3600
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "no backup has succeeded for {{ $value | humanizeDuration }}"
