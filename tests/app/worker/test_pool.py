"""Runs: several jobs that a worker process gets in one message."""

import importlib
import math
import os
import threading
from pathlib import Path

import pytest
import trio

from quorker.options import ProcessLimits
from quorker.runtime.importing import ModuleLocation
from quorker.telemetry.messaging import WorkerCounts
from quorker.values.payload import decode_result, encode_call
from quorker.worker.child_protocol import ChildCall
from quorker.worker.children import GATHERED_BYTES_MAX, Done
from quorker.worker.pool import Preload, open_child_pool
from quorker.worker.prefetch_backlog import Backlog, GrantedJob, PrefetchRun
from quorker_core.jobs.commands.new_job import JobGrant
from quorker_jepsen_like.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.trio]
FUNCTIONS = str(Path(__file__).with_name("short_functions.py"))
PRELOAD = Preload([ModuleLocation("short_functions", FUNCTIONS)], None)


async def say_yes(_):
    return ["value", True]


class Slot:
    """One slot of a worker that holds a prefetched job for each action."""

    def __init__(self, folder, actions):
        self.file = folder / "starts"
        self.file.touch()
        self.backlog = Backlog(1)
        self.run = PrefetchRun(self.backlog, lambda: None)
        self.outcomes, self.lines, self.gathered = [], [], []
        for number, action in enumerate(actions):
            args = encode_call((str(self.file), number, action), {}, bytes_max=1000)
            grant = JobGrant(f"J{number}", number, "default", "act", args, 1, 0, 0, 1, is_prefetched=True)
            self.backlog.add([GrantedJob(grant, math.inf, threading.Event(), None)])

    async def one_run(self, pool, timeout=None):
        job = self.backlog.held.popleft()
        while job:
            call = ChildCall("short_functions", FUNCTIONS, "act", 1 << 20, timeout, job.grant)
            call = call._replace(gathered_bytes_max=GATHERED_BYTES_MAX)
            outcome = await pool.run(call, say_yes, lambda notes: self.lines.extend(notes.lines), self.run)
            self.outcomes.append(
                decode_result(outcome.result)[0] if isinstance(outcome, Done) else outcome.kind
            )
            for each, result in self.run.take_succeeded(None) if self.run.following else ():
                self.outcomes.append(decode_result(result)[0])
                self.gathered.append(each.grant.token)
            job = self.run.following and self.run.following.popleft()

    @property
    def started(self):
        return [*map(int, self.file.read_text().split())]

    @property
    def held(self):
        return [job.grant.token for job in self.backlog.held]


@pytest.fixture
def run_seconds(monkeypatch):
    return lambda seconds: monkeypatch.setattr("quorker.worker.pool.RUN_SECONDS", seconds)


@pytest.fixture
def only_the_bell_wakes(monkeypatch, run_seconds):
    run_seconds(600)
    monkeypatch.setattr("quorker.worker.children.GATHER_SECONDS", 600)


@pytest.mark.parametrize("preload", [None, PRELOAD], ids=["fresh", "forked"])
async def test_outcomes_gather_until_the_process_has_more_to_say(tmp_path, only_the_bell_wakes, preload):
    ends = {"": 3, "log": 3, "ask": 3, "large": 3, "fail": "ValueError", "die": "WorkerProcessDied"}
    descriptors = len(os.listdir("/dev/fd"))
    async with open_child_pool(1, preload=preload) as pool:
        for action, outcome in ends.items():
            slot = Slot(tmp_path, ["", "", "", action, ""])
            await slot.one_run(pool)
            assert slot.outcomes == [0, 1, 2, outcome, *([] if action == "die" else [4])]
            assert slot.gathered == ([1, 2] if action else [1, 2, 3])
            assert slot.lines == (["line 3"] if action == "log" else [])
    assert (slot.held, pool.ended) == ([4], {"died": 1})
    assert len(os.listdir("/dev/fd")) <= descriptors


@pytest.mark.parametrize("change", [{"task": "other"}, {"timeout_ms": 1000}], ids=["task", "timeout"])
async def test_run_ends_before_a_job_with_another_task_or_timeout(tmp_path, change):
    """A process runs all jobs of a run with the function and the timeout of the first."""
    slot = Slot(tmp_path, ["", "", "", ""])
    different = slot.backlog.held[2]
    different.grant = different.grant._replace(**change)
    first = slot.backlog.held.popleft()
    assert [grant.token for grant in slot.run.extend(first.grant, 10)] == [1]
    assert slot.held == [2, 3]


async def test_gathered_outcomes_do_not_wait_for_the_end_of_the_run(tmp_path, run_seconds):
    run_seconds(600)
    slot = Slot(tmp_path, ["", "", "", "wait", ""])
    async with open_child_pool(1) as pool, trio.open_nursery() as nursery:
        nursery.start_soon(slot.one_run, pool)
        await wait_until(lambda: slot.outcomes == [0, 1, 2] and 3 in slot.started, "the outcomes arrive")
        slot.file.unlink()
    assert slot.outcomes == [0, 1, 2, 3, 4]


async def test_each_job_of_a_run_is_counted_with_its_own_duration(tmp_path, monkeypatch, only_the_bell_wakes):
    for name in ("SHORT_SECONDS", "WINDOW_SECONDS", "HOLD_SECONDS"):
        monkeypatch.setattr(f"quorker.worker.prefetch_backlog.{name}", 600)
    durations, gathered, take_succeeded = [], [], PrefetchRun.take_succeeded
    monkeypatch.setattr(
        WorkerCounts, "add_attempt", lambda _, queue, seconds, failure: durations.append(seconds)
    )
    monkeypatch.setattr(
        PrefetchRun,
        "take_succeeded",
        lambda run, began: gathered.extend(run.gathered) or take_succeeded(run, began),
    )
    monkeypatch.syspath_prepend(Path(__file__).parent)
    short = importlib.import_module("short_functions")
    async with short.app.node(tmp_path / "data", workers=1) as connection:
        calls = [short.act.call(str(tmp_path / "starts"), number, "nap") for number in range(40)]
        began, jobs = trio.current_time(), await short.app.aenqueue_many(calls)
        assert [(await job.aresult(timeout=120))[0] for job in jobs] == list(range(40))
        assert gathered
        assert connection._worker.counts.started == len(durations) == 40
        assert min(durations) >= 0.01
        assert sum(durations) <= trio.current_time() - began


async def test_death_of_a_worker_process_fails_only_the_job_that_it_was_running(tmp_path, run_seconds):
    run_seconds(600)
    slot = Slot(tmp_path, ["log", "fail", "log", "die", "", ""])
    async with open_child_pool(1) as pool:
        await slot.one_run(pool)
    assert slot.outcomes == [0, "ValueError", 2, "WorkerProcessDied"]
    assert (slot.started, slot.held, slot.lines) == ([0, 1, 2, 3], [4, 5], ["line 0", "line 2"])


async def test_long_job_delays_neither_earlier_outcomes_nor_later_jobs(tmp_path):
    slot = Slot(tmp_path, ["", "hang", "", ""])

    async def work():
        while True:
            await slot.one_run(pool)

    async with open_child_pool(1) as pool, trio.open_nursery() as nursery:
        nursery.start_soon(work)
        await wait_until(
            lambda: (slot.outcomes, slot.started, slot.held) == ([0], [0, 1], [2, 3]), "the run is cut short"
        )
        nursery.cancel_scope.cancel()
    assert (slot.started, pool.ended) == ([0, 1], {"stopped": 1})


async def test_timeout_fails_only_the_running_job_and_not_the_jobs_sent_to_the_process_with_it(
    tmp_path, monkeypatch
):
    monkeypatch.setattr("quorker.worker.pool.RUN_TIMEOUT_SECONDS_MIN", 0)
    slot = Slot(tmp_path, ["hang", "", ""])
    async with open_child_pool(1) as pool:
        await slot.one_run(pool, timeout=0.05)
    assert (slot.outcomes, slot.held) == (["JobTimeout"], [1, 2])


async def test_each_job_runs_once_however_short_the_time_slice_of_the_worker_process(tmp_path, run_seconds):
    slot = Slot(tmp_path, [""] * 400)
    async with open_child_pool(1) as pool:
        while slot.held:
            run_seconds(len(slot.held) % 11 / 5000)
            await slot.one_run(pool)
    assert slot.outcomes == slot.started == list(range(400))


async def test_consecutive_jobs_obey_the_limit_of_jobs_per_process(tmp_path, run_seconds, monkeypatch):
    run_seconds(600)
    monkeypatch.setattr("quorker.worker.pool.SPREAD", 0)
    slot = Slot(tmp_path, [""] * 5)
    async with open_child_pool(1, limits=ProcessLimits(jobs=3)) as pool:
        await slot.one_run(pool)
    assert (slot.started, pool.ended) == ([0, 1, 2], {"renewed": 1})
