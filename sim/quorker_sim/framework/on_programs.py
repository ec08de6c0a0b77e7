"""Runs a user's workloads, oracles and faults against ordinary trio or asyncio programs, perhaps
beside the real members and workers of an App."""

from __future__ import annotations

import re
from collections.abc import AsyncGenerator, Callable, Generator, Mapping, Sequence
from contextlib import asynccontextmanager, contextmanager, nullcontext
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any, Final, Literal

import trio
from simpy.events import ProcessGenerator

from quorker import App
from quorker.client.gateway import LoopGateway
from quorker.connection_context import OpenConnection
from quorker_core.errors import InvalidInput
from quorker_sim.cases.case import NODES_MAX, Case, Fault, FaultKind, JobsKnobs, RunReport, by_time
from quorker_sim.cases.fault_rules import without_idle_faults
from quorker_sim.cases.fault_table import OF_CLIENTS, OF_SIDES, rule_of
from quorker_sim.cases.units import NODES
from quorker_sim.framework.app_process import connecting, simulating_app, working
from quorker_sim.framework.director import Part
from quorker_sim.framework.handles import SimulatedCluster
from quorker_sim.framework.on_app import AppSubject, RealRun, app_case
from quorker_sim.framework.programs import asyncio_loop
from quorker_sim.framework.programs.caller import Caller, missing_recovery
from quorker_sim.framework.programs.errors import ExpectedErrors, expected_classes
from quorker_sim.framework.programs.fault_drawing import CLIENTS, FaultDrawing
from quorker_sim.framework.programs.host_faults import OF_ONE_HOST, HostStrike
from quorker_sim.framework.programs.hosts import (
    Installation,
    ProgramDeployment,
)
from quorker_sim.framework.programs.process import here, refuse
from quorker_sim.framework.programs.standard_library import Replacements, instead, simulated_library
from quorker_sim.framework.programs.trio_sockets import TrioSockets
from quorker_sim.framework.subjects import Subject
from quorker_sim.framework.timeline import Resolve
from quorker_sim.real.devices import Process
from quorker_sim.real.faults import Strike
from quorker_sim.runs.reports import report_of_real
from quorker_sim.stories.story import LOG, NEMESIS, RUN, EventKind
from quorker_sim.stories.trace import Trace
from quorker_sim.world.kernel import MS
from quorker_transport.client.client import Client
from quorker_transport.member.node import Node

HOST_NAME: Final = re.compile(rf"(?!([ncd]\d+|localhost|{RUN}|{LOG}|{NEMESIS})$)[a-z][a-z0-9._-]*")
STARTUP_NS: Final = 100 * MS  # for servers to begin to listen


class Programs(Subject):
    """Describes ordinary trio or asyncio programs for a `Simulation`.

    Args:
        hosts: The name of each host, and the function without arguments that the host runs at each
            start. Programs and clients reach a host by its name.
        runs_in: The library of these functions, and of those that clients call.
        data_dir: The directory that is on the simulated disk of each host.
        app: An App that is connected in all hosts and clients. The run then has three members too,
            and each client has a worker.
        expected_errors: The classes of errors that the programs raise or log on purpose.
    """

    is_repeated = True

    def __init__(
        self,
        hosts: Mapping[str, Callable[[], object]],
        *,
        runs_in: Literal["asyncio", "trio"] = "asyncio",
        data_dir: str | Path = "/data",
        app: App | None = None,
        expected_errors: ExpectedErrors = (),
    ) -> None:
        _refuse_unusable(hosts)
        if runs_in not in ("asyncio", "trio"):
            raise InvalidInput(f'runs_in is {runs_in!r}: it must be "asyncio" or "trio"')
        if app is not None and not hasattr(app, "task_queues"):
            raise InvalidInput(f"app is {app!r}: it must be a quorker.App")
        self._app, self._hosts = app, [*hosts]
        self._installation = Installation(
            dict(hosts),
            runs_in,
            str(Path(data_dir).absolute()),
            app is not None,
            expected_classes(expected_errors),
        )
        self._faults = FaultDrawing(self._hosts, is_beside_app=app is not None)
        self.has_outages = app is None
        self.roles = () if app is None else [role for role in Subject.roles if role not in hosts]
        self.faults = None if app is not None else self._faults.defaults

    def case(self, seed: int, members: int) -> Case:
        case = app_case(seed, len(self._hosts) if self._app is None else members)
        jobs = JobsKnobs(clients=CLIENTS, colocated=0)
        if self._app is not None:
            return replace(case, jobs=jobs)
        kept = {name: getattr(case, name) for name in ("chaos_ns", "calm_ns", "network", "clocks")}
        return Case(seed, case.voters, jobs=jobs, real=True, **kept)

    def with_faults(self, case: Case, kinds: Sequence[FaultKind] | None) -> Case:
        if self._app is not None:
            case = AppSubject(self._app).with_faults(case, kinds)
        else:
            case = case if kinds is None else replace(case, clocks=())
            for kind in kinds or ():
                self.require(Fault(0, kind, 0))
                if kind not in OF_ONE_HOST and len(self._hosts) < (needed := rule_of(kind).members):
                    raise InvalidInput(
                        f"faults: {kind} takes {needed} hosts, and there are {len(self._hosts)}"
                    )
        faults = self._faults.drawn(case, kinds)
        return without_idle_faults(replace(case, plan=by_time((*case.plan, *faults))))

    def resolved(self, fault: Fault) -> Fault:
        fault = super().resolved(fault)
        if self._app is None and not fault.host and fault.kind not in OF_CLIENTS:
            fault = replace(fault, host=self._hosts[fault.node - 1])
        if not (numbers := [self._hosts.index(name) + 1 for name in fault.others]):
            return fault
        if fault.kind in OF_SIDES:
            return replace(fault, amount=NODES.read(numbers), others=())
        return replace(fault, peer=numbers[0], others=())

    def require(self, fault: Fault) -> None:
        for name in (fault.host, *fault.others) if fault.host else fault.others:
            if name not in self._hosts:
                raise InvalidInput(f"there is no host {name!r}; one of: {', '.join(self._hosts)}")
        if fault.others and self._app is not None:
            raise InvalidInput(f"beside an App, {fault.kind} strikes only members: give their numbers")
        if fault.host and fault.kind in OF_CLIENTS:
            raise InvalidInput(f"{fault.kind} strikes a client: give its number instead of {fault.host!r}")
        if (fault.host or self._app is None) and fault.kind not in self._faults.possible:
            raise InvalidInput(
                f"{fault.kind} cannot strike a program; one of: {', '.join(self._faults.possible)}"
            )

    def run(self, case: Case, trace: Trace, parts: Mapping[str, Part]) -> tuple[RunReport, SimulatedCluster]:
        if self._app is None and len(case.nodes) != len(self._hosts):
            raise InvalidInput(
                f"voters: this case has {len(case.nodes)}; set it to {len(self._hosts)}, for the hosts"
            )
        run = ProgramRun(case, trace, self._installation, self._app, parts, self.resolved)
        return run.timeline.concluded(report_of_real(run))


def _refuse_unusable(hosts: Mapping[str, object]) -> None:
    if not hasattr(hosts, "items") or not 1 <= len(hosts) <= NODES_MAX:
        raise InvalidInput(
            f'hosts is {hosts!r}: pass 1 to {NODES_MAX} names with functions, as in {{"web": main}}'
        )
    for name, main in hosts.items():
        if type(name) is not str or not HOST_NAME.fullmatch(name):
            rule = "use lower-case letters, digits, dots and hyphens"
            raise InvalidInput(
                f"a host cannot be named {name!r}: {rule}, but not n1, c1, d1, localhost, run, log or nemesis"
            )
        if not callable(main):
            raise InvalidInput(f"the program of {name} is {main!r}: pass the function without calling it")


class ProgramRun(RealRun):
    """Runs one case of programs. Without an App, the run has no members."""

    deployment: ProgramDeployment  # pyright: ignore[reportIncompatibleVariableOverride]

    def __init__(
        self,
        case: Case,
        trace: Trace,
        installation: Installation,
        app: App | None,
        parts: Mapping[str, Part],
        resolve: Resolve,
    ) -> None:
        super().__init__(case, trace, parts, resolve, partial(ProgramDeployment, installation, self.serve))
        self._app = app
        self._gateways: dict[Process, LoopGateway] = {}

    @contextmanager
    def _simulating(self) -> Generator[None]:
        asyncio_loop.prepare()
        with (
            simulated_library(self.site.case.seed, self._connections()),
            nullcontext() if self._app is None else simulating_app(self._app),
        ):
            yield

    def _connections(self) -> Replacements:
        """Return replacements with which `app.connect` and `app.node` give the connection that the
        process has already."""

        def enter(_: object) -> OpenConnection:
            if here() not in self._gateways:
                refuse("connects to a quorker cluster", "pass app=... to Programs")
            return OpenConnection(self._gateways[here()], "", 0)

        def leave(*_: object) -> None: ...

        async def aenter(context: object) -> OpenConnection:
            return enter(context)

        async def aleave(*_: object) -> None: ...

        methods: dict[str, Any] = {
            "__enter__": enter,
            "__exit__": leave,
            "__aenter__": aenter,
            "__aexit__": aleave,
        }
        return {
            f"quorker.connection_context:ConnectionContext.{name}": instead(each)
            for name, each in methods.items()
        }

    def strike(self, fault: Fault) -> Strike:
        return (
            HostStrike(self.deployment, fault) if fault.host or self._app is None else super().strike(fault)
        )

    async def serve(self, number: int, process: Process, cluster: Client | Node | None = None) -> None:
        """Run the client with this number, or the program of a host if it is 0."""
        async with self._connected(process, cluster, works=number > 0):
            if number:
                self.processes[number] = Caller(self.deployment, process, self.timeline.cluster)
                await trio.sleep_forever()
            await self.deployment.run(process, self.deployment.installation.mains[process.name])
            process.kill("ends")

    @asynccontextmanager
    async def _connected(
        self, process: Process, cluster: Client | Node | None, *, works: bool
    ) -> AsyncGenerator[None]:
        if self._app is None or cluster is None:
            yield
            return
        async with connecting(self._app, cluster) as (gateway, _):
            self._gateways[process], slots = gateway, self.deployment.knobs.slots
            loop = asyncio_loop.WorkerLoop(self.deployment.loop_of(process))
            async with working(self._app, process, gateway, loop, slots) if works else nullcontext():
                yield

    # ------------------------------------------------------------------ phases

    async def _phases(self) -> None:
        trio.socket.set_custom_socket_factory(TrioSockets())
        if self._app is not None:
            return await super()._phases()
        self.deployment.start_all()
        return await self._follow_timeline()

    async def _follow_timeline(self) -> None:
        await super()._follow_timeline()
        errors, cluster = self.deployment.errors, self.timeline.cluster
        errors.judge_tasks()
        cluster.evidence.suspicions |= errors.suspicions
        if not errors.expects_timeouts and (warning := missing_recovery(cluster)):
            cluster.evidence.suspicions["no recovery"] = warning

    async def _settle(self) -> None:
        if self._app is None:
            self.site.tell(RUN, EventKind.PHASE, "all faults end")
        else:
            await super()._settle()

    def unready(self) -> str:
        if self.kernel.now < STARTUP_NS:
            return "the programs are starting"
        return "" if self._app is None else super().unready()

    def owed(self) -> str:
        return self.deployment.restarting() or super().owed()

    def recover(self) -> ProcessGenerator:
        yield from super().recover()
        yield from self.timeline.wait_for(self.owed, "all faults end")
        yield self.kernel.timeout(STARTUP_NS)

    def _end_processes(self) -> None:
        if self._app is None:
            self.deployment.kill(*self.deployment.processes)
        else:
            super()._end_processes()
        self.deployment.unwind()
