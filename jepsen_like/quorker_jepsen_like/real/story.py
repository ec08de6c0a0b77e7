"""Tells the faults, leaders, leases and reads of a run on real processes."""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Iterator, Sequence
from itertools import groupby
from string import ascii_uppercase
from typing import Final

import trio

from quorker.demo.ledger import Execution
from quorker_jepsen_like.real.clients import CallLog
from quorker_jepsen_like.real.workers import LEDGER_OFFSET
from quorker_jepsen_like.report import Observations
from quorker_jepsen_like.runner import Say
from quorker_sim.stories.names import Names

LINES_TOLD: Final = 60
JOBS_TOLD: Final = 6  # Of more jobs, only those that ran more than once are told.
ENDINGS: Final = {"finished": "is done with", "stopped": "gives up", "failed": "fails"}


def story_of(seen: Observations, record: CallLog, runs: Sequence[Execution]) -> list[str]:
    """Return lines that each begin with the time since the start of the scenario."""
    counts = Counter(run.job_id for run in runs)
    told = [run for run in runs if counts[run.job_id] > 1 or len(counts) <= JOBS_TOLD]
    leases = sorted([*told, *record.holds.values()], key=lambda each: each.fence)
    names, events = names_of(leases), sorted([*_of_cluster(seen), *_of_leases(leases), *record.told])
    return [f"{(at - seen.began) * 1000:8.0f} ms  {names.renamed(text)}" for at, text in events]


def names_of(leases: Sequence[Execution]) -> Names:
    jobs = sorted({each.job_id for each in leases if not each.job_id.startswith("lock ")})
    tokens = {each.fence: number for number, each in enumerate(leases, 1)}
    return Names(dict(zip(jobs, ascii_uppercase, strict=False)), tokens)


def say_story(story: Sequence[str], say: Say) -> None:
    for line in story[:LINES_TOLD]:
        say(line)
    if len(story) > LINES_TOLD:
        say(f"  The report of a run with --report has all {len(story)} lines of this story.")


def _of_cluster(seen: Observations) -> Iterator[tuple[float, str]]:
    for member, samples in groupby(seen.leaders, key=lambda each: each[1]):
        yield next(samples)[0], f"Member {member} is seen to lead."
    for fault in seen.faults:
        length = fault.detail or f"for {fault.ended - fault.began:.1f} s"
        yield fault.began, f"Fault `{fault.kind}` on {', '.join(fault.targets) or 'nobody'}, {length}."


def _of_leases(leases: Sequence[Execution]) -> Iterator[tuple[float, str]]:
    offset = trio.current_time() - time.time()
    for each in leases:
        who = f"Client {each.node % LEDGER_OFFSET}"
        what = each.job_id if each.job_id.startswith("lock ") else f"job {each.job_id}"
        yield each.started + offset, f"{who} gets {what} with token {each.fence}."
        if each.ending:
            yield each.ended + offset, f"{who} {ENDINGS[each.ending]} {what}."
