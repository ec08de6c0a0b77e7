"""Starts the programs of a run on named hosts."""

import inspect
import os
import tempfile
from collections import defaultdict
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, TypeAlias

from quorker.isolation.effects import NOTHING_REAL, AllowedReal
from quorker.isolation.error_rule import ExpectedError, leaves_of
from quorker_sim.cluster.cases.knobs import JobsKnobs
from quorker_sim.harness.step_faults import StepFaults
from quorker_sim.programs.databases.service import Engine, Service
from quorker_sim.programs.disk.turns import TURNS
from quorker_sim.programs.network.asyncio_loop import ProgramLoop
from quorker_sim.programs.processes.backoff import Backoff
from quorker_sim.programs.processes.children import ChildProcess, run_children
from quorker_sim.programs.processes.helper_commands import Answer
from quorker_sim.programs.processes.in_member import Guest
from quorker_sim.programs.processes.later_imports import note_starts, remark_on
from quorker_sim.programs.processes.memory import MemorySwitch
from quorker_sim.programs.processes.named_programs import Main, SeveralPrograms
from quorker_sim.programs.processes.own_packages import hints_of_sharing
from quorker_sim.programs.processes.process import ProgramProcess
from quorker_sim.programs.processes.sent_signals import as_outermost
from quorker_sim.programs.threading.locks import release_all
from quorker_sim.programs.threading.threads import as_main_thread, in_thread
from quorker_sim.programs.verdict.errors import ErrorJudge
from quorker_sim.programs.verdict.outages import is_of_outage
from quorker_sim.stack_engine.computers import Computer
from quorker_sim.stack_engine.process import Process
from quorker_sim.stack_engine.slow_syncs import MemberProcess
from quorker_sim.stack_engine.stack import Stack
from quorker_sim.stack_engine.world import StackWorld
from quorker_sim.stories.events import ENDS
from quorker_sim.world.process_ids import ProcessId
from quorker_transport.client.client import Client
from quorker_transport.member.node import Node

Serve: TypeAlias = Callable[[int, Process], Awaitable[None]]
"""Runs a host or a client that has no cluster to connect to."""


@dataclass(frozen=True, slots=True)
class Installation:
    """Says what the hosts run. With `has_cluster`, the run has quorker's members too."""

    mains: Mapping[str, Main]
    runs_in: str
    data_dir: str
    has_cluster: bool
    expected_errors: tuple[ExpectedError, ...]
    workers_on: tuple[str, ...]  # the hosts that have a worker; none means the clients
    own_packages: tuple[str, ...] = ()
    is_free_threaded: bool = False
    copy_on_write: tuple[str, ...] = ()
    commands: tuple[Answer, ...] = ()
    decode: Callable[[bytes], object] | None = None
    allow_real: AllowedReal = NOTHING_REAL
    keeping_variables: frozenset[str] = frozenset()  # the hosts whose variables may survive a crash

    @property
    def stateful_libraries(self) -> set[str]:
        """Return the libraries that each process imports anew. Beside an App there are none,
        because quorker's adapters for Celery and Dramatiq build on the shared copies."""
        return (
            set()
            if self.has_cluster
            else {name for each in self.services.values() for name in each.stateful_clients}
        )

    @property
    def services(self) -> dict[str, Service]:
        return {name: main for name, main in self.mains.items() if isinstance(main, Service)}


class ProgramStack(Stack):
    """Adds the hosts to the computers of a run. Hosts and clients run `ProgramProcess`es."""

    steps: StepFaults

    def __init__(self, installation: Installation, serve: Serve, world: StackWorld, knobs: JobsKnobs) -> None:
        super().__init__(world, replace(knobs, colocated=0) if installation.mains else knobs)
        self.installation = installation
        self.hosts = [*map(ProcessId, installation.mains)]
        self.errors = ErrorJudge(installation.expected_errors, self.hosts)
        self.errors.remark_on = self._remark_on
        self.memories = MemorySwitch(installation.stateful_libraries)
        self.engines: dict[ProcessId, Engine[Any]] = {}  # of the hosts that are services
        self._backoffs = defaultdict[str, Backoff](Backoff)
        self._serve_alone = serve
        self._peers: dict[str, ProgramProcess] = {}
        self._temporary = os.path.realpath(tempfile.gettempdir())
        self._started: list[ProgramProcess] = []
        self._guest_computers: dict[str, Computer] = {}
        self._loops: dict[Process, ProgramLoop] = {}
        hosts = {name: Computer(name) for name in self.hosts}
        if not installation.has_cluster:  # The hosts take the places of the members.
            for name, member in zip(self.hosts, self.members, strict=True):
                hosts[name].clock = self.computers.pop(member).clock
            self.members.clear()
        self.computers = {**hosts, **self.computers}

    def start(self, *names: ProcessId) -> None:
        for name in names:
            if name not in self.hosts and name.is_member:
                super().start(name)
            elif not self.world.is_over and (name not in self.processes or self.processes[name].is_dead):
                process = self._new_process(ProgramProcess, self.computers[name])
                self.processes[name] = process
                process.start(partial(self._main, 0 if name in self.hosts else name.number))
                process.at_end.append(partial(self._on_ended, process))

    def _new_process[P: ProgramProcess](self, kind: type[P], computer: Computer) -> P:
        process = kind(
            self.world,
            computer,
            self._peers,
            self.installation.data_dir,
            self.errors,
            self.memories,
            self.steps,
            is_client=computer.name not in self.hosts,
        )
        process.copy_on_write = self.installation.copy_on_write
        process.allow_real = self.installation.allow_real
        process.temporary = self._temporary
        process.main = self.program_of(process)
        process.decode = self.installation.decode
        process.is_without_hosts = not self.hosts
        process.at_end.append(partial(release_all, process))
        self._started.append(process)
        self._peers[computer.name] = process
        return process

    async def _serve(self, number: int, process: Process, cluster: Client | Node) -> None:
        if isinstance(process, MemberProcess) and isinstance(cluster, Node):
            shared = process.computer
            own = Computer(shared.name, shared.clock, cancels_at=shared.cancels_at)
            guest = self._new_process(Guest, self._guest_computers.setdefault(shared.name, own))
            guest.move_into(process, cluster)
            process = guest
        await super()._serve(number, process, cluster)

    async def _supervise(self, process: Process) -> None:
        if process.name in self.errors.ended_by_outage:
            self.errors.ended_by_outage.remove(process.name)
            await self._backoffs[process.name].wait()
            if self.processes[process.name] is not process:  # The end of a fault has started the host.
                return
        await super()._supervise(process)

    def hurry_restarts(self) -> None:
        for each in self._backoffs.values():
            each.reset()

    async def _main(self, number: int, process: Process) -> None:
        """Run the client with this number, or a host if it is 0."""
        assert isinstance(process, ProgramProcess)
        if process.name in self.engines:
            await self.engines[process.name].serve()
        elif isinstance(program := self.program_of(process), SeveralPrograms):
            await run_children(process, program.programs, partial(self._main, 0))
        else:
            await (self._client if self.installation.has_cluster else self._serve_alone)(number, process)
            process.kill(ENDS)

    def program_of(self, process: ProgramProcess) -> Main | None:
        """Return what a process runs, or None for a client."""
        if isinstance(process, ChildProcess):
            return process.program
        return self.installation.mains.get(process.name)

    def loop_of(self, process: Process) -> ProgramLoop:
        if process not in self._loops:
            assert isinstance(process, ProgramProcess)
            self._loops[process] = ProgramLoop(process)
            self._loops[process].drive()
        return self._loops[process]

    async def run_main(self, process: ProgramProcess) -> None:
        """Run the program of a host."""

        def around(start: Any) -> Any:
            process.up.set()
            return start

        main = self.program_of(process)
        assert callable(main)
        await self.run(
            process, main if inspect.iscoroutinefunction(main) else partial(as_main_thread, main), around
        )

    async def run(
        self, process: Process, function: Callable[[], Any], around: Callable[[Any], Any] | None = None
    ) -> object:
        """Run an async function in the process's event loop, or a sync function in a thread.
        `around` wraps the async function."""
        result = None
        if not inspect.iscoroutinefunction(function):
            result = await in_thread(partial(as_outermost, function))()
            if not inspect.isawaitable(result):
                return result
        start = function if result is None else lambda: result
        start = start if around is None else around(start)
        return await (start() if self.installation.runs_in == "trio" else self.loop_of(process).run(start))

    def restarting(self) -> str:
        """Return a message about the first host that is about to restart, or ""."""
        ending = (name for name in self.hosts if not self.processes[name].is_running)
        names = (name for name in ending if self.processes[name].restart_seconds is not None)
        return next((f"{name} does not restart" for name in names), "")

    def is_starting(self, quiet_ns: int) -> bool:
        """Return whether a host may still need a database or Redis before it can listen. It has
        listened before its restart, or its first start has used a service within `quiet_ns`."""
        hosts = (self._peers[name] for name in self.hosts if self.engines)
        return any(
            each.is_server or (not self.world.is_calm and self.world.now_ns() - each.served_ns < quiet_ns)
            for each in hosts
            if not each.has_listened and (not each.is_dead or each.restart_seconds is not None)
        )

    def is_outage(self, process: Process, error: BaseException, faults_end_ns: int | None) -> bool:
        """Return whether a program ends because a fault has taken its database or Redis away."""
        if faults_end_ns is None or not self.engines:
            return False
        if isinstance(error, SystemExit) and error.__context__ is None:  # as uvicorn after a failed start
            host = self._peers[process.name]
            is_disturbed_start = host.is_server and not host.has_listened and host.started_ns <= faults_end_ns
            return is_disturbed_start or any(self.processes[name].is_dead for name in self.engines)
        return all(map(is_of_outage, leaves_of(error)))

    def _remark_on(self, process: Process, error: BaseException) -> str:
        note_starts(self._started)
        return remark_on(process, error) if isinstance(process, ProgramProcess) else ""

    def shared_packages(self) -> tuple[str, ...]:
        """Return hints about the programs that have run from a shared package."""
        processes = (each for host in self._started for each in (host, *host.children))
        return tuple(dict.fromkeys(hint for each in processes for hint in hints_of_sharing(each)))

    def unwind(self) -> None:
        """After the run, let the tasks of all dead processes end."""
        for loop in self._loops.values():
            self.memories.use(loop.process.memory)
            with TURNS.given_to(loop.process):
                loop.unwind()
        for process in [*self.world.frozen]:
            process.resume()

    def drop_objects(self) -> None:
        """After `unwind`, let go of the objects of all programs."""
        note_starts(self._started)
        self._loops.clear()
        self.errors.drop_futures()
        for process in self._started:
            process.drop_objects()
