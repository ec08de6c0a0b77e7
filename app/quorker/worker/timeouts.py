"""Cancels attempts at their timeout or when their job is stopped, at little cost for the others.

Every attempt runs in a cancel scope of trio, and only that scope ever interrupts it. But entering a
scope, or setting and removing its deadline, costs as much as all else that the worker does for a
short job, and few jobs are ever cancelled. So the jobs of one runner reuse a scope, and a deadline
waits in a timer that all runners share until it may be needed.
"""

import math
from types import TracebackType
from typing import Self

import trio

from quorker.worker.stacks import stack_of_cancelled
from quorker_transport.loggers import get_logger

logger = get_logger("quorker.worker")


class ReusedScope:
    """A cancel scope for the jobs that one trio task runs in turn, with one block for each job.

    The scope stays open after a block, unless it was cancelled, or the block raised or has left a
    scope of its own open, which would cancel later jobs. The task must call `close` before it ends.
    `stack` says where the latest cancelled block was, and `task_name` is for the log.
    """

    def __init__(self, timer: SharedTimer) -> None:
        self.stack = self.task_name = ""
        self._runner = trio.lowlevel.current_task()
        self._innermost: object = None
        self._timer = timer
        self._scope = trio.CancelScope()
        self._is_open = False
        self._is_changed = False

    def cancel(self) -> None:
        self._is_changed = True
        self._scope.cancel()

    def cancel_at(self, deadline: float) -> None:
        self._is_changed = True
        self._scope.deadline = deadline

    def cancel_after(self, seconds: float, *, runs_user_code: bool) -> None:
        """Cancel the block after this time. If the user's code runs in the block, trio gets the
        deadline at once, because that code may read `trio.current_effective_deadline()`."""
        deadline = trio.current_time() + seconds
        if runs_user_code:
            self.cancel_at(deadline)
        else:
            self._timer.add(self, deadline)

    def __enter__(self) -> Self:
        if not self._is_open:
            self._is_open = True
            self._scope.__enter__()
            # If trio drops this attribute, each job gets a new scope, which is only slower.
            self._innermost = getattr(self._runner, "_cancel_status", object())
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> bool:
        if self in self._timer.deadlines:
            self._timer.remove(self)
        is_clean = error is None and getattr(self._runner, "_cancel_status", None) is self._innermost
        if is_clean and not self._is_changed:
            return False
        self._is_changed = False
        self.stack = stack_of_cancelled(error) if error and self._scope.cancel_called else ""
        self._scope.deadline = math.inf
        if is_clean and not self._scope.cancel_called:
            return False
        scope, self._scope = self._scope, trio.CancelScope()
        self._is_open = False
        try:
            return bool(scope.__exit__(kind, error, trace))
        except RuntimeError:  # Trio has abandoned the scopes that were left open.
            if error is not None:
                raise
            logger.warning(
                "%s has left a cancel scope of trio open: do not yield inside a scope or a nursery, or close "
                "the generator with contextlib.aclosing",
                self.task_name,
            )
            return False  # The job has done its work, so it must not fail.

    def close(self) -> None:
        if self._is_open:
            self._scope.__exit__(None, None, None)


class SharedTimer:
    """Keeps the deadlines of scopes, and passes all of them to trio when the earliest is due. By
    then, most of the blocks have usually ended. Its task starts in `nursery` on first use."""

    def __init__(self, nursery: trio.Nursery) -> None:
        self.deadlines: dict[ReusedScope, float] = {}
        self._nursery = nursery
        self._has_started = False
        self._alarm = trio.CancelScope()
        self._due = math.inf

    def add(self, scope: ReusedScope, deadline: float) -> None:
        self.deadlines[scope] = deadline
        if deadline < self._due:
            self._alarm.deadline = self._due = deadline
        if not self._has_started:
            self._has_started = True
            self._nursery.start_soon(self._run)

    def remove(self, scope: ReusedScope) -> None:
        del self.deadlines[scope]
        if not self.deadlines:  # The clock of a test would jump to an alarm that is left over.
            self._alarm.deadline = self._due = math.inf

    async def _run(self) -> None:
        while True:
            with self._alarm:
                await trio.sleep_forever()
            self._alarm = trio.CancelScope()
            self._due = math.inf
            for scope, deadline in self.deadlines.items():
                scope.cancel_at(deadline)
            self.deadlines.clear()
