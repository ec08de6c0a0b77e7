"""Tracks reads and waits at one member. It decides when the state is new enough to answer, and how
stale an answer may be."""

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

from quorker_core.jobs.records.lifecycle import ENDED
from quorker_core.member.machine_store import MachineStore
from quorker_core.member.restore import PLACEHOLDER_INDEX, is_placeholder
from quorker_core.member.state_machine import CHANGE_MARK
from quorker_core.raft.effects import ReadFailed, ReadReady
from quorker_core.timing import NEVER, UNKNOWN

if TYPE_CHECKING:
    from quorker_core.member.replica import Replica

UNDER_WAY_MAX: Final = 64
RETRY_REQUEST_MS: Final = 100


@dataclass(slots=True)
class Freshness:
    """Computes an upper bound on how stale this member's answers are.

    The bound is the time since the newest confirmed read was requested, because that read's index
    covers everything that was acknowledged before the request. Recent contact with a leader proves
    less: the leader may be deposed, or its messages late. Another read is due after `refresh_ms`.
    """

    refresh_ms: int
    _proven_ms: int | None = None
    # The latest confirmed read proves freshness only once this log index is applied.
    _index: int = 0
    # When the confirmed read before the latest one was requested. It is used until `_index` is
    # applied.
    _older_ms: int | None = None
    _older_index: int = 0
    _asked: dict[int, int] = field(default_factory=dict[int, int])  # context -> request time
    _last_requested_ms: int | None = None

    def on_asked(self, context: int, now_ms: int) -> None:
        """Record that a read was requested from Raft. If too many are unconfirmed, forget the
        oldest."""
        if len(self._asked) >= UNDER_WAY_MAX:
            del self._asked[next(iter(self._asked))]
        self._asked[context] = self._last_requested_ms = now_ms

    def on_confirmed(self, context: int, index: int, reached: int) -> None:
        """Handle Raft's confirmation of a read. The log up to `index` has everything that was
        acknowledged before the request, and the store has applied the log up to `reached`."""
        requested_ms = self._asked.pop(context, None)
        if requested_ms is None or (self._proven_ms is not None and requested_ms <= self._proven_ms):
            return
        if self._index <= reached:
            self._older_ms = self._proven_ms
            self._older_index = self._index
        self._proven_ms = requested_ms
        self._index = index

    def on_failed(self, context: int) -> None:
        self._asked.pop(context, None)

    def age_ms(self, reached: int, now_ms: int) -> int:
        """Return the maximum age in ms of a store that has applied the log up to `reached`, or
        UNKNOWN if no confirmed read gives a bound."""
        if self._proven_ms is not None and self._index <= reached:
            return max(0, now_ms - self._proven_ms)
        if self._older_ms is not None and self._older_index <= reached:
            return max(0, now_ms - self._older_ms)
        return UNKNOWN

    def is_stale(self, now_ms: int) -> bool:
        """Return whether to request another read: the last request, answered or not, is too old."""
        return self._last_requested_ms is None or now_ms - self._last_requested_ms >= self.refresh_ms


def _do_nothing() -> None: ...


@dataclass(slots=True, eq=False)
class Wait:
    """Describes one caller's wait. It lasts until `index` is applied, then until job `job_id`, if
    given, is finished or unknown.

    With `is_linearizable`, it also waits until this member has applied everything that was
    acknowledged before the call. The driver calls `done` at the end. `refused` says why Raft did
    not confirm the last read.
    """

    index: int = 0
    job_id: str = ""
    is_linearizable: bool = False
    done: Callable[[], None] = _do_nothing
    refused: str = ""


class Waits:
    """Tracks all callers that wait at one member, grouped by what they wait for."""

    def __init__(self, replica: Replica) -> None:
        self.request_at_ms = NEVER  # when to call `ask`
        self.over: list[Wait] = []
        self._replica = replica
        self._freshness = Freshness(replica.config.raft.heartbeat_interval)
        self._reads = 0
        self._unasked: dict[Wait, None] = {}
        self._asked: dict[int, dict[Wait, None]] = {}  # by read context
        self.behind: dict[Wait, None] = {}  # waits whose log index has not been applied yet
        self._by_job: dict[str, dict[Wait, None]] = {}

    def begin(self, wait: Wait) -> bool:
        """Start a wait, and return True if there is nothing to wait for."""
        # A restored member has an empty placeholder store until the leader's snapshot arrives. Wait
        # for that snapshot, or the answer would be that there are no jobs.
        if is_placeholder(self._replica.store):
            wait.index = max(wait.index, PLACEHOLDER_INDEX + 1)
        if wait.is_linearizable:
            self._unasked[wait] = None
            self.request_at_ms = 0
            return False
        return self._is_over(wait)

    def cancel(self, wait: Wait) -> None:
        for waiting in (self._unasked, *self._asked.values(), self.behind):
            waiting.pop(wait, None)
        of_job = self._by_job.get(wait.job_id, {})
        of_job.pop(wait, None)
        if not of_job:
            self._by_job.pop(wait.job_id, None)

    def _is_over(self, wait: Wait) -> bool:
        """Return whether the wait has ended. If it has not, remember what it depends on."""
        if wait.index > self._replica.store_index:
            self.behind[wait] = None
            return False
        if wait.job_id[:1] == CHANGE_MARK and self._awaits_change(wait.job_id[1:]):
            wait.index = self._replica.store_index + 1
            self.behind[wait] = None
            return False
        state = self._replica.store.jobs.state_of(wait.job_id)
        if state is None or state in ENDED:
            return True
        self._by_job.setdefault(wait.job_id, {})[wait] = None
        return False

    def _awaits_change(self, index: str) -> bool:
        """Return whether the store has a state machine that is unchanged since this log index."""
        store = self._replica.store
        is_number = index.isdecimal() and len(index) < 20
        return isinstance(store, MachineStore) and is_number and store.changed_index <= int(index)

    # ------------------------------------------------------------------ reads

    def age_ms(self, now_ms: int) -> int:
        """Return how old an answer may be. Requests a new read if the last one is too old."""
        self.refresh(now_ms)
        return self._freshness.age_ms(self._replica.store_index, now_ms)

    def refresh(self, now_ms: int) -> None:
        """Request a new read if the last one is too old."""
        if self._freshness.is_stale(now_ms):
            self.request_at_ms = 0

    def ask(self) -> None:
        """Request one linearizable read from Raft for all waiting callers that need one."""
        self._reads += 1
        self.request_at_ms = NEVER
        if self._unasked:
            self._asked[self._reads] = self._unasked
            self._unasked = {}
        self._freshness.on_asked(self._reads, self._replica.now_ms)
        self._replica.read(self._reads)

    def on_confirmed(self, read: ReadReady) -> None:
        self._freshness.on_confirmed(read.context, read.index, self._replica.store_index)
        for wait in self._asked.pop(read.context, ()):
            wait.index = max(wait.index, read.index)
            if self._is_over(wait):
                self.over.append(wait)

    def on_failed(self, read: ReadFailed) -> None:
        """Request the read again after a pause, or once there is a leader."""
        self._freshness.on_failed(read.context)
        for wait in self._asked.pop(read.context, ()):
            wait.refused = read.reason.value
            self._unasked[wait] = None
            self.request_at_ms = self._replica.now_ms + RETRY_REQUEST_MS

    def on_leader(self) -> None:
        if self._unasked:
            self.request_at_ms = 0

    # ------------------------------------------------------------------ what was applied

    def on_finished(self, job_ids: Iterable[str]) -> None:
        if self._by_job:
            for job_id in job_ids:
                self.over += self._by_job.pop(job_id, ())

    def on_state_replaced(self) -> None:
        """Recheck all awaited jobs after a snapshot replaced the store, because some may have
        finished."""
        for waiting in self._by_job.values():
            self.behind |= waiting
        self._by_job.clear()

    def take_ended(self) -> list[Wait]:
        """Return the waits that ended since the last call."""
        if self.behind:
            index = self._replica.store_index
            reached = [wait for wait in self.behind if wait.index <= index]
            for wait in reached:
                del self.behind[wait]
            self.over += filter(self._is_over, reached)
        over, self.over = self.over, []
        return over
