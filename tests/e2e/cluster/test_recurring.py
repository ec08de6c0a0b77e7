"""Recurring jobs on three real members: declarations, edits, missed slots and killed leaders.

`python -m quorker_jepsen_like.recurring_kills` runs the test with killed leaders for longer.
"""

import logging
import secrets
from collections.abc import AsyncIterator, Callable, Mapping
from itertools import pairwise
from pathlib import Path
from typing import Any

import pytest
import trio

from quorker import App, RecurringJob, current_job
from quorker.members.loopback_addresses import free_addresses
from quorker_core.jobs.commands.bounds import MISFIRE
from quorker_core.jobs.commands.catalogue import ClaimDigest, KeepAlive, NewJob
from quorker_core.jobs.schedules.commands import RECURRING_HEADER, SLOT_HEADER, AdvanceRecurring, SetRecurring
from quorker_jepsen_like.recurring_kills import Lifetime, judge_slots, recurring_kills
from quorker_jepsen_like.waiting import poll, wait_until
from quorker_transport.clock import wall_ms
from quorker_transport.member.node import Node
from tests.support.local_cluster import local_cluster, written

RECURRING = 100
KEEP_ALIVES = 3
SECONDS = 8.0


# ------------------------------------------------------------------ declared, edited, paused,
# triggered


def make_app(seen: list[Any]) -> App:
    """Return an app with the same code for each member."""
    app = App("shop")

    @app.recurring("* * * * * *", id="tick", tags=["v1"])
    async def tick(version: int = 1) -> None:
        seen.append((current_job.recurring_id, current_job.slot, version))

    @app.recurring("@yearly", tz="Europe/Berlin")
    async def rare() -> str:
        return f"{current_job.recurring_id} {current_job.slot}"

    return app


@pytest.fixture
async def apps(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> AsyncIterator[tuple[dict[int, App], list[Any]]]:
    """Return three members that have already declared their schedules, which later would undo an
    edit."""
    caplog.set_level(logging.DEBUG, "quorker")
    seen: list[Any] = []
    addresses = dict(enumerate(free_addresses(3), 1))
    apps = {node_id: make_app(seen) for node_id in addresses}
    async with trio.open_nursery() as nursery:
        for node_id, app in apps.items():
            await nursery.start(serve, app, tmp_path / str(node_id), node_id, addresses)
        await wait_until(lambda: caplog.text.count("has declared") == len(apps), "all have declared")
        yield apps, seen
        nursery.cancel_scope.cancel()


async def serve(
    app: App, data: Path, node_id: int, addresses: Mapping[int, str], task_status: trio.TaskStatus[None]
) -> None:
    door = app.node(
        data,
        node_id=node_id,
        listen=addresses[node_id],
        members=addresses,
        rejoin_if_empty=False,
        profile="fast",
        workers=2,
    )
    async with door:
        task_status.started()
        await trio.sleep_forever()


async def until(app: App, recurring_id: str, holds: Callable[[RecurringJob], object]) -> RecurringJob:
    async def ask() -> RecurringJob | None:
        known = await app.schedules.aget(recurring_id)
        return known if holds(known) else None

    return await poll(ask, f"{recurring_id} is as expected")


@pytest.mark.slow
@pytest.mark.trio
async def test_schedule_declared_by_three_members_fires_once_for_each_scheduled_time(
    apps: tuple[dict[int, App], list[Any]],
) -> None:
    members, seen = apps
    await until(members[1], "tick", lambda known: known.fired >= 2)
    await members[2].schedules.apause("tick")
    known = await until(members[3], "tick", lambda known: known.is_paused)
    await wait_until(lambda: len(seen) == known.fired, "all that fired has run")
    slots = sorted(slot for _, slot, _ in seen)
    assert len(set(slots)) == len(slots)
    assert slots[-1] == known.last_slot
    assert {slot.microsecond for slot in slots} == {0}
    assert (known.managed_by, known.is_paused) == ("shop", True)


@pytest.mark.slow
@pytest.mark.trio
async def test_edited_schedule_replaces_the_declared_one(apps: tuple[dict[int, App], list[Any]]) -> None:
    members, seen = apps
    await until(members[1], "tick", lambda known: known.fired >= 1)
    call = members[2].tasks["tick"].call(2)
    assert await members[2].schedules.aset("tick", call, every=0.2) is True
    await wait_until(lambda: sum(version == 2 for _, _, version in seen) >= 3, "the new definition fires")
    known = await until(members[3], "tick", lambda known: known.every)
    assert (known.cron, known.args) == ("", [2])
    slots = {version: [slot for _, slot, each in seen if each == version] for version in (1, 2)}
    assert max(slots[1]) <= min(slots[2])
    assert await members[1].schedules.aremove("tick") is True


@pytest.mark.slow
@pytest.mark.trio
async def test_triggering_a_schedule_runs_a_job_at_once_and_does_not_change_its_next_run(
    apps: tuple[dict[int, App], list[Any]],
) -> None:
    members, _ = apps
    planned = await until(members[1], "rare", lambda known: known.next_slot)
    job = await members[2].schedules.atrigger("rare")
    assert await members[3].job(job.id).aresult() == "rare None"
    known = await until(members[1], "rare", lambda known: known.fired)
    assert (known.fired, known.last_job, known.last_slot) == (1, job.id, None)
    assert known.next_slot == planned.next_slot


# ------------------------------------------------------------------ log entries


@pytest.mark.slow
@pytest.mark.trio
async def test_idle_cluster_with_recurring_jobs_writes_only_keep_alives(tmp_path: Path) -> None:
    async with local_cluster(tmp_path) as cluster:
        leader = await cluster.elect(1)
        for number in range(RECURRING):
            await leader.submit(SetRecurring(f"rare-{number}", NewJob("t"), "0 0 0 1 1 *", "Europe/Berlin"))
        await wait_until(lambda: all_planned(leader), "all are planned")
        first = await cluster.wait_equal() + 1
        await wait_until(lambda: len(written(leader, first)) >= KEEP_ALIVES, "sessions are renewed")
        kinds = {type(command) for command in written(leader, first)}
        # A digest claim is only added to entries that are written anyway.
        assert kinds - {ClaimDigest} == {KeepAlive}


def all_planned(node: Node) -> bool:
    entries = node.replica.store.recurring.values()
    return len(entries) == RECURRING and all(entry.next_wt for entry in entries)


@pytest.mark.slow
@pytest.mark.trio
async def test_jobs_due_together_are_enqueued_by_one_entry(tmp_path: Path) -> None:
    async with local_cluster(tmp_path) as cluster:
        leader = await cluster.elect(1)
        for number in range(RECURRING):
            await leader.submit(SetRecurring(f"tick-{number}", NewJob("t"), "* * * * * *"))
        await wait_until(lambda: all_planned(leader), "all are planned")
        first, before = leader.replica.store_index + 1, len(leader.replica.store.jobs)
        await wait_until(
            lambda: len(leader.replica.store.jobs) >= before + 3 * RECURRING, "three slots of each fire"
        )
        advances = [each for each in written(leader, first) if isinstance(each, AdvanceRecurring)]
        made = sum(len(step.slots) for command in advances for step in command.steps)
        assert made >= 3 * RECURRING
        assert len(advances) <= 2 * made // RECURRING


# ------------------------------------------------------------------ missed slots

PERIOD_MS = 50
GRACE_MS = 3 * PERIOD_MS
"""Together, these times are shorter than the first election of starting members."""
MISFIRES: dict[MISFIRE, int] = {"once": 0, "all": 0, "skip": GRACE_MS}


def slots_of(node: Node) -> dict[str, list[int]]:
    """The slots that have a job, by recurring job, in wall-clock ms."""
    found: dict[str, list[int]] = {name: [] for name in MISFIRES}
    for job in node.replica.store.jobs.values():
        headers = dict(job.spec.headers)
        found[headers[RECURRING_HEADER]].append(int(headers[SLOT_HEADER]))
    return {name: sorted(slots) for name, slots in found.items()}


@pytest.mark.slow
@pytest.mark.trio
async def test_missed_slots_follow_the_misfire_policy(tmp_path: Path) -> None:
    async with local_cluster(tmp_path) as cluster:
        leader = await cluster.elect(1)
        for name, grace_ms in MISFIRES.items():
            command = SetRecurring(name, NewJob("t"), every_ms=PERIOD_MS, misfire=name, grace_ms=grace_ms)
            await leader.submit(command)
        await wait_until(lambda: all(slots_of(leader).values()), "all fire")
        await cluster.stop(1, 2, 3)
        stopped = wall_ms()
        await cluster.start(1, 2, 3)
        leader = await cluster.wait_leader()
        await wait_until(
            lambda: all(slots[-1] >= stopped for slots in slots_of(leader).values()), "all go on"
        )
        slots = slots_of(leader)
    first = {name: min(slot for slot in slots[name] if slot >= stopped) for name in MISFIRES}
    assert {later - earlier for earlier, later in pairwise(slots["all"])} == {PERIOD_MS}
    assert first["all"] < stopped + PERIOD_MS < first["skip"]
    assert first["once"] - GRACE_MS <= first["skip"] < first["once"] - PERIOD_MS, (
        "only one for all, the latest"
    )


# ------------------------------------------------------------------ killed leaders


@pytest.mark.slow
@pytest.mark.trio
async def test_each_scheduled_time_enqueues_one_job_while_leaders_are_killed() -> None:
    verdict = await recurring_kills(SECONDS, RECURRING, secrets.randbelow(2**32), print)
    assert verdict.is_good, verdict
    assert verdict.kills >= 1
    assert verdict.expected >= RECURRING * SECONDS


SPANS = {"a": Lifetime(10_500, 12_000)}


def job(slot: int, state: str = "Succeeded", recurring_id: str = "a") -> dict[str, Any]:
    return {"headers": {"quorker-recurring": recurring_id, "quorker-slot": str(slot)}, "state": state}


def test_checker_accepts_one_job_for_each_slot() -> None:
    verdict = judge_slots(SPANS, {"1": job(11_000), "2": job(12_000)}, ["1", "2", "2"], 1)
    assert verdict.is_good
    assert (verdict.expected, verdict.made, verdict.repeated) == (2, 2, 1)


@pytest.mark.parametrize(
    ("jobs", "wrong"),
    [
        ({"1": job(11_000)}, "missing"),
        ({"1": job(11_000), "2": job(12_000), "3": job(12_000)}, "doubled"),
        ({"1": job(11_000), "2": job(12_000), "3": job(11_500)}, "strays"),
        ({"1": job(11_000), "2": job(12_000), "3": job(10_000)}, "strays"),
        ({"1": job(11_000), "2": job(12_000), "3": job(12_000, recurring_id="b")}, "strays"),
        ({"1": job(11_000), "2": job(12_000, "Enqueued")}, "unfinished"),
    ],
)
def test_checker_reports_a_schedule_slot_with_wrong_jobs(jobs: dict[str, Any], wrong: str) -> None:
    verdict = judge_slots(SPANS, jobs, list(jobs), 0)
    assert not verdict.is_good
    assert getattr(verdict, wrong) == 1


def test_job_that_never_ran_is_reported() -> None:
    verdict = judge_slots(SPANS, {"1": job(11_000), "2": job(12_000)}, ["1"], 0)
    assert (verdict.is_good, verdict.not_run) == (False, 1)
