"""Ordered keys on three member processes, whose jobs fail and whose leader is killed."""

from collections import defaultdict
from itertools import groupby

import pytest

from quorker import App, JobFailed, Retry
from quorker.members.local_members import LocalMembers
from quorker_jepsen_like.waiting import wait_until

KEYS, NUMBERS = 1000, 3
TASKS = """
import asyncio
from pathlib import Path

from quorker import App, current_job

app = App("bank")
HERE = Path(__file__).parent


def note(text):
    with open(HERE / "runs", "a") as runs:
        runs.write(text + "\\n")


@app.task
async def book(account, number):
    note(f"{account} {number} began")
    while account >= 900 and not (HERE / "killed").exists():
        await asyncio.sleep(0.1)
    if account == -1 and number == 0 or current_job.attempt == 1 and (account + number) % 7 == 0:
        raise OSError("no answer")
    note(f"{account} {number} ended")
"""


@pytest.mark.slow
@pytest.mark.timeout(300)
@pytest.mark.trio
async def test_jobs_with_an_ordered_key_stay_in_order_despite_failures_and_a_killed_leader(
    tmp_path, monkeypatch
):
    (tmp_path / "bank.py").write_text(TASKS)
    (runs := tmp_path / "runs").touch()
    monkeypatch.chdir(tmp_path)
    app = App("bank")

    @app.task(ordered="{account}", retry=Retry(max=1, delays=[0.05]))
    async def book(account, number): ...

    def fill_every_slot():
        return sum(int(line.split()[0]) >= 900 for line in runs.read_text().splitlines()) >= 3 * 20

    members = LocalMembers(tmp_path, 3, "bank:app", options=["--workers", "20"])
    try:
        await members.start_all()
        async with app.connect(*members.addresses.values()) as opened:
            calls = [book.call(key, number) for key in range(-1, KEYS) for number in range(NUMBERS)]
            jobs = await app.aenqueue_many(calls)
            await wait_until(fill_every_slot, "every member runs jobs that wait for the kill", 200)
            await members.kill((await opened.connection.status()).leader or 1)
            (tmp_path / "killed").touch()
            for last in jobs[2 * NUMBERS - 1 :: NUMBERS]:
                await last.aresult(timeout=200)
            with pytest.raises(JobFailed):
                await jobs[0].aresult(timeout=200)
            held = await app.limits.aheld()
    finally:
        await members.stop_all()

    assert [(each.key, each.job_id, each.waiting) for each in held] == [("book/-1", jobs[0].id, NUMBERS - 1)]
    events = defaultdict(list)
    for line in runs.read_text().splitlines():
        account, number, event = line.split()
        events[int(account)].append((int(number), event))
    assert set(events.pop(-1)) == {(0, "began")}
    assert len(events) == KEYS
    for account, seen in events.items():
        last_events = [[*of_job][-1] for _, of_job in groupby(seen, lambda each: each[0])]
        assert last_events == [(number, "ended") for number in range(NUMBERS)], (account, seen)
