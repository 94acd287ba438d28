# Run with `promtool test rules`. In each test, nothing fires after 31 minutes, and exactly one alert
# fires after 100.
rule_files: [../../configs/alerts.yml]
tests:
  # Silent for a single failed scrape, or another job.
  - interval: 1m
    input_series:
      - { series: 'up{job="medlock"}', values: 1x30 0 1x28 0x60 }
      - { series: 'up{job="other"}', values: 0x120 }
    promql_expr_test:
      - &silent
        expr: &firing count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 31m
        exp_samples: []
      - expr: *firing
        eval_time: 100m
        exp_samples: [{ labels: '{alertname="MedlockDown"}', value: 1 }]
  # Silent for one restart.
  - interval: 1m
    input_series:
      - { series: 'process_start_time_seconds{job="medlock"}', values: 1x20 2x69 3 4 5 6x30 }
    promql_expr_test:
      - *silent
      - expr: *firing
        eval_time: 100m
        exp_samples: [{ labels: '{alertname="MedlockRestarting"}', value: 1 }]
  # Silent for a brief lag.
  - interval: 1m
    input_series:
      - { series: 'medlock_not_ready{reason="chain.behind"}', values: 0x28 1x2 0x28 1x60 }
    promql_expr_test:
      - *silent
      - expr: *firing
        eval_time: 100m
        exp_samples: [{ labels: '{alertname="MedlockNotReady"}', value: 1 }]
  # Silent while another validator restarts.
  - interval: 1m
    input_series:
      - { series: 'medlock_warnings{code="quorum.at_risk"}', values: 0x28 1x2 0x28 1x60 }
    promql_expr_test:
      - *silent
      - expr: *firing
        eval_time: 100m
        exp_samples: [{ labels: '{alertname="MedlockQuorumAtRisk"}', value: 1 }]
  # Silent while another replica restarts.
  - interval: 1m
    input_series:
      - { series: 'medlock_replica_ready{replica="1"}', values: 1x28 0x2 1x28 0x60 }
    promql_expr_test:
      - *silent
      - expr: *firing
        eval_time: 100m
        exp_samples: [{ labels: '{alertname="MedlockReplicaDown"}', value: 1 }]
  # Silent for a brief warning.
  - interval: 1m
    input_series:
      - { series: 'medlock_warnings{code="disk.scarce"}', values: 0x25 1x7 0x26 1x60 }
    promql_expr_test:
      - *silent
      - expr: *firing
        eval_time: 100m
        exp_samples: [{ labels: '{alertname="MedlockWarning"}', value: 1 }]
  # Silent for a disk with 8% free.
  - interval: 1m
    input_series:
      - { series: 'medlock_disk_free_bytes', values: 8x60 6x60 }
      - { series: 'medlock_disk_size_bytes', values: 100x120 }
    promql_expr_test:
      - *silent
      - expr: *firing
        eval_time: 100m
        exp_samples: [{ labels: '{alertname="MedlockDiskNearlyFull"}', value: 1 }]
  # Silent for a burst of blocks.
  - interval: 1m
    input_series:
      - { series: 'medlock_consumer_lag_blocks{consumer="index"}', values: 3x25 5000x7 3x26 5000x60 }
    promql_expr_test:
      - *silent
      - expr: *firing
        eval_time: 100m
        exp_samples: [{ labels: '{alertname="MedlockConsumerLagging"}', value: 1 }]
  # Silent for a certificate with more than 14 days left.
  - interval: 1m
    input_series:
      - { series: 'medlock_api_certificate_expiry_timestamp_seconds', values: 1213200x120 }
    promql_expr_test:
      - *silent
      - expr: *firing
        eval_time: 100m
        exp_samples: [{ labels: '{alertname="MedlockCertificateExpiring"}', value: 1 }]
  # Silent for an old failure.
  - interval: 1m
    input_series:
      - { series: 'medlock_transaction_failures_total', values: 2x60 3x60 }
    promql_expr_test:
      - *silent
      - expr: *firing
        eval_time: 100m
        exp_samples: [{ labels: '{alertname="MedlockDefect"}', value: 1 }]
  # Silent for a node without failures.
  - interval: 1m
    input_series:
      - { series: 'medlock_messages_failed_total', values: 0x60 1x60 }
    promql_expr_test:
      - *silent
      - expr: *firing
        eval_time: 100m
        exp_samples: [{ labels: '{alertname="MedlockDefect"}', value: 1 }]
  # Silent for a backup from this week, or none.
  - interval: 1m
    input_series:
      - { series: 'medlock_last_backup_timestamp_seconds', values: -601200x120 }
      - { series: 'medlock_last_backup_timestamp_seconds{instance="new"}', values: 0x120 }
    promql_expr_test:
      - *silent
      - expr: *firing
        eval_time: 100m
        exp_samples: [{ labels: '{alertname="MedlockBackupOld"}', value: 1 }]
  # Silent for accepted messages and old errors.
  - interval: 1m
    input_series:
      - { series: 'medlock_hl7v2_messages_total{outcome="accepted"}', values: 0+1x120 }
      - { series: 'medlock_hl7v2_messages_total{outcome="error"}', values: 2x90 3x30 }
    promql_expr_test:
      - *silent
      - expr: *firing
        eval_time: 100m
        exp_samples: [{ labels: '{alertname="MedlockHl7v2Failing"}', value: 1 }]
