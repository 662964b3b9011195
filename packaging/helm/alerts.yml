# Alerts for Prometheus. docs/monitoring.md says what to do about each.
#
# Load this file with `rule_files`, and scrape the nodes as the job "quipu".

groups:
  - name: quipu
    rules:
      # Somebody has to act now.
      - alert: QuipuNodeDown
        expr: up{job="quipu"} == 0
        for: 1m
        labels: { severity: critical }
      - alert: QuipuNodeNotReady
        expr: quipu_ready == 0
        for: 5m
        labels: { severity: critical }
      - alert: QuipuInternalGroupWithoutLeader
        expr: quipu_internal_groups_leaderless > 0
        for: 1m
        labels: { severity: critical }
      - alert: QuipuLogLost
        expr: quipu_logs_lost > 0
        labels: { severity: critical }
      - alert: QuipuLogWithoutLeader
        # Followers may still name a lost leader. The ranges hide the elections of logs that wake up.
        expr: >-
          quipu_replicas_leaderless > 0
          or sum by (job) (max_over_time(quipu_replicas_led[1m])) < max by (job) (min_over_time(quipu_replicas[1m]))
        for: 1m
        labels: { severity: critical }
      - alert: QuipuDiskFull
        expr: quipu_space_low == 1
        labels: { severity: critical }
      - alert: QuipuReplicaFailed
        expr: quipu_replicas_failed > 0
        for: 5m
        labels: { severity: critical }
      - alert: QuipuCertificateExpiresNow
        expr: quipu_certificate_expiry_timestamp_seconds - time() < 3 * 86400
        labels: { severity: critical }
      # Beyond security.max_rules_age_ms, 4 s by default, the node refuses users.
      - alert: QuipuAccessRulesStale
        expr: quipu_access_rules_age_seconds > 4
        for: 1m
        labels: { severity: critical }

      # Somebody has to find out the reason soon.
      - alert: QuipuDiskDamage
        expr: >-
          increase(quipu_journal_damage_found_total[1d]) > 0
          or increase(quipu_journal_misreads_total[1d]) > 0
        labels: { severity: warning }
      - alert: QuipuClockWrong
        expr: abs(quipu_clock_ahead_seconds) > 1
        for: 10m
        labels: { severity: warning }
      - alert: QuipuNodeUnreliable
        expr: quipu_unreliable == 1
        for: 2m
        labels: { severity: warning }
      - alert: QuipuRetentionPaused
        expr: quipu_age_retention_held == 1
        for: 5m
        labels: { severity: warning }
      - alert: QuipuOverloaded
        expr: rate(quipu_append_errors_total{reason="overloaded"}[5m]) > 0
        for: 5m
        labels: { severity: warning }
      # The excluded resources are full under normal load.
      - alert: QuipuLimitAlmostReached
        expr: >-
          quipu_resource_used{resource!~"tail_cache_bytes|entries_in_flight|producers|withheld_bytes|append_stream_.*"}
          / quipu_resource_limit > 0.9
        for: 5m
        labels: { severity: warning }
      - alert: QuipuAppendsUnanswered
        expr: rate(quipu_append_errors_total{reason="outcome_unknown"}[5m]) > 0
        for: 10m
        labels: { severity: warning }
      - alert: QuipuLeaderChanges
        expr: increase(quipu_leader_changes_total[10m]) > 10 * (quipu_replicas + 1) + quipu_replicas_asleep
        labels: { severity: warning }
      - alert: QuipuFencedWriter
        expr: rate(quipu_append_errors_total{reason="fenced"}[5m]) > 0
        for: 5m
        labels: { severity: warning }
      - alert: QuipuReplicaBehind
        expr: min_over_time(quipu_log_replication_lag_entries[10m]) > 1000
        labels: { severity: warning }
      - alert: QuipuWakeQueueSlow
        expr: quipu_wake_queue_delay_seconds > 600
        labels: { severity: warning }
      - alert: QuipuReaderBehind
        expr: >-
          min_over_time(quipu_cursor_lag_records[1h]) > 1000
          and deriv(quipu_cursor_lag_records[1h]) > 0
        labels: { severity: warning }
      - alert: QuipuChunksMissing
        expr: quipu_chunks_missing > 0 and rate(quipu_chunks_fetched_bytes_total[10m]) == 0
        for: 1h
        labels: { severity: warning }
      - alert: QuipuHoldKeepsData
        expr: >-
          min_over_time(quipu_cursor_held_bytes[1h]) > 1e9
          and deriv(quipu_cursor_held_bytes[1h]) > 0
        labels: { severity: warning }
      - alert: QuipuRewrites
        expr: rate(quipu_journal_relocated_bytes_total[1h]) > rate(quipu_journal_payload_bytes_total[1h])
        for: 1h
        labels: { severity: warning }
      # Nodes that renew their own certificates do so 30 days before the end.
      - alert: QuipuCertificateExpiresSoon
        expr: quipu_certificate_expiry_timestamp_seconds - time() < 21 * 86400
        labels: { severity: warning }
      - alert: QuipuCertificateReloadFailing
        expr: quipu_certificate_reload_failing == 1
        for: 5m
        labels: { severity: warning }
      # Only a node with certificates reports their end.
      - alert: QuipuPlaintextAllowed
        expr: quipu_tls_required == 0 and on (job, instance) quipu_certificate_expiry_timestamp_seconds
        for: 1h
        labels: { severity: warning }
      - alert: QuipuFailedLogins
        expr: increase(quipu_failed_logins_total[10m]) > 20
        labels: { severity: warning }
      - alert: QuipuAuditStalled
        expr: quipu_audit_delay_seconds > 60
        labels: { severity: warning }
      - alert: QuipuAuditRecordsDropped
        expr: increase(quipu_audit_records_dropped_total[1h]) > 0
        labels: { severity: warning }
      - alert: QuipuArchiveFailing
        expr: quipu_archive_failing_logs > 0
        for: 5m
        labels: { severity: warning }
      - alert: QuipuRecordsLost
        expr: quipu_archive_lost_offsets > 0
        labels: { severity: critical }
      - alert: QuipuStoreUnusable
        expr: quipu_archive_store_unusable > 0
        for: 5m
        labels: { severity: warning }
      - alert: QuipuUploadsBehind
        expr: quipu_archive_upload_lag_bytes > 1e9
        for: 15m
        labels: { severity: warning }
