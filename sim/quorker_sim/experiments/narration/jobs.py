"""Follows the committed log with a job store of its own, and tells what happens to each job.
It leaves out the jobs with which the simulator tests the recovery.

Job ids and tokens are too long to compare at a glance. So jobs are named A, B, C, and tokens are
numbered 1, 2, 3 in their true order.
"""

from __future__ import annotations

from collections.abc import Callable, Container
from contextlib import suppress
from dataclasses import dataclass
from string import ascii_uppercase

from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.commands.batch import BadEntry, decode_entry, decode_group
from quorker_core.jobs.commands.bounds import BadCommand
from quorker_core.jobs.commands.outcome import ApplyResult, Cancellation, Notice
from quorker_core.jobs.store import JobStore
from quorker_core.member.log_time import batch_in, founding_in, level_in
from quorker_core.raft.messages import Entry
from quorker_sim.oracles.job_checks import Order, name_in
from quorker_sim.stories.names import Names


@dataclass(slots=True)
class ShownJob:
    """Holds what is known about one job. `entry` created it, and is None before its commit.
    `worker` and `token` belong to its latest start."""

    name: str
    id: str = ""
    entry: Entry | None = None
    state: str = "Not committed"
    deliveries: int = 0
    worker: int = 0
    token: int = 0
    session: int = 0  # the session that holds the job now


class JobBoard:
    """Keeps a row for each job that a client has asked for."""

    def __init__(
        self, orders: dict[bytes, Order], tell: Callable[[str, str], None], probes: Container[str] = ()
    ) -> None:
        self.store = JobStore()
        self.store.history.assume_empty()
        self.rows: dict[bytes, ShownJob] = {}  # by the arguments of the job
        self.by_id: dict[str, ShownJob] = {}
        self._orders = orders
        self._tell = tell
        self._probes = probes
        self._locks: dict[str, tuple[int, int]] = {}  # the session and the worker that hold each lock
        self.lost_locks: set[str] = set()  # those whose last holder lost them with its session
        self.names = Names()
        self._reports: set[tuple[str, int]] = set()

    def row(self, arguments: bytes) -> ShownJob:
        """Return the row of the job with these arguments, which is added if necessary."""
        rounds, letter = divmod(len(self.rows), len(ascii_uppercase))
        return self.rows.setdefault(name_in(arguments), ShownJob(f"{ascii_uppercase[letter]}{rounds or ''}"))

    def token(self, token: int) -> int:
        """Return the small number that the page shows instead of this lease token."""
        return self.names.tokens.setdefault(token, len(self.names.tokens) + 1)

    def follow(self, committed: list[Entry]) -> None:
        """Add the jobs that clients have asked for, and apply newly committed entries."""
        for arguments in self._orders:
            if arguments not in self.rows:
                self.row(arguments)
        for entry in committed:
            if level := level_in(entry):
                self.store.raise_level(entry.index, level, founding_in(entry))
            elif batch := batch_in(entry):
                self._follow_entry(entry, self.store.apply(entry.index, batch))

    def _follow_entry(self, entry: Entry, outcome: ApplyResult) -> None:
        for job in self.store.jobs.values():
            if job.id not in self.by_id and job.id not in self._probes:
                row = self.by_id[job.id] = self.row(job.spec.args or job.id.encode())
                row.id, row.entry = job.id, entry
                self.names.jobs[job.id] = row.name
                self._tell(f"Job {row.name} is committed at index {entry.index}, and so acknowledged.", "")
        for command in commands_in(entry):
            if isinstance(command, c.CompleteJob):
                self._on_report(command, is_accepted=command.job_id in outcome.finished)
            elif isinstance(command, c.ReleaseJob | c.FailJob):
                self._on_given_up(command)
        for notice in outcome.notices:
            self._on_notice(notice)
        for row in self.by_id.values():
            self._update(row)
        self._locks = {
            resource: (number, int(session.name[1:]))
            for number, session in self.store.sessions.items()
            for resource in session.locks.values()
        }

    def _on_report(self, report: c.CompleteJob, *, is_accepted: bool) -> None:
        row, token = self.by_id.get(report.job_id), self.token(report.token)
        if row is None or (row.id, token) in self._reports:  # a client may repeat its command
            return
        self._reports.add((row.id, token))
        if not is_accepted:
            self._tell(
                f"The store refuses the result of job {row.name}: token {token} is out of date.", "warn"
            )
        elif token != row.token:
            self._tell(f"The store accepts the result of job {row.name} with the old token {token}.", "bad")

    def _on_given_up(self, report: c.ReleaseJob | c.FailJob) -> None:
        row = self.by_id.get(report.job_id)
        if row is not None and row.session and self.token(report.token) == row.token:
            row.session = 0
            failed = f"Job {row.name} fails on worker {row.worker}."
            released = f"Worker {row.worker} gives job {row.name} back, so it must run again."
            self._tell(failed if isinstance(report, c.FailJob) else released, "warn")

    def _on_notice(self, notice: Notice) -> None:
        match notice.payload:
            case c.JobGrant() as grant if grant.job_id in self.by_id:
                self._on_leased(self.by_id[grant.job_id], notice.session, grant.token)
            case Cancellation(_, job_id, reason) if job_id in self.by_id:
                row = self.by_id[job_id]
                self._tell(f"Job {row.name} is taken from worker {row.worker}: {reason}.", "warn")
            case str() as reason:
                for row in [row for row in self.by_id.values() if row.session == notice.session]:
                    self._on_lease_ended(row, reason)
                self._on_locks_lost(notice.session, reason)
            case _:
                pass

    def _on_leased(self, row: ShownJob, session_id: int, token: int) -> None:
        session = self.store.sessions.get(session_id)
        row.session, row.token = session_id, self.token(token)
        row.worker = int(session.name[1:]) if session else 0
        self._tell(f"Job {row.name} is leased to worker {row.worker} with token {row.token}.", "")

    def _on_lease_ended(self, row: ShownJob, reason: str) -> None:
        why = "has expired" if reason == "expired" else "has ended with its session"
        row.session = 0
        self._tell(f"The lease of worker {row.worker} {why}, so job {row.name} must run again.", "warn")

    def _on_locks_lost(self, session_id: int, reason: str) -> None:
        for resource, (holder, worker) in self._locks.items():
            if holder == session_id:
                self.lost_locks.add(resource)
                why = "expired" if reason == "expired" else "ended"
                self._tell(
                    f"The session of worker {worker} has {why}, so it loses the lock on {resource}.", "warn"
                )

    def _update(self, row: ShownJob) -> None:
        job = self.store.jobs.get(row.id)
        if job is None:
            return
        if job.token not in self.store.leases:
            self._tell_end(row, job.state)
            row.session = 0
        elif self.token(job.token) != row.token:  # A worker that fetches a job gets no notice.
            self._on_leased(row, self.store.leases[job.token].session, job.token)
        row.state, row.deliveries = job.state, job.deliveries

    def _tell_end(self, row: ShownJob, state: str) -> None:
        if state == row.state:
            return
        if state == "Succeeded":
            self._tell(f"Job {row.name} has succeeded.", "ok")
        elif state in ("Failed", "Deleted", "Quarantined"):
            self._tell(f"Job {row.name} ends in the state {state}.", "warn")


def commands_in(entry: Entry) -> list[c.Command]:
    """Return the commands for the job store in an entry, without malformed ones."""
    commands: list[c.Command] = []
    with suppress(BadEntry, BadCommand):
        for group in decode_entry(batch_in(entry)).groups:
            commands += [c.decode(wire) for _, wire in decode_group(group).commands]
    return commands
