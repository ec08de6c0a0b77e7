"""Runs a user's workloads, oracles and faults against their App alone.

Such a run is one of `Programs` without hosts, so it has the same guard, clocks and rules for
errors. Only its cases differ: all faults strike members and clients, and the first client may live
in the process of a member.
"""

from collections.abc import Mapping, Sequence

from quorker import App
from quorker_sim.cases.case import UsersCase
from quorker_sim.cases.faults import FaultKind
from quorker_sim.cases.report import RunReport
from quorker_sim.cluster.cases.subjects import SimulationOnStack
from quorker_sim.harness.director import Part
from quorker_sim.harness.handles import SimulatedCluster
from quorker_sim.programs.app_cases import (
    CodeOnStack,
    app_case,
    with_faults_around_clients,
)
from quorker_sim.programs.databases.drivers.for_green_threads import refuse_earlier_patch
from quorker_sim.programs.faults.gentle_seeds import Mix, mix_of, without_faults
from quorker_sim.programs.processes.hosts import Installation
from quorker_sim.programs.programs import DATA_DIR, ProgramRun
from quorker_sim.stories.trace import Trace
from quorker_transport.systems import refuse_windows


class SimulatedApp(CodeOnStack):
    def __init__(self, app: App) -> None:
        refuse_windows("a simulation of an App")
        self._app = app

    def case(self, seed: int, members: int) -> UsersCase:
        return app_case(seed, members)

    def is_gentle(self, seed: int) -> bool:
        """Let a search begin without any fault, because the App must work then."""
        return mix_of(seed) is Mix.NO_FAULT

    def gentle(self, case: UsersCase) -> UsersCase:
        return without_faults(case)

    def with_faults(self, case: UsersCase, kinds: Sequence[FaultKind] | None) -> UsersCase:
        return with_faults_around_clients(super().with_faults(case, kinds), kinds)

    def prepare(self, case: UsersCase) -> None:
        refuse_earlier_patch()

    def run(
        self, case: UsersCase, trace: Trace, parts: Mapping[str, Part]
    ) -> tuple[RunReport, SimulatedCluster]:
        installation = Installation(
            mains={},
            runs_in="asyncio",
            data_dir=DATA_DIR,
            has_cluster=True,
            expected_errors=self.expected_errors,
            workers_on=(),
            allow_real=self.allow_real,
        )
        run = ProgramRun(case.of(SimulationOnStack), trace, installation, self._app, parts, self.resolved)
        return run.timeline.concluded(run.report_with_services())
