"""Checks the guarantees of durable jobs by what their bodies see and what their steps do.

A *path* names a line of a body, such as `0.3.1.2`. The lines of one branch differ in its last part.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from quorker_core.jobs.records.lifecycle import DELETED, FAILED, PROCESSING, QUARANTINED, SUCCEEDED
from quorker_sim.world.phrases import listed
from quorker_sim.world.violation import Violation

RECORDED: Final = "recorded steps stay [W1]"
WOKEN: Final = "no wake-up is lost [W3]"
RECEIVED: Final = "signals are received once [W4]"
CANCELLED: Final = "cancelled jobs stop [W5]"
UNDONE: Final = "undone before the end [W6]"
MATCHED: Final = "no step after a mismatch [W7]"
STEP_FAILED: Final = "step failed"
TIMED_OUT: Final = "timed out"
ROUNDING_MS: Final = 2


class LogMoment(NamedTuple):
    log_index: int
    clock_ms: int


class SentSignal(NamedTuple):
    """Describes an acknowledged signal, with the log indexes at its call and at its answer."""

    name: str
    value: str
    asked: int
    answered: int


def _branch_of(path: str) -> str:
    return path.rpartition(".")[0]


@dataclass(slots=True)
class Workflow:
    """Follows one durable job until it is requeued. If `is_first` is false, the job may have step
    records from earlier runs that this object has not seen."""

    job_id: str
    is_first: bool = True
    outcomes: dict[str, str] = field(default_factory=dict[str, str])
    has_records: bool = False  # true once the task has done something that must leave a step record
    published: list[str | None] = field(default_factory=lambda: [None])  # what readers may see, in order
    outdated: int = 0  # how many `published` values have certainly been replaced
    _children: dict[str, str] = field(default_factory=dict[str, str])  # their ids, by path
    _began: dict[int, float] = field(default_factory=dict[int, float])  # the true time of each restart
    _reached: dict[str, LogMoment] = field(default_factory=dict[str, LogMoment])
    _step_ids: dict[str, str] = field(default_factory=dict[str, str])
    _used_ids: set[str] = field(default_factory=set[str])  # the step ids from before the last requeue
    _to_undo: list[str] = field(default_factory=list[str])
    _perhaps_committed: set[str] = field(default_factory=set[str])
    _committed: set[str] = field(default_factory=set[str])
    _has_undone: bool = False
    _signals: list[SentSignal] = field(default_factory=list[SentSignal])
    _receives: dict[str, str] = field(default_factory=dict[str, str])  # the names of signals, by path
    # These are the concurrent branches of the task that have started a step since the job was
    # cancelled. None means that it was not cancelled.
    _after_cancel: set[str] | None = None

    def _require(self, holds: object, oracle: str, problem: str) -> None:
        if not holds:
            raise Violation(oracle, f"{self.job_id} {problem}", job=self.job_id)

    def after_requeue(self, state: str) -> Workflow:
        """Return what is still known after the job has left this final state."""
        if state == SUCCEEDED:
            return Workflow(
                self.job_id, is_first=False, _used_ids={*self._used_ids, *self._step_ids.values()}
            )
        if state != QUARANTINED or STEP_FAILED in self.outcomes.values():
            return Workflow(self.job_id, is_first=False)
        self._step_ids = {}
        self._after_cancel = None
        return self

    # ------------------------------------------------------------------ callers

    def on_signalled(self, signal: SentSignal) -> None:
        self._signals.append(signal)

    def on_cancelled(self, state: str) -> None:
        if self.is_first and self._after_cancel is None:
            self._after_cancel = set()
            self._require(state != SUCCEEDED, CANCELLED, "has succeeded, but its cancel returned True")

    def on_cancelled_by_step(self, path: str) -> None:
        """Note that a step has cancelled its own job. That step is the last of its branch."""
        self.on_cancelled(PROCESSING)
        if self._after_cancel is not None:
            self._after_cancel.add(_branch_of(path))

    # ------------------------------------------------------------------ the body

    def on_reached(self, path: str, now: LogMoment) -> None:
        self._reached.setdefault(path, now)

    def on_outcome(self, path: str, outcome: str) -> None:
        known = self.outcomes.setdefault(path, outcome)
        problem = f"gets {outcome!r} at step {path}, but got {known!r} before"
        self._require(known == outcome, RECORDED, problem)

    def on_recorded(self) -> None:
        self.has_records = True

    def on_waited(self, path: str, ms: int, now: LogMoment) -> None:
        waited_ms = now.clock_ms - self._reached[path].clock_ms + ROUNDING_MS
        problem = f"waits only {waited_ms} of {ms} ms at step {path}"
        self._require(waited_ms >= ms or not self.is_first, WOKEN, problem)

    def on_received(self, path: str, name: str, value: str) -> None:
        others = [each for each in self._receives if each != path and self.outcomes.get(each) == value]
        problem = f"receives the same signal {value} at the steps {listed([*others, path])}"
        self._require(value == TIMED_OUT or not others, RECEIVED, problem)
        self._receives[path] = name

    def on_run(self, restarts: int, seconds: float) -> None:
        self._began.setdefault(restarts, seconds)

    def on_late_run(self, path: str, began_after: float) -> None:
        """Check that a run does not get past the position `path` in the task's code after the job's
        deadline. The deadline has passed if the job began before `began_after`."""
        began = self._began.get(int(path.partition(".")[0]), began_after)
        problem = f"passes step {path} after its deadline"
        self._require(began >= began_after or not self.is_first, UNDONE, problem)

    def on_child(self, path: str, job_id: str) -> None:
        self._children[path] = job_id

    def uncommitted_children(self) -> list[str]:
        found = [job_id for path, job_id in self._children.items() if path not in self._perhaps_committed]
        return found if self.is_first else []

    def on_publishing(self, path: str, value: str | None) -> None:
        """Note that the body is about to publish a value, or to drop it by a restart."""
        if path not in self.outcomes and (value is None or value not in self.published):
            self.published.append(value)

    def on_published(self, value: str) -> None:
        if self.published[-1] == value:
            self.outdated = len(self.published) - 1

    def on_read(self, value: str | None, outdated: int) -> None:
        """Check a published value that a reader got. The first `outdated` values had been replaced
        before the read began, so it must be a later one."""
        allowed = self.published[outdated:]
        problem = f"shows the published value {value} instead of one of {listed(allowed)}"
        self._require(value in allowed or not self.is_first, RECORDED, problem)

    def on_committing(self, path: str) -> None:
        """Note that the body is about to commit or restart. Once that succeeds, the steps so far
        must not be undone."""
        if path not in self.outcomes:
            self._perhaps_committed.update(self._to_undo, self._children)

    def on_committed(self, path: str) -> None:
        if path not in self.outcomes:
            self._committed.update(each for each in self._to_undo if each in self._perhaps_committed)

    # ------------------------------------------------------------------ steps

    def on_step(self, path: str, step_id: str, *, has_undo: bool) -> None:
        problem = f"runs step {path} again despite its recorded result"
        self._require(path not in self.outcomes, RECORDED, problem)
        self._require(not self._has_undone, UNDONE, f"runs the step at {path} after an undo")
        self._require(step_id not in self._used_ids, RECORDED, f"runs step {path} anew with its former id")
        self._check_id(path, step_id)
        if has_undo and path not in self._to_undo:
            self._to_undo.append(path)
        if self._after_cancel is not None:
            problem = f"starts step {path} after its cancel"
            self._require(_branch_of(path) not in self._after_cancel, CANCELLED, problem)
            self._after_cancel.add(_branch_of(path))

    def _check_id(self, path: str, step_id: str) -> None:
        self._require(self._step_ids.setdefault(path, step_id) == step_id, RECORDED, f"has two ids at {path}")
        paths = [each for each, its in self._step_ids.items() if its == step_id]
        self._require(len(paths) == 1, RECORDED, f"has the same id for the steps {listed(paths)}")

    @property
    def is_cancelled(self) -> bool:
        return self._after_cancel is not None

    def on_undoing(self, path: str, step_id: str, result: str, running_children: Sequence[str]) -> None:
        """Check the start of an undo. `result` is the step's result that the undo has received."""
        problem = f"undoes step {path} before the end of {listed(running_children)}"
        self._require(not running_children, UNDONE, problem)
        known = self.outcomes.get(path, STEP_FAILED)
        self._require(result == known, UNDONE, f"undoes {path} with {result!r}, but it returned {known!r}")
        has_same_id = result == STEP_FAILED or step_id in result.split()
        problem = f"undoes step {path} with the id {step_id}, which the step did not have"
        self._require(has_same_id, RECORDED, problem)

    def on_undone(self, path: str, step_id: str) -> None:
        self._require(path not in self._committed, UNDONE, f"undoes step {path} after its commit")
        self._check_id(path, step_id)
        self._has_undone = self.is_first
        if path in self._to_undo:
            later = self._to_undo[self._to_undo.index(path) + 1 :]
            skipped = [each for each in later if _branch_of(each) == _branch_of(path)]
            self._require(not skipped, UNDONE, f"undoes step {path} before the later steps {listed(skipped)}")
            self._to_undo.remove(path)

    # ------------------------------------------------------------------ the end

    def on_ended(self, state: str, running_children: Sequence[str]) -> None:
        """Check a job that has ended, unless it was deleted without a cancel."""
        if state in (FAILED, DELETED):
            left = [path for path in self._to_undo if path not in self._perhaps_committed]
            self._require(not left, UNDONE, f"is {state} without undoing the steps {listed(left)}")
        if state == DELETED and self._after_cancel is not None:
            problem = f"ends before its children {listed(running_children)}"
            self._require(not running_children, UNDONE, problem)
        if state == SUCCEEDED:
            self._require(self._after_cancel is None, CANCELLED, "succeeds after a cancel")
            self._require(not self._has_undone, UNDONE, "succeeds after an undo")
        if state == SUCCEEDED and self.is_first:
            self._check_unread()

    def _check_unread(self) -> None:
        """Check that no wait for a signal has skipped a signal that had already arrived."""
        received = {self.outcomes[path] for path in self._receives}
        for unread in (each for each in self._signals if each.value not in received):
            for path in (path for path, name in self._receives.items() if name == unread.name):
                taken = next((each for each in self._signals if each.value == self.outcomes[path]), None)
                if self.outcomes[path] == TIMED_OUT:
                    is_passed = unread.answered < self._reached[path].log_index
                else:
                    is_passed = taken is not None and unread.answered < taken.asked
                problem = f"gets {self.outcomes[path]} at step {path}, and skips the signal {unread.value}"
                self._require(not is_passed, RECEIVED, problem)
