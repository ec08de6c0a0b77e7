# Rules for Prometheus. docs/operate/monitoring.md says how to use them, and
# docs/reference/metrics.md explains the metrics.
#
# Give each cluster its own `job`, and let that name contain "quorker": rules never mix two jobs.
# `max` and not `sum`: at a change of leader, two members may show the same queues for one scrape.
# Rules about findings have no thresholds of their own, so they agree with `quorker status`.
# Users route and silence alerts by their labels, so a rule never loses a label.
groups:
  - name: quorker-jobs
    rules:
      - alert: QuorkerQueueLate
        expr: |
          max by (job, queue) (
            label_replace(quorker_finding_subjects{code="queue_late"}, "queue", "$1", "subject", "(.*)")
          ) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Queue {{ $labels.queue }} has been late for 5 minutes, although it has workers.
          runbook: Start more workers, or look for jobs that hang. See docs/runbook.md#queue_late

      - alert: QuorkerQueuePaused
        expr: |
          max by (job, queue) (
            label_replace(quorker_finding_subjects{code="queue_paused"}, "queue", "$1", "subject", "(.*)")
          ) > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: Jobs have waited in the paused queue {{ $labels.queue }} for an hour.
          runbook: Run `quorker queue resume {{ $labels.queue }}`, unless somebody still
            needs the pause. See docs/runbook.md#queue_paused

      - alert: QuorkerTenantOverQuota
        expr: max by (job) (quorker_findings{code="tenant_over_quota"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: New jobs of a tenant have been refused for 5 minutes.
          runbook: Run `quorker status` to see which tenant. Start more workers, or raise its
            quota. See docs/runbook.md#tenant_over_quota

      - alert: QuorkerWorkerHung
        expr: max by (job) (quorker_findings{code="worker_hung"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A worker of Celery or Dramatiq has not responded for 5 minutes.
          runbook: Run `quorker status` to see which worker, then kill and restart
            it. See docs/runbook.md#worker_hung

      - alert: QuorkerKeyHeld
        expr: max by (job) (quorker_findings{code="key_held"}) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: A failed job has held an ordered key for a minute.
          runbook: Find the job with `quorker limit held`, then requeue or delete
            it. See docs/runbook.md#key_held

      - alert: QuorkerLimitPaused
        expr: max by (job) (quorker_findings{code="limit_paused"}) > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: A limit has been paused for an hour.
          runbook: Run `quorker status` to see which limit, and resume it unless somebody still
            needs the pause. See docs/runbook.md#limit_paused

      - alert: QuorkerJobsQuarantined
        expr: max by (job) (quorker_findings{code="jobs_quarantined"}) > 0
        labels: {severity: warning}
        annotations:
          summary: The cluster has quarantined jobs, which will not run until they are requeued.
          runbook: Check them with `quorker job ls --state quarantined`, then requeue or delete
            them. See docs/runbook.md#jobs_quarantined

      - alert: QuorkerJobsFail
        expr: |
          sum by (job, queue) (rate(quorker_jobs_ended_total{state="Failed"}[10m]))
            / sum by (job, queue) (rate(quorker_jobs_ended_total[10m])) > 0.05
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: In queue {{ $labels.queue }}, {{ humanizePercentage $value }} of the jobs have
            failed for 10 minutes.
          runbook: Read the errors with `quorker job ls --state failed`, correct the cause, then
            requeue the jobs. See docs/operate/find-jobs.md#list-and-find-jobs

      - alert: QuorkerTaskKeepsFailing
        expr: |
          max by (job, task) (
            label_replace(quorker_finding_subjects{code="task_keeps_failing"}, "task", "$1", "subject", "(.*)")
          ) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: For 2 minutes, almost all attempts of the task {{ $labels.task }} have failed.
          runbook: Read the errors with `quorker job retries`, and correct the cause. See
            docs/troubleshooting.md#a-task-keeps-failing

      # A counter begins with its first event, where `increase` sees none. So the second half finds
      # series that are new at a process which was scraped before.
      - alert: QuorkerAttemptsLost
        expr: |
          sum by (job, queue, task) (
            increase(quorker_attempts_failed_total{reason="lost"}[10m]) > 0
            or quorker_attempts_failed_total{reason="lost"}
              unless quorker_attempts_failed_total offset 10m
              and on (job, instance) up offset 10m == 1
          )
        labels: {severity: warning}
        annotations:
          summary: Workers vanished within the last 10 minutes while they ran {{ $labels.task }}.
            The jobs run again.
          runbook: Look for workers that were killed, ran out of memory or lost their network. See
            docs/troubleshooting.md#a-job-ran-twice

      - alert: QuorkerWorkerProcessDied
        expr: |
          sum by (job, instance) (increase(quorker_worker_processes_ended_total{reason="died"}[10m])) > 0
        labels: {severity: warning}
        annotations:
          summary: Processes of the worker {{ $labels.instance }} crashed within the last 10
            minutes.
          runbook: Read its log for the task and exit code. Exit code -9 often means too little
            memory. See docs/operate/monitoring.md#read-the-log

  - name: quorker-members
    rules:
      # A cluster that is wholly down has no series. It is known by its targets, or by its series of
      # the last day, because service discovery drops the targets of pods that are gone.
      - alert: QuorkerNoLeader
        expr: |
          max by (job) (quorker_raft_has_leader) == 0
            or max by (job) (up{job=~".*quorker.*"}) == 0
            or (
              group by (job) (present_over_time(quorker_raft_has_leader[1d]))
                unless on (job) quorker_raft_has_leader
            )
            or on () absent(quorker_raft_has_leader)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The cluster has had no leader for a minute. It accepts no jobs and starts none.
          runbook: Start the members that `quorker status` lists under `missing`. Nothing is lost.
            See docs/runbook.md#no_leader

      - alert: QuorkerProcessDown
        expr: up{job=~".*quorker.*"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The member or worker {{ $labels.instance }} has not answered for 5 minutes.
          runbook: Read why it exited, then start it again. A member catches up by itself. See
            docs/troubleshooting.md#a-member-is-down-exits-or-does-not-start

      - alert: QuorkerMemberCutOff
        expr: min by (job, peer) (quorker_raft_peer_connected) == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Member {{ $labels.peer }} has been out of reach for 5 minutes, at least for one
            other member.
          runbook: Run `quorker status` for the reason. Start the member, or repair the network. See
            docs/runbook.md#member_unreachable

      - alert: QuorkerLeaderUnstable
        expr: max by (job) (increase(quorker_raft_leader_changes_total[15m])) >= 4
        labels: {severity: warning}
        annotations:
          summary: The leader changed {{ humanize $value }} times within the last 15 minutes.
          runbook: Look for a slow disk, a throttled processor or a bad network. See
            docs/reference/metrics.md#metrics-of-members

      - alert: QuorkerWritesSlow
        expr: |
          histogram_quantile(0.99,
            sum by (job, instance, le) (rate(quorker_raft_commit_duration_seconds_bucket[5m]))) > 0.25
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: For 10 minutes, one write in a hundred at {{ $labels.instance }} has taken
            {{ humanizeDuration $value }} or more.
          runbook: Compare the disks and event loops of the members. A majority is as slow as its
            slowest. See docs/reference/metrics.md#metrics-of-members

      - alert: QuorkerFilesMissing
        expr: max by (job, instance) (quorker_findings{code="files_missing"}) > 0
        labels: {severity: critical}
        annotations:
          summary: Files were deleted from the data directory of {{ $labels.instance }}.
          runbook: Make a backup before that member stops. See docs/runbook.md#files_missing

      - alert: QuorkerDiskSlow
        expr: max by (job, instance) (quorker_findings{code="disk_slow"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The disk of {{ $labels.instance }} has been slow for 5 minutes.
          runbook: Move the data to a local SSD, and other load away from it. See
            docs/runbook.md#disk_slow

      - alert: QuorkerDiskFull
        expr: max without (code, severity) (quorker_findings{code=~"disk_low|disk_full"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The disk of {{ $labels.instance }} has had little free space for 5 minutes.
          runbook: Free some space. A leader with a full disk refuses new jobs. See
            docs/runbook.md#disk_low

      # Not `quorker_store_usage_ratio`: a busy store is always full of succeeded jobs, which it evicts.
      - alert: QuorkerStoreFull
        expr: |
          max by (job, limit) (
            label_replace(quorker_finding_subjects{code=~"store_nearly_full|store_full"}, "limit", "$1", "subject", "(.*)")
          ) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: For 5 minutes, what the store must keep has taken more than 80% of its limit
            for {{ $labels.limit }}.
          runbook: Run `quorker status` to see the limit and the remedy. See
            docs/runbook.md#store_nearly_full

      - alert: QuorkerStoreRefuses
        expr: max by (job) (max_over_time(quorker_findings{code="store_full"}[2m])) > 0
        labels: {severity: critical}
        annotations:
          summary: The store has reached a limit within the last 2 minutes, and refuses new work.
          runbook: Run `quorker status` to see the limit and the remedy. See
            docs/runbook.md#store_full

      - alert: QuorkerSecondCluster
        expr: max by (job) (quorker_findings{code="second_cluster"}) > 0
        labels: {severity: critical}
        annotations:
          summary: Two clusters have the same name, so jobs may go to the wrong one.
          runbook: Run `quorker doctor` to see the members of each cluster. See
            docs/runbook.md#second_cluster

      - alert: QuorkerCertificateExpiring
        expr: max by (job) (quorker_findings{code="certificate_expiring"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: For 5 minutes, a TLS certificate has been overdue for renewal.
          runbook: Run `quorker status` to see which certificate, and renew it. See
            docs/runbook.md#certificate_expiring

      - alert: QuorkerCertificateExpired
        expr: max by (job, instance) (quorker_findings{code="certificate_expired"}) > 0
        labels: {severity: critical}
        annotations:
          summary: Member {{ $labels.instance }} reports an expired TLS certificate, with which no
            new connection can be made.
          runbook: Restart nothing. The log of that member names the certificate to renew. See
            docs/runbook.md#certificate_expired

      - alert: QuorkerBackupOld
        expr: max by (job) (quorker_findings{code="backup_old"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: For 5 minutes, the last complete backup has been older than the cluster allows.
          runbook: Read the log of the backup job, and take a backup. See docs/runbook.md#backup_old

      - alert: QuorkerNoBackup
        expr: max by (job) (last_over_time(quorker_last_backup_timestamp_seconds[15m])) == 0
        for: 26h
        labels: {severity: warning}
        annotations:
          summary: The cluster has run for over a day, and has never recorded a backup.
          runbook: Schedule backups. See docs/operate/backup.md#schedule-and-monitor-backups

      # The findings that no other rule covers.
      - alert: QuorkerFinding
        expr: |
          max by (job, code) (
            quorker_findings{code=~"queue_without_worker|task_without_worker|schedule_broken|restore_paused"}
            or quorker_findings{code=~"failed_jobs_evicted|failed_jobs_removed|history_gap|overloaded|snapshot_failing"}
            or quorker_findings{code=~"migration_failed|state_large|schedule_skipping|schedule_suspended"}
            or quorker_findings{code=~"results_evicted|jobs_left_by_workers"}
          ) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The cluster has reported {{ $labels.code }} for 5 minutes.
          runbook: Run `quorker status` to see the details and the remedy. See
            docs/runbook.md#{{ $labels.code }}

      - alert: QuorkerMemberBehind
        expr: |
          max by (job, peer) (
            label_replace(quorker_finding_subjects{code="member_behind"}, "peer", "$1", "subject", "(.*)")
          ) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Member {{ $labels.peer }} has been far behind the leader for 10 minutes.
          runbook: Look at its disk, processor and network. Restart no other member until it has
            caught up. See docs/runbook.md#member_behind

      - alert: QuorkerClockOff
        expr: |
          max by (job, peer) (
            label_replace(quorker_finding_subjects{code="clock_skew"}, "peer", "$1", "subject", "(.*)")
          ) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The clock of member {{ $labels.peer }} has been wrong for 5 minutes.
          runbook: Synchronize the clocks. See docs/runbook.md#clock_skew

      - alert: QuorkerMemberAlarm
        expr: max by (job, instance, kind) (quorker_member_alarm) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Member {{ $labels.instance }} has reported {{ $labels.kind }} for a minute.
          runbook: Run `quorker status`, and restart no other member until you know the cause, which
            is members_disagree, member_rejoining or disk_full. See docs/runbook.md#members_disagree

      - alert: QuorkerConnectionsRefused
        expr: |
          sum by (job, instance, reason) (increase(quorker_member_connections_refused_total[10m])) > 0
        labels: {severity: warning}
        annotations:
          summary: Member {{ $labels.instance }} has refused connections within the last 10 minutes
            ({{ $labels.reason }}).
          runbook: Its log names the address and the cause, such as another secret or cluster name.
            See docs/operate/security.md#security

  - name: quorker-processes
    rules:
      - alert: QuorkerDisconnected
        expr: quorker_connected == 0 and on (job) max by (job) (quorker_raft_has_leader) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: The process {{ $labels.instance }} has not reached the cluster for a minute,
            although others do.
          runbook: Read the log of this process, and compare its addresses and secret with those of
            the others. See docs/troubleshooting.md#a-worker-or-command-cannot-connect

      - alert: QuorkerEventLoopLate
        expr: |
          histogram_quantile(0.99,
            sum by (job, instance, le) (rate(quorker_loop_delay_seconds_bucket[5m]))) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: For 10 minutes, the event loop of {{ $labels.instance }} has often been
            {{ humanizeDuration $value }} late.
          runbook: Look for async tasks that compute or block, and for a limit on the processor. See
            docs/reference/metrics.md#metrics-of-all-processes

      - alert: QuorkerOutboxLate
        expr: max by (job, outbox) (quorker_outbox_oldest_row_age_seconds) > 60
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: For 5 minutes, rows of the outbox {{ $labels.outbox }} have waited more than a minute.
          runbook: The log of the workers says why. See docs/frameworks/outbox.md#rows-wait-in-the-outbox

      - alert: QuorkerOutboxUnread
        expr: time() - max by (job, outbox) (quorker_outbox_last_check_timestamp_seconds) > 60
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: No worker has read the outbox {{ $labels.outbox }} for more than 5 minutes.
          runbook: Check that the workers reach the database, and that the table exists. See
            docs/frameworks/outbox.md#rows-wait-in-the-outbox

      - alert: QuorkerOutboxRowSetAside
        expr: max by (job, outbox) (quorker_outbox_set_aside_rows) > 0
        labels: {severity: warning}
        annotations:
          summary: The outbox {{ $labels.outbox }} has {{ $value }} rows that cannot become jobs.
          runbook: Read their column `problem`. See docs/frameworks/outbox.md#a-row-is-set-aside

      - alert: QuorkerVersionsDiffer
        expr: count by (job) (group by (job, version) (quorker_build_info)) > 1
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: Members and workers have run {{ $value }} versions for an hour.
          runbook: Finish the upgrade. See docs/operate/upgrade.md#upgrade
