"""A job store that tests feed by hand, one entry at a time.

Its twin is restored from a snapshot after every entry. Both must answer alike and have the same
digest, and every entry checks the invariants.
"""

from collections.abc import Sequence
from typing import Any, Final

from quorker_core.errors import Rejected
from quorker_core.jobs.commands.batch import encode_entry, encode_group
from quorker_core.jobs.commands.catalogue import (
    Command,
    EnqueueJobs,
    NewJob,
    OpenSession,
    Subscribe,
    decode,
    encode,
)
from quorker_core.jobs.commands.new_job import JobGrant
from quorker_core.jobs.commands.outcome import ApplyResult, Cancellation, LockGrant, Notice, Reply
from quorker_core.jobs.levels import NEWEST
from quorker_core.jobs.records.jobs import Job
from quorker_core.jobs.records.limits import StoreLimits
from quorker_core.jobs.schedules.commands import SetRecurring
from quorker_core.jobs.store import JobStore
from quorker_sim.oracles.store_invariants import check_store, check_successors

FIRST_WT: Final = 1_767_225_600_000  # 2026-01-01 UTC, ms
MAINTENANCE_ROUNDS_MAX: Final = 10_000


class LoneStore:
    """A job store without a cluster. `outcome` is that of the last entry, and `notices` has those
    not taken yet. Times are in ms."""

    def __init__(
        self,
        limits: StoreLimits | None = None,
        *,
        epoch: int = 0,
        careful: bool = True,
        level: int = NEWEST,
    ) -> None:
        self.careful = careful
        self.store = JobStore(limits or StoreLimits(), epoch, level)
        self.twin = JobStore(limits or StoreLimits(), epoch, level)
        self.lt = 0
        self.wt = FIRST_WT
        self.outcome = ApplyResult()
        self.notices: list[Notice] = []
        self._seqs: dict[int, int] = {}
        self._nonce = 0
        self.maintain()

    # --- entries ---

    def apply(self, data: bytes) -> ApplyResult:
        """Applies any bytes as the next entry."""
        index = self.store.applied_index + 1
        self.outcome = self.store.apply(index, data)
        self.notices.extend(self.outcome.notices)
        if self.careful:
            bugs = [fault for fault in self.outcome.faults if fault.startswith("bug")]
            assert not bugs, bugs
            assert self.twin.apply(index, data) == self.outcome, "the twin answers otherwise"
            restored = JobStore.restore(self.twin.snapshot().chunks(1000), self.twin.wanted)
            check_successors(self.twin, restored)
            self.twin = restored
            assert self.twin.digest() == self.store.digest(), "the twin differs"
            check_store(self.store, restored)
        return self.outcome

    def raise_level(self, level: int) -> None:
        index = self.store.applied_index + 1
        self.store.raise_level(index, level)
        self.twin.raise_level(index, level)

    def entry(self, *commands: tuple[int, Command]) -> list[Reply]:
        """Applies (session, command) pairs as one entry. Returns their replies in order."""
        groups: list[bytes] = []
        for session, command in commands:
            seq = self._next_seq(session)
            groups.append(encode_group(session, 0, [(seq, encode(command))]))
        self.apply(encode_entry(self.lt, self.wt, groups))
        return [reply for _, _, reply in self.outcome.replies]

    def group(self, session: int, acked_below: int, numbered: Sequence[tuple[int, Command]]) -> list[Reply]:
        """Apply one group with the given sequence numbers."""
        wire = [(seq, encode(command)) for seq, command in numbered]
        self.apply(encode_entry(self.lt, self.wt, [encode_group(session, acked_below, wire)]))
        return [reply for _, _, reply in self.outcome.replies]

    def reply(self, command: Command, session: int = 0) -> Reply:
        """Applies one command as one entry."""
        return self.entry((session, command))[0]

    def do(self, command: Command, session: int = 0) -> Any:
        """The value of one command. Raises `Rejected` if it is refused."""
        reply = self.reply(command, session)
        if reply[0] == 0:
            return reply[1]
        raise Rejected(reply[1], reply[2])

    def _next_seq(self, session: int) -> int:
        self._seqs[session] = seq = self._seqs.get(session, 0) + 1
        return seq if session else 0

    # --- time ---

    def advance(self, ms: int) -> None:
        """Moves both clocks without applying anything."""
        self.lt += ms
        self.wt += ms

    def maintain(self) -> int:
        """Applies what is due, as a leader would. Returns how many commands that took."""
        count = 0
        for _ in range(MAINTENANCE_ROUNDS_MAX):
            due = self.store.due(self.lt, self.wt)
            if not due:
                return count
            count += len(due)
            self.entry(*[(0, decode(wire)) for wire in due])
        raise AssertionError(f"never done: {self.store.due(self.lt, self.wt)}")

    def pass_time(self, ms: int) -> int:
        self.advance(ms)
        return self.maintain()

    # --- shorthand ---

    def open(self, name: str = "worker", ttl_ms: int = 60_000) -> int:
        """The id of a new session."""
        self._nonce += 1
        return int(self.group(0, 0, [(self._nonce, OpenSession(name, ttl_ms))])[0][1])

    def worker(self, *queues: str, slots: int = 1, name: str = "worker", ttl_ms: int = 60_000) -> int:
        """A session that takes jobs."""
        session = self.open(name, ttl_ms)
        self.do(Subscribe(queues or ("default",), slots), session)
        return session

    def enqueue(self, *jobs: NewJob, session: int = 0) -> tuple[str, ...]:
        return tuple(self.do(EnqueueJobs(jobs or (NewJob("task"),)), session))

    def job(self, job_id: str) -> Job:
        return self.store.jobs[job_id]

    def state(self, job_id: str) -> str:
        return self.store.jobs[job_id].state

    def take_grants(self) -> list[JobGrant]:
        """Jobs dispatched since the last call."""
        return [each for each in self._take("job") if isinstance(each, JobGrant)]

    def take_grant(self) -> JobGrant:
        """The only job dispatched since the last call."""
        (grant,) = self.take_grants()
        return grant

    def take_cancels(self) -> list[Cancellation]:
        return [each for each in self._take("cancel") if isinstance(each, Cancellation)]

    def take_locks(self) -> list[LockGrant]:
        return [each for each in self._take("lock") if isinstance(each, LockGrant)]

    def _take(self, kind: str) -> list[JobGrant | LockGrant | Cancellation | str]:
        taken = [notice.payload for notice in self.notices if notice.kind == kind]
        self.notices = [notice for notice in self.notices if notice.kind != kind]
        return taken


# One recurring job --------------------------------------------------------------------------------

SECOND: Final = 1000
TICK: Final = NewJob("tick")


def every(ms: int = SECOND, **fields: Any) -> SetRecurring:
    return SetRecurring("r", fields.pop("job", TICK), every_ms=ms, **fields)


def declare(lone: LoneStore, command: SetRecurring) -> None:
    """Declare a recurring job, and plan its first slot."""
    assert lone.do(command) is True
    lone.maintain()


def row(lone: LoneStore, recurring_id: str = "r") -> dict[str, Any]:
    found: Any = lone.store.query("recurring:get", {"id": recurring_id})
    return dict(found)


def slots(lone: LoneStore, recurring_id: str = "r") -> list[int]:
    """The fired slots in order of creation, in ms after the start."""
    headers = [dict(job.spec.headers) for job in lone.store.jobs.values()]
    return [
        int(each["quorker-slot"]) - FIRST_WT
        for each in headers
        if each.get("quorker-recurring") == recurring_id and "quorker-slot" in each
    ]
