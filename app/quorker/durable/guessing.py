"""Lets `quorker job check` look at the calls that a job has not made yet.

If new code no longer reaches a record, the call was removed, or it now comes after the wait at
which the job stands. The second case becomes a mismatch only when the job wakes. To tell the two
apart, this run continues past the wait. It runs no step, and guesses the outcome of each new call.
"""

from __future__ import annotations

from itertools import cycle
from typing import Any, Final

from quorker.durable.run import BodyCode, BodyRun
from quorker_core.jobs.commands.catalogue import Command, EnqueueUnique, JobGrant
from quorker_core.jobs.records.lifecycle import SUCCEEDED
from quorker_core.jobs.steps.commands import JobEnd, StepRecord
from quorker_core.wire.records import pack

GUESSES_MAX: Final = 200
_SIGNAL_VALUES: Final[tuple[Any, ...]] = (1, "1", True, [], {}, None)
"""A `receive` skips the values that do not fit its type, so it gets these in turn."""


class GuessingRun(BodyRun):
    """Replays `records` as if all their waits had ended, and continues with guessed outcomes."""

    def __init__(self, code: BodyCode, grant: JobGrant, records: list[StepRecord]) -> None:
        super().__init__(code._replace(large_values="", runs_steps=False), grant, None)
        self.only_replays = False
        self._values = cycle(_SIGNAL_VALUES)
        self._guesses_left = GUESSES_MAX
        self.start_from(each if each.ended_wt else self._guessed(each) for each in records)

    def now_wt(self) -> int:
        return self.grant.created_wt

    async def write(self, record: StepRecord, command: Command | None = None) -> StepRecord:
        self._guesses_left -= 1
        if not self._guesses_left:
            self.end("park")
        if command is not None:
            count = len(command.jobs) if isinstance(command, EnqueueUnique) else 0
            record = record._replace(value=pack([False, [["0"] * count, [False] * count] if count else True]))
        self.records[record.place] = guessed = self._guessed(record)
        return guessed

    def _guessed(self, record: StepRecord) -> StepRecord:
        if record.kind == "receive":
            record = record._replace(value=pack(next(self._values)))
        elif record.kind in ("job", "any"):
            record = record._replace(value=pack(JobEnd(SUCCEEDED) if record.kind == "job" else 0))
        elif record.kind == "step" and record.state != "done":
            record = record._replace(value=b"")
        return record._replace(state="done")
