"""Waits until the programs have finished their work, so that none leaks into the next trial."""

from collections import Counter
from collections.abc import Generator, Iterable
from typing import Any, Final

import simpy

from quorker_core.errors import InvalidInput
from quorker_core.jobs.records.lifecycle import ENQUEUED, PROCESSING, SCHEDULED
from quorker_sim.cases.units import duration_text
from quorker_sim.programs.programs import ProgramRun
from quorker_sim.races.state import bridges_of
from quorker_sim.world.process_ids import ProcessId
from quorker_sim.world.units import MS, SECOND

type Script[T] = Generator[simpy.Event, Any, T]
"""A part of a simpy process, with its result."""
POLL_NS: Final = 50 * MS
PATIENCE_NS: Final = 120 * SECOND
DUE_SOON_NS: Final = 60 * SECOND  # This covers the first retries of a job.


class Background:
    def __init__(self, run: ProgramRun, settle_ns: int) -> None:
        self.committed_ns = 0  # the time of the last commit that a call has caused
        self.late_tasks: set[str] = set()  # with a job that is due after its trial
        self._run = run
        self._stack = run.stack
        self._env = run.kernel
        self._settle_ns = settle_ns
        self._programs: list[ProcessId] = []

    def supervise(self) -> None:
        """From now on, start each program again that runs now and ends later."""
        hosts = (name for name in self._stack.hosts if name not in self._stack.engines)
        self._programs = [name for name in hosts if not self._stack.processes[name].is_dead]

    def starts(self) -> Counter[str]:
        return Counter({name: self._stack.computers[name].starts for name in self._programs})

    def restart(self, hosts: Iterable[str]) -> Script[None]:
        for name in hosts:
            self._stack.processes[ProcessId(name)].kill("is restarted")
        yield from self.wait(self._settle_ns, "a restart")

    def wait(self, quiet_ns: int, after: str) -> Script[None]:
        """Wait until nothing is open, and nothing was committed for `quiet_ns`. Raises
        `InvalidInput`."""
        env = self._env
        began_ns = self._env.now
        limit_ns = PATIENCE_NS + 2 * self._settle_ns
        while env.now - began_ns < limit_ns:
            self._stack.start(*self._programs)
            if (left_ns := max(began_ns, self.committed_ns) + quiet_ns - env.now) > 0:
                yield env.timeout(left_ns)
            elif self._open_work():
                yield env.timeout(POLL_NS)
            else:
                return
        problem = self._open_work() or "the programs still commit changes"
        raise InvalidInput(
            f"{duration_text(limit_ns)} after {after}, {problem}: let that work end, or raise `settle`"
        )

    def _open_work(self) -> str:
        for bridge in bridges_of(self._stack):
            if session := bridge.busy_session():
                return (
                    f"{session} has an open transaction ({session.connection.other.line or 'of the setup'})"
                )
        if self._stack.is_starting(0):
            return "a server does not listen again"
        return self._run.owed() or self._open_job() or self._run.coming_jobs()

    def _open_job(self) -> str:
        if not self._stack.installation.has_cluster:
            return ""
        store = self._stack.log.store
        soon_ms = max(DUE_SOON_NS, self._settle_ns) // MS
        for job in store.jobs.values():
            task = job.spec.task
            if job.state == SCHEDULED and job.due_wt - store.wt > soon_ms:
                self.late_tasks.add(task)
            elif job.state in (ENQUEUED, SCHEDULED, PROCESSING):
                return f"a job of {task} is still {job.state.lower()}"
        return ""
