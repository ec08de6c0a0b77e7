"""A search that passes shows what went wrong in its runs."""

import asyncio
import json
import logging
import os
import re
import ssl
from collections import Counter
from contextlib import closing
from functools import partial

import pytest
import trustme

from quorker import NO_RETRY, App, InvalidInput, Retry
from quorker_sim import Simulation, Workload
from quorker_sim.commands.test import run_tests
from quorker_sim.simulation import seed_runs
from quorker_sim.simulation.search import Search
from tests.sim.programs.running import run_call
from tests.support.function_hosts import with_functions
from tests.support.manual import outputs_of

pytestmark = pytest.mark.slow

LINE = r"at test_summary.py:\d+"


async def serve(tls=None):
    """Answer with the status that the request names, and log an error for status 500."""

    async def handle(reader, writer):
        with closing(writer):
            status = await reader.readexactly(3)
            try:
                if status == b"500":
                    os.stat("/data/missing")
            except OSError:
                logging.getLogger("shop").exception("no page")
            writer.write(b"HTTP/1.1 %s X\r\n\r\nHTTP/1.1 599 is only the body" % status)

    await (await asyncio.start_server(handle, port=80, ssl=tls)).serve_forever()


async def get(status, port=80, tls=None):
    reader, writer = await asyncio.open_connection("web", port, ssl=tls)
    with closing(writer):
        writer.write(b"%d" % status)
        return await reader.read()


def search_of(*calls, target=None, after_fault=False, **options):
    """Make each call once in each of two runs."""

    def script(cluster):
        if after_fault:
            yield cluster.inject("client-pause", 2, ms=1)
        yield cluster.env.all_of([cluster.clients[0].call(*each) for each in [(int,), *calls]])

    return Simulation(
        target or with_functions({"web": serve}, **options), script, faults=[], duration=2
    )._search(2)


DISRUPTIONS = (get, 200), (get, 404), (get, 500), (get, 200, 81), (asyncio.sleep, 9)


def test_troubles_after_a_fault_are_counted_without_a_warning():
    search = search_of(*DISRUPTIONS, after_fault=True)
    assert (search.failure, search.warnings) == (None, [])
    assert re.sub(LINE, "here", search.evidence()).splitlines()[2:] == [
        "excused errors: 2 FileNotFoundError here",
        "unknown calls: 2 (ConnectionRefusedError here), 2 (the time ran out)",
        "HTTP server errors: 2 status 500 from web",
        "this search is short, and may miss common bugs: run at least 20 seeds",
    ]


def test_troubles_without_a_fault_fail_unless_they_are_expected():
    events = {
        (get, 500): f"web logs FileNotFoundError.* {LINE}",
        (get, 502): "web answers with HTTP status 502",
        (get, 200, 81): f"c1 raises ConnectionRefusedError.* {LINE}",
        (asyncio.sleep, 9): "c1 gives up a call after 1 s",
    }
    for call, event in events.items():
        detail = search_of(call).failure.violation.detail
        assert re.match(f"before any fault, {event}.*: .*expected_errors", detail)
    expecting = search_of(*DISRUPTIONS, expected_errors=[OSError, TimeoutError, 500])
    assert (expecting.failure, expecting.warnings) == (None, [])
    assert "HTTP server errors: 2 status 500 from web" in expecting.evidence()


@pytest.mark.parametrize(("call", "words"), [((get, 503), "status 503"), ((get, 200, 81), "RefusedError")])
def test_strict_errors_fail_an_answer_or_a_call_after_a_fault(call, words):
    search = search_of(call, after_fault=True, strict_errors=True, expected_errors=502)
    assert re.search(f"{words}.*strict_errors", str(search.failure.violation))


@pytest.mark.parametrize("option", [{"expected_errors": [404]}, {"strict_errors": [KeyError]}])
def test_unusable_option_is_refused(option):
    with pytest.raises(InvalidInput, match=r"500 to 599|True or False"):
        with_functions({"web": serve}, **option)


def test_server_error_is_seen_through_tls():
    authority = trustme.CA()
    server, client = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    authority.issue_cert("web").configure_cert(server)
    authority.configure_trust(client)
    search = search_of(
        (get, 502, 80, client), target=with_functions({"web": partial(serve, server)}), after_fault=True
    )
    assert search.server_errors == {"status 502 from web": 2}


@pytest.mark.parametrize("has_programs", [False, True])
def test_jobs_are_counted_by_their_last_state_and_attempts_by_their_error(has_programs):
    app = App("shop")

    def charge(amount: int) -> None:
        if not amount:
            raise RuntimeError("declined")

    once = app.task(name="once", retry=NO_RETRY)(charge)
    twice = app.task(name="twice", retry=Retry(max=1))(charge)
    target = with_functions({"web": serve}, app=app) if has_programs else app
    search = search_of(
        (once.enqueue, 1), (once.enqueue, 0), (twice.enqueue, 0), target=target, after_fault=True
    )
    assert "jobs: 4 failed, 2 succeeded" in search.evidence()
    assert re.search(f"excused errors: 6 RuntimeError {LINE}", search.evidence())


@pytest.mark.parametrize(("runs", "working", "is_missing"), [(11, 1, True), (7, 3, False), (4, 1, False)])
def test_search_is_not_tested_if_nearly_all_runs_achieve_nothing(runs, working, is_missing):
    def script(cluster):
        yield cluster.clients[0].call(get, 200, 80 if cluster.case.seed < working else 81)

    search = Simulation(with_functions({"web": serve}, expected_errors=OSError), script, faults=[])._search(
        runs
    )
    assert f"no request succeeded in {runs - working} of {runs} runs" in search.evidence()
    assert ["succeeded in only 1 of 11 runs" in each for each in search.missing] == [True] * is_missing


def test_summary_stays_short_and_loses_no_count():
    many = Counter({f"kind {'x' * (number % 30)}{chr(65 + number)}": number for number in range(1, 500)})
    counts = dict.fromkeys(("struck", "errors", "unknown", "server_errors", "jobs"), many)
    lines = Search(runs=2, runs_without_success=1, **counts).evidence().splitlines()
    assert len(lines) == 11
    assert max(map(len, lines)) <= 100
    assert sum(map(int, re.findall(r" (\d+) ", "".join(lines[1:-1])))) == 5 * many.total()


def test_text_of_a_program_cannot_steer_the_terminal():
    def fail():
        raise type("Odd\x1b[2J\nforged\u202e", (Exception,), {})

    excused = search_of((fail,), after_fault=True)
    for text in (excused.evidence().splitlines()[-2], search_of((fail,)).failure.violation.detail):
        assert r"Odd\x1b[2J\nforged\u202e" in text


class Visits(Workload):
    requests = 4

    def request(self, client, draw):
        yield client.call(get, 500, 80 if self.cluster.case.seed % 3 else 81)


simulation = Simulation(with_functions({"web": serve}, expected_errors=[OSError, 500]), Visits, faults=[])


def test_json_has_the_same_counts_with_any_number_of_processes(capsys, monkeypatch, tmp_path):
    monkeypatch.setattr(seed_runs, "ALONE_SECONDS", 0)
    documents = []
    for jobs in (1, 2):
        assert run_tests(__file__, seeds=6, jobs=jobs, to=tmp_path / "run.toml", output="json") == 0
        documents.append(json.loads(capsys.readouterr().out))
    alone, parallel = documents
    assert alone == parallel
    assert [*alone["errors"].values()] == [*alone["server_errors"].values()] == [alone["calls"]["ok"]]
    assert [*alone["unknown"].values()] == [alone["calls"]["unknown"]]
    assert (alone["jobs"], alone["runs_without_success"], len(alone["warnings"])) == ({}, 2, 0)


INSTALLED = """
import subprocess, threading
def directly(): subprocess.run(["true"])
async def in_a_task(): subprocess.run(["true"])
def in_a_thread(): threading.Thread(target=directly).start()
def in_a_thread_of_python(): threading.Thread(target=subprocess.run, args=[["true"]]).start()
"""


@pytest.mark.parametrize(
    ("main", "line"), [("directly", 3), ("in_a_task", 4), ("in_a_thread", 3), ("in_a_thread_of_python", 6)]
)
def test_refusal_names_the_line_of_an_installed_program(main, line):
    module = {"__name__": "shop.main", "__package__": "shop"}
    exec(compile(INSTALLED, "/site-packages/shop/main.py", "exec"), module)  # noqa: S102
    assert f"a real process at shop/main.py:{line}: " in str(run_call(int, {"web": module[main]}).violation)


def test_guide_shows_a_summary_in_its_real_form():
    unknown = {"URLError at shop_sim.py:9": 20, "the time ran out": 12, "HTTPError at shop_sim.py:9": 9}
    search = Search(
        runs=20,
        faults=61,
        calls=Counter(ok=371, unknown=41),
        struck=Counter(crash=38, pause=23),
        errors=Counter({"IntegrityError at views.py:31": 9, "BrokenPipeError at views.py:58": 2}),
        unknown=Counter(unknown),
        server_errors=Counter({"status 500 from web": 9}),
        jobs=Counter(succeeded=180, failed=2),
        runs_without_success=1,
        _steps=set(range(34)),
        _struck_steps=set(range(19)),
    )
    assert f"every guarantee held: {search.evidence()}\n" in outputs_of("simulate/workloads.md")
