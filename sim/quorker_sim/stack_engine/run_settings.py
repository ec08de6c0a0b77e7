"""Lists the settings in which the kinds of runs on the stack engine differ.

Most of them make bugs likelier in a search, and would falsify a deployment. Each kind of run
chooses its own, in `StackRun.settings_of`. The defaults are those of production.
"""

from collections.abc import Generator, Iterable, Mapping
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field, replace
from typing import Any, Final
from unittest.mock import patch

from quorker_core import timing
from quorker_sim.cases.case import Case
from quorker_sim.cases.fields import HOUR_MS
from quorker_sim.cluster.cases.lease_situations import CALL_SECONDS
from quorker_sim.cluster.cases.subjects import JobsOnStack, OnStack
from quorker_transport.member.config import SNAPSHOT_ENTRIES

# With most seeds, a member notices that a `file-full` fault leaves it less than this, and
# refuses new work. With the others, it learns of a full disk only from a failed write.
LOW_BYTES: Final = 8_192
SLOW_DISK_WRITES: Final = 3  # fewer than in production, because runs are short
LONG_LEASE_MS: Final = 60_000  # A search with such a lease leaves nothing to other timers either.
REPAIRING_TIMERS: Final = (
    "quorker_transport.fetch_waits.WOKEN_POLL_S",
    "quorker_transport.lock_waits.CHECK_SECONDS",
    "quorker_transport.client.following.REFRESH_SECONDS",
)


@dataclass(frozen=True, slots=True)
class RunSettings:
    call_seconds: float = timing.CALL_SECONDS
    file_sizes: Mapping[str, Any] = field(default_factory=dict[str, Any])  # for `NodeConfig`
    slow_disk_writes: int = 0  # A member calls its disk slow after this many slow writes.
    reuses_names: bool = False  # A restarted client ends its former session, as only a member does.
    stay_with_their_member: frozenset[int] = frozenset()  # These clients test the forwarding of commands.
    tests_changes: bool = False  # The operator is a `TrialOperator`.
    tests_backups: bool = False  # That operator also takes a backup, and some restores pause all queues.
    aims_at_writes: bool = False  # A fault with the time of an operation waits for the leader's write.
    member_lease_ms: int = 0  # replaces the lease of the timing profile
    long_timers: tuple[str, ...] = ()  # These periodic timers, which would hide a lost message, take an hour.
    takes_shortcuts: bool = False  # A dial ignores cut links, and the story waits for no sync or recovery.
    tests_disks: bool = False  # Faults wait for the transfer of a snapshot, and disks are nearly full.
    restores: bool = False  # The operator takes backups, and restores one after the recovery.
    keeps_going: bool = False  # The faults go on after a violation.
    without: tuple[str, ...] = ()  # the safeguards that the run removes
    runs_users_code: bool = False  # An error or a violation may come from code that has its own oracles.


OF_PRODUCTION: Final = RunSettings()


def search_settings(
    case: Case[OnStack], *, stretches_timers: bool = False, tests_disks: bool = False
) -> RunSettings:
    """Return the settings that all searches have. A file with `timing` only gets small files."""
    file_sizes = {
        "segment_bytes": case.disk.segment_bytes,
        "reserve_bytes": case.disk.reserve_bytes,
        "low_bytes": LOW_BYTES if case.seed % 3 or tests_disks else 0,
        "snapshot_after_entries": case.subject.machine.snapshot_every or SNAPSHOT_ENTRIES,
        "keep_entries": case.subject.machine.keep_entries,
    }
    if case.subject.timing:
        return RunSettings(file_sizes=file_sizes, takes_shortcuts=True, tests_disks=tests_disks)
    jobs = case.subject.jobs
    clients = frozenset(range(1, jobs.clients + 1))
    staying = frozenset({1}) if jobs.timing == "default" else clients - {0 if case.seed % 2 else jobs.clients}
    settings = RunSettings(
        CALL_SECONDS,
        file_sizes,
        SLOW_DISK_WRITES,
        True,
        staying,
        tests_changes=True,
        takes_shortcuts=True,
        tests_disks=tests_disks,
    )
    if jobs.ttl_ms < LONG_LEASE_MS or not stretches_timers:
        return settings
    return replace(
        settings,
        stay_with_their_member=clients if case.seed % 4 == 3 else frozenset(),
        member_lease_ms=jobs.ttl_ms,
        long_timers=REPAIRING_TIMERS,
    )


def settings_of_jobs(case: Case[JobsOnStack]) -> RunSettings:
    """Return the settings of a search in quorker's own code."""
    subject = case.subject
    settings = search_settings(case, stretches_timers=True, tests_disks=subject.disk_trial)
    return replace(settings, restores=subject.restores, keeps_going=subject.keep_going)


@contextmanager
def stretched(timers: Iterable[str]) -> Generator[None]:
    """Set these intervals of the product to an hour during the block."""
    with ExitStack() as undo:
        for name in timers:
            undo.enter_context(patch(name, HOUR_MS / 1000))
        yield
