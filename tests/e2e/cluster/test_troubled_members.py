"""What operators see when a member dies, has a wrong clock, or is left without a majority."""

import re
import subprocess
import sys
from contextlib import contextmanager

import pytest

from quorker import App
from quorker.cli import main
from quorker.members.loopback_addresses import free_addresses
from quorker_jepsen_like.commands import COMMAND_SCRIPT
from quorker_jepsen_like.waiting import until, wait_until

pytestmark = pytest.mark.slow

TASKS = """
import trio
from quorker import App

app = App("shop")


@app.task(runs_in="trio")
async def endless():
    await trio.sleep_forever()
"""
HOUR_AHEAD = "import time; right = time.time_ns; time.time_ns = lambda: right() + 3600 * 10**9; "
SLOTS = 200

app = App("shop")


@app.task
async def endless(): ...


@contextmanager
def three_members(directory, before=""):
    """Yield the first member, and the process of the third, which runs `before` and has the only
    worker."""
    (directory / "tasks.py").write_text(TASKS)
    members = dict(enumerate(free_addresses(3), 1))
    listed = ",".join(f"{node}={address}" for node, address in members.items())
    words = f"node tasks:app --id 3 --data 3 --listen {members[3]} --members {listed} --workers {SLOTS}"
    first, second = (
        own.node(
            directory / str(node),
            node_id=node,
            listen=members[node],
            members=members,
            workers=0,
            rejoin_if_empty=False,
        )
        for node, own in ((1, app), (2, App("shop")))
    )
    command = [sys.executable, "-c", before + COMMAND_SCRIPT, *words.split(), "--no-rejoin-if-empty"]
    with subprocess.Popen(command, cwd=directory) as third:
        try:
            with first as connection, second:
                yield connection, third
        finally:
            third.kill()


def test_killed_member_gets_no_new_job_and_keeps_its_lease(tmp_path):
    with three_members(tmp_path) as (_, third):
        jobs = [endless.enqueue()]
        until(lambda: jobs[0].state() == "Processing", "the third member runs a job")
        third.kill()
        until(lambda: jobs.append(endless.enqueue()) or jobs[-1].state() == "Enqueued", "a job waits")
        assert len(jobs) <= SLOTS, "the dead member got a job for each of its slots"
        assert jobs[0].state() == "Processing"


def test_wrong_clock_is_named_in_log_and_status(tmp_path, caplog, capsys):
    differs = re.compile(r"is 3,[56]\d\d s (ahead of|behind)")  # "behind" appears if the third member leads
    with three_members(tmp_path, HOUR_AHEAD) as (first, _):
        until(lambda: differs.search(caplog.text), "the log names the wrong clock")
        assert main(["status", "--address", first.address]) == 0
    assert differs.search(capsys.readouterr().out)


@pytest.mark.trio
async def test_lost_majority_and_its_return_are_logged(cluster, caplog, monkeypatch):
    monkeypatch.setattr("quorker_transport.status_log.CLEARED_MS", 0)
    await cluster.stop(2, 3)
    await wait_until(lambda: "member 1 knows no leader" in caplog.text, "the log names the lost majority")
    await cluster.start(2, 3)
    await wait_until(
        lambda: "node 1 no longer reports [no_leader]" in caplog.text, "the log names its return"
    )
    assert caplog.text.count("member 1 knows no leader") == 1
