"""Runs the attempts of jobs in a fault test, so that faults can be injected into them."""

from __future__ import annotations

import math
from contextlib import AbstractContextManager
from typing import Protocol

import trio

from quorker.context import enter_job, timeout_seconds
from quorker.durable.runner import durable_function
from quorker.tasks import RegisteredTask
from quorker.testing.faults.caller import Caller, LostProcess, SimulatedProcess, Strikes
from quorker.testing.faults.plan import call_text
from quorker.values.failure import Failure, timed_out
from quorker.values.folders import load
from quorker.values.payload import decode_call
from quorker.values.typed_values import packed_result, typed_arguments
from quorker.worker.backlog import GrantedJob, PrefetchRun
from quorker.worker.children import Done


class AttemptObserver(Strikes, Protocol):
    """Describes what an executor needs from the simulation: injecting faults, and recording when an
    attempt starts and ends."""

    def running(self, caller: Caller, again: str = "") -> AbstractContextManager[None]: ...


class GreenletExecutor:
    """Runs the attempts of a simulated worker in greenlets, so that a fault can interrupt sync code
    too."""

    run_on_asyncio = None

    def __init__(self, run: AttemptObserver, process: SimulatedProcess, result_bytes_max: int) -> None:
        self._run = run
        self._process = process
        self._result_bytes_max = result_bytes_max

    async def run(self, task: RegisteredTask, job: GrantedJob, _run: PrefetchRun | None) -> Done | Failure:
        """Run one attempt. Raises what the function raises."""
        grant = job.grant
        enter_job(job.context)
        args, kwargs = typed_arguments(task.function, *decode_call(load(grant.args)))
        label = call_text(task.name, args, kwargs)
        caller = Caller(self._run, self._process, label, task.name, grant.job_id)
        timeout = timeout_seconds(grant) if task.runs_in == "process" else None
        again = " again" if grant.deliveries > 1 or grant.attempt > 1 else ""
        function = durable_function(task, grant) if task.options.version else task.job_function()
        try:
            with (
                trio.move_on_after(math.inf if timeout is None else timeout),
                self._run.running(caller, again),
            ):
                result = await caller.call(function, task.runs_in, args, kwargs)
                return Done(packed_result(task.function, result, self._result_bytes_max))
        except LostProcess:
            return Failure(("WorkerProcessDied",), f"the worker process of task {task.name} died", "")
        return timed_out(task.name, timeout)
