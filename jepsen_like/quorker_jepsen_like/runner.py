"""Runs a plan on real member processes. Every test of faults in this package is such a plan.

A plan says what the clients do, which faults strike meanwhile, and how the outcome is judged. The
runner does the rest in the same way for all plans: it starts the members, ends the faults, waits
until the cluster has recovered, and keeps the logs and the data of a run that fails.

| module | load | faults |
|---|---|---|
| `real.run` | the operations of a scenario | the faults of that scenario |
| `chaos.run` | jobs, locks and registers | drawn from a seed, with power cuts and replacements |
| `kill_single` | large jobs | kills of a single member, also while it starts |
| `recurring_kills` | schedules that fire every second | kills of the leader |
| `soak` | a steady rate of jobs | deploys, wrong clocks and killed worker processes |
| `fleet` | thousands of idle clients | one kill of the leader |
| `rehearsal.run` | a few jobs a second on an aged cluster | the procedures of the manual |
"""

import argparse
import secrets
import shutil
import tempfile
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path
from typing import Protocol, TypeAlias

import trio

from quorker.demo.verdict import RunVerdict
from quorker_core.errors import EXIT_OK, EXIT_REFUSED, ConfigurationError
from quorker_jepsen_like.processes import ProcessCluster, running
from quorker_transport.systems import refuse_windows

Say: TypeAlias = Callable[[str], None]


class Plan[V: RunVerdict](Protocol):
    """Describes one test of real processes."""

    @property
    def cluster(self) -> ProcessCluster:
        """Return the cluster that the plan runs on. The runner starts its members."""
        ...

    async def load(self, healed: trio.Event, task_status: trio.TaskStatus[None]) -> None:
        """Run the clients, at least until `healed` is set. The faults begin when this method calls
        `task_status.started()`."""

    async def inject_faults(self) -> None:
        """Return after the last fault. Members may still be down, paused or cut off."""

    async def judge(self) -> V:
        """Compare the cluster with what the clients were told."""
        ...


async def run_plan[V: RunVerdict](plan: Plan[V]) -> V:
    """Return the verdict. Raises `NotReached` if the members do not recover from the faults."""
    async with plan.cluster.network(), running(plan.cluster) as cluster:
        await cluster.wait_leader()
        healed = trio.Event()
        async with trio.open_nursery() as clients:
            await clients.start(plan.load, healed)
            await plan.inject_faults()
            await cluster.recover()
            await cluster.wait_leader()
            healed.set()
        return await plan.judge()


async def in_new_directory[V: RunVerdict](run: Callable[[Path], Awaitable[V]], say: Say) -> V:
    """Call `run` with a temporary directory, and print its verdict. The directory of a run that
    fails is kept."""
    directory = Path(tempfile.mkdtemp(prefix="quorker-run-"))
    say(f"  if the run fails, its logs and data stay in {directory}")
    verdict = await run(directory)
    if verdict.is_good:
        shutil.rmtree(directory)
    for line in verdict.lines():
        say(line)
    return verdict


async def report_plan[V: RunVerdict](make: Callable[[Path], Plan[V]], seed: int, say: Say) -> V:
    """Run a plan in a temporary directory. Print its verdict, and the members' logs if it fails."""

    async def run(directory: Path) -> V:
        verdict = await run_plan(plan := make(directory))
        if not verdict.is_good:
            say(plan.cluster.logs())
        return verdict

    say(f"seed {seed}")
    return await in_new_directory(run, say)


def exit_on_windows() -> None:
    try:
        refuse_windows("a test of real processes")
    except ConfigurationError as error:
        raise SystemExit(str(error)) from None


def exit_code_of(run: Callable[..., Awaitable[RunVerdict]], *arguments: object) -> int:
    """Call `run` with these arguments, print its output, and return 0 if its verdict is good."""
    exit_on_windows()
    verdict = trio.run(partial(run, *arguments, partial(print, flush=True)))
    return EXIT_OK if verdict.is_good else EXIT_REFUSED


def parser_of(module: str, text: str | None) -> argparse.ArgumentParser:
    """Return an argument parser with `--seed`, which is random by default."""
    parser = argparse.ArgumentParser(prog=f"python -m quorker_jepsen_like.{module}", description=text)
    parser.add_argument("--seed", type=int, default=secrets.randbelow(2**32))
    return parser
