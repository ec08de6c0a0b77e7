"""The errors and hangs of programs reach the verdict, and correct programs still pass."""

import asyncio
import http.server
import json
import logging
import re
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial

import pytest
import trio

from quorker_sim import CustomFault, Simulation, Workload
from tests.sim.programs.running import run_call, run_script
from tests.support.function_hosts import with_functions

pytestmark = pytest.mark.slow


class Declined(Exception):
    pass


def raises(error):
    raise error


# A server from an installed package, which catches and logs what its handler raises.
LIBRARY = {"logging": logging, "__name__": "web_server"}
SOURCE = """
def handle(handler):
    try:
        handler()
    except Exception:
        logging.getLogger("web_server").exception("the handler fails")
"""
exec(compile(SOURCE, "/site-packages/web_server.py", "exec"), LIBRARY)  # noqa: S102


async def library_logs(error):
    LIBRARY["handle"](partial(raises, error))


async def program_logs(error):
    try:
        raises(error)
    except type(error):
        logging.getLogger("shop").exception("a bad request")


async def keeps_task(error):
    async def work():
        raises(error)

    task = asyncio.create_task(work())
    await asyncio.Event().wait()
    task.cancel()


async def forgets_executor(error, pool=None):
    asyncio.get_running_loop().run_in_executor(pool, raises, error)
    await asyncio.Event().wait()


async def forgets_future(error):
    ThreadPoolExecutor(1).submit(raises, error)
    await asyncio.Event().wait()


async def reads_futures(error):
    pool, loop = ThreadPoolExecutor(1), asyncio.get_running_loop()
    first, second = (pool.submit(raises, error) for _ in range(2))
    others = (loop.run_in_executor(each, raises, error) for each in (pool, None))
    await asyncio.gather(*others, asyncio.to_thread(second.result), return_exceptions=True)
    first.exception()
    await asyncio.Event().wait()


def verdict(act, error, *, after_fault, **options):
    """Return "fails", "warns" or "passes" for a host that does `act(error)` after a second."""

    async def main():
        await asyncio.sleep(1)
        await act(error.with_traceback(None))

    class Waits(Workload):
        requests = 2

        def setup(self, client):
            if after_fault:
                yield self.cluster.inject("pause", "server", ms=1)

        def request(self, client, draw):
            yield client.call(asyncio.sleep, 0)

    search = Simulation(with_functions({"server": main}, **options), Waits, faults=[])._search(1)
    return "fails" if search.failure else "warns" if search.warnings else "passes"


@pytest.mark.parametrize(
    ("act", "error", "before_a_fault", "after_a_fault"),
    [
        (library_logs, AssertionError(), "fails", "fails"),
        (library_logs, KeyError(), "fails", "fails"),
        (library_logs, ValueError(), "fails", "passes"),
        (library_logs, RuntimeError(), "fails", "passes"),
        (library_logs, Declined(), "fails", "passes"),
        (library_logs, ConnectionResetError(), "fails", "passes"),
        (program_logs, AssertionError(), "warns", "warns"),
        (program_logs, NameError(), "fails", "fails"),
        (forgets_executor, AssertionError(), "fails", "fails"),
        (partial(forgets_executor, pool=ThreadPoolExecutor(1)), AssertionError(), "fails", "fails"),
        (forgets_future, AssertionError(), "fails", "fails"),
        (forgets_future, KeyError(), "fails", "warns"),
        (reads_futures, AssertionError(), "passes", "passes"),
        (program_logs, KeyError(), "fails", "warns"),
        (program_logs, ValueError(), "fails", "passes"),
        (keeps_task, TypeError(), "fails", "fails"),
        (keeps_task, TimeoutError(), "fails", "passes"),
    ],
)
def test_swallowed_error_fails_the_run_unless_something_excuses_it(act, error, before_a_fault, after_a_fault):
    assert verdict(act, error, after_fault=False) == before_a_fault
    assert verdict(act, error, after_fault=True) == after_a_fault


@pytest.mark.parametrize("act", [library_logs, program_logs, keeps_task, forgets_executor, forgets_future])
def test_strict_errors_excuse_only_what_is_expected(act):
    strict = partial(verdict, act, after_fault=True, strict_errors=True)
    assert strict(ConnectionResetError(), expected_errors=Declined) == "fails"
    assert strict(Declined(), expected_errors=OSError) == "fails"
    assert strict(ConnectionResetError(), expected_errors=OSError) == "passes"


@pytest.mark.parametrize("act", [library_logs, program_logs, keeps_task])
def test_expected_error_neither_fails_nor_warns(act):
    assert verdict(act, KeyError(), after_fault=False, expected_errors=LookupError) == "passes"


def test_expected_error_makes_a_call_unknown_and_restarts_a_host():
    starts = []

    async def main():
        starts.append(1)
        if len(starts) == 1:
            raise KeyError

    run = run_call(partial(raises, KeyError()), {"server": main}, expected_errors=[KeyError]).check()
    assert (run.history[0].unknown, len(starts)) == (True, 2)


def test_logger_that_is_switched_off_hides_no_error(monkeypatch):
    monkeypatch.setattr(logging.getLogger("web_server"), "disabled", True)
    assert verdict(library_logs, AssertionError(), after_fault=False) == "fails"


def test_error_of_a_task_that_is_awaited_late_is_the_programs_business():
    async def awaits_late(error):
        task = asyncio.create_task(asyncio.to_thread(raises, error))
        await asyncio.sleep(0.2)
        with pytest.raises(KeyError):
            await task
        await asyncio.Event().wait()

    assert verdict(awaits_late, KeyError(), after_fault=False) == "passes"


def test_error_that_a_server_of_the_standard_library_prints_fails_the_run():
    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            raise KeyError("balance")

    async def get():
        reader, writer = await asyncio.open_connection("server", 80)
        with closing(writer):
            writer.write(b"GET / HTTP/1.0\r\n\r\n")
            await reader.read()

    run = run_call(get, {"server": lambda: http.server.HTTPServer(("", 80), Handler).serve_forever()})
    assert re.search(r"KeyError in server at test_errors.py:\d+: 'balance'", str(run.violation))


def test_reply_that_cannot_be_parsed_fails_the_run_only_before_any_fault():
    def script(cluster, client):
        yield cluster.inject("client-pause", 1, ms=1)
        yield client.call(json.loads, "{")

    assert "JSONDecodeError in c1" in str(run_call(partial(json.loads, "{")).violation)
    assert run_script(script).check().history[0].unknown


def test_custom_fault_excuses_errors_too():
    replies = []

    class Garbles(CustomFault):
        strikes = 2

        def strike(self, draw):
            replies.append("{")

    class Parses(Workload):
        def setup(self, client):
            replies[:] = ["{}"]

        def request(self, client, draw):
            yield client.call(json.loads, replies[-1])

    assert (
        Simulation(with_functions({"server": int}), Parses, Garbles, faults=[])
        .run(0)
        .check()
        .history[-1]
        .unknown
    )


def test_error_of_a_user_is_not_explained_with_quorkers_core():
    run = run_call(partial(raises, KeyError()))
    with pytest.raises(Exception, match="KeyError in c1") as caught:
        run.check()
    assert not re.search("core|cluster|guarantee", f"{caught.value.__notes__[0]} {run.explain()}")


# ---------------------------------------------------------------------- hangs


async def stuck_on(library):
    await library.Event().wait()


def stuck_in_a_thread():
    time.sleep(99)


def check_calls(function, host=None, timeout_ms=None, **options):
    class Checks(Workload):
        requests = 0

        def request(self, client, draw): ...

        def check(self, client):
            yield client.call(function, timeout_ms=timeout_ms)

    return Simulation(with_functions({"server": host or int}, **options), Checks, faults=[]).run(0)


@pytest.mark.parametrize("library", [asyncio, trio])
def test_call_that_hangs_in_check_fails_the_run_and_the_story_says_where_all_wait(library):
    async def serve():
        await library.sleep(999)

    run = check_calls(partial(stuck_on, library), serve, runs_in=library.__name__)
    assert re.search(r"20 s; it waits in stuck_on at test_errors.py:\d+, in Event.wait: ", str(run.violation))
    assert "expected_errors=[TimeoutError]" in str(run.violation)
    assert re.search(r"server +waits in serve at test_errors.py:\d+, in sleep", run.outline())


def test_sync_call_that_hangs_in_check_names_its_line():
    assert "it waits in stuck_in_a_thread at test_errors.py" in str(check_calls(stuck_in_a_thread).violation)


def test_short_poll_or_expected_timeout_in_check_stays_unknown():
    for options in ({"timeout_ms": 4_999}, {"expected_errors": TimeoutError}):
        assert check_calls(stuck_in_a_thread, **options).check().history[0].unknown
    assert check_calls(stuck_in_a_thread, timeout_ms=5_000).violation


def test_request_that_never_ends_is_shown_where_it_waits():
    def script(cluster, client):
        cluster.inject("client-cancel", 1, ms=5, amount=9)
        yield cluster.sleep(1)
        yield client.call(stuck_on, asyncio, timeout_ms=10**6)

    assert re.search(r"c1 +waits in stuck_on at test_errors.py", run_script(script).outline())
