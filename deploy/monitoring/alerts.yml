# Alert rules for Prometheus. docs/runbook.md explains each of them, and alerts.test.yml tests them.
# Each cluster needs a scrape job of its own, with `rookery` in its name.
groups:
  - name: rookery-availability
    rules:
      - alert: RookeryNodeDown
        expr: up{job=~".*rookery.*"} == 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: 'Prometheus cannot scrape {{ $labels.instance }}.'
          runbook: docs/runbook.md#rookerynodedown
      - alert: RookeryPeerUnreachable
        expr: max by (job, peer) (rookery_peer_up) == 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: 'Node {{ $labels.peer }} does not respond to the leader of the cluster.'
          runbook: docs/runbook.md#rookerypeerunreachable
      - alert: RookeryNoLeader
        expr: |
          max by (job, group) (rookery_replicas_wanted)
            unless on (job, group) (rookery_leader == 1 and rookery_has_leader == 1)
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: 'The group "{{ $labels.group }}" has no leader with a quorum.'
          runbook: docs/runbook.md#rookerynoleader
      - alert: RookeryUnderReplicated
        expr: count by (job) (max by (job, group) (rookery_replicas_responding) < max by (job, group) (rookery_replicas_wanted))
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: 'Groups with too few running replicas: {{ $value }}.'
          runbook: docs/runbook.md#rookeryunderreplicated
      - alert: RookeryFrequentElections
        expr: max by (job, group) (changes(rookery_term[15m])) > 5
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: 'The group "{{ $labels.group }}" had more than 5 elections in 15 minutes.'
          runbook: docs/runbook.md#rookeryfrequentelections
      - alert: RookeryReplicaLagging
        expr: |
          max by (job, group) (rookery_replication_lag_entries) > 10000
            or max by (job, group) (rookery_apply_lag_entries) > 10000
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: 'A replica of the group "{{ $labels.group }}" is more than 10,000 log entries behind.'
          runbook: docs/runbook.md#rookeryreplicalagging
      - alert: RookeryNodeRefusesCalls
        expr: rookery_authorization_fresh == 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: '{{ $labels.instance }} cannot authorize calls.'
          runbook: docs/runbook.md#rookerynoderefusescalls
      # These two rules leave out the calls that need no certificate, so that strangers cannot raise or hide the alerts.
      - alert: RookeryCallsFailing
        expr: |
          sum by (job) (rate(rookery_requests_total{rpc=~"rookery.+",rpc!~".+/WhoAmI",code=~"UNAVAILABLE|INTERNAL|UNKNOWN|DATA_LOSS"}[5m]))
            / sum by (job) (rate(rookery_requests_total{rpc=~"rookery.+",rpc!~".+/WhoAmI",code!="UNAUTHENTICATED"}[5m])) > 0.05
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: 'More than 5% of the calls fail.'
          runbook: docs/runbook.md#rookerycallsfailing
      - alert: RookeryCallsTimingOut
        expr: |
          sum by (job) (rate(rookery_requests_total{rpc=~"rookery.+",rpc!~".+/WhoAmI",code="DEADLINE_EXCEEDED"}[5m]))
            / sum by (job) (rate(rookery_requests_total{rpc=~"rookery.+",rpc!~".+/WhoAmI",code!="UNAUTHENTICATED"}[5m])) > 0.05
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: 'More than 5% of the calls time out.'
          runbook: docs/runbook.md#rookerycallstimingout
  - name: rookery-machines
    rules:
      - alert: RookeryDiskFull
        expr: rookery_disk_full == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: 'The disk of {{ $labels.instance }} is full.'
          runbook: docs/runbook.md#rookerydiskfull
      - alert: RookeryDiskFillingUp
        expr: predict_linear(rookery_disk_free_bytes[6h], 24 * 3600) < 0 or rookery_disk_free_bytes < 2 * 1024^3
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: 'The disk of {{ $labels.instance }} has less than 2 GiB free, or will be full within a day.'
          runbook: docs/runbook.md#rookerydiskfillingup
      - alert: RookeryDiskSlow
        expr: histogram_quantile(0.99, rate(rookery_storage_sync_seconds_bucket[5m])) > 0.25
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: 'The p99 fsync latency of {{ $labels.instance }} is above 250 ms.'
          runbook: docs/runbook.md#rookerydiskslow
      - alert: RookeryMemoryHigh
        expr: rookery_resident_bytes / (rookery_usable_memory_bytes > 0) > 0.9
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }} uses more than 90% of its memory.'
          runbook: docs/runbook.md#rookerymemoryhigh
      - alert: RookeryOpenFilesHigh
        expr: rookery_open_files / (rookery_open_files_max > 0) > 0.8
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }} uses more than 80% of its file descriptors.'
          runbook: docs/runbook.md#rookeryopenfileshigh
      - alert: RookeryClockSkew
        expr: abs(rookery_clock_offset_seconds) > 30
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: 'The clock of {{ $labels.instance }} is off by more than 30 seconds.'
          runbook: docs/runbook.md#rookeryclockskew
      - alert: RookeryTimeUnconfirmed
        expr: rookery_time_confirmed == 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: '{{ $labels.instance }} refuses writes, because the clocks of the nodes disagree.'
          runbook: docs/runbook.md#rookerytimeunconfirmed
  - name: rookery-databases
    rules:
      - alert: RookeryDatabaseAlmostFull
        expr: max by (job, database) (rookery_database_size_bytes / (rookery_database_size_max_bytes > 0)) > 0.85
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: 'Database {{ $labels.database }} has reached 85% of its size limit.'
          runbook: docs/runbook.md#rookerydatabasealmostfull
      - alert: RookeryDatabaseFull
        expr: max by (job, database) (rookery_database_size_bytes / (rookery_database_size_max_bytes > 0)) > 0.98
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: 'Database {{ $labels.database }} has reached 98% of its size limit.'
          runbook: docs/runbook.md#rookerydatabasefull
      - alert: RookeryIndexFailed
        expr: max by (job, database) (rookery_indexes_failed) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: 'An index build has failed in database {{ $labels.database }}.'
          runbook: docs/runbook.md#rookeryindexfailed
      - alert: RookerySubscriptionBehind
        expr: max by (job, database) (rookery_subscription_changes_behind) >= 10000
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: 'A subscription of database {{ $labels.database }} is at least 10,000 changes behind.'
          runbook: docs/runbook.md#rookerysubscriptionbehind
      - alert: RookeryMetricsIncomplete
        expr: rookery_databases_unreported > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }} does not report all of its databases.'
          runbook: docs/runbook.md#rookerymetricsincomplete
  - name: rookery-tasks
    rules:
      - alert: RookeryTaskFailing
        expr: max by (job, database, task) (rookery_task_failing == 1 or rookery_task_state{state="waiting"})
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: 'Task {{ $labels.task }} of database {{ $labels.database }} fails or cannot run.'
          runbook: docs/runbook.md#rookerytaskfailing
      - alert: RookeryTaskBehind
        expr: |
          max by (job, database, task) (rookery_task_changes_behind) >= 10000
            unless on (job, database, task) rookery_task_state{state="disabled"}
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: 'Task {{ $labels.task }} of database {{ $labels.database }} is at least 10,000 changes behind.'
          runbook: docs/runbook.md#rookerytaskbehind
      - alert: RookeryTaskDocumentsFailed
        expr: max by (job, database, task) (rookery_task_failed_documents) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: 'Task {{ $labels.task }} of database {{ $labels.database }} could not send some documents.'
          runbook: docs/runbook.md#rookerytaskdocumentsfailed
      - alert: RookeryBackupOverdue
        expr: time() - max by (job, database, task) (rookery_backup_due_timestamp_seconds) > 3 * 3600
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: 'The backup of database {{ $labels.database }} (task {{ $labels.task }}) has been due for 3 hours.'
          runbook: docs/runbook.md#rookerybackupoverdue
  - name: rookery-certificates
    rules:
      - alert: RookeryNodeCertificateExpiring
        expr: rookery_node_certificate_not_after_seconds - time() < 14 * 86400
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: 'The certificate of {{ $labels.instance }} expires within 14 days.'
          runbook: docs/runbook.md#rookerynodecertificateexpiring
      - alert: RookeryClientCertificateExpiring
        expr: min by (job, clearance) (rookery_certificate_earliest_not_after_seconds{clearance!="Cluster Node"}) - time() < 14 * 86400
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: 'A certificate with the clearance {{ $labels.clearance }} expires within 14 days.'
          runbook: docs/runbook.md#rookeryclientcertificateexpiring
