"""Finds and writes the step records of one branch of a body."""

from __future__ import annotations

import threading
from collections.abc import Generator
from contextlib import contextmanager
from typing import NoReturn

from quorker.durable.run import BodyRun, Suspended, running_asyncio_task
from quorker.runtime.late_imports import in_trio_run, trio
from quorker_core.errors import InvalidInput
from quorker_core.jobs.commands.catalogue import Command, StepRecord
from quorker_core.replay import keyed_place


def _caller(is_async: bool) -> object:
    if is_async and (task := running_asyncio_task()) is not None:
        return task
    return trio.lowlevel.current_task() if is_async and in_trio_run() else threading.get_ident()


class Branch:
    """A sequence of recorded calls: the body itself, or one argument of `gather`. It belongs to the
    thread or async task that creates it. Its places begin with `prefix`."""

    def __init__(self, run: BodyRun, prefix: str = "", parent: Branch | None = None) -> None:
        self.run = run
        self.prefix = prefix
        self.parent = parent
        self.is_suspended = False
        self._owner = _caller(run.code.is_async)

    async def record(self, new: StepRecord, command: Command | None = None) -> StepRecord:
        """Return the outcome of a call that the store decides, or suspend the branch until then.
        `new` is written if the call has no record. It has the call's name instead of a place."""
        record = self.find(place := self.reach(new.place), new.digest)
        if record is None:
            self.require_live()
            self.run.require_room(place)
            with self.uninterrupted(place):
                record = await self.run.write(new._replace(place=place), command)
        await self.run.let_others_run()
        return self.ended(record)

    def ended(self, record: StepRecord) -> StepRecord:
        """Return the record, or suspend the branch if it is still waiting."""
        if record.state == "waiting":
            self.run.waits.append(record.place)
            self.suspend()
        return record

    def will_write(self, name: str) -> bool:
        """Return whether the next call of this name is new, and may be made."""
        is_new = self.run.matcher.next_place(self.prefix, name) not in self.run.records
        return is_new and not (self.run.only_replays or self.is_suspended or self.behind())

    def reach(self, name: str) -> str:
        """Count a recorded call, and return its place."""
        self.require_running()
        if _caller(self.run.code.is_async) != self._owner:
            raise InvalidInput(
                f"{name} is called from another thread or async task, so a replay could see the calls in another "
                f"order: use current_job.gather or agather, or give a step a key with step.using(key=...)"
            )
        return self.run.matcher.reach(self.prefix, name)

    def reach_key(self, name: str, key: str) -> str:
        """Return the place of a step that has a key."""
        place = keyed_place(name, key)
        if place in self.run.matcher.reached:
            raise InvalidInput(
                f"step {name} is called twice with the key {key!r}: give each call its own key"
            )
        self.run.matcher.reached.add(place)
        return place

    def require_running(self) -> None:
        """Suspend the branch again, because `finally` blocks run while it is unwound."""
        if self.is_suspended or self.run.report is not None:
            self.suspend()

    def suspend(self) -> NoReturn:
        self.is_suspended = True
        raise Suspended

    def find(self, place: str, digest: bytes) -> StepRecord | None:
        """Return the record of a call, or None if the call is new. A mismatch ends the run."""
        record = self.run.records.get(place)
        if record is None:
            self.require_caught_up(f"calls {place}")
        elif record.digest != digest:
            self.run.mismatch(f"the code calls {place} with other arguments than it has recorded")
        return record

    def behind(self) -> Branch | None:
        """Return this or an enclosing branch, if that has yet to reach its newest record."""
        return self if self.run.matcher.is_behind(self.prefix) else self.parent and self.parent.behind()

    def require_caught_up(self, action: str) -> None:
        """End the run with a mismatch, unless the branch may do something new."""
        if (behind := self.behind()) is not None:
            self.run.mismatch(
                f"the code {action}, but its next record is {self.run.matcher.expected(behind.prefix)}"
            )

    def require_complete(self, action: str) -> None:
        """Check a branch that has returned or raised: it must have reached its newest record."""
        if not self.is_suspended and self.run.matcher.is_behind(self.prefix):
            self.require_caught_up(action)

    def require_live(self) -> None:
        """Suspend the branch before new work, if this run may only replay."""
        self.require_running()
        if self.run.only_replays:
            self.suspend()

    @contextmanager
    def uninterrupted(self, place: str) -> Generator[None]:
        """Note if a new call is cancelled. The body must not continue then, because a replay would
        not be cancelled at this point."""
        try:
            yield
        except (Exception, Suspended):
            raise
        except BaseException:
            self.is_suspended, self.run.interrupted = True, place
            raise
