"""A run of quorker's own code always ends with a report, and only a real hang is called one."""

import asyncio
import gc
import signal
import sys
import threading
import time
from itertools import count

import pytest
import trio

from quorker_core.errors import ConfigurationError
from quorker_core.raft.log import RaftLog
from quorker_sim.cases.case import Case
from quorker_sim.cases.report import RunReport
from quorker_sim.cluster.cases.knobs import JobsKnobs
from quorker_sim.cluster.cases.subjects import BareRaft, JobsOnStack
from quorker_sim.runner import watchdog
from quorker_sim.runner.any_case import run_case
from quorker_sim.search import real_process
from quorker_sim.search.shrink import shrink
from quorker_sim.stack_engine.phases import PhasedRun
from quorker_sim.stack_engine.threads import run_in_thread
from quorker_sim.stories.ending import traceback_of
from quorker_sim.stories.trace import Trace
from quorker_sim.workloads.profiles import expand
from quorker_sim.world.stuck import Hang
from quorker_sim.world.violation import Violation

pytestmark = [pytest.mark.slow, pytest.mark.timeout(method="thread")]  # That method leaves the timer free.

REAL = Case(JobsOnStack(jobs=JobsKnobs(clients=1, colocated=0)))
on_both_engines = pytest.mark.parametrize("case", [Case(BareRaft()), REAL], ids=["twins", "real"])


@pytest.fixture
def impatient(monkeypatch):
    """The bugs lower the limit when they begin, and no pause of the collector may count."""
    for name, seconds in (("HANG", watchdog.HANG_SECONDS), ("UNWIND", 0.2), ("LOOK", 0.01)):
        monkeypatch.setattr(watchdog, f"{name}_SECONDS", seconds)
    gc.disable()
    yield
    gc.enable()


def spin(*_):
    watchdog.HANG_SECONDS = 0.5
    for _ in count():
        pass


def sleep(*_):
    watchdog.HANG_SECONDS = 0.5
    time.sleep(1000)


@on_both_engines
@pytest.mark.parametrize("bug", [spin, sleep])
def test_hang_is_ended_and_its_place_is_named(impatient, monkeypatch, case, bug):
    monkeypatch.setattr(RaftLog, "is_up_to_date", bug)
    violation = run_case(case).violation
    assert violation.detail == f"the run hangs in {bug.__name__} (test_watchdog.py)"
    assert "is_up_to_date" in traceback_of(violation)
    assert signal.getitimer(signal.ITIMER_REAL) == (0, 0)


def test_look_that_interrupts_another_one_does_not_blame_it(impatient, monkeypatch):
    monkeypatch.setattr(watchdog, "is_debugged", lambda: signal.raise_signal(signal.SIGALRM))
    monkeypatch.setattr(RaftLog, "is_up_to_date", sleep)
    assert run_case(Case(BareRaft())).violation.detail == "the run hangs in sleep (test_watchdog.py)"


def test_thread_that_hangs_is_named_and_ended(impatient, monkeypatch):
    async def chaos(_):
        watchdog.HANG_SECONDS = 0.5
        await trio.sleep(0.01)  # A new limit counts from the next progress.
        await run_in_thread(spin)

    before = {*threading.enumerate()}
    monkeypatch.setattr(PhasedRun, "_chaos", chaos)
    assert "hangs in spin" in run_case(REAL).violation.detail
    for thread in {*threading.enumerate()} - before:
        thread.join()


@on_both_engines
@pytest.mark.parametrize("error", [UnboundLocalError, ConfigurationError, OSError, SystemExit])
@pytest.mark.parametrize("method", ["__init__", "is_up_to_date"])
def test_any_error_is_a_violation(monkeypatch, case, error, method):
    def fail(*_, **__):
        raise error("planted")

    monkeypatch.setattr(RaftLog, method, fail)
    assert run_case(case).violation is not None


def test_looks_do_not_change_a_run(monkeypatch):
    monkeypatch.setattr(watchdog, "LOOK_SECONDS", 1000)
    unseen = run_case(REAL)
    monkeypatch.setattr(watchdog, "LOOK_SECONDS", 0.002)
    assert run_case(REAL) == unseen


@pytest.mark.parametrize(
    ("cpu_s", "preemptions", "hangs"),
    [(0.001, 1, False), (0.1, 1, True), (0, 0, True)],
    ids=["starved", "spinning", "blocked"],
)
def test_only_time_that_the_process_could_use_counts(monkeypatch, cpu_s, preemptions, hangs):
    def run(_):
        for _ in range(1000):
            signal.raise_signal(signal.SIGALRM)
        return RunReport(Case(BareRaft()), "", None, 0, 0, 0)

    monkeypatch.setattr(real_process, "_usage", zip(count(0, cpu_s), count(0, preemptions)).__next__)
    assert isinstance(watchdog.guarded_report(run, Case(BareRaft()), Trace()).violation, Hang) == hangs


def test_slow_imports_are_no_hang(monkeypatch):
    """A starved process that reads many files waits for the CPU without being preempted."""

    def run(_):
        for number in range(1000):
            monkeypatch.setitem(sys.modules, f"imported_{number}", sys)
            signal.raise_signal(signal.SIGALRM)
        return RunReport(Case(BareRaft()), "", None, 0, 0, 0)

    monkeypatch.setattr(real_process, "_usage", lambda: (0, 0))
    assert watchdog.guarded_report(run, Case(BareRaft()), Trace()).violation is None


@pytest.mark.timeout(method="signal")
def test_timer_of_another_library_is_left_alone():
    run_case(Case(BareRaft()))
    assert signal.getitimer(signal.ITIMER_REAL)[0] > 0


@pytest.mark.parametrize(("first", "runs"), [(Hang, 1), (Violation, 2)])
def test_shrinking_ends_at_the_first_hang(first, runs):
    def run(each):
        return RunReport(each, "", (first if each is case else Hang)("event budget", ""), 0, 0, 0)

    found = shrink(case := expand(3), run)
    assert (found.case, found.runs) == (case, runs)


def test_signals_of_an_event_loop_still_arrive(monkeypatch):
    async def main():
        asyncio.get_running_loop().add_signal_handler(signal.SIGUSR1, (arrived := asyncio.Event()).set)
        watchdog.guarded_report(lambda _: time.sleep(0.5), Case(BareRaft()), Trace())
        signal.raise_signal(signal.SIGUSR1)
        await asyncio.wait_for(arrived.wait(), 10)

    monkeypatch.setattr(watchdog, "LOOK_SECONDS", 0.0005)
    asyncio.run(main())


@pytest.mark.parametrize(
    ("case", "error"),
    [
        (Case(BareRaft()), SystemExit),
        (Case(BareRaft()), TimeoutError),
        (REAL, SystemExit),
        (REAL, pytest.fail.Exception),
    ],
)
def test_error_of_a_signal_handler_is_no_violation(monkeypatch, case, error):
    def handle(*_):
        raise error("time is up")

    monkeypatch.setattr(RaftLog, "is_up_to_date", lambda *_: signal.raise_signal(signal.SIGUSR1))
    before = signal.signal(signal.SIGUSR1, handle)
    try:
        with pytest.raises(error):
            run_case(case)
    finally:
        signal.signal(signal.SIGUSR1, before)
