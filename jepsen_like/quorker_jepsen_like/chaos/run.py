"""Runs real members under faults that are drawn from a seed.

    python -m quorker_jepsen_like.chaos.run --seed 7

Each run keeps its history, logs, data and report in a new directory. Exit code 1 means that a
guarantee was broken, or that the cluster did not recover.
"""

from quorker_sim.cluster.cases.operations import new_op
from quorker_sim.cluster.cases.subjects import JobsOnCore

if __name__ == "__main__":
    from quorker_jepsen_like.extras import exit_without_simulator

    exit_without_simulator()

import argparse
import json
from collections.abc import Sequence
from dataclasses import asdict
from functools import cached_property
from pathlib import Path
from random import Random
from typing import Final

import trio

from quorker_core.errors import EXIT_OK, EXIT_REFUSED, InvalidInput
from quorker_jepsen_like.chaos.cluster import ChaosCluster
from quorker_jepsen_like.chaos.nemesis import ChaosFault, ChaosKind, draw_faults, inject
from quorker_jepsen_like.real.clients import ScenarioWorkload
from quorker_jepsen_like.real.judging import judge_cluster
from quorker_jepsen_like.real.pace import TimeScale
from quorker_jepsen_like.real.verdict import RealVerdict
from quorker_jepsen_like.report import Observations, new_directory, prepare_reports, reported, watch_leader
from quorker_jepsen_like.runner import exit_on_windows, run_plan
from quorker_sim.cases.case import Case
from quorker_sim.cluster.cases.knobs import JobsKnobs
from quorker_sim.cluster.cases.operations import OpKind

CLIENTS: Final = 3
CALLS_PER_SECOND: Final = 20
SECONDS_PER_FAULT_MAX: Final = 120
FAULTS_MAX: Final = 50
# The most members that a run may replace. It is low because each pair of members needs two proxies.
REPLACEMENTS_MAX: Final = 10
OPS: Final = (OpKind.PROPOSE, OpKind.PROPOSE, OpKind.ENQUEUE, OpKind.READ_LINEAR, OpKind.LOCK)


def run_seed(seed: int, faults: Sequence[ChaosFault], directory: Path) -> Observations:
    """Run a cluster under these faults in an empty directory. The plan, the history and the report
    are written there even if the run fails."""
    (directory / "plan.json").write_text(json.dumps([asdict(fault) for fault in faults], indent=1))
    with reported(directory, f"Seed {seed}") as seen:
        trio.run(_run, seed, faults, directory, seen)
    return seen


async def _run(seed: int, faults: Sequence[ChaosFault], directory: Path, seen: Observations) -> None:
    try:
        with trio.fail_after(SECONDS_PER_FAULT_MAX * (len(faults) + 1)):
            seen.broken = (await run_plan(ChaosPlan(directory, seed, faults, seen))).broken
    finally:
        seen.ended = trio.current_time()


class ChaosPlan:
    """Injects the faults one after the other while clients make random calls, and fills `seen`."""

    def __init__(self, directory: Path, seed: int, faults: Sequence[ChaosFault], seen: Observations) -> None:
        self.cluster = ChaosCluster(directory, _replacements(faults), seed)
        self._seed = seed
        self._faults = faults
        self._seen = seen

    @cached_property
    def _workload(self) -> ScenarioWorkload:
        return ScenarioWorkload(
            Case(JobsOnCore(jobs=JobsKnobs(clients=CLIENTS, colocated=0))), self.cluster.links, TimeScale(1)
        )

    async def load(self, healed: trio.Event, task_status: trio.TaskStatus[None]) -> None:
        self._seen.began = trio.current_time()
        self._seen.history = self._workload.record.timed
        async with trio.open_nursery() as background:
            background.start_soon(watch_leader, self.cluster.leader, self._seen)
            await self._workload.run(self._seen.began, background)
            async with trio.open_nursery() as calls, trio.open_nursery() as calling:
                calling.start_soon(_call_forever, self._workload, Random(self._seed), calls)
                task_status.started()
                await healed.wait()
                calling.cancel_scope.cancel()
            background.cancel_scope.cancel()

    async def inject_faults(self) -> None:
        for fault in self._faults:
            await inject(self.cluster, fault, self._seen.faults)

    async def judge(self) -> RealVerdict:
        verdict = await judge_cluster(self.cluster, self._workload)
        self._seen.details += verdict.lines()
        await self.cluster.wait_applied_equally()
        return verdict


async def _call_forever(workload: ScenarioWorkload, random: Random, calls: trio.Nursery) -> None:
    """Start calls without waiting for earlier ones, so that an outage shows in the latencies."""
    while True:
        await trio.sleep(random.expovariate(CALLS_PER_SECOND))
        op = new_op(0, random.choice(OPS), random.randint(1, CLIENTS))
        calls.start_soon(workload.perform, op, trio.current_time())


def _replacements(faults: Sequence[ChaosFault]) -> int:
    return sum(fault.kind is ChaosKind.REPLACE for fault in faults)


def main(arguments: list[str] | None = None) -> int:
    parser = argparse.ArgumentParser(prog="python -m quorker_jepsen_like.chaos.run", description=__doc__)
    parser.add_argument("--seed", type=int, nargs="+", default=[1], help="one run for each seed")
    parser.add_argument("--faults", type=int, default=2 * len(ChaosKind), help="faults in each run")
    parser.add_argument("--only", nargs="+", choices=list(map(str, ChaosKind)), default=list(ChaosKind))
    parser.add_argument("--out", type=Path, default=Path("chaos-runs"), help="where the runs are kept")
    given = parser.parse_args(arguments)
    exit_on_windows()
    if not 1 <= given.faults <= FAULTS_MAX:
        parser.error(f"--faults {given.faults}: give 1 to {FAULTS_MAX}, and use more seeds for more faults")
    plans = {seed: draw_faults(seed, given.faults, list(map(ChaosKind, given.only))) for seed in given.seed}
    if max(map(_replacements, plans.values())) > REPLACEMENTS_MAX:
        parser.error(f"--faults {given.faults}: a run can replace {REPLACEMENTS_MAX} members, so give fewer")
    try:
        prepare_reports(given.out)
    except InvalidInput as error:
        parser.error(str(error))
    code = EXIT_OK
    for seed, faults in plans.items():
        directory = new_directory(given.out, f"seed-{seed}")
        broken = run_seed(seed, faults, directory).broken
        print(
            f"seed {seed}: {'; '.join(broken) or 'all guarantees hold'}: {directory}/report.html", flush=True
        )
        code = EXIT_REFUSED if broken else code
    return code


if __name__ == "__main__":
    raise SystemExit(main())
