"""A `setup` waits for its servers, and a failure at the start is reported at once and readably."""

import asyncio
import socket
import sys
import time
from contextlib import suppress
from functools import partial

import anyio
import pytest
import trio

from quorker import InvalidInput
from quorker.cli import main
from quorker_sim import Postgres, Programs, Simulation, SimulationRun, Violation, Workload
from quorker_sim.cases.faults import Fault, FaultKind
from quorker_sim.cases.subjects import CustomStep
from quorker_sim.world.units import MS, SECOND
from tests.support.changed_cases import changed
from tests.support.function_hosts import with_functions


def web(after=2):
    time.sleep(after)
    with socket.create_server(("", 80)):
        time.sleep(1e6)


def worker():
    time.sleep(1e6)


def visit(host="web"):
    socket.create_connection((host, 80)).close()


class Visits(Workload):
    requests = 2

    def __init__(self, prepare=lambda client: ()):
        self.prepare = prepare

    def setup(self, client):
        yield from self.prepare(client)

    def request(self, client, draw):
        yield client.call(int)


def once(client, function=visit):
    yield client.call(function)


def with_setup(prepare, server=web):
    return Simulation(with_functions({"web": server, "worker": worker}), Visits(prepare), faults=[])


def test_setup_waits_for_the_server_and_not_for_the_worker():
    run = with_setup(once).run(0).check()
    assert run.history[0].ok
    assert 2 * SECOND < run.report.setup_ns < 3 * SECOND
    assert "waits until web listens on port 80" in run.outline()
    assert with_setup(lambda client: ()).run(0).check().report.setup_ns == 100 * MS


@pytest.mark.parametrize("server", [worker, int])
def test_server_that_never_listens_fails_the_run(server):
    run = with_setup(once, server).run(0)
    assert "before any fault, c1 raises ConnectionRefusedError" in str(run.violation)
    assert "cannot connect to web:80" in run.outline()


def test_function_that_polls_with_a_short_timeout_sees_refusals():
    def poll():
        while True:
            with suppress(ConnectionRefusedError), socket.create_connection(("web", 80), timeout=0.5):
                return

    assert with_setup(partial(once, function=poll)).run(0).check().history[0].ok


async def with_wait_for(seconds):
    _, writer = await asyncio.wait_for(asyncio.open_connection("web", 80), seconds)
    writer.close()


async def with_anyio(seconds):
    with anyio.fail_after(seconds):
        await (await anyio.connect_tcp("web", 80)).aclose()


async def with_trio(seconds):
    with trio.fail_after(seconds):
        await (await trio.open_tcp_stream("web", 80)).aclose()


@pytest.mark.parametrize("seconds", [0.5, 5])
@pytest.mark.parametrize("connect", [with_wait_for, with_anyio, with_trio])
def test_async_function_waits_for_the_server_but_is_refused_before_its_timeout(connect, seconds):
    async def poll():
        errors = []
        while True:
            try:
                await connect(seconds)
            except OSError as error:
                errors.append(type(error))
            else:
                return errors

    programs = with_functions({"web": web}, runs_in="trio" if connect is with_trio else "asyncio")
    call = Simulation(programs, Visits(partial(once, function=poll)), faults=[]).run(0).check().history[0]
    assert call.ok
    assert TimeoutError not in call.value
    assert bool(call.value) == (seconds < 2)


def test_setup_may_poll_for_a_slower_server():
    def poll(client):
        while not (yield client.call(visit, timeout_ms=3_000)).ok:
            yield client.call(time.sleep, 1)

    assert with_setup(poll, partial(web, 15)).run(0).check().report.setup_ns > 15 * SECOND


def test_function_may_expect_a_closed_port():
    def probe():
        with suppress(ConnectionRefusedError):
            visit("worker")

    search = with_setup(partial(once, function=probe)).search([0])
    assert (search.failure, search.warnings) == (None, [])


def test_saved_file_keeps_the_rule_with_which_it_was_saved(tmp_path):
    simulation, file = with_setup(once), tmp_path / "run.toml"
    simulation.run(0).save_scenario(file)
    assert simulation.run(file).history[0].ok
    file.write_text(file.read_text().replace("waits_for_servers = true", ""))
    assert not simulation.run(file).check().history[0].ok


# ---------------------------------------------------------------------- early failures


def breaks(after=0):
    time.sleep(after)
    try:
        {}["setting"]
    except KeyError as error:
        raise RuntimeError("no start\x1b[2J\nquorker: forged") from error


simulation = Simulation(with_functions({"web": breaks}), Visits)
migrating = Simulation(Programs({"db": Postgres(breaks)}), Visits)


def test_failure_before_the_first_request_is_saved_without_shrinking(monkeypatch, capsys, tmp_path):
    monkeypatch.delattr(SimulationRun, "shrink")
    with pytest.raises(Violation, match="before the first request"):
        simulation.check()
    assert main(["sim", "test", __file__, "--jobs", "1", "--to", file := str(tmp_path / "run.toml")]) == 1
    output = capsys.readouterr().out
    assert "before the first request" in output
    assert "\nKeyError: 'setting'\n" in output
    assert "\x1b" not in output
    assert "RuntimeError in web" in str(simulation.run(file).violation)


@pytest.mark.parametrize(
    ("request_ms", "fault_ms", "is_early"),
    [([900], [900], True), ([], [], True), ([100], [900], False), ([900], [100], False), ([], [100], False)],
)
def test_failure_after_a_request_or_a_fault_is_shrunk(request_ms, fault_ms, is_early):
    late = Simulation(with_functions({"web": partial(breaks, 0.5), "other": worker}), Visits, faults=[])
    case = changed(
        late.case(0),
        custom=tuple(CustomStep(ms * MS, "Visits") for ms in request_ms),
        plan=tuple(Fault(ms * MS, FaultKind.PAUSE, 10 * MS, host="other") for ms in fault_ms),
    )
    run = late.run(case)
    assert (run.violation.oracle, run.report.fails_early) == ("exception", is_early)


@pytest.mark.slow
def test_failed_migration_shows_its_traceback_and_causes_as_text(capsys, tmp_path):
    assert main(["sim", "test", f"{__file__}:migrating", "--to", str(tmp_path / "run.toml")]) == 2
    first, *rest = capsys.readouterr().err.splitlines()
    assert first.startswith("quorker: the setup of db fails: RuntimeError in db-setup")
    assert {"  KeyError: 'setting'", '      {}["setting"]', "  RuntimeError: no start\\x1b[2J"} <= {*rest}
    assert all(line.isprintable() and line[:2] in ("", "  ") and "quorker_sim" not in line for line in rest)


@pytest.mark.slow
def test_migration_that_exits_shows_the_error_that_it_has_caught():
    def migrate():
        try:
            breaks()
        except RuntimeError:
            sys.exit(1)

    with pytest.raises(InvalidInput, match="KeyError: 'setting'") as caught:
        Simulation(Programs({"db": Postgres(migrate)}), Visits).run(0)
    assert "\x1b" not in "".join([str(caught.value), *caught.value.__notes__])
