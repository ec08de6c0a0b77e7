"""Defines the catalogue of findings: the situations in which jobs are refused, evicted, stuck or at
risk.

`quorker status`, `quorker doctor`, the dashboard, the log and the metrics all show findings of this
one catalogue, so they cannot contradict each other. A healthy cluster has no findings, however busy
it is. docs/runbook.md has a section for each kind.

Findings are observations. They are not replicated and change nothing, so a new kind needs no level.
`store_health.py` detects those about jobs, `quorker_transport.member.health` those about members.
"""

import shlex
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from typing import Final, Literal, TypeAlias

Severity: TypeAlias = Literal["error", "warning"]
FINDINGS_QUERY: Final = "findings"
DELETES_MORE: Final = "which also deletes the jobs that wait for their success"
SAVE_ONLY_COPY: Final = (
    "Its directory may hold the only copy of acknowledged jobs, so save them with "
    "`quorker backup FILE --data DIRECTORY` before you repair or replace it"
)


@dataclass(frozen=True, slots=True)
class Finding:
    """Describes one problem that needs an operator.

    `code` is the stable name of its kind. `subject` is the member id, queue, task, schedule or
    limit that it concerns, or "" for the whole cluster. `summary` and `remedy` are for people. A
    member reports only the first few findings of each kind. The last finding of that kind counts
    the others in `unlisted`. That is a lower bound, because a check examines only some of the
    queues and jobs of a large store.
    """

    code: str
    severity: Severity
    subject: str
    summary: str
    remedy: str
    unlisted: int = 0

    @property
    def key(self) -> tuple[str, str]:
        """Return a key that identifies the problem. It is the same whichever member reports the
        problem, and when the figures in its summary change."""
        return self.code, self.subject

    @property
    def full_summary(self) -> str:
        more = f" (at least {self.unlisted:,} more like this are not listed)"
        return self.summary + (more if self.unlisted else "")

    def __str__(self) -> str:
        return f"{self.full_summary}: {self.remedy} [{self.code}]"


@dataclass(frozen=True, slots=True)
class FindingKind:
    """Describes a kind of finding. In `remedy`, `{}` stands for the subject as an argument of a
    command.

    A finding is logged when it has lasted for `log_after_seconds`, so that a restart or a
    deployment causes no warnings.
    """

    code: str
    severity: Severity
    remedy: str
    log_after_seconds: int = 0

    def found(self, summary: str, subject: object = "", *, remedy: str = "") -> Finding:
        """Return a finding of this kind. Give a `remedy` if the usual one would not work."""
        remedy = remedy or self.remedy.replace("{}", shlex.quote(str(subject)))
        return Finding(self.code, self.severity, str(subject), summary, remedy)


NO_LEADER: Final = FindingKind(
    "no_leader",
    "error",
    "start the missing members on their own data, or repair the network; `quorker doctor --address {}` "
    "asks all members and prints a plan, also for a majority that is lost permanently",
    log_after_seconds=4,
)
SECOND_CLUSTER: Final = FindingKind(
    "second_cluster",
    "error",
    "compare their jobs with `quorker status --address HOST:PORT`, stop the members of the cluster that you do "
    "not want, and keep their directories, which may hold jobs that the other cluster lacks",
)
MEMBERS_DISAGREE: Final = FindingKind(
    "members_disagree",
    "error",
    "move the directory of the member that differs aside, and start that member with --members and --rejoin; "
    "if it is the only member, keep a copy of its data",
)
FILES_MISSING: Final = FindingKind(
    "files_missing",
    "error",
    "keep that member running until you have saved the jobs with `quorker backup FILE --verify`, and stop what "
    "deletes its files; if the other members have all their files, move its directory aside, and restart it "
    "with --members and --rejoin; otherwise restore that backup",
)
DISK_FULL: Final = FindingKind(
    "disk_full",
    "error",
    "free space on that disk, or delete a queue's waiting jobs with `quorker queue purge QUEUE`, "
    "which cannot be undone while the disk is full",
)
STORE_FULL: Final = FindingKind("store_full", "error", "")  # the remedy depends on the limit
CERTIFICATE_EXPIRED: Final = FindingKind(
    "certificate_expired",
    "error",
    "replace the certificate and its key at once, and restart nothing before, because only open connections work",
)
MEMBER_REJOINING: Final = FindingKind(
    "member_rejoining",
    "error",
    "keep all other members running until it has caught up; `quorker doctor` says what it waits for",
    log_after_seconds=60,
)
MEMBER_UNREACHABLE: Final = FindingKind(
    "member_unreachable",
    "warning",
    "start it or repair the network, or run `quorker member remove {}` if it is gone permanently, "
    "after which its id cannot be used again",
    log_after_seconds=10,
)
MEMBER_BEHIND: Final = FindingKind(
    "member_behind",
    "warning",
    "check its disk, processor and network, and restart no other member until it has caught up",
    log_after_seconds=60,
)
CLOCK_SKEW: Final = FindingKind(
    "clock_skew", "warning", "synchronize the clocks with NTP, because schedules follow the leader's"
)
CERTIFICATE_EXPIRING: Final = FindingKind(
    "certificate_expiring", "warning", "replace the certificate and its key, which needs no restart"
)
SNAPSHOT_FAILING: Final = FindingKind(
    "snapshot_failing", "warning", "fix the method `snapshot` of your state machine, and restart the members"
)
MIGRATION_FAILED: Final = FindingKind(
    "migration_failed",
    "warning",
    "restart the members with a repaired class or with the previous class; if you have corrected the data "
    "instead, run `quorker upgrade release`",
)
STATE_LARGE: Final = FindingKind(
    "state_large",
    "warning",
    "delete data with commands of your state machine, or divide it among several clusters",
)
DISK_LOW: Final = FindingKind("disk_low", "warning", "free space on that disk", log_after_seconds=60)
DISK_SLOW: Final = FindingKind(
    "disk_slow", "warning", "stop other programs that write to that disk, or use a faster disk"
)
OVERLOADED: Final = FindingKind(
    "overloaded", "warning", "enqueue more slowly or with smaller arguments, or use faster machines"
)
STORE_NEARLY_FULL: Final = FindingKind("store_nearly_full", "warning", "", log_after_seconds=10)
FAILED_JOBS_EVICTED: Final = FindingKind(
    "failed_jobs_evicted",
    "warning",
    "raise the limit with `quorker store set --max-jobs NUMBER` or --max-mib, or delete the jobs that fill the store",
)
FAILED_JOBS_REMOVED: Final = FindingKind(
    "failed_jobs_removed",
    "warning",
    "raise the limit with `quorker history set --max-mib NUMBER`, or requeue or delete failed jobs so that "
    "no more are removed",
)
RESULTS_EVICTED: Final = FindingKind(
    "results_evicted",
    "warning",
    "store fewer results or keep them for less time, or run `quorker store set --max-mib NUMBER` if all members "
    "have the memory",
)
HISTORY_GAP: Final = FindingKind(
    "history_gap",
    "warning",
    "remove no member while it copies them from the others; if none has them, give them up permanently "
    "with `quorker history forget-gaps`",
    log_after_seconds=10,
)
RESTORE_PAUSED: Final = FindingKind(
    "restore_paused", "warning", "delete the jobs that must not run again, then run `quorker restore resume`"
)
BACKUP_OLD: Final = FindingKind(
    "backup_old", "warning", "find out why the scheduled backups fail, and run `quorker backup FILE --verify`"
)
WORKER_HUNG: Final = FindingKind(
    "worker_hung",
    "warning",
    "unless one of its tasks is meant to keep the GIL for so long, kill that process and start it again",
    log_after_seconds=10,
)
QUEUE_WITHOUT_WORKER: Final = FindingKind(
    "queue_without_worker", "warning", "start a worker with `--queues {}`", log_after_seconds=60
)
TASK_WITHOUT_WORKER: Final = FindingKind(
    "task_without_worker",
    "warning",
    "",  # the remedy names the queue
    log_after_seconds=60,
)
JOBS_LEFT_BY_WORKERS: Final = FindingKind(
    "jobs_left_by_workers",
    "warning",
    "",  # the remedy names a job
    log_after_seconds=60,
)
TASK_KEEPS_FAILING: Final = FindingKind(
    "task_keeps_failing",
    "warning",
    "list its jobs with `quorker job ls --state retrying --task {}`, fix the cause, and retry them now with "
    "`quorker job requeue --state retrying --task {}`",
    log_after_seconds=60,
)
QUEUE_PAUSED: Final = FindingKind(
    "queue_paused", "warning", "run `quorker queue resume {}`", log_after_seconds=3600
)
QUEUE_LATE: Final = FindingKind(
    "queue_late",
    "warning",
    "start more workers, or look for jobs that hang with `quorker job ls --state processing`",
    log_after_seconds=60,
)
TENANT_OVER_QUOTA: Final = FindingKind(
    "tenant_over_quota",
    "warning",
    "start more workers, or raise the quota with `quorker tenant set {} --waiting-max NUMBER`",
    log_after_seconds=10,
)
KEY_HELD: Final = FindingKind("key_held", "warning", "")  # the remedy names the job
LIMIT_PAUSED: Final = FindingKind(
    "limit_paused", "warning", "run `quorker limit resume {}`", log_after_seconds=3600
)
JOBS_QUARANTINED: Final = FindingKind(
    "jobs_quarantined",
    "warning",
    "find the cause with `quorker job ls --state quarantined`, then requeue or delete the jobs",
)
SCHEDULE_BROKEN: Final = FindingKind(
    "schedule_broken",
    "warning",
    "fix the cause and declare the schedule again, or remove it with `quorker cron rm {}`",
)
SCHEDULE_SUSPENDED: Final = FindingKind(
    "schedule_suspended",
    "warning",
    "start a worker whose code declares the schedule, or remove it with `quorker cron rm {}`",
)
SCHEDULE_SKIPPING: Final = FindingKind(
    "schedule_skipping",
    "warning",
    "",  # the remedy names the job
    log_after_seconds=60,
)

KINDS: Final = {kind.code: kind for kind in list(globals().values()) if isinstance(kind, FindingKind)}
"""Maps each code to its kind of finding, the most urgent first."""


def first_findings(findings: Sequence[Finding], count: int, total: int) -> list[Finding]:
    """Return the first `count` of `total` findings of one kind. The last finding says how many are
    left out."""
    listed = [*findings[:count]]
    return [*listed[:-1], replace(listed[-1], unlisted=total - len(listed))] if listed else []


def merge_findings(findings: Iterable[Finding]) -> list[Finding]:
    """Return the first report of each problem, the most urgent first."""
    first: dict[tuple[str, str], Finding] = {}
    for finding in findings:
        first.setdefault(finding.key, finding)
    ranks = {code: rank for rank, code in enumerate(KINDS)}  # a newer member may know more kinds
    return sorted(first.values(), key=lambda each: (each.severity, ranks.get(each.code, len(ranks))))
