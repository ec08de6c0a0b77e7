"""Functions of an app that run when a worker, or one of its processes, starts or stops."""

from __future__ import annotations

import inspect
import logging
from collections.abc import AsyncGenerator, Callable, Sequence
from contextlib import asynccontextmanager
from typing import Any, Final, TypeVar

from quorker.late_imports import trio

logger = logging.getLogger("quorker.worker")
Hook = TypeVar("Hook", bound=Callable[[], Any])

_at_process_start: Final[list[Callable[[], Any]]] = []
_at_process_stop: Final[list[Callable[[], Any]]] = []


class WorkerHooks:
    """Decorators for functions without arguments. Those of workers may be `async def`, for trio."""

    def __init__(self) -> None:
        self._at_worker_start: list[Callable[[], Any]] = []
        self._at_worker_stop: list[Callable[[], Any]] = []

    def on_worker_start(self, function: Hook) -> Hook:
        """Run the function when a worker starts, before its first job. If it raises, the worker
        does not start."""
        self._at_worker_start.append(function)
        return function

    def on_worker_stop(self, function: Hook) -> Hook:
        """Run the function when a worker has stopped its jobs."""
        self._at_worker_stop.append(function)
        return function

    def on_process_start(self, function: Hook) -> Hook:
        """Run the function in each worker process, before its first job: open connection pools
        here. If it raises, the job waits for another process and spends no attempt."""
        _at_process_start.append(function)
        return function

    def on_process_stop(self, function: Hook) -> Hook:
        """Run the function in each worker process that exits. It has 10 seconds."""
        _at_process_stop.append(function)
        return function

    @asynccontextmanager
    async def during_worker(self) -> AsyncGenerator[None]:
        """Calls the functions before and after the block."""
        for function in self._at_worker_start:
            await _call(function)
        try:
            yield
        finally:
            with trio.CancelScope(shield=True):
                for function in self._at_worker_stop:
                    await _call_quietly(function)


async def _call(function: Callable[[], Any]) -> None:
    if inspect.iscoroutinefunction(function):
        await function()
    else:
        await trio.to_thread.run_sync(function)


async def _call_quietly(function: Callable[[], Any]) -> None:
    try:
        await _call(function)
    except Exception:
        logger.exception("a function for the end of the worker failed")


def start_process() -> None:
    """In a worker process: calls each function once. Raises what it raises."""
    while _at_process_start:
        _at_process_start[0]()
        del _at_process_start[0]


def stop_process() -> None:
    """In a worker process that exits."""
    functions: Sequence[Callable[[], Any]] = _at_process_stop
    for function in functions:
        try:
            function()
        except Exception:
            logger.exception("a function for the end of a worker process failed")
