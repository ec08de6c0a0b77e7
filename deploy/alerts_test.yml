# promtool test rules alerts_test.yml
#
# Each alert has a series that must fire and one that must not, at the same time. Queries read ALERTS,
# the series of firing alerts.
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - name: a healthy cluster is quiet
    interval: 1m
    input_series:
      - {series: 'up{job="quorker", instance="a"}', values: 1x90}
      - {series: 'quorker_connected{job="quorker", instance="a"}', values: 1x90}
      - {series: 'quorker_raft_has_leader{job="quorker", instance="a"}', values: 1x90}
      - {series: 'quorker_build_info{job="quorker", instance="a", version="0.2.0"}', values: 1x90}
      - {series: 'quorker_queue_oldest_waiting_age_seconds{job="quorker", queue="mail"}', values: 2x90}
      - {series: 'quorker_jobs{job="quorker", state="Quarantined"}', values: 0x90}
      - {series: 'quorker_jobs_ended_total{job="quorker", queue="mail", state="Succeeded"}', values: 0+60x90}
      - {series: 'quorker_raft_leader_changes_total{job="quorker", instance="a"}', values: 1x90}
      - {series: 'quorker_disk_free_bytes{job="quorker", instance="a"}', values: 9e9x90}
      - {series: 'quorker_store_usage_ratio{job="quorker", limit="jobs"}', values: 1x90}
    promql_expr_test:
      - {expr: ALERTS, eval_time: 90m, exp_samples: []}

  - name: QuorkerQueueLate, with its text
    interval: 1m
    input_series:
      - {series: 'quorker_finding_subjects{job="quorker", instance="a", code="queue_late", subject="mail"}', values: 0 1x9}
      - {series: 'quorker_finding_subjects{job="quorker-b", instance="b", code="queue_late", subject="mail"}', values: 0x10}
    alert_rule_test:
      - {alertname: QuorkerQueueLate, eval_time: 5m, exp_alerts: []}
      - alertname: QuorkerQueueLate
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: warning, job: quorker, queue: mail}
            exp_annotations:
              summary: Queue mail has been late for 5 minutes, although it has workers.
              runbook: Start more workers, or look for jobs that hang. See docs/runbook.md#queue_late

  - name: QuorkerQueuePaused
    interval: 1m
    input_series:
      - {series: 'quorker_finding_subjects{job="quorker", instance="a", code="queue_paused", subject="mail"}', values: 0 1x64}
      - {series: 'quorker_finding_subjects{job="quorker-b", instance="b", code="queue_paused", subject="mail"}', values: 0x65}
    promql_expr_test:
      - {expr: 'ALERTS{alertname="QuorkerQueuePaused", alertstate="firing"}', eval_time: 60m, exp_samples: []}
      - expr: count by (job, queue) (ALERTS{alertname="QuorkerQueuePaused", alertstate="firing"})
        eval_time: 61m
        exp_samples: [{labels: '{job="quorker", queue="mail"}', value: 1}]

  - name: QuorkerTenantOverQuota
    interval: 1m
    input_series:
      - {series: 'quorker_findings{job="quorker", instance="a", code="tenant_over_quota"}', values: 0 1x64}
      - {series: 'quorker_findings{job="quorker-b", instance="b", code="tenant_over_quota"}', values: 0x65}
    promql_expr_test:
      - {expr: 'ALERTS{alertname="QuorkerTenantOverQuota", alertstate="firing"}', eval_time: 5m, exp_samples: []}
      - expr: count by (job) (ALERTS{alertname="QuorkerTenantOverQuota", alertstate="firing"})
        eval_time: 6m
        exp_samples: [{labels: '{job="quorker"}', value: 1}]

  - name: QuorkerWorkerHung
    interval: 1m
    input_series:
      - {series: 'quorker_findings{job="quorker", instance="a", code="worker_hung"}', values: 0 1x9}
      - {series: 'quorker_findings{job="quorker-b", instance="b", code="worker_hung"}', values: 0x10}
    promql_expr_test:
      - {expr: 'ALERTS{alertname="QuorkerWorkerHung", alertstate="firing"}', eval_time: 5m, exp_samples: []}
      - expr: count by (job) (ALERTS{alertname="QuorkerWorkerHung", alertstate="firing"})
        eval_time: 6m
        exp_samples: [{labels: '{job="quorker"}', value: 1}]

  - name: QuorkerKeyHeld
    interval: 1m
    input_series:
      - {series: 'quorker_findings{job="quorker", instance="a", code="key_held"}', values: 0 1x64}
      - {series: 'quorker_findings{job="quorker-b", instance="b", code="key_held"}', values: 0x65}
    promql_expr_test:
      - {expr: 'ALERTS{alertname="QuorkerKeyHeld", alertstate="firing"}', eval_time: 1m, exp_samples: []}
      - expr: count by (job) (ALERTS{alertname="QuorkerKeyHeld", alertstate="firing"})
        eval_time: 2m
        exp_samples: [{labels: '{job="quorker"}', value: 1}]

  - name: QuorkerLimitPaused
    interval: 1m
    input_series:
      - {series: 'quorker_findings{job="quorker", instance="a", code="limit_paused"}', values: 0 1x64}
      - {series: 'quorker_findings{job="quorker-b", instance="b", code="limit_paused"}', values: 0x65}
    promql_expr_test:
      - {expr: 'ALERTS{alertname="QuorkerLimitPaused", alertstate="firing"}', eval_time: 60m, exp_samples: []}
      - expr: count by (job) (ALERTS{alertname="QuorkerLimitPaused", alertstate="firing"})
        eval_time: 61m
        exp_samples: [{labels: '{job="quorker"}', value: 1}]

  - name: QuorkerJobsQuarantined
    interval: 1m
    input_series:
      - {series: 'quorker_findings{job="quorker", instance="a", code="jobs_quarantined"}', values: 0 1x4}
      - {series: 'quorker_findings{job="quorker-b", instance="b", code="jobs_quarantined"}', values: 0x5}
    promql_expr_test:
      - {expr: 'ALERTS{alertname="QuorkerJobsQuarantined", alertstate="firing"}', eval_time: 0m, exp_samples: []}
      - expr: count by (job) (ALERTS{alertname="QuorkerJobsQuarantined", alertstate="firing"})
        eval_time: 1m
        exp_samples: [{labels: '{job="quorker"}', value: 1}]

  - name: QuorkerJobsFail
    interval: 1m
    input_series:
      - {series: 'quorker_jobs_ended_total{job="quorker", queue="mail", state="Failed"}', values: 0+6x40}
      - {series: 'quorker_jobs_ended_total{job="quorker", queue="mail", state="Succeeded"}', values: 0+94x40}
      - {series: 'quorker_jobs_ended_total{job="quorker", queue="default", state="Failed"}', values: 0+4x40}
      - {series: 'quorker_jobs_ended_total{job="quorker", queue="default", state="Succeeded"}', values: 0+96x40}
    promql_expr_test:
      - {expr: 'ALERTS{alertname="QuorkerJobsFail", alertstate="firing"}', eval_time: 9m, exp_samples: []}
      - expr: count by (queue) (ALERTS{alertname="QuorkerJobsFail", alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{queue="mail"}', value: 1}]

  - name: QuorkerTaskKeepsFailing, but not for a task whose retries soon succeed
    interval: 1m
    input_series:
      - series: quorker_finding_subjects{job="quorker", code="task_keeps_failing", subject="expired"}
        values: 1x9 stale
      - series: quorker_finding_subjects{job="quorker", code="task_keeps_failing", subject="flaky"}
        values: 1 1 stale _ 1 stale 1 1 stale
    promql_expr_test:
      - expr: count by (task) (ALERTS{alertname="QuorkerTaskKeepsFailing", alertstate="firing"})
        eval_time: 1m
        exp_samples: []
      - expr: count by (task) (ALERTS{alertname="QuorkerTaskKeepsFailing", alertstate="firing"})
        eval_time: 2m
        exp_samples: [{labels: '{task="expired"}', value: 1}]
      - expr: count by (task) (ALERTS{alertname="QuorkerTaskKeepsFailing", alertstate="firing"})
        eval_time: 10m
        exp_samples: []
      - expr: count by (task) (max_over_time(ALERTS{alertname="QuorkerTaskKeepsFailing", alertstate="firing"}[10m]))
        eval_time: 10m
        exp_samples: [{labels: '{task="expired"}', value: 1}]

  - name: QuorkerAttemptsLost, also for the first event of a series, but not for old ones
    interval: 1m
    input_series:
      - {series: 'up{job="quorker", instance="a"}', values: 1x60}
      - {series: 'up{job="quorker", instance="b"}', values: 1x60}
      - series: quorker_attempts_failed_total{job="quorker", instance="a", queue="q", task="new", reason="lost"}
        values: _x20 1x40
      - series: quorker_attempts_failed_total{job="quorker", instance="b", queue="q", task="again", reason="lost"}
        values: 3x20 4x40
      - series: quorker_attempts_failed_total{job="quorker", instance="b", queue="q", task="old", reason="lost"}
        values: 3x60
      - series: quorker_attempts_failed_total{job="quorker", instance="b", queue="q", task="new", reason="error"}
        values: 0+1x60
    promql_expr_test:
      - {expr: 'ALERTS{alertname="QuorkerAttemptsLost"}', eval_time: 5m, exp_samples: []}
      - {expr: 'ALERTS{alertname="QuorkerAttemptsLost"}', eval_time: 19m, exp_samples: []}
      - expr: count by (task) (ALERTS{alertname="QuorkerAttemptsLost", alertstate="firing"})
        eval_time: 23m
        exp_samples: [{labels: '{task="new"}', value: 1}, {labels: '{task="again"}', value: 1}]
      - {expr: 'ALERTS{alertname="QuorkerAttemptsLost"}', eval_time: 35m, exp_samples: []}

  - name: QuorkerWorkerProcessDied
    interval: 1m
    input_series:
      - series: quorker_worker_processes_ended_total{job="quorker", instance="a", reason="died"}
        values: 0x5 1x15
      - series: quorker_worker_processes_ended_total{job="quorker", instance="b", reason="renewed"}
        values: 0+1x20
    promql_expr_test:
      - {expr: 'ALERTS{alertname="QuorkerWorkerProcessDied"}', eval_time: 5m, exp_samples: []}
      - expr: count by (instance) (ALERTS{alertname="QuorkerWorkerProcessDied", alertstate="firing"})
        eval_time: 8m
        exp_samples: [{labels: '{instance="a"}', value: 1}]

  - name: QuorkerNoLeader, for each cluster
    interval: 1m
    input_series:
      - {series: 'quorker_raft_has_leader{job="quorker-shop", instance="a"}', values: 0x9}
      - {series: 'quorker_raft_has_leader{job="quorker-shop", instance="b"}', values: 0x9}
      - {series: 'quorker_raft_has_leader{job="quorker-bank", instance="a"}', values: 0x9}
      - {series: 'quorker_raft_has_leader{job="quorker-bank", instance="b"}', values: 1x9}
    promql_expr_test:
      - {expr: 'ALERTS{alertname="QuorkerNoLeader", alertstate="firing"}', eval_time: 0m, exp_samples: []}
      - expr: count by (job, severity) (ALERTS{alertname="QuorkerNoLeader", alertstate="firing"})
        eval_time: 2m
        exp_samples: [{labels: '{job="quorker-shop", severity="critical"}', value: 1}]

  - name: QuorkerNoLeader, when no member answers
    interval: 1m
    input_series:
      - {series: 'up{job="quorker", instance="a"}', values: 0x9}
    promql_expr_test:
      - expr: count(ALERTS{alertname="QuorkerNoLeader", alertstate="firing"})
        eval_time: 2m
        exp_samples: [{value: 1}]

  - name: QuorkerNoLeader, when a whole cluster is down beside a healthy one
    interval: 1m
    input_series:
      - {series: 'up{job="quorker-healthy", instance="a"}', values: 1x9}
      - {series: 'quorker_raft_has_leader{job="quorker-healthy", instance="a"}', values: 1x9}
      - {series: 'up{job="quorker-never-up", instance="b"}', values: 0x9}
      - {series: 'up{job="quorker-pods-gone", instance="c"}', values: 1 1 stale}
      - {series: 'quorker_raft_has_leader{job="quorker-pods-gone", instance="c"}', values: 1 1 stale}
      - {series: 'up{job="quorker-only-workers-left", instance="worker"}', values: 1x9}
      - {series: 'quorker_raft_has_leader{job="quorker-only-workers-left", instance="d"}', values: 1 1 stale}
    promql_expr_test:
      - expr: count by (job, severity) (ALERTS{alertname="QuorkerNoLeader", alertstate="firing"})
        eval_time: 4m
        exp_samples:
          - {labels: '{job="quorker-never-up", severity="critical"}', value: 1}
          - {labels: '{job="quorker-pods-gone", severity="critical"}', value: 1}
          - {labels: '{job="quorker-only-workers-left", severity="critical"}', value: 1}

  - name: QuorkerCertificateExpiring
    interval: 1m
    input_series:
      - {series: 'quorker_findings{job="quorker", instance="a", code="certificate_expiring"}', values: 0 1x9}
      - {series: 'quorker_findings{job="quorker-b", instance="b", code="certificate_expiring"}', values: 0 1 0x8}
    promql_expr_test:
      - {expr: 'ALERTS{alertname="QuorkerCertificateExpiring", alertstate="firing"}', eval_time: 5m, exp_samples: []}
      - expr: count by (job) (ALERTS{alertname="QuorkerCertificateExpiring", alertstate="firing"})
        eval_time: 6m
        exp_samples: [{labels: '{job="quorker"}', value: 1}]

  - name: QuorkerCertificateExpired
    interval: 1m
    input_series:
      - {series: 'quorker_findings{job="quorker", instance="a", code="certificate_expired"}', values: 0 1x9}
      - {series: 'quorker_findings{job="quorker", instance="b", code="certificate_expired"}', values: 0x10}
    promql_expr_test:
      - {expr: 'ALERTS{alertname="QuorkerCertificateExpired", alertstate="firing"}', eval_time: 0m, exp_samples: []}
      - expr: count by (instance) (ALERTS{alertname="QuorkerCertificateExpired", alertstate="firing"})
        eval_time: 1m
        exp_samples: [{labels: '{instance="a"}', value: 1}]

  - name: QuorkerBackupOld
    interval: 1m
    input_series:
      - {series: 'quorker_findings{job="quorker", instance="a", code="backup_old"}', values: 0 1x9}
      - {series: 'quorker_findings{job="quorker-b", instance="b", code="backup_old"}', values: 0x10}
    promql_expr_test:
      - {expr: 'ALERTS{alertname="QuorkerBackupOld", alertstate="firing"}', eval_time: 5m, exp_samples: []}
      - expr: count by (job) (ALERTS{alertname="QuorkerBackupOld", alertstate="firing"})
        eval_time: 6m
        exp_samples: [{labels: '{job="quorker"}', value: 1}]

  - name: QuorkerNoBackup
    interval: 10m
    input_series:
      - {series: 'quorker_last_backup_timestamp_seconds{job="quorker", instance="a"}', values: 0x170}
      - {series: 'quorker_last_backup_timestamp_seconds{job="quorker-b", instance="b"}', values: 0x144 86400x25}
    promql_expr_test:
      - {expr: 'ALERTS{alertname="QuorkerNoBackup", alertstate="firing"}', eval_time: 25h, exp_samples: []}
      - expr: count by (job) (ALERTS{alertname="QuorkerNoBackup", alertstate="firing"})
        eval_time: 27h
        exp_samples: [{labels: '{job="quorker"}', value: 1}]

  - name: QuorkerProcessDown
    interval: 1m
    input_series:
      - {series: 'up{job="quorker", instance="a"}', values: 0x9}
      - {series: 'up{job="quorker", instance="b"}', values: 0x4 1x5}
      - {series: 'up{job="postgres", instance="c"}', values: 0x9}
    promql_expr_test:
      - {expr: 'ALERTS{alertname="QuorkerProcessDown", alertstate="firing"}', eval_time: 4m, exp_samples: []}
      - expr: count by (instance) (ALERTS{alertname="QuorkerProcessDown", alertstate="firing"})
        eval_time: 6m
        exp_samples: [{labels: '{instance="a"}', value: 1}]

  - name: QuorkerMemberCutOff
    interval: 1m
    input_series:
      - {series: 'quorker_raft_peer_connected{job="quorker", instance="a", peer="2"}', values: 1x9}
      - {series: 'quorker_raft_peer_connected{job="quorker", instance="a", peer="3"}', values: 1x9}
      - {series: 'quorker_raft_peer_connected{job="quorker", instance="b", peer="3"}', values: 0x9}
    promql_expr_test:
      - {expr: 'ALERTS{alertname="QuorkerMemberCutOff", alertstate="firing"}', eval_time: 4m, exp_samples: []}
      - expr: count by (peer) (ALERTS{alertname="QuorkerMemberCutOff", alertstate="firing"})
        eval_time: 6m
        exp_samples: [{labels: '{peer="3"}', value: 1}]

  - name: QuorkerLeaderUnstable
    interval: 1m
    input_series:
      - {series: 'quorker_raft_leader_changes_total{job="quorker-shop", instance="a"}', values: 1x20 2 3 4 5 6 6x9}
      - {series: 'quorker_raft_leader_changes_total{job="quorker-bank", instance="a"}', values: 1x20 2 3 3 3 3 3x9}
    promql_expr_test:
      - {expr: 'ALERTS{alertname="QuorkerLeaderUnstable"}', eval_time: 20m, exp_samples: []}
      - expr: count by (job) (ALERTS{alertname="QuorkerLeaderUnstable", alertstate="firing"})
        eval_time: 26m
        exp_samples: [{labels: '{job="quorker-shop"}', value: 1}]

  - name: QuorkerWritesSlow
    interval: 1m
    input_series:
      - {series: 'quorker_raft_commit_duration_seconds_bucket{job="quorker", instance="a", le="0.25"}', values: 0+98x30}
      - {series: 'quorker_raft_commit_duration_seconds_bucket{job="quorker", instance="a", le="0.5"}', values: 0+100x30}
      - {series: 'quorker_raft_commit_duration_seconds_bucket{job="quorker", instance="a", le="+Inf"}', values: 0+100x30}
      - {series: 'quorker_raft_commit_duration_seconds_bucket{job="quorker", instance="b", le="0.25"}', values: 0+100x30}
      - {series: 'quorker_raft_commit_duration_seconds_bucket{job="quorker", instance="b", le="+Inf"}', values: 0+100x30}
    promql_expr_test:
      - {expr: 'ALERTS{alertname="QuorkerWritesSlow", alertstate="firing"}', eval_time: 9m, exp_samples: []}
      - expr: count by (instance) (ALERTS{alertname="QuorkerWritesSlow", alertstate="firing"})
        eval_time: 15m
        exp_samples: [{labels: '{instance="a"}', value: 1}]

  - name: QuorkerFilesMissing
    interval: 1m
    input_series:
      - {series: 'quorker_findings{job="quorker", instance="a", code="files_missing"}', values: 0 0 1x3}
      - {series: 'quorker_findings{job="quorker-b", instance="b", code="files_missing"}', values: 0x5}
    promql_expr_test:
      - {expr: 'ALERTS{alertname="QuorkerFilesMissing", alertstate="firing"}', eval_time: 1m, exp_samples: []}
      - expr: count by (job) (ALERTS{alertname="QuorkerFilesMissing", alertstate="firing"})
        eval_time: 2m
        exp_samples: [{labels: '{job="quorker"}', value: 1}]

  - name: QuorkerDiskSlow
    interval: 1m
    input_series:
      - {series: 'quorker_findings{job="quorker", instance="a", code="disk_slow"}', values: 0 1x9}
      - {series: 'quorker_findings{job="quorker-b", instance="b", code="disk_slow"}', values: 0x10}
    promql_expr_test:
      - {expr: 'ALERTS{alertname="QuorkerDiskSlow", alertstate="firing"}', eval_time: 5m, exp_samples: []}
      - expr: count by (job) (ALERTS{alertname="QuorkerDiskSlow", alertstate="firing"})
        eval_time: 6m
        exp_samples: [{labels: '{job="quorker"}', value: 1}]

  - name: QuorkerDiskFull
    interval: 1m
    input_series:
      - {series: 'quorker_findings{job="quorker", instance="a", code="disk_low"}', values: 0 1x9}
      - {series: 'quorker_findings{job="quorker-b", instance="b", code="disk_low"}', values: 0x10}
    promql_expr_test:
      - {expr: 'ALERTS{alertname="QuorkerDiskFull", alertstate="firing"}', eval_time: 5m, exp_samples: []}
      - expr: count by (job) (ALERTS{alertname="QuorkerDiskFull", alertstate="firing"})
        eval_time: 6m
        exp_samples: [{labels: '{job="quorker"}', value: 1}]

  - name: QuorkerStoreFull
    interval: 1m
    input_series:
      - {series: 'quorker_finding_subjects{job="quorker", code="store_nearly_full", subject="jobs"}', values: 1x9}
      - {series: 'quorker_finding_subjects{job="quorker-b", code="store_nearly_full", subject="jobs"}', values: 0x9}
    promql_expr_test:
      - {expr: 'ALERTS{alertname="QuorkerStoreFull", alertstate="firing"}', eval_time: 4m, exp_samples: []}
      - expr: count by (job, limit) (ALERTS{alertname="QuorkerStoreFull", alertstate="firing"})
        eval_time: 6m
        exp_samples: [{labels: '{job="quorker", limit="jobs"}', value: 1}]

  - name: QuorkerStoreRefuses
    interval: 1m
    input_series:
      - {series: 'quorker_findings{job="quorker", code="store_full"}', values: 0x4 1 0x3}
      - {series: 'quorker_findings{job="quorker-b", code="store_full"}', values: 0x9}
    promql_expr_test:
      - {expr: 'ALERTS{alertname="QuorkerStoreRefuses", alertstate="firing"}', eval_time: 4m, exp_samples: []}
      - expr: count by (job) (ALERTS{alertname="QuorkerStoreRefuses", alertstate="firing"})
        eval_time: 6m
        exp_samples: [{labels: '{job="quorker"}', value: 1}]

  - name: QuorkerSecondCluster
    interval: 1m
    input_series:
      - {series: 'quorker_findings{job="quorker", code="second_cluster"}', values: 0x4 1x4}
      - {series: 'quorker_findings{job="quorker-b", code="second_cluster"}', values: 0x9}
    promql_expr_test:
      - {expr: 'ALERTS{alertname="QuorkerSecondCluster", alertstate="firing"}', eval_time: 4m, exp_samples: []}
      - expr: count by (job) (ALERTS{alertname="QuorkerSecondCluster", alertstate="firing"})
        eval_time: 6m
        exp_samples: [{labels: '{job="quorker"}', value: 1}]

  - name: QuorkerFinding
    interval: 1m
    input_series:
      - {series: 'quorker_findings{job="quorker", code="schedule_broken"}', values: 1x9}
      - {series: 'quorker_findings{job="quorker-b", code="schedule_broken"}', values: 0x9}
    promql_expr_test:
      - {expr: 'ALERTS{alertname="QuorkerFinding", alertstate="firing"}', eval_time: 4m, exp_samples: []}
      - expr: count by (job) (ALERTS{alertname="QuorkerFinding", alertstate="firing"})
        eval_time: 6m
        exp_samples: [{labels: '{job="quorker"}', value: 1}]

  - name: QuorkerMemberBehind
    interval: 1m
    input_series:
      - {series: 'quorker_finding_subjects{job="quorker", instance="a", code="member_behind", subject="2"}', values: 0 1x14}
      - {series: 'quorker_finding_subjects{job="quorker-b", instance="b", code="member_behind", subject="2"}', values: 0x15}
    promql_expr_test:
      - {expr: 'ALERTS{alertname="QuorkerMemberBehind", alertstate="firing"}', eval_time: 10m, exp_samples: []}
      - expr: count by (job, peer) (ALERTS{alertname="QuorkerMemberBehind", alertstate="firing"})
        eval_time: 11m
        exp_samples: [{labels: '{job="quorker", peer="2"}', value: 1}]

  - name: QuorkerClockOff
    interval: 1m
    input_series:
      - {series: 'quorker_finding_subjects{job="quorker", instance="a", code="clock_skew", subject="2"}', values: 0 1x9}
      - {series: 'quorker_finding_subjects{job="quorker-b", instance="b", code="clock_skew", subject="2"}', values: 0x10}
    promql_expr_test:
      - {expr: 'ALERTS{alertname="QuorkerClockOff", alertstate="firing"}', eval_time: 5m, exp_samples: []}
      - expr: count by (job, peer) (ALERTS{alertname="QuorkerClockOff", alertstate="firing"})
        eval_time: 6m
        exp_samples: [{labels: '{job="quorker", peer="2"}', value: 1}]

  - name: QuorkerMemberAlarm
    interval: 1m
    input_series:
      - {series: 'quorker_member_alarm{job="quorker", instance="a", kind="contradiction"}', values: 1x9}
      - {series: 'quorker_member_alarm{job="quorker", instance="a", kind="low_disk"}', values: 0x9}
    promql_expr_test:
      - {expr: 'ALERTS{alertname="QuorkerMemberAlarm", alertstate="firing"}', eval_time: 0m, exp_samples: []}
      - expr: count by (kind) (ALERTS{alertname="QuorkerMemberAlarm", alertstate="firing"})
        eval_time: 2m
        exp_samples: [{labels: '{kind="contradiction"}', value: 1}]

  - name: QuorkerConnectionsRefused
    interval: 1m
    input_series:
      - series: quorker_member_connections_refused_total{job="quorker", instance="a", reason="refused"}
        values: 0x5 3x15
      - series: quorker_member_connections_refused_total{job="quorker", instance="a", reason="too_many"}
        values: 7x20
    promql_expr_test:
      - {expr: 'ALERTS{alertname="QuorkerConnectionsRefused"}', eval_time: 5m, exp_samples: []}
      - expr: count by (reason) (ALERTS{alertname="QuorkerConnectionsRefused", alertstate="firing"})
        eval_time: 8m
        exp_samples: [{labels: '{reason="refused"}', value: 1}]

  - name: QuorkerDisconnected, but not while the whole cluster is away
    interval: 1m
    input_series:
      - {series: 'quorker_connected{job="quorker", instance="a"}', values: 0x9}
      - {series: 'quorker_connected{job="quorker", instance="b"}', values: 1x9}
      - {series: 'quorker_raft_has_leader{job="quorker", instance="b"}', values: 1x9}
      - {series: 'quorker_connected{job="quorker-bank", instance="c"}', values: 0x9}
      - {series: 'quorker_raft_has_leader{job="quorker-bank", instance="d"}', values: 0x9}
    promql_expr_test:
      - {expr: 'ALERTS{alertname="QuorkerDisconnected", alertstate="firing"}', eval_time: 0m, exp_samples: []}
      - expr: count by (instance) (ALERTS{alertname="QuorkerDisconnected", alertstate="firing"})
        eval_time: 2m
        exp_samples: [{labels: '{instance="a"}', value: 1}]

  - name: QuorkerEventLoopLate
    interval: 1m
    input_series:
      - {series: 'quorker_loop_delay_seconds_bucket{job="quorker", instance="a", le="0.1"}', values: 0+590x30}
      - {series: 'quorker_loop_delay_seconds_bucket{job="quorker", instance="a", le="0.25"}', values: 0+600x30}
      - {series: 'quorker_loop_delay_seconds_bucket{job="quorker", instance="a", le="+Inf"}', values: 0+600x30}
      - {series: 'quorker_loop_delay_seconds_bucket{job="quorker", instance="b", le="0.1"}', values: 0+600x30}
      - {series: 'quorker_loop_delay_seconds_bucket{job="quorker", instance="b", le="+Inf"}', values: 0+600x30}
    promql_expr_test:
      - {expr: 'ALERTS{alertname="QuorkerEventLoopLate", alertstate="firing"}', eval_time: 9m, exp_samples: []}
      - expr: count by (instance) (ALERTS{alertname="QuorkerEventLoopLate", alertstate="firing"})
        eval_time: 15m
        exp_samples: [{labels: '{instance="a"}', value: 1}]

  - name: QuorkerOutboxLate
    interval: 1m
    input_series:
      - {series: 'quorker_outbox_oldest_row_age_seconds{job="quorker", outbox="a"}', values: 61x9}
      - {series: 'quorker_outbox_oldest_row_age_seconds{job="quorker", outbox="b"}', values: 1x9}
    promql_expr_test:
      - {expr: 'ALERTS{alertname="QuorkerOutboxLate", alertstate="firing"}', eval_time: 4m, exp_samples: []}
      - expr: count by (outbox) (ALERTS{alertname="QuorkerOutboxLate", alertstate="firing"})
        eval_time: 8m
        exp_samples: [{labels: '{outbox="a"}', value: 1}]

  - name: QuorkerOutboxUnread
    interval: 1m
    input_series:
      - {series: 'quorker_outbox_last_check_timestamp_seconds{job="quorker", outbox="a"}', values: 0x9}
      - {series: 'quorker_outbox_last_check_timestamp_seconds{job="quorker", outbox="b"}', values: 0+60x9}
    promql_expr_test:
      - {expr: 'ALERTS{alertname="QuorkerOutboxUnread", alertstate="firing"}', eval_time: 4m, exp_samples: []}
      - expr: count by (outbox) (ALERTS{alertname="QuorkerOutboxUnread", alertstate="firing"})
        eval_time: 8m
        exp_samples: [{labels: '{outbox="a"}', value: 1}]

  - name: QuorkerOutboxRowSetAside
    interval: 1m
    input_series:
      - {series: 'quorker_outbox_set_aside_rows{job="quorker", outbox="a"}', values: 0 1x8}
      - {series: 'quorker_outbox_set_aside_rows{job="quorker", outbox="b"}', values: 0x9}
    promql_expr_test:
      - {expr: 'ALERTS{alertname="QuorkerOutboxRowSetAside", alertstate="firing"}', eval_time: 0m, exp_samples: []}
      - expr: count by (outbox) (ALERTS{alertname="QuorkerOutboxRowSetAside", alertstate="firing"})
        eval_time: 8m
        exp_samples: [{labels: '{outbox="a"}', value: 1}]

  - name: QuorkerVersionsDiffer
    interval: 1m
    input_series:
      - {series: 'quorker_build_info{job="quorker-shop", instance="a", version="0.1.0"}', values: 1x70}
      - {series: 'quorker_build_info{job="quorker-shop", instance="b", version="0.2.0"}', values: 1x70}
      - {series: 'quorker_build_info{job="quorker-bank", instance="a", version="0.1.0"}', values: 1x70}
      - {series: 'quorker_build_info{job="quorker-bank", instance="b", version="0.1.0"}', values: 1x70}
    promql_expr_test:
      - {expr: 'ALERTS{alertname="QuorkerVersionsDiffer", alertstate="firing"}', eval_time: 59m, exp_samples: []}
      - expr: count by (job) (ALERTS{alertname="QuorkerVersionsDiffer", alertstate="firing"})
        eval_time: 61m
        exp_samples: [{labels: '{job="quorker-shop"}', value: 1}]
