# Prometheus alerts for nodes that are scraped as the job "medlock" (docs/monitoring.md).
# There is no alert on the age of the last block, because an idle network makes no blocks.
groups:
  - name: medlock
    rules:
      - alert: MedlockDown
        expr: up{job="medlock"} == 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} does not respond."
          description: Check that the service is running. Its log says why it stopped.

      - alert: MedlockRestarting
        expr: changes(process_start_time_seconds{job="medlock"}[30m]) > 2
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} keeps restarting."
          description: The node's log says why it stopped.

      - alert: MedlockNotReady
        expr: medlock_not_ready > 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} is not ready: {{ $labels.reason }}."
          description: Run medlock status to see the cause and the fix.

      - alert: MedlockQuorumAtRisk
        expr: medlock_warnings{code="quorum.at_risk"} > 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} reports that the chain cannot tolerate another failure."
          description: Run medlock status to see which validators are not voting. Stop no other one.

      - alert: MedlockReplicaDown
        expr: medlock_replica_ready == 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} reports that replica {{ $labels.replica }} cannot take over."
          description: Run medlock replica list. No erasure is attested while a replica is down.

      - alert: MedlockWarning
        expr: medlock_warnings{code!~"quorum.at_risk|replica.down"} > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has the warning {{ $labels.code }}."
          description: Run medlock status to see the cause and the fix.

      - alert: MedlockDiskNearlyFull
        expr: medlock_disk_free_bytes / medlock_disk_size_bytes < 0.07
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "The disk of {{ $labels.instance }} has {{ $value | humanizePercentage }} free."
          description: Add space now. The node rejects new records below 5% and stops below 1%.

      - alert: MedlockConsumerLagging
        expr: medlock_consumer_lag_blocks > 1000
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.consumer }} on {{ $labels.instance }} is {{ $value }} blocks behind."
          description: Searches, key grants or erasures are delayed. Check the database's load.

      - alert: MedlockHl7v2Failing
        expr: increase(medlock_hl7v2_messages_total{outcome=~"error|rejected"}[15m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has not accepted messages from {{ $labels.sender }}."
          description: Run medlock status to see the causes, and have someone check the inbox.

      - alert: MedlockCertificateExpiring
        expr: medlock_api_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        labels: { severity: warning }
        annotations:
          summary: "The API certificate of {{ $labels.instance }} has less than 14 days left."
          description: Replace the certificate and its key, then run medlock node reload.

      # A node that has never been backed up has a warning instead.
      - alert: MedlockBackupOld
        expr: time() - (medlock_last_backup_timestamp_seconds != 0) > 7 * 86400
        labels: { severity: warning }
        annotations:
          summary: "The last backup of {{ $labels.instance }} is more than 7 days old."
          description: Run medlock backup create, and check the job that should do so.

      - alert: MedlockDefect
        expr: >
          increase(medlock_transaction_failures_total[1h]) > 0
          or increase(medlock_messages_failed_total[1h]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has survived a bug in Medlock."
          description: Report the bug with the error from the node's log.
