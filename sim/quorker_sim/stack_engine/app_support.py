"""Provides what any App and its worker need to run in a simulated process."""

from contextlib import AbstractAsyncContextManager
from functools import partial
from types import FrameType
from typing import Any, Final

from quorker.client.gateway import LoopGateway, LoopRequest
from quorker_sim.stack_engine.threads import call_in_loop, run_in_thread
from quorker_sim.stack_engine.world import SECRET
from quorker_transport.client.client import open_client
from quorker_transport.connection import Connection

# The interval between two moves of finished jobs to the history. The real value, 256, is too high
# for the few jobs of a run.
MOVE_EVERY: Final = 16
GRACE_SECONDS: Final = 0.1  # how long running jobs may continue at a shutdown


def replacements() -> dict[str, object]:
    """Return the attributes that a run must patch because a simulated `Machine` does not cover
    them, each with its replacement. Tracebacks and source lines are replaced because their file
    paths would make a run differ between machines."""
    return {
        "quorker_core.jobs.store.MOVE_EVERY": MOVE_EVERY,
        "quorker.values.folders._urls": [],
        "quorker.values.failure._trace_of": repr,
        "quorker.durable.branch.line_of": _function_of,
        "quorker.steps.line_of": _function_of,
        "quorker.worker.executor.Executor._run_in_thread": staticmethod(run_in_thread),
        "quorker.client.gateway.LoopGateway._from_thread": _request_from_thread,
    }


def _function_of(frame: FrameType) -> str:
    return frame.f_code.co_name


def _request_from_thread(gateway: LoopGateway, request: LoopRequest) -> Any:
    return call_in_loop(partial(gateway.request, request))


class Members:
    """Opens clients of simulated members, for a gateway."""

    def connect(self, *addresses: str, writes: bool = False) -> AbstractAsyncContextManager[Connection]:
        return open_client(addresses, secret=SECRET, observer=not writes)
