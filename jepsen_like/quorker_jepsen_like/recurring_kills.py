"""Kills leaders while recurring jobs fire every second. Each slot must make exactly one job.

    python -m quorker_jepsen_like.recurring_kills --seconds 30 [--recurring 100] [--seed 7]

Three members run as processes. Misfire is "all", so slots that pass without a leader make a job as
well.
"""

import time
from collections import Counter
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from pathlib import Path
from random import Random
from typing import Final, NamedTuple

import trio

from quorker.application import App
from quorker.demo.ledger import read_ledger
from quorker.demo.verdict import JobRecord, RunVerdict, counted
from quorker_core.jobs.schedules.commands import RECURRING_HEADER, SLOT_HEADER
from quorker_jepsen_like.enqueues import settled_jobs
from quorker_jepsen_like.processes import ProcessCluster
from quorker_jepsen_like.recorded_tasks import recorded_app
from quorker_jepsen_like.runner import Say, exit_code_of, parser_of, report_plan
from quorker_jepsen_like.waiting import poll

EVERY_SECOND: Final = "* * * * * *"
SECOND_MS: Final = 1000
OPTIONS: Final = ("--workers", "8")
GAP_SECONDS: Final = (1.0, 3.0)  # the time between the election of a leader and its kill
CATCH_UP_SECONDS: Final = 60.0


class Lifetime(NamedTuple):
    """Describes the life of a recurring job: when it was created, and the last time for which it
    was due."""

    created_wt: int
    last_slot_wt: int

    def slots(self) -> range:
        """Return every whole second after the job's creation, up to and including its last slot, in
        ms."""
        return range(
            self.created_wt - self.created_wt % SECOND_MS + SECOND_MS, self.last_slot_wt + 1, SECOND_MS
        )


@dataclass(frozen=True, slots=True)
class SlotVerdict(RunVerdict):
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
    spans: Mapping[str, Lifetime], jobs: Mapping[str, JobRecord], ran: Iterable[str], kills: int
) -> SlotVerdict:
    """Check that each slot (a time at which a recurring job is due) made exactly one job. `jobs`
    has all jobs of the store, and `ran` has the job id of each recorded run."""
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


class SlotPlan:
    """Creates recurring jobs, kills leaders, and then checks that each slot made one job."""

    def __init__(self, directory: Path, seconds: float, recurring: int, seed: int, say: Say) -> None:
        self.cluster = ProcessCluster(directory, 3, options=OPTIONS)
        self._seconds = seconds
        self._recurring = recurring
        self._draw = Random(f"{seed} recurring kills")
        self._say = say
        self._kills = 0
        self._spans: dict[str, Lifetime] = {}

    async def load(self, healed: trio.Event, task_status: trio.TaskStatus[None]) -> None:
        app = recorded_app()
        async with app.connect(*self.cluster.addresses.values()):
            await _make(app, self._recurring)
            task_status.started()
            await healed.wait()
            await _caught_up(app, time.time())
            self._spans = await _stop(app)

    async def inject_faults(self) -> None:
        """Kill leaders until the time is up, and at least once."""
        end = trio.current_time() + self._seconds
        while not self._kills or trio.current_time() < end:
            leader = await self.cluster.wait_leader()
            await trio.sleep(self._draw.uniform(*GAP_SECONDS))
            await self.cluster.kill(leader)
            self._kills += 1
            self._say(f"leader {leader} killed")
            await self.cluster.wait_leader(leader)
            await self.cluster.start(leader)

    async def judge(self) -> SlotVerdict:
        jobs = await settled_jobs(self.cluster.addresses.values())
        ran = [execution.job_id for execution in read_ledger(self.cluster.ledger)]
        return judge_slots(self._spans, jobs, ran, self._kills)


async def _make(app: App, recurring: int) -> None:
    call = app.tasks["deliver"].call(0.0, b"")

    async def make(recurring_id: str) -> None:
        await app.schedules.aset(recurring_id, call, cron=EVERY_SECOND, misfire="all")

    async with trio.open_nursery() as nursery:
        for number in range(recurring):
            nursery.start_soon(make, f"slot-{number:04}")


async def _caught_up(app: App, until: float) -> None:
    """Wait until every schedule has fired its slots up to the time `until`."""

    async def ask() -> bool | None:
        known = await app.schedules.alist()
        return all(each.last_slot and each.last_slot.timestamp() >= until - 1 for each in known) or None

    await poll(ask, "every slot has fired", CATCH_UP_SECONDS)


async def _stop(app: App) -> dict[str, Lifetime]:
    """Pause all recurring jobs, and return the creation time and the last slot of each."""
    spans: dict[str, Lifetime] = {}

    async def stop(recurring_id: str) -> None:
        await app.schedules.apause(recurring_id, reason="end of the run")
        known = await app.schedules.aget(recurring_id)
        assert known.last_slot is not None
        spans[recurring_id] = Lifetime(
            *(round(each.timestamp() * 1000) for each in (known.created, known.last_slot))
        )

    async with trio.open_nursery() as nursery:
        for each in await app.schedules.alist():
            nursery.start_soon(stop, each.id)
    return spans


async def recurring_kills(seconds: float, recurring: int, seed: int, say: Say) -> SlotVerdict:
    """Run the whole test in a temporary directory, and return its verdict."""
    return await report_plan(lambda directory: SlotPlan(directory, seconds, recurring, seed, say), seed, say)


def main() -> int:
    parser = parser_of("recurring_kills", __doc__)
    parser.add_argument("--seconds", type=float, default=30.0)
    parser.add_argument("--recurring", type=int, default=100)
    given = parser.parse_args()
    return exit_code_of(recurring_kills, given.seconds, given.recurring, given.seed)


if __name__ == "__main__":
    raise SystemExit(main())
