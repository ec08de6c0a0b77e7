"""Holds what all members must agree on about the history. The records themselves are on disk."""

from typing import Final, NamedTuple

from quorker_core.jobs.records.table import FrozenRows, Row, RowReaders, Table

HISTORY_ROW: Final = 120
MEMORY_JOBS: Final = 10_000
MAX_BYTES: Final = 10 << 30


class RetentionRule(NamedTuple):
    """Limits the finished jobs of a queue or task. 0 means that the cluster's limit applies."""

    keep_ms: int = 0
    max_bytes: int = 0


NO_RULE: Final = RetentionRule()


class HistoryState(Table):
    """Holds the limits of the history, and numbers its records."""

    def __init__(self) -> None:
        self.memory_jobs = MEMORY_JOBS
        self.max_bytes = MAX_BYTES  # 0 turns the history off
        self.last = 0  # the number of the newest record
        self.forgotten = 0  # missing records up to this number are lost if no member has them
        self.deleted = 0  # the records up to this number were deleted with the whole history
        self.is_paused = False  # finished jobs stay in memory, unless a full store evicts them
        self.cursor = 0  # the `order` of the last job that was considered for moving
        # `cursor` does not start over before this log time, so that jobs that were just loaded from
        # the disk stay in memory for a while.
        self.resting_lt = 0
        self.states: set[str] = set()  # the states of the jobs that have moved to disk
        self.rules: dict[tuple[str, str], RetentionRule] = {}  # by scope and name
        # For the jobs that most recently returned to memory, this maps the number of the job's
        # history record to the number of the tombstone that deletes the record.
        self.recalled: dict[int, int] = {}
        self._is_kept = True

    @property
    def may_have_jobs(self) -> bool:
        return self._is_kept and self.last > 0 and self.max_bytes > 0

    @property
    def unwanted(self) -> int:
        """Return the record number up to which every member must delete its records."""
        return self.deleted if self.max_bytes else self.last

    def assume_empty(self) -> None:
        """Treat the history as empty, so that no command waits for a job from the disk. This is for
        simulated clusters whose members discard the history records. Snapshots do not include this
        setting, so call it on every store that applies their log."""
        self._is_kept = False

    def keep_ms(self, task: str, queue: str) -> int:
        """Return the retention that an operator has set for the task or else the queue, or 0."""
        rules = self.rules
        return rules.get(("task", task), NO_RULE).keep_ms or rules.get(("queue", queue), NO_RULE).keep_ms

    def _row(self) -> Row:
        numbers = self.memory_jobs, self.max_bytes, self.last, self.forgotten, self.cursor, self.resting_lt
        row = HISTORY_ROW, numbers, sorted(self.states), [*self.rules.items()], [*self.recalled.items()]
        # The last two fields exist only from format level 6 on.
        return (*row, self.deleted, self.is_paused) if self.deleted or self.is_paused else row

    def freeze(self) -> FrozenRows:
        rows = [] if self._row() == HistoryState()._row() else [self._row()]
        return lambda: rows

    def readers(self) -> RowReaders:
        return {HISTORY_ROW: self._read}

    def _read(
        self, numbers: Row, states: Row, rules: Row, recalled: Row, deleted: int = 0, is_paused: bool = False
    ) -> None:
        self.deleted = deleted
        self.is_paused = is_paused
        self.memory_jobs, self.max_bytes, self.last, self.forgotten, self.cursor, self.resting_lt = numbers
        self.states = set(states)
        self.recalled = dict(recalled)
        self.rules = {key: RetentionRule(*rule) for key, rule in rules}
