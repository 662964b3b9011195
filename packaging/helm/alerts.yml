# Alerts for Prometheus. The annotation `runbook` names the section of the book that says what to do.
#
# Load this file with `rule_files`, and scrape the nodes as the job "quipu".
# The Helm chart includes this file as it is, so the braces in the summaries are templates of Prometheus.

groups:
  - name: quipu
    rules:
      # Somebody has to act now.
      - alert: QuipuNodeDown
        expr: up{job="quipu"} == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The node {{ $labels.instance }} does not answer"
          runbook: docs/operate/alerts/nodes.md#quipunodedown
      - alert: QuipuNodeNotReady
        expr: quipu_ready == 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "The node {{ $labels.instance }} runs, but its cluster cannot rely on it"
          runbook: docs/operate/alerts/nodes.md#quipunodenotready
      - alert: QuipuInternalGroupWithoutLeader
        expr: quipu_internal_groups_leaderless > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The catalog or a coordinator has no majority, so new clients cannot start"
          runbook: docs/operate/alerts/majority.md#quipuinternalgroupwithoutleader
      - alert: QuipuLogLost
        expr: quipu_logs_lost > 0
        labels: { severity: critical }
        annotations:
          summary: "Some logs have lost a majority of their replicas for good"
          runbook: docs/operate/alerts/majority.md#quipuloglost
      - alert: QuipuLogWithoutLeader
        # Followers may still name a lost leader. The ranges hide the elections of logs that wake up.
        expr: >-
          quipu_replicas_leaderless > 0
          or sum by (job) (max_over_time(quipu_replicas_led[1m])) < max by (job) (min_over_time(quipu_replicas[1m]))
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Some logs have no leader, and accept no appends"
          runbook: docs/operate/alerts/majority.md#quipulogwithoutleader
      - alert: QuipuDiskFull
        expr: quipu_space_low == 1
        labels: { severity: critical }
        annotations:
          summary: "The disk of {{ $labels.instance }} is too full for appends"
          runbook: docs/operate/alerts/disks.md#quipudiskfull
      - alert: QuipuReplicaFailed
        expr: quipu_replicas_failed > 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "A replica on {{ $labels.instance }} does not run"
          runbook: docs/operate/alerts/replicas.md#quipureplicafailed
      - alert: QuipuCertificateExpiresNow
        expr: quipu_certificate_expiry_timestamp_seconds - time() < 3 * 86400
        labels: { severity: critical }
        annotations:
          summary: "The {{ $labels.certificate }} certificate of {{ $labels.instance }} expires within 3 days"
          runbook: docs/operate/alerts/security.md#quipucertificateexpiresnow
      # Beyond security.max_rules_age_ms, 4 s by default, the node refuses users.
      - alert: QuipuAccessRulesStale
        expr: quipu_access_rules_age_seconds > 4
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The node {{ $labels.instance }} cannot confirm permissions, and refuses users"
          runbook: docs/operate/alerts/security.md#quipuaccessrulesstale

      # Somebody has to find out the reason soon.
      - alert: QuipuDiskDamage
        expr: >-
          increase(quipu_journal_damage_found_total[1d]) > 0
          or increase(quipu_journal_misreads_total[1d]) > 0
        labels: { severity: warning }
        annotations:
          summary: "The disk of {{ $labels.instance }} has returned wrong bytes"
          runbook: docs/operate/alerts/disks.md#quipudiskdamage
      - alert: QuipuClockWrong
        expr: abs(quipu_clock_ahead_seconds) > 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The clock of {{ $labels.instance }} differs from those of the other nodes"
          runbook: docs/operate/alerts/nodes.md#quipuclockwrong
      - alert: QuipuNodeUnreliable
        expr: quipu_unreliable == 1
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "The node {{ $labels.instance }} keeps failing"
          runbook: docs/operate/alerts/nodes.md#quipunodeunreliable
      - alert: QuipuRetentionPaused
        expr: quipu_age_retention_held == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The node {{ $labels.instance }} deletes no records by age"
          runbook: docs/operate/alerts/nodes.md#quipuretentionpaused
      - alert: QuipuOverloaded
        expr: rate(quipu_append_errors_total{reason="overloaded"}[5m]) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The node {{ $labels.instance }} rejects appends as overloaded"
          runbook: docs/operate/alerts/clients.md#quipuoverloaded
      # The excluded resources are full under normal load.
      - alert: QuipuLimitAlmostReached
        expr: >-
          quipu_resource_used{resource!~".*_cache_bytes|entries_in_flight|producers|withheld_bytes|append_stream_.*"}
          / quipu_resource_limit > 0.9
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.resource }} is near its limit on {{ $labels.instance }}"
          runbook: docs/operate/alerts/clients.md#quipulimitalmostreached
      - alert: QuipuAppendsUnanswered
        expr: rate(quipu_append_errors_total{reason="outcome_unknown"}[5m]) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Appends at {{ $labels.instance }} end with an unknown outcome"
          runbook: docs/operate/alerts/clients.md#quipuappendsunanswered
      - alert: QuipuLeaderChanges
        expr: increase(quipu_leader_changes_total[10m]) > 10 * (quipu_replicas + 1) + quipu_replicas_asleep
        labels: { severity: warning }
        annotations:
          summary: "The logs on {{ $labels.instance }} change their leaders too often"
          runbook: docs/operate/alerts/replicas.md#quipuleaderchanges
      - alert: QuipuFencedWriter
        expr: rate(quipu_append_errors_total{reason="fenced"}[5m]) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "A writer that was replaced keeps trying to append"
          runbook: docs/operate/alerts/clients.md#quipufencedwriter
      - alert: QuipuReplicaBehind
        expr: min_over_time(quipu_log_replication_lag_entries[10m]) > 1000
        labels: { severity: warning }
        annotations:
          summary: "A replica of {{ $labels.log }} stays behind its leader"
          runbook: docs/operate/alerts/replicas.md#quipureplicabehind
      - alert: QuipuWakeQueueSlow
        expr: quipu_wake_queue_delay_seconds > 600
        labels: { severity: warning }
        annotations:
          summary: "Sleeping logs on {{ $labels.instance }} wait long to catch up or to be trimmed"
          runbook: docs/operate/alerts/replicas.md#quipuwakequeueslow
      - alert: QuipuReaderBehind
        expr: >-
          min_over_time(quipu_cursor_lag_records[1h]) > 1000
          and deriv(quipu_cursor_lag_records[1h]) > 0
        labels: { severity: warning }
        annotations:
          summary: "The reader {{ $labels.cursor }} of {{ $labels.log }} falls ever further behind"
          runbook: docs/operate/alerts/clients.md#quipureaderbehind
      - alert: QuipuJobsWaiting
        expr: >-
          max by (log, queue) (quipu_queue_oldest_job_seconds) > 3600
          and max by (log, queue) (quipu_queue_jobs{stage=~"waiting|dead"}) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The queue {{ $labels.queue }} of {{ $labels.log }} has not finished a job of more than an hour ago"
          runbook: docs/operate/alerts/queues.md#quipujobswaiting
      - alert: QuipuJobsLost
        expr: increase(quipu_queue_trimmed_jobs_total[1h]) > 0
        labels: { severity: warning }
        annotations:
          summary: "Jobs were deleted from {{ $labels.log }} before its queue {{ $labels.queue }} had finished them"
          runbook: docs/operate/alerts/queues.md#quipujobslost
      - alert: QuipuDeadLetters
        expr: increase(quipu_queue_dead_letters_total[1h]) > 0
        labels: { severity: warning }
        annotations:
          summary: "Jobs in the queue {{ $labels.queue }} of {{ $labels.log }} have failed for good"
          runbook: docs/operate/alerts/queues.md#quipudeadletters
      - alert: QuipuChunksMissing
        expr: quipu_chunks_missing > 0 and rate(quipu_chunks_fetched_bytes_total[10m]) == 0
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "The node {{ $labels.instance }} lacks parts of checkpoints"
          runbook: docs/operate/alerts/replicas.md#quipuchunksmissing
      - alert: QuipuDiskFilling
        expr: predict_linear(quipu_space_spare_bytes[6h], 86400) < 0
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "At this rate, the disk of {{ $labels.instance }} is full within a day"
          runbook: docs/operate/alerts/disks.md#quipudiskfilling
      - alert: QuipuHoldKeepsData
        expr: >-
          min_over_time(quipu_cursor_held_bytes[1h]) > 1e9
          and deriv(quipu_cursor_held_bytes[1h]) > 0
        labels: { severity: warning }
        annotations:
          summary: "The cursor {{ $labels.cursor }} keeps ever more of {{ $labels.log }} from being deleted"
          runbook: docs/operate/alerts/disks.md#quipuholdkeepsdata
      - alert: QuipuRewrites
        expr: rate(quipu_journal_relocated_bytes_total[1h]) > rate(quipu_journal_payload_bytes_total[1h])
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "The node {{ $labels.instance }} writes more to free space than for appends"
          runbook: docs/operate/alerts/disks.md#quipurewrites
      # Nodes that renew their own certificates do so 30 days before the end.
      - alert: QuipuCertificateExpiresSoon
        expr: quipu_certificate_expiry_timestamp_seconds - time() < 21 * 86400
        labels: { severity: warning }
        annotations:
          summary: "The {{ $labels.certificate }} certificate of {{ $labels.instance }} expires within 21 days"
          runbook: docs/operate/alerts/security.md#quipucertificateexpiressoon
      - alert: QuipuCertificateReloadFailing
        expr: quipu_certificate_reload_failing == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The certificate files of {{ $labels.instance }} are invalid"
          runbook: docs/operate/alerts/security.md#quipucertificatereloadfailing
      # Only a node with certificates reports their end.
      - alert: QuipuPlaintextAllowed
        expr: quipu_tls_required == 0 and on (job, instance) quipu_certificate_expiry_timestamp_seconds
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "The node {{ $labels.instance }} accepts clients without TLS and without a login"
          runbook: docs/operate/alerts/security.md#quipuplaintextallowed
      - alert: QuipuFailedLogins
        expr: increase(quipu_failed_logins_total[10m]) > 20
        labels: { severity: warning }
        annotations:
          summary: "Many logins fail at {{ $labels.instance }}"
          runbook: docs/operate/alerts/security.md#quipufailedlogins
      - alert: QuipuAuditStalled
        expr: quipu_audit_delay_seconds > 60
        labels: { severity: warning }
        annotations:
          summary: "The node {{ $labels.instance }} cannot append to the audit log"
          runbook: docs/operate/alerts/security.md#quipuauditstalled
      - alert: QuipuAuditRecordsDropped
        expr: increase(quipu_audit_records_dropped_total[1h]) > 0
        labels: { severity: warning }
        annotations:
          summary: "The node {{ $labels.instance }} has left events out of the audit log"
          runbook: docs/operate/alerts/security.md#quipuauditrecordsdropped
      - alert: QuipuArchiveFailing
        expr: quipu_archive_failing_logs > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Uploads or key compaction fail on {{ $labels.instance }}"
          runbook: docs/operate/alerts/object-storage.md#quipuarchivefailing
      - alert: QuipuRecordsLost
        expr: quipu_archive_lost_offsets > 0
        labels: { severity: critical }
        annotations:
          summary: "The object store has lost records"
          runbook: docs/operate/alerts/object-storage.md#quipurecordslost
      - alert: QuipuStoreUnusable
        expr: quipu_archive_store_unusable > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The node {{ $labels.instance }} cannot use the object store"
          runbook: docs/operate/alerts/object-storage.md#quipustoreunusable
      - alert: QuipuUploadsBehind
        expr: quipu_archive_upload_lag_bytes > 1e9
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "The node {{ $labels.instance }} is more than 1 GB behind with uploads"
          runbook: docs/operate/alerts/object-storage.md#quipuuploadsbehind
