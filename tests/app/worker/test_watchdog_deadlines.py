"""When the watchdog kills, mostly in virtual time."""

import math
import os
import subprocess
import sys
import time
from unittest.mock import MagicMock, Mock

import pytest
import trio

from quorker.worker import watchdog, watchdog_process
from quorker.worker.watchdog import Watchdog
from quorker.worker.watchdog_process import IDLE, LEASE, ORDER, VERDICT

GROUP = 77
NO_GROUP = 2**31 - 1  # above the largest process id


def kills_after(monkeypatch, *orders, closed_at=20.0):
    """Run the watchdog's loop until its pipe is closed. Return the kills and the verdicts."""
    (incoming, sending), (verdicts, reporting), clock, kills = os.pipe(), os.pipe(), [0.0], []
    os.set_blocking(incoming, False)
    os.write(sending, b"".join(ORDER.pack(*order) for order in orders))

    def sleep(seconds):
        clock[0] += seconds
        if clock[0] >= closed_at:
            os.close(sending)

    monkeypatch.setattr(watchdog_process, "time", Mock(sleep=sleep, clock_gettime=lambda _: clock[0]))
    monkeypatch.setattr(watchdog_process, "select", Mock(select=lambda *_: clock[0] and sleep(closed_at)))
    monkeypatch.setattr(watchdog_process, "kill_with_descendants", lambda group: kills.append(clock[0]))
    watchdog_process.watch(incoming, reporting)
    os.close(reporting)
    os.close(incoming)
    with open(verdicts, "rb") as pipe:
        return kills, [*VERDICT.iter_unpack(pipe.read())]


@pytest.mark.parametrize(("lease", "timeout"), [(8.01, math.inf), (9.0, 3.01)])
def test_task_is_killed_within_50_ms_of_its_lease_or_timeout(monkeypatch, lease, timeout):
    (killed_at,), verdicts = kills_after(monkeypatch, (LEASE, lease), (GROUP, timeout))
    assert 0 <= killed_at - min(lease, timeout) <= 0.05
    assert verdicts == [(GROUP, lease < timeout)]


def test_task_that_has_ended_is_not_killed(monkeypatch):
    assert kills_after(monkeypatch, (LEASE, 8.0), (GROUP, 3.0), (GROUP, IDLE)) == ([], [])


def test_task_is_killed_within_50_ms_of_the_death_of_its_worker(monkeypatch):
    (killed_at,), _ = kills_after(monkeypatch, (LEASE, 8.0), (GROUP, math.inf), closed_at=1.01)
    assert killed_at <= 1.06


@pytest.mark.linux  # only Linux has a clock that would stop
def test_clock_of_the_watchdog_counts_while_the_machine_is_suspended(monkeypatch):
    monkeypatch.setattr(watchdog_process, "time", Mock(clock_gettime=lambda clock: clock))
    assert watchdog_process.now() == time.CLOCK_BOOTTIME


def test_watchdog_outlasts_a_stop_signal_to_all_processes():
    """A verdict for a process group that cannot exist shows that the watchdog still works."""
    command = [sys.executable, "-I", "-S", watchdog_process.__file__]
    with subprocess.Popen(command, bufsize=0, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        for _ in range(2):
            process.stdin.write(ORDER.pack(NO_GROUP, 1e-9))
            assert process.stdout.read(VERDICT.size) == VERDICT.pack(NO_GROUP, False)
            process.terminate()


class Started(list):
    """Stands in for the watchdog processes that a worker starts."""

    def start(self, *_, **__):
        (orders, stdin), (stdout, verdicts) = os.pipe(), os.pipe()
        process = MagicMock(pipes=(orders, stdin, stdout, verdicts))
        process.stdin.fileno.return_value, process.stdout.fileno.return_value = stdin, stdout
        process.poll.return_value = None
        process.kill.side_effect = lambda: setattr(process.poll, "return_value", -9)
        os.set_blocking(orders, False)
        self.append(process)
        return process

    def deadlines(self):
        """Return the newest deadlines that the latest process has been sent."""
        return dict(ORDER.iter_unpack(os.read(self[-1].pipes[0], 1 << 16)))


@pytest.fixture
def started(monkeypatch):
    processes = Started()
    monkeypatch.setattr(watchdog, "subprocess", Mock(Popen=processes.start))
    monkeypatch.setattr(watchdog, "now", trio.current_time)
    yield processes
    for process in processes:
        for pipe in process.pipes:
            os.close(pipe)


@pytest.mark.trio
async def test_watchdog_gets_the_current_end_of_the_lease_with_each_job(autojump_clock, started):
    dog = Watchdog(lambda: 8.0)
    dog.start()
    await trio.sleep(60)
    dog.watch(GROUP, 3.0)
    assert started.deadlines() == {LEASE: 68.0, GROUP: pytest.approx(63.1)}


@pytest.mark.trio
async def test_watchdog_that_reads_no_orders_is_replaced_within_a_second(autojump_clock, started, nursery):
    dog = Watchdog(lambda: 8.0 - trio.current_time())
    dog.start()
    nursery.start_soon(dog.renew)
    await trio.sleep(0.1)
    for _ in range(10_000):  # These fill its pipe.
        dog.watch(GROUP, 3.0)
    await trio.sleep(1)
    assert len(started) == 2
    assert started.deadlines() == {LEASE: 8.0, GROUP: pytest.approx(3.2)}


@pytest.mark.trio
async def test_freeze_while_the_lease_is_read_does_not_delay_the_kill(mock_clock, started):
    def read_and_freeze():
        left = 8.0 - trio.current_time()
        mock_clock.jump(5)
        return left

    Watchdog(read_and_freeze).start()
    assert started.deadlines() == {LEASE: 8.0}


@pytest.mark.trio
async def test_watchdog_that_cannot_start_for_a_while_gets_its_orders_later(autojump_clock, started, nursery):
    dog = Watchdog(lambda: 8.0 - trio.current_time())
    dog.start()
    nursery.start_soon(dog.renew)
    dog.watch(GROUP, 3.0)
    started[0].kill()
    watchdog.subprocess.Popen = Mock(side_effect=OSError("no memory"))
    await trio.sleep(1)
    dog.watch(GROUP, 5.0)
    watchdog.subprocess.Popen = started.start
    await trio.sleep(1)
    assert len(started) == 2
    assert started.deadlines() == {LEASE: 8.0, GROUP: pytest.approx(6.1)}
