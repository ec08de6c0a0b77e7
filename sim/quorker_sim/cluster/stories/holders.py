"""Follows who holds each job, fetch and lock, for the story, the tables and the pictures of a run.

Both engines record the entries that their members commit. The ledger applies those to a job store
of its own, and compares the store's leases and locks after each entry. So it repeats none of the
store's rules. Commands and notices only say why a lease has ended.
"""

from collections import defaultdict
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from enum import StrEnum
from functools import partial
from itertools import pairwise
from operator import attrgetter
from typing import Final, NamedTuple
from unittest.mock import patch

from quorker_core.jobs import store as job_store
from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.commands.batch import BadEntry, decode_entry, decode_group, decode_numbered
from quorker_core.jobs.commands.bounds import BadCommand
from quorker_core.jobs.commands.new_job import NewJob
from quorker_core.jobs.commands.outcome import ApplyResult, Cancellation, Reply
from quorker_core.jobs.records.jobs import Job
from quorker_core.jobs.records.lifecycle import AWAITING, ENDED, NO_WORKER, SCHEDULED
from quorker_core.jobs.records.sessions import LeaseKind
from quorker_core.jobs.schedules.commands import AdvanceRecurring
from quorker_core.jobs.schedules.table import Recurring
from quorker_core.jobs.store import JobStore
from quorker_core.member.log_time import batch_in, founding_in, level_in
from quorker_core.packing import Decoded
from quorker_core.raft.messages import Entry
from quorker_sim.cluster.stories.facts import CommittedEntry, Facts
from quorker_sim.cluster.stories.slots import Slots, passed_slots
from quorker_sim.stories.names import lane_of, process_lane
from quorker_sim.stories.story import Story
from quorker_sim.world.process_ids import ProcessId
from quorker_sim.world.text import Tag, fill, tagged
from quorker_sim.world.units import MS
from quorker_sim.world.violation import Reference

SCHEDULES_LOCK: Final = "quorker:schedules:"  # Workers hold such locks to say which code runs.
REPORTS: Final[dict[type, str]] = {
    c.CompleteJob: "result",
    c.FailJob: "failure",
    c.ReleaseJob: "release",
    c.AckFetched: "acknowledgement",
    c.RequeueFetched: "requeue",
    c.RenewFetched: "renewal",
    c.ReleaseLock: "release",
}
"""Names the commands that a holder sends with its token."""
ROUNDING_NS: Final = 10 * MS  # A job that is less early or late may be so only by rounding.
KEEPING: Final = ("renewal", "write")  # All other reports end a lease.


def fetch_of(job_id: str) -> str:
    return fill("the fetch of {}", tagged(Tag.JOB, job_id))


def lock_on(resource: str) -> str:
    return tagged(Tag.LOCK, resource, "lock ")


class Ending(StrEnum):
    """Says why a lease has ended without a report of its holder."""

    EXPIRED = "lease expires"
    SESSION_ENDED = "session ends"
    NOT_RENEWED = "not renewed in time"
    TAKEN_BACK = "taken back"


class Report(NamedTuple):
    at_ns: int
    what: str
    refusal: str  # empty if the store has accepted the report
    session: int  # of its sender, which may not be the holder


@dataclass(slots=True)
class Lease:
    """Describes one grant. Its `kind` is "job", "fetch" or "lock", and its `subject` the job's id
    or the lock's resource. A timed lease has a deadline of its own, beside that of its session."""

    kind: str
    subject: str
    token: int
    session: int
    from_ns: int
    is_timed: bool
    to_ns: int | None = None
    ending: Ending | None = None
    reason: str = ""  # for which it was taken back
    early_ns: int = 0  # how much of the job's delay was left, in true time
    reports: list[Report] = field(default_factory=list[Report])

    @property
    def what(self) -> str:
        """Return the name under which its holder's events have the lease."""
        return {"fetch": fetch_of, "lock": lock_on}.get(self.kind, partial(tagged, Tag.JOB))(self.subject)

    @property
    def last_report(self) -> str:
        """Return the accepted report that has ended the lease, or ""."""
        return next((each.what for each in self.reports if not each.refusal and each.what not in KEEPING), "")

    @property
    def about(self) -> frozenset[Reference]:
        return frozenset({("token", self.token), ("lock" if self.kind == "lock" else "job", self.subject)})


class Answered(NamedTuple):
    """Holds a client's command, or one call of its transaction, with the value or the refusal."""

    session: int
    command: c.Command
    value: Decoded
    refusal: str
    seq: int


@dataclass(slots=True)
class Changes:
    """Lists what one entry has done. `jobs` has the new, the changed and the running jobs.
    `repeats` has the commands that the store had already applied, and did not apply again."""

    committed: CommittedEntry
    jobs: list[Job] = field(default_factory=list[Job])
    commands: list[Answered] = field(default_factory=list[Answered])
    repeats: list[Answered] = field(default_factory=list[Answered])
    reports: list[tuple[Lease, Report]] = field(default_factory=list[tuple[Lease, Report]])
    lost: list[Lease] = field(default_factory=list[Lease])
    granted: list[Lease] = field(default_factory=list[Lease])
    slots: list[Slots] = field(default_factory=list[Slots])


class Ledger:
    """Applies the committed entries of a run, and keeps each lease by its token."""

    def __init__(self, facts: Facts) -> None:
        self.store = JobStore()
        self.leases: dict[int, Lease] = {}
        self.sessions: dict[int, c.OpenSession] = {}  # also those that have ended
        self.expired: set[int] = set()  # sessions
        self.tickets: set[int] = set()  # of the waiters for locks
        self.jobs: dict[str, Job] = {}  # also those that have left the store
        self.ready_ns: dict[str, int] = {}  # when each job was due to start first, and awaited no other
        self.created: dict[str, tuple[int, NewJob]] = {}  # when each job was committed, and as what
        self.ended_ns: dict[str, int] = {}  # of the jobs that do not continue without a command
        self.created_in: dict[str, int] = {}  # the log index of each job
        self.slots: list[Slots] = []  # of the schedules of an App
        self.slot_ns: dict[str, int] = {}  # when the slot of each job of a schedule came
        self.position = 0  # in `facts.committed`
        self.applied = 0  # It is less than `position` if a store with a bug has raised.
        self._clocks = [(0, 0)]  # the wall time of each entry, and when the leader made it
        self._facts = facts
        self._held: set[int] = set()
        self._delays: dict[str, tuple[int, int]] = {}  # when each delay ends, by the log and in true time
        self._tokens: dict[object, int] = {}  # of locks, by their ticket or by their resource and owner
        self._replies: dict[tuple[int, int], Reply] = {}  # by session and sequence number

    def holder(self, session: int) -> str:
        """Return the name of a session, which is the same for all starts of a client."""
        return lane_of(self.sessions[session].name) if session in self.sessions else ""

    def worker(self, session: int) -> int:
        """Return the number of the scenario's client that has a session, or 0. A client in the
        process of a real member uses the session of that member, which has the same number.
        Without members, each session counts as a client."""
        if not self._facts.log_changes and session in self.sessions:
            return [*self.sessions].index(session) + 1
        lane = process_lane(self.holder(session))
        process = ProcessId(lane)
        return process.number if process.is_client or lane in self._facts.homes.values() else 0

    def true_ns(self, wall_ms: int) -> int:
        """Return when the wall clock of the last entry reaches a time, unless it jumps."""
        entry_wt, made_ns = self._clocks[-1]
        return made_ns + (wall_ms - entry_wt) * MS

    def wall_ms(self, at_ns: int) -> int:
        """Return what the wall clock of the last entry reads at a true time, unless it jumps."""
        entry_wt, made_ns = self._clocks[-1]
        return entry_wt + (at_ns - made_ns) // MS

    def apply_all(self) -> Ledger:
        while self.position < len(self._facts.committed):
            self.apply_next()
        return self

    def apply_next(self) -> Changes:
        """Apply the entry at `position`. It changes nothing in a run without a job store."""
        changes = Changes(self._facts.committed[self.position])
        if (snapshot := self._facts.stores.get(self.position)) is not None:
            self._begin_log(snapshot, changes.committed.at_ns)
        self.position += 1
        entry = changes.committed.entry
        if not self._facts.stores:
            return changes
        if level := level_in(entry):
            self.store.raise_level(entry.index, level, founding_in(entry))
        elif batch := batch_in(entry):
            schedules = [*self.store.recurring.values()] if self._facts.has_app else []
            with patch.object(job_store, "MOVE_EVERY", self._facts.move_every):
                outcome = self.store.apply(entry.index, batch)
            changes.jobs = sorted(self.store.jobs.recent.values(), key=attrgetter("created"))
            self.store.jobs.pack()  # Only the running jobs stay recent.
            self.expired.update(each.session for each in outcome.notices if each.payload == "expired")
            self._clocks.append((self.store.wt, changes.committed.at_ns - changes.committed.took_ns))
            self._read_slots(changes, schedules)
            self._read_jobs(changes)
            self._read_commands(changes, outcome)
            self._read_reports(changes)
            self._compare(changes, outcome)
        self.applied = self.position
        return changes

    def _begin_log(self, snapshot: bytes, at_ns: int) -> None:
        """Continue with the store of a new or a restored cluster."""
        self.store = JobStore.restore([snapshot]) if snapshot else JobStore(level=self._facts.first_level)
        if not self._facts.keeps_history:
            self.store.history.assume_empty()
        restored = self.leases.keys() & {
            *self.store.leases,
            *(each.token for each in self.store.locks.values()),
        }
        for token in self._held ^ restored:
            self.leases[token].to_ns = None if token in restored else at_ns
        self._held = restored

    def _read_slots(self, changes: Changes, before: list[Recurring]) -> None:
        changed = [each for each in before if self.store.recurring.get(each.id) is not each]
        if not changed:
            return
        commands = (command for _, _, command in commands_in(changes.committed.entry))
        steps = [step for each in commands if isinstance(each, AdvanceRecurring) for step in each.steps]
        new_jobs = [job for job in changes.jobs if job.id not in self.jobs]
        for schedule in changed:
            changes.slots += passed_slots(schedule, self.store, steps, new_jobs)
        self.slots += changes.slots
        for each in changes.slots:
            if each.reason is None:
                self.slot_ns[each.job] = self._reached_ns(each.times_wt[0])

    def _reached_ns(self, wall_ms: int) -> int:
        """Return when the wall clock reached a past time. If it has jumped past that time, return
        when the first entry after the jump was made."""
        for (later_wt, later_ns), (earlier_wt, earlier_ns) in pairwise(reversed(self._clocks)):
            if earlier_wt < wall_ms:
                reached_ns = later_ns - (later_wt - wall_ms) * MS
                return reached_ns if reached_ns >= earlier_ns else later_ns
        return 0

    def _read_jobs(self, changes: Changes) -> None:
        for job in changes.jobs:
            # The store also schedules a job that is due, if no worker knows its task.
            is_delayed = job.state == SCHEDULED and job.current and job.current.reason != NO_WORKER
            due_ns = self.true_ns(job.due_wt) if is_delayed else 0
            self.jobs[job.id] = job
            self.created_in.setdefault(job.id, changes.committed.entry.index)
            self.created.setdefault(job.id, (changes.committed.at_ns, job.spec))
            if job.state in ENDED:
                self.ended_ns.setdefault(job.id, changes.committed.at_ns)
            else:
                self.ended_ns.pop(job.id, None)
            if job.state and job.state != AWAITING:
                self.ready_ns.setdefault(job.id, max(changes.committed.at_ns, due_ns))
            if is_delayed and self._delays.get(job.id, (0, 0))[0] != job.due_wt:
                self._delays[job.id] = job.due_wt, due_ns
                if not job.deliveries:  # A debounced call has moved its first start.
                    self.ready_ns[job.id] = max(changes.committed.at_ns, due_ns)

    def _read_commands(self, changes: Changes, outcome: ApplyResult) -> None:
        replies = defaultdict[tuple[int, int], list[Reply]](list)
        for session, seq, reply in reversed(outcome.replies):
            replies[session, seq].append(reply)
        for session, seq, command in commands_in(changes.committed.entry):
            if not replies[session, seq]:  # It waits for a job from the history.
                continue
            reply = replies[session, seq].pop()
            if isinstance(command, c.OpenSession) and not reply[0]:
                self.sessions[int(reply[1])] = command
            elif not session:
                continue
            first = self._replies.get((session, seq))
            if first is None or (not reply[0] and reply is not first):  # A repeat gets the stored reply.
                self._replies[session, seq] = reply
                changes.commands += _with_calls(session, seq, command, reply)
            elif not first[0]:
                changes.repeats.append(Answered(session, command, first[1], "", seq))

    def _read_reports(self, changes: Changes) -> None:
        for answered in changes.commands:
            for token, what, refusal in self._reports_in(answered):
                if lease := self.leases.get(token):
                    lease.reports.append(Report(changes.committed.at_ns, what, refusal, answered.session))
                    changes.reports.append((lease, lease.reports[-1]))

    def _reports_in(self, answered: Answered) -> Iterator[tuple[int, str, str]]:
        _, command, value, refusal, _ = answered
        refusal = refusal or ("lease_lost" if answered.value is False else "")
        match command:
            case c.CompleteJobs():
                for each in command.tokens:
                    yield command.base + each, "result", refusal or ("lease_lost" if each in value else "")
            case c.Transaction():
                fences = [each for each in command.preconditions if isinstance(each, c.LockHeld)]
                yield from ((each.token, "write", refusal) for each in fences)
            case c.TryLock() if value:
                yield value, "renewal", ""
            case c.Unlock():
                yield self._tokens.get((command.resource, command.owner), 0), "release", refusal
            case _:
                if what := REPORTS.get(type(command)):
                    token = getattr(command, "token", 0)
                    yield self._tokens.get(token, token), what, refusal

    def _compare(self, changes: Changes, outcome: ApplyResult) -> None:
        """Find the leases that the entry has ended and granted."""
        at_ns = changes.committed.at_ns
        locks = {
            lock.token: lock
            for name, lock in self.store.locks.items()
            if not (self._facts.has_app and name.startswith(SCHEDULES_LOCK))
        }
        self.tickets.update(each.ticket for lock in locks.values() for each in lock.waiters.values())
        before, self._held = self._held, {*self.store.leases, *locks}
        for lease in map(self.leases.__getitem__, sorted(before - self._held)):
            lease.to_ns = at_ns
            if not lease.last_report:
                lease.ending, lease.reason = self._ending(lease, outcome)
                changes.lost.append(lease)
        # The store does not keep the session of a lock that has an owner.
        askers = {each.value: each.session for each in changes.commands if type(each.command) is c.TryLock}
        for token in sorted(self._held - before):
            if lock := locks.get(token):
                self._tokens[lock.ticket or (lock.resource, lock.owner)] = token
                session = askers.get(token, lock.session)
                lease = Lease("lock", lock.resource, token, session, at_ns, lock.expires_lt > 0)
            else:
                held = self.store.leases[token]
                is_fetch = held.kind is LeaseKind.FETCHED
                lease = Lease(
                    "fetch" if is_fetch else "job", held.job_id, token, held.session, at_ns, is_fetch
                )
                _, due_ns = self._delays.pop(held.job_id, (0, 0))
                lease.early_ns = due_ns - at_ns if due_ns - at_ns > ROUNDING_NS else 0
            self.leases[token] = lease
            changes.granted.append(lease)

    def _ending(self, lease: Lease, outcome: ApplyResult) -> tuple[Ending | None, str]:
        """Return why a lease has ended, or None if another command has moved its job."""
        if lease.kind == "lock" and lease.is_timed:
            return Ending.NOT_RENEWED, ""
        for session, _, news in outcome.notices:
            if isinstance(news, Cancellation) and news.token == lease.token:
                return Ending.TAKEN_BACK, news.reason
            if isinstance(news, str) and session == lease.session:
                return Ending.EXPIRED if news == "expired" else Ending.SESSION_ENDED, ""
        is_lost = any(job.id == lease.subject for job, _ in self.store.failed_attempts)
        return Ending.NOT_RENEWED if lease.is_timed and is_lost else None, ""


def _with_calls(session: int, seq: int, command: c.Command, reply: Reply) -> Iterator[Answered]:
    """Yield a command with its answer, and then each call in it."""
    value: Decoded = None if reply[0] else reply[1]
    refusal = reply[1] if reply[0] else ""
    yield Answered(session, command, value, refusal, seq)
    for position, call in enumerate(command.ops if isinstance(command, c.Transaction) else ()):
        yield Answered(session, call, None if refusal else value[position], refusal, seq)


def commands_in(entry: Entry) -> Iterator[tuple[int, int, c.Command]]:
    """Yield each well-formed command of an entry, after its session and its sequence number."""
    with suppress(BadEntry):
        groups = map(decode_group, decode_entry(batch_in(entry)).groups)
        wires = ((group.session, *each) for group in groups for each in decode_numbered(group.commands))
        for session, seq, wire in wires:
            with suppress(BadCommand):
                yield session, seq, c.decode(wire)


def ledger_of(story: Story) -> Ledger | None:
    """Return the ledger of a story, which it has once it is narrated."""
    return story.ledger if isinstance(story.ledger, Ledger) else None
