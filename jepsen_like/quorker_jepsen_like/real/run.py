"""Runs scenarios of the simulator on real processes, sockets, disks and clocks.

    python -m quorker_jepsen_like.real.run partition-leader [--seed 7]
    python -m quorker_jepsen_like.real.run --all

Exit code 1 means a broken guarantee. A scenario that needs the simulator is refused before anything
starts. Keys that only tune the simulator are named in a warning.
"""

from __future__ import annotations

import argparse
import sys
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cached_property, partial
from pathlib import Path
from typing import Final

import trio

from quorker.demo.ledger import Execution, read_ledger
from quorker.demo.verdict import JobRecord, RunVerdict, completions, counted, is_lost, is_stuck
from quorker_core.errors import EXIT_OK, EXIT_REFUSED, InvalidInput
from quorker_jepsen_like.enqueues import judge_calls, settled_jobs
from quorker_jepsen_like.real.case import CHAOS_SECONDS_MAX, left_out, pace_of, require_possible
from quorker_jepsen_like.real.clients import DEFINITE_SECONDS, CallLog, ScenarioWorkload
from quorker_jepsen_like.real.nemesis import LinkedCluster, RealNemesis
from quorker_jepsen_like.runner import Say, in_new_directory, run_plan
from quorker_sim.cases.case import Op, OpKind
from quorker_sim.cases.scenario import Scenario, load, shipped
from quorker_sim.linearizability import search as linearizability
from quorker_sim.linearizability.histories import HistoryLine, Operation, operations, write_history
from quorker_sim.linearizability.search import FencedLock, Judgement, TextMap, Verdict
from quorker_transport.client.client import open_client

OF_LOCKS: Final = frozenset({"acquire", "release"})
OF_REGISTERS: Final = frozenset({"put", "get"})


@dataclass(frozen=True, slots=True)
class RealVerdict(RunVerdict):
    acknowledged: int = counted("acknowledged")
    unknown: int = counted("outcome unknown to the client")
    refused: int = counted("refused")
    lost: int = counted("acknowledged jobs are lost", wrong=True)
    stuck: int = counted("jobs are unfinished", wrong=True)
    completed_twice: int = counted("jobs were completed twice", wrong=True)
    doubled: int = counted("calls made more than one job", wrong=True)
    ghosts: int = counted("jobs exist that were refused, or that no call enqueued", wrong=True)
    calls: int = counted("calls to locks and registers")
    locks: Judgement = counted("locks")
    registers: Judgement = counted("registers")

    @property
    def is_good(self) -> bool:
        return not self.broken

    @property
    def broken(self) -> list[str]:
        """Return the broken guarantees, in words."""
        judged = {"locks": self.locks, "registers": self.registers}
        return [f"{count} {what}" for what, count in self.wrong.items()] + [
            f"{what}: {judgement}"
            for what, judgement in judged.items()
            if judgement.verdict is not Verdict.LINEARIZABLE
        ]


def judge(
    record: CallLog,
    records: Mapping[str, JobRecord],
    executions: Sequence[Execution],
) -> RealVerdict:
    """Check the recorded calls against `records`, which has all jobs of the store, and against the
    runs of the jobs."""
    by_job: dict[str, list[Execution]] = {}
    for execution in executions:
        by_job.setdefault(execution.job_id, []).append(execution)
    requested = record.asked
    doubled, ghosts = judge_calls(requested, records)
    return RealVerdict(
        acknowledged=len(requested.acknowledged),
        unknown=len(requested.unknown),
        refused=len(requested.refused),
        lost=sum(is_lost(records.get(job), by_job.get(job, [])) for job in requested.acknowledged),
        stuck=sum(is_stuck(records.get(job)) for job in records),
        completed_twice=sum(
            completions(details) > 1 + record.requeued[job] for job, details in records.items()
        ),
        doubled=doubled,
        ghosts=ghosts,
        locks=_judge_locks(_of(record.lines, OF_LOCKS)),
        registers=linearizability.judge(_of(record.lines, OF_REGISTERS), TextMap()),
        calls=len(operations(record.lines)),
    )


def _of(lines: Iterable[HistoryLine], functions: frozenset[str]) -> list[Operation]:
    return operations(line for line in lines if line.function in functions)


def _judge_locks(history: Sequence[Operation]) -> Judgement:
    """Return the judgement on whether the lock history is linearizable. A lock that was never
    released may become free at any time, because a crashed client's session ends at an unknown
    time."""
    released = {each.argument for each in history if each.function == "release"}
    ends = [
        replace(each, function="release", argument=each.result, returned=None)
        for each in history
        if each.function == "acquire" and (each.returned is None or each.result not in (None, *released))
    ]
    return linearizability.judge([*history, *ends], FencedLock())


# A run ------------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class RealRun:
    """Holds the result of a run. `struck` counts faults by kind, and `applied` is the index that
    all members reached."""

    struck: dict[str, int]
    applied: int
    verdict: RealVerdict


class ScenarioPlan:
    """Runs the operations and faults of a scenario. Raises `InvalidInput` if it needs the
    simulator."""

    def __init__(self, directory: Path, scenario: Scenario, seed: int, chaos_seconds_max: float) -> None:
        require_possible(scenario)
        self._case = replace(scenario.case, seed=seed)
        self._pace = pace_of(self._case, chaos_seconds_max)
        self._began = 0.0
        self.cluster = LinkedCluster(directory, self._case.voters)
        self.struck: dict[str, int] = {}
        self.applied = 0

    @cached_property
    def _workload(self) -> ScenarioWorkload:
        """Return the scenario's clients. They are created on first use, because the links have no
        addresses until they are open."""
        return ScenarioWorkload(self._case, self.cluster.links, self._pace)

    async def load(self, healed: trio.Event, task_status: trio.TaskStatus[None]) -> None:
        self._began = trio.current_time()
        task_status.started()
        try:
            async with trio.open_nursery() as clients:
                await self._workload.run(self._began, clients)
                await healed.wait()
                clients.cancel_scope.cancel()
        finally:
            write_history(self.cluster.directory / "history.jsonl", self._workload.record.timed, self._began)

    async def inject_faults(self) -> None:
        nemesis = RealNemesis(self.cluster, self._workload.clients, self._case, self._pace)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(nemesis.run, self._began)
            await trio.sleep_until(self._began + self._pace.seconds(self._case.chaos_ns))
            await nemesis.wait_struck()
            nursery.cancel_scope.cancel()
        self.struck = dict(nemesis.struck)

    async def judge(self) -> RealVerdict:
        verdict = await judge_cluster(self.cluster, self._workload)
        self.applied = await self.cluster.wait_applied_equally()
        return verdict


async def run_real(
    scenario: Scenario, seed: int, directory: Path, chaos_seconds_max: float = CHAOS_SECONDS_MAX
) -> RealRun:
    """Run the whole scenario in `directory`."""
    plan = ScenarioPlan(directory, scenario, seed, chaos_seconds_max)
    verdict = await run_plan(plan)
    return RealRun(plan.struck, plan.applied, verdict)


async def judge_cluster(cluster: LinkedCluster, workload: ScenarioWorkload) -> RealVerdict:
    """Check that every member answers and every job finishes, and return the verdict."""
    async with trio.open_nursery() as nursery:
        for node in cluster.addresses:
            nursery.start_soon(_probe, cluster, node, workload)
    records = await settled_jobs(cluster.addresses.values())
    return judge(workload.record, records, read_ledger(cluster.ledger))


async def _probe(cluster: LinkedCluster, node: int, workload: ScenarioWorkload) -> None:
    """Enqueues a job through this member."""
    async with open_client([cluster.addresses[node]], name=f"probe{node}") as connection:
        await workload.enqueue([], connection, Op(0, OpKind.ENQUEUE, node), DEFINITE_SECONDS)


# ---------------------------------------------------------------------- the command


def run_one(scenario: Scenario, seed: int, chaos_seconds_max: float, say: Say) -> bool:
    """Run the scenario in a temporary directory, print the verdict, and return whether all
    guarantees hold."""
    pace = pace_of(scenario.case, chaos_seconds_max)
    say(f"{scenario.name}, seed {seed}: times are multiplied by {pace.stretch:.2f}")
    unused = left_out(scenario)
    if unused:
        say(f"  warning: real processes do not act on these keys: {', '.join(unused)}")

    async def run(directory: Path) -> RealVerdict:
        found = await run_real(scenario, seed, directory, chaos_seconds_max)
        say(f"  {'faults':<60}{', '.join(f'{kind} {count}' for kind, count in found.struck.items())}")
        return found.verdict

    broken = trio.run(in_new_directory, run, say).broken
    held = "all hold, without the keys in the warning" if unused else "all hold"
    say(f"  {'guarantees':<60}{'; '.join(broken) or held}")
    return not broken


def possible(say: Say) -> list[Scenario]:
    """Return the shipped scenarios whose faults and operations real processes can run in full.
    Prints the reason for each of the others."""
    found: list[Scenario] = []
    for path in shipped():
        scenario = load(path)
        try:
            require_possible(scenario)
        except InvalidInput as refusal:
            say(f"skipped: {refusal}")
            continue
        if lost := [key for key in left_out(scenario) if key.startswith("ops.")]:
            say(f"skipped: {scenario.name}: real processes do not act on {', '.join(lost)}")
        else:
            found.append(scenario)
    return found


def main(arguments: list[str] | None = None) -> int:
    parser = argparse.ArgumentParser(prog="python -m quorker_jepsen_like.real.run", description=__doc__)
    parser.add_argument("scenario", nargs="*", help="a scenario file, or the name of a shipped one")
    parser.add_argument(
        "--all", action="store_true", help="every shipped scenario that real processes can run"
    )
    parser.add_argument("--seed", type=int, help="default: that of the scenario")
    parser.add_argument(
        "--seconds", type=float, default=CHAOS_SECONDS_MAX, help="maximum duration of the faults"
    )
    given = parser.parse_args(arguments)
    if bool(given.scenario) == given.all:
        parser.error("name scenarios, or use --all")
    if not 0 < given.seconds <= 600:
        parser.error(f"--seconds {given.seconds}: give more than 0 and at most 600")
    say = partial(print, flush=True)
    try:
        scenarios = possible(say) if given.all else [load(name) for name in given.scenario]
        for scenario in scenarios:
            require_possible(scenario)
    except InvalidInput as error:
        print(error, file=sys.stderr)
        return error.exit_code
    held = [
        run_one(scenario, scenario.case.seed if given.seed is None else given.seed, given.seconds, say)
        for scenario in scenarios
    ]
    return EXIT_OK if all(held) else EXIT_REFUSED


if __name__ == "__main__":
    raise SystemExit(main())
