"""Performs the calls of a workload in the process of a client, and says how each one ended."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

import trio

from quorker_core.errors import InvalidInput, NotApplied, Rejected, Unknown
from quorker_sim.framework.handles import Done
from quorker_sim.framework.programs.errors import is_bug, leaves_of
from quorker_sim.framework.programs.hosts import (
    ProgramDeployment,
)
from quorker_sim.real.devices import Process
from quorker_sim.stories.trace import What


class Caller:
    """Performs the calls of a workload in the process of a client."""

    def __init__(self, deployment: ProgramDeployment, process: Process) -> None:
        self._deployment, self._process = deployment, process
        self._open: list[Done] = []
        process.at_end.append(self._on_died)

    @property
    def is_running(self) -> bool:
        return self._process.is_running

    def call(self, function: Callable[[], object], seconds: float, done: Done) -> None:
        self._open.append(done)
        self._process.spawn(partial(self._call, function, seconds, done))

    async def _call(self, function: Callable[[], object], seconds: float, done: Done) -> None:
        process, site = self._process, self._process.site
        ended: tuple[object, Exception | None] = None, Unknown("the time ran out")
        try:
            with trio.move_on_after(seconds):
                ended = await self._deployment.run(process, function), None
        except (NotApplied, Rejected) as error:
            ended = None, error
        except Exception as error:
            if is_bug(error) or isinstance(error, InvalidInput):
                raise
            process.tell(f"raises {leaves_of(error)[0]!r}")
            ended = None, Unknown(f"the function raised {error!r}")
            ended[1].__cause__ = error
        if done in self._open:
            site.trace.record(site.now_ns(), What.CLIENT, 0, ended[1] is None)
            self._open.remove(done)
            done(*ended)

    def _on_died(self) -> None:
        while self._open:
            self._open.pop(0)(None, Unknown("the process died"))
