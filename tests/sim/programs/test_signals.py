"""Alarms and the other timers of a process follow the simulated clock."""

import asyncio
import faulthandler
import queue
import select
import signal
import socket
import threading
import time
from contextlib import suppress
from pathlib import Path

import pytest
import trio

from quorker import App
from quorker_sim import Simulation, SimulationWarning, Workload
from tests.sim.programs.running import run_call, run_script, value_of
from tests.support.function_hosts import with_functions


class Late(Exception):
    pass


def raise_late(*_):
    raise Late(threading.current_thread())


def run_host(main, seconds=10):
    return run_call(lambda: time.sleep(seconds), {"server": main})


def receive(seconds):
    one, other = socket.socketpair()
    with one, other, suppress(TimeoutError):
        one.settimeout(seconds)
        one.recv(1)


def get(seconds):
    with suppress(queue.Empty):
        queue.SimpleQueue().get(timeout=seconds)


WAITS = {
    "sleep": lambda seconds: time.sleep(seconds),
    "select": lambda seconds: select.select([], [], [], seconds),
    "recv": receive,
    "event": lambda seconds: threading.Event().wait(seconds),
    "queue": get,
    "asyncio": lambda seconds: asyncio.run(asyncio.sleep(seconds)),
}


@pytest.mark.parametrize("wait", WAITS.values(), ids=WAITS)
def test_handler_interrupts_the_main_thread_or_lets_its_wait_go_on(wait):
    seen = []

    def main():
        began = time.monotonic()
        signal.signal(signal.SIGALRM, raise_late)
        threading.Thread(target=signal.alarm, args=(2,)).start()
        try:
            wait(100)
        except Late as error:
            seen.extend([error.args[0] is threading.current_thread(), round(time.monotonic() - began)])
        signal.signal(signal.SIGALRM, lambda *_: seen.append(round(time.monotonic() - began)))
        signal.alarm(2)
        wait(5)
        seen.append(round(time.monotonic() - began))

    run_host(main).check()
    assert seen[:4] == [True, 2, 4, 7]


def test_alarm_interrupts_a_call_that_works_without_waiting():
    def work():
        signal.signal(signal.SIGALRM, raise_late)
        signal.setitimer(signal.ITIMER_REAL, 0.002)
        with suppress(Late):
            while True:
                Path("data/progress").write_text("more")
        return "interrupted"

    assert value_of(work, data_dir="data") == "interrupted"


def test_timer_repeats_is_read_and_is_cancelled():
    def use():
        ticks = []
        signal.signal(signal.SIGALRM, lambda *_: ticks.append(1))
        readings = [signal.alarm(9), signal.setitimer(signal.ITIMER_REAL, 1, 2)]
        time.sleep(3.25)
        readings += [signal.getitimer(signal.ITIMER_REAL), signal.alarm(0)]
        time.sleep(5)
        return [*readings, signal.getitimer(signal.ITIMER_REAL), len(ticks)]

    assert value_of(use) == [0, (9, 0), (1.75, 2), 2, (0, 0), 2]


@pytest.mark.parametrize("start", [None, "trio.run"])
def test_alarm_reaches_an_async_program(start):
    seen = []

    async def main():
        signal.signal(signal.SIGALRM, lambda *_: seen.append("alarm"))
        signal.alarm(1)
        await (trio if start else asyncio).sleep(2)
        seen.append("slept")

    run_host((lambda: trio.run(main)) if start else main).check()
    assert seen[:2] == ["alarm", "slept"]


def test_alarm_without_a_handler_ends_the_process():
    def main():
        signal.alarm(1)
        time.sleep(100)

    assert "ends on SIGALRM" in run_host(main).check().outline()


def test_alarm_dies_with_its_process():
    starts, rings = [], []

    def main():
        signal.signal(signal.SIGALRM, lambda *_: rings.append(1))
        signal.alarm(5) if not starts else None
        starts.append(1)
        time.sleep(100)

    def script(cluster, client):
        cluster.inject("crash", "server", ms=100)
        yield cluster.sleep(10_000)

    run_script(script, {"server": main}).check()
    assert (len(starts) > 1, rings) == (True, [])


def test_real_timers_are_left_alone(monkeypatch):
    real_calls = []
    for name in ("alarm", "setitimer"):
        monkeypatch.setattr(signal, name, lambda *args: real_calls.append(args))
    for name in ("dump_traceback_later", "cancel_dump_traceback_later"):
        monkeypatch.setattr(faulthandler, name, lambda *args: real_calls.append(args))

    def use():
        signal.alarm(100)
        signal.setitimer(signal.ITIMER_REAL, 0)
        signal.setitimer(signal.ITIMER_PROF, 0)
        faulthandler.dump_traceback_later(1, exit=True)
        faulthandler.cancel_dump_traceback_later()
        time.sleep(2)

    value_of(use)
    monkeypatch.undo()
    assert real_calls == []


def test_watchdog_of_faulthandler_ends_only_the_simulated_process():
    def main():
        faulthandler.dump_traceback_later(1, exit=True)
        time.sleep(100)

    run = run_host(main)
    assert "SystemExit" in str(run.violation)
    assert "reaches the timeout of faulthandler after 1 s" in run.outline()


@pytest.mark.parametrize("name", ["ITIMER_PROF", "ITIMER_VIRTUAL"])
def test_timer_of_cpu_time_is_not_set_and_causes_a_warning(name):
    def main():
        signal.setitimer(getattr(signal, name), 100)

    class Idle(Workload):
        requests = 1

        def request(self, client, draw):
            yield client.call(int)

    with pytest.warns(SimulationWarning, match=f"sets the timer {name}"):
        search = Simulation(with_functions({"server": main}), Idle, faults=[]).search([0])
    assert (search.failure, signal.getitimer(getattr(signal, name))) == (None, (0, 0))


@pytest.mark.skipif(not hasattr(signal, "sigtimedwait"), reason="macOS lacks it")
def test_program_waits_for_signals():
    def use():
        rings = []
        signal.signal(signal.SIGALRM, lambda *_: rings.append(1))
        signal.setitimer(signal.ITIMER_REAL, 1, 1)
        signal.pause()
        numbers = [signal.sigwait([signal.SIGALRM]), signal.sigwaitinfo([signal.SIGALRM]).si_signo]
        missed = signal.sigtimedwait([signal.SIGALRM], 0.5)
        signal.alarm(0)
        return rings, numbers, missed

    assert value_of(use) == ([1], [signal.SIGALRM] * 2, None)


@pytest.mark.parametrize("error", [InterruptedError, SystemExit])
def test_error_from_the_handler_of_sigterm_reaches_the_main_thread(error):
    caught = []

    def request_stop(*_):
        raise error

    def work():
        signal.signal(signal.SIGTERM, request_stop)
        try:
            time.sleep(60)
        except error:
            caught.append(error)

    def script(cluster, client):
        cluster.inject("stop", "worker", ms=100)
        yield cluster.sleep(200)

    run_script(script, {"worker": work}).check()
    assert caught == [error]


def test_handler_may_set_the_event_for_which_the_main_thread_waits():
    def use():
        event = threading.Event()
        signal.signal(signal.SIGALRM, lambda *_: event.set())
        for _ in range(30):
            event.clear()
            signal.setitimer(signal.ITIMER_REAL, 0.005)
            while not event.wait(0.0001):
                pass
        return "ends"

    assert value_of(use) == "ends"


def test_error_of_a_handler_leaves_the_lock_of_a_queue_intact():
    def poll(empty):
        while True:
            with suppress(queue.Empty):
                empty.get(timeout=0.0001)

    def use():
        signal.signal(signal.SIGALRM, raise_late)
        for _ in range(30):
            with suppress(Late):
                signal.setitimer(signal.ITIMER_REAL, 0.005)
                poll(queue.Queue())
        return "ends"

    assert value_of(use) == "ends"


@pytest.mark.slow
def test_signal_is_handled_during_a_long_call_of_an_app():
    app, seen = App("signals"), []

    @app.task(runs_in="trio")
    async def slow():
        await trio.sleep(1)

    def main():
        signal.signal(signal.SIGALRM, lambda *_: seen.append("alarm"))
        job = slow.enqueue()
        signal.setitimer(signal.ITIMER_REAL, 0.1)
        job.result()
        seen.append("result")

    run_call(lambda: time.sleep(2), {"server": main}, app=app).check()
    assert seen == ["alarm", "result"]


def test_program_catches_its_own_keyboard_interrupt_around_trio_run():
    async def interrupt():
        raise KeyboardInterrupt

    def use():
        with suppress(KeyboardInterrupt):
            trio.run(interrupt)
        return "goes on"

    try:
        assert value_of(use) == "goes on"
    except KeyboardInterrupt:
        pytest.fail("the program's error has ended the simulation")
