"""Kills leaders while recurring jobs fire every second. Each slot must make exactly one job.

    python -m quorker_jepsen_like.recurring_kills --seconds 30 [--recurring 100] [--seed 7]

Three members run as processes. Misfire is "all", so slots that pass without a leader make a job as
well.
"""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from functools import partial
from random import Random
from typing import Any, Final, NamedTuple

import trio

from quorker.application import App
from quorker.demo.ledger import read_ledger
from quorker.demo.story import wait_settled
from quorker.demo.verdict import Verdict, counted
from quorker_core.jobs.schedules.commands import RECURRING_HEADER, SLOT_HEADER
from quorker_jepsen_like.kill_single import read_jobs
from quorker_jepsen_like.processes import ProcessCluster, Say, exit_code_of, judged_run, parser_of
from quorker_jepsen_like.recorded_tasks import recorded_app
from quorker_jepsen_like.waiting import poll

EVERY_SECOND: Final = "* * * * * *"
SECOND_MS: Final = 1000
OPTIONS: Final = ("--workers", "8")
GAP_SECONDS: Final = (1.0, 3.0)  # between the election of a leader and its kill
CATCH_UP_SECONDS: Final = 60.0


class Span(NamedTuple):
    """Describes the life of a recurring job: when it was created, and its last slot."""

    created_wt: int
    last_slot_wt: int

    def slots(self) -> range:
        """Return every whole second after the job's creation, up to and including its last slot, in
        ms."""
        return range(
            self.created_wt - self.created_wt % SECOND_MS + SECOND_MS, self.last_slot_wt + 1, SECOND_MS
        )


@dataclass(frozen=True, slots=True)
class SlotVerdict(Verdict):
    kills: int = counted("leaders killed")
    expected: int = counted("slots")
    made: int = counted("jobs made")
    missing: int = counted("slots without a job", wrong=True)
    doubled: int = counted("slots with several jobs", wrong=True)
    strays: int = counted("jobs of no slot", wrong=True)
    unfinished: int = counted("jobs that did not succeed", wrong=True)
    not_run: int = counted("jobs that no worker ran", wrong=True)
    repeated: int = counted("ran more than once")

    @property
    def is_good(self) -> bool:
        return self.expected > 0 and not self.wrong


def judge_slots(
    spans: Mapping[str, Span], jobs: Mapping[str, Mapping[str, Any]], ran: Iterable[str], kills: int
) -> SlotVerdict:
    """Check that each slot made exactly one job. `jobs` has all jobs of the store, and `ran` the
    job of each recorded run."""
    made = Counter(
        (job["headers"].get(RECURRING_HEADER), job["headers"].get(SLOT_HEADER)) for job in jobs.values()
    )
    expected = {(each, str(slot)) for each, span in spans.items() for slot in span.slots()}
    executions = Counter(ran)
    return SlotVerdict(
        kills=kills,
        expected=len(expected),
        made=len(jobs),
        missing=len(expected - made.keys()),
        doubled=sum(count > 1 for count in made.values()),
        strays=len(made.keys() - expected),
        unfinished=sum(job["state"] != "Succeeded" for job in jobs.values()),
        not_run=len(jobs.keys() - executions.keys()),
        repeated=sum(count > 1 for count in executions.values()),
    )


class SlotRun:
    """Creates recurring jobs, kills leaders, and then checks that each slot made exactly one
    job."""

    def __init__(self, cluster: ProcessCluster, seed: int, say: Say) -> None:
        self.kills = 0
        self._cluster = cluster
        self._draw = Random(f"{seed} recurring kills")
        self._say = say

    async def run(self, seconds: float, recurring: int) -> SlotVerdict:
        app = recorded_app()
        async with app.connect(*self._cluster.addresses.values()) as attached:
            await _make(app, recurring)
            await self._kill_leaders(seconds)
            await _caught_up(app, time.time())
            spans = await _stop(app)
            await wait_settled(attached.connection)
            jobs = await read_jobs(attached.connection)
        ran = [execution.job_id for execution in read_ledger(self._cluster.ledger)]
        return judge_slots(spans, jobs, ran, self.kills)

    async def _kill_leaders(self, seconds: float) -> None:
        """Kill leaders for this many seconds, and at least once."""
        end = trio.current_time() + seconds
        while not self.kills or trio.current_time() < end:
            leader = await self._cluster.wait_leader()
            await trio.sleep(self._draw.uniform(*GAP_SECONDS))
            await self._cluster.kill(leader)
            self.kills += 1
            self._say(f"leader {leader} killed")
            await self._cluster.wait_leader(leader)
            await self._cluster.start(leader)
        await self._cluster.wait_leader()


async def _make(app: App, recurring: int) -> None:
    call = app.tasks["deliver"].call(0.0, b"")

    async def make(recurring_id: str) -> None:
        await app.schedules.aset(recurring_id, call, cron=EVERY_SECOND, misfire="all")

    async with trio.open_nursery() as nursery:
        for number in range(recurring):
            nursery.start_soon(make, f"slot-{number:04}")


async def _caught_up(app: App, until: float) -> None:
    """Returns when every slot up to that time has fired."""

    async def ask() -> bool | None:
        known = await app.schedules.alist()
        return (
            True
            if all(each.last_slot and each.last_slot.timestamp() >= until - 1 for each in known)
            else None
        )

    await poll(ask, "every slot has fired", CATCH_UP_SECONDS)


async def _stop(app: App) -> dict[str, Span]:
    """Pause all recurring jobs, and return the creation time and the last slot of each."""
    spans: dict[str, Span] = {}

    async def stop(recurring_id: str) -> None:
        await app.schedules.apause(recurring_id, reason="end of the run")
        known = await app.schedules.aget(recurring_id)
        assert known.last_slot is not None
        spans[recurring_id] = Span(
            *(round(each.timestamp() * 1000) for each in (known.created, known.last_slot))
        )

    async with trio.open_nursery() as nursery:
        for each in await app.schedules.alist():
            nursery.start_soon(stop, each.id)
    return spans


async def recurring_kills(seconds: float, recurring: int, seed: int, say: Say) -> SlotVerdict:
    """Run the whole test in a temporary directory, and return its verdict."""
    members = partial(ProcessCluster, count=3, options=OPTIONS)
    return await judged_run(
        members, lambda cluster: SlotRun(cluster, seed, say).run(seconds, recurring), seed, say
    )


def main() -> int:
    parser = parser_of("recurring_kills", __doc__)
    parser.add_argument("--seconds", type=float, default=30.0)
    parser.add_argument("--recurring", type=int, default=100)
    given = parser.parse_args()
    return exit_code_of(recurring_kills, given.seconds, given.recurring, given.seed)


if __name__ == "__main__":
    raise SystemExit(main())
