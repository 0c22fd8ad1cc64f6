# Run with: promtool test rules alerts.test.yml
# Each test checks a time shortly before the alert fires, and one at which it fires. Some add series that must not fire.
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - name: RookeryNodeDown
    interval: 1m
    input_series:
      - {series: 'up{job="rookery",instance="n1"}', values: '1x4 0x9'}
      - {series: 'up{job="rookery",instance="n2"}', values: '1 1 1 1 1 0 1x9'}
      - {series: 'up{job="other",instance="x"}', values: '0x14'}
    alert_rule_test:
      - {alertname: RookeryNodeDown, eval_time: 5m, exp_alerts: []}
      - alertname: RookeryNodeDown
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: warning, job: rookery, instance: n1}
            exp_annotations:
              summary: 'Prometheus cannot scrape n1.'
              runbook: docs/runbook.md#rookerynodedown
  - name: RookeryPeerUnreachable
    interval: 1m
    input_series:
      - {series: 'rookery_peer_up{job="rookery",instance="n1",peer="3"}', values: '1x4 0x9'}
      - {series: 'rookery_peer_up{job="rookery",instance="n1",peer="2"}', values: '1x14'}
    alert_rule_test:
      - {alertname: RookeryPeerUnreachable, eval_time: 6m, exp_alerts: []}
      - alertname: RookeryPeerUnreachable
        eval_time: 7m
        exp_alerts:
          - exp_labels: {severity: warning, job: rookery, peer: "3"}
            exp_annotations:
              summary: 'Node 3 does not respond to the leader of the cluster.'
              runbook: docs/runbook.md#rookerypeerunreachable
  - name: RookeryNoLeader
    interval: 1m
    input_series:
      - {series: 'rookery_replicas_wanted{job="rookery",instance="n1",group="database 7"}', values: '3x14'}
      - {series: 'rookery_leader{job="rookery",instance="n1",group="database 7"}', values: '1x14'}
      - {series: 'rookery_has_leader{job="rookery",instance="n1",group="database 7"}', values: '1x4 0x9'}
      - {series: 'rookery_leader{job="rookery",instance="n2",group="database 7"}', values: '0x14'}
      - {series: 'rookery_has_leader{job="rookery",instance="n2",group="database 7"}', values: '1x14'}
    alert_rule_test:
      - {alertname: RookeryNoLeader, eval_time: 5m, exp_alerts: []}
      - alertname: RookeryNoLeader
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: critical, job: rookery, group: database 7}
            exp_annotations:
              summary: 'The group "database 7" has no leader with a quorum.'
              runbook: docs/runbook.md#rookerynoleader
  - name: RookeryUnderReplicated
    interval: 1m
    input_series:
      - {series: 'rookery_replicas_wanted{job="rookery",instance="n1",group="database 7"}', values: '3x20'}
      - {series: 'rookery_replicas_responding{job="rookery",instance="n1",group="database 7"}', values: '3x4 2x15'}
      - {series: 'rookery_replicas_wanted{job="rookery",instance="n1",group="cluster"}', values: '3x20'}
      - {series: 'rookery_replicas_responding{job="rookery",instance="n1",group="cluster"}', values: '3x20'}
    alert_rule_test:
      - {alertname: RookeryUnderReplicated, eval_time: 14m, exp_alerts: []}
      - alertname: RookeryUnderReplicated
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, job: rookery}
            exp_annotations:
              summary: 'Groups with too few running replicas: 1.'
              runbook: docs/runbook.md#rookeryunderreplicated
  - name: RookeryFrequentElections
    interval: 1m
    input_series:
      - {series: 'rookery_term{job="rookery",instance="n1",group="database 7"}', values: '1+1x20'}
      - {series: 'rookery_term{job="rookery",instance="n1",group="cluster"}', values: '1x4 2x15'}
    alert_rule_test:
      - {alertname: RookeryFrequentElections, eval_time: 10m, exp_alerts: []}
      - alertname: RookeryFrequentElections
        eval_time: 11m
        exp_alerts:
          - exp_labels: {severity: warning, job: rookery, group: database 7}
            exp_annotations:
              summary: 'The group "database 7" had more than 5 elections in 15 minutes.'
              runbook: docs/runbook.md#rookeryfrequentelections
  - name: RookeryReplicaLagging
    interval: 1m
    input_series:
      - {series: 'rookery_replication_lag_entries{job="rookery",instance="n1",group="database 7"}', values: '0x4 20000x4 0x10'}
      - {series: 'rookery_apply_lag_entries{job="rookery",instance="n2",group="database 7"}', values: '0x9 20000x10'}
    alert_rule_test:
      - {alertname: RookeryReplicaLagging, eval_time: 14m, exp_alerts: []}
      - alertname: RookeryReplicaLagging
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, job: rookery, group: database 7}
            exp_annotations:
              summary: 'A replica of the group "database 7" is more than 10,000 log entries behind.'
              runbook: docs/runbook.md#rookeryreplicalagging
  - name: RookeryNodeRefusesCalls
    interval: 1m
    input_series:
      - {series: 'rookery_authorization_fresh{job="rookery",instance="n1"}', values: '1x4 0x9'}
    alert_rule_test:
      - {alertname: RookeryNodeRefusesCalls, eval_time: 6m, exp_alerts: []}
      - alertname: RookeryNodeRefusesCalls
        eval_time: 7m
        exp_alerts:
          - exp_labels: {severity: critical, job: rookery, instance: n1}
            exp_annotations:
              summary: 'n1 cannot authorize calls.'
              runbook: docs/runbook.md#rookerynoderefusescalls
  - name: RookeryCallsFailing
    interval: 1m
    input_series:
      - {series: 'rookery_requests_total{job="rookery",rpc="rookery.cluster.v1.ClusterService/GetTopology",code="OK"}', values: '0+100x25'}
      - {series: 'rookery_requests_total{job="rookery",rpc="rookery.cluster.v1.ClusterService/GetTopology",code="NOT_FOUND"}', values: '0+100x25'}
      - {series: 'rookery_requests_total{job="rookery",rpc="rookery.cluster.v1.ClusterService/GetTopology",code="UNAVAILABLE"}', values: '0+1x9 200+200x15'}
      - {series: 'rookery_requests_total{job="rookery",rpc="rookery.cluster.v1.ClusterService/GetTopology",code="DEADLINE_EXCEEDED"}', values: '0+100x25'}
      - {series: 'rookery_requests_total{job="rookery",rpc="rookery.cluster.v1.ClusterService/GetTopology",code="UNAUTHENTICATED"}', values: '0+9000x25'}
      - {series: 'rookery_requests_total{job="rookery",rpc="rookery.security.v1.SecurityService/WhoAmI",code="INTERNAL"}', values: '0+9000x25'}
      - {series: 'rookery_requests_total{job="rookery",rpc="grpc.health.v1.Health/Check",code="OK"}', values: '0+9000x25'}
    alert_rule_test:
      - {alertname: RookeryCallsFailing, eval_time: 14m, exp_alerts: []}
      - alertname: RookeryCallsFailing
        eval_time: 16m
        exp_alerts:
          - exp_labels: {severity: critical, job: rookery}
            exp_annotations:
              summary: 'More than 5% of the calls fail.'
              runbook: docs/runbook.md#rookerycallsfailing
  - name: RookeryCallsTimingOut
    interval: 1m
    input_series:
      - {series: 'rookery_requests_total{job="rookery",rpc="rookery.cluster.v1.ClusterService/GetTopology",code="OK"}', values: '0+100x25'}
      - {series: 'rookery_requests_total{job="rookery",rpc="rookery.cluster.v1.ClusterService/GetTopology",code="DEADLINE_EXCEEDED"}', values: '0+1x9 200+200x15'}
      - {series: 'rookery_requests_total{job="rookery",rpc="rookery.cluster.v1.ClusterService/GetTopology",code="UNAUTHENTICATED"}', values: '0+9000x25'}
      - {series: 'rookery_requests_total{job="rookery",rpc="rookery.security.v1.SecurityService/WhoAmI",code="DEADLINE_EXCEEDED"}', values: '0+9000x25'}
      - {series: 'rookery_requests_total{job="rookery",rpc="grpc.health.v1.Health/Check",code="DEADLINE_EXCEEDED"}', values: '0+9000x25'}
    alert_rule_test:
      - {alertname: RookeryCallsTimingOut, eval_time: 14m, exp_alerts: []}
      - alertname: RookeryCallsTimingOut
        eval_time: 16m
        exp_alerts:
          - exp_labels: {severity: warning, job: rookery}
            exp_annotations:
              summary: 'More than 5% of the calls time out.'
              runbook: docs/runbook.md#rookerycallstimingout
  - name: RookeryDiskFull
    interval: 1m
    input_series:
      - {series: 'rookery_disk_full{job="rookery",instance="n1"}', values: '0x4 1x9'}
    alert_rule_test:
      - {alertname: RookeryDiskFull, eval_time: 5m, exp_alerts: []}
      - alertname: RookeryDiskFull
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: critical, job: rookery, instance: n1}
            exp_annotations:
              summary: 'The disk of n1 is full.'
              runbook: docs/runbook.md#rookerydiskfull
  - name: RookeryDiskFillingUp
    interval: 1m
    input_series:
      - {series: 'rookery_disk_free_bytes{job="rookery",instance="n1"}', values: '100000000000-100000000x40'}
      - {series: 'rookery_disk_free_bytes{job="rookery",instance="n2"}', values: '100000000000-1000000x40'}
    alert_rule_test:
      - {alertname: RookeryDiskFillingUp, eval_time: 29m, exp_alerts: []}
      - alertname: RookeryDiskFillingUp
        eval_time: 32m
        exp_alerts:
          - exp_labels: {severity: warning, job: rookery, instance: n1}
            exp_annotations:
              summary: 'The disk of n1 has less than 2 GiB free, or will be full within a day.'
              runbook: docs/runbook.md#rookerydiskfillingup
  - name: RookeryDiskSlow
    interval: 1m
    input_series:
      - {series: 'rookery_storage_sync_seconds_bucket{job="rookery",instance="n1",le="0.25"}', values: '0+90x20'}
      - {series: 'rookery_storage_sync_seconds_bucket{job="rookery",instance="n1",le="1.0"}', values: '0+100x20'}
      - {series: 'rookery_storage_sync_seconds_bucket{job="rookery",instance="n1",le="+Inf"}', values: '0+100x20'}
      - {series: 'rookery_storage_sync_seconds_bucket{job="rookery",instance="n2",le="0.25"}', values: '0+995x20'}
      - {series: 'rookery_storage_sync_seconds_bucket{job="rookery",instance="n2",le="1.0"}', values: '0+1000x20'}
      - {series: 'rookery_storage_sync_seconds_bucket{job="rookery",instance="n2",le="+Inf"}', values: '0+1000x20'}
    alert_rule_test:
      - {alertname: RookeryDiskSlow, eval_time: 9m, exp_alerts: []}
      - alertname: RookeryDiskSlow
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: warning, job: rookery, instance: n1}
            exp_annotations:
              summary: 'The p99 fsync latency of n1 is above 250 ms.'
              runbook: docs/runbook.md#rookerydiskslow
  - name: RookeryMemoryHigh
    interval: 1m
    input_series:
      - {series: 'rookery_resident_bytes{job="rookery",instance="n1"}', values: '80x4 95x20'}
      - {series: 'rookery_usable_memory_bytes{job="rookery",instance="n1"}', values: '100x25'}
      - {series: 'rookery_resident_bytes{job="rookery",instance="n2"}', values: '80x25'}
      - {series: 'rookery_usable_memory_bytes{job="rookery",instance="n2"}', values: '0x25'}
    alert_rule_test:
      - {alertname: RookeryMemoryHigh, eval_time: 19m, exp_alerts: []}
      - alertname: RookeryMemoryHigh
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, job: rookery, instance: n1}
            exp_annotations:
              summary: 'n1 uses more than 90% of its memory.'
              runbook: docs/runbook.md#rookerymemoryhigh
  - name: RookeryOpenFilesHigh
    interval: 1m
    input_series:
      - {series: 'rookery_open_files{job="rookery",instance="n1"}', values: '70x4 90x9'}
      - {series: 'rookery_open_files_max{job="rookery",instance="n1"}', values: '100x14'}
    alert_rule_test:
      - {alertname: RookeryOpenFilesHigh, eval_time: 9m, exp_alerts: []}
      - alertname: RookeryOpenFilesHigh
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, job: rookery, instance: n1}
            exp_annotations:
              summary: 'n1 uses more than 80% of its file descriptors.'
              runbook: docs/runbook.md#rookeryopenfileshigh
  - name: RookeryClockSkew
    interval: 1m
    input_series:
      - {series: 'rookery_clock_offset_seconds{job="rookery",instance="n1"}', values: '1x4 -60x9'}
    alert_rule_test:
      - {alertname: RookeryClockSkew, eval_time: 9m, exp_alerts: []}
      - alertname: RookeryClockSkew
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, job: rookery, instance: n1}
            exp_annotations:
              summary: 'The clock of n1 is off by more than 30 seconds.'
              runbook: docs/runbook.md#rookeryclockskew
  - name: RookeryTimeUnconfirmed
    interval: 1m
    input_series:
      - {series: 'rookery_time_confirmed{job="rookery",instance="n1"}', values: '1x4 0x9'}
    alert_rule_test:
      - {alertname: RookeryTimeUnconfirmed, eval_time: 6m, exp_alerts: []}
      - alertname: RookeryTimeUnconfirmed
        eval_time: 7m
        exp_alerts:
          - exp_labels: {severity: critical, job: rookery, instance: n1}
            exp_annotations:
              summary: 'n1 refuses writes, because the clocks of the nodes disagree.'
              runbook: docs/runbook.md#rookerytimeunconfirmed
  - name: RookeryDatabaseAlmostFull
    interval: 1m
    input_series:
      - {series: 'rookery_database_size_bytes{job="rookery",instance="n1",database="7"}', values: '80x4 90x9'}
      - {series: 'rookery_database_size_max_bytes{job="rookery",instance="n1",database="7"}', values: '100x14'}
      - {series: 'rookery_database_size_bytes{job="rookery",instance="n1",database="8"}', values: '90x14'}
      - {series: 'rookery_database_size_max_bytes{job="rookery",instance="n1",database="8"}', values: '0x14'}
    alert_rule_test:
      - {alertname: RookeryDatabaseAlmostFull, eval_time: 9m, exp_alerts: []}
      - alertname: RookeryDatabaseAlmostFull
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, job: rookery, database: "7"}
            exp_annotations:
              summary: 'Database 7 has reached 85% of its size limit.'
              runbook: docs/runbook.md#rookerydatabasealmostfull
  - name: RookeryDatabaseFull
    interval: 1m
    input_series:
      - {series: 'rookery_database_size_bytes{job="rookery",instance="n1",database="7"}', values: '90x4 99x9'}
      - {series: 'rookery_database_size_max_bytes{job="rookery",instance="n1",database="7"}', values: '100x14'}
    alert_rule_test:
      - {alertname: RookeryDatabaseFull, eval_time: 5m, exp_alerts: []}
      - alertname: RookeryDatabaseFull
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: critical, job: rookery, database: "7"}
            exp_annotations:
              summary: 'Database 7 has reached 98% of its size limit.'
              runbook: docs/runbook.md#rookerydatabasefull
  - name: RookeryIndexFailed
    interval: 1m
    input_series:
      - {series: 'rookery_indexes_failed{job="rookery",instance="n1",database="7"}', values: '0x4 1x9'}
    alert_rule_test:
      - {alertname: RookeryIndexFailed, eval_time: 9m, exp_alerts: []}
      - alertname: RookeryIndexFailed
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, job: rookery, database: "7"}
            exp_annotations:
              summary: 'An index build has failed in database 7.'
              runbook: docs/runbook.md#rookeryindexfailed
  - name: RookerySubscriptionBehind
    interval: 1m
    input_series:
      - {series: 'rookery_subscription_changes_behind{job="rookery",instance="n1",database="7"}', values: '500x4 10000x35'}
    alert_rule_test:
      - {alertname: RookerySubscriptionBehind, eval_time: 34m, exp_alerts: []}
      - alertname: RookerySubscriptionBehind
        eval_time: 35m
        exp_alerts:
          - exp_labels: {severity: warning, job: rookery, database: "7"}
            exp_annotations:
              summary: 'A subscription of database 7 is at least 10,000 changes behind.'
              runbook: docs/runbook.md#rookerysubscriptionbehind
  - name: RookeryMetricsIncomplete
    interval: 1m
    input_series:
      - {series: 'rookery_databases_unreported{job="rookery",instance="n1"}', values: '0x4 7x15'}
    alert_rule_test:
      - {alertname: RookeryMetricsIncomplete, eval_time: 14m, exp_alerts: []}
      - alertname: RookeryMetricsIncomplete
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, job: rookery, instance: n1}
            exp_annotations:
              summary: 'n1 does not report all of its databases.'
              runbook: docs/runbook.md#rookerymetricsincomplete
  - name: RookeryTaskFailing
    interval: 1m
    input_series:
      - {series: 'rookery_task_failing{job="rookery",instance="n1",task="3",database="7"}', values: '0x4 1x4 0x15'}
      - {series: 'rookery_task_state{job="rookery",instance="n1",task="3",database="7",state="waiting"}', values: '_x10 1x15'}
      - {series: 'rookery_task_state{job="rookery",instance="n1",task="4",database="7",state="idle"}', values: '1x25'}
    alert_rule_test:
      - {alertname: RookeryTaskFailing, eval_time: 19m, exp_alerts: []}
      - alertname: RookeryTaskFailing
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, job: rookery, database: "7", task: "3"}
            exp_annotations:
              summary: 'Task 3 of database 7 fails or cannot run.'
              runbook: docs/runbook.md#rookerytaskfailing
  - name: RookeryTaskBehind
    interval: 1m
    input_series:
      - {series: 'rookery_task_changes_behind{job="rookery",instance="n1",task="3",database="7"}', values: '500x4 20000x35'}
      - {series: 'rookery_task_changes_behind{job="rookery",instance="n1",task="4",database="7"}', values: '20000x40'}
      - {series: 'rookery_task_state{job="rookery",instance="n1",task="4",database="7",state="disabled"}', values: '1x40'}
    alert_rule_test:
      - {alertname: RookeryTaskBehind, eval_time: 34m, exp_alerts: []}
      - alertname: RookeryTaskBehind
        eval_time: 35m
        exp_alerts:
          - exp_labels: {severity: warning, job: rookery, database: "7", task: "3"}
            exp_annotations:
              summary: 'Task 3 of database 7 is at least 10,000 changes behind.'
              runbook: docs/runbook.md#rookerytaskbehind
  - name: RookeryTaskDocumentsFailed
    interval: 1m
    input_series:
      - {series: 'rookery_task_failed_documents{job="rookery",instance="n1",task="3",database="7"}', values: '0x4 2x20'}
    alert_rule_test:
      - {alertname: RookeryTaskDocumentsFailed, eval_time: 19m, exp_alerts: []}
      - alertname: RookeryTaskDocumentsFailed
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, job: rookery, database: "7", task: "3"}
            exp_annotations:
              summary: 'Task 3 of database 7 could not send some documents.'
              runbook: docs/runbook.md#rookerytaskdocumentsfailed
  - name: RookeryBackupOverdue
    interval: 1m
    input_series:
      - {series: 'rookery_backup_due_timestamp_seconds{job="rookery",instance="n1",task="3",database="7"}', values: '0x190'}
      - {series: 'rookery_backup_due_timestamp_seconds{job="rookery",instance="n1",task="4",database="7"}', values: '3600+60x190'}
    alert_rule_test:
      - {alertname: RookeryBackupOverdue, eval_time: 185m, exp_alerts: []}
      - alertname: RookeryBackupOverdue
        eval_time: 186m
        exp_alerts:
          - exp_labels: {severity: critical, job: rookery, database: "7", task: "3"}
            exp_annotations:
              summary: 'The backup of database 7 (task 3) has been due for 3 hours.'
              runbook: docs/runbook.md#rookerybackupoverdue
  - name: RookeryNodeCertificateExpiring
    interval: 1m
    input_series:
      - {series: 'rookery_node_certificate_not_after_seconds{job="rookery",instance="n1"}', values: '1209870x14'}
    alert_rule_test:
      - {alertname: RookeryNodeCertificateExpiring, eval_time: 9m, exp_alerts: []}
      - alertname: RookeryNodeCertificateExpiring
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, job: rookery, instance: n1}
            exp_annotations:
              summary: 'The certificate of n1 expires within 14 days.'
              runbook: docs/runbook.md#rookerynodecertificateexpiring
  - name: RookeryClientCertificateExpiring
    interval: 1m
    input_series:
      - {series: 'rookery_certificate_earliest_not_after_seconds{job="rookery",instance="n1",clearance="User"}', values: '1209870x14'}
      - {series: 'rookery_certificate_earliest_not_after_seconds{job="rookery",instance="n1",clearance="Cluster Node"}', values: '0x14'}
    alert_rule_test:
      - {alertname: RookeryClientCertificateExpiring, eval_time: 9m, exp_alerts: []}
      - alertname: RookeryClientCertificateExpiring
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, job: rookery, clearance: User}
            exp_annotations:
              summary: 'A certificate with the clearance User expires within 14 days.'
              runbook: docs/runbook.md#rookeryclientcertificateexpiring
