"""Tells the faults, leaders, leases and reads of a run on real processes."""

import time
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from itertools import groupby
from typing import Final

import trio

from quorker.demo.ledger import Execution
from quorker_jepsen_like.real.clients import CallLog
from quorker_jepsen_like.real.workers import LEDGER_OFFSET
from quorker_jepsen_like.report import Observations
from quorker_jepsen_like.runner import Say
from quorker_sim.cluster.stories.narration.naming import capitalized, with_process_names
from quorker_sim.stories.names import Names, job_letter
from quorker_sim.world.phrases import counted, listed
from quorker_sim.world.process_ids import ProcessId
from quorker_sim.world.text import client, fill, job, rewritten, token

LINES_TOLD: Final = 60
JOBS_TOLD: Final = 6  # Of more jobs, only those that ran more than once are told.
ENDINGS: Final = {"finished": "is done with", "stopped": "gives up", "failed": "fails"}


def _client_name(lane: str) -> str:
    return f"client {ProcessId(lane).number}"


def story_of(
    seen: Observations,
    record: CallLog,
    runs: Sequence[Execution],
    name_of: Callable[[str], str] = _client_name,
    letters: Mapping[str, str] | None = None,
) -> list[str]:
    """Return lines that begin with the time since the start of the scenario, after a note if jobs
    are left out. `name_of` returns the name for the lane of a client.
    `names_of` explains `letters`."""
    counts = Counter(run.job_id for run in runs)
    told = [run for run in runs if counts[run.job_id] > 1 or len(counts) <= JOBS_TOLD]
    holds = record.holds.values()
    names = names_of([*runs, *holds], letters or {})
    events = sorted([*_of_cluster(seen), *_of_leases([*told, *holds]), *record.told])
    texts = ((at, with_process_names(rewritten(text, names.name_for), name_of)) for at, text in events)
    lines = [f"{(at - seen.began) * 1000:8.0f} ms  {capitalized(text)}" for at, text in texts]
    if untold := len(runs) - len(told):
        lines.insert(0, f"  This story leaves out {counted(untold, 'job')} that began only once.")
    return lines


def held_in(lease: Execution) -> str:
    """Return the job or the lock of a row of the ledger."""
    return lease.job_id if lease.job_id.startswith("lock ") else job(lease.job_id)


def names_of(leases: Sequence[Execution], letters: Mapping[str, str]) -> Names:
    """Name the jobs and tokens. Without `letters`, the jobs are named in the order of ids."""
    jobs = sorted({each.job_id for each in leases if not each.job_id.startswith("lock ")})
    tokens = {fence: number for number, fence in enumerate(sorted(each.fence for each in leases), 1)}
    return Names(dict(letters) or {job_id: job_letter(number) for number, job_id in enumerate(jobs)}, tokens)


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
        targets = listed([*map(client, fault.nodes)]) if fault.role == "client" else ", ".join(fault.targets)
        yield fault.began, fill("Fault `{}` on {}, {}.", fault.kind, targets or "nobody", length)


def _of_leases(leases: Sequence[Execution]) -> Iterator[tuple[float, str]]:
    offset = trio.current_time() - time.time()
    for each in leases:
        who = client(each.node % LEDGER_OFFSET)
        what = held_in(each)
        yield each.started + offset, fill("{} gets {} with {}.", who, what, token(each.fence))
        if each.ending:
            yield each.ended + offset, fill("{} {} {}.", who, ENDINGS[each.ending], what)
