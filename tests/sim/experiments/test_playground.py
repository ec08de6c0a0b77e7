"""The playground: a session repeats as a scenario, and the page works in a real browser."""

import runpy
import shutil
import threading
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

from quorker_core.errors import InvalidInput
from quorker_sim import run
from quorker_sim.cases.scenario import parse
from quorker_sim.experiments.playground import Playground
from quorker_sim.stories.story import line_of

DOCS = Path(__file__).parents[3] / "docs"


def test_exported_scenario_repeats_the_session():
    playground = Playground()
    playground.advance(2_000)
    for node in (1, 2, 3):
        playground.enqueue(node)
    playground.advance(300)
    assert any(job.get("lease_ms", 0) > 0 for job in playground.view()["jobs"])
    playground.strike("crash", 1, 1_000)
    playground.strike("link", 2, 2_000, peer=3)
    playground.strike("wall-jump", 2, 2_000, 60_000)
    playground.advance(100)
    assert playground.view()["members"][0]["role"] == "down"
    assert {"ends": (2, 3), "is_up": False} in playground.view()["links"]
    playground.advance(3_000)

    repeated = run(parse(playground.scenario(), "export").case).check()
    lines = [line_of(event) for event in playground.story.events]
    assert [line_of(event) for event in repeated.story.events[: len(lines)]] == lines


def test_impossible_fault_is_refused_and_not_exported():
    playground = Playground(members=1)
    with pytest.raises(InvalidInput, match="isolate"):
        playground.strike("isolate", 1, 1_000)
    assert parse(playground.scenario(), "export").case.plan == ()


@pytest.fixture
def address(tmp_path):
    builder = runpy.run_path(str(DOCS / "make_playground.py"))
    if not builder["PYODIDE"].exists():
        pytest.skip("needs Pyodide, which `make test-slow` installs")
    folder = shutil.copytree(DOCS / "playground", tmp_path / "page")
    builder["add_runtime"](folder)
    with ThreadingHTTPServer(("127.0.0.1", 0), partial(SimpleHTTPRequestHandler, directory=folder)) as server:
        threading.Thread(target=server.serve_forever).start()
        yield f"http://127.0.0.1:{server.server_port}/"
        server.shutdown()


@pytest.mark.slow
@pytest.mark.trio
async def test_page_elects_another_leader_and_exports_the_clicks(address, open_chromium):
    async with open_chromium() as page:
        await page.visit(address)
        await page.run("import('./playground.js').then(() => { speed.value = 5; duration.value = 30000 })")
        await page.wait_for("document.querySelector('[data-role=leader] .enqueue') != null")
        await page.run("document.querySelector('[data-role=leader] .enqueue').click()")
        await page.wait_for("jobs.rows.length")
        await page.run("document.querySelector('[data-role=leader] [data-fault=crash]').click()")
        await page.wait_for("events.textContent.includes('crash on')")
        await page.wait_for("document.querySelector('[data-role=leader]') != null")
        await page.run("document.getElementById('export').click()")
        exported = await page.run("scenario.textContent")
        assert await page.run("document.getElementById('status').textContent") == "All guarantees hold."
        assert page.errors == []
    case = parse(exported, "export").case
    assert [each.kind for each in (*case.ops, *case.plan)] == ["enqueue", "crash"]
    run(case).check()
