"""Each start has its own process id, and the signals that it sends stay in the simulation."""

import _thread
import asyncio
import os
import resource
import select
import signal
import socket
import threading
import time
from contextlib import suppress
from functools import reduce
from multiprocessing.util import Finalize
from operator import and_
from pathlib import Path
from types import ModuleType

import psutil
import pytest
import trio

from quorker_sim import Programs, Simulation
from quorker_sim.programs.databases.drivers.for_process_ids import patch_filelock
from quorker_sim.programs.databases.drivers.patches import Patches
from tests.sim.programs.running import Idle, run_call, run_script, value_of

pytestmark = pytest.mark.slow
INTERRUPTS = {
    "interrupt_main": lambda: _thread.interrupt_main(),
    "kill": lambda: os.kill(os.getpid(), signal.SIGINT),
    "raise_signal": lambda: signal.raise_signal(signal.SIGINT),
    "pthread_kill": lambda: signal.pthread_kill(threading.main_thread().ident, signal.SIGINT),
}
WAITS = {
    "sleep": lambda: time.sleep(5),
    "asyncio": lambda: asyncio.run(asyncio.sleep(5)),
    "trio": lambda: trio.run(trio.sleep, 5),
}


def run_host(main, **options):
    return run_call(lambda: time.sleep(10), {"server": main}, **options)


def seconds_until_interrupt(interrupt, wait=WAITS["sleep"], after=1):
    began = time.monotonic()
    threading.Timer(after, interrupt).start()
    with suppress(KeyboardInterrupt):
        wait()
    return round(time.monotonic() - began)


@pytest.mark.parametrize(
    ("interrupt", "wait"),
    [*((each, "sleep") for each in INTERRUPTS), ("interrupt_main", "asyncio"), ("interrupt_main", "trio")],
)
def test_thread_interrupts_the_main_thread_of_its_program(interrupt, wait):
    seen = []
    run = run_host(lambda: seen.append(seconds_until_interrupt(INTERRUPTS[interrupt], WAITS[wait]))).check()
    assert seen == [1]
    assert "sends SIGINT to itself at test_sent_signals.py:" in run.outline()


def test_interrupt_reaches_the_call_that_has_started_the_thread():
    def script(cluster, client):
        interrupt = INTERRUPTS["interrupt_main"]
        first = client.call(lambda: time.sleep(4), timeout_ms=9_000)
        others = [
            client.call(seconds_until_interrupt, interrupt, WAITS["sleep"], after, timeout_ms=9_000)
            for after in (3, 1, 1)
        ]
        yield reduce(and_, others, first)

    assert [call.value for call in run_script(script).check().history] == [None, 3, 1, 1]


def sync_program():
    threading.Timer(1, _thread.interrupt_main).start()
    time.sleep(5)


async def async_program():
    await asyncio.sleep(1)
    _thread.interrupt_main()
    await asyncio.sleep(5)


@pytest.mark.parametrize("main", [sync_program, async_program])
def test_uncaught_interrupt_is_an_error_of_the_program(main):
    assert "KeyboardInterrupt in server" in run_host(main).violation.detail
    assert "KeyboardInterrupt in c1" in run_call(main).violation.detail


def test_interrupt_without_a_handler_does_nothing():
    def call():
        signal.signal(signal.SIGINT, signal.SIG_DFL)
        _thread.interrupt_main()
        os.kill(os.getpid(), signal.SIGWINCH)
        return "alive"

    assert value_of(call) == "alive"


@pytest.mark.parametrize(
    ("end", "name"), [(lambda: os.abort(), "SIGABRT"), (lambda: os.kill(os.getpid(), 9), "SIGKILL")]
)
def test_program_can_end_itself(end, name):
    seen = []
    assert f"ends on {name}" in run_host(lambda: seen.append(end())).outline()
    assert seen == []


@pytest.mark.parametrize(
    ("send", "words"),
    [
        (lambda: os.kill(0, 0), "signals a group of processes"),
        (lambda: os.killpg(os.getpid(), 0), "signals a group of processes"),
        (lambda: os.kill(os.getppid(), signal.SIGWINCH), "signals its parent process"),
        (lambda: os.kill(os.getpid(), signal.SIGSTOP), "sends SIGSTOP"),
    ],
)
def test_other_signals_are_refused(send, words):
    assert words in run_call(send).violation.detail


def lives(pid):
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return False
    return True


def test_each_start_has_its_own_id_which_lives_only_on_its_host():
    real = os.getpid()

    def ids_of_run():
        ids, alive = [], []

        def main():
            ids.append(os.getpid())
            alive[:] = [*map(lives, [*ids, os.getppid(), real])]
            time.sleep(100)

        def script(cluster, client):
            cluster.inject("crash", "server", ms=100)
            yield cluster.sleep(1_000)
            yield client.call(lambda: lives(ids[-1]))

        (call,) = run_script(script, {"server": main}).check().history
        assert (call.value, alive) == (False, [False, True, True, False])
        return ids

    assert ids_of_run() == ids_of_run()


def test_process_signals_another_process_of_its_host(tmp_path):
    (tmp_path / "worker.py").write_text("""
import os, pathlib, signal, sys, time
signal.signal(signal.SIGUSR1, lambda *_: sys.exit())
pathlib.Path("/data/pid").write_text(str(os.getpid()))
time.sleep(100)
""")
    (tmp_path / "manager.py").write_text("""
import os, pathlib, psutil, signal, time
time.sleep(0.03)
pid = int(pathlib.Path("/data/pid").read_text())
assert pid != os.getpid() and psutil.pid_exists(pid)
os.kill(pid, signal.SIGUSR1)
time.sleep(0.03)
assert not psutil.pid_exists(pid)
print("the worker has ended")
""")
    programs = Programs({"web": [f"{tmp_path}/worker.py &", f"{tmp_path}/manager.py"]})
    story = Simulation(programs, Idle, faults=[]).run(0).check().outline(full=True)
    assert "sends SIGUSR1 to `worker.py`" in story
    assert "the worker has ended" in story


def test_psutil_describes_the_calling_process():
    def call():
        process = psutil.Process()
        return process.pid == os.getpid(), process.memory_info().rss > 0, process.num_fds() > 0

    assert value_of(call) == (True, True, True)


def test_scheduling_and_limits_of_the_own_id_are_those_of_the_real_process():
    def call():
        process = psutil.Process(pid := os.getpid())
        os.sched_setaffinity(pid, os.sched_getaffinity(pid))
        return (
            process.as_dict(["nice", "ionice", "cpu_affinity"]),
            os.getpriority(os.PRIO_PROCESS, pid),
            resource.prlimit(pid, resource.RLIMIT_NOFILE),
        )

    assert value_of(call) == call()


def test_proc_and_psutil_agree_with_the_ids_of_os():
    def call():
        pid = os.getpid()
        assert (os.readlink("/proc/self"), os.readlink(b"/proc/self")) == (str(pid), b"%d" % pid)
        assert os.path.realpath("/proc/self/status", strict=True) == f"/proc/{pid}/status"
        with os.scandir(f"/proc/{pid}") as entries:
            assert "status" in {each.name for each in entries}
        process = psutil.Process()
        assert process.ppid() == os.getppid()
        return [each.pid for each in process.parents()] == [os.getppid(), 1], os.path.realpath(
            b"/proc/self/cwd"
        )

    assert value_of(call) == (True, os.getcwdb())


@pytest.mark.parametrize("kind", ["pipe", "socket"])
def test_signal_writes_its_number_to_the_wakeup_descriptor(kind):
    def call():
        pair = socket.socketpair()
        reader, writer = os.pipe() if kind == "pipe" else (each.fileno() for each in pair)
        with pytest.raises(ValueError, match="non-blocking"):
            signal.set_wakeup_fd(writer)
        os.set_blocking(writer, False)
        assert signal.set_wakeup_fd(writer, warn_on_full_buffer=False) == -1
        signal.signal(signal.SIGALRM, lambda *_: None)
        signal.signal(signal.SIGUSR1, signal.SIG_IGN)
        signal.raise_signal(signal.SIGUSR1)
        signal.alarm(2)
        began = time.monotonic()
        assert select.select([reader], [], [], 5)[0] == [reader]
        numbers = os.read(reader, 9) if kind == "pipe" else pair[0].recv(9)
        assert signal.set_wakeup_fd(-1) == writer
        signal.raise_signal(signal.SIGALRM)
        return [*numbers], round(time.monotonic() - began), select.select([reader], [], [], 1)[0]

    assert value_of(call) == ([signal.SIGALRM], 2, [])


def test_psutil_lists_the_processes_that_live():
    def call():
        pids = psutil.pids()
        return os.getpid() in pids, all(map(psutil.pid_exists, pids))

    assert value_of(call) == (True, True)


def test_shared_module_that_notices_forks_sees_none():
    assert value_of(lambda: Finalize(None, lambda: "called", exitpriority=0)()) == "called"


def test_interrupt_from_a_thread_of_an_async_call_ends_only_its_client():
    async def call():
        await asyncio.to_thread(sync_program)

    assert "KeyboardInterrupt in c1" in run_call(call).violation.detail


def test_exit_without_cleanup_ends_only_the_program():
    seen = []

    def main():
        try:
            os._exit(0)
        finally:
            seen.append("cleanup")

    assert value_of(lambda: [*seen], {"server": main}) == []
    assert "SystemExit in server" in run_host(lambda: os._exit(3)).violation.detail


def test_library_swaps_the_lock_file_of_a_dead_owner_on_the_simulated_disk():
    """filelock is no dependency of the tests, so a module stands in for its call through ctypes."""
    module = ModuleType("exchange")
    module.exchange_names = lambda *_: "real"

    def call():
        Path("/data/lock").write_text("stale")
        with pytest.raises(FileNotFoundError):
            module.exchange_names("/data/marker", "/data/lock")
        Path("/data/marker").write_text("new")
        stale = os.stat("/data/lock")
        assert module.exchange_names("/data/marker", "/data/lock") is True
        assert os.path.samestat(stale, os.stat("/data/marker"))
        return {each.name: each.read_text() for each in Path("/data").iterdir()}

    with Patches() as patches:
        patch_filelock(module, patches, None)
        assert value_of(call) == {"lock": "new", "marker": "stale"}
        assert module.exchange_names("a", "b") == "real"
