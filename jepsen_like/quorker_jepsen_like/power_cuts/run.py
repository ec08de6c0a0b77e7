"""Cuts the power of a real Linux kernel while quorker runs on ext4, XFS and btrfs.

    python -m quorker_jepsen_like.power_cuts.run [--only xfs without-sync] [--seed 7]

No acknowledged write may be lost, and each round that removes a sync must find a fault. The
campaign needs root on Debian. A seed fixes the moments of the cuts, but not the guest's timing, so
a round that fails keeps its drives as images.
"""

import os
import signal
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from random import Random
from typing import Final

import trio

from quorker.demo.verdict import RunVerdict, counted
from quorker_core.errors import EXIT_USAGE, ConfigurationError
from quorker_jepsen_like.power_cuts.image import Image, build_image, missing_requirements
from quorker_jepsen_like.power_cuts.ledger import Findings, Kind
from quorker_jepsen_like.power_cuts.plan import ROUNDS, Round
from quorker_jepsen_like.power_cuts.rig import run_round
from quorker_jepsen_like.runner import Say, exit_code_of, in_new_directory, parser_of

GUESTS_AT_ONCE: Final = 2


@dataclass(frozen=True, slots=True)
class PowerCutVerdict(RunVerdict):
    """Counts the rounds with intact syncs, and then those that remove one."""

    cuts: int = counted("power cuts")
    states: int = counted("further states")
    first_starts: int = counted("cuts and states in the very first start")
    jobs: int = counted("acknowledged jobs")
    completions: int = counted("acknowledged completions")
    copy_checks: int = counted("checks of a backup or a restored directory")
    torn_writes: int = counted("starts that found a torn write")
    old_levels: int = counted("starts that stayed at an old level", wrong=True)
    kills: int = counted("members killed between cuts")
    failed_requests: int = counted("writes and flushes that failed")
    storage_exits: int = counted("exits because of a failed or full disk")
    refusals: int = counted("jobs refused by a full disk")
    failed: int = counted("rounds that failed", wrong=True)
    noticed: int = counted("removed syncs that were noticed")
    unnoticed: int = counted("removed syncs that were not noticed", wrong=True)


def outcome_of(plan: Round, findings: Findings) -> str:
    """Return the field of the verdict that counts this round, or "" if it simply passed. A round
    that hangs or crashes proves nothing about a removed sync."""
    if plan.removed_sync is None:
        return "failed" if findings.faults else ""
    is_noticed = any(fault.kind is not Kind.UNFINISHED for fault in findings.faults)
    return "noticed" if is_noticed else "unnoticed"


def judge(results: Mapping[Round, Findings]) -> PowerCutVerdict:
    counts = Counter(outcome_of(plan, findings) for plan, findings in results.items())
    for plan, findings in results.items():
        if plan.removed_sync is None:
            counts += findings.counts
    return PowerCutVerdict(*(counts[name] for name in PowerCutVerdict.__match_args__))


def describe(plan: Round, findings: Findings) -> str:
    counts = findings.counts
    outcome = outcome_of(plan, findings) or "passed"
    head = f"{plan.name}: {outcome} after {counts['cuts']} cuts and {counts['states']} further states"
    if outcome == "noticed":
        fault = next(each for each in findings.faults if each.kind is not Kind.UNFINISHED)
        return f"{head}\n    {fault.kind.value}: {fault.detail}"
    return "\n".join([head, *(f"    {each.kind.value}: {each.detail}" for each in findings.faults)])


async def run_rounds(
    rounds: Sequence[Round], image: Image, seed: int, say: Say, directory: Path
) -> PowerCutVerdict:
    results: dict[Round, Findings] = {}
    waiting = iter(rounds)

    async def take_rounds() -> None:
        for plan in waiting:
            folder = directory / plan.name
            folder.mkdir()
            results[plan] = await run_round(plan, image, Random(f"{seed} {plan.name}"), folder)
            say(describe(plan, results[plan]))

    async with trio.open_nursery() as nursery:
        for _ in range(GUESTS_AT_ONCE):
            nursery.start_soon(take_rounds)
    return judge(results)


async def run_campaign(rounds: Sequence[Round], image: Image, seed: int, say: Say) -> PowerCutVerdict:
    say(f"seed {seed}")
    return await in_new_directory(partial(run_rounds, rounds, image, seed, say), say)


def rounds_named(parts: Sequence[str]) -> list[Round]:
    """Return the rounds whose names contain one of `parts`."""
    for part in parts:
        if not any(part in name for name in ROUNDS):
            raise ConfigurationError(f"no round has {part!r} in its name: choose from {', '.join(ROUNDS)}")
    return [plan for name, plan in ROUNDS.items() if any(part in name for part in parts)]


def _build_and_run(rounds: Sequence[Round], seed: int) -> int:
    if missing := missing_requirements():
        raise ConfigurationError("\n".join(f"the campaign needs {each}" for each in missing))
    began = time.monotonic()
    with tempfile.TemporaryDirectory(prefix="quorker-guest-") as folder:
        print("building the guest", flush=True)
        code = exit_code_of(run_campaign, rounds, build_image(Path(folder)), seed)
    print(f"{time.monotonic() - began:.0f} s, and {sum(os.times()[:4]):.0f} s of CPU time")
    return code


def main(arguments: Sequence[str] | None = None) -> int:
    parser = parser_of("power_cuts.run", __doc__)
    parser.add_argument(
        "--only", nargs="+", default=[""], help="run the rounds with one of these in their names"
    )
    given = parser.parse_args(arguments)
    try:
        return _build_and_run(rounds_named(given.only), given.seed)
    except ConfigurationError as error:
        print(error, file=sys.stderr)
        return EXIT_USAGE


def _interrupt_at_sigterm() -> None:
    """Let SIGTERM remove the guests and their files, as Ctrl-C does."""
    signal.signal(signal.SIGINT, signal.default_int_handler)  # A background job begins without it.
    signal.signal(signal.SIGTERM, lambda _number, _frame: signal.raise_signal(signal.SIGINT))


if __name__ == "__main__":
    _interrupt_at_sigterm()
    raise SystemExit(main())
