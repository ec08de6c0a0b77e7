"""Keeps what the guest was promised before each cut, and judges what the guest finds afterwards."""

import re
import signal
from collections import Counter
from dataclasses import dataclass, field, replace
from enum import Enum
from typing import Final, NamedTuple

from quorker_core.errors import EXIT_STORAGE_FAILED, EXIT_USAGE
from quorker_core.jobs.records.lifecycle import SUCCEEDED
from quorker_jepsen_like.power_cuts import events
from quorker_jepsen_like.power_cuts.plan import Round, Trouble

# A member logs these words if it repairs damage. A power cut alone must cause none.
DAMAGE: Final = re.compile(
    r"is damaged|were renamed|may have forgotten|could not be read; |snapshot before it|diverge"
)
TORN_WRITE: Final = "the last write was incomplete"
IDS_SHOWN: Final = 5


class Kind(Enum):
    """Names what has gone wrong."""

    LOST = "acknowledged jobs or completions are lost"
    WRONG_JOB = "a job has a wrong id, run or outcome"
    TOKEN = "a token did not grow"
    GAP = "the history has a gap"
    COPY = "a backup or restored directory is lost or incomplete"
    DAMAGE = "a member found damage"
    EXIT = "a member exited"
    UNFINISHED = "the round did not finish"


class Fault(NamedTuple):
    kind: Kind
    detail: str


@dataclass(slots=True)
class Findings:
    """Collects the faults of a round, and counts its evidence."""

    faults: list[Fault] = field(default_factory=list[Fault])
    counts: Counter[str] = field(default_factory=Counter[str])

    def require(self, condition: object, kind: Kind, detail: str) -> None:
        if not condition:
            self.faults.append(Fault(kind, detail))


class Copy(NamedTuple):
    """Describes the least that a backup or a restored directory must contain."""

    log_index: int
    jobs: int


@dataclass(slots=True)
class Promises:
    """Holds what the guest has been told, which must be true after any cut."""

    enqueued: set[str] = field(default_factory=set[str])
    completed: set[str] = field(default_factory=set[str])
    lock_token: int = 0
    job_token: int = 0
    copies: dict[str, Copy] = field(default_factory=dict[str, Copy])

    def copy(self) -> Promises:
        return replace(self, enqueued={*self.enqueued}, completed={*self.completed}, copies={**self.copies})


def allowed_exit_codes(plan: Round, boot: int) -> set[int]:
    """Return the codes with which a member may exit. It may fail to start on a troubled disk."""
    if plan.trouble is Trouble.KILLS:
        return {-signal.SIGKILL}
    if plan.trouble is Trouble.FAILING_WRITES and boot < len(plan.cuts):
        return {EXIT_STORAGE_FAILED, EXIT_USAGE}
    if plan.trouble is Trouble.FULL_DISK and plan.file_system.is_copy_on_write:
        return {EXIT_STORAGE_FAILED, EXIT_USAGE}
    if plan.trouble is Trouble.FULL_DISK and boot > 0:
        return {EXIT_USAGE}
    return set()


class Ledger:
    """Judges the events of one state of the drives, and adds new promises to `promises`."""

    def __init__(self, before_cut: Promises, findings: Findings, exit_codes: set[int]) -> None:
        self.promises = before_cut.copy()
        self._before_cut = before_cut
        self._findings = findings
        self._exit_codes = exit_codes
        self._enqueued_before_backup = 0
        self._is_drained = False

    def read_log(self, line: str) -> None:
        self._findings.counts["torn_writes"] += TORN_WRITE in line
        self._findings.require(not DAMAGE.search(line), Kind.DAMAGE, line)

    def read_event(self, event: events.Event) -> None:
        match event:
            case events.Enqueued(job):
                self._on_enqueued(job)
            case events.Ran(job, token):
                self._on_ran(job, token)
            case events.Completed(job, is_correct):
                self._on_completed(job, is_correct)
            case events.Locked(token):
                self._on_locked(token)
            case events.Exited(member, code):
                self._on_exited(member, code)
            case events.Listed():
                self._on_listed(event)
            case events.Drained():
                self._is_drained = True
            case events.CopyBegan(name):
                self._on_copy_began(name)
            case events.CopyMade(name, log_index):
                self._on_copy_made(name, log_index)
            case events.CopiesRead():
                self._on_copies_read(event)
            case events.Refused():
                self._findings.counts["refusals"] += 1
            case events.StayedAtOldLevel():
                self._findings.counts["old_levels"] += 1
            case events.Crashed(traceback, is_damage):
                self._findings.faults.append(Fault(Kind.DAMAGE if is_damage else Kind.UNFINISHED, traceback))
            case events.NeedsState() | events.Entered() | events.Done():
                pass

    def _on_enqueued(self, job: str) -> None:
        self._findings.require(
            job not in self.promises.enqueued, Kind.WRONG_JOB, f"id {job} was issued twice"
        )
        self._findings.counts["jobs"] += 1
        self.promises.enqueued.add(job)

    def _on_ran(self, job: str, token: int) -> None:
        # Within one boot, a run whose lease has expired may report late.
        before = self._before_cut
        self._findings.require(job not in before.completed, Kind.LOST, f"the completed job {job} ran again")
        self._findings.require(
            token > before.job_token, Kind.TOKEN, f"token {token} of job {job} follows {before.job_token}"
        )
        self.promises.job_token = max(self.promises.job_token, token)

    def _on_completed(self, job: str, is_correct: bool) -> None:
        self._findings.require(is_correct, Kind.WRONG_JOB, f"job {job} has a wrong result")
        self._findings.counts["completions"] += 1
        self.promises.completed.add(job)

    def _on_locked(self, token: int) -> None:
        last = self.promises.lock_token
        self._findings.require(token > last, Kind.TOKEN, f"lock token {token} follows {last}")
        self.promises.lock_token = token

    def _on_exited(self, member: int, code: int) -> None:
        self._findings.require(code in self._exit_codes, Kind.EXIT, f"member {member} has exit code {code}")
        self._findings.counts["storage_exits"] += code == EXIT_STORAGE_FAILED
        self._findings.counts["kills"] += code == -signal.SIGKILL

    def _on_listed(self, listed: events.Listed) -> None:
        self._findings.require(
            not listed.missing, Kind.GAP, f"member {listed.member} says that it lacks {listed.missing} jobs"
        )
        unfinished = {job for job, state in listed.jobs.items() if state != SUCCEEDED}
        self._forbid(self.promises.enqueued - listed.jobs.keys(), Kind.LOST, listed.member, "are missing")
        self._forbid(self.promises.completed & unfinished, Kind.LOST, listed.member, "lost their completion")
        if self._is_drained:
            self._forbid(unfinished, Kind.WRONG_JOB, listed.member, "did not succeed")

    def _forbid(self, jobs: set[str], kind: Kind, member: int, what: str) -> None:
        shown = ", ".join(sorted(jobs)[:IDS_SHOWN])
        self._findings.require(
            not jobs, kind, f"on member {member}, {len(jobs)} jobs {what}, such as {shown}"
        )

    def _on_copy_began(self, name: str) -> None:
        if name == events.BACKUP:  # The previous backup stays until the new one replaces it.
            self._enqueued_before_backup = len(self.promises.enqueued)
        else:  # The guest removes the previous directory first.
            self.promises.copies.pop(name, None)

    def _on_copy_made(self, name: str, log_index: int) -> None:
        copies = self.promises.copies
        if name == events.BACKUP:
            copies[name] = Copy(log_index, self._enqueued_before_backup)
        else:
            copies[name] = copies.get(events.BACKUP, Copy(0, 0))

    def _on_copies_read(self, read: events.CopiesRead) -> None:
        for name, promised in self.promises.copies.items():
            self._findings.counts["copy_checks"] += 1
            if name not in read.jobs:
                self._findings.faults.append(Fault(Kind.COPY, f"{name!r} is missing or unreadable"))
                continue
            found = Copy(read.log_indexes[name], read.jobs[name])
            is_whole = found.log_index >= promised.log_index and found.jobs >= promised.jobs
            self._findings.require(is_whole, Kind.COPY, f"{name!r} is {found} instead of {promised}")
