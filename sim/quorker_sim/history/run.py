"""Runs three members with histories under faults, and checks guarantee D6.

The oracle knows every record that the log has produced, and checks these properties:

* A record that has neither expired nor been replaced is on each member's disk or in its gaps.
* A member whose only faults are crashes has no gaps.
* After the faults end, all members copy what they lack, and then have exactly the live records.
* A command that names a job on disk takes effect once, and no record is recalled twice.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from random import Random
from typing import Any, Final

from quorker_core.history.archive import Archive
from quorker_core.history.database import HistoryUnavailable, Scan
from quorker_core.history.ranges import Ranges, contains
from quorker_core.history.recalls import Recall, failed_recall
from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.commands.batch import encode_entry, encode_group
from quorker_core.jobs.commands.outcome import Deferred
from quorker_core.jobs.history_record import Record
from quorker_core.jobs.levels import NEWEST
from quorker_core.jobs.store import JobStore
from quorker_sim.history.fake import FakeDatabase

STEPS: Final = 60
_EVERYTHING: Final = Scan("number", 10**9)


class HistoryViolation(AssertionError):
    """The oracle has found a broken guarantee."""


class HistoryMember:
    """Holds a store, its last snapshot and its history."""

    def __init__(self) -> None:
        self.store, self.database = JobStore(level=NEWEST), FakeDatabase()
        self.archive = Archive(self.database)
        self.save_snapshot()

    @property
    def gaps(self) -> Ranges:
        return self.archive.gaps(0, self.store.history.last)

    def perform(self, work: Callable[[Archive], Any]) -> Any:
        with suppress(HistoryUnavailable):
            return self.archive.perform(work)

    def follow(self, log: list[bytes]) -> None:
        for entry in log[self.store.applied_index :]:
            if records := self.store.apply(self.store.applied_index + 1, entry).records:
                self.archive.add(records)

    def save_snapshot(self) -> None:
        self.perform(Archive.sync)
        self.snapshot = [*self.store.snapshot().chunks()]

    def crash(self) -> None:
        self.database.crash()
        self.store, self.archive = JobStore.restore(self.snapshot), Archive(self.database)
        self.trim()

    def trim(self) -> None:
        state = self.store.history
        self.perform(lambda archive: archive.trim(self.store.lt, state.max_bytes, state.rules))

    def read_all(self) -> list[Record]:
        return self.perform(lambda archive: archive.read(archive.database.scan(_EVERYTHING))) or []

    def recall(self, deferred: Deferred) -> c.RecallJobs:
        recall = Recall(self.store, deferred)
        found = self.perform(partial(Archive.find, job_ids=recall.job_ids))
        return recall.command([found]) if found else failed_recall(deferred, self.archive.trouble)

    def copy_from(self, other: HistoryMember) -> None:
        if copy := other.perform(partial(Archive.copy, wanted=self.gaps)):
            self.perform(partial(Archive.store, copy=copy))


class HistoryRun:
    """Performs the run of one seed. The first member only crashes, and the others get all faults.
    A member writes only when it is chosen, so its disk stalls in between."""

    def __init__(self, seed: int) -> None:
        self._seed, self._random = seed, Random(seed)
        self._members = [HistoryMember() for _ in range(3)]
        self._store = JobStore(level=NEWEST)
        self._log: list[bytes] = []
        self._records: dict[int, Record] = {}
        self._replaced: list[int] = []
        self._delayed: list[c.RecallJobs] = []
        self._session = self._commit(c.OpenSession(name="client", ttl_ms=3_600_000))

    def run(self) -> None:
        """Raise `HistoryViolation` if a guarantee is broken."""
        self._commit(c.ConfigureHistory(memory_jobs=3))
        self._commit(c.SetRetention("queue", "brief", keep_ms=20_000))
        for _ in range(STEPS):
            self._random.choice(
                [
                    self._finish_jobs,
                    self._requeue,
                    self._deliver_late,
                    self._routine,
                    self._routine,
                    self._fault,
                ]
            )()
            for member in self._members:
                member.follow(self._log)
            self._check()
        for member in self._members:
            self._heal(member)

    def _commit(self, command: c.Command, session: int = 0) -> Any:
        now = 1000 * len(self._log)
        self._log.append(
            encode_entry(now, now, [encode_group(session, 0, [(len(self._log), c.encode(command))])])
        )
        outcome = self._store.apply(len(self._log), self._log[-1])
        self._require(not outcome.faults, f"the store failed: {outcome.faults}")
        self._records.update((each.number, each) for each in outcome.records if each.job_id)
        for number in (each.replaces for each in outcome.records if each.replaces):
            self._require(number not in self._replaced, f"record {number} was recalled twice")
            self._replaced.append(number)
        return outcome.replies[0][2][1] if outcome.replies else None

    def _finish_jobs(self) -> None:
        job = c.NewJob("task", queue=self._random.choice(["default", "brief"]))
        self._commit(c.DeleteJobs(self._commit(c.EnqueueJobs((job,) * self._random.randint(20, 60)))))

    def _requeue(self) -> None:
        """Requeue a job on disk. Every member prepares a recall, and all but one are delayed."""
        if not (numbers := sorted(at for at in self._live() if self._records[at].queue == "default")):
            return
        job_id = self._records[self._random.choice(numbers)].job_id
        self._commit(c.RequeueJob(job_id), self._session)
        self._require(bool(self._store.outcome.deferred), f"job {job_id} was not looked for on disk")
        recalls = [member.recall(self._store.outcome.deferred[0]) for member in self._members]
        self._delayed += recalls[1:]
        self._require(self._commit(recalls[0]) is True, f"job {job_id} was not requeued")
        self._commit(c.DeleteJob(job_id))

    def _deliver_late(self) -> None:
        if self._delayed:
            self._commit(self._random.choice(self._delayed))
            self._require(len(self._store.outcome.replies) == 1, "a command was resumed twice")

    def _routine(self) -> None:
        member, other = self._random.sample(self._members, 2)
        steps: list[Callable[[], object]] = [
            member.save_snapshot,
            member.crash,
            member.trim,
            member.read_all,
            partial(member.copy_from, other),
        ]
        self._random.choice(steps)()

    def _fault(self) -> None:
        member = self._random.choice(self._members[1:])
        database, fault = member.database, self._random.choice(["full", "record", "file", "replacement"])
        if fault == "full":
            database.is_full = not database.is_full
        elif fault == "record" and database.records:
            database.unreadable.add(self._random.choice([*database.records]))
        elif fault == "file":
            database.is_damaged = True
        elif fault == "replacement":
            database.reset()
            member.snapshot = [*self._store.snapshot().chunks()]
            member.crash()

    def _live(self) -> set[int]:
        return {at for at, each in self._records.items() if each.expires_lt > self._store.lt} - {
            *self._replaced
        }

    def _check(self) -> None:
        self._require(not self._members[0].gaps, "a crash alone has caused a gap")
        for member in self._members:
            lost = [
                at
                for at in self._live() - member.database.records.keys()
                if contains(member.archive.covered, at)
            ]
            self._require(not lost, f"records {lost[:5]} are neither stored nor in a gap")

    def _heal(self, member: HistoryMember) -> None:
        member.database.is_full = False
        member.read_all()
        for _ in range(STEPS):
            member.copy_from(self._members[0])
        member.trim()
        self._require(not member.gaps, f"the gaps {member.gaps} are never filled")
        stored = [each for each in member.read_all() if each.job_id]
        self._require(
            stored == [self._records[at] for at in sorted(self._live())], "a member has wrong records"
        )
        self._require(member.store.digest() == self._store.digest(), "the stores differ")

    def _require(self, condition: bool, problem: str) -> None:
        if not condition:
            raise HistoryViolation(f"{problem} [D6]: replay it with HistoryRun({self._seed}).run()")
