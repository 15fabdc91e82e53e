# Deprecated, like the option --extend.query-path that reads this file: use sql_exporter.yml, which needs one query for each scrape.
#
# Queries for prometheus-postgres-exporter. They export what inbox_metrics() returns. See docs/metrics.md.
#
# The name of a metric is the name of its query, `_` and the name of the column. All columns of a query have the same labels,
# and no two queries can have the same name. So the names are split at different places.
#
# If a sample does not have a label, its value is NULL. For Prometheus, this means that there is no label.

sequential_inbox:
  query: |
    SELECT labels->>'extension' AS extension, labels->>'library' AS library, value AS info
    FROM inbox_metrics()
    WHERE name = 'sequential_inbox_info'
  metrics:
    - extension:
        usage: LABEL
        description: "Version of the extension."
    - library:
        usage: LABEL
        description: "Version of the library."
    - info:
        usage: GAUGE
        description: "Version of the SQL objects, and of the library if there is one."

sequential_inbox_library:
  query: |
    SELECT value AS preloaded
    FROM inbox_metrics()
    WHERE name = 'sequential_inbox_library_preloaded'
  metrics:
    - preloaded:
        usage: GAUGE
        description: "Whether the library is in shared_preload_libraries."

sequential:
  query: |
    SELECT labels->>'consumer' AS consumer,
           labels->>'sequence' AS sequence,
           labels->>'message_type' AS message_type,
           labels->>'state' AS state,
           value AS inbox_messages
    FROM inbox_metrics()
    WHERE name = 'sequential_inbox_messages'
  metrics:
    - consumer:
        usage: LABEL
        description: "The plain consumer."
    - sequence:
        usage: LABEL
        description: "The declared sequence."
    - message_type:
        usage: LABEL
        description: "The message type."
    - state:
        usage: LABEL
        description: "waiting or ready."
    - inbox_messages:
        usage: GAUGE
        description: "Messages that are waiting or ready."

sequential_inbox_oldest:
  query: |
    SELECT labels->>'consumer' AS consumer,
           labels->>'sequence' AS sequence,
           coalesce(max(value) FILTER (WHERE name = 'sequential_inbox_oldest_waiting_seconds'), 0) AS waiting_seconds,
           coalesce(max(value) FILTER (WHERE name = 'sequential_inbox_oldest_ready_seconds'), 0) AS ready_seconds
    FROM inbox_metrics()
    WHERE name IN ('sequential_inbox_oldest_waiting_seconds',
                   'sequential_inbox_oldest_ready_seconds')
    GROUP BY 1, 2
  metrics:
    - consumer:
        usage: LABEL
        description: "The plain consumer."
    - sequence:
        usage: LABEL
        description: "The declared sequence."
    - waiting_seconds:
        usage: GAUGE
        description: "How long the oldest waiting message has waited; 0 if there is none."
    - ready_seconds:
        usage: GAUGE
        description: "How long the oldest ready message has waited for inbox_poll; 0 if none has."

sequential_inbox_oldest_overdue:
  query: |
    SELECT labels->>'consumer' AS consumer, labels->>'sequence' AS sequence, value AS seconds
    FROM inbox_metrics()
    WHERE name = 'sequential_inbox_oldest_overdue_seconds'
  metrics:
    - consumer:
        usage: LABEL
        description: "The plain consumer."
    - sequence:
        usage: LABEL
        description: "The declared sequence."
    - seconds:
        usage: GAUGE
        description: "How long the oldest retry that is due has not been fetched; 0 if none is due."

sequential_inbox_oldest_expired_lease:
  query: |
    SELECT labels->>'consumer' AS consumer, labels->>'sequence' AS sequence, value AS seconds
    FROM inbox_metrics()
    WHERE name = 'sequential_inbox_oldest_expired_lease_seconds'
  metrics:
    - consumer:
        usage: LABEL
        description: "The plain consumer."
    - sequence:
        usage: LABEL
        description: "The declared sequence."
    - seconds:
        usage: GAUGE
        description: "How long ago the oldest lease of a stored message expired; 0 if none has."

sequential_inbox_oldest_failing:
  query: |
    SELECT labels->>'consumer' AS consumer, labels->>'sequence' AS sequence, value AS seconds
    FROM inbox_metrics()
    WHERE name = 'sequential_inbox_oldest_failing_seconds'
  metrics:
    - consumer:
        usage: LABEL
        description: "The plain consumer."
    - sequence:
        usage: LABEL
        description: "The declared sequence."
    - seconds:
        usage: GAUGE
        description: "Age of the oldest message that has failed at least 3 times and will be retried; 0 if there is none."

sequential_inbox_paused:
  query: |
    SELECT labels->>'consumer' AS consumer, labels->>'sequence' AS sequence, value AS seconds
    FROM inbox_metrics()
    WHERE name = 'sequential_inbox_paused_seconds'
  metrics:
    - consumer:
        usage: LABEL
        description: "The plain consumer."
    - sequence:
        usage: LABEL
        description: "The declared sequence."
    - seconds:
        usage: GAUGE
        description: "How long a consumer has been paused; no sample unless it is."

sequential_inbox_dead:
  query: |
    SELECT labels->>'consumer' AS consumer,
           labels->>'sequence' AS sequence,
           labels->>'message_type' AS message_type,
           value AS letters
    FROM inbox_metrics()
    WHERE name = 'sequential_inbox_dead_letters'
  metrics:
    - consumer:
        usage: LABEL
        description: "The plain consumer."
    - sequence:
        usage: LABEL
        description: "The declared sequence."
    - message_type:
        usage: LABEL
        description: "The message type."
    - letters:
        usage: GAUGE
        description: "Failed messages that nothing will retry."

sequential_inbox_scheduled:
  query: |
    SELECT labels->>'consumer' AS consumer,
           labels->>'sequence' AS sequence,
           labels->>'message_type' AS message_type,
           value AS retries
    FROM inbox_metrics()
    WHERE name = 'sequential_inbox_scheduled_retries'
  metrics:
    - consumer:
        usage: LABEL
        description: "The plain consumer."
    - sequence:
        usage: LABEL
        description: "The declared sequence."
    - message_type:
        usage: LABEL
        description: "The message type."
    - retries:
        usage: GAUGE
        description: "Failed messages that will be retried."

sequential_inbox_instances:
  query: |
    SELECT labels->>'sequence' AS sequence,
           max(value) FILTER (WHERE name = 'sequential_inbox_instances_open') AS open,
           max(value) FILTER (WHERE name = 'sequential_inbox_instances_expiring') AS expiring,
           max(value) FILTER (WHERE name = 'sequential_inbox_instances_expired') AS expired
    FROM inbox_metrics()
    WHERE name IN ('sequential_inbox_instances_open',
                   'sequential_inbox_instances_expiring',
                   'sequential_inbox_instances_expired')
    GROUP BY 1
  metrics:
    - sequence:
        usage: LABEL
        description: "The declared sequence."
    - open:
        usage: GAUGE
        description: "Open sequence instances."
    - expiring:
        usage: GAUGE
        description: "Open sequence instances that have used three quarters of their retention."
    - expired:
        usage: GAUGE
        description: "Expired sequence instances that are still kept."

sequential_inbox_claim_table:
  query: |
    SELECT labels->>'table' AS "table",
           max(value) FILTER (WHERE name = 'sequential_inbox_claim_table_rows') AS rows,
           max(value) FILTER (WHERE name = 'sequential_inbox_claim_table_bytes') AS bytes
    FROM inbox_metrics()
    WHERE name IN ('sequential_inbox_claim_table_rows',
                   'sequential_inbox_claim_table_bytes')
    GROUP BY 1
  metrics:
    - table:
        usage: LABEL
        description: "The table of claims."
    - rows:
        usage: GAUGE
        description: "Estimated number of claims in a table."
    - bytes:
        usage: GAUGE
        description: "Size of a claim table with its indexes."

sequential_inbox_rotations:
  query: |
    SELECT value AS total
    FROM inbox_metrics()
    WHERE name = 'sequential_inbox_rotations_total'
  metrics:
    - total:
        usage: COUNTER
        description: "Rotations of the claim ring."

sequential_inbox_next_rotation:
  query: |
    SELECT value AS seconds
    FROM inbox_metrics()
    WHERE name = 'sequential_inbox_next_rotation_seconds'
  metrics:
    - seconds:
        usage: GAUGE
        description: "Time until the next rotation; negative if it is overdue."

sequential_inbox_housekeeping_last_run_timestamp:
  query: |
    SELECT value AS seconds
    FROM inbox_metrics()
    WHERE name = 'sequential_inbox_housekeeping_last_run_timestamp_seconds'
  metrics:
    - seconds:
        usage: GAUGE
        description: "When housekeeping last ran in this database, in Unix time."

sequential_inbox_housekeeping_last_error_timestamp:
  query: |
    SELECT value AS seconds
    FROM inbox_metrics()
    WHERE name = 'sequential_inbox_housekeeping_last_error_timestamp_seconds'
  metrics:
    - seconds:
        usage: GAUGE
        description: "When the background worker last failed in this database, in Unix time."

sequential_inbox_housekeeping:
  query: |
    SELECT value AS failures
    FROM inbox_metrics()
    WHERE name = 'sequential_inbox_housekeeping_failures'
  metrics:
    - failures:
        usage: GAUGE
        description: "Failures of the background worker in a row."

sequential_inbox_snapshot_age:
  query: |
    SELECT labels->>'holder' AS holder,
           value AS transactions
    FROM inbox_metrics()
    WHERE name = 'sequential_inbox_snapshot_age_transactions'
  metrics:
    - holder:
        usage: LABEL
        description: "session, standby, slot or prepared."
    - transactions:
        usage: GAUGE
        description: "Age of the oldest snapshot that holds back VACUUM; 0 if there is none."

sequential_inbox_claim_answers:
  query: |
    SELECT labels->>'consumer' AS consumer,
           labels->>'message_type' AS message_type,
           labels->>'answer' AS answer,
           value AS total
    FROM inbox_metrics()
    WHERE name = 'sequential_inbox_claim_answers_total'
  metrics:
    - consumer:
        usage: LABEL
        description: "The plain consumer."
    - message_type:
        usage: LABEL
        description: "The message type."
    - answer:
        usage: LABEL
        description: "claimed, duplicate or in_flight."
    - total:
        usage: COUNTER
        description: "Results of inbox_take and inbox_put without a context, and of inbox_claim."

sequential_inbox_waits:
  query: |
    SELECT labels->>'consumer' AS consumer,
           labels->>'message_type' AS message_type,
           value AS total
    FROM inbox_metrics()
    WHERE name = 'sequential_inbox_waits_total'
  metrics:
    - consumer:
        usage: LABEL
        description: "The plain consumer."
    - message_type:
        usage: LABEL
        description: "The message type."
    - total:
        usage: COUNTER
        description: "Messages that had to wait for another transaction."

sequential_inbox_wait_seconds:
  query: |
    SELECT labels->>'consumer' AS consumer,
           labels->>'message_type' AS message_type,
           value AS total
    FROM inbox_metrics()
    WHERE name = 'sequential_inbox_wait_seconds_total'
  metrics:
    - consumer:
        usage: LABEL
        description: "The plain consumer."
    - message_type:
        usage: LABEL
        description: "The message type."
    - total:
        usage: COUNTER
        description: "How long messages waited for another transaction."

sequential_inbox_received:
  query: |
    SELECT labels->>'message_type' AS message_type,
           labels->>'decision' AS decision,
           value AS total
    FROM inbox_metrics()
    WHERE name = 'sequential_inbox_received_total'
  metrics:
    - message_type:
        usage: LABEL
        description: "The message type."
    - decision:
        usage: LABEL
        description: "What inbox_receive decided."
    - total:
        usage: COUNTER
        description: "Decisions of inbox_take and inbox_put with a context, and of inbox_receive."

sequential_inbox_released:
  query: |
    SELECT labels->>'consumer' AS consumer,
           labels->>'message_type' AS message_type,
           value AS total
    FROM inbox_metrics()
    WHERE name = 'sequential_inbox_released_total'
  metrics:
    - consumer:
        usage: LABEL
        description: "The plain consumer."
    - message_type:
        usage: LABEL
        description: "The message type."
    - total:
        usage: COUNTER
        description: "Stored messages that inbox_take or inbox_next passed to a handler."

sequential_inbox_retried:
  query: |
    SELECT labels->>'consumer' AS consumer,
           labels->>'message_type' AS message_type,
           value AS total
    FROM inbox_metrics()
    WHERE name = 'sequential_inbox_retried_total'
  metrics:
    - consumer:
        usage: LABEL
        description: "The plain consumer."
    - message_type:
        usage: LABEL
        description: "The message type."
    - total:
        usage: COUNTER
        description: "Stored messages that were passed to a handler after a failure."

sequential_inbox_failures:
  query: |
    SELECT labels->>'consumer' AS consumer,
           labels->>'message_type' AS message_type,
           value AS total
    FROM inbox_metrics()
    WHERE name = 'sequential_inbox_failures_total'
  metrics:
    - consumer:
        usage: LABEL
        description: "The plain consumer."
    - message_type:
        usage: LABEL
        description: "The message type."
    - total:
        usage: COUNTER
        description: "Failures that inbox_record_failure or inbox_fail recorded."
