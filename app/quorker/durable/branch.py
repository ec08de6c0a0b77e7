"""Finds and writes the step records of one branch of a body."""

import sys
import time
from collections.abc import Awaitable, Generator
from contextlib import contextmanager, nullcontext, suppress
from typing import Final, NoReturn
lazy import asyncio

lazy import trio

from quorker.body_scope import Suspended, line_of
from quorker.durable.frames import frames_of, own_frames, raise_until_left, stop_tracing
from quorker.durable.loops import caller, coroutine_of, running_asyncio_task
from quorker.durable.matching import Compared
from quorker.durable.run import BodyRun
from quorker.durable.threads import interrupt_body
from quorker.runtime.late_imports import in_trio_run
from quorker.values.failure import NEEDS_RESULT
from quorker_core.jobs.commands.catalogue import Command, StepRecord
from quorker_core.replay import keyed_place, stem_for
from quorker_transport.side_work import side_thread

SWALLOWED_MAX: Final = 3
REPEATED_MAX: Final = 1000
"""Code that keeps making recorded calls after it was suspended is forced out of its loop. That
happens after `SWALLOWED_MAX` calls if the code has caught `Suspended`, and after `REPEATED_MAX`
calls if they may come from `finally` blocks or from other tasks."""
STUCK_SECONDS: Final = 0.5
"""If a task or thread that a `Branch` started is suspended, the branch gets this long to notice
that before it is stopped."""


class Branch:
    """A branch is one sequence of recorded calls in a durable job: the task's body itself, or one
    argument of `gather`. It belongs to the thread or async task that creates it. The names of its
    step records (their field `place`) begin with `prefix`."""

    def __init__(self, run: BodyRun, prefix: str = "", parent: Branch | None = None) -> None:
        self.run = run
        self.prefix = prefix
        self.parent = parent
        self.coroutine: Awaitable[object] | None = None  # Set while the code of an async branch runs.
        self.is_running = False
        self.is_suspended = False
        # True while the branch replays code that an earlier run has already executed.
        self.is_repeating = False
        self._owner = caller(run.code.is_async)
        # The asyncio task that this branch has cancelled in order to stop itself, if any.
        self._cancelled_task: asyncio.Task[object] | None = None
        self._swallowed = self._repeated = 0
        self._asyncio_task = running_asyncio_task() if run.code.is_async else None
        is_on_trio = run.code.is_async and self._asyncio_task is None and in_trio_run()
        self._trio_token = trio.lowlevel.current_trio_token() if is_on_trio else None
        self._scope = trio.CancelScope() if is_on_trio else None

    @contextmanager
    def running(self) -> Generator[None]:
        """Mark the code of the branch as running, so that it can be stopped."""
        self.is_running = True
        try:
            with self._scope or nullcontext():
                yield
        finally:
            self.coroutine = None
            self.is_running = False
            stop_tracing(self)

    @property
    def is_called_by_owner(self) -> bool:
        return caller(self.run.code.is_async) == self._owner

    async def record(
        self, new: StepRecord, command: Command | None = None, compared: Compared | None = None
    ) -> StepRecord:
        """Return the step record of a call whose outcome the store decides, such as a wait or a
        command. If the call has no record yet, write `new`. The caller sets `new.place` to the name
        of the call, and this method replaces it with the full record id."""
        digest = self.recorded_digest(new.place, compared) if compared else new.digest
        record = self.find(place := self.reach(new.place, digest), digest)
        with self.uninterrupted(place):
            if record is None:
                self.require_live()
                await self.run.note(compared.new_notes() if compared else ())
                self.run.require_room(place)
                record = await self.run.write(new._replace(place=place), command)
            elif record.delay_ms != new.delay_ms or (new.delay_ms is None and record.due_wt != new.due_wt):
                self.run.changed.append(place)
            await self.run.let_others_run()
        return record

    def ended(self, record: StepRecord) -> StepRecord:
        """Return the step record if its wait has ended. Otherwise suspend the branch."""
        if record.state == "waiting":
            self.run.waits.append(record.place)
            self.suspend()
        return record

    @property
    def is_live(self) -> bool:
        """Return whether the branch has finished replaying and may make new calls."""
        return not (self.run.only_replays or self.is_suspended or self.behind())

    def reach(self, name: str, digest: bytes = b"") -> str:
        """Count a recorded call, and return its place: the name of its step record, such as
        `charge#2`."""
        is_foreign = not self.is_called_by_owner
        if not is_foreign or self.run.closing or (self.run.report and not self.run.is_over):
            self.require_running()
        if is_foreign:
            self.misuse(
                f"{name} is called from another thread or async task, so a replay could see the calls in "
                f"another order: use current_job.gather or agather, give a step a key with "
                f"step.using(key=...), and limit its time with its own timeout="
            )
        self.is_repeating = False
        place = self.run.matcher.reach(self.prefix, name, digest)
        if self.run.matcher.doubt:
            self.run.mismatch(self.run.matcher.doubt)
        return place

    def recorded_digest(self, name: str, compared: Compared) -> bytes:
        """Return the digest with which `reach` finds the record of a call, if it has one."""
        if self.behind() and self.is_called_by_owner:
            return self.run.digests.choose(stem_for(self.prefix, name), compared)
        return compared.digest

    def reach_key(self, name: str, key: str) -> str:
        """Return the place (record id) of a step that is called with `step.using(key=...)`."""
        place = keyed_place(name, key)
        if place in self.run.matcher.reached:
            self.require_running()
            self.misuse(f"step {name} is called twice with the key {key!r}: give each call its own key")
        self.run.matcher.reached.add(place)
        return place

    def find(self, place: str, digest: bytes) -> StepRecord | None:
        """Return the record of a call, or None if the call is new. A mismatch ends the run."""
        record = self.run.records.get(place)
        self.is_repeating = bool(record and self.parent and self.run.has_continued_after(record))
        if record is None and self.behind():
            other = self.run.matcher.unreached_like(place)
            self.require_caught_up(
                f"calls {other} with other arguments than it has recorded" if other else f"calls {place}"
            )
        elif record is not None and record.digest != digest:
            self.run.mismatch(f"the code calls {place} with other arguments than it has recorded")
        return record

    def behind(self) -> Branch | None:
        """Return this branch or the nearest enclosing branch that has not yet replayed its newest
        step record, or None if there is none."""
        return self if self.run.matcher.is_behind(self.prefix) else self.parent and self.parent.behind()

    def require_caught_up(self, action: str) -> None:
        """End the run with a mismatch if this branch or an enclosing one still has step records to
        replay. `action` describes the new call for the error message."""
        if (behind := self.behind()) is not None:
            self.run.mismatch(
                f"the code {action}, but its next record is {self.run.matcher.expected(behind.prefix)}"
            )

    def require_complete(self, action: str) -> None:
        """End the run with a mismatch if this branch has returned or raised before it replayed its
        newest step record."""
        if not self.is_suspended and self.run.matcher.is_behind(self.prefix):
            self.require_caught_up(action)

    def require_live(self) -> None:
        """Suspend the branch if this run may only replay. Call this before any new work."""
        self.require_running()
        if self.run.only_replays:
            self.suspend()

    @contextmanager
    def uninterrupted(self, place: str) -> Generator[None]:
        """Suspend the branch if the recorded call in this block is cancelled. The body must not
        continue then, because a replay would not be cancelled at the same point. Every `await` of a
        recorded call belongs in this block."""
        try:
            yield
        except Exception, Suspended:
            raise
        except BaseException:
            self.is_suspended = True
            self.run.interrupted = f"{self.line()}: the body has cancelled {place}"
            raise

    # ---------------------------------------- stopping the code of the branch

    def line(self) -> str:
        """Return the file and line of the user's code that makes the current call. If the calling
        task or thread has no user code on its stack, return the line at which the branch waits."""
        task = caller(self.run.code.is_async)
        if hasattr(task, "get_coro") and (created := self.run.step_coroutines.get(coroutine_of(task))):
            return created
        if frames := own_frames(task) or frames_of(self._owner, self.coroutine):
            return line_of(frames[0])
        return self.parent.line() if self.parent else f"task {self.run.grant.task}"

    def misuse(self, problem: str, line: str = "") -> NoReturn:
        """Quarantine the job for a mistake in its body, even if the body catches all exceptions. If
        the job is being undone, only stop the replay, so that the undo steps can still run. The
        earlier run stopped at the same mistake."""
        self._stop_owner_soon()
        if self.run.closing:
            self.suspend()
        self.is_suspended = True
        self.run.quarantine(f"{line or self.line()}: {problem}")

    def lacks_result(self, place: str, error: Exception) -> NoReturn:
        """Quarantine the job for a result that cannot be read. No run has got past a result that
        would arrive changed, so a job that is being undone only ends its replay there."""
        if NEEDS_RESULT not in vars(error):
            self.run.wrong_result(place, error)
        self.misuse(f"{error!s:.700}. Then repeat that work, and requeue this job from this step", place)

    def suspend(self) -> NoReturn:
        self._stop_owner_soon()
        self.is_suspended = True
        raise Suspended

    def require_running(self) -> None:
        """Raise `Suspended` again if the branch is suspended or the run has ended. A suspended
        branch can still make calls, because its `finally` blocks run while the exception
        propagates."""
        if self.is_suspended:
            self._repeated += 1
            self._swallowed += not isinstance(sys.exception(), Suspended) and self.is_called_by_owner
            if self._swallowed >= SWALLOWED_MAX or self._repeated >= REPEATED_MAX:
                self._break_out()
        if self.is_suspended or self.run.report is not None:
            self.suspend()

    def _break_out(self) -> None:
        """Make `Suspended` escape from a loop in the user's code that keeps catching it."""
        frames = own_frames(caller(self.run.code.is_async))
        if frames and self._swallowed == SWALLOWED_MAX and not self.run.only_replays:
            self.run.warn(
                f"{line_of(frames[0])}: the body catches the exception that stops it at a wait, and calls "
                f"again: write `except Exception` instead of a bare `except` or `except BaseException`"
            )
        raise_until_left(frames, Suspended, self)

    def _stop_owner_soon(self) -> None:
        """Stop this branch soon if a task or thread that it started was suspended. The branch may
        never notice that by itself, for example because it waits for a queue."""
        if self.is_suspended or self.is_called_by_owner:
            return
        if not self.run.code.is_async:
            side_thread("quorker stuck body", self._stop_owner_thread).start()
        elif (task := self._asyncio_task) is not None:
            with suppress(RuntimeError):  # The event loop has closed.
                loop = task.get_loop()
                loop.call_soon_threadsafe(loop.call_later, STUCK_SECONDS, self._stop_owner_on_asyncio, task)
        elif self._trio_token is not None:
            with suppress(trio.RunFinishedError):
                self._trio_token.run_sync_soon(trio.lowlevel.spawn_system_task, self._stop_owner_on_trio)

    async def _stop_owner_on_trio(self) -> None:
        while self.is_running:
            await trio.sleep(STUCK_SECONDS)
            if not self.run.running_steps and self._scope is not None:
                self._scope.cancel()
                return

    def _stop_owner_thread(self) -> None:
        run = self.run
        while self.is_running:
            time.sleep(STUCK_SECONDS)
            if run.running_steps or not self.is_running:
                continue
            if run.can_interrupt:
                interrupt_body()
            elif run.code.abandon is not None:
                run.warn(
                    f"{self.line()}: the body waits for a thread that has stopped, so its own thread is given up"
                )
                run.code.abandon(run.park())
                return

    def _stop_owner_on_asyncio(self, task: asyncio.Task[object]) -> None:
        if self.is_running and self.run.running_steps:
            task.get_loop().call_later(STUCK_SECONDS, self._stop_owner_on_asyncio, task)
        elif self.is_running:
            self._cancelled_task = task if task.cancel() else None

    def has_stopped_itself(self) -> bool:
        """Withdraw this branch's cancellation of its asyncio task. Return True if the branch had
        cancelled the task and no other code had."""
        return self._cancelled_task is not None and not self._cancelled_task.uncancel()
