# Alert rules for Prometheus. docs/metrics.md explains the metrics, and docs/troubleshooting.md what to do.
# The rules add up nodes by `job`: give each cluster a job of its own, whose name begins with `penstock`.
groups:
  - name: penstock
    rules:
      - alert: PenstockNodeDown
        expr: up{job=~"penstock.*"} == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.instance }} does not answer"
          description: "If it does not run, start it with its data directory as it is: it catches up and rejoins by itself. If it runs, check its network."
      - alert: PenstockClusterDown
        expr: max by (job) (up{job=~"penstock.*"}) == 0 or max by (job) (penstock_serving) == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "No node of {{ $labels.job }} is seen to serve"
          description: "Run `penstock cluster health`. If the cluster works, Prometheus cannot scrape it, and no other alert can fire: its page of targets says why, such as a token that has ended."
      # The first half knows a job for a day after its last target. The second half needs no history.
      - alert: PenstockNoTargets
        expr: >-
          max by (job) (max_over_time(up{job=~"penstock.*"}[1d])) unless on (job) up
          or absent(max_over_time(up{job=~"penstock.*"}[1d])) unless on () penstock_serving
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Prometheus finds no node of {{ or $labels.job \"any job that begins with penstock\" }}"
          description: "The nodes are gone, or their discovery is broken, and no other alert can fire. If the cluster was retired or its job renamed, silence this for a day."
      # A node that is gone counts as 0 for a while, so that this goes on until one of the two alerts above fires.
      - alert: PenstockNoController
        expr: max by (job) (penstock_controller or 0 * max_over_time(penstock_controller[5m])) == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} has no controller"
          description: "Clients will soon be refused. `penstock cluster health` says which nodes are down, or do not reach each other."
      - alert: PenstockPartitionsOffline
        expr: sum by (job) (penstock_partitions_offline) > 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} partitions of {{ $labels.job }} have no leader"
          description: "Nobody can publish to them or consume from them. `penstock cluster health` names the nodes that must run."
      - alert: PenstockWritesRefused
        expr: sum by (job) (penstock_partitions_under_min_isr) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} partitions of {{ $labels.job }} refuse writes"
          description: "Too few of their replicas are in sync and have room. `penstock cluster health` names the nodes that are down, full or cut off."
      - alert: PenstockNoProgress
        expr: max by (job, reason) (penstock_health_problems{reason=~"PARTITION_STALLED|PARTITION_FLAPPING|COORDINATOR_STALLED"}) > 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "Clients of {{ $labels.job }} wait: {{ $labels.reason }}"
          description: "`penstock cluster health` names the node or link at fault, and what helps."
      - alert: PenstockRecordsDamaged
        expr: penstock_health_problems{reason=~"RECORDS_LOST|REPLICA_DAMAGED"} > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has damaged records that it cannot repair"
          description: "`penstock cluster health` names them, and says what helps."
      - alert: PenstockLinkBroken
        expr: max by (job) (penstock_health_problems{reason="LINK_BROKEN"}) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Nodes of {{ $labels.job }} cannot connect to each other"
          description: "`penstock cluster health` names them. Check the firewall, the routes and the certificates between them."
      - alert: PenstockNodeNotServing
        expr: max by (job, reason) (penstock_health_problems{reason=~"BROKER_FENCED|BROKER_CUT_OFF|BROKER_NOT_SERVING|BROKER_UNFIT"}) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "A node of {{ $labels.job }} does not work: {{ $labels.reason }}"
          description: "One more failure may stop writes. `penstock cluster health` names it, and says whether it is down, cut off or hangs."
      - alert: PenstockApplicationStalled
        expr: max by (job, reason) (penstock_health_problems{reason=~"GROUP_STALLED|REBALANCE_WAITS|SUBSCRIBER_STALLED"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A consumer of {{ $labels.job }} holds up its group: {{ $labels.reason }}"
          description: "`penstock cluster health` names the group, and `penstock group describe GROUP` its members."
      - alert: PenstockNodeRestarts
        expr: changes(process_start_time_seconds{job=~"penstock.*"}[10m]) >= 5
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} starts again and again"
          description: "Its log, or that of its machine, says why it ends."
      - alert: PenstockUnderReplicated
        expr: sum by (job) (penstock_partitions_under_replicated) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} partitions of {{ $labels.job }} lack a replica"
          description: "One more failure may stop writes. `penstock cluster health` names the nodes that are not in sync."
      - alert: PenstockStoreFull
        expr: penstock_store_state{state="full"} == 1
        labels: {severity: critical}
        annotations:
          summary: "The store of {{ $labels.instance }} is full"
          description: "Trim or delete topics, or add disk space. If all replicas of a partition are full, it refuses writes."
      - alert: PenstockStoreNearlyFull
        expr: penstock_store_state{state="nearly_full"} == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The store of {{ $labels.instance }} is nearly full"
          description: "Limit the retention of topics, or add disk space, before appends are refused."
      - alert: PenstockNodeSlow
        expr: penstock_health_problems{reason=~"DISK_SLOW|BROKER_OVERLOADED"} > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is slow: {{ $labels.reason }}"
          description: "Its clients wait. `penstock cluster health` has the figures, and what helps."
      - alert: PenstockCertificateEnded
        expr: penstock_certificate_end_time_seconds < time()
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.file }} of {{ $labels.instance }} has ended"
          description: "New connections fail. Replace the file; no restart is needed."
      - alert: PenstockTokenExpiring
        expr: max by (job) (penstock_health_problems{reason="TOKEN_EXPIRING"}) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "A token that is in use at {{ $labels.job }} ends soon, or has ended"
          description: "`penstock cluster health` names it and its user. Give its programs a new one, then revoke it."
      # These cannot wait for the next rule, and some end by themselves after 5 minutes.
      - alert: PenstockNodeTrouble
        expr: penstock_health_problems{reason=~"AUDIT_LOG_FAILING|BROKER_RESTARTS|CERTIFICATE_(ENDED|UNSUITABLE)|CLOCK_OFF|CONNECTIONS_REFUSED|NODE_ID_REUSED|SEGMENTS_REFUSED|STORE_RESERVE_USED_UP"} > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} reports {{ $labels.reason }}"
          description: "`penstock cluster health` says what it means, and what helps."
      # Every problem and warning, also those of later versions. Add what you accept: "GROUPS_REMOVED|OPEN_LISTENER"
      - alert: PenstockNeedsAttention
        expr: max by (job, reason) (penstock_health_problems{reason!~"GROUPS_REMOVED"}) > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} has had {{ $labels.reason }} for more than an hour"
          description: "`penstock cluster health` says what it means, and what helps."
      - alert: PenstockProduceSlow
        expr: histogram_quantile(0.99, sum by (job, le) (rate(penstock_produce_latency_seconds_bucket[5m]))) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "One of a hundred batches waits more than a second in {{ $labels.job }}"
          description: "Compare the latencies of commits and replication, and the lag of the event loop."
      # The groups of programs that make a new one for each run are finished, and fall behind for ever.
      - alert: PenstockGroupBehind
        expr: max by (job, group, topic) (penstock_group_lag_seconds unless on (job, instance, group) penstock_group_finished == 1) > 600
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Group {{ $labels.group }} is more than 10 minutes behind in {{ $labels.topic }}"
          description: "`penstock group describe {{ $labels.group }}` shows its members and partitions."
      # A paused queue is not behind, nor in the 15 minutes after its pause, nor for a day while it catches up.
      - alert: PenstockQueueBehind
        expr: >-
          max by (job, queue) (penstock_queue_oldest_job_seconds > 600 and penstock_queue_waiting_jobs > penstock_queue_delayed_jobs)
          unless on (job, queue) max_over_time(penstock_queue_paused[15m]) == 1
          unless on (job, queue) (max_over_time(penstock_queue_paused[1d]) == 1 and on (job, queue) delta(penstock_queue_oldest_job_seconds[10m]) < 0)
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Jobs wait in queue {{ $labels.queue }}, and the oldest is more than 10 minutes old"
          description: "`penstock queue describe QUEUE` shows its workers and partitions. Delayed jobs age too: leave out queues with long delays."
      - alert: PenstockQueueStopped
        expr: penstock_health_problems{reason=~"QUEUE_CANNOT_(READ|WRITE)"} > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Queues of {{ $labels.instance }} cannot give out jobs: {{ $labels.reason }}"
          description: "`penstock cluster health` names the queues, the error, and what helps."
      - alert: PenstockQueueFull
        expr: penstock_health_problems{reason="QUEUE_FULL"} > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A queue of {{ $labels.instance }} is full"
          description: "It begins no further jobs until open ones are settled. `penstock cluster health` names it, and what helps."
      - alert: PenstockDeadLettersRefused
        expr: penstock_health_problems{reason="DEAD_LETTERS_REFUSED"} > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A queue of {{ $labels.instance }} cannot write its dead letters"
          description: "They are kept, until they fill the queue. `penstock cluster health` names it, and the error."
      - alert: PenstockJobsGivenUp
        expr: penstock_health_problems{reason="JOBS_GIVEN_UP"} > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A queue of {{ $labels.instance }} has given up jobs"
          description: "They stay as dead letters until they are retried or dropped. `penstock cluster health` names the queue."
      - alert: PenstockJobsHoldKeys
        expr: penstock_health_problems{reason="JOBS_HOLD_KEYS"} > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A job of an ordered queue of {{ $labels.instance }} keeps failing"
          description: "The later jobs of its key wait until it is done or dropped. `penstock cluster health` names it."
      - alert: PenstockPausedJobsExpire
        expr: penstock_health_problems{reason="PAUSED_JOBS_EXPIRE"} > 0
        labels: {severity: warning}
        annotations:
          summary: "Retention may soon delete the jobs of a paused queue of {{ $labels.instance }}"
          description: "Resume the queue, or keep the records longer. `penstock cluster health` names it."
      - alert: PenstockJobsVanished
        expr: penstock_health_problems{reason="JOBS_VANISHED"} > 0
        labels: {severity: warning}
        annotations:
          summary: "Jobs of a queue of {{ $labels.instance }} were deleted before they were settled"
          description: "Run more workers, or keep the records longer. `penstock cluster health` names the queue."
      - alert: PenstockMirrorBehind
        expr: max by (job, topic) (penstock_mirror_lag_seconds > 300 and ignoring (status) penstock_mirror_status{status=~"following|incomplete"})
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The mirror of {{ $labels.topic }} is more than 5 minutes behind its source"
          description: "`penstock mirror status` shows what delays it. If the source were lost now, so much would be missing."
      - alert: PenstockMirrorNotRunning
        expr: max by (job) (penstock_health_problems{reason="MIRROR_NOT_RUNNING"}) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "No mirror runs for mirrored topics of {{ $labels.job }}"
          description: "Start `penstock mirror run` as before. `penstock mirror status` names the topics, and says if the mirror's credentials are refused."
      - alert: PenstockMirrorIncomplete
        expr: max by (job) (penstock_health_problems{reason="MIRROR_INCOMPLETE"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A mirror in {{ $labels.job }} lacks what its source has"
          description: "It leaves out a topic, group or queue, or is far behind. `penstock mirror status` shows which."
      - alert: PenstockMirrorStopped
        expr: max by (job) (penstock_health_problems{reason="MIRROR_STOPPED"}) > 0
        labels: {severity: critical}
        annotations:
          summary: "A mirror has stopped partitions in {{ $labels.job }}"
          description: "They stay so until somebody acts. `penstock mirror status` shows the cause and the next step."
      - alert: PenstockPromotionUnfinished
        expr: max by (job) (penstock_health_problems{reason="PROMOTION_UNFINISHED"}) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The promotion of mirrored topics in {{ $labels.job }} is not complete"
          description: "They take no records. If `penstock mirror promote` was interrupted, run it again."
      - alert: PenstockTierUnreadable
        expr: penstock_health_problems{reason="TIER_UNREADABLE"} > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} reports old records that cannot be read from their tier"
          description: "Their readers wait. `penstock cluster health` names the partition or the object, and what helps."
      - alert: PenstockTierBehind
        expr: max by (job, reason) (penstock_health_problems{reason=~"TIER_NOT_SAVED|TIER_BEHIND"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Backups do not keep up with the tiered topics of {{ $labels.job }}: {{ $labels.reason }}"
          description: "New records may stay on the disks until these are full. `penstock cluster health` has the cause."
      - alert: PenstockBackupServiceFails
        expr: max by (job, reason) (penstock_health_problems{reason=~"BACKUP_(FAILED|NOT_PRUNED|SERVICE_SILENT)"}) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "A backup service of {{ $labels.job }} fails or has stopped: {{ $labels.reason }}"
          description: "`penstock cluster health` names the location and the cause. If the service is retired, `penstock backup unregister` ends this."
      - alert: PenstockTransactionStuck
        expr: max by (job) (penstock_transaction_ending_seconds) > 10
        for: 50s
        labels: {severity: warning}
        annotations:
          summary: "A transaction in {{ $labels.job }} has ended, but is not visible everywhere"
          description: "Readers of committed records wait for it. `penstock transaction list` shows what it waits for."
      - alert: PenstockTransactionOpen
        expr: max by (job) (penstock_transaction_open_seconds) > 900
        labels: {severity: warning}
        annotations:
          summary: "A transaction in {{ $labels.job }} is open for more than 15 minutes"
          description: "Readers of committed records wait for it. `penstock transaction list` names it, `penstock transaction abort` ends it. If programs keep theirs open for longer on purpose, raise this threshold to transaction_max_timeout_ms."
      # The counters of the next two rules appear with their first error, which `increase` does not see. So a series also
      # counts if its node answered without it 10 minutes ago, or has started since.
      - alert: PenstockCoordinatorFailed
        expr: >-
          increase(penstock_coordinator_restarts_total[10m]) > 0
          or penstock_coordinator_restarts_total > 0
            unless penstock_coordinator_restarts_total offset 10m
            unless on (job, instance) up offset 10m == 0
          or penstock_coordinator_restarts_total > 0
            and on (job, instance) time() - process_start_time_seconds < 600
        labels: {severity: warning}
        annotations:
          summary: "A coordinator of {{ $labels.topic }} on {{ $labels.instance }} failed and began again"
          description: "That is a fault of Penstock. The node's log has the error; please report it."
      - alert: PenstockInternalErrors
        expr: >-
          sum by (job, instance, call) (
            increase(penstock_request_errors_total{reason=~"INTERNAL|UNKNOWN_SERVER_ERROR"}[10m]) > 0
            or penstock_request_errors_total{reason=~"INTERNAL|UNKNOWN_SERVER_ERROR"}
              unless penstock_request_errors_total offset 10m
              unless on (job, instance) up offset 10m == 0
            or penstock_request_errors_total{reason=~"INTERNAL|UNKNOWN_SERVER_ERROR"}
              and on (job, instance) time() - process_start_time_seconds < 600
          ) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.call }} failed with an internal error on {{ $labels.instance }}"
          description: "The node's log has the cause."
      - alert: PenstockRetentionPaused
        expr: penstock_retention_paused == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} deletes nothing by age"
          description: "It compacts nothing either. Its clock differs from those of the other nodes, has jumped, or no other node runs to confirm it. Check its time synchronization."
      - alert: PenstockFilesRunOut
        expr: process_open_fds{job=~"penstock.*"} / process_max_fds{job=~"penstock.*"} > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses more than 80 % of the files and connections that it may open"
          description: "Raise the limit of open files of its process (LimitNOFILE in systemd)."
      - alert: PenstockLimitNear
        expr: penstock_limit_used / penstock_limit_max >= 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.limit }} is at {{ $value | humanizePercentage }} of its limit on {{ $labels.instance }}"
          description: "At the limit, requests for more are refused. `penstock cluster health` says whose count it is, and what helps."
      - alert: PenstockLimitReached
        expr: penstock_health_problems{reason="LIMIT_REACHED"} > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} refuses programs because a count is at its limit"
          description: "`penstock cluster health` says which one, and what helps."
      # A limit of 0 that nothing uses is deliberate.
      - alert: PenstockQuotaNear
        expr: max by (job, prefix, key) (penstock_quota_used > 0 and penstock_quota_used / penstock_quota_limit >= 0.8)
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The prefix {{ $labels.prefix }} uses 80 % or more of its quota {{ $labels.key }}"
          description: "At the quota, it is refused more. `penstock quota list` shows the usage, and `penstock cluster health` what helps."
      - alert: PenstockQuotaReached
        expr: max by (job, prefix, key) (penstock_quota_used > 0 and penstock_quota_used >= penstock_quota_limit)
        labels: {severity: warning}
        annotations:
          summary: "The prefix {{ $labels.prefix }} has reached its quota {{ $labels.key }}"
          description: "It is refused more, and other prefixes go on. `penstock cluster health` says what helps."
      - alert: PenstockMetricsLeftOut
        expr: sum by (job, kind) (penstock_metrics_left_out) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} {{ $labels.kind }} of {{ $labels.job }} have no metrics"
          description: "No alert fires for them. Those with members or a growing lag are shown first. `penstock cluster health` says what helps."
